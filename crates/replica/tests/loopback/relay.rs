//! A path between two nodes that can fall silent. Also used by `replica-stores`.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

/// Passes datagrams between a target and the first other sender.
pub(crate) struct Relay {
    /// It stays open after a cut, so its port does not count as closed.
    socket: Arc<UdpSocket>,
    task: JoinHandle<()>,
}

impl Relay {
    pub(crate) async fn to(target: SocketAddr) -> Self {
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let shared = Arc::clone(&socket);
        let task = tokio::spawn(async move {
            let mut buffer = vec![0; 1 << 16];
            let mut client = None;
            while let Ok((length, from)) = shared.recv_from(&mut buffer).await {
                // A probe of the port has only zeros, and comes from another socket.
                if buffer[..length].iter().all(|byte| *byte == 0) {
                    continue;
                }
                let client = *client.get_or_insert(from);
                let to = if from == target { client } else { target };
                let _ = shared.send_to(&buffer[..length], to).await;
            }
        });
        Self { socket, task }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    pub(crate) fn cut(&self) {
        self.task.abort();
    }
}
