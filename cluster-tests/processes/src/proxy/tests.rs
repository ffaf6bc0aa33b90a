//! Two sockets in place of nodes, with the proxy between them.

use super::*;
use crate::wait::{TIMEOUT, wait_until};

struct TwoNodes {
    nodes: [Arc<UdpSocket>; 2],
    proxy: Proxy,
}

impl TwoNodes {
    fn start() -> Self {
        let nodes = [0, 1].map(|_| bind(Ipv4Addr::LOCALHOST.into()).unwrap());
        for node in &nodes {
            node.set_read_timeout(Some(TIMEOUT)).unwrap();
        }
        let addresses = [0, 1].map(|node: usize| nodes[node].local_addr().unwrap());
        Self { nodes, proxy: Proxy::start(&addresses, 7).unwrap() }
    }

    /// Sends a byte from the first node to the second.
    fn send(&self, byte: u8) {
        self.nodes[0].send_to(&[byte], self.proxy.address_of(1).unwrap()).unwrap();
    }

    fn receive(&self, node: usize) -> (u8, SocketAddr) {
        let mut bytes = [0; 8];
        let (count, sender) = self.nodes[node].recv_from(&mut bytes).unwrap();
        assert_eq!(count, 1);
        (bytes[0], sender)
    }

    /// All bytes that arrive at the second node before a marker that is sent now.
    fn receive_all(&self) -> Vec<u8> {
        self.send(0);
        std::iter::repeat_with(|| self.receive(1).0).take_while(|byte| *byte != 0).collect()
    }

    /// The counts from the first node to the second.
    fn counts(&self) -> DatagramCounts {
        self.proxy.total(&[(0, 1)])
    }

    fn set_conditions(&self, conditions: Conditions) {
        self.proxy.set_conditions(&[(0, 1)], conditions);
    }
}

#[test]
fn requests_and_replies_are_forwarded() {
    let pair = TwoNodes::start();
    pair.send(1);
    let (byte, relay) = pair.receive(1);
    assert_eq!(byte, 1);
    pair.nodes[1].send_to(&[2], relay).unwrap();
    assert_eq!(pair.receive(0), (2, pair.proxy.address_of(1).unwrap()));
    let delivered = DatagramCounts { delivered: 1, ..DatagramCounts::default() };
    assert_eq!(pair.proxy.counts(&[(0, 1), (1, 0)]), [delivered, delivered]);
}

#[test]
fn one_direction_can_be_cut_and_healed() {
    let pair = TwoNodes::start();
    pair.send(1);
    let (_, relay) = pair.receive(1);
    pair.proxy.cut(&[(0, 1)]);
    (2..7).for_each(|byte| pair.send(byte));
    pair.nodes[1].send_to(&[9], relay).unwrap();
    assert_eq!(pair.receive(0).0, 9, "the other direction is not cut");
    wait_until("all five are cut off", || pair.counts().cut_off == 5).unwrap();
    pair.proxy.heal();
    assert!(pair.receive_all().is_empty());
}

#[test]
fn counts_of_lost_and_duplicated_datagrams_are_correct() {
    let pair = TwoNodes::start();
    let (loss_percent, duplication_percent) = (30.0, 30.0);
    pair.set_conditions(Conditions { loss_percent, duplication_percent, ..Conditions::PERFECT });
    (1..=100).for_each(|byte| pair.send(byte));
    let all_are_counted = || pair.counts().delivered + pair.counts().lost == 100;
    wait_until("all are counted", all_are_counted).unwrap();
    let counts = pair.counts();
    pair.proxy.heal();
    assert!(counts.lost > 0 && counts.duplicated > 0, "{counts}");
    assert_eq!(pair.receive_all().len() as u64, counts.delivered + counts.duplicated);
}

#[test]
fn delayed_datagrams_arrive_later_and_in_order() {
    let pair = TwoNodes::start();
    let delay = Duration::from_millis(50);
    pair.set_conditions(Conditions { delay, ..Conditions::PERFECT });
    let started = Instant::now();
    (1..=5).for_each(|byte| pair.send(byte));
    assert_eq!([(); 5].map(|()| pair.receive(1).0), [1, 2, 3, 4, 5]);
    assert!(started.elapsed() >= delay);
}

#[test]
fn a_reordered_datagram_arrives_after_later_ones() {
    let pair = TwoNodes::start();
    let reordering_delay = Duration::from_millis(200);
    let reordering_percent = 100.0;
    pair.set_conditions(Conditions { reordering_percent, reordering_delay, ..Conditions::PERFECT });
    pair.send(1);
    wait_until("it is delayed", || pair.counts().reordered == 1).unwrap();
    pair.proxy.heal();
    pair.send(2);
    assert_eq!([pair.receive(1).0, pair.receive(1).0], [2, 1]);
}

#[test]
fn after_a_change_the_old_port_leads_nowhere() {
    let pair = TwoNodes::start();
    pair.send(1);
    let (_, old) = pair.receive(1);
    pair.proxy.change_port(0, 1).unwrap();
    pair.send(2);
    let (byte, new) = pair.receive(1);
    assert_eq!(byte, 2);
    assert_ne!(new, old);
    pair.nodes[1].send_to(&[3], old).unwrap();
    pair.nodes[1].send_to(&[4], new).unwrap();
    assert_eq!(pair.receive(0).0, 4);
}

#[test]
fn datagrams_from_unknown_addresses_are_dropped() {
    let pair = TwoNodes::start();
    let unknown = bind(Ipv4Addr::LOCALHOST.into()).unwrap();
    unknown.send_to(&[1], pair.proxy.address_of(1).unwrap()).unwrap();
    assert!(pair.receive_all().is_empty());
}
