//! Links whose path through the network changes.

use std::cell::Cell;
use std::net::SocketAddr;

use bytes::Bytes;
use tokio::net::UdpSocket;
use transport::{Lane, PeerAddress};

use crate::support::{
    Cluster, LOOPBACK, Node, TIME_LIMIT, assert_frames_pass, assert_one_link, both_up,
};

/// The only path from one node to another.
struct Relay {
    front: UdpSocket,
    node: SocketAddr,
    /// It drops longer datagrams, and tells nobody.
    bytes_max: Cell<usize>,
    /// The longest datagram that it has forwarded.
    longest: Cell<usize>,
    dropped: Cell<u64>,
}

impl Relay {
    async fn between(a: &Node, b: &Node) -> Self {
        let front = UdpSocket::bind(LOOPBACK).await.unwrap();
        let address = front.local_addr().unwrap().to_string();
        a.endpoint.set_peers(vec![PeerAddress { address, ..b.at() }]);
        b.cannot_reach(&a.name);
        Self {
            front,
            node: b.address(),
            bytes_max: usize::MAX.into(),
            longest: 0.into(),
            dropped: 0.into(),
        }
    }

    /// Forwards datagrams during `test`, from a new port.
    async fn during(&self, test: impl Future<Output = ()>) {
        tokio::select! {
            () = self.forward() => {}
            ended = tokio::time::timeout(TIME_LIMIT, test) => ended.unwrap(),
        }
    }

    async fn forward(&self) {
        let side = UdpSocket::bind(LOOPBACK).await.unwrap();
        let (mut out, mut back) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        let mut guest = None;
        loop {
            let (socket, datagram, to) = tokio::select! {
                received = self.front.recv_from(&mut out) => {
                    let (count, from) = received.unwrap();
                    guest = Some(from);
                    (&side, &out[..count], Some(self.node))
                }
                received = side.recv_from(&mut back) => {
                    (&self.front, &back[..received.unwrap().0], guest)
                }
            };
            if datagram.len() > self.bytes_max.get() {
                self.dropped.update(|dropped| dropped + 1);
            } else if let Some(to) = to {
                self.longest.set(self.longest.get().max(datagram.len()));
                socket.send_to(datagram, to).await.unwrap();
            }
        }
    }
}

async fn assert_large_frame_passes(a: &Node, b: &mut Node) {
    const LARGE: Bytes = Bytes::from_static(&[5; 32 * 1024]);
    a.send(b, Lane::Live, LARGE);
    assert_eq!(b.frame().await, (Lane::Live, LARGE));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_survives_nat_rebinding() {
    let cluster = Cluster::new("c1");
    let (mut a, mut b) = (cluster.start("n1"), cluster.start("n2"));
    let relay = Relay::between(&a, &b).await;
    relay.during(both_up(&mut a, &mut b)).await;
    relay.during(assert_frames_pass(&mut a, &mut b)).await;
    assert_one_link([&a, &b]);
}

/// Datagrams grow to the bound where the path carries them, and shrink when it no longer does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bound_datagram_bytes_max() {
    const DATAGRAM_BYTES_MAX: usize = 6_500;
    const TUNNEL_BYTES: usize = 1_380;
    let cluster = Cluster::new("c1");
    let (mut a, mut b) = (cluster.start("n1"), cluster.start("n2"));
    let relay = Relay::between(&a, &b).await;
    let test = async {
        both_up(&mut a, &mut b).await;
        // A probe of one connection proves nothing about the frames of the other.
        loop {
            let before = a.counters();
            assert_large_frame_passes(&a, &mut b).await;
            let (after, size) = (a.counters(), relay.longest.get());
            let datagrams = after.datagrams_sent - before.datagrams_sent;
            if size >= DATAGRAM_BYTES_MAX && datagrams < 10 {
                break;
            }
        }
        assert_eq!(relay.longest.get(), DATAGRAM_BYTES_MAX);
        relay.bytes_max.set(TUNNEL_BYTES);
        let mut dropped = None;
        while dropped.replace(relay.dropped.get()) != Some(relay.dropped.get()) {
            assert_large_frame_passes(&a, &mut b).await;
        }
        assert!(relay.dropped.get() > 0);
    };
    relay.during(test).await;
    assert_one_link([&a, &b]);
}
