//! The UDP socket: sets large buffers, counts datagrams, bytes and stray datagrams, and frees the
//! port after a stop.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime as _, TokioRuntime, UdpPoller};
use quinn_proto::{ConnectionId, ConnectionIdGenerator, HashedConnectionIdGenerator};
use socket2::{Domain, Protocol, Socket, Type};

use crate::counters::{Meters, add, count};
use crate::error::StartError;
use crate::limits::{
    DATAGRAMS_AT_ONCE_MAX, RECEIVE_BUFFERS_MAX, RECEIVED_AT_ONCE_MAX, SOCKET_BUFFER_BYTES,
};
use crate::probe::Probes;

/// False on a simulated network, where the runtime of an endpoint must not wait for I/O.
pub fn uses_system_sockets() -> bool {
    cfg_select! {
        feature = "simulation" => crate::simulation::NETWORK.get().is_none(),
        _ => true,
    }
}

/// Binds the socket and requests large buffers. Logs once if the system grants less.
pub(crate) fn bind(address: SocketAddr) -> Result<Arc<dyn AsyncUdpSocket>, StartError> {
    #[cfg(feature = "simulation")]
    if let Some(network) = crate::simulation::NETWORK.get() {
        return Ok(network.bind(address));
    }
    let opened = open(address).or_else(|error| {
        // On a system without IPv6, "all addresses" means those of IPv4.
        if address.ip() == Ipv6Addr::UNSPECIFIED && error.kind() != io::ErrorKind::AddrInUse {
            return open((Ipv4Addr::UNSPECIFIED, address.port()).into());
        }
        Err(error)
    });
    let socket = opened.map_err(|source| {
        if source.kind() == io::ErrorKind::AddrInUse {
            StartError::InUse { address }
        } else {
            StartError::Listen { address, source }
        }
    })?;
    let granted = |bytes: io::Result<usize>| bytes.map_or(0, granted_bytes);
    // Errors do not matter; the granted sizes are checked below.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    let receive = granted(socket.recv_buffer_size());
    let send = granted(socket.send_buffer_size());
    if receive.min(send) < SOCKET_BUFFER_BYTES {
        tracing::info!(
            "the system limits UDP buffers to {receive} (receive) and {send} (send) bytes instead \
             of {SOCKET_BUFFER_BYTES}; bulk traffic may lose packets; raise net.core.rmem_max and \
             net.core.wmem_max"
        );
    }
    TokioRuntime
        .wrap_udp_socket(socket.into())
        .map_err(|source| StartError::Listen { address, source })
}

fn open(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        // Serve IPv4 and IPv6 on [::]. A system without dual-stack sockets still serves IPv6.
        let _ = socket.set_only_v6(false);
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Linux reports twice the granted size, to account for its own overhead (socket(7)).
fn granted_bytes(reported: usize) -> usize {
    if cfg!(target_os = "linux") { reported / 2 } else { reported }
}

/// Takes the socket from a closed endpoint when its connections have ended, or else at `until`.
/// quinn keeps a connection whose first packet has already closed it until the idle timeout, and the
/// socket as long as any handle exists. The port would stay bound meanwhile.
pub(crate) async fn release(endpoint: quinn::Endpoint, until: Instant) {
    let _ = tokio::time::timeout_at(until.into(), endpoint.wait_idle()).await;
    // quinn also keeps the socket before the current one.
    for _ in 0..2 {
        // It fails only if the new socket has no address.
        let _ = endpoint.rebind_abstract(Arc::new(NoSocket));
    }
}

/// Receives nothing, and drops what is sent.
#[derive(Debug)]
struct NoSocket;

impl AsyncUdpSocket for NoSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Self)
    }

    fn try_send(&self, _: &Transmit<'_>) -> io::Result<()> {
        Ok(())
    }

    fn poll_recv(
        &self,
        _: &mut Context<'_>,
        _: &mut [IoSliceMut<'_>],
        _: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::UNSPECIFIED, 0).into())
    }
}

impl UdpPoller for NoSocket {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Generates and recognises the connection ids of this node. If a restart keeps the key, a packet
/// for an earlier connection is answered with a reset. Other unknown packets get no answer.
pub(crate) fn connection_ids(key: u64) -> HashedConnectionIdGenerator {
    HashedConnectionIdGenerator::from_key(key)
}

/// A socket that counts datagrams, bytes and stray datagrams, and lets probes go ahead of them.
pub(crate) struct CountingSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    ids: HashedConnectionIdGenerator,
    meters: Arc<Meters>,
    probes: Arc<Probes>,
}

impl CountingSocket {
    pub(crate) fn new(
        inner: Arc<dyn AsyncUdpSocket>,
        key: u64,
        meters: Arc<Meters>,
        probes: Arc<Probes>,
    ) -> Self {
        Self { inner, ids: connection_ids(key), meters, probes }
    }
}

