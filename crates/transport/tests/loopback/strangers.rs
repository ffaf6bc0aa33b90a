//! Nodes of the cluster that connect without being in the list of peers.

use std::time::Duration;

use bytes::Bytes;
use transport::hostile::{HostileConnection, stream_header};
use transport::issue::Validity;
use transport::{DownReason, Lane, PeerStatus, Refusal, SendError};

use crate::support::{Cluster, NOWHERE, Node, both_up, node_name, until};

/// The dialled and the dialling node. Either may choose the link.
const ORDERS: [[&str; 2]; 2] = [["n1", "n2"], ["n2", "n1"]];

fn host(cluster: &Cluster, name: &str, strangers_max: usize) -> Node {
    let mut config = cluster.config(name);
    config.strangers_max = strangers_max;
    Node::start(config)
}

/// A host, and a stranger with a link to it.
async fn host_and_guest(cluster: &Cluster, [host_name, guest]: [&str; 2]) -> (Node, Node) {
    let (mut host, mut guest) = (host(cluster, host_name, 1), cluster.start(guest));
    guest.knows(&[&host]);
    assert_eq!(host.up().await, format!("hello of {}", guest.name));
    assert_eq!(guest.up().await, format!("hello of {host_name}"));
    (host, guest)
}

/// The only entry in the status.
fn status(node: &Node) -> PeerStatus {
    let [status] = <[_; 1]>::try_from(node.endpoint.status()).unwrap();
    status
}

async fn assert_frames_pass(a: &mut Node, b: &mut Node) {
    for lane in Lane::ALL {
        a.send(b, lane, "there");
        assert_eq!(b.frame().await, (lane, Bytes::from("there")));
        b.send(a, lane, "back");
        assert_eq!(a.frame().await, (lane, Bytes::from("back")));
    }
}

