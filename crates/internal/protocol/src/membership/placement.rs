//! Which members own a slot, and in which order. The only code that reads `copies`.

use std::collections::BTreeMap;
use std::sync::Arc;

use session::{Incarnation, Slot};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::membership::{Copies, Layout, Member, View};

impl Copies {
    /// The number of copies in a cluster of this many members.
    pub(crate) fn among(self, members: usize) -> usize {
        match self {
            Self::All => members,
            Self::Count(count) => usize::from(count.get()).min(members),
        }
    }
}

impl Layout {
    /// How many members own each slot.
    #[must_use]
    pub fn owners_per_slot(&self) -> usize {
        self.copies.among(self.members.len())
    }

    /// True if this layout assigns this number of copies to these members.
    pub(crate) fn is_for(&self, copies: Copies, members: &[Member]) -> bool {
        let identity = |member: &Member| (member.incarnation, member.zone.clone());
        self.copies == copies && self.members.iter().map(identity).eq(members.iter().map(identity))
    }
}

/// An owner of a slot in one layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Owner {
    /// Its process; `None` if it has not been heard of yet, under a fixed view.
    incarnation: Option<Incarnation>,
    /// False if it was removed or has not been heard of: its copy does not count.
    present: bool,
}

/// The owners of one slot in one layout, and in all layouts. A view has 4,096 slots, so the usual
/// cases allocate nothing.
type Owners = SmallVec<Owner, 5>;
type OwnersByLayout = SmallVec<Owners, 2>;

/// Indexes of the members of a layout.
type Order = SmallVec<usize, 8>;

/// The owners of one slot. Each write reads them several times, so the usual case has no further
/// allocation: one layout, and up to three owners.
#[derive(Clone, Debug, Default, Hash)]
struct SlotOwners {
    /// Owners in each layout in order, including absent ones.
    layouts: SmallVec<SmallVec<Owner, 3>, 1>,
    /// All present owners in any layout, those in the oldest first.
    writers: SmallVec<Incarnation, 3>,
    /// Number of `writers` that are owners in the oldest layout.
    oldest_count: usize,
}

/// The owners of the slots of one shard under one view.
///
/// Rendezvous hashing (Thaler, Ravishankar 1998): for each slot, the members are sorted by a hash
/// of their name and the slot, and the first `copies` own it. The hash uses the name and not the
/// process, so that a restarted member gets its slots back. With zones, the order alternates
/// between them.
#[derive(Clone, Debug, Hash)]
pub struct Placement {
    first_slot: u16,
    /// The epochs of the layouts in force, the oldest first.
    epochs: Vec<u64>,
    slots: Arc<[Arc<SlotOwners>]>,
    /// See [`View::newcomers`], which is too slow for each read and tick.
    newcomers: Vec<Incarnation>,
    /// The processes that own every slot, so that a tick need not ask for each.
    owners_of_all: Vec<Incarnation>,
}

impl Placement {
    /// Computes the owners of `slot_count` slots, beginning with `first_slot`.
    // Rules rendezvous-placement (O1), overlapping-layouts (V4), write-to-each-layout (V5).
    #[must_use]
    pub fn new(view: &View, first_slot: u16, slot_count: u16) -> Self {
        let rankings: Vec<Ranking> = view.layouts.iter().map(Ranking::new).collect();
        let present: Vec<Incarnation> =
            view.members.iter().filter_map(|member| member.incarnation).collect();
        let slots =
            SlotOwners::of_slots((first_slot..first_slot + slot_count).map(|slot| {
                rankings.iter().map(|ranking| ranking.owners(slot, &present)).collect()
            }));
        Self::of_slots(view, first_slot, slots)
    }

