//! Finds out why an address does not answer. The socket of the endpoint is not connected, so the
//! system does not report errors of a path to it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use quinn::udp::UdpSocketState;

use crate::system;

/// Every path must carry UDP payloads of this size, unfragmented (RFC 9000 section 14).
const DATAGRAM_BYTES_MIN: usize = 1_200;

/// How long an error by ICMP is awaited before the next probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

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

/// Sends datagrams until the system reports an error. Never completes if they arrive, or are
/// dropped silently.
pub async fn probe(address: SocketAddr) -> Obstacle {
    let error = until_error(address, DATAGRAM_BYTES_MIN).await;
    obstacle(&error)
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

async fn until_error(address: SocketAddr, bytes: usize) -> io::Error {
    #[cfg(feature = "simulation")]
    while let Some(network) = crate::simulation::NETWORK.get() {
        tokio::time::sleep(PROBE_INTERVAL).await;
        if network.refuses(address) {
            return ErrorKind::ConnectionRefused.into();
        }
    }
    let socket = match connect(address) {
        Ok(socket) => socket,
        Err(error) => return error,
    };
    let full = vec![0; bytes];
    loop {
        // An empty datagram finds a closed port even behind a path that drops full ones.
        for datagram in [&[], &full[..]] {
            let sent = socket.send(datagram);
            tokio::time::sleep(PROBE_INTERVAL).await;
            let error = sent.err().or_else(|| socket.take_error().unwrap_or_else(Some));
            if let Some(error) = error.filter(|error| error.kind() != ErrorKind::WouldBlock) {
                return error;
            }
        }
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

    #[tokio::test]
    async fn a_closed_port_and_a_small_mtu_are_found_and_a_mute_port_is_neither() {
        let mute = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = mute.local_addr().unwrap();
        // It takes packets only from `mute`, and keeps the port from other tests.
        let closed = UdpSocket::bind("127.0.0.1:0").unwrap();
        closed.connect(address).unwrap();
        let both = async {
            assert_eq!(probe(closed.local_addr().unwrap()).await, Obstacle::Closed);
            // Loopback has an MTU of at most 64 KiB.
            assert_eq!(obstacle(&until_error(address, 1 << 16).await), Obstacle::SmallMtu);
        };
        tokio::select! {
            () = both => {}
            obstacle = probe(address) => panic!("a mute port is {obstacle:?}"),
        }
    }
}
