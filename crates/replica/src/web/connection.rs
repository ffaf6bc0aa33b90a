//! Closes an upgraded connection, usually a WebSocket, when its session ends.
//!
//! After the upgrade, the handler owns the connection and no layer sees its traffic. So the layer
//! marks the response with the session, and the listener keeps a handle on each socket.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use axum::response::Response;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};

use super::listener::Unread;
use crate::session::Session;

/// Extension of a response with status 101: the session that the handler used.
#[derive(Clone)]
pub(super) struct UpgradedSession(pub(super) Session);

/// A TCP connection that another task can close.
pub(super) struct Connection {
    pub(super) socket: Arc<Socket>,
    /// `None` after the first read.
    unread: Option<Unread>,
}

impl Connection {
    pub(super) fn new(stream: TcpStream, unread: Unread) -> Self {
        let socket = Socket {
            stream: Mutex::new(stream),
            is_closed: AtomicBool::new(false),
            dropped: Notify::new(),
        };
        Self { socket: Arc::new(socket), unread: Some(unread) }
    }
}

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
        self: &Arc<Self>,
        response: &mut Response,
        stopping: &watch::Receiver<bool>,
    ) {
        let Some(UpgradedSession(session)) = response.extensions_mut().remove() else { return };
        let mut stopping = stopping.clone();
        let socket = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = socket.dropped.notified() => {}
                _ = session.until_ended() => socket.close(),
                _ = stopping.wait_for(|stopping| *stopping) => socket.close(),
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
        self.socket.dropped.notify_one();
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.socket.is_closed.load(Ordering::Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let read = Pin::new(&mut *self.socket.stream.lock()).poll_read(context, buffer);
        if read.is_ready() {
            self.unread = None;
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.socket.stream.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.socket.stream.lock()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.stream.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket.stream.lock()).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use axum::serve::Listener as _;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::super::listener::ConnectionListener;
    use super::*;

    #[tokio::test]
    async fn unread_bytes_do_not_reach_the_handler_after_the_close() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (mut listener, _port) = ConnectionListener::new(listener).unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut connection, _) = listener.accept().await;
        client.write_all(&[1, 2]).await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap(), 1);
        connection.socket.close();
        assert!(connection.read_u8().await.is_err());
    }
}