    /// The placement of the same slots under `view`, where `self` is the placement under `before`.
    /// Layouts that have not changed are not computed again.
    #[must_use]
    pub(crate) fn for_view(&self, before: &View, view: &View) -> Self {
        let incarnations = |view: &View| -> Vec<Incarnation> {
            view.members.iter().filter_map(|m| m.incarnation).collect()
        };
        let present = incarnations(view);
        if before.layouts == view.layouts && incarnations(before) == present {
            return self.clone();
        }
        let known = |layout: &Layout| before.layouts.iter().position(|known| known == layout);
        let known: Vec<Option<usize>> = view.layouts.iter().map(known).collect();
        let rankings: Vec<Ranking> = view.layouts.iter().map(Ranking::new).collect();
        let refresh = |owner: &Owner| Owner {
            present: owner.incarnation.is_some_and(|incarnation| present.contains(&incarnation)),
            ..*owner
        };
        let owners_of = |(slot, held): (Slot, &Arc<SlotOwners>)| {
            let owners = |(known, ranking): (&Option<usize>, &Ranking<'_>)| match known {
                Some(age) => held.layouts[*age].iter().map(refresh).collect(),
                None => ranking.owners(slot.number(), &present),
            };
            known.iter().zip(&rankings).map(owners).collect()
        };
        let slots = SlotOwners::of_slots(self.slots().zip(self.slots.iter()).map(owners_of));
        Self::of_slots(view, self.first_slot, slots)
    }

    fn of_slots(view: &View, first_slot: u16, slots: Arc<[Arc<SlotOwners>]>) -> Self {
        let epochs = view.layouts.iter().map(|layout| layout.epoch).collect();
        let mut owners_of_all = slots.first().map_or_else(Vec::new, |slot| slot.writers.to_vec());
        for slot in slots.iter() {
            owners_of_all.retain(|owner| slot.writers.contains(owner));
        }
        Self { first_slot, epochs, slots, newcomers: view.newcomers(), owners_of_all }
    }

    /// True if `incarnation` owns every slot of this shard, in any layout in force.
    pub(crate) fn owns_all(&self, incarnation: Incarnation) -> bool {
        self.owners_of_all.contains(&incarnation)
    }

    /// Processes that own `slot` in any layout in force, those in the oldest layout first. Every
    /// write goes to all of them (rule V5). Members that have not been heard of are left out.
    pub fn owners(&self, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        self.slot_owners(slot).writers.iter().copied()
    }

    /// Members that are not in the oldest layout.
    pub(crate) fn newcomers(&self) -> &[Incarnation] {
        &self.newcomers
    }

    /// The owners in the oldest layout. They had all data when the current transition began.
    pub fn oldest_layout_owners(&self, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        let entry = self.slot_owners(slot);
        entry.writers[..entry.oldest_count].iter().copied()
    }

    /// The present owners in the layout `age`; 0 is the oldest.
    pub fn owners_in(&self, age: usize, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        let owners = self.slot_owners(slot).layouts.get(age).into_iter().flatten();
        owners.filter(|owner| owner.present).filter_map(|owner| owner.incarnation)
    }

    /// The present owners in the newest layout.
    pub(crate) fn newest_owners(&self, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        self.owners_in(self.layouts(slot).saturating_sub(1), slot)
    }

    /// True if `incarnation` owns `slot` in the newest layout.
    pub(crate) fn is_newest_owner(&self, slot: Slot, incarnation: Incarnation) -> bool {
        self.newest_owners(slot).any(|owner| owner == incarnation)
    }

    /// True if `incarnation` owns `slot` in any layout in force.
    #[must_use]
    pub fn is_owner(&self, slot: Slot, incarnation: Incarnation) -> bool {
        self.owns_all(incarnation) || self.slot_owners(slot).writers.contains(&incarnation)
    }

    /// True if `incarnation` owns `slot` in the oldest layout.
    #[must_use]
    pub fn is_oldest_layout_owner(&self, slot: Slot, incarnation: Incarnation) -> bool {
        self.oldest_layout_owners(slot).any(|owner| owner == incarnation)
    }

    /// True if `slot` has owners and all of them have been heard of.
    #[must_use]
    pub fn is_known(&self, slot: Slot) -> bool {
        let entry = self.slot_owners(slot);
        let heard = |owner: &Owner| owner.incarnation.is_some();
        !entry.writers.is_empty() && entry.layouts.iter().flatten().all(heard)
    }

    /// How many layouts are in force.
    pub(crate) fn layouts(&self, slot: Slot) -> usize {
        self.slot_owners(slot).layouts.len()
    }

