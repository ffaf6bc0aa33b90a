//! What this node remembers of its last cluster from before its start. Only founding needs it, and
//! only with `without_majority = "refuse"`.

use std::collections::BTreeSet;

use protocol::{MemberName, View};
use serde::{Deserialize, Serialize};

/// The content of `members.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCluster {
    /// The names of the members.
    pub members: BTreeSet<MemberName>,
    /// Release 0.3.0 needs this field to read the file.
    pub wire_version: u8,
}

impl LastCluster {
    /// The record of a view.
    pub fn of(view: &View) -> Self {
        let members = view.members.iter().map(|member| member.name.clone()).collect();
        Self { members, wire_version: view.protocol }
    }
}

/// The record of this node, and what its absence means.
#[derive(Debug, Default)]
pub struct MemberRecord {
    /// False if this node needs no record, or has no place for one.
    pub is_kept: bool,
    /// `None` if the node has no readable record.
    pub last: Option<LastCluster>,
    /// True if this node was in a cluster whose members the record may not name.
    pub has_history: bool,
}

impl MemberRecord {
    /// Records a view in which this node is a member. Returns what must be written, if anything.
    pub fn update(&mut self, view: &View) -> Option<LastCluster> {
        let new = LastCluster::of(view);
        if !self.is_kept || self.last.as_ref() == Some(&new) {
            return None;
        }
        self.last = Some(new.clone());
        Some(new)
    }

    /// True if these nodes are a majority of the recorded members. Without a record, all `expect`
    /// nodes are needed; and at least two, if this node may have had peers.
    pub fn is_majority(&self, names: &BTreeSet<MemberName>, expect: usize) -> bool {
        match &self.last {
            Some(last) => 2 * last.members.intersection(names).count() > last.members.len(),
            None => names.len() >= expect.max(1 + usize::from(self.has_history)),
        }
    }

    /// The number of recorded members.
    pub(crate) fn size(&self) -> Option<usize> {
        self.last.as_ref().map(|last| last.members.len())
    }
}
