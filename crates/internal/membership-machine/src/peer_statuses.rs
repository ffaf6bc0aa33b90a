//! The latest status of every other node, and when it arrived.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::persistence::LogReport;
use protocol::{Member, MemberName};

use crate::message::{NodeStatus, SnapshotVersion};
use crate::raft::RaftGroup;

/// A node that has sent no status for this long is silent. Nodes send theirs twice a second to
/// voters, and the leader sends it to all nodes; only voters can treat silence as a failure.
const SILENT_AFTER: Duration = Duration::from_secs(3);

/// A connection without heartbeats is closed after this many ticks without a status: 5 s, ten
/// times the interval of the status. It counts ticks and not time, because peers are not silent
/// while this process sleeps.
const SILENT_TICKS_MAX: u32 = 50;

pub(crate) struct PeerStatus {
    pub(crate) received: Duration,
    /// True once its status is older than [`SILENT_AFTER`].
    pub(crate) is_silent: bool,
    /// Since when its status has arrived without a gap.
    pub(crate) alive_since: Duration,
    pub(crate) status: NodeStatus,
}

impl PeerStatus {
    pub(crate) fn group(&self) -> Option<RaftGroup> {
        self.status.seen.map(|version| version.group)
    }

    pub(crate) fn generation(&self) -> Option<u64> {
        self.group().map(|group| group.generation)
    }

    pub(crate) const fn leads(&self) -> bool {
        self.status.leads && !self.is_silent
    }
}

#[derive(Default)]
pub(crate) struct PeerStatuses {
    peers: BTreeMap<MemberName, PeerStatus>,
    /// Ticks since the last status, for each connected node that sends no heartbeats.
    silent_ticks: BTreeMap<MemberName, u32>,
}

impl PeerStatuses {
    pub(crate) fn get(&self, name: &MemberName) -> Option<&PeerStatus> {
        self.peers.get(name)
    }

    pub(crate) fn status(&self, name: &MemberName) -> Option<&NodeStatus> {
        Some(&self.peers.get(name)?.status)
    }

    /// What that node says about its log, if it has one.
    pub(crate) fn log_report(&self, name: &MemberName) -> Option<&LogReport> {
        self.status(name)?.log.as_ref()
    }

    /// The snapshot versions of the peers that are not silent. The latest report comes first.
    pub(crate) fn reported_versions(&self) -> Vec<(&MemberName, SnapshotVersion)> {
        let mut peers: Vec<_> = self.peers.iter().filter(|(_, it)| !it.is_silent).collect();
        peers.sort_by_key(|(_, peer)| Reverse(peer.received));
        peers.into_iter().filter_map(|(name, peer)| Some((name, peer.status.seen?))).collect()
    }

    /// The nodes that say that they lead this group.
    pub(crate) fn leaders(&self, group: RaftGroup) -> impl Iterator<Item = &MemberName> {
        let leads = move |peer: &PeerStatus| peer.leads() && peer.group() == Some(group);
        self.peers.iter().filter(move |(_, peer)| leads(peer)).map(|(name, _)| name)
    }

    /// The nodes whose processes say that they have not joined any cluster yet.
    pub(crate) fn starting(&self) -> BTreeSet<MemberName> {
        let is_starting = |peer: &PeerStatus| !peer.is_silent && !peer.status.may_hold_sessions;
        self.peers.iter().filter(|(_, it)| is_starting(it)).map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn handle_time(&mut self, now: Duration) {
        for peer in self.peers.values_mut() {
            peer.is_silent = now > peer.received + SILENT_AFTER;
        }
    }

    pub(crate) fn handle_status(&mut self, name: MemberName, status: NodeStatus, now: Duration) {
        self.silent_ticks.remove(&name);
        let before = self.peers.get(&name).filter(|before| !before.is_silent);
        let alive_since = before.map_or(now, |before| before.alive_since);
        let peer = PeerStatus { received: now, is_silent: false, alive_since, status };
        self.peers.insert(name, peer);
    }

    pub(crate) fn handle_disconnected(&mut self, peer: &MemberName) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.status.leads = false;
        }
    }

    /// Forgets silent nodes that are not members.
    pub(crate) fn forget_silent(&mut self, members: &[Member]) {
        self.peers
            .retain(|name, peer| !peer.is_silent || members.iter().any(|it| it.name == *name));
    }

    /// Counts a tick for connected nodes that send no heartbeats, and returns those whose
    /// connection is to be closed because nothing arrives.
    pub(crate) fn tick_without_heartbeats(
        &mut self,
        connected: Vec<MemberName>,
    ) -> Vec<MemberName> {
        self.silent_ticks.retain(|peer, _| connected.contains(peer));
        let mut lost = Vec::new();
        for peer in connected {
            let ticks = self.silent_ticks.entry(peer.clone()).or_default();
            *ticks += 1;
            if *ticks >= SILENT_TICKS_MAX {
                *ticks = 0;
                lost.push(peer);
            }
        }
        lost
    }
}