    /// Number of owners of `slot` in the layout `age`, including absent ones.
    pub(crate) fn owner_count(&self, age: usize, slot: Slot) -> usize {
        self.slot_owners(slot).layouts.get(age).map_or(0, SmallVec::len)
    }

    /// True if `incarnation` owns `slot` in the layout `age`.
    pub(crate) fn is_owner_in(&self, age: usize, slot: Slot, incarnation: Incarnation) -> bool {
        self.owners_in(age, slot).any(|owner| owner == incarnation)
    }

    /// True if a layout in force began later than `epoch`.
    pub(crate) fn has_layout_after(&self, epoch: u64) -> bool {
        self.epochs.iter().any(|began| *began > epoch)
    }

    /// An epoch since which `incarnation` has owned `slot` without a break: the epoch of the oldest
    /// layout in force in which it is an owner. It may have owned the slot even longer.
    pub(crate) fn owned_since(&self, slot: Slot, incarnation: Incarnation) -> Option<u64> {
        let ages = self.epochs.iter().enumerate();
        ages.filter(|(age, _)| self.is_owner_in(*age, slot, incarnation))
            .map(|(_, epoch)| *epoch)
            .next()
    }

    /// True if `incarnation`, an owner under `before`, has owned `slot` ever since, in a layout
    /// that was in force then. A node that skips views may have missed that the owner gave up the
    /// slot and got it back.
    // Rule drop-after-handoff (V9).
    pub(crate) fn has_kept(&self, before: &Self, slot: Slot, incarnation: Incarnation) -> bool {
        let then = |age: usize, epoch: u64| {
            before.epochs.get(age) == Some(&epoch) && before.is_owner_in(age, slot, incarnation)
        };
        let mut now = self.epochs.iter().enumerate();
        now.any(|(age, epoch)| {
            self.is_owner_in(age, slot, incarnation)
                && (0..before.epochs.len()).any(|age| then(age, *epoch))
        })
    }

    fn slot_owners(&self, slot: Slot) -> &SlotOwners {
        &self.slots[usize::from(slot.number() - self.first_slot)]
    }

    /// True if the slot belongs to this shard.
    pub(crate) fn holds(&self, slot: Slot) -> bool {
        usize::from(slot.number().wrapping_sub(self.first_slot)) < self.slots.len()
    }

    /// The slots of this shard.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        let count = u16::try_from(self.slots.len()).unwrap_or(u16::MAX);
        (self.first_slot..self.first_slot + count).filter_map(Slot::new)
    }
}

impl SlotOwners {
    /// Slots with the same owners share them. In a small cluster there are few orders of the
    /// members, and these stay in the processor's cache.
    fn of_slots(slots: impl Iterator<Item = OwnersByLayout>) -> Arc<[Arc<Self>]> {
        let mut known = BTreeMap::new();
        let new = |layouts: &OwnersByLayout| Arc::new(Self::new(layouts.clone()));
        slots.map(|layouts| known.entry(layouts).or_insert_with_key(new).clone()).collect()
    }

    fn new(layouts: OwnersByLayout) -> Self {
        let mut writers = SmallVec::new();
        let mut oldest_count = 0;
        for (age, owners) in layouts.iter().enumerate() {
            for incarnation in
                owners.iter().filter(|owner| owner.present).filter_map(|owner| owner.incarnation)
            {
                if !writers.contains(&incarnation) {
                    writers.push(incarnation);
                }
            }
            if age == 0 {
                oldest_count = writers.len();
            }
        }
        Self {
            layouts: layouts.into_iter().map(SmallVec::from_iter).collect(),
            writers,
            oldest_count,
        }
    }
}

/// One layout, prepared for many slots.
struct Ranking<'a> {
    members: &'a [Member],
    /// Zone number of each member; empty if there is only one zone.
    zones: Vec<usize>,
    copies: usize,
}

