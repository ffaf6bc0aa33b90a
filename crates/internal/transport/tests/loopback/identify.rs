//! Identifying the node at an address.

use std::net::SocketAddr;

use transport::issue::{CertAndKey, Validity};
use transport::{IdentifyError, Identity, Refusal};

use crate::support::server::HostileServer;
use crate::support::{
    Cluster, Node, TIME_LIMIT, assert_frames_pass, node_name, past, short_connect_timeout,
    silent_socket,
};

/// Expects that identification fails. The message must be one line with the address and a remedy.
async fn refused(node: &Node, address: SocketAddr) -> IdentifyError {
    let error = node.endpoint.identify(address).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains(&address.to_string()) && !text.contains('\n'), "{text}");
    assert!(text.split_once("; ").is_some_and(|(_, remedy)| !remedy.is_empty()), "{text}");
    error
}

async fn assert_refused(node: &Node, address: SocketAddr, why: Refusal) {
    let error = refused(node, address).await;
    let is_expected = matches!(error, IdentifyError::Refused { refusal, .. } if refusal == why);
    assert!(is_expected, "{error}, not {why:?}");
}

/// Checks that no link and no refusal was counted.
fn assert_untouched(node: &Node) {
    let counters = node.counters();
    assert_eq!(counters.refused.iter().sum::<u64>(), 0, "{counters:?}");
    assert_eq!(counters.links_up, 0);
    assert!(node.endpoint.status().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identifying_a_node_does_not_affect_either_side() {
    let cluster = Cluster::new("c1");
    let (a, mut b) = (cluster.start("n1"), cluster.start("n2"));
    for _ in 0..10 {
        assert_eq!(a.endpoint.identify(b.address()).await.unwrap(), b.name);
    }
    // Neither is a peer of the other, and `b` accepts no strangers.
    assert_untouched(&a);
    assert_untouched(&b);
    assert_eq!(b.events.try_next(), None);
    // A refusal of the earlier connections would have been counted before this one.
    let c = cluster.start("n3");
    c.knows(&[&b]);
    b.counted(|counters| counters.refused(Refusal::UnknownName) > 0).await;
    let all: u64 = b.counters().refused.iter().sum();
    assert_eq!(all, b.counters().refused(Refusal::UnknownName));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_find_itself() {
    let a = Cluster::new("c1").start("n1");
    assert_eq!(a.endpoint.identify(a.address()).await.unwrap(), a.name);
    assert_untouched(&a);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connected_peer_can_be_identified() {
    let (mut a, mut b) = Cluster::new("c1").pair().await;
    assert_eq!(a.endpoint.identify(b.address()).await.unwrap(), b.name);
    assert_frames_pass(&mut a, &mut b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_without_a_node() {
    let a = Cluster::new("c1").start_with("n1", short_connect_timeout);
    let (_silent, address) = silent_socket();
    let error = refused(&a, address).await;
    assert!(matches!(error, IdentifyError::NoAnswer { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unsupported_address_family_cannot_be_dialled() {
    let a = Cluster::new("c1").start("n1");
    let error = refused(&a, "[::1]:7001".parse().unwrap()).await;
    assert!(matches!(error, IdentifyError::Dial { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_endpoint_identifies_no_node() {
    let cluster = Cluster::new("c1");
    let (a, b) = (cluster.start("n1"), cluster.start("n2"));
    a.endpoint.shutdown(TIME_LIMIT).await;
    let error = refused(&a, b.address()).await;
    assert!(matches!(error, IdentifyError::Dial { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_another_authority_or_cluster_are_refused() {
    let cluster = Cluster::new("c1");
    let a = cluster.start("n1");
    let other_authority = Cluster::new("c1").start("n2");
    assert_refused(&a, other_authority.address(), Refusal::OtherAuthority).await;
    // A valid node of another cluster with the same authority.
    let forged = cluster.ca.forge(&["n2.c2.replica.internal"], Validity::days(1)).unwrap();
    let identity = Identity::load(&cluster.write("n2", &forged), &"c2".parse().unwrap()).unwrap();
    let other_cluster = cluster.start_with("n3", |config| config.identity = identity);
    assert_refused(&a, other_cluster.address(), Refusal::OtherCluster).await;
    assert_eq!(a.counters().refused(Refusal::OtherAuthority), 1);
    assert_eq!(a.counters().refused(Refusal::OtherCluster), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_nodes_are_identified() {
    let cluster = Cluster::new("c1");
    let a = cluster.start("n1");
    let (name, day) = (node_name("n2"), Validity::days(1));
    let operator_serves = ["n2.operator.c1.replica.internal"];
    let cases: [(CertAndKey, Refusal); 5] = [
        (cluster.ca.operator(&name, day).unwrap(), Refusal::NotANode),
        (cluster.ca.forge(&operator_serves, day).unwrap(), Refusal::NotANode),
        (cluster.ca.forge(&["c1.replica.internal"], day).unwrap(), Refusal::NotANode),
        (cluster.ca.forge(&["*.c1.replica.internal"], day).unwrap(), Refusal::NotANode),
        (cluster.ca.node(&name, past()).unwrap(), Refusal::OutsideValidity),
    ];
    for (credentials, why) in cases {
        let server = HostileServer::start(&credentials).unwrap();
        assert_refused(&a, server.local_addr().unwrap(), why).await;
    }
}
