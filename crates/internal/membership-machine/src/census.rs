//! Tells the fencing of this node what only the membership machine knows.

use protocol::{Census, SeedListing, View};

use crate::knowledge::Knowledge;
use crate::missing_nodes::has_left;
use crate::seeds::Answer;

pub(crate) fn take_census(known: &Knowledge, expected: usize) -> Census {
    let nodes = known.cluster.members().len() + known.missing.count_awaited();
    Census {
        expected,
        size: nodes.max(known.planned_size.get()),
        starting: known.peers.starting(),
        own_address: known.local.address.as_str().into(),
        seeds: seed_listing(known),
    }
}

// Rule regain-quorum (G16).
fn seed_listing(known: &Knowledge) -> SeedListing {
    let Knowledge { seeds, settings, .. } = known;
    let mut listing = SeedListing {
        names: known.missing.names_at_seeds().cloned().collect(),
        have_all_answered: !settings.seeds.is_empty() && seeds.count_silent() == 0,
        list_this_node: seeds.list_this_node(),
        may_omit_this_node: settings.is_expect_set && settings.expect == 1,
        ..SeedListing::default()
    };
    for (address, answer) in seeds.addresses() {
        listing.addresses.insert(address.to_string().into());
        // The last answer stands until the next question has timed out.
        if let Answer::Node(name) = answer {
            listing.have_all_answered &=
                *name == known.local.name || known.observed.connections.contains_key(name);
        }
    }
    listing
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