impl<'a> Ranking<'a> {
    fn new(layout: &'a Layout) -> Self {
        let members = layout.members.as_slice();
        let copies = layout.owners_per_slot();
        let mut names: Vec<_> = members.iter().map(|member| &member.zone).collect();
        names.sort_unstable();
        names.dedup();
        let zone_of = |member: &Member| names.binary_search(&&member.zone).unwrap_or(0);
        let zones =
            if names.len() > 1 { members.iter().map(zone_of).collect() } else { Vec::new() };
        Self { members, zones, copies }
    }

    fn owners(&self, slot: u16, present: &[Incarnation]) -> Owners {
        let mut order = self.ranked(slot);
        if !self.zones.is_empty() {
            order = self.interleaved(&order);
        }
        order.truncate(self.copies);
        let owner = |index: usize| {
            let incarnation = self.members[index].incarnation;
            Owner {
                incarnation,
                present: incarnation.is_some_and(|incarnation| present.contains(&incarnation)),
            }
        };
        order.into_iter().map(owner).collect()
    }

    /// Indexes of the members that may own `slot`, most preferred first.
    fn ranked(&self, slot: u16) -> Order {
        let hash = |member: &Member| xxh3_64_with_seed(member.name.0.as_bytes(), u64::from(slot));
        let mut order: SmallVec<(u64, usize), 8> = self.members.iter().map(hash).zip(0..).collect();
        if self.zones.is_empty() && self.copies < order.len() {
            order.select_nth_unstable_by(self.copies, |a, b| b.cmp(a));
            order.truncate(self.copies);
        }
        order.sort_unstable_by(|a, b| b.cmp(a));
        order.into_iter().map(|(_, index)| index).collect()
    }