/// Checks that both nodes have had only their current link.
fn assert_one_link(nodes: [&Node; 2]) {
    for node in nodes {
        let counters = node.endpoint.counters();
        assert_eq!((counters.links_up, counters.links_down), (1, 0), "{}", node.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_connects_like_a_peer() {
    let cluster = Cluster::new("c1");
    for order in ORDERS {
        let (mut host, mut guest) = host_and_guest(&cluster, order).await;
        assert_frames_pass(&mut host, &mut guest).await;
        let stranger = status(&host);
        assert_eq!(
            (stranger.name, stranger.address, stranger.up),
            (guest.name.clone(), None, true)
        );
        assert_one_link([&host, &guest]);
        host.endpoint.disconnect(&guest.name, "nonsense");
        assert_eq!(host.down().await, DownReason::Disconnected("nonsense".into()));
        guest.down().await;
        // The stranger dials again.
        both_up(&mut host, &mut guest).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_strangers_than_the_bound_are_refused_and_told_why() {
    let cluster = Cluster::new("c1");
    let (mut host, guest) = host_and_guest(&cluster, ["n1", "n2"]).await;
    let mut late = cluster.start("n3");
    late.knows(&[&host]);
    host.counted(|counters| counters.refused(Refusal::TooManyStrangers) > 0).await;
    let expected_text = "n1 accepts no more unknown nodes";
    until(|| status(&late).last_error.is_some_and(|error| error.contains(expected_text))).await;
    assert_eq!(status(&host).name, guest.name);
    assert_one_link([&host, &guest]);
    // It is accepted as soon as there is room.
    drop(guest);
    assert_eq!(host.down().await, DownReason::PeerStopped);
    both_up(&mut host, &mut late).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_does_not_count_towards_the_limit_of_strangers() {
    let cluster = Cluster::new("c1");
    let (mut host, guest) = host_and_guest(&cluster, ["n1", "n2"]).await;
    host.knows(&[&guest]);
    let mut next = cluster.start("n3");
    next.knows(&[&host]);
    both_up(&mut host, &mut next).await;
    assert_eq!(host.endpoint.counters().refused(Refusal::TooManyStrangers), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_that_becomes_a_peer_keeps_its_link_and_is_dialled_afterwards() {
    let cluster = Cluster::new("c1");
    for [host_name, guest_name] in ORDERS {
        let (mut host, mut guest) =
            (host(&cluster, host_name, 1), self::host(&cluster, guest_name, 1));
        guest.knows(&[&host]);
        both_up(&mut host, &mut guest).await;
        host.knows(&[&guest]);
        assert_eq!(status(&host).address, Some(guest.at().address));
        assert_frames_pass(&mut host, &mut guest).await;
        assert_one_link([&host, &guest]);
        // The guest drops the host, so only the host can dial.
        guest.knows(&[]);
        assert_eq!(guest.down().await, DownReason::Removed);
        host.down().await;
        both_up(&mut host, &mut guest).await;
        assert_eq!(status(&guest).address, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_is_dropped_may_come_back_as_a_stranger() {
    let cluster = Cluster::new("c1");
    for order in ORDERS {
        let (mut host, mut guest) = host_and_guest(&cluster, order).await;
        host.knows(&[&guest]);
        host.knows(&[]);
        assert_eq!(host.down().await, DownReason::Removed);
        guest.down().await;
        both_up(&mut host, &mut guest).await;
        assert_eq!(status(&host).address, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_peers_leaves_strangers_alone() {
    let cluster = Cluster::new("c1");
    let (mut host, mut guest) = host_and_guest(&cluster, ["n1", "n2"]).await;
    host.cannot_reach("n9");
    host.knows(&[]);
    assert_frames_pass(&mut host, &mut guest).await;
    assert_one_link([&host, &guest]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_is_forgotten_once_its_last_event_is_taken() {
    let cluster = Cluster::new("c1");
    let (mut host, guest) = host_and_guest(&cluster, ["n1", "n2"]).await;
    let name = guest.name.clone();
    drop(guest);
    // Until then it counts as a stranger. Otherwise it could reconnect repeatedly and fill the
    // inbox.
    host.counted(|counters| counters.links_down == 1).await;
    let mut late = cluster.start("n3");
    late.knows(&[&host]);
    host.counted(|counters| counters.refused(Refusal::TooManyStrangers) > 0).await;
    assert!(!status(&host).up);
    assert_eq!(host.down().await, DownReason::PeerStopped);
    both_up(&mut host, &mut late).await;
    assert_eq!(status(&host).name, late.name);
    let sent = host.endpoint.try_send(&name, Lane::Live, "x".into());
    assert_eq!(sent, Err(SendError::NotConnected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unpaired_connection_of_a_stranger_is_forgotten() {
    let cluster = Cluster::new("c1");
    let mut config = cluster.config("n1");
    config.strangers_max = 1;
    config.limits.connect_timeout = Duration::from_millis(100);
    let mut host = Node::start(config);
    let stranger = cluster.ca.node(&node_name("n2"), Validity::days(1)).unwrap();
    let at = host.endpoint.local_addr();
    let unpaired = HostileConnection::connect(at, Some(&stranger)).await.unwrap();
    let _stream = unpaired.open(&stream_header(7, b"half")).await.unwrap();
    unpaired.closed().await;
    until(|| host.endpoint.status().is_empty()).await;
    assert_eq!(host.events.try_next(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_may_become_a_peer_while_its_link_is_made() {
    let cluster = Cluster::new("c1");
    let mut host = host(&cluster, "n1", 1);
    let stranger = cluster.ca.node(&node_name("n2"), Validity::days(1)).unwrap();
    let at = host.endpoint.local_addr();
    let control = HostileConnection::connect(at, Some(&stranger)).await.unwrap();
    let _control = control.open(&stream_header(7, b"half way")).await.unwrap();
    until(|| host.endpoint.status().len() == 1).await;
    host.cannot_reach("n2");
    let data = HostileConnection::connect(at, Some(&stranger)).await.unwrap();
    let mut live = stream_header(7, b"");
    // The tag of the live lane.
    live[0] = 2;
    let _live = data.open(&live).await.unwrap();
    assert_eq!(host.up().await, "half way");
    assert_eq!(status(&host).address, Some(NOWHERE.to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_dial_each_other_at_once_have_one_link() {
    let cluster = Cluster::new("c1");
    for order in ORDERS {
        for pause in 0..15 {
            let [mut host, mut guest] = order.map(|name| host(&cluster, name, 1));
            guest.knows(&[&host]);
            // Start a little later each time, so that the handshakes overlap differently.
            for _ in 0..pause * 40 {
                tokio::task::yield_now().await;
            }
            host.knows(&[&guest]);
            both_up(&mut host, &mut guest).await;
            assert_frames_pass(&mut host, &mut guest).await;
            assert_one_link([&host, &guest]);
            assert!(status(&host).address.is_some() && status(&guest).address.is_some());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_with_strangers_stops_cleanly() {
    let cluster = Cluster::new("c1");
    let (host, mut guest) = host_and_guest(&cluster, ["n1", "n2"]).await;
    host.send(&guest, Lane::Bulk, "the last word");
    host.endpoint.shutdown(crate::support::TIME_LIMIT).await;
    assert_eq!(guest.frame().await.1, "the last word");
    assert_eq!(guest.down().await, DownReason::PeerStopped);
}
