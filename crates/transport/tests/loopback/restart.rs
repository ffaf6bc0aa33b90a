//! Restarted peers are detected at once, and changed certificates are applied.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Runtime;
use transport::{DownReason, Endpoint, EndpointConfig, PeerAddress, Refusal};

use crate::support::{
    Cluster, NOWHERE, Node, TIME_LIMIT, both_up, introduce, long_timeouts, node_name, replace,
    runtime, until,
};

/// Ends a node like a crash, without closing its connections.
fn crash(runtime: Runtime, node: Node) -> SocketAddr {
    let address = node.endpoint.local_addr();
    runtime.shutdown_timeout(TIME_LIMIT);
    drop(node);
    address
}

/// Starts a node on a port that was just released.
fn restart(runtime: &Runtime, config: &EndpointConfig) -> Node {
    let _in_runtime = runtime.enter();
    let deadline = std::time::Instant::now() + TIME_LIMIT;
    loop {
        match Endpoint::start(config.clone()) {
            Ok((endpoint, events)) => {
                return Node { name: config.identity.name().clone(), endpoint, events };
            }
            Err(error) => assert!(std::time::Instant::now() < deadline, "{error}"),
        }
        std::thread::yield_now();
    }
}

/// One node sees the other one crash and return. `names`: the node that stays, the node that
/// crashes. `dials`: whether the new process can dial the node that stayed.
fn crash_and_restart(names: [&str; 2], dials: bool) -> DownReason {
    let cluster = Cluster::new("c1");
    let (stays, crashes) = (runtime(), runtime());
    let mut a = stays.block_on(async { Node::start(long_timeouts(cluster.config(names[0]))) });
    let mut config = long_timeouts(cluster.config(names[1]));
    let mut b = crashes.block_on(async { Node::start(config.clone()) });
    introduce(&a, &b);
    stays.block_on(a.up());
    crashes.block_on(b.up());

    config.listen = crash(crashes, b);
    config.hello = Bytes::from("another start");
    let address = if dials { a.at().address } else { NOWHERE.to_owned() };
    config.peers = vec![PeerAddress { name: a.name.clone(), address }];
    let again = runtime();
    let mut b = restart(&again, &config);
    let reason = stays.block_on(a.down());
    assert_eq!(stays.block_on(a.up()), "another start");
    again.block_on(b.up());
    reason
}

#[test]
fn a_restarted_peer_that_does_not_dial_is_noticed_by_its_reset() {
    assert_eq!(crash_and_restart(["n1", "n2"], false), DownReason::Restarted);
    assert_eq!(crash_and_restart(["n2", "n1"], false), DownReason::Restarted);
}

#[test]
fn a_restarted_peer_that_dials_replaces_its_old_link() {
    for names in [["n1", "n2"], ["n2", "n1"]] {
        let reason = crash_and_restart(names, true);
        let noticed = matches!(reason, DownReason::Restarted | DownReason::Superseded);
        assert!(noticed, "{reason}");
    }
}

#[test]
fn a_crashed_peer_is_noticed_by_its_silence() {
    let cluster = Cluster::new("c1");
    let (stays, crashes) = (runtime(), runtime());
    let start = |name| {
        let mut config = cluster.config(name);
        config.limits.idle_timeout = Duration::from_millis(300);
        Node::start(config)
    };
    let mut a = stays.block_on(async { start("n1") });
    let mut b = crashes.block_on(async { start("n2") });
    introduce(&a, &b);
    stays.block_on(a.up());
    crashes.block_on(b.up());
    crash(crashes, b);
    assert_eq!(stays.block_on(a.down()), DownReason::Silent);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_certificates_are_reloaded_unless_invalid() {
    let (old, new) = (Cluster::new("c1"), Cluster::new("c1"));
    let (mut a, mut b) = (old.start("n1"), new.start("n2"));
    introduce(&a, &b);
    a.counted(|counters| counters.refused(Refusal::OtherAuthority) > 0).await;

    // A key without its certificate: the old pair stays in use.
    let issued = new.ca.node(&node_name("n1"), transport::issue::Validity::days(1)).unwrap();
    replace(&old.path("n1.key"), &issued.key_pem);
    a.counted(|counters| counters.reloads_failed == 1).await;

    // Another authority and its certificate are applied without a restart.
    replace(&old.path("n1.pem"), &issued.cert_pem);
    replace(&old.path("ca.pem"), &new.ca.files().cert_pem);
    both_up(&mut a, &mut b).await;
    assert!(a.endpoint.counters().reloads >= 1);
    a.counted(|counters| counters.certificate_expires < b.endpoint.counters().certificate_expires)
        .await;
    let failed = a.endpoint.counters().reloads_failed;

    // A persistent problem is reported once, and the link stays.
    replace(&old.path("n1.pem"), "broken");
    a.counted(|counters| counters.reloads_failed == failed + 1).await;
    std::fs::remove_file(old.path("ca.pem")).unwrap();
    a.counted(|counters| counters.reloads_failed == failed + 2).await;
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    for _ in 0..5 {
        ticks.tick().await;
    }
    assert_eq!(a.endpoint.counters().reloads_failed, failed + 2);
    until(|| a.endpoint.status()[0].up).await;
}
