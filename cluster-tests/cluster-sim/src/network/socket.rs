//! The socket that quinn gets.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use transport::simulation::{AsyncUdpSocket, RecvMeta, Transmit, UdpPoller};

use super::{Datagram, Network};

/// Datagrams that wait for a paused process: about the buffer that a node requests.
const WAITING_MAX: usize = 2_048;

pub(super) struct Socket {
    network: &'static Network,
    /// `address`, or a wildcard.
    bound: SocketAddr,
    address: SocketAddr,
    waiting: Mutex<VecDeque<Datagram>>,
    reader: Mutex<Option<Waker>>,
}

impl Socket {
    pub(super) fn new(network: &'static Network, bound: SocketAddr, address: SocketAddr) -> Self {
        Self { network, bound, address, waiting: Mutex::default(), reader: Mutex::default() }
    }

    pub(super) fn receive(&self, datagram: Datagram) {
        let mut waiting = self.waiting.lock();
        waiting.push_back(datagram);
        waiting.truncate(WAITING_MAX);
        self.reader.lock().take().into_iter().for_each(Waker::wake);
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let bytes = transmit.contents.to_vec();
        self.network.send(Datagram { from: self.address, to: transmit.destination, bytes });
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(Datagram { from, bytes, .. }) = self.waiting.lock().pop_front() else {
            *self.reader.lock() = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let len = bytes.len();
        buffers[0][..len].copy_from_slice(&bytes);
        let dst_ip = Some(self.address.ip());
        meta[0] = RecvMeta { addr: from, dst_ip, len, stride: len, ..RecvMeta::default() };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.bound)
    }

    /// So quinn searches for the MTU.
    fn may_fragment(&self) -> bool {
        false
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Socket").field(&self.address).finish()
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
