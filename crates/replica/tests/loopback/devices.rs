//! A login belongs to a device: a logout ends all its ids, and parallel logins share it (promises P3,
//! P5, P12).

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use protocol::limits::DEVICE_LOGINS_MAX;
use replica::testing::Browser;
use replica::{CommitError, EndReason, Error, Replica, Session, SignIn};

use crate::cluster::{Cluster, Members};
use crate::support::{
    BrowserExt as _, MONTH, THEME, app, page, reopen, signed_in, until_user_has, visited,
};

const LOGINS: [&str; 2] = ["/login?user=ada", "/remember"];
const TWO_MINUTES: Duration = Duration::from_secs(120);
const ONE_DEVICE: &str = "session = { max_per_user = 1, at_max = 'refuse' }";

async fn node(settings: &str) -> (Replica, Router) {
    let node = Replica::local_with(settings).await.unwrap();
    let app = app(&node);
    (node, app)
}

async fn is_ada(browser: &Browser, app: &Router) -> bool {
    browser.clone().ok(app, "/whoami").await == "ada"
}

/// The browser as it is after this request. `browser` itself does not get the response.
async fn after(browser: &Browser, app: &Router, path: &str) -> Browser {
    let mut next = browser.clone();
    next.ok(app, path).await;
    next
}

/// A request of this browser that has opened its session.
async fn opened(node: &Replica, browser: &Browser) -> Session {
    let id = browser.cookies[&node.cookie().name].parse().unwrap();
    node.open(id, browser.cookies.get(&node.cookie().token_name).map(String::as_str)).await.unwrap()
}

async fn renew(session: &Session) {
    session.renew();
    session.save().await.unwrap();
}

// Tests rule device-ends (D20).
#[tokio::test]
async fn a_logout_ends_its_device_through_any_number_of_renewals() {
    let backup = "replication = { mode = 'primary-backup', backups = 1 }";
    for settings in ["", backup] {
        let cluster = Cluster::in_step(Members::Agreed, 3, settings).await;
        for (before, beside) in [(0, 1), (1, 1), (0, 2), (1, 2), (2, 40)] {
            let other_device = signed_in(cluster.node(1), "ada").await;
            let session = signed_in(cluster.node(1), "ada").await;
            for _ in 0..before {
                renew(&session).await;
            }
            cluster.settled().await;
            cluster.nodes().for_each(|node| node.advance_clock(TWO_MINUTES));
            let logout = reopen(cluster.node(2), &session).await;
            for _ in 0..beside {
                renew(&session).await;
            }
            logout.sign_out();
            logout.save().await.unwrap();
            for node in cluster.nodes() {
                let ended = reopen(node, &session).await.ended();
                assert_eq!(ended, Some(EndReason::Logout), "{before} and {beside} renewals");
                assert!(reopen(node, &other_device).await.is_signed_in());
            }
        }
    }
}

#[tokio::test]
async fn a_logout_ends_a_parallel_change_of_the_stamp() {
    let (node, app) = node("").await;
    for login in LOGINS {
        let browser = visited(&app, login).await;
        let logout = opened(&node, &browser).await;
        let changed = after(&browser, &app, "/logout-others").await;
        logout.sign_out();
        logout.save().await.unwrap();
        assert!(!is_ada(&changed, &app).await, "{login}");
    }
}

#[tokio::test]
async fn a_logout_with_a_replaced_id_ends_its_device_for_a_minute() {
    let (node, app) = node("").await;
    for (pause, stays) in [(0, false), (55, false), (61, true)] {
        let mut first = visited(&app, LOGINS[0]).await;
        let mut browser = after(&first, &app, "/renew").await;
        node.advance_clock(Duration::from_secs(pause));
        for _ in 0..3 {
            browser.ok(&app, "/renew").await;
        }
        first.ok(&app, "/logout").await;
        assert_eq!(is_ada(&browser, &app).await, stays, "{pause}");
    }
}

