//! Handshakes that are started and abandoned. This needs no certificate.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Connecting, EndpointConfig, Runtime, TokioRuntime, UdpPoller};

use super::{HostileError, client_config, failed};
use crate::tls::Purpose;

/// Half-open handshakes with one node. The sender answers Retry packets and
/// ignores everything else. Dropping this ends them.
#[derive(Debug)]
pub struct HalfOpen {
    _handshakes: Vec<Connecting>,
    _endpoint: quinn::Endpoint,
}

impl HalfOpen {
    /// Starts `count` handshakes from one address. Call it within a tokio runtime.
    ///
    /// # Errors
    /// The address does not belong to this machine.
    pub fn begin(node: SocketAddr, from: IpAddr, count: usize) -> Result<Self, HostileError> {
        let runtime = Arc::new(TokioRuntime);
        let socket = UdpSocket::bind((from, 0)).map_err(failed)?;
        let socket = Arc::new(RetryOnlySocket(runtime.wrap_udp_socket(socket).map_err(failed)?));
        let config = EndpointConfig::default();
        let endpoint = quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime);
        let endpoint = endpoint.map_err(failed)?;
        let config = client_config(None, Purpose::Lanes.alpn())?;
        let handshakes = (0..count).map(|_| {
            endpoint.connect_with(config.clone(), node, "anyone.replica.internal").map_err(failed)
        });
        Ok(Self { _handshakes: handshakes.collect::<Result<_, _>>()?, _endpoint: endpoint })
    }
}

/// A socket that only receives Retry packets.
#[derive(Debug)]
struct RetryOnlySocket(Arc<dyn AsyncUdpSocket>);

/// First byte of a Retry packet, without the arbitrary bits (RFC 9000 section 17.2.5).
const RETRY: u8 = 0b1011_0000;

impl AsyncUdpSocket for RetryOnlySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.0.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = ready!(self.0.poll_recv(cx, bufs, meta))?;
        for (buf, meta) in bufs.iter().zip(meta.iter_mut()).take(received) {
            if buf.first().is_none_or(|first| first & RETRY != RETRY) {
                meta.len = 0;
            }
        }
        Poll::Ready(Ok(received))
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
