//! Restarted peers are detected at once, and changed certificates are applied.

use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Runtime;
use transport::{DownReason, EndpointConfig, PeerAddress, Refusal};

use crate::support::{
    Cluster, NOWHERE, Node, ORDERS, TIME_LIMIT, both_up, introduce, link, long_timeouts, node_name,
    replace, until,
};

/// Links two nodes, then ends the second one like a crash, without closing its connections. Returns
/// the first node with its runtime, and the configuration to restart the second one.
pub(crate) fn crash_one_of(
    cluster: &Cluster,
    names: [&str; 2],
    change: fn(&mut EndpointConfig),
) -> (Runtime, Node, EndpointConfig) {
    let (stays, crashes) = (runtime(), runtime());
    let mut a = stays.block_on(async { cluster.start_with(names[0], change) });
    let mut config = cluster.config(names[1]);
    change(&mut config);
    let mut b = crashes.block_on(async { cluster.try_start(config.clone()).unwrap() });
    stays.block_on(link(&mut a, &mut b));
    config.listen = b.address();
    crashes.shutdown_timeout(TIME_LIMIT);
    (stays, a, config)
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Starts a node on a port that was just released.
fn restart(cluster: &Cluster, runtime: &Runtime, config: &EndpointConfig) -> Node {
    let _in_runtime = runtime.enter();
    let deadline = std::time::Instant::now() + TIME_LIMIT;
    loop {
        match cluster.try_start(config.clone()) {
            Ok(node) => return node,
            Err(error) => assert!(std::time::Instant::now() < deadline, "{error}"),
        }
        std::thread::yield_now();
    }
}

/// One node sees the other one crash and return. `names`: the node that stays, the node that
/// crashes. `dials`: whether the new process can dial the node that stayed.
fn crash_and_restart(names: [&str; 2], dials: bool) -> DownReason {
    let cluster = Cluster::new("c1");
    let (stays, mut a, mut config) = crash_one_of(&cluster, names, long_timeouts);
    config.hello = Bytes::from("another start");
    let address = if dials { a.at().address } else { NOWHERE.to_owned() };
    config.peers = vec![PeerAddress { name: a.name.clone(), address }];
    let again = runtime();
    let mut b = restart(&cluster, &again, &config);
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
    for names in ORDERS {
        let reason = crash_and_restart(names, true);
        let noticed = matches!(reason, DownReason::Restarted | DownReason::Superseded);
        assert!(noticed, "{reason}");
    }
}

#[test]
fn a_crashed_peer_is_noticed_by_its_silence() {
    let cluster = Cluster::new("c1");
    let (stays, mut a, _) = crash_one_of(&cluster, ["n1", "n2"], |config| {
        config.limits.idle_timeout = Duration::from_millis(300);
    });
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
    assert!(a.counters().reloads >= 1);
    a.counted(|counters| counters.certificate_expires < b.counters().certificate_expires).await;
    let failed = a.counters().reloads_failed;

    // A persistent problem is reported once, and the link stays.
    replace(&old.path("n1.pem"), "broken");
    a.counted(|counters| counters.reloads_failed == failed + 1).await;
    std::fs::remove_file(old.path("ca.pem")).unwrap();
    a.counted(|counters| counters.reloads_failed == failed + 2).await;
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    for _ in 0..5 {
        ticks.tick().await;
    }
    assert_eq!(a.counters().reloads_failed, failed + 2);
    until(|| a.endpoint.status()[0].up).await;
}
