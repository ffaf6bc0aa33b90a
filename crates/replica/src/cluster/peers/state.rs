//! The current view, and which processes of its members are connected.

use std::collections::BTreeMap;

use protocol::{MemberName, View};
use session::Incarnation;

/// The view, with the connections of its members. Its lock is held while the shards
/// are informed of a change, so that all shards see changes in the same order. Never lock it while
/// holding a shard.
#[derive(Debug)]
pub(crate) struct ClusterState {
    pub(crate) view: View,
    pub(crate) connections: BTreeMap<MemberName, ConnectedProcess>,
    /// The previous process of each member, by its start number. It may still run: a new view does
    /// not stop old processes.
    replaced: BTreeMap<MemberName, Incarnation>,
}

impl ClusterState {
    pub(super) const fn new(view: View) -> Self {
        Self { view, connections: BTreeMap::new(), replaced: BTreeMap::new() }
    }

    /// Adopts a newer view.
    pub(crate) fn adopt(&mut self, view: &View) {
        let starts = |view: &View| -> BTreeMap<MemberName, u64> {
            view.members.iter().map(|member| (member.name.clone(), member.start)).collect()
        };
        let before = starts(&self.view);
        let after = starts(view);
        for (name, start) in before {
            if after.get(&name).is_some_and(|now| *now != start) {
                self.replaced.insert(name, Incarnation(start));
            }
        }
        // Another generation may list an earlier process than this one did.
        let is_continued = view.generation == self.view.generation;
        self.replaced.retain(|name, _| is_continued && after.contains_key(name));
        self.view = view.clone();
    }

    /// True if another process of that name has replaced the one with this start number.
    pub(crate) fn is_replaced(&self, name: &MemberName, start: Incarnation) -> bool {
        self.replaced.get(name) == Some(&start)
    }

    /// This process has joined, and must match its connections with the members anew.
    pub(crate) fn forget_incarnations(&mut self) {
        self.connections.values_mut().for_each(|connection| connection.incarnation = None);
    }
}

/// A connected process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectedProcess {
    /// The number from its handshake.
    pub(crate) announced: Incarnation,
    /// `None` while it is not a member.
    pub(crate) incarnation: Option<Incarnation>,
}
