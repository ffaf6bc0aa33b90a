//! Whether a whole process has room for its sessions, before it joins and while it takes more over.

use crate::limits::{EVICT_ABOVE_PERCENT, SURPLUS_ABOVE_PERCENT};
use crate::membership::{Copies, Layout, MemberName, View};
use crate::profile::MemoryUse;

/// Limits count as equal down to this percentage. Machines of one type differ a little.
const EQUAL_LIMIT_PERCENT: u64 = 95;

/// Each shard has its own limit, and owns its slots by chance. The fullest one holds three standard
/// deviations more than the average. With 256 slots, that is this many times `√(p × (1 − p))` of its
/// sessions, if the process owns the part `p` of all slots.
const FULLEST_SHARD_EXCESS: f64 = 3.0 / 16.0;

/// Decides when the shards of a process [evict their surplus](crate::Node::evict_surplus).
///
/// That signs users out, so it is only for a process that a change of owners would otherwise kill.
/// One full shard, a flood of sign-ins or a large log is no reason.
#[derive(Debug, Default)]
pub struct SurplusGuard {
    /// False while the process has a surplus that it did not take over, and has survived that.
    has_fitted: bool,
    is_evicting: bool,
}

impl SurplusGuard {
    /// Takes the present state of the process `name`. `memory_of` knows what other members have
    /// reported. Returns true if the shards must evict.
    // Rule keep-what-fits (M2).
    pub fn handle_usage(
        &mut self,
        name: &MemberName,
        own: MemoryUse,
        view: &View,
        memory_of: impl Fn(&MemberName) -> Option<MemoryUse>,
    ) -> bool {
        if own.bytes <= (own.bytes_max / 100).saturating_mul(SURPLUS_ABOVE_PERCENT) {
            self.has_fitted = true;
        } else if let [oldest, .., newest] = view.layouts.as_slice()
            && !joins_survivors(name, oldest, newest)
        {
            let mut stays = false;
            let mut not_larger = 0;
            for member in &newest.members {
                if member.name == *name {
                    stays = true;
                    not_larger += 1;
                } else if memory_of(&member.name).is_some_and(|it| !own.has_lower_limit_than(it)) {
                    not_larger += 1;
                }
            }
            // Otherwise each session has a larger owner, and survives the end of this process.
            let has_last_copies = stays && not_larger >= newest.owners_per_slot();
            self.is_evicting |= self.has_fitted && has_last_copies;
        } else {
            self.has_fitted = false;
        }
        self.is_evicting
    }

    /// No shard has a surplus left. More may arrive until the transition is over.
    pub fn handle_no_surplus(&mut self, view: &View) {
        self.is_evicting &= view.next_layout().is_some();
    }
}

/// True if the process is a new owner, and some earlier owner stays. That owner knows whether the
/// sessions have fitted before, and its evictions reach the new one.
fn joins_survivors(name: &MemberName, oldest: &Layout, newest: &Layout) -> bool {
    let mut has_survivor = false;
    for member in &newest.members {
        if oldest.members.iter().any(|earlier| earlier.incarnation == member.incarnation) {
            if member.name == *name {
                return false;
            }
            has_survivor = true;
        }
    }
    has_survivor
}

impl MemoryUse {
    /// True if this process could not take the place of that member, which has a higher limit. A
    /// process with an equal limit is never too small: a full cluster needs it.
    // Rule join-with-room (M3).
    #[must_use]
    pub const fn is_too_small_beside(self, member: Self) -> bool {
        self.has_lower_limit_than(member) && !self.can_hold(member.bytes)
    }

    /// False if this member of `layout` would run short of memory with more copies of each session.
    // Rule join-with-room (M3).
    #[must_use]
    pub fn has_room_for(self, copies: Copies, layout: &Layout) -> bool {
        let before = layout.owners_per_slot().max(1) as u64;
        let after = Layout { copies, ..layout.clone() }.owners_per_slot() as u64;
        after <= before || self.can_hold((self.bytes / before).saturating_mul(after))
    }

    /// False if this process, which was one of `members_before`, would run short of memory with its
    /// larger share in `layout`.
    pub(crate) fn has_room_in(self, layout: &Layout, members_before: usize) -> bool {
        // Each share is a number of copies, divided by a number of members.
        let before = (layout.copies.among(members_before) * layout.members.len()).max(1) as u64;
        let after = (layout.owners_per_slot() * members_before) as u64;
        after <= before || self.can_hold(self.bytes.saturating_mul(after) / before)
    }