#[tokio::test]
async fn bound_earlier_ids_max() {
    let (_node, app) = node("").await;
    for (renewals, stays) in [(33, false), (34, true)] {
        let mut first = visited(&app, LOGINS[0]).await;
        let mut browser = first.clone();
        for _ in 0..renewals {
            browser.ok(&app, "/renew").await;
        }
        first.ok(&app, "/logout").await;
        assert_eq!(is_ada(&browser, &app).await, stays, "{renewals}");
    }
}

#[tokio::test]
async fn each_way_to_end_a_device_ends_both_clicks_of_a_double_click() {
    for login in LOGINS {
        for end in ["logout", "login", "end_one", "limit", "others"] {
            let (node, app) = node("session.max_per_user = 1").await;
            let guest = visited(&app, "/incr").await;
            let first = after(&guest, &app, login).await;
            let mut second = after(&guest, &app, login).await;
            assert!(is_ada(&first, &app).await && is_ada(&second, &app).await, "{login}");
            let listed = node.sessions_of("ada").await.unwrap();
            assert_eq!(listed.len(), 1);
            node.advance_clock(TWO_MINUTES);
            match end {
                "logout" => drop(after(&second, &app, "/logout").await),
                "login" => drop(after(&second, &app, "/login?user=bob").await),
                "end_one" => assert!(node.end_one("ada", listed[0].handle).await.unwrap()),
                "limit" => drop(visited(&app, login).await),
                _ => drop(second.ok(&app, "/logout-others").await),
            }
            assert!(!is_ada(&first, &app).await, "{login} {end}");
            assert_eq!(is_ada(&second, &app).await, end == "others", "{login} {end}");
            let devices = usize::from(end == "limit" || end == "others");
            assert_eq!(node.sessions_of("ada").await.unwrap().len(), devices, "{login} {end}");
        }
    }
}

#[tokio::test]
async fn a_device_outlasts_its_sessions_if_it_stays_signed_in() {
    let (node, app) = node(ONE_DEVICE).await;
    let guest = visited(&app, "/incr").await;
    let first = after(&guest, &app, "/remember").await;
    let mut second = after(&guest, &app, "/remember").await;
    for path in ["/renew", "/logout"] {
        node.advance_clock(Duration::from_secs(3_600));
        assert_eq!(node.sessions_of("ada").await.unwrap().len(), 1);
        assert_eq!(second.ok(&app, "/whoami").await, "ada");
        second.ok(&app, path).await;
    }
    assert!(!is_ada(&first, &app).await);
}

#[tokio::test]
async fn an_edit_from_the_list_reaches_both_clicks_and_no_other_device() {
    let (node, app) = node("").await;
    let guest = visited(&app, "/set?k=theme&v=admin").await;
    let mut other = visited(&app, "/login?user=ada&theme=admin").await;
    let clicks = [after(&guest, &app, LOGINS[0]).await, after(&guest, &app, LOGINS[0]).await];
    let handle = opened(&node, &clicks[1]).await.handle().unwrap();
    let session = node.open_one("ada", handle).await.unwrap().unwrap();
    session.update(THEME, |_| "reader".to_owned()).await.unwrap();
    for mut click in clicks {
        assert_eq!(click.ok(&app, "/get?k=theme").await, "reader");
    }
    assert_eq!(other.ok(&app, "/get?k=theme").await, "admin");
}

#[tokio::test]
async fn a_thief_who_renews_beside_a_change_of_the_password_is_signed_out() {
    let (node, _) = node("").await;
    for thief_is_first in [true, false] {
        let victim = signed_in(&node, "ada").await;
        let thief = reopen(&node, &victim).await;
        let app = page(&node, {
            let thief = thief.clone();
            async move |session: Session| {
                if thief_is_first {
                    renew(&thief).await;
                }
                session.change_stamp("new");
            }
        });
        let answer = Browser::with_session(&victim).get(&app, "/").await;
        assert_eq!(answer.status(), if thief_is_first { 410 } else { 200 });
        thief.renew();
        assert!(matches!(thief.save().await, Err(Error::Commit(CommitError::Gone(_)))));
        until_user_has(&node, "ada", usize::from(!thief_is_first)).await;
    }
}

