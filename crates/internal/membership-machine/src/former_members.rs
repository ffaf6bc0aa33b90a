//! Keeps the first members of a new generation from taking themselves for a majority.

use crate::knowledge::Knowledge;
use crate::output::{Action, Output};

/// The size of the cluster that a new generation replaces, until most of that number have joined;
/// otherwise 0. Always 0 unless the cluster needs a majority.
#[derive(Default)]
pub(crate) struct FormerMembers(usize);

impl FormerMembers {
    pub(crate) const fn count(&self) -> usize {
        self.0
    }

    /// Refuses writes until most of this number of nodes are members, if a minority must.
    pub(crate) fn set(&mut self, known: &Knowledge, count: usize, output: &mut Output) {
        self.0 = if known.needs_majority() { count } else { 0 };
        output.push(Action::RequireMajorityOf(self.0));
    }

    /// The same, unless more are required already.
    pub(crate) fn raise(&mut self, known: &Knowledge, count: usize, output: &mut Output) {
        self.set(known, count.max(self.0), output);
    }

    /// True if a view of this size is a majority of the former members.
    pub(crate) const fn are_replaced_by(&self, members: usize) -> bool {
        2 * members > self.0
    }
}
