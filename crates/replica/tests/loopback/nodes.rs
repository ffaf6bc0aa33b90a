//! Nodes that stop, restart, are full, or use another node's name.

use std::time::Duration;

use axum::http::StatusCode;
use replica::testing::Browser;
use replica::{Health, Replica};

use crate::cluster::{Cluster, Members};
use crate::support::{
    BrowserExt as _, COUNT, ID, app, reopen, set_cookies, signed_in, until, until_health_says,
    until_ready, visited,
};

/// Promise P7: a restarted node finds its sessions before and after it has caught up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_crashes_and_starts_again_keeps_its_sessions() {
    let mut cluster = Cluster::start().await;
    let mut browsers = vec![Browser::default(); 60];
    for (number, browser) in browsers.iter_mut().enumerate() {
        browser.ok(cluster.app(number % 3 + 1), &format!("/login?user=u{number}")).await;
    }
    cluster.settled().await;
    cluster.restart(1).await;
    assert_eq!(browsers[0].ok(cluster.app(1), "/whoami").await, "u0", "fetched from a peer");
    browsers[1].ok(cluster.app(1), "/incr").await;
    until_ready(cluster.node(1)).await;
    assert_eq!(cluster.node(1).health(), Health::Ready);
    cluster.settled().await;
    for (number, browser) in browsers.iter_mut().enumerate() {
        assert_eq!(browser.ok(cluster.app(1), "/whoami").await, format!("u{number}"));
    }
    assert_eq!(browsers[1].ok(cluster.app(3), "/count").await, "1");
    assert_eq!(cluster.node(1).status().sessions, 60);
}

/// Promise P7: with `ack = "local"`, a clean stop still loses nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_flushes_a_thousand_unreplicated_writes() {
    const SESSIONS: usize = 1_000;
    let cluster = Cluster::start_with("replication = { ack = \"local\" }").await;
    let session = cluster.node(1).new_session();
    session.add(COUNT, 1).unwrap();
    let mut browsers = vec![Browser::default(); SESSIONS];
    for (number, browser) in browsers.iter_mut().enumerate() {
        browser.ok(cluster.app(1), &format!("/set?k=k&v={number}")).await;
    }
    cluster.node(1).stop().await.unwrap();
    assert_eq!(cluster.node(1).health(), Health::Draining);
    let late = browsers[0].clone().get(cluster.app(1), "/incr").await;
    assert_eq!(late.status(), StatusCode::SERVICE_UNAVAILABLE, "a late write would be lost");
    for (number, browser) in browsers.iter_mut().enumerate() {
        let app = cluster.app(2 + number % 2);
        browser.cookies.retain(|name, _| name == ID);
        assert_eq!(browser.ok(app, "/get?k=k").await, number.to_string());
    }
    assert_eq!(cluster.node(2).status().sessions, SESSIONS);
    assert_eq!(cluster.node(3).status().sessions, SESSIONS);
}

/// With an idle timeout of 100 s, a read after this pause is a touch. The pause is real, because no
/// touch waits once a clock was moved.
const PAUSE: Duration = Duration::from_millis(5_100);

/// Tests rule touches-travel-together (E5).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_sends_the_touches_that_wait() {
    let cluster = Cluster::start_with("session.idle_timeout = '100s'").await;
    let session = signed_in(cluster.node(1), "ada").await;
    cluster.settled().await;
    let before = reopen(cluster.node(2), &session).await.expires();
    tokio::time::sleep(PAUSE).await;
    Browser::with_session(&session).ok(cluster.app(1), "/whoami").await;
    cluster.node(1).stop().await.unwrap();
    for node in [2, 3] {
        assert!(reopen(cluster.node(node), &session).await.expires() > before);
    }
}

/// Tests rule touches-travel-together (E5).
#[tokio::test]
async fn a_test_may_move_the_clocks_right_after_a_read() {
    let settings = "session.idle_timeout = '100s'\nreplication.mode = 'primary-backup'";
    let cluster = Cluster::in_step(Members::Agreed, 3, settings).await;
    let session = signed_in(cluster.node(1), "ada").await;
    let without_copy =
        (1..=3).find(|node| !cluster.node(*node).holds(session.id().as_ref().unwrap()));
    let app = cluster.app(without_copy.expect("two of three nodes have a copy"));
    let mut browser = Browser::with_session(&session);
    tokio::time::sleep(PAUSE).await;
    browser.ok(app, "/whoami").await;
    // The login is then 105.1 s ago, and a copy looks idle after 105 s.
    cluster.nodes().for_each(|node| node.advance_clock(Duration::from_secs(100)));
    assert_eq!(browser.ok(app, "/whoami").await, "ada");
}