impl fmt::Debug for CountingSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CountingSocket").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for CountingSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.probes.escort(transmit.destination);
        self.inner.try_send(transmit)?;
        add(&self.meters.datagrams_sent, datagrams(transmit.contents.len(), transmit.segment_size));
        add(&self.meters.bytes_sent, transmit.contents.len());
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let buffers = bufs.len().min(RECEIVE_BUFFERS_MAX);
        let received = ready!(self.inner.poll_recv(cx, &mut bufs[..buffers], meta))?;
        for (buf, meta) in bufs.iter().zip(meta.iter()).take(received) {
            // The system may return several datagrams of one sender at once.
            let bytes = &buf[..meta.len.min(buf.len())];
            add(&self.meters.bytes_received, bytes.len());
            for datagram in bytes.chunks(meta.stride.max(1)) {
                count(&self.meters.datagrams);
                if is_stray(datagram, &self.ids) {
                    count(&self.meters.datagrams_stray);
                }
            }
        }
        Poll::Ready(Ok(received))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments().min(DATAGRAMS_AT_ONCE_MAX)
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments().min(RECEIVED_AT_ONCE_MAX)
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

/// The number of datagrams into which the system splits a transmit.
fn datagrams(bytes: usize, segment_size: Option<usize>) -> usize {
    segment_size.map_or(1, |size| bytes.div_ceil(size.max(1)))
}

/// First byte of a packet: long header.
const LONG_HEADER: u8 = 0x80;
const VERSION_1: [u8; 4] = [0, 0, 0, 1];

/// True if a datagram neither belongs to a connection of this node nor starts one. Checks only the
/// header (RFC 9000 section 17), without the fixed bit, which peers may clear (RFC 9287). A reset
/// from a peer also counts as stray.
fn is_stray(datagram: &[u8], ids: &HashedConnectionIdGenerator) -> bool {
    let Some((&first, rest)) = datagram.split_first() else {
        return true;
    };
    if first & LONG_HEADER != 0 {
        return rest.get(..VERSION_1.len()) != Some(&VERSION_1);
    }
    match rest.get(..ids.cid_len()) {
        Some(id) => ids.validate(&ConnectionId::new(id)).is_err(),
        None => true,
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::limits::DATAGRAM_BYTES_MAX;

    /// quinn sizes its buffers by this number. They must hold all that the system passes at once.
    #[tokio::test]
    async fn bound_received_at_once_max() {
        let system = bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let socket = CountingSocket::new(system.clone(), 0, Arc::default(), Arc::default());
        let room = socket.max_receive_segments() * usize::from(DATAGRAM_BYTES_MAX);
        assert!(room < 2 * (64 << 10), "{room}");
        assert!(room >= 64 << 10 || system.max_receive_segments() == 1, "{room}");
    }

    #[tokio::test]
    async fn bound_receive_buffers_max() {
        const SENT: usize = RECEIVE_BUFFERS_MAX + 1;
        let loopback = (Ipv4Addr::LOCALHOST, 0);
        let socket =
            CountingSocket::new(bind(loopback.into()).unwrap(), 0, Arc::default(), Arc::default());
        let sender = std::net::UdpSocket::bind(loopback).unwrap();
        for _ in 0..SENT {
            sender.send_to(b"x", socket.local_addr().unwrap()).unwrap();
        }
        let mut memory = [[0; 64]; SENT];
        let mut buffers = memory.each_mut().map(|bytes| IoSliceMut::new(bytes));
        let mut meta = [RecvMeta::default(); SENT];
        let mut missing = SENT;
        while missing > 0 {
            let receive = std::future::poll_fn(|cx| socket.poll_recv(cx, &mut buffers, &mut meta));
            let filled = receive.await.unwrap();
            assert!(filled <= RECEIVE_BUFFERS_MAX, "{filled}");
            missing -= meta[..filled].iter().map(|meta| meta.len).sum::<usize>();
        }
    }

    #[test]
    fn a_segmented_transmit_counts_as_several_datagrams() {
        for (bytes, segment_size, count) in
            [(1_200, None, 1), (1_200, Some(1_200), 1), (1_201, Some(1_200), 2), (60, Some(0), 60)]
        {
            assert_eq!(datagrams(bytes, segment_size), count, "{bytes} {segment_size:?}");
        }
    }

    #[test]
    fn datagrams_without_a_connection_are_stray() {
        let mut ids = connection_ids(7);
        let id = ids.generate_cid();
        for fixed_bit in [0x40, 0] {
            let ours: Vec<u8> = [fixed_bit].into_iter().chain(id.iter().copied()).collect();
            let theirs: Vec<u8> = [fixed_bit].into_iter().chain([9; 20]).collect();
            let first = [LONG_HEADER | fixed_bit, 0, 0, 0, 1, 8];
            let other_version = [LONG_HEADER | fixed_bit, 1, 2, 3, 4, 8];
            assert!(!is_stray(&ours, &connection_ids(7)), "ids are recognised after a restart");
            assert!(is_stray(&ours, &connection_ids(8)));
            assert!(!is_stray(&first, &ids));
            for stray in [&theirs[..], &other_version, &[], &[fixed_bit], &[fixed_bit, 0, 0, 1]] {
                assert!(is_stray(stray, &ids), "{stray:?}");
            }
        }
    }
}
