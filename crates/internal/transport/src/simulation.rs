//! Lets a test replace the UDP sockets of its process.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

pub use quinn::udp::{RecvMeta, Transmit};
pub use quinn::{AsyncUdpSocket, UdpPoller};

/// Once this is set, endpoints and probes use no socket of the system.
pub static NETWORK: OnceLock<&'static dyn Network> = OnceLock::new();

/// A simulated network.
pub trait Network: Sync {
    /// Opens the socket of an endpoint.
    fn bind(&'static self, address: SocketAddr) -> Arc<dyn AsyncUdpSocket>;

    /// Sends a probe. True if that host tells the caller that nothing listens on the port.
    fn refuses(&self, address: SocketAddr) -> bool;
}
