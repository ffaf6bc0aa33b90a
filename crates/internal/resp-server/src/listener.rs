//! The socket of the port: TCP on loopback, or a Unix socket.

use std::io::{self, ErrorKind::BrokenPipe};
use std::net::SocketAddr;

use replica::config::RespAddress;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::mpsc::UnboundedReceiver;

use crate::system::UnixListener;

/// Connections that wait for `accept`. Pools open all of theirs at once.
const BACKLOG: u32 = 1_024;

/// A connection of either kind.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A bound socket. Clients can connect, and wait until a [`Server`](crate::Server) serves it.
pub struct Listener {
    socket: Socket,
    address: RespAddress,
}

enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
    Memory(UnboundedReceiver<DuplexStream>),
}

impl Listener {
    /// Binds the socket. It replaces a Unix socket on which no process listens.
    ///
    /// # Errors
    /// The address is in use, or this process may not use it.
    ///
    /// # Panics
    /// Outside of a tokio runtime with I/O enabled.
    pub fn bind(address: &RespAddress) -> io::Result<Self> {
        match address {
            RespAddress::Tcp(address) => {
                let listener = bind_tcp(*address)?;
                let address = RespAddress::Tcp(listener.local_addr()?);
                Ok(Self { socket: Socket::Tcp(listener), address })
            }
            RespAddress::Unix(path) => {
                let socket = Socket::Unix(UnixListener::bind(path, BACKLOG)?);
                Ok(Self { socket, address: address.clone() })
            }
        }
    }

    /// Accepts these connections. It is for a simulator, which has no sockets.
    #[must_use]
    pub fn in_memory(streams: UnboundedReceiver<DuplexStream>) -> Self {
        Self { socket: Socket::Memory(streams), address: RespAddress::Unix("memory".into()) }
    }

    /// The address, with the port that the system has chosen.
    #[must_use]
    pub fn address(&self) -> &RespAddress {
        &self.address
    }

    /// Returns the next connection, and the address of its client unless the socket is a file.
    pub(crate) async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, Option<SocketAddr>)> {
        match &mut self.socket {
            Socket::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                // It fails if the client is gone already, which the first read reports.
                let _ = stream.set_nodelay(true);
                Ok((Box::new(stream), Some(from)))
            }
            Socket::Unix(listener) => Ok((Box::new(listener.accept().await?), None)),
            Socket::Memory(queue) => Ok((Box::new(queue.recv().await.ok_or(BrokenPipe)?), None)),
        }
    }
}

fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // For a quick restart. On Windows it would let another process take the port.
    socket.set_reuseaddr(cfg!(unix))?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
