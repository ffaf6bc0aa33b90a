//! Nodes that stop, restart, are full, or use another node's name.

use axum::http::StatusCode;
use replica::Health;

use crate::support::{Browser, Cluster, app, until};

/// Promise P7: a restarted node finds its sessions before and after it has caught up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_crashes_and_starts_again_keeps_its_sessions() {
    let mut cluster = Cluster::start().await;
    let mut browsers = vec![Browser::default(); 60];
    for (number, browser) in browsers.iter_mut().enumerate() {
        browser.ok(&cluster.apps[number % 3], &format!("/login?user=u{number}")).await;
    }
    cluster.settled().await;
    cluster.restart(0).await;
    assert_eq!(browsers[0].ok(&cluster.apps[0], "/whoami").await, "u0", "fetched from a peer");
    browsers[1].ok(&cluster.apps[0], "/incr").await;
    cluster.nodes[0].ready().await;
    assert_eq!(cluster.nodes[0].health(), Health::Ready);
    cluster.settled().await;
    for (number, browser) in browsers.iter_mut().enumerate() {
        assert_eq!(browser.ok(&cluster.apps[0], "/whoami").await, format!("u{number}"));
    }
    assert_eq!(browsers[1].ok(&cluster.apps[2], "/count").await, "1");
    assert_eq!(cluster.nodes[0].status().sessions, 60);
}

/// Promise P7: with `ack = "local"`, a clean stop still loses nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_flushes_a_thousand_unreplicated_writes() {
    const SESSIONS: usize = 1_000;
    let cluster = Cluster::start_with("replication = { ack = \"local\" }").await;
    let session = cluster.nodes[0].new_session();
    session.add(replica::Counter::new("count"), 1).unwrap();
    let mut browsers = vec![Browser::default(); SESSIONS];
    for (number, browser) in browsers.iter_mut().enumerate() {
        browser.ok(&cluster.apps[0], &format!("/set?k=k&v={number}")).await;
    }
    cluster.nodes[0].stop().await.unwrap();
    assert_eq!(cluster.nodes[0].health(), Health::Draining);
    let late = browsers[0].ask(&cluster.apps[0], "/incr").await;
    assert_eq!(late.status, StatusCode::SERVICE_UNAVAILABLE, "a late write would be lost");
    for (number, browser) in browsers.iter_mut().enumerate() {
        let app = &cluster.apps[1 + number % 2];
        browser.cookies.retain(|name, _| name == crate::support::ID);
        assert_eq!(browser.ok(app, "/get?k=k").await, number.to_string());
    }
    assert_eq!(cluster.nodes[1].status().sessions, SESSIONS);
    assert_eq!(cluster.nodes[2].status().sessions, SESSIONS);
}

/// Balancers see the draining state before requests are refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_says_so_and_goes_on_serving() {
    let cluster = Cluster::start().await;
    let app = &cluster.apps[0];
    let healthy = Browser::default().get(app, "/health").await;
    assert_eq!((healthy.status, healthy.body.as_str()), (StatusCode::OK, "ok"));
    cluster.nodes[0].drain_on(std::future::ready(())).await;
    let draining = Browser::default().get(app, "/health").await;
    assert_eq!(draining.status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!((draining.body.as_str(), draining.set_cookies()), ("draining", 0));
    Browser::default().ok(app, "/incr").await;
}

/// With `cluster.without_majority = "refuse"`, a node without a majority accepts no writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_a_node_refuses_writes_if_configured() {
    let mut cluster = Cluster::start_with("cluster.without_majority = \"refuse\"").await;
    let mut browser = Browser::default();
    browser.ok(&cluster.apps[0], "/login?user=ada").await;
    cluster.take_down(2);
    until("n3 is down", || cluster.nodes[0].status().peers.iter().any(|p| !p.reachable)).await;
    assert_eq!(browser.ok(&cluster.apps[0], "/incr").await, "1", "two of three suffice");
    cluster.take_down(1);
    until("it refuses", || !cluster.nodes[0].health().is_ready()).await;
    let health = browser.get(&cluster.apps[0], "/health").await;
    assert_eq!(health.status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(health.body.contains("this node reaches 1 of 3 members"), "{}", health.body);
    for path in ["/incr", "/logout", "/login?user=bob"] {
        let answer = browser.clone().get(&cluster.apps[0], path).await;
        assert_eq!(answer.status, StatusCode::SERVICE_UNAVAILABLE, "{path}");
    }
    assert_eq!(browser.ok(&cluster.apps[0], "/count").await, "1", "reads still work");
    let back = cluster.start_twin("n2").await;
    until("n1 serves again", || cluster.nodes[0].health().is_ready()).await;
    assert_eq!(browser.ok(&cluster.apps[0], "/incr").await, "2");
    drop(back);
}