/// After a stop of all nodes, only its token says that a session may be worth waiting for.
/// Tests rule token-is-version (K1).
#[tokio::test]
async fn a_late_read_renews_the_token_on_a_node_without_a_copy_too() {
    let settings = "session.idle_timeout = '100s'\nreplication.mode = 'primary-backup'";
    let cluster = Cluster::in_step(Members::Agreed, 3, settings).await;
    // All sessions of a user have the same two owners.
    for number in 1..=3 {
        let mut browser = visited(cluster.app(1), "/login?user=ada").await;
        cluster.nodes().for_each(|node| node.advance_clock(Duration::from_secs(80)));
        let answer = browser.get(cluster.app(number), "/whoami").await;
        assert_eq!((answer.body().as_str(), set_cookies(&answer)), ("ada", 1), "on n{number}");
    }
}

/// Balancers see the draining state before requests are refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_says_so_and_goes_on_serving() {
    let cluster = Cluster::start().await;
    let app = cluster.app(1);
    let healthy = Browser::default().get(app, "/health").await;
    assert_eq!((healthy.status(), healthy.body().as_str()), (StatusCode::OK, "ok"));
    cluster.node(1).drain_on(std::future::ready(())).await;
    let draining = Browser::default().expect(app, "/health", StatusCode::SERVICE_UNAVAILABLE).await;
    assert_eq!((draining.body().as_str(), set_cookies(&draining)), ("draining", 0));
    Browser::default().ok(app, "/incr").await;
}

/// With `cluster.without_majority = "refuse"`, a node without a majority accepts no writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_a_node_refuses_writes_if_configured() {
    let mut cluster = Cluster::start_with("cluster.without_majority = \"refuse\"").await;
    let mut browser = visited(cluster.app(1), "/login?user=ada").await;
    cluster.crash(3);
    until("n3 is down", || cluster.node(1).status().peers.iter().any(|p| !p.reachable)).await;
    assert_eq!(browser.ok(cluster.app(1), "/incr").await, "1", "two of three suffice");
    cluster.crash(2);
    until("it refuses", || !cluster.node(1).health().is_ready()).await;
    let health = browser.expect(cluster.app(1), "/health", StatusCode::SERVICE_UNAVAILABLE).await;
    assert!(health.body().contains("this node reaches 1 of 3 members"), "{}", health.body());
    for path in ["/incr", "/logout", "/login?user=bob"] {
        browser.clone().expect(cluster.app(1), path, StatusCode::SERVICE_UNAVAILABLE).await;
    }
    assert_eq!(browser.ok(cluster.app(1), "/count").await, "1", "reads still work");
    let back = cluster.start_twin(2).await;
    until("n1 serves again", || cluster.node(1).health().is_ready()).await;
    assert_eq!(browser.ok(cluster.app(1), "/incr").await, "2");
    drop(back);
}

/// A side concerns only the version of a session, so CSRF tokens and refresh tokens stay short.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_version_token_of_a_node_that_misses_others_names_a_side() {
    async fn token_lengths(node: &Replica) -> [usize; 3] {
        let session = node.new_session();
        let csrf_token = session.csrf_token();
        session.save().await.unwrap();
        let lifetime = Duration::from_secs(60);
        let refresh_token = node.create_refresh_token("ada", lifetime, "").await.unwrap();
        [session.token().unwrap().len(), csrf_token.len(), refresh_token.secret().len()]
    }
    let mut cluster = Cluster::start().await;
    // A node is ready at once, but counts whom it reaches only at its next tick.
    let early = cluster.node(1).new_session();
    early.add(COUNT, 1).unwrap();
    early.save().await.unwrap();
    until("it signs as a node that misses nobody", || early.token().unwrap().len() == 52).await;
    let [version_token, csrf_token, refresh_token] = token_lengths(cluster.node(1)).await;
    assert_eq!(version_token, 52, "one writer, as in every release");

    cluster.crash_together(&[2, 3]);
    let session = cluster.node(1).new_session();
    session.add(COUNT, 1).unwrap();
    session.save().await.unwrap();
    until("it signs as a side", || session.token().unwrap().len() == version_token + 16).await;
    assert_eq!(token_lengths(cluster.node(1)).await[1..], [csrf_token, refresh_token]);
}

