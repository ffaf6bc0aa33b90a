//! Keeps the first members of a new generation from taking themselves for a majority.

use super::knowledge::Knowledge;
use super::output::{Action, Output};

/// The size of the cluster that a new generation replaces, until most of that number have joined;
/// otherwise 0. Always 0 unless the cluster needs a majority.
#[derive(Default)]
pub(super) struct FormerMembers(usize);

impl FormerMembers {
    pub(super) const fn count(&self) -> usize {
        self.0
    }

    /// Refuses writes until most of this number of nodes are members, if a minority must.
    pub(super) fn set(&mut self, known: &Knowledge, count: usize, output: &mut Output) {
        self.0 = if known.needs_majority() { count } else { 0 };
        output.push(Action::RequireMajorityOf(self.0));
    }

    /// The same, unless more are required already.
    pub(super) fn raise(&mut self, known: &Knowledge, count: usize, output: &mut Output) {
        self.set(known, count.max(self.0), output);
    }

    /// True if a view of this size is a majority of the former members.
    pub(super) const fn are_replaced_by(&self, members: usize) -> bool {
        2 * members > self.0
    }
}
