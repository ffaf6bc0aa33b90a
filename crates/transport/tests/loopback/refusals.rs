//! Refused connections are counted: P9.

use bytes::Bytes;
use transport::hostile::HostileConnection;
use transport::issue::{CertAndKey, Validity};
use transport::{Event, PeerAddress, Refusal};

use crate::support::{Cluster, Node, future, node_name, past, until};

/// A node with the peer `n2`, which it cannot reach.
fn node(cluster: &Cluster) -> Node {
    let node = cluster.start("n1");
    node.cannot_reach("n2");
    node
}

/// Connects with these credentials. The node must refuse the connection for this reason and
/// continue to work.
async fn refused(node: &Node, credentials: Option<&CertAndKey>, why: Refusal) {
    let before = node.endpoint.counters().refused(why);
    // Some problems are found in the handshake, others after it.
    if let Ok(connection) =
        HostileConnection::connect(node.endpoint.local_addr(), credentials).await
    {
        connection.closed().await;
    }
    node.counted(|counters| counters.refused(why) == before + 1).await;
    let counters = node.endpoint.counters();
    assert_eq!(counters.links_up, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_outside_of_the_cluster_is_refused_and_counted() {
    let cluster = Cluster::new("c1");
    let mut config = cluster.config("n1");
    config.strangers_max = 8;
    let (node, open_to_strangers) = (node(&cluster), Node::start(config));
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
        refused(&node, credentials.as_ref(), *why).await;
        refused(&open_to_strangers, credentials.as_ref(), *why).await;
    }
    assert!(open_to_strangers.endpoint.status().is_empty());
    let unknown = ca.node(&node_name("n9"), valid).unwrap();
    refused(&node, Some(&unknown), Refusal::UnknownName).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_protocol_is_refused() {
    let cluster = Cluster::new("c1");
    let node = node(&cluster);
    let n2 = cluster.ca.node(&node_name("n2"), Validity::days(5)).unwrap();
    let at = node.endpoint.local_addr();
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
    assert_eq!(a.endpoint.counters().links_up, 0);
    assert_eq!(c.events.try_next(), None);
    until(|| a.endpoint.status()[0].last_error.as_ref().is_some_and(|e| e.contains("n2"))).await;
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
    assert_eq!(a.endpoint.counters().links_up + b.endpoint.counters().links_up, 0);
}

#[tokio::test]
async fn an_oversized_hello_fails_the_start() {
    let cluster = Cluster::new("c1");
    let mut config = cluster.config("n1");
    config.hello = Bytes::from(vec![0; transport::HELLO_BYTES_MAX + 1]);
    assert!(transport::Endpoint::start(config).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_stranger_does_not_disturb_a_link() {
    let cluster = Cluster::new("c1");
    let (a, mut b) = cluster.pair().await;
    refuse_many(&a, &cluster).await;
    a.send(&b, transport::Lane::Live, "still here");
    assert!(matches!(b.next().await, Event::Frame { .. }));
    assert_eq!(a.endpoint.counters().links_down, 0);
}

async fn refuse_many(node: &Node, cluster: &Cluster) {
    let unknown = cluster.ca.node(&node_name("n9"), Validity::days(1)).unwrap();
    for _ in 0..10 {
        let at = node.endpoint.local_addr();
        let connection = HostileConnection::connect(at, Some(&unknown)).await.unwrap();
        let text = connection.closed().await;
        assert!(text.contains("not a peer"), "{text}");
    }
    node.counted(|counters| counters.refused(Refusal::UnknownName) == 10).await;
}
