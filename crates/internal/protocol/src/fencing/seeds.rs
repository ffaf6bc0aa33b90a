//! Decides when the seeds show that the silent members of the list are gone.

use std::collections::{BTreeMap, BTreeSet};

use session::Time;
use smol_str::SmolStr;

use crate::member_list::ListedMember;
use crate::membership::MemberName;

/// The seeds must show for this many milliseconds that the silent members are gone. A member resolves
/// them every 5 s, so one wrong answer is not enough.
pub(super) const DROPPED_MS: u64 = 10_000;

/// What the seeds of this node list now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeedListing {
    /// The addresses that they resolve to.
    pub addresses: BTreeSet<SmolStr>,
    /// The members that have last answered at these addresses.
    pub names: BTreeSet<MemberName>,
    /// True if each lookup has an answer, and no address is silent.
    pub have_all_answered: bool,
    /// True if they list this node.
    pub list_this_node: bool,
    /// True if `cluster.expect` is 1, as for seeds that list only ready nodes.
    pub may_omit_this_node: bool,
}

impl SeedListing {
    pub(super) fn lists(&self, member: &ListedMember) -> bool {
        self.names.contains(&member.name) || self.addresses.contains(&member.address)
    }
}

#[derive(Debug, Default)]
pub(super) struct SeedWatch {
    /// For the listed members that this process has reached or found at its seeds: whether the seeds
    /// have ever listed them. The note in the list may come from a node with other seeds.
    was_seed: BTreeMap<MemberName, bool>,
    dropped_since: Option<Time>,
}

// Rule regain-quorum (G16).
impl SeedWatch {
    /// Call it with all listed members, and whether each is reached.
    pub(super) fn observe<'a>(
        &mut self,
        seeds: &SeedListing,
        members: impl Iterator<Item = (&'a ListedMember, bool)>,
    ) {
        let before = std::mem::take(&mut self.was_seed);
        for (member, is_reached) in members {
            let is_seed = seeds.lists(member);
            let earlier = before.get(&member.name).copied();
            if is_reached || is_seed || earlier.is_some() {
                self.was_seed.insert(member.name.clone(), is_seed || earlier == Some(true));
            }
        }
    }

    /// True once the seeds have shown for long enough that these members are gone. `silent` is empty
    /// while this node has a quorum.
    pub(super) fn have_dropped(
        &mut self,
        seeds: &SeedListing,
        silent: &[&ListedMember],
        now: Time,
    ) -> bool {
        let was_seed = |it: &&ListedMember| *self.was_seed.get(&it.name).unwrap_or(&it.was_seed);
        let are_dropped = seeds.have_all_answered
            && (seeds.list_this_node || seeds.may_omit_this_node)
            && !silent.iter().any(|member| seeds.lists(member))
            && silent.iter().any(was_seed);
        self.dropped_since = are_dropped.then(|| self.dropped_since.unwrap_or(now));
        self.dropped_since.is_some_and(|since| now.since(since) >= DROPPED_MS)
    }
}
