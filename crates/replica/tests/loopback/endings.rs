//! Ended sessions, and requests that are aborted.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{Response, StatusCode};
use replica::testing::Browser;
use replica::{EndReason, Replica, Session};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::cluster::Cluster;
use crate::support::{
    BrowserExt as _, COUNT, advance_clocks, app, page, set_cookies, signed_in, visited, why_ended,
};

/// Promise P3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_logout_holds_on_every_node() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/login?user=ada").await;
    let stolen = browser.clone();
    let answer = browser.get(cluster.app(2), "/logout").await;
    assert_eq!((answer.status(), browser.cookies.len()), (StatusCode::OK, 0), "{}", answer.body());
    assert_eq!(answer.headers()["replica-ack"], "2/2");
    for app in cluster.apps() {
        assert_eq!(stolen.clone().ok(app, "/whoami").await, "nobody");
    }
}

/// Starts a request whose handler edits the session and then waits. Returns after the edit, with
/// the request and the signal that lets it finish.
async fn start_slow(
    node: &Replica,
    browser: &Browser,
    edit: fn(&Session),
) -> (JoinHandle<Response<String>>, Arc<Notify>) {
    let (edited, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (signal, wait) = (edited.clone(), resume.clone());
    let handler = async move |session: Session| {
        edit(&session);
        signal.notify_one();
        wait.notified().await;
    };
    let request = browser.spawn(&page(node, handler), "/");
    edited.notified().await;
    (request, resume)
}

fn add_hundred(session: &Session) {
    session.add(COUNT, 100).unwrap();
}

/// Promise P3, rule D4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_request_does_not_bring_a_session_back() {
    let cluster = Cluster::start().await;
    for node in cluster.nodes() {
        let mut browser = visited(cluster.app(1), "/login?user=ada").await;
        let (request, resume) = start_slow(node, &browser, add_hundred).await;
        let stolen = browser.clone();
        browser.ok(cluster.app(2), "/logout").await;
        resume.notify_one();
        let answer = request.await.unwrap();
        assert_eq!((answer.status(), set_cookies(&answer)), (StatusCode::GONE, 0), "{answer:?}");
        for app in cluster.apps() {
            assert_eq!(stolen.clone().ok(app, "/whoami").await, "nobody");
        }
    }
}

/// Promise P3, rule D2: a login copies its session, and the copy must not outlive a logout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_login_after_a_logout_signs_nobody_in() {
    let cluster = Cluster::start().await;
    let sign_in: fn(&Session) = |session| session.sign_in("ada").unwrap();
    for (edit, number) in [(sign_in, 1), (sign_in, 3), (Session::renew, 1), (Session::renew, 3)] {
        let mut browser = visited(cluster.app(1), "/login?user=ada").await;
        let (request, resume) = start_slow(cluster.node(number), &browser, edit).await;
        browser.ok(cluster.app(2), "/logout").await;
        resume.notify_one();
        let answer = request.await.unwrap();
        assert_eq!(answer.status(), StatusCode::GONE, "{}", answer.body());
        browser.store_cookies(&answer);
        assert!(browser.cookies.is_empty());
        for node in cluster.nodes() {
            assert_eq!(node.sessions_of("ada").await.unwrap(), [], "at {}", node.name());
        }
    }
}

/// Promise P3: a handler that learns during a request that its session has ended no longer sees its
/// content.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ended_session_shows_no_user() {
    let cluster = Cluster::start().await;
    let session = cluster.node(1).new_session();
    session.add(COUNT, 5).unwrap();
    session.sign_in("ada").unwrap();
    session.save().await.unwrap();
    let id = session.id().unwrap();
    cluster.node(2).end_all("ada").await.unwrap();
    session.save().await.unwrap();
    assert_eq!(session.ended(), Some(EndReason::Forced));
    assert_eq!((session.user(), session.count(COUNT).unwrap()), (None, 0));
    session.renew();
    session.add(COUNT, 1).unwrap();
    session.save().await.unwrap();
    assert!(session.exists() && session.id() != Some(id));
    assert_eq!((session.user(), session.count(COUNT).unwrap()), (None, 1));
    for node in cluster.nodes() {
        assert_eq!(node.sessions_of("ada").await.unwrap(), [], "at {}", node.name());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_goes_away_or_a_handler_that_panics_leaves_no_edits() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/incr").await;
    let (request, _) = start_slow(cluster.node(1), &browser, add_hundred).await;
    request.abort();
    assert!(request.await.unwrap_err().is_cancelled());
    assert_eq!(browser.ok(cluster.app(1), "/count").await, "1");

    let panics = async |session: Session| -> () {
        add_hundred(&session);
        panic!("simulated handler panic");
    };
    assert!(browser.spawn(&page(cluster.node(1), panics), "/").await.unwrap_err().is_panic());
    assert_eq!(browser.ok(cluster.app(1), "/count").await, "1");
    assert_eq!(cluster.node(1).status().meters.edits_unsaved, 0, "neither has answered");
}

/// A browser whose session has ended starts a new one, unless its login is in progress.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_its_session_has_gone_a_browser_gets_another() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/incr").await;
    let mut left = browser.clone();
    browser.ok(cluster.app(2), "/logout").await;
    assert_eq!(left.ok(cluster.app(3), "/incr").await, "1", "a new session");
    assert_eq!(left.ok(cluster.app(1), "/incr").await, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_visitor_learns_of_a_timeout_unless_a_refresh_token_signs_them_in_again() {
    let nodes: [Replica; 3] = replica::testing::cluster().await.unwrap();
    let mut ada = visited(&app(&nodes[0]), "/login?user=ada").await;
    let mut remembered = visited(&app(&nodes[0]), "/remember").await;
    assert_eq!(ada.ok(&page(&nodes[1], why_ended), "/").await, "None");
    advance_clocks(&nodes, 3_600).await;
    for node in &nodes {
        let answer = ada.get(&page(node, why_ended), "/").await;
        assert_eq!((answer.body().as_str(), set_cookies(&answer)), ("Some(Expired)", 0));
    }
    assert_eq!(remembered.ok(&page(&nodes[1], why_ended), "/").await, "None");
    assert_eq!(remembered.ok(&app(&nodes[1]), "/whoami").await, "ada");

    assert_eq!(ada.ok(&app(&nodes[2]), "/incr").await, "1", "a new session");
    assert_eq!(ada.ok(&page(&nodes[2], why_ended), "/").await, "None");
}

#[tokio::test]
async fn only_the_valid_token_of_a_session_shows_that_it_has_expired() {
    let node = Replica::local_with("session.absolute_timeout = '30m'").await.unwrap();
    let (ada, grace) = (signed_in(&node, "ada").await, signed_in(&node, "grace").await);
    node.advance_clock(Duration::from_secs(3_600));
    for (token, ended) in [
        (ada.token(), Some(EndReason::Expired)),
        (grace.token(), None),
        (Some("forged".to_owned()), None),
        (None, None),
    ] {
        let session = node.open(ada.id().unwrap(), token.as_deref()).await.unwrap();
        assert_eq!(session.ended(), ended, "{token:?}");
    }
}