/// Promise P8: a full node refuses new sessions with a clear message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; `cargo x ci test` runs it"]
async fn a_full_node_begins_no_session_and_serves_the_others() {
    let cluster = Cluster::start_with("limits = { memory = \"16MiB\" }").await;
    let app = cluster.app(1);
    let mut first = visited(app, "/login?user=ada").await;
    assert_eq!(first.ok(app, "/incr").await, "1");
    let value = "x".repeat(60_000);
    let mut attempts = 0;
    // Signed-in sessions are never evicted to make room. Memory is divided among shards, so others
    // are refused before the shard of the first session is full.
    let refused = loop {
        attempts += 1;
        assert!(attempts < 6_000, "nothing is ever refused");
        let answer =
            Browser::default().get(app, &format!("/login?user=u{attempts}&k={value}")).await;
        if answer.status() != StatusCode::OK {
            let growth = first.get(app, &format!("/add?k=seen&v={attempts}")).await;
            if growth.status() != StatusCode::OK {
                break answer;
            }
        }
    };
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE, "{}", refused.body());
    assert_eq!(
        (refused.headers()["retry-after"].to_str().unwrap(), set_cookies(&refused)),
        ("1", 0)
    );
    assert_eq!(first.ok(app, "/incr").await, "2");
}

/// The files of a node were copied. The running process continues, and the second one reports why
/// it does not serve.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_of_one_name_waits_until_the_first_has_ended() {
    let mut cluster = Cluster::start().await;
    let twin = cluster.start_twin(1).await;
    let expected = format!("another process runs as n1, at {}", cluster.node(1).local_addr());
    until_health_says(&twin, &expected).await;
    assert!(!twin.health().is_ready());
    let mut browser = Browser::default();
    for number in 1..=3 {
        assert_eq!(cluster.node(number).health(), Health::Ready);
        assert_eq!(browser.ok(cluster.app(number), "/incr").await, number.to_string());
    }
    cluster.crash(1);
    until_ready(&twin).await;
    until("it serves", || twin.health() == Health::Ready).await;
    assert_eq!(browser.ok(&app(&twin), "/incr").await, "4");
}

/// Promise P9: a node with a different list of members is refused, in both directions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_another_list_of_members_is_refused() {
    let mut cluster = Cluster::start().await;
    cluster.crash(1);
    cluster.addresses.pop();
    let misconfigured = cluster.start_twin(1).await;
    let refused = || misconfigured.status().meters.hellos_refused;
    until("it refuses a member", || refused() > 0).await;
    let refused = || cluster.node(2).status().meters.hellos_refused;
    until("it is refused", || refused() > 0).await;
    assert!(misconfigured.status().peers.iter().all(|peer| !peer.reachable));
}

/// The status as shown on pages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_status_shows_the_others_and_what_happened() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/login?user=ada").await;
    browser.ok(cluster.app(1), "/logout").await;
    cluster.settled().await;
    let clocks = || cluster.node(1).status().peers.iter().all(|p| p.clock_offset_ms.is_some());
    until("clocks are compared", clocks).await;
    let status = cluster.node(1).status();
    assert_eq!((status.name.as_str(), status.health.as_str()), ("n1", "ok"));
    let peers: Vec<&str> = status.peers.iter().map(|peer| peer.name.as_str()).collect();
    assert_eq!((peers, status.clock_fault), (vec!["n2", "n3"], false));
    assert!((1..=8).contains(&status.local_health), "{}", status.local_health);
    assert!(status.peers.iter().all(|peer| peer.rtt_us.is_some() && peer.error.is_none()));
    // The session and its device each have a tombstone.
    assert_eq!((status.sessions, status.tombstones, status.waiting), (0, 2, [0; 3]));
    assert_eq!((status.counters["created"], status.counters["ended"]), (1, 1));
    let (network, control) = (&status.network, status.network.lanes["control"]);
    assert!(control.frames_sent > 0 && control.frames_received > 0, "{network:?}");
    assert!(network.bytes_sent > control.bytes_sent && network.datagrams_sent > 0, "{network:?}");
    let json = serde_json::to_value(&status).unwrap();
    assert!(!json.to_string().contains("ada"), "no secrets");
}
