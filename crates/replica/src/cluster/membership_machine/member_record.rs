//! What this node remembers of its last cluster from before its start. Only founding needs it, and
//! only with `without_majority = "refuse"` or beside the Raft files of wire version 4.

use std::collections::BTreeSet;

use protocol::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use protocol::{MemberName, View};
use serde::{Deserialize, Serialize};

use crate::config::Address;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastCluster {
    pub(crate) members: BTreeSet<MemberName>,
    pub(crate) wire_version: u8,
}

impl LastCluster {
    pub(crate) fn of(view: &View) -> Self {
        let members = view.members.iter().map(|member| member.name.clone()).collect();
        Self { members, wire_version: view.protocol }
    }
}

#[derive(Debug, Default)]
pub(crate) struct MemberRecord {
    /// False if this node needs no record, or has no place for one.
    pub(crate) is_kept: bool,
    pub(crate) last: Option<LastCluster>,
    /// True if this node was in a cluster whose members the record may not name.
    pub(crate) has_history: bool,
    pub(crate) has_raft_file: bool,
    /// The other members in the Raft file, while they may still run the release that wrote it.
    pub(crate) released_peers: Vec<Address>,
}

impl MemberRecord {
    /// Records a view in which this node is a member. Returns what must be written, if anything.
    pub(crate) fn update(&mut self, view: &View) -> Option<LastCluster> {
        let new = LastCluster::of(view);
        if !self.is_kept || self.last.as_ref() == Some(&new) {
            return None;
        }
        self.last = Some(new.clone());
        Some(new)
    }

    /// The newest wire version, unless the previous release ran here and nobody has upgraded since.
    pub(crate) fn founding_version(&self) -> u8 {
        if !self.has_raft_file {
            return WIRE_VERSION;
        }
        self.last.as_ref().map_or(WIRE_VERSION_MIN, |last| last.wire_version.min(WIRE_VERSION))
    }

    /// True if these nodes are a majority of the recorded members. Without a record, all `expect`
    /// nodes are needed; and at least two, if this node may have had peers.
    pub(crate) fn is_majority(&self, names: &BTreeSet<MemberName>, expect: usize) -> bool {
        match &self.last {
            Some(last) => 2 * last.members.intersection(names).count() > last.members.len(),
            None => names.len() >= expect.max(1 + usize::from(self.has_history)),
        }
    }

    /// The number of recorded members.
    pub(super) fn size(&self) -> Option<usize> {
        self.last.as_ref().map(|last| last.members.len())
    }
}
