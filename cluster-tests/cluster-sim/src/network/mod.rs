//! Carries datagrams between the nodes: late, slowly, twice or not at all.

mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use fastrand::Rng;
use parking_lot::{Condvar, Mutex, MutexGuard};
use transport::simulation::{self, AsyncUdpSocket};
use virtual_os::{Machine, now};

use socket::Socket;

/// The headers of IPv4 and UDP.
const HEADER_BYTES: usize = 28;

/// This bit is set in the first byte of the packets of a handshake (RFC 9000, 17.2).
const LONG_HEADER: u8 = 0x80;

/// Where nodes listen.
const PORT: u16 = 7001;

/// Linux tells each other host once in this time that a port is closed (`icmp_ratelimit`). It saves
/// up to [`REFUSALS_AT_ONCE`] of these answers, and does not ration them on loopback.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(1);
const REFUSALS_AT_ONCE: u32 = 6;

/// How the addresses of most runs begin.
pub(crate) const LOOPBACK: [u8; 2] = [127, 1];

/// Addresses that are reserved for tests (RFC 2544). Nodes take them for those of a real network.
pub(crate) const ROUTED: [u8; 2] = [198, 18];

/// The other addresses of machines whose network is late. Nothing answers there.
pub(crate) const PUBLIC: [u8; 2] = [198, 19];

/// The quality of each direction between two nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) delay: Duration,
    /// Each datagram is up to this much later, so datagrams overtake each other.
    pub(crate) jitter: Duration,
    pub(crate) loss_percent: u8,
    pub(crate) duplicate_percent: u8,
    pub(crate) bits_per_second: u64,
    /// A datagram that would wait longer for the line is dropped.
    pub(crate) queue: Duration,
    pub(crate) mtu: usize,
}

impl Link {
    pub(crate) const LAN: Self = Self {
        delay: Duration::from_micros(200),
        jitter: Duration::ZERO,
        loss_percent: 0,
        duplicate_percent: 0,
        bits_per_second: 1_000_000_000,
        queue: Duration::from_millis(200),
        mtu: 1_500,
    };
}

pub(crate) struct Network {
    state: Mutex<State>,
    sent: Condvar,
}

struct State {
    link: Link,
    /// Directions between nodes that carry nothing.
    cuts: BTreeSet<(usize, usize)>,
    offline_until: BTreeMap<usize, Duration>,
    more_delay: BTreeMap<(usize, usize), Duration>,
    busy_until: BTreeMap<(usize, usize), Duration>,
    /// The hosts that are on. If the socket is gone, the port is closed.
    hosts: BTreeMap<SocketAddr, Weak<Socket>>,
    /// For each direction: until when the receiver has spent its answers about closed ports.
    refusals_spent_until: BTreeMap<(usize, usize), Duration>,
    node_of_machine: BTreeMap<&'static str, usize>,
    /// For nodes behind NAT: the port from which the connections that they open seem to come.
    nat_ports: BTreeMap<usize, u16>,
    /// By their arrival, then by their order.
    in_flight: BTreeMap<(Duration, u64), Datagram>,
    datagrams: u64,
    bytes: u64,
    handshake_bytes: u64,
    oversize_bytes: u64,
    fingerprint: DefaultHasher,
    random: Rng,
}

#[derive(Clone, Debug)]
struct Datagram {
    from: SocketAddr,
    to: SocketAddr,
    bytes: Vec<u8>,
}

/// The address of a node after it has moved this often.
pub(crate) fn address_of(subnet: [u8; 2], node: usize, moves: u8) -> SocketAddr {
    ([subnet[0], subnet[1], moves, node as u8 + 1], PORT).into()
}

