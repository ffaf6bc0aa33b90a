//! Finds out why an address does not answer. The socket of the endpoint is not connected, so the
//! system does not report errors of a path to it.
//!
//! Linux tells each other host only once a second that a port is closed, and the packets of QUIC
//! would use those answers up. So while a host is probed, a probe goes ahead of each packet for it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::udp::UdpSocketState;

use crate::system;

/// Every path must carry UDP payloads of this size, unfragmented (RFC 9000 section 14).
const DATAGRAM_BYTES_MIN: usize = 1_200;

/// How long an error by ICMP is awaited before the next probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Packets that follow each other within this time share the probe that goes ahead of them. Another
/// node on the probed host may get thousands a second.
const ESCORT_INTERVAL_MIN: Duration = Duration::from_millis(5);

/// What keeps datagrams from a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The host says that nothing listens on the port.
    Closed,
    /// The path does not carry the smallest handshake of QUIC.
    SmallMtu,
    /// There is no route, or a firewall rejects them; with the message of the system.
    Unreachable(String),
}

/// The probes of one endpoint. All callers for one address share a probe, and so its answer.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    running: Mutex<BTreeMap<SocketAddr, Weak<Probe>>>,
    /// False while `running` is empty. Each packet reads it.
    are_running: AtomicBool,
}

#[derive(Debug)]
struct Probe {
    address: SocketAddr,
    /// `None` on a simulated network.
    socket: Option<UdpSocket>,
    escorted: Mutex<Option<Instant>>,
    obstacle: OnceLock<Obstacle>,
}

impl Probes {
    /// Sends datagrams until the system reports an error. Never completes if they arrive, or are
    /// dropped silently.
    pub(crate) async fn probe(&self, address: SocketAddr) -> Obstacle {
        match self.start(address) {
            Ok(probe) => probe.until_error(DATAGRAM_BYTES_MIN).await,
            Err(error) => obstacle(&error),
        }
    }

    /// Call it just before a packet leaves for this address.
    pub(crate) fn escort(&self, destination: SocketAddr) {
        let host = destination.ip().to_canonical();
        // Loopback answers every datagram.
        if !self.are_running.load(Ordering::Relaxed) || host.is_loopback() {
            return;
        }
        let mut running = self.running.lock();
        running.retain(|_, probe| probe.strong_count() > 0);
        self.are_running.store(!running.is_empty(), Ordering::Relaxed);
        let of_host = running.iter().filter(|(address, _)| address.ip() == host);
        for probe in of_host.filter_map(|(_, probe)| probe.upgrade()) {
            probe.escort(Instant::now());
        }
    }

    fn start(&self, address: SocketAddr) -> io::Result<Arc<Probe>> {
        let mut running = self.running.lock();
        running.retain(|_, probe| probe.strong_count() > 0);
        let earlier = running.get(&address).and_then(Weak::upgrade);
        if let Some(probe) = earlier.filter(|probe| probe.obstacle.get().is_none()) {
            return Ok(probe);
        }
        let probe = Arc::new(Probe::new(address)?);
        running.insert(address, Arc::downgrade(&probe));
        self.are_running.store(true, Ordering::Relaxed);
        Ok(probe)
    }
}

impl Probe {
    fn new(address: SocketAddr) -> io::Result<Self> {
        let socket = crate::uses_system_sockets().then(|| connect(address)).transpose()?;
        Ok(Self { address, socket, escorted: Mutex::default(), obstacle: OnceLock::new() })
    }

    fn escort(&self, now: Instant) {
        let mut escorted = self.escorted.lock();
        if escorted.is_none_or(|at| now.duration_since(at) >= ESCORT_INTERVAL_MIN) {
            *escorted = Some(now);
            self.send(&[]);
        }
    }

    async fn until_error(&self, bytes: usize) -> Obstacle {
        let full = vec![0; bytes];
        loop {
            // An empty datagram finds a closed port even behind a path that drops full ones.
            for datagram in [&[], &full[..]] {
                self.send(datagram);
                tokio::time::sleep(PROBE_INTERVAL).await;
                self.note(self.socket.as_ref().and_then(|it| it.take_error().unwrap_or_else(Some)));
                if let Some(obstacle) = self.obstacle.get() {
                    return obstacle.clone();
                }
            }
        }
    }

    fn send(&self, datagram: &[u8]) {
        if self.obstacle.get().is_some() {
            return;
        }
        #[cfg(feature = "simulation")]
        if crate::simulation::NETWORK.get().is_some_and(|network| network.refuses(self.address)) {
            self.note(Some(ErrorKind::ConnectionRefused.into()));
        }
        self.note(self.socket.as_ref().and_then(|socket| socket.send(datagram).err()));
    }

    fn note(&self, error: Option<io::Error>) {
        if let Some(error) = error.filter(|error| error.kind() != ErrorKind::WouldBlock) {
            tracing::debug!("the probe of {} has failed: {error}", self.address);
            self.obstacle.get_or_init(|| obstacle(&error));
        }
    }
}

fn obstacle(error: &io::Error) -> Obstacle {
    // Windows reports a closed port as a reset.
    if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset) {
        Obstacle::Closed
    } else if system::is_too_large(error) {
        Obstacle::SmallMtu
    } else {
        Obstacle::Unreachable(error.to_string())
    }
}

fn connect(address: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    // The options of the endpoint: no blocking, and no fragments.
    UdpSocketState::new((&socket).into())?;
    socket.connect(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_escort_interval_min() {
        let listener = UdpSocket::bind("127.0.0.1:0").unwrap();
        let probe = Probe::new(listener.local_addr().unwrap()).unwrap();
        let first = Instant::now();
        for after in [Duration::ZERO, ESCORT_INTERVAL_MIN / 2, ESCORT_INTERVAL_MIN] {
            probe.escort(first + after);
        }
        probe.send(b"end");
        let lengths = [(); 3].map(|()| listener.recv(&mut [0; 8]).unwrap());
        assert_eq!(lengths, [0, 0, 3]);
    }

    #[tokio::test]
    async fn a_closed_port_and_a_small_mtu_are_found_and_a_mute_port_is_neither() {
        let mute = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = mute.local_addr().unwrap();
        // It takes packets only from `mute`, and keeps the port from other tests.
        let closed = UdpSocket::bind("127.0.0.1:0").unwrap();
        closed.connect(address).unwrap();
        let probes = Probes::default();
        let both = async {
            assert_eq!(probes.probe(closed.local_addr().unwrap()).await, Obstacle::Closed);
            // Loopback has an MTU of at most 64 KiB.
            assert_eq!(Probe::new(address).unwrap().until_error(1 << 16).await, Obstacle::SmallMtu);
        };
        tokio::select! {
            () = both => {}
            obstacle = probes.probe(address) => panic!("a mute port is {obstacle:?}"),
        }
    }
}
