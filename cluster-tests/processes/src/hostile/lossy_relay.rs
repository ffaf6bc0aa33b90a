//! A relay between attackers and a node that drops datagrams, so that streams arrive with gaps.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use tokio::net::UdpSocket;
use tokio::task::{JoinHandle, JoinSet};

use crate::proxy::DATAGRAM_BYTES_MAX;

/// Drops every third datagram to the node, and none from it. Dropping the relay stops it.
#[derive(Debug)]
pub(crate) struct LossyRelay {
    pub(crate) address: SocketAddr,
    dropped: Arc<AtomicU64>,
    task: JoinHandle<std::io::Result<()>>,
}

impl LossyRelay {
    pub(crate) async fn start(node: SocketAddr) -> Result<Self> {
        let socket = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?);
        let (address, dropped) = (socket.local_addr()?, Arc::new(AtomicU64::new(0)));
        let task = tokio::spawn(forward(socket, node, Arc::clone(&dropped)));
        Ok(Self { address, dropped, task })
    }

    /// Number of dropped datagrams.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

impl Drop for LossyRelay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Gives each attacker its own socket to the node.
async fn forward(
    socket: Arc<UdpSocket>,
    node: SocketAddr,
    dropped: Arc<AtomicU64>,
) -> std::io::Result<()> {
    let (mut sockets, mut replies) = (HashMap::<SocketAddr, Arc<UdpSocket>>::new(), JoinSet::new());
    let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
    for number in 0_u64.. {
        let (length, attacker) = socket.recv_from(&mut bytes).await?;
        let to_node = match sockets.get(&attacker) {
            Some(socket) => Arc::clone(socket),
            None => {
                let to_node = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?);
                to_node.connect(node).await?;
                replies.spawn(forward_replies(Arc::clone(&to_node), Arc::clone(&socket), attacker));
                sockets.insert(attacker, Arc::clone(&to_node));
                to_node
            }
        };
        if number % 3 == 2 {
            dropped.fetch_add(1, Ordering::Relaxed);
        } else {
            to_node.send(&bytes[..length]).await?;
        }
    }
    Ok(())
}

async fn forward_replies(
    from_node: Arc<UdpSocket>,
    socket: Arc<UdpSocket>,
    attacker: SocketAddr,
) -> std::io::Result<()> {
    let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let length = from_node.recv(&mut bytes).await?;
        socket.send_to(&bytes[..length], attacker).await?;
    }
}