#[tokio::test]
async fn an_attacker_who_signs_in_with_a_planted_id_shares_no_device() {
    let (_node, app) = node("").await;
    let planted = visited(&app, "/incr").await;
    let victim = after(&planted, &app, LOGINS[0]).await;
    let attacker = after(&planted, &app, "/login?user=eve").await;
    after(&attacker, &app, "/logout").await;
    assert!(is_ada(&victim, &app).await);
}

#[tokio::test]
async fn bound_device_logins_max() {
    for login in LOGINS {
        let (node, app) = node(ONE_DEVICE).await;
        let guest = visited(&app, "/incr").await;
        let mut replays = Vec::new();
        for _ in 0..3 * DEVICE_LOGINS_MAX {
            replays.push(after(&guest, &app, login).await);
        }
        for (age, replay) in replays.iter().rev().enumerate() {
            assert_eq!(is_ada(replay, &app).await, age < DEVICE_LOGINS_MAX, "{login} {age}");
        }
        // A renewal adds no login.
        replays.last_mut().unwrap().ok(&app, "/renew").await;
        assert!(is_ada(&replays[2 * DEVICE_LOGINS_MAX], &app).await, "{login}");
        assert_eq!(node.sessions_of("ada").await.unwrap().len(), 1);
    }
}

#[tokio::test]
async fn a_slow_login_does_not_undo_the_logout_of_its_double_click() {
    let (node, app) = node("").await;
    for start in ["/incr", LOGINS[0]] {
        let mut browser = visited(&app, start).await;
        let (running, mut on_its_way) = (opened(&node, &browser).await, browser.clone());
        browser.ok(&app, LOGINS[0]).await;
        browser.ok(&app, "/logout").await;
        running.sign_in_with("ada", SignIn::new().remember(MONTH)).unwrap();
        assert!(matches!(running.save().await, Err(Error::Commit(CommitError::Gone(_)))));
        on_its_way.expect(&app, LOGINS[0], StatusCode::GONE).await;
        assert_eq!(node.sessions_of("ada").await.unwrap(), [], "{start}");
        browser.ok(&app, LOGINS[0]).await;
        browser.ok(&app, "/logout").await;
        node.advance_clock(TWO_MINUTES);
        assert!(is_ada(&after(&on_its_way, &app, LOGINS[0]).await, &app).await, "{start}");
        node.end_all("ada").await.unwrap();
    }
}

#[tokio::test]
async fn a_lost_login_does_not_fill_the_limit() {
    for (login, minutes) in [(LOGINS[0], 0), (LOGINS[0], 2), (LOGINS[1], 2), (LOGINS[1], 60)] {
        let (node, app) = node(ONE_DEVICE).await;
        let guest = visited(&app, "/incr").await;
        let lost = after(&guest, &app, login).await;
        node.advance_clock(Duration::from_secs(60 * minutes));
        let mut retried = after(&guest, &app, login).await;
        assert_eq!(retried.ok(&app, "/count").await, if minutes < 60 { "1" } else { "0" });
        assert_eq!(is_ada(&lost, &app).await, minutes == 0, "{login} {minutes}");
        assert!(is_ada(&retried, &app).await);
        Browser::default().expect(&app, login, StatusCode::CONFLICT).await;
    }
}

#[tokio::test]
async fn the_retry_of_a_lost_login_does_not_join_an_evicted_device() {
    let (_node, app) = node("session.max_per_user = 1").await;
    let guest = visited(&app, "/incr").await;
    after(&guest, &app, LOGINS[0]).await;
    let phone = visited(&app, LOGINS[0]).await;
    assert!(is_ada(&after(&guest, &app, LOGINS[0]).await, &app).await);
    assert!(!is_ada(&phone, &app).await);
}

#[tokio::test]
async fn a_step_up_keeps_stay_signed_in() {
    let (_node, app) = node(ONE_DEVICE).await;
    let mut browser = after(&visited(&app, "/incr").await, &app, "/remember").await;
    for step_up in ["/renew", "/logout-others", "/renew"] {
        browser.ok(&app, step_up).await;
        browser.cookies.retain(|name, _| name.ends_with("-refresh"));
        assert_eq!(browser.ok(&app, "/whoami").await, "ada", "{step_up}");
    }
}
