//! Closes an upgraded connection, usually a WebSocket, when its session ends.
//!
//! After the upgrade, the handler owns the connection and no layer sees its traffic. So the layer
//! marks the response with the session, and the listener keeps a handle on each socket.

use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use axum::response::Response;
use axum::serve::Listener;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};

use crate::Session;

/// Extension of a response with status 101: the session that the handler used.
#[derive(Clone)]
pub(super) struct UpgradedSession(pub(super) Session);

/// Accepts [`Connection`]s.
pub(super) struct ConnectionListener(pub(super) TcpListener);

impl Listener for ConnectionListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, address) = Listener::accept(&mut self.0).await;
        let (stream, is_closed) = (Mutex::new(stream), AtomicBool::new(false));
        let socket = Socket { stream, is_closed, dropped: Notify::new() };
        (Connection(Arc::new(socket)), address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// A TCP connection that another task can close.
pub(super) struct Connection(pub(super) Arc<Socket>);

pub(super) struct Socket {
    stream: Mutex<TcpStream>,
    /// The kernel keeps unread bytes after a shutdown. The handler must not get them.
    is_closed: AtomicBool,
    /// Notified when the [`Connection`] is dropped.
    dropped: Notify,
}

impl Socket {
    /// If the response upgrades the connection, closes this socket when its session ends, or when
    /// the server is `stopping`: a stopped node cannot notice a logout.
    pub(super) fn close_with_session(
        self: Arc<Self>,
        response: &mut Response,
        stopping: &watch::Receiver<bool>,
    ) {
        let Some(UpgradedSession(session)) = response.extensions_mut().remove() else { return };
        let mut stopping = stopping.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = self.dropped.notified() => {}
                _ = session.until_ended() => self.close(),
                _ = stopping.wait_for(|stopping| *stopping) => self.close(),
            }
        });
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // Wakes the reader and the writer. Fails only if the client has gone.
        let _ = SockRef::from(&*self.stream.lock()).shutdown(Shutdown::Both);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.dropped.notify_one();
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.is_closed.load(Ordering::Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut *self.0.stream.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.stream.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.stream.lock()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.stream.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.stream.lock()).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn unread_bytes_do_not_reach_the_handler_after_the_close() {
        let mut listener = ConnectionListener(TcpListener::bind("127.0.0.1:0").await.unwrap());
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut connection, _) = listener.accept().await;
        client.write_all(&[1, 2]).await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap(), 1);
        connection.0.close();
        assert!(connection.read_u8().await.is_err());
    }
}