    /// Sorts the members in turns: the best of each zone first, then the second of each, and so on.
    /// So every prefix covers as many zones as possible.
    fn interleaved(&self, order: &[usize]) -> Order {
        let mut taken = vec![0_usize; self.zones.len()];
        let mut turns: Vec<(usize, usize)> = order
            .iter()
            .map(|&member| {
                let taken = &mut taken[self.zones[member]];
                *taken += 1;
                (*taken, member)
            })
            .collect();
        turns.sort_by_key(|(turn, _)| *turn);
        turns.into_iter().map(|(_, member)| member).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::fixtures::{self, agreed, member};
    use crate::membership::Zone;

    const SLOTS: u16 = 1_024;

    fn slots() -> impl Iterator<Item = Slot> {
        (0..SLOTS).filter_map(Slot::new)
    }

    /// One layout of these processes, assigned to `zones` zones in turn.
    fn view(incarnations: impl IntoIterator<Item = u64>, zones: u64, copies: u16) -> View {
        let incarnations: Vec<u64> = incarnations.into_iter().collect();
        let mut view = agreed(1, &[&incarnations]);
        for member in view.members.iter_mut().chain(&mut view.layouts[0].members) {
            member.zone = Zone::from(format!("z{}", member.start % zones).as_str());
        }
        view.layouts[0].copies = fixtures::copies(copies);
        view
    }

    fn owners(view: &View) -> Vec<Vec<u64>> {
        let placement = Placement::new(view, 0, SLOTS);
        slots()
            .map(|slot| placement.owners(slot).map(|incarnation| incarnation.0).collect())
            .collect()
    }

    /// Tests rule write-to-each-layout (V5): an updated placement equals one that is computed from
    /// scratch.
    #[test]
    fn an_updated_placement_equals_a_new_one() {
        let without = |view: &View, incarnation: u64| {
            let mut view = view.clone();
            view.members.retain(|member| member.start != incarnation);
            view
        };
        let (one, two) = (agreed(6, &[&[1, 2, 3]]), agreed(7, &[&[1, 2, 3], &[2, 3, 4]]));
        let later = View { layouts: two.layouts[1..].to_vec(), ..two.clone() };
        let mut other = one.clone();
        other.layouts[0].copies = fixtures::copies(2);
        let views = [without(&two, 2), without(&one, 1), one, two, later, other];
        for before in &views {
            for view in &views {
                let updated = Placement::new(before, 64, 64).for_view(before, view);
                let fresh = Placement::new(view, 64, 64);
                assert_eq!(format!("{updated:?}"), format!("{fresh:?}"), "{before:?}, {view:?}");
            }
        }
    }

    #[test]
    fn a_process_owns_all_only_if_it_owns_each_slot() {
        let owning_all = |view: &View| -> Vec<u64> {
            let placement = Placement::new(view, 0, SLOTS);
            (1..=5).filter(|it| placement.owns_all(Incarnation(*it))).collect()
        };
        assert_eq!(owning_all(&view(1..=3, 1, 0)), [1, 2, 3]);
        assert_eq!(owning_all(&view(1..=3, 1, 3)), [1, 2, 3]);
        assert!(owning_all(&view(1..=3, 1, 2)).is_empty());
        assert_eq!(owning_all(&agreed(7, &[&[1, 2], &[2, 4]])), [1, 2, 4], "in either layout");
    }

    /// Tests rule rendezvous-placement (O1).
    #[test]
    fn owners_for_fewer_copies_are_a_prefix_of_those_for_more() {
        for zones in [1, 2, 3] {
            let all = owners(&view(1..=7, zones, 0));
            for copies in 1..=7 {
                for (fewer, all) in owners(&view(1..=7, zones, copies)).iter().zip(&all) {
                    assert_eq!(fewer[..], all[..usize::from(copies)], "{copies} of {zones} zones");
                }
            }
            assert_eq!(
                owners(&view(1..=7, zones, 9)),
                all,
                "copies are capped at the member count"
            );
        }
    }

    /// Tests rule rendezvous-placement (O1): copies share a zone only if there are more copies than
    /// zones.
    #[test]
    fn copies_are_spread_over_the_zones() {
        for zones in 1..=5 {
            for copies in 1..=7_u16 {
                for owners in owners(&view(1..=7, zones, copies)) {
                    let held: BTreeSet<u64> =
                        owners.iter().map(|incarnation| incarnation % zones).collect();
                    assert_eq!(held.len(), usize::from(copies).min(zones as usize), "{owners:?}");
                }
            }
        }
    }

    /// Tests rule rendezvous-placement (O1): whichever member is removed, the next primary already
    /// holds the slot.
    #[test]
    fn the_next_primary_holds_the_slot_already() {
        for (zones, copies) in [(1, 2), (1, 3), (2, 2), (3, 2), (3, 3), (1, 0)] {
            let full = view(1..=6, zones, copies);
            let before = owners(&full);
            for gone in 1..=6 {
                let mut without = full.clone();
                without.members.retain(|member| member.incarnation != Some(Incarnation(gone)));
                let mut next =
                    view((1..=6).filter(|incarnation| *incarnation != gone), zones, copies);
                without.layouts.append(&mut next.layouts);
                let placement = Placement::new(&without, 0, SLOTS);
                for (slot, before) in slots().zip(&before) {
                    let acting = placement.owners(slot).next().expect("an owner").0;
                    let expected = before.iter().find(|incarnation| **incarnation != gone);
                    assert_eq!(Some(&acting), expected, "{gone} of {before:?}");
                    assert!(placement.is_oldest_layout_owner(slot, Incarnation(acting)));
                }
            }
        }
    }

    /// Tests rule rendezvous-placement (O1): no slot moves between members that stay.
    #[test]
    fn a_join_changes_only_the_slots_that_the_joiner_gains() {
        for copies in [1, 2, 3] {
            let (before, after) =
                (owners(&view(1..=5, 1, copies)), owners(&view(1..=6, 1, copies)));
            for (before, after) in before.iter().zip(&after) {
                let others: Vec<u64> =
                    after.iter().copied().filter(|incarnation| *incarnation != 6).collect();
                assert!(before.starts_with(&others), "{before:?} {after:?}");
                assert_eq!(before != after, after.contains(&6), "{before:?} {after:?}");
            }
        }
    }

    /// Tests rule rendezvous-placement (O1): a new member takes its share of the slots, and hardly
    /// more.
    #[test]
    fn a_join_moves_only_its_share() {
        for copies in [1, 2, 3_u16] {
            let mut moved = 0;
            for cluster in 0..100 {
                let joiner = 10 * cluster + 10;
                let owners = owners(&view(10 * cluster + 1..=joiner, 1, copies));
                moved += owners.iter().filter(|owners| owners.contains(&joiner)).count();
            }
            let share = moved as f64 / (100.0 * f64::from(SLOTS));
            let ideal = f64::from(copies) / 10.0;
            assert!((share / ideal - 1.0).abs() < 0.02, "{copies} copies: {share} of {ideal}");
        }
    }

    /// Tests rule rendezvous-placement (O1).
    #[test]
    fn primaries_are_spread() {
        for zones in [1, 2, 4] {
            let owners = owners(&view(1..=8, zones, 2));
            for incarnation in 1..=8 {
                let primary = owners.iter().filter(|owners| owners[0] == incarnation).count();
                assert!(
                    (90..=170).contains(&primary),
                    "{incarnation} is first in {primary} of 1024"
                );
            }
        }
    }

    /// Tests rule rendezvous-placement (O1): a new process of a member owns the same slots.
    #[test]
    fn a_restarted_member_gets_its_slots_back() {
        let mut view = view(1..=5, 1, 2);
        let before = owners(&view);
        let name = member(3).name;
        for member in view.members.iter_mut().chain(&mut view.layouts[0].members) {
            if member.name == name {
                member.incarnation = Some(Incarnation(77));
            }
        }
        let with_old_number = |owners: &Vec<u64>| -> Vec<u64> {
            owners
                .iter()
                .map(|incarnation| if *incarnation == 77 { 3 } else { *incarnation })
                .collect()
        };
        assert!(owners(&view).iter().map(with_old_number).eq(before));
    }

    /// Tests rule write-to-each-layout (V5): owners in any layout are owners, those in the oldest
    /// layout first.
    #[test]
    fn owners_come_from_all_layouts() {
        let mut view = agreed(7, &[&[1, 2], &[2, 3, 4]]);
        let slot = Slot::new(0).expect("a slot");
        let placement = Placement::new(&view, 0, 1);
        let oldest: BTreeSet<u64> =
            placement.oldest_layout_owners(slot).map(|incarnation| incarnation.0).collect();
        assert_eq!(oldest, BTreeSet::from([1, 2]));
        let all: Vec<Incarnation> = placement.owners(slot).collect();
        assert!(
            all[..2].iter().all(|incarnation| placement.is_oldest_layout_owner(slot, *incarnation)),
            "{all:?}"
        );
        assert_eq!(all.len(), 4, "no owner is listed twice");
        assert!(all[2..].iter().all(|incarnation| placement.is_owner_in(1, slot, *incarnation)));
        assert!(
            !placement.is_owner_in(1, slot, Incarnation(1))
                && placement.is_owner_in(1, slot, Incarnation(2))
        );

        view.members.retain(|member| member.incarnation != Some(Incarnation(1)));
        let placement = Placement::new(&view, 0, 1);
        assert_eq!(
            placement
                .oldest_layout_owners(slot)
                .map(|incarnation| incarnation.0)
                .collect::<Vec<_>>(),
            [2]
        );
        assert_eq!((placement.owner_count(0, slot), placement.owners_in(0, slot).count()), (2, 1));
        assert!(!placement.is_owner(slot, Incarnation(1)), "removed");
    }

    /// Tests rule report-lost-writes (K3): the owners are not known if a member has not been heard
    /// of, or if none is left.
    #[test]
    fn owners_are_known_when_each_has_been_heard_of() {
        let slot = Slot::new(0).expect("a slot");
        let mut view = View::fixed(["a".into(), "b".into()], Copies::All);
        view.started(&"a".into(), Incarnation(1));
        assert!(!Placement::new(&view, 0, 1).is_known(slot));
        view.started(&"b".into(), Incarnation(2));
        assert!(Placement::new(&view, 0, 1).is_known(slot));
        let mut deserted = agreed(7, &[&[1]]);
        deserted.members.clear();
        assert!(!Placement::new(&deserted, 0, 1).is_known(slot));
        assert_eq!(Placement::new(&deserted, 0, 1).owners(slot).count(), 0);
    }
}
