//! Counts the nodes that may run without this one, so that it can tell whether it must withdraw.

use std::collections::BTreeSet;

use protocol::{MemberName, View};

use crate::knowledge::Knowledge;
use crate::missing_nodes::has_left;

/// The nodes that should be members. Only the caller knows which members answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// The members, the missing nodes and the unanswered seeds (rule G12).
    pub expected: usize,
    /// With `"refuse"`, a node must reach more than half of this number.
    pub size: usize,
    /// The missing members whose machines do not say that their ports are closed.
    pub silent_members: BTreeSet<MemberName>,
    /// The nodes that run a new process, which has yet to join. Their old processes have ended.
    pub starting: BTreeSet<MemberName>,
    /// The seeds that are silent, and have never answered. They count only without `cluster.expect`.
    pub silent_seeds: usize,
}

impl Census {
    // Rule withdraw-when-outnumbered (G14).
    pub(crate) fn of(known: &Knowledge, expected: usize) -> Self {
        let Knowledge { missing, seeds, settings, .. } = known;
        let nodes = known.cluster.members().len() + missing.count_awaited();
        Self {
            expected,
            size: nodes.max(known.planned_size.get()),
            silent_members: missing.silent_members(seeds),
            starting: known.peers.starting(),
            silent_seeds: if settings.is_expect_set {
                0
            } else {
                missing.count_silent_seeds(seeds)
            },
        }
    }
}

/// `cluster.expect`, less the nodes that have left or that an operator has given up. It grows again
/// with the members.
pub(crate) struct PlannedSize {
    expect: usize,
    size: usize,
}

impl PlannedSize {
    pub(crate) const fn new(expect: usize) -> Self {
        Self { expect, size: expect }
    }

    pub(crate) const fn get(&self) -> usize {
        self.size
    }

    pub(crate) fn handle_view(&mut self, before: &View, view: &View) {
        let left = before.members.iter().filter(|member| has_left(member, before, view)).count();
        self.lower_to(self.size.saturating_sub(left), view.members.len());
    }

    /// Never goes below the present `members`, as far as `cluster.expect` plans for them.
    pub(crate) fn lower_to(&mut self, size: usize, members: usize) {
        self.size = self.size.min(size).max(members.min(self.expect));
    }
}