/// All directions between two groups of nodes.
pub(crate) fn both_ways(left: &[usize], right: &[usize]) -> Vec<(usize, usize)> {
    left.iter().flat_map(|&a| right.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
}

fn node_at(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip() else { panic!("no node has the address {address}") };
    usize::from(ip.octets()[3]) - 1
}

impl Network {
    /// Replaces the sockets of this process.
    pub(crate) fn start() -> &'static Self {
        let state = State {
            link: Link::LAN,
            cuts: BTreeSet::new(),
            offline_until: BTreeMap::new(),
            more_delay: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            hosts: BTreeMap::new(),
            refusals_spent_until: BTreeMap::new(),
            node_of_machine: BTreeMap::new(),
            nat_ports: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            datagrams: 0,
            bytes: 0,
            handshake_bytes: 0,
            oversize_bytes: 0,
            fingerprint: DefaultHasher::new(),
            random: Rng::new(),
        };
        let network = &*Box::leak(Box::new(Self { state: state.into(), sent: Condvar::new() }));
        assert!(simulation::NETWORK.set(network).is_ok(), "a process has one network");
        Machine::new("wire").spawn(|| network.deliver());
        network
    }

    pub(crate) fn set_link(&self, link: Link) {
        tracing::info!("{link:?}");
        self.state.lock().link = link;
    }

    /// One direction takes this much longer than the others.
    pub(crate) fn delay_more(&self, direction: (usize, usize), delay: Duration) {
        self.state.lock().more_delay.insert(direction, delay);
    }

    /// Cuts exactly these directions.
    pub(crate) fn cut(&self, directions: impl IntoIterator<Item = (usize, usize)>) {
        let cuts: BTreeSet<_> = directions.into_iter().collect();
        let names = cuts.iter().map(|(from, to)| format!("{}>{}", from + 1, to + 1));
        tracing::info!("cut: [{}]", names.collect::<Vec<_>>().join(" "));
        self.state.lock().cuts = cuts;
    }

    pub(crate) fn has_cuts(&self) -> bool {
        !self.state.lock().cuts.is_empty()
    }

    /// True if at least one direction between these nodes is cut.
    pub(crate) fn separates(&self, one: usize, other: usize) -> bool {
        let cuts = &self.state.lock().cuts;
        cuts.contains(&(one, other)) || cuts.contains(&(other, one))
    }

    /// For this time, the node does not even reach its own address.
    pub(crate) fn keep_offline(&self, node: usize, time: Duration) {
        self.state.lock().offline_until.insert(node, now() + time);
    }

    /// A router with NAT gives a new port to the connections that this node opens. Replies to the
    /// old port are lost.
    pub(crate) fn rebind(&self, node: usize) {
        *self.state.lock().nat_ports.entry(node).or_insert(PORT) += 1;
    }

    /// Nothing listens at this address, and its host says so.
    pub(crate) fn close_port(&self, address: SocketAddr) {
        self.state.lock().hosts.insert(address, Weak::new());
    }

    /// Nothing answers at this address.
    pub(crate) fn switch_off(&self, address: SocketAddr) {
        self.state.lock().hosts.remove(&address);
    }

    /// The datagrams that the links have carried.
    pub(crate) fn datagrams(&self) -> u64 {
        self.state.lock().datagrams
    }

    /// All that was sent, with headers.
    pub(crate) fn bytes(&self) -> u64 {
        self.state.lock().bytes
    }

    /// The part of it that begins connections.
    pub(crate) fn handshake_bytes(&self) -> u64 {
        self.state.lock().handshake_bytes
    }

    /// The part of it that was too large for its link, as most probes for the MTU are.
    pub(crate) fn oversize_bytes(&self) -> u64 {
        self.state.lock().oversize_bytes
    }

    /// A hash of the time, direction and size of every datagram. The keys differ between runs.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.state.lock().fingerprint.finish()
    }

    fn send(&self, datagram: Datagram) {
        let mut state = self.state.lock();
        let first = state.next_arrival();
        state.send(datagram);
        let is_earlier = state.next_arrival() != first;
        drop(state);
        if is_earlier {
            self.sent.notify_one();
        }
    }

    fn deliver(&self) {
        let mut state = self.state.lock();
        loop {
            while let Some(due) = state.in_flight.first_entry().filter(|it| it.key().0 <= now()) {
                let datagram = due.remove();
                if let Some(socket) = state.hosts.get(&datagram.to).and_then(Weak::upgrade) {
                    MutexGuard::unlocked(&mut state, || socket.receive(datagram));
                }
            }
            match state.next_arrival() {
                Some(arrival) => _ = self.sent.wait_for(&mut state, arrival - now()),
                None => self.sent.wait(&mut state),
            }
        }
    }
}

