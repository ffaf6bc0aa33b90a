//! Accepts connections, and closes the port without dropping those that have already arrived.
//!
//! A balancer without health checks, such as nginx, sends requests until the port refuses them. It
//! repeats a refused request on another node, but no POST that it has begun to send.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::serve::Listener;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::connection::Connection;

/// How long a closed port waits for the first bytes of its last connections. Browsers open
/// connections that they never use.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(500);

/// Connections that are taken from the system's queue at the close: as many as Linux queues by
/// default. Without a limit, clients could keep the port open.
const BACKLOG_MAX: usize = 4096;

/// Pause after the system has refused a connection. Others must end first, and each try is logged.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Accepts [`Connection`]s.
pub(super) struct ConnectionListener {
    address: SocketAddr,
    /// `None` once the port is closed.
    open: Option<(TcpListener, Unread)>,
    /// Connections that waited in the system's queue when the port was closed.
    backlog: Vec<(Connection, SocketAddr)>,
}

/// Closes the port of a [`ConnectionListener`].
pub(super) struct Port(watch::Sender<()>);

/// [`Port::close`] waits for all of these. The listener has one while it is open, and a connection
/// until the server has read from it.
#[derive(Clone)]
pub(super) struct Unread(watch::Receiver<()>);

impl ConnectionListener {
    pub(super) fn new(listener: TcpListener) -> io::Result<(Self, Port)> {
        let (port, unread) = watch::channel(());
        let address = listener.local_addr()?;
        let open = Some((listener, Unread(unread)));
        Ok((Self { address, open, backlog: Vec::new() }, Port(port)))
    }
}

impl Port {
    /// Refuses new connections, and completes when the requests of all others have begun. The
    /// graceful shutdown of hyper drops a connection from which it has read nothing.
    pub(super) async fn close(&self) {
        self.0.send_replace(());
        // A connection that is still silent then has no request to lose.
        let _ = tokio::time::timeout(FIRST_BYTES_TIMEOUT, self.0.closed()).await;
    }
}

impl Listener for ConnectionListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        if let Some((listener, unread)) = &mut self.open {
            tokio::select! {
                biased;
                _ = unread.0.changed() => {}
                (stream, address) = accept(listener) => {
                    return (Connection::new(stream, unread.clone()), address);
                }
            }
        }
        if let Some((listener, unread)) = self.open.take() {
            self.backlog = take_backlog(listener, &unread);
        }
        match self.backlog.pop() {
            Some(accepted) => accepted,
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// Like axum's own loop, which reports errors only with its feature `tracing`.
async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};

    loop {
        let error = match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => error,
        };
        if !matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
            tracing::error!(
                "cannot accept HTTP connections: {error}; each needs an open file, so check \
                 `ulimit -n`, or LimitNOFILE under systemd"
            );
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
    }
}

/// Closes a port, and returns the connections that the system would otherwise reset.
fn take_backlog(listener: TcpListener, unread: &Unread) -> Vec<(Connection, SocketAddr)> {
    // It stays non-blocking, and asks the system even if tokio has not seen an event yet.
    let Ok(listener) = listener.into_std() else { return Vec::new() };
    let queued: Vec<_> = std::iter::from_fn(|| listener.accept().ok()).take(BACKLOG_MAX).collect();
    drop(listener);
    let register = |(stream, address): (std::net::TcpStream, SocketAddr)| {
        stream.set_nonblocking(true).ok()?;
        Some((Connection::new(TcpStream::from_std(stream).ok()?, unread.clone()), address))
    };
    queued.into_iter().filter_map(register).collect()
}
