//! Invalid data and unknown peers are refused and counted, and clients do not notice: promise P9.

use bytes::Bytes;
use processes::client::Client;
use processes::cluster::{Cluster, Nodes as _, Setup};
use processes::hostile::{DatagramFlood, StolenIdentity, frame};
use processes::wait::{TIMEOUT, wait_until};
use tokio::time::timeout;
use transport::hostile::HostileConnection;
use transport::issue::{Ca, CertAndKey, Validity};

use super::{program, runtime};

/// Starts two of three fixed members. An attacker can take the place of the third.
fn two_of_three() -> Cluster {
    let setup = Setup { has_fixed_members: true, ..Setup::default() };
    let mut cluster = Cluster::prepare(&program(), 3, setup).unwrap();
    cluster.start_nodes([0, 1]).unwrap();
    cluster
}

/// Repeats an action until a counter of the first node increases.
fn expect_counted(cluster: &Cluster, counter: &str, act: impl Fn()) {
    let before = cluster.counter(0, counter).unwrap();
    wait_until(counter, || {
        act();
        cluster.counter(0, counter).unwrap() > before
    })
    .unwrap();
}

fn check_sessions(cluster: &Cluster) {
    let mut client = Client::new();
    for (node, path) in [(0, "/login?user=ada"), (1, "/incr"), (0, "/incr")] {
        assert_eq!(client.get_ok(cluster.http(node), path).unwrap().ack(), Some((1, 1)));
    }
    assert_eq!(client.get_ok(cluster.http(1), "/count").unwrap().body, "2");
}

#[test]
fn invalid_datagrams_are_counted_and_do_no_harm() {
    let cluster = two_of_three();
    let flood = DatagramFlood::start(cluster.quic(0), 5_000).unwrap();
    expect_counted(&cluster, "network.refused.handshake", || ());
    check_sessions(&cluster);
    let stray = || cluster.counter(0, "network.datagrams_stray").unwrap();
    wait_until("thousands have arrived", || stray() > 2_000).unwrap();
    assert!(flood.stop() > 2_000);
    check_sessions(&cluster);
    assert_eq!(cluster.counter(0, "network.links_down").unwrap(), 0);
}

#[test]
fn a_peer_of_another_cluster_is_refused_and_counted() {
    let cluster = two_of_three();
    let runtime = runtime();
    let connect = |certificate: Option<&CertAndKey>| {
        runtime.block_on(async {
            if let Ok(connection) = HostileConnection::connect(cluster.quic(0), certificate).await {
                connection.closed().await;
            }
        });
    };
    let (n3, valid) = ("n3".parse().unwrap(), Validity::days(1));
    let other_authority = Ca::create(&"test".parse().unwrap(), valid).unwrap();
    let other_authority = other_authority.node(&n3, valid).unwrap();
    let files = ["ca.pem", "ca.key"].map(|file| cluster.path("ca").join(file));
    let ca = Ca::load(&files[0], &files[1]).unwrap();
    let other_cluster = ca.forge(&["n3.other.replica.internal"], valid).unwrap();
    expect_counted(&cluster, "network.refused.other_authority", || connect(Some(&other_authority)));
    expect_counted(&cluster, "network.refused.other_cluster", || connect(Some(&other_cluster)));
    expect_counted(&cluster, "network.refused.no_certificate", || connect(None));
    check_sessions(&cluster);
}

#[test]
fn a_member_that_breaks_the_rules_is_disconnected_and_counted() {
    let cluster = two_of_three();
    let runtime = runtime();
    let identity = runtime.block_on(StolenIdentity::of_unused_node(&cluster, 2, 0)).unwrap();
    let send = |introduction: &Bytes, bytes: &[u8]| {
        runtime.block_on(async {
            identity.restart();
            // For a moment after a link has ended, the node accepts no other.
            let link = identity.connect(cluster.quic(0), introduction.clone()).await;
            if let Ok(mut link) = link {
                // The node may have closed the link already.
                let _ = link.lanes[1].send(bytes).await;
                timeout(TIMEOUT, link.control.closed()).await.expect("the node closes the link");
            }
        });
    };
    let valid = &identity.introduction;
    let mut other_version = valid.to_vec();
    // The latest and the oldest version that the sender supports.
    assert_eq!(other_version[0], replica::WIRE_VERSION);
    other_version[0] += 1;
    other_version[2] = other_version[0];
    let other_version = other_version.into();
    expect_counted(&cluster, "meters.hellos_refused", || send(&other_version, &[]));
    for frame in [frame(&[replica::WIRE_VERSION + 1, 1, 0, 0]), frame(b"not a valid frame")] {
        expect_counted(&cluster, "meters.frames_undecodable", || send(valid, &frame));
    }
    expect_counted(&cluster, "network.frames_refused", || send(valid, &[0xff; 8]));
    check_sessions(&cluster);
}