impl simulation::Network for Network {
    fn bind(&'static self, bound: SocketAddr) -> Arc<dyn AsyncUdpSocket> {
        let mut address = bound;
        if bound.ip().is_unspecified() {
            address.set_ip(own_machine().address().expect("each node has an address"));
        }
        let socket = Arc::new(Socket::new(self, bound, address));
        let mut state = self.state.lock();
        state.hosts.insert(address, Arc::downgrade(&socket));
        state.node_of_machine.insert(own_machine().name(), node_at(address));
        socket
    }

    fn refuses(&self, address: SocketAddr) -> bool {
        let mut state = self.state.lock();
        let from = state.node_of_machine[own_machine().name()];
        state.refuses(from, address)
    }
}

fn own_machine() -> &'static Machine {
    Machine::current().expect("replicas run in the simulation")
}

impl State {
    fn next_arrival(&self) -> Option<Duration> {
        self.in_flight.first_key_value().map(|((arrival, _), _)| *arrival)
    }

    fn is_cut(&self, (from, to): (usize, usize)) -> bool {
        self.cuts.contains(&(from, to)) || self.is_offline(from) || self.is_offline(to)
    }

    fn is_offline(&self, node: usize) -> bool {
        self.offline_until.get(&node).is_some_and(|until| now() < *until)
    }

    /// True if the host answers a datagram of the node `from` with "port closed".
    fn refuses(&mut self, from: usize, address: SocketAddr) -> bool {
        let to = node_at(address);
        let is_open = self.hosts.get(&address).is_some_and(|socket| socket.strong_count() > 0);
        if is_open || self.is_cut((from, to)) || self.is_cut((to, from)) {
            return false;
        }
        let is_on = self.hosts.keys().any(|host| host.ip() == address.ip());
        if !is_on || address.ip().is_loopback() {
            return is_on;
        }
        let spent_until = self.refusals_spent_until.entry((from, to)).or_default();
        let with_answer = now().max(*spent_until) + REFUSAL_INTERVAL;
        let has_answer = with_answer <= now() + REFUSALS_AT_ONCE * REFUSAL_INTERVAL;
        if has_answer {
            *spent_until = with_answer;
        }
        has_answer
    }

    fn translate_ports(&self, Datagram { from, to, .. }: &mut Datagram) {
        if self.nat_ports.get(&node_at(*to)) == Some(&to.port()) {
            to.set_port(PORT);
        } else if let Some(port) = self.nat_ports.get(&node_at(*from)) {
            from.set_port(*port);
        }
    }

    fn send(&mut self, mut datagram: Datagram) {
        self.translate_ports(&mut datagram);
        let direction = (node_at(datagram.from), node_at(datagram.to));
        let bytes = datagram.bytes.len() + HEADER_BYTES;
        (now(), direction, bytes).hash(&mut self.fingerprint);
        self.bytes += bytes as u64;

        // The socket of an endpoint does not see the answer, but uses it up.
        if !datagram.to.ip().is_loopback() {
            self.refuses(direction.0, datagram.to);
        }

        let link = if direction.0 == direction.1 { Link::LAN } else { self.link };
        if bytes > link.mtu {
            self.oversize_bytes += bytes as u64;
        } else if datagram.bytes.first().is_some_and(|first| first & LONG_HEADER != 0) {
            self.handshake_bytes += bytes as u64;
        }
        let is_cut = self.is_cut(direction);
        let busy_until = self.busy_until.entry(direction).or_default();
        let wait = busy_until.saturating_sub(now());
        if is_cut || bytes > link.mtu || wait > link.queue {
            return;
        }
        let on_line = Duration::from_nanos(8_000_000_000 * bytes as u64 / link.bits_per_second);
        *busy_until = now() + wait + on_line;
        let more_delay = self.more_delay.get(&direction).copied().unwrap_or_default();
        let arrival = *busy_until + link.delay + more_delay;
        if self.random.u8(..100) < link.loss_percent {
            return;
        }
        let copies = 1 + usize::from(self.random.u8(..100) < link.duplicate_percent);
        for copy in std::iter::repeat_n(datagram, copies) {
            self.datagrams += 1;
            let jitter = link.jitter.mul_f64(self.random.f64());
            self.in_flight.insert((arrival + jitter, self.datagrams), copy);
        }
    }
}
