//! Nodes of the cluster that connect without being in the list of peers.

use transport::hostile::stream_header;
use transport::{DownReason, Lane, PeerStatus, Refusal, SendError};

use crate::support::{
    Cluster, NOWHERE, Node, ORDERS, TIME_LIMIT, assert_frames_pass, assert_one_link, both_up,
    tolerable_connect_timeout, until,
};

fn host(cluster: &Cluster, name: &str) -> Node {
    cluster.start_with(name, |config| config.strangers_max = 1)
}

/// A host, and a stranger with a link to it.
async fn host_and_guest(cluster: &Cluster, [host_name, guest]: [&str; 2]) -> (Node, Node) {
    let (mut host, mut guest) = (host(cluster, host_name), cluster.start(guest));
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_connects_like_a_peer() {
    let cluster = Cluster::new("c1");
    for order in ORDERS {
        let (mut host, mut guest) = host_and_guest(&cluster, order).await;
        assert_frames_pass(&mut host, &mut guest).await;
        let PeerStatus { name, address, up, .. } = status(&host);
        assert_eq!((&name, address, up), (&guest.name, None, true));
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
    late.reports("n1 accepts no more unknown nodes").await;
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
    assert_eq!(host.counters().refused(Refusal::TooManyStrangers), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_that_becomes_a_peer_keeps_its_link_and_is_dialled_afterwards() {
    let cluster = Cluster::new("c1");
    for order in ORDERS {
        let [mut host, mut guest] = order.map(|name| host(&cluster, name));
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
    let sent = host.endpoint.try_send(&name, Lane::Live, b"x");
    assert_eq!(sent, Err(SendError::NotConnected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unpaired_connection_of_a_stranger_is_forgotten() {
    let cluster = Cluster::new("c1");
    let mut host = cluster.start_with("n1", |config| {
        config.strangers_max = 1;
        tolerable_connect_timeout(config);
    });
    let stranger = cluster.certificate("n2");
    let unpaired = host.connect_as(&stranger).await;
    let _stream = unpaired.open(&stream_header(7, b"half")).await.unwrap();
    unpaired.closed().await;
    until(|| host.endpoint.status().is_empty()).await;
    assert_eq!(host.events.try_next(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_may_become_a_peer_while_its_link_is_made() {
    let cluster = Cluster::new("c1");
    let mut host = host(&cluster, "n1");
    let stranger = cluster.certificate("n2");
    let control = host.connect_as(&stranger).await;
    let _control = control.open(&stream_header(7, b"half way")).await.unwrap();
    until(|| host.endpoint.status().len() == 1).await;
    host.cannot_reach("n2");
    let data = host.connect_as(&stranger).await;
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
            let [mut host, mut guest] = order.map(|name| host(&cluster, name));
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
    host.endpoint.shutdown(TIME_LIMIT).await;
    assert_eq!(guest.frame().await.1, "the last word");
    assert_eq!(guest.down().await, DownReason::PeerStopped);
}