/// Promise P8: a full node refuses new sessions with a clear message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_begins_no_session_and_serves_the_others() {
    let cluster = Cluster::start_with("limits = { memory = \"16MiB\" }").await;
    let app = &cluster.apps[0];
    let mut first = Browser::default();
    first.ok(app, "/login?user=ada").await;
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
        if answer.status != StatusCode::OK {
            let growth = first.get(app, &format!("/add?k=seen&v={attempts}")).await;
            if growth.status != StatusCode::OK {
                break answer;
            }
        }
    };
    assert_eq!(refused.status, StatusCode::SERVICE_UNAVAILABLE, "{}", refused.body);
    assert_eq!((refused.headers["retry-after"].to_str().unwrap(), refused.set_cookies()), ("1", 0));
    assert_eq!(first.ok(app, "/incr").await, "2");
}

/// The files of a node were copied. The running process continues, and the second one reports why
/// it does not serve.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_of_one_name_waits_until_the_first_has_ended() {
    let mut cluster = Cluster::start().await;
    let twin = cluster.start_twin("n1").await;
    let expected = format!("another process runs as n1, at {}", cluster.nodes[0].local_addr());
    until("it says why it does not serve", || twin.health().to_string().contains(&expected)).await;
    assert!(!twin.health().is_ready());
    let mut browser = Browser::default();
    for node in [0, 1, 2] {
        assert_eq!(cluster.nodes[node].health(), Health::Ready);
        assert_eq!(browser.ok(&cluster.apps[node], "/incr").await, (node + 1).to_string());
    }
    cluster.take_down(0);
    twin.ready().await;
    until("it serves", || twin.health() == Health::Ready).await;
    assert_eq!(browser.ok(&app(&twin), "/incr").await, "4");
}

/// Promise P9: a node with a different list of members is refused, in both directions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_another_list_of_members_is_refused() {
    let mut cluster = Cluster::start().await;
    let misconfigured = cluster.replace_by_misconfigured(0).await;
    let refused = || misconfigured.status().meters.hellos_refused;
    until("it refuses a member", || refused() > 0).await;
    let refused = || cluster.nodes[1].status().meters.hellos_refused;
    until("it is refused", || refused() > 0).await;
    assert!(misconfigured.status().peers.iter().all(|peer| !peer.reachable));
}

/// The status as shown on pages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_status_shows_the_others_and_what_happened() {
    let cluster = Cluster::start().await;
    let mut browser = Browser::default();
    browser.ok(&cluster.apps[0], "/login?user=ada").await;
    browser.ok(&cluster.apps[0], "/logout").await;
    cluster.settled().await;
    let clocks = || cluster.nodes[0].status().peers.iter().all(|p| p.clock_offset_ms.is_some());
    until("clocks are compared", clocks).await;
    let status = cluster.nodes[0].status();
    assert_eq!((status.name.as_str(), status.health.as_str()), ("n1", "ok"));
    let peers: Vec<&str> = status.peers.iter().map(|peer| peer.name.as_str()).collect();
    assert_eq!((peers, status.clock_fault), (vec!["n2", "n3"], false));
    assert!((1..=8).contains(&status.local_health), "{}", status.local_health);
    assert!(status.peers.iter().all(|peer| peer.rtt_us.is_some() && peer.error.is_none()));
    assert_eq!((status.sessions, status.tombstones, status.waiting), (0, 1, [0; 3]));
    assert_eq!((status.counters["created"], status.counters["ended"]), (1, 1));
    let (network, control) = (&status.network, status.network.lanes["control"]);
    assert!(control.frames_sent > 0 && control.frames_received > 0, "{network:?}");
    assert!(network.bytes_sent > control.bytes_sent && network.datagrams_sent > 0, "{network:?}");
    let json = serde_json::to_value(&status).unwrap();
    assert!(!json.to_string().contains("ada"), "no secrets");
}
