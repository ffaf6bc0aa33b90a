//! Refused connections are counted: P9.

use bytes::Bytes;
use transport::hostile::HostileConnection;
use transport::issue::Validity;
use transport::{PeerAddress, Refusal};

use crate::support::{
    Cluster, LANES, Node, assert_frames_pass, assert_one_link, future, node_name, past, until,
};

/// A node with the peer `n2`, which it cannot reach.
fn node(cluster: &Cluster) -> Node {
    let node = cluster.start("n1");
    node.cannot_reach("n2");
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_outside_of_the_cluster_is_refused_and_counted() {
    let cluster = Cluster::new("c1");
    let node = node(&cluster);
    let open_to_strangers = cluster.start_with("n1", |config| config.strangers_max = 8);
    let (ca, n2, valid) = (&cluster.ca, node_name("n2"), Validity::days(5));
    let forge = |names: &[&str]| ca.forge(names, valid).unwrap();
    let cases = [
        (None, Refusal::NoCertificate),
        (Some(Cluster::new("c1").ca.node(&n2, valid).unwrap()), Refusal::OtherAuthority),
        (Some(Cluster::new("c2").ca.node(&n2, valid).unwrap()), Refusal::OtherAuthority),
        (Some(forge(&["n2.c2.replica.internal"])), Refusal::OtherCluster),
        (Some(ca.node(&n2, past()).unwrap()), Refusal::OutsideValidity),
        (Some(ca.node(&n2, future()).unwrap()), Refusal::OutsideValidity),
        (Some(ca.operator(&n2, valid).unwrap()), Refusal::NotANode),
        (Some(forge(&["*.c1.replica.internal"])), Refusal::NotANode),
        (Some(forge(&["n2.c1.replica.internal", "n3.c1.replica.internal"])), Refusal::NotANode),
        (Some(forge(&["n2"])), Refusal::NotANode),
        (Some(ca.node(&node.name, valid).unwrap()), Refusal::OtherName),
    ];
    for (credentials, why) in &cases {
        node.assert_refuses(LANES, credentials.as_ref(), *why).await;
        open_to_strangers.assert_refuses(LANES, credentials.as_ref(), *why).await;
    }
    assert!(open_to_strangers.endpoint.status().is_empty());
    let unknown = ca.node(&node_name("n9"), valid).unwrap();
    node.assert_refuses(LANES, Some(&unknown), Refusal::UnknownName).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_protocol_is_refused() {
    let cluster = Cluster::new("c1");
    let node = node(&cluster);
    let n2 = cluster.certificate("n2");
    let at = node.address();
    HostileConnection::connect_with(at, Some(&n2), b"h3").await.unwrap_err();
    node.counted(|counters| counters.refused(Refusal::Handshake) == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_with_another_name_is_refused() {
    let cluster = Cluster::new("c1");
    let (a, mut c) = (cluster.start("n1"), cluster.start("n3"));
    // The address of n2 leads to n3, which has a genuine certificate.
    a.endpoint.set_peers(vec![PeerAddress { name: node_name("n2"), address: c.at().address }]);
    a.counted(|counters| counters.refused(Refusal::OtherName) > 0).await;
    assert_eq!(a.counters().links_up, 0);
    assert_eq!(c.events.try_next(), None);
    a.reports("n2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_two_authorities_refuse_each_other_and_say_why() {
    let (ours, theirs) = (Cluster::new("c1"), Cluster::new("c1"));
    let (a, b) = (ours.start("n1"), theirs.start("n2"));
    a.endpoint.set_peers(vec![b.at()]);
    a.counted(|counters| counters.refused(Refusal::OtherAuthority) > 0).await;
    b.endpoint.set_peers(vec![a.at()]);
    b.counted(|counters| counters.refused(Refusal::OtherAuthority) > 0).await;
    until(|| a.endpoint.status()[0].last_error.is_some()).await;
    assert_eq!(a.counters().links_up + b.counters().links_up, 0);
}

#[tokio::test]
async fn an_oversized_hello_fails_the_start() {
    let mut config = Cluster::new("c1").config("n1");
    config.hello = Bytes::from(vec![0; transport::HELLO_BYTES_MAX + 1]);
    assert!(transport::Endpoint::start(config).is_err());
}

/// Tests that read the reason of a close have one thread. If only the thread of the client waits for
/// the processor, the node forgets the connection, and its stateless reset replaces the reason.
#[tokio::test]
async fn a_refused_stranger_does_not_disturb_a_link() {
    let cluster = Cluster::new("c1");
    let (mut a, mut b) = cluster.pair().await;
    let unknown = cluster.certificate("n9");
    for _ in 0..10 {
        let text = a.connect_as(&unknown).await.closed().await;
        assert!(text.contains("not a peer"), "{text}");
    }
    a.counted(|counters| counters.refused(Refusal::UnknownName) == 10).await;
    assert_frames_pass(&mut a, &mut b).await;
    assert_one_link([&a, &b]);
}
