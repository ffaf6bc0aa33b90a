//! Finds out whether a silent peer hangs or has ended. Requests wait only for the former, and only
//! the former can serve beyond a cut.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::join_all;
use protocol::MemberName;
use session::Incarnation;
use tokio::net::lookup_host;
use tokio::time::timeout;
use transport::{NodeName, Obstacle};

use super::Driver;
use crate::limits::PORT_CHECK_TIMEOUT;

/// A closed port counts for this many milliseconds. The machine may fall silent later, and its node
/// may restart beyond a cut. Linux answers only one probe a second.
const CLOSED_PORT_VALID_MS: u64 = 5_000;

/// A closed port is probed again after this many milliseconds.
const CLOSED_PORT_RECHECK_MS: u64 = 1_000;

impl Driver {
    /// The members whose ports must be probed: the `overdue` ones, and those that would otherwise
    /// count against this node.
    pub(super) fn ports_to_check(&self, overdue: &BTreeSet<Incarnation>) -> Vec<MemberName> {
        let cluster = self.peers.cluster();
        let mut names =
            Vec::from_iter(overdue.iter().filter_map(|it| cluster.view.name_of(*it)).cloned());
        let recheck_at = self.clock.now().plus(CLOSED_PORT_VALID_MS - CLOSED_PORT_RECHECK_MS);
        for member in self.fencing().ports_to_probe(recheck_at) {
            // A process that is connected and no member is about to join or merge.
            if cluster.connections.get(&member.name).is_none_or(|it| it.incarnation.is_some()) {
                names.push(member.name.clone());
            }
        }
        names
    }

    /// If the host of this member says that its port is closed, stops waiting for its process.
    // Rules ended-executor (F4), serve-with-quorum (G14).
    pub(crate) async fn check_port(&self, member: MemberName) {
        let Ok(name) = member.0.parse() else { return };
        let process = self.peers.incarnation_of(&name);
        let is_closed = timeout(PORT_CHECK_TIMEOUT, self.is_port_closed(&name)).await == Ok(true);
        if !is_closed || self.peers.incarnation_of(&name) != process || self.answers(process) {
            return;
        }
        let until = self.clock.now().plus(CLOSED_PORT_VALID_MS);
        self.change_fencing(|fencing| fencing.handle_ended(member, until));
        if let Some(process) = process {
            // A firewall may have spoken for the host. The link must not deliver the edits later.
            self.endpoint.disconnect(&name, "nothing listens on its port");
            self.call_all(|node, now| node.handle_ended(process, now));
        }
    }

    /// The peer has stopped cleanly. It does not count until it returns.
    pub(crate) fn handle_peer_stopped(&self, member: MemberName) {
        if let Some(process) = member.0.parse().ok().and_then(|it| self.peers.incarnation_of(&it)) {
            self.call_all(|node, now| node.handle_ended(process, now));
        }
        self.note_gone(member);
    }

    async fn is_port_closed(&self, name: &NodeName) -> bool {
        let addresses = self.listening_addresses(name).await.unwrap_or_default();
        let obstacles = join_all(addresses.into_iter().map(|it| self.endpoint.probe(it))).await;
        !obstacles.is_empty() && obstacles.iter().all(|it| *it == Obstacle::Closed)
    }

    /// Where a peer may listen. If it has a link, that shows the address, unless a router has
    /// translated it. That one would be closed to the probe.
    async fn listening_addresses(&self, name: &NodeName) -> Option<Vec<SocketAddr>> {
        let status = self.endpoint.status().into_iter().find(|peer| peer.name == *name);
        let remote = status.as_ref().and_then(|status| status.remote);
        let address = status.and_then(|it| it.address).or_else(|| self.listed_address(name))?;
        let mut addresses = Vec::from_iter(lookup_host(address).await.ok()?);
        if let Some(remote) = remote {
            addresses
                .retain(|it| *it == SocketAddr::new(remote.ip().to_canonical(), remote.port()));
        }
        Some(addresses)
    }

    fn listed_address(&self, name: &NodeName) -> Option<String> {
        let fencing = self.fencing();
        let mut members = fencing.report().state.as_ref()?.members();
        members.find(|member| member.name.0 == name.as_str()).map(|it| it.address.to_string())
    }

    /// True if the process is not suspected, and nothing waits for it in vain.
    fn answers(&self, process: Option<Incarnation>) -> bool {
        let Some(process) = process else { return false };
        let now = self.clock.now();
        let is_overdue =
            self.any_shard(|node| node.overdue_peers(now).any(|it| it.process == process));
        !is_overdue && self.standing().liveness.answering().any(|it| it == process)
    }
}