    /// False if a shard of this member of `layout` would probably evict sessions, once only that many
    /// members are left.
    // Rule keep-share-without-room (M4).
    #[must_use]
    pub fn has_room_among(self, members: usize, layout: &Layout) -> bool {
        let part_among = |members: usize| layout.copies.among(members) as f64 / members as f64;
        let before = part_among(layout.members.len());
        let after = part_among(members);
        let fullest = FULLEST_SHARD_EXCESS.mul_add((after * (1.0 - after)).sqrt(), after);
        after <= before || self.can_hold((self.bytes as f64 * fullest / before) as u64)
    }

    const fn can_hold(self, bytes: u64) -> bool {
        bytes <= self.bytes_max / 100 * EVICT_ABOVE_PERCENT as u64
    }

    const fn has_lower_limit_than(self, other: Self) -> bool {
        self.bytes_max < other.bytes_max / 100 * EQUAL_LIMIT_PERCENT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::agreed;

    const fn memory(bytes: u64, bytes_max: u64) -> MemoryUse {
        MemoryUse { bytes, bytes_max }
    }

    /// The first member has a limit of 100 bytes, and the others have `other_limit`.
    fn evicts(guard: &mut SurplusGuard, bytes: u64, view: &View, other_limit: Option<u64>) -> bool {
        let other = other_limit.map(|limit| memory(0, limit));
        guard.handle_usage(&view.members[0].name, memory(bytes, 100), view, |_| other)
    }

    fn stable() -> View {
        agreed(8, &[&[1, 2]])
    }

    fn shrinking() -> View {
        agreed(7, &[&[1, 2, 3], &[1, 2]])
    }

    #[test]
    fn bound_surplus_above_percent() {
        let mut guard = SurplusGuard::default();
        assert!(!evicts(&mut guard, SURPLUS_ABOVE_PERCENT, &shrinking(), Some(100)));
        assert!(evicts(&mut guard, SURPLUS_ABOVE_PERCENT + 1, &shrinking(), Some(100)));
        guard.handle_no_surplus(&shrinking());
        assert!(evicts(&mut guard, 99, &stable(), Some(100)), "the last sessions have arrived");
        guard.handle_no_surplus(&stable());
        assert!(!evicts(&mut guard, 99, &stable(), Some(100)));
    }

    /// Tests rule keep-what-fits (M2): a log was restored under a limit with a typing error, and a
    /// rollout corrects that.
    #[test]
    fn a_surplus_that_no_transition_has_brought_stays() {
        let mut guard = SurplusGuard::default();
        for (bytes, view) in [(0, stable()), (900, stable()), (900, shrinking())] {
            assert!(!evicts(&mut guard, bytes, &view, Some(100)));
        }
    }

    /// Tests rule keep-what-fits (M2).
    #[test]
    fn a_process_evicts_nothing_that_other_members_may_have_room_for() {
        let leaving = agreed(7, &[&[1, 2, 3], &[2, 3]]);
        for (view, limit) in [(shrinking(), Some(1_000)), (shrinking(), None), (leaving, Some(100))]
        {
            let mut guard = SurplusGuard::default();
            assert!(!evicts(&mut guard, 0, &view, limit) && !evicts(&mut guard, 900, &view, limit));
        }
    }

    /// Tests rule keep-what-fits (M2).
    #[test]
    fn a_new_owner_evicts_only_if_no_earlier_one_stays() {
        for (newest, must_evict) in [(&[1, 2, 3][..], false), (&[1], true)] {
            let view = agreed(7, &[&[2, 3], newest]);
            let mut guard = SurplusGuard::default();
            assert!(!evicts(&mut guard, 0, &view, Some(100)));
            assert_eq!(evicts(&mut guard, 900, &view, Some(100)), must_evict);
        }
    }

    /// Tests rule keep-share-without-room (M4).
    #[test]
    fn bound_fullest_shard_excess() {
        let has_room = |percent, copies, members: &[u64]| {
            let layout = Layout { copies, ..agreed(8, &[members]).layouts.remove(0) };
            memory(percent, 100).has_room_among(members.len() - 1, &layout)
        };
        let two = Copies::Count(2.try_into().unwrap());
        assert!(has_room(60, two, &[1, 2, 3, 4, 5, 6]) && !has_room(62, two, &[1, 2, 3, 4, 5, 6]));
        assert!(has_room(59, two, &[1, 2, 3]), "two members own all slots, so no shard is fuller");
        assert!(has_room(99, two, &[1, 2]) && has_room(99, Copies::All, &[1, 2, 3]));
    }

    /// Tests rule join-with-room (M3).
    #[test]
    fn a_process_is_too_small_only_with_a_lower_limit_that_the_sessions_would_fill() {
        let own = memory(0, 1_900);
        assert!(own.is_too_small_beside(memory(1_711, 2_100)));
        assert!(!own.is_too_small_beside(memory(1_710, 25_600)));
        assert!(!own.is_too_small_beside(memory(2_400, 2_000)), "the limits count as equal");
    }
}
