//! Finds out whether a silent peer hangs or has ended. Requests wait only for the former, and only
//! the former can serve beyond a cut.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::join_all;
use protocol::MemberName;
use session::{Incarnation, Time};
use tokio::net::lookup_host;
use tokio::time::timeout;
use transport::{NodeName, Obstacle, probe};

use super::Driver;
use crate::limits::PORT_CHECK_TIMEOUT;

/// A closed port counts for this many milliseconds. The machine may fall silent later, and its node
/// may restart beyond a cut. Linux answers only one probe a second, and QUIC competes for that.
const CLOSED_PORT_VALID_MS: u64 = 5_000;

/// A closed port is probed again after this many milliseconds.
const CLOSED_PORT_RECHECK_MS: u64 = 1_000;

impl Driver {
    /// The members whose ports must be probed: the `overdue` ones, and those that would otherwise
    /// count against this node.
    pub(super) fn ports_to_check(&self, overdue: &BTreeSet<Incarnation>) -> Vec<MemberName> {
        let counts_silent_nodes = self.withdrawal.counts_silent_nodes();
        if overdue.is_empty() && !counts_silent_nodes {
            return Vec::new();
        }
        let cluster = self.peers.cluster();
        let Some(own) = self.peers.own_incarnation(&cluster.view) else { return Vec::new() };
        let reached = cluster.reached_members(own);
        let recheck_at = self.clock.now().plus(CLOSED_PORT_VALID_MS - CLOSED_PORT_RECHECK_MS);
        let mut names = Vec::new();
        for member in &cluster.view.members {
            let is_overdue = member.incarnation.is_some_and(|it| overdue.contains(&it));
            let is_unreached = member.incarnation.is_none_or(|it| !reached.contains(&it));
            let is_due = !cluster.has_ended(&member.name, recheck_at);
            if is_overdue || counts_silent_nodes && is_unreached && is_due {
                names.push(member.name.clone());
            }
        }
        names
    }

    /// If the host of this member says that its port is closed, stops waiting for its process.
    // Rules ended-executor (F4), withdraw-when-outnumbered (G14).
    pub(crate) async fn check_port(&self, member: MemberName) {
        let Ok(name) = member.0.parse() else { return };
        let process = self.peers.incarnation_of(&name);
        let is_closed = timeout(PORT_CHECK_TIMEOUT, self.is_port_closed(&name)).await == Ok(true);
        if !is_closed || self.peers.incarnation_of(&name) != process || self.answers(process) {
            return;
        }
        self.note_ended(member, self.clock.now().plus(CLOSED_PORT_VALID_MS));
        if let Some(process) = process {
            // A firewall may have spoken for the host. The link must not deliver the edits later.
            self.endpoint.disconnect(&name, "nothing listens on its port");
            self.call_all(|node, _| node.handle_ended(process));
        }
    }

    /// The peer has stopped cleanly. A fixed member cannot leave, so it stays ended until it returns.
    pub(crate) fn handle_peer_stopped(&self, member: MemberName) {
        let until = match self.peers.is_fixed() {
            true => Time(u64::MAX),
            false => self.clock.now().plus(CLOSED_PORT_VALID_MS),
        };
        if let Some(process) = member.0.parse().ok().and_then(|it| self.peers.incarnation_of(&it)) {
            self.call_all(|node, _| node.handle_ended(process));
        }
        self.note_ended(member, until);
    }

    fn note_ended(&self, member: MemberName, until: Time) {
        self.with_cluster(|cluster, now| {
            cluster.note_ended(member, until, now);
            self.review_withdrawal(cluster, now);
        });
    }

    async fn is_port_closed(&self, name: &NodeName) -> bool {
        let addresses = self.listening_addresses(name).await.unwrap_or_default();
        let obstacles = join_all(addresses.into_iter().map(probe)).await;
        !obstacles.is_empty() && obstacles.iter().all(|it| *it == Obstacle::Closed)
    }

    /// Where a peer may listen. If it has a link, that shows the address, unless a router has
    /// translated it. That one would be closed to the probe.
    async fn listening_addresses(&self, name: &NodeName) -> Option<Vec<SocketAddr>> {
        let status = self.endpoint.status().into_iter().find(|peer| peer.name == *name)?;
        let mut addresses = Vec::from_iter(lookup_host(status.address?).await.ok()?);
        if let Some(remote) = status.remote {
            addresses
                .retain(|it| *it == SocketAddr::new(remote.ip().to_canonical(), remote.port()));
        }
        Some(addresses)
    }

    /// True if the process is not suspected, and nothing waits for it in vain.
    fn answers(&self, process: Option<Incarnation>) -> bool {
        let Some(process) = process else { return false };
        let now = self.clock.now();
        let is_overdue =
            self.any_shard(|node| node.overdue_peers(now).any(|it| it.process == process));
        !is_overdue && self.peers.cluster().liveness.answering().any(|it| it == process)
    }
}
