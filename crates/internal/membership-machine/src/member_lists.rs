//! Keeps the members from changing faster than they learn of it, if the cluster needs a majority.
//!
//! Each node counts the majority of its own view, and a quorum of the voters may be a minority of the
//! members. So an earlier list of members stays *in use* until too few nodes can have it to be its
//! majority, and the leader makes no list that could have a majority beside it.
//!
//! Joins wait for that only in a new generation. Later, waiting would slow each rollout that adds
//! several nodes, and keep a leader from replacing most of its members.

use std::collections::BTreeSet;

use protocol::{MemberName, MembershipCommand, View};

use crate::knowledge::Knowledge;
use crate::voters::voters_among;

type Names = BTreeSet<MemberName>;

/// The lists of members by which a side may count itself a majority.
// Rule majorities-overlap (V18).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberLists {
    /// The generation and the epoch of the known view.
    version: (u64, u64),
    /// The members of that view.
    current: Names,
    /// The earlier lists that are in use, oldest first.
    earlier: Vec<EarlierList>,
    /// A shorter list needs a majority of this number.
    former_members: usize,
    /// True until the generation has most of the former members, and has chosen its voters.
    limits_joins: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct EarlierList {
    names: Names,
    /// The epoch that has replaced it.
    replaced: u64,
    /// The members that may not know that epoch.
    uninformed: Names,
    /// True for a list of an earlier generation. Its leader may still add nodes to it.
    is_superseded: bool,
}

impl MemberLists {
    /// True if the command may follow `view`, the leader's latest one.
    #[must_use]
    pub fn allow(&self, command: &MembershipCommand, view: &View) -> bool {
        let Some(next) = self.names_after(command, view) else { return true };
        if self.version < (view.generation, view.epoch) {
            return false;
        }
        let size = |names: &Names| names.len().max(self.former_members);
        let overlaps = |names: &Names, quorum: usize| {
            quorum + majority_of(size(&next)) > names.union(&next).count()
        };
        overlaps(&self.current, majority_of(size(&self.current)))
            && self.earlier.iter().all(|list| overlaps(&list.names, list.quorum(size(&list.names))))
    }

    /// True if the command may have to wait.
    #[must_use]
    pub fn limit(&self, command: &MembershipCommand, view: &View) -> bool {
        self.names_after(command, view).is_some()
    }

    /// Takes each newer view, also while this node does not lead.
    pub(crate) fn handle_view(&mut self, known: &Knowledge, view: &View) {
        let is_same_generation = self.version.0 == view.generation;
        self.version = (view.generation, view.epoch);
        let before = std::mem::replace(&mut self.current, names(view));
        if before.is_empty() || (is_same_generation && before == self.current) {
            return;
        }
        let mut left: Names = before.difference(&self.current).cloned().collect();
        left.retain(|name| !view.absent.iter().any(|absent| absent.name == *name));
        self.earlier.push(EarlierList {
            uninformed: before.clone(),
            names: before,
            replaced: view.epoch,
            is_superseded: !is_same_generation,
        });
        // A node that has left can count again only by the record on its disk.
        if is_same_generation && !known.record.is_kept {
            for list in &mut self.earlier {
                list.uninformed.retain(|name| !left.contains(name));
            }
        }
    }

    /// Call it before this node continues its view in a new generation.
    pub(crate) fn handle_recovery(&mut self) {
        self.earlier.clear();
    }

    /// Drops the lists that are no longer in use.
    pub(crate) fn review(&mut self, known: &Knowledge, former_members: usize) {
        self.former_members = former_members;
        self.limits_joins = former_members > 0 || awaits_voters(known);
        let Some(latest) = self.earlier.last() else { return };
        // Each majority of an earlier list includes a node of this majority, or a node that is gone.
        let informed = known.informed_members(latest.replaced).len();
        if informed >= majority_of(self.current.len().max(former_members)) {
            self.earlier.clear();
        }
        for list in &mut self.earlier {
            for name in known.informed_members(list.replaced) {
                list.uninformed.remove(name);
            }
        }
        self.earlier.retain(|list| list.uninformed.len() >= list.quorum(list.names.len()));
    }

    /// `None` unless the command adds or removes a name, and may have to wait. A node that leaves is on
    /// no side afterwards.
    fn names_after(&self, command: &MembershipCommand, view: &View) -> Option<Names> {
        let mut names = names(view);
        let is_changed = match command {
            MembershipCommand::Join { name, .. } => self.limits_joins && names.insert(name.clone()),
            MembershipCommand::Remove { incarnation, .. } => {
                names.remove(view.name_of(*incarnation)?)
            }
            MembershipCommand::Begin { .. }
            | MembershipCommand::Synced { .. }
            | MembershipCommand::Drain { .. }
            | MembershipCommand::Leave { .. }
            | MembershipCommand::Resize { .. }
            | MembershipCommand::Recover { .. }
            | MembershipCommand::ExpireAbsent { .. }
            | MembershipCommand::SetProtocol { .. } => false,
        };
        is_changed.then_some(names)
    }
}

impl EarlierList {
    /// How many of that many members can accept writes by this list, or by one that follows from it.
    const fn quorum(&self, members: usize) -> usize {
        if self.is_superseded { members.div_ceil(2) } else { majority_of(members) }
    }
}

/// True while one node votes alone, although there are members for more voters.
fn awaits_voters(known: &Knowledge) -> bool {
    let staying = known.cluster.members().iter().filter(|member| !member.leaving).count();
    known.cluster.snapshot().is_some_and(|snapshot| snapshot.voters.len() == 1)
        && voters_among(staying, known.settings.voters) > 1
}

const fn majority_of(members: usize) -> usize {
    members / 2 + 1
}

fn names(view: &View) -> Names {
    view.members.iter().map(|member| member.name.clone()).collect()
}
