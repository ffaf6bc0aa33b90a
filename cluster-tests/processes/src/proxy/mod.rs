//! A UDP proxy between all nodes, without privileges: packet loss, delay, jitter, limited
//! bandwidth, duplication, reordering, partitions and changed ports, separately for each direction.
//!
//! Nodes reach a node at its public address, a proxy socket. A node sends everything from
//! the socket on which it listens, so the source address identifies the sender. The proxy forwards
//! the datagram from a relay socket that belongs to this pair of nodes. Replies take the reverse
//! path.
//!
//! ```text
//!  n1 ──► public address of n2 ──► relay n1-n2 ──► n2      n1 has opened the connection
//!  n1 ◄── public address of n2 ◄── relay n1-n2 ◄── n2
//! ```
//!
//! The proxy does not forward congestion marks (ECN), and does not count datagrams that the system
//! drops because the proxy gets no processor time.

mod link;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;

use link::LinkState;

pub use link::{Conditions, DatagramCounts};

/// One direction between two nodes: sender and receiver.
pub type Link = (usize, usize);

pub(crate) const DATAGRAM_BYTES_MAX: usize = 65_536;

/// The links of a flapping node are cut for this long, and then work for this long.
const FLAP_PERIOD: Duration = Duration::from_millis(500);

/// A proxy between some nodes. Dropping this stops it.
#[derive(Debug)]
pub struct Proxy {
    shared: Arc<Shared>,
    ip: IpAddr,
}

#[derive(Debug)]
struct Shared {
    /// The sockets on which the nodes listen and send.
    nodes: Vec<SocketAddr>,
    public_sockets: Vec<Arc<UdpSocket>>,
    /// By sender and receiver. Those from a node to itself are not used.
    pairs: Vec<Vec<Pair>>,
    delayed: Sender<(Instant, Datagram)>,
    is_over: AtomicBool,
}

#[derive(Debug)]
struct Pair {
    link: Mutex<LinkState>,
    relay: Mutex<Arc<UdpSocket>>,
}

#[derive(Debug, Clone, Copy)]
struct Route {
    from: usize,
    to: usize,
    /// The receiver has opened the connection.
    is_reply: bool,
}

type Datagram = (Route, Vec<u8>);

impl Proxy {
    /// Connects nodes that listen on these addresses, with perfect conditions.
    pub fn start(nodes: &[SocketAddr], seed: u64) -> Result<Self> {
        // Differs from the address of the nodes, so that no port collides with theirs.
        let ip = IpAddr::from(Ipv4Addr::LOCALHOST);
        let pair = |from: usize, to: usize| {
            let seed = seed.wrapping_mul(1_000_003) ^ (from as u64) << 16 ^ to as u64;
            anyhow::Ok(Pair {
                link: Mutex::new(LinkState::new(seed)),
                relay: Mutex::new(bind(ip)?),
            })
        };
        let all = 0..nodes.len();
        let pairs = all.clone().map(|from| all.clone().map(|to| pair(from, to)).collect());
        let (delayed, to_send) = channel();
        let shared = Arc::new(Shared {
            nodes: nodes.to_vec(),
            public_sockets: all.clone().map(|_| bind(ip)).collect::<Result<_>>()?,
            pairs: pairs.collect::<Result<_>>()?,
            delayed,
            is_over: AtomicBool::new(false),
        });
        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || send_when_due(&weak, &to_send));
        let proxy = Self { shared, ip };
        for to in all {
            proxy.spawn(move |shared| shared.receive_at_public_address(to));
        }
        for (from, to) in proxy.links() {
            let relay = Arc::clone(&proxy.shared.pairs[from][to].relay.lock());
            proxy.spawn(move |shared| shared.receive_replies(&relay, from, to));
        }
        Ok(proxy)
    }

    /// The address where the other nodes reach a node.
    pub(crate) fn address_of(&self, node: usize) -> Result<SocketAddr> {
        self.shared.public_sockets[node].local_addr().context("a socket without an address")
    }

    pub(crate) fn set_conditions(&self, links: &[Link], conditions: Conditions) {
        self.for_each(links, |link| link.conditions = conditions);
    }

    /// Drops everything on these links, whatever their conditions are.
    pub(crate) fn cut(&self, links: &[Link]) {
        self.for_each(links, |link| link.is_cut_off = true);
    }

    /// Ends a cut. The conditions of the links apply again.
    pub(crate) fn reconnect(&self, links: &[Link]) {
        self.for_each(links, |link| link.is_cut_off = false);
    }

    /// Lets these links fail and return once.
    pub(crate) fn flap(&self, links: &[Link]) {
        self.cut(links);
        std::thread::sleep(FLAP_PERIOD);
        self.reconnect(links);
        std::thread::sleep(FLAP_PERIOD);
    }

    fn for_each(&self, links: &[Link], change: impl Fn(&mut LinkState)) {
        links.iter().for_each(|(from, to)| change(&mut self.shared.pairs[*from][*to].link.lock()));
    }

    pub(crate) fn links(&self) -> Vec<Link> {
        let all: Vec<usize> = (0..self.shared.nodes.len()).collect();
        links(&all, &all)
    }

    /// Makes all links perfect. Delayed datagrams still arrive when they are due.
    pub(crate) fn heal(&self) {
        self.set_conditions(&self.links(), Conditions::PERFECT);
        self.reconnect(&self.links());
    }

    /// Changes the port from which the receiver gets the datagrams of connections that the sender
    /// has opened. Replies to the old port are lost, as if a router had forgotten the connection.
    pub(crate) fn change_port(&self, from: usize, to: usize) -> Result<()> {
        let relay = bind(self.ip)?;
        let current = Arc::clone(&relay);
        let old = std::mem::replace(&mut *self.shared.pairs[from][to].relay.lock(), current);
        wake(&old);
        self.spawn(move |shared| shared.receive_replies(&relay, from, to));
        Ok(())
    }

    /// The counts of each link.
    pub(crate) fn counts(&self, links: &[Link]) -> Vec<DatagramCounts> {
        links.iter().map(|(from, to)| self.shared.pairs[*from][*to].link.lock().counts).collect()
    }

    pub(crate) fn total(&self, links: &[Link]) -> DatagramCounts {
        self.counts(links).into_iter().fold(DatagramCounts::default(), DatagramCounts::plus)
    }

    fn spawn(&self, work: impl FnOnce(&Shared) + Send + 'static) {
        let shared = Arc::clone(&self.shared);
        std::thread::spawn(move || work(&shared));
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.shared.public_sockets.iter().for_each(|socket| wake(socket));
        self.shared.pairs.iter().flatten().for_each(|pair| wake(&pair.relay.lock()));
    }
}

