//! Finds out whether a silent peer hangs or has ended. Forwarded commits wait only for the former.

use std::net::SocketAddr;

use session::Incarnation;
use tokio::net::lookup_host;
use tokio::time::timeout;
use transport::{NodeName, Obstacle, probe};

use super::Driver;
use crate::limits::PORT_CHECK_TIMEOUT;

impl Driver {
    /// If the host of `peer` says that its port is closed, stops waiting for that process.
    // Rule ended-executor (F4).
    pub(crate) async fn check_port(&self, peer: Incarnation) {
        let Some(name) = self.peers.name_of(peer) else { return };
        let obstacle = async { Some(probe(self.listening_address(&name).await?).await) };
        let is_closed = timeout(PORT_CHECK_TIMEOUT, obstacle).await == Ok(Some(Obstacle::Closed));
        if !is_closed || !self.is_silent(peer) {
            return;
        }
        // A firewall may have spoken for the host. The link must not deliver the edits later.
        self.endpoint.disconnect(&name, "nothing listens on its port");
        self.call_all(|node, _| node.handle_ended(peer));
    }

    /// The address of a connected peer, unless a router has translated it. That one would be closed
    /// to the probe.
    async fn listening_address(&self, name: &NodeName) -> Option<SocketAddr> {
        let status = self.endpoint.status().into_iter().find(|peer| peer.name == *name)?;
        let remote = status.remote?;
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        lookup_host(status.address?).await.ok()?.find(|dialled| *dialled == remote)
    }

    /// True if a commit still waits for an answer of this process.
    fn is_silent(&self, peer: Incarnation) -> bool {
        let now = self.clock.now();
        self.any_shard(|node| node.silent_coordinators(now).any(|it| it == peer))
    }
}
