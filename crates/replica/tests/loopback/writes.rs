//! Concurrent and consecutive reads and writes on several nodes.

use axum::http::StatusCode;
use replica::Session;
use replica::testing::Browser;

use crate::cluster::Cluster;
use crate::support::{BrowserExt as _, COUNT, app, page, set_cookies, visited};

/// Promise P4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_on_three_nodes_at_once_all_count() {
    const EACH: usize = 40;
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/incr").await;
    let one = async |app| {
        for _ in 0..EACH {
            browser.clone().ok(app, "/incr").await;
        }
    };
    tokio::join!(one(cluster.app(1)), one(cluster.app(2)), one(cluster.app(3)));
    cluster.settled().await;
    for app in cluster.apps() {
        assert_eq!(browser.ok(app, "/count").await, (3 * EACH + 1).to_string());
    }
}

/// Promise P4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_attributes_written_at_once_are_all_there() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/incr").await;
    let writes: Vec<_> = (0..30)
        .map(|number| {
            let (mut browser, app) = (browser.clone(), cluster.app(number % 3 + 1).clone());
            tokio::spawn(async move {
                browser.ok(&app, &format!("/set?k=k{number}&v={number}")).await;
                browser.ok(&app, &format!("/add?k=cart&v={number:02}")).await;
            })
        })
        .collect();
    for write in writes {
        write.await.unwrap();
    }
    cluster.settled().await;
    let cart: Vec<String> = (0..30).map(|number| format!("{number:02}")).collect();
    for app in cluster.apps() {
        for number in 0..30 {
            assert_eq!(browser.ok(app, &format!("/get?k=k{number}")).await, number.to_string());
        }
        assert_eq!(browser.ok(app, "/items?k=cart").await, cart.join(","));
    }
}

/// Promise P1: commits do not wait for acknowledgements here, so only the token protects the
/// reader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_never_sees_less_than_it_has_seen() {
    let cluster = Cluster::start_with("replication = { ack = \"local\" }").await;
    let mut browser = Browser::default();
    for number in 0..500 {
        let app = cluster.app(number % 3 + 1);
        assert_eq!(browser.ok(app, "/incr").await, (number + 1).to_string());
    }
    assert_eq!(cluster.counted("unavailable"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_changes_nothing_commits_nothing() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/incr").await;
    browser.ok(cluster.app(2), "/count").await;
    cluster.settled().await;
    let sent = cluster.counted("deltas_sent");
    for number in 0..50 {
        let answer = browser.get(cluster.app(number % 3 + 1), "/count").await;
        assert_eq!((answer.status(), answer.body().as_str()), (StatusCode::OK, "1"));
        assert!(!answer.headers().contains_key("replica-ack"));
        assert_eq!(set_cookies(&answer), 0, "the cookies are up to date");
        assert_eq!(answer.headers()["cache-control"], "private");
    }
    assert_eq!(cluster.counted("deltas_sent"), sent);
    for (path, expected) in [("/count", "0"), ("/whoami", "nobody")] {
        let anonymous = Browser::default().get(cluster.app(1), path).await;
        assert_eq!((anonymous.body().as_str(), set_cookies(&anonymous)), (expected, 0));
    }
    assert_eq!(cluster.counted("created"), 1);
}

/// An edit that does not fit is refused before anything is written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_edit_is_refused() {
    let cluster = Cluster::start_with("session = { session_bytes_max = \"4KiB\" }").await;
    let mut browser = Browser::default();
    let long = "x".repeat(5_000);
    let answer = browser
        .expect(cluster.app(1), &format!("/set?k=long&v={long}"), StatusCode::PAYLOAD_TOO_LARGE)
        .await;
    assert_eq!(set_cookies(&answer), 0, "no session was created");
    browser.ok(cluster.app(1), "/incr").await;
    browser.expect(cluster.app(1), "/set?k=count&v=1", StatusCode::CONFLICT).await;
    let name = "n".repeat(129);
    browser.expect(cluster.app(1), &format!("/set?k={name}&v=1"), StatusCode::BAD_REQUEST).await;
}

#[tokio::test]
async fn a_failed_write_names_its_own_cause() {
    let cluster = Cluster::agreed(1, "replication = { ack_required = true }").await;
    let node = cluster.node(1);
    let save = page(node, async |session: Session| {
        session.add(COUNT, 1)?;
        session.save().await.map(drop)
    });
    for (app, path) in [(app(node), "/incr"), (app(node), "/login?user=ada"), (save, "/")] {
        let answer = Browser::default().expect(&app, path, StatusCode::SERVICE_UNAVAILABLE).await;
        assert!(answer.body().contains("ack_required needs a second node"), "{}", answer.body());
    }
}
