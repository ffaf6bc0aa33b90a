//! A 503, `/health` and `sessions explain` name the same cause.

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use protocol::UnavailableReason;
use protocol::persistence::Unrestored;
use session::{Slot, Time};

use crate::cluster::driver::millis;
use crate::limits::SHARDS;
use crate::persistence::Stores as _;
use crate::testing::Browser;
use crate::{Health, Replica, Session, SessionLayer};

const LONG: Duration = Duration::from_secs(3_600);

/// A node, and a visitor whose session it lacks.
struct Visit {
    replica: Replica,
    app: Router,
    browser: Browser,
}

impl Visit {
    async fn without_session() -> Self {
        let replica = Replica::local().await.unwrap();
        replica.ready().await;
        let browser = Browser::signed_in(&replica, "ada").await.unwrap();
        for slot in (0..Slot::COUNT).filter_map(Slot::new) {
            let shard = usize::from(slot.number() / (Slot::COUNT / SHARDS));
            replica.shared.driver.with_store(shard, |store| store.discard_sessions(slot, Time(0)));
        }
        let pages = Router::new().route("/", get(async |_: Session| "ok"));
        let app = pages.layer(SessionLayer::new(&replica)).merge(replica.health_routes());
        Self { replica, app, browser }
    }

    /// Returns the status of `/health`.
    async fn assert_all_name(&mut self, reason: UnavailableReason) -> StatusCode {
        let response = self.browser.get(&self.app, "/").await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(
            *response.body(),
            format!("the session cannot be read now: {reason}; try again")
        );

        let health = self.browser.get(&self.app, "/health").await;
        assert!(health.body().ends_with(&reason.to_string()), "{}", health.body());

        let cookies = self.browser.cookies.iter().map(|(name, value)| format!("{name}={value}; "));
        let explained = self.replica.explain(&String::from_iter(cookies)).await.unwrap();
        assert_eq!(explained[0]["state"], "unavailable");
        assert_eq!(explained[0]["why"], format!("requests get 503: {reason}"));
        health.status()
    }
}

#[tokio::test]
async fn another_cluster_is_named_while_it_may_have_the_session() {
    let mut visit = Visit::without_session().await;
    visit.replica.shared.driver.expect_other_cluster(LONG);
    assert_eq!(visit.replica.health(), Health::Ready, "no request has failed");
    assert_eq!(visit.assert_all_name(UnavailableReason::OtherCluster).await, StatusCode::OK);

    visit.replica.shared.driver.expect_other_cluster(Duration::ZERO);
    assert_eq!(visit.replica.health(), Health::Ready);
    assert_eq!(visit.browser.get(&visit.app, "/").await.status(), StatusCode::OK);
}

#[tokio::test]
async fn logs_are_named_while_they_may_have_the_session() {
    let mut visit = Visit::without_session().await;
    visit.replica.shared.driver.expect_sessions(Unrestored::Awaited);
    assert_eq!(visit.assert_all_name(UnavailableReason::Logs).await, StatusCode::OK);
}

#[tokio::test]
async fn a_cause_of_the_whole_node_comes_before_that_of_the_shard() {
    let mut visit = Visit::without_session().await;
    visit.replica.shared.driver.expect_other_cluster(LONG);
    let now = visit.replica.shared.driver.clock.now();
    for tick in [now, now.plus(millis(LONG))] {
        visit.replica.shared.driver.standing().handle_tick(tick);
    }
    assert_eq!(
        visit.assert_all_name(UnavailableReason::Paused).await,
        StatusCode::SERVICE_UNAVAILABLE
    );

    visit.replica.shared.driver.close();
    assert_eq!(
        visit.assert_all_name(UnavailableReason::Draining).await,
        StatusCode::SERVICE_UNAVAILABLE
    );
}