impl Shared {
    /// Receives the datagrams of nodes that have opened a connection to this one.
    fn receive_at_public_address(&self, to: usize) {
        let route = |sender| {
            let from = self.nodes.iter().position(|node| *node == sender)?;
            Some(Route { from, to, is_reply: false })
        };
        self.receive(&self.public_sockets[to], || true, route);
    }

    /// Receives the replies to a node that has opened a connection, until the relay is replaced.
    fn receive_replies(&self, relay: &Arc<UdpSocket>, opener: usize, peer: usize) {
        let current = &self.pairs[opener][peer].relay;
        let is_current = || Arc::ptr_eq(relay, &current.lock());
        let route = Route { from: peer, to: opener, is_reply: true };
        self.receive(relay, is_current, |sender| (sender == self.nodes[peer]).then_some(route));
    }

    /// Drops datagrams from senders without a `route`.
    fn receive(
        &self,
        socket: &UdpSocket,
        is_current: impl Fn() -> bool,
        route: impl Fn(SocketAddr) -> Option<Route>,
    ) {
        let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let received = socket.recv_from(&mut bytes);
            if self.is_over.load(Ordering::Relaxed) || !is_current() {
                return;
            }
            // An empty datagram only wakes the thread. An error concerns an earlier datagram.
            if let Ok((count @ 1.., sender)) = received
                && let Some(route) = route(sender)
            {
                self.forward(route, &bytes[..count]);
            }
        }
    }

    fn forward(&self, route: Route, bytes: &[u8]) {
        let now = Instant::now();
        let link = &self.pairs[route.from][route.to].link;
        let times = link.lock().handle_datagram(now, bytes.len());
        for due in times.into_iter().flatten() {
            if due <= now {
                self.send(route, bytes);
            } else {
                // The receiver lives as long as `self`.
                let _ = self.delayed.send((due, (route, bytes.to_vec())));
            }
        }
    }

    fn send(&self, Route { from, to, is_reply }: Route, bytes: &[u8]) {
        let pair = &self.pairs[from][to];
        pair.link.lock().delivered(bytes.len());
        let socket = match is_reply {
            true => Arc::clone(&self.public_sockets[from]),
            false => Arc::clone(&pair.relay.lock()),
        };
        // A datagram that cannot be sent is lost, as on any network.
        let _ = socket.send_to(bytes, self.nodes[to]);
    }
}

/// Sends delayed datagrams until the proxy is gone. Those with the same time keep their order.
fn send_when_due(shared: &Weak<Shared>, delayed: &Receiver<(Instant, Datagram)>) {
    let mut waiting: BTreeMap<(Instant, u64), Datagram> = BTreeMap::new();
    for order in 0.. {
        let wait = waiting.keys().next().map_or(Duration::MAX, |(due, _)| *due - Instant::now());
        waiting.extend(delayed.recv_timeout(wait).map(|(due, datagram)| ((due, order), datagram)));
        let Some(shared) = shared.upgrade() else { return };
        while let Some(first) =
            waiting.first_entry().filter(|first| first.key().0 <= Instant::now())
        {
            let (route, bytes) = first.remove();
            shared.send(route, &bytes);
        }
    }
}

/// The links from each of the senders to each of the receivers.
pub(crate) fn links(senders: &[usize], receivers: &[usize]) -> Vec<Link> {
    let links = senders.iter().flat_map(|from| receivers.iter().map(move |to| (*from, *to)));
    links.filter(|(from, to)| from != to).collect()
}

/// The links between two groups in both directions.
pub(crate) fn links_between(some: &[usize], others: &[usize]) -> Vec<Link> {
    [links(some, others), links(others, some)].concat()
}

fn bind(ip: IpAddr) -> Result<Arc<UdpSocket>> {
    UdpSocket::bind((ip, 0)).map(Arc::new).context("cannot bind a proxy socket")
}

/// Wakes the thread that receives on this socket.
fn wake(socket: &UdpSocket) {
    if let Ok(address) = socket.local_addr() {
        // If the socket is full, the thread is awake.
        let _ = socket.send_to(&[], address);
    }
}

#[cfg(test)]
mod tests;
