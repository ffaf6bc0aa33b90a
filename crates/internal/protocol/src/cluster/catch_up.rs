//! The slots for which this node has caught up and is therefore authoritative.

use std::collections::{BTreeMap, BTreeSet};

use session::{Incarnation, Slot, Time};

use crate::limits::SUSPECT_MS;
use crate::membership::{MemberName, Placement, View};

/// Catching up, under a fixed view and under an agreed one.
///
/// Under a fixed view, a new node catches up as a whole (rule S1): it compares with every member
/// that answers, and skips members that are silent for two seconds. It does not skip a member that
/// sends heartbeats but answers no comparison, because that may be the only one with some
/// acknowledged write (decision 011). Empty nodes that start together are synced at once: comparing
/// two empty stores is a comparison.
///
/// Under an agreed view, a node catches up layout by layout. Owners in the oldest layout are
/// authoritative from the start. An owner in a later layout must compare with every owner in an
/// earlier one, and each of these must have adopted the later layout before it lists its data. If
/// no owner in the oldest layout is left, only the other new owners may have caught up with it:
/// then the node must compare with all of them, after they know that the old owners are gone.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct CatchUp {
    started: Time,
    pending: BTreeSet<MemberName>,
    /// True once caught up under a fixed view.
    is_synced: bool,
    /// Per process, the latest epoch for which a complete comparison counts.
    compared: BTreeMap<Incarnation, u64>,
    first_slot: u16,
    /// Per slot, whether this node is authoritative. Derived from the view, the placement and the
    /// fields above.
    authoritative: Vec<bool>,
    /// Slots that this node has caught up with in the layout of this epoch. It gets every write to
    /// them while that layout is in force.
    caught_up: BTreeSet<(u64, Slot)>,
    /// Slots without an owner from the oldest layout, and the epoch in which this node learned
    /// that.
    orphaned: BTreeMap<Slot, u64>,
    /// Epochs of layouts in which this node has reported that it is synced.
    reported: BTreeSet<u64>,
}

impl CatchUp {
    /// The state of a new node. Under a fixed view, it must compare with `others`.
    pub(crate) fn new(
        started: Time,
        others: impl Iterator<Item = MemberName>,
        (first_slot, slots): (u16, u16),
    ) -> Self {
        Self {
            started,
            pending: others.collect(),
            first_slot,
            authoritative: vec![false; usize::from(slots)],
            ..Self::default()
        }
    }

    pub(crate) const fn started(&self) -> Time {
        self.started
    }

    /// True if this node owns the slot and has all acknowledged writes to it.
    pub(crate) fn is_authoritative_for(&self, slot: Slot) -> bool {
        let index = slot.number().checked_sub(self.first_slot).map(usize::from);
        index
            .and_then(|index| self.authoritative.get(index))
            .is_some_and(|authoritative| *authoritative)
    }

    /// True if this node is authoritative for any slot.
    pub(crate) fn is_authoritative_for_any(&self) -> bool {
        self.authoritative.contains(&true)
    }

    /// True if this node is synced in a layout in force other than the oldest.
    pub(crate) fn has_reported_sync(&self) -> bool {
        !self.reported.is_empty()
    }

    /// Number of members that this node must still compare with, under a fixed view.
    pub(crate) fn pending(&self) -> usize {
        if self.is_synced { 0 } else { self.pending.len() }
    }

    /// A comparison with this process is complete, and all its answers were from `epoch` or later.
    /// Returns false if this adds nothing.
    pub(crate) fn compared_with(
        &mut self,
        member: Option<&MemberName>,
        incarnation: Incarnation,
        epoch: u64,
    ) -> bool {
        let was_pending = member.is_some_and(|member| self.pending.remove(member));
        let before = self.compared.get(&incarnation).copied();
        let latest = before.map_or(epoch, |before| before.max(epoch));
        self.compared.insert(incarnation, latest);
        was_pending || before != Some(latest)
    }

    /// Forgets processes that are gone.
    pub(crate) fn retain(&mut self, present: impl Fn(Incarnation) -> bool) {
        self.compared.retain(|incarnation, _| present(*incarnation));
    }

    /// True if the node becomes synced under a fixed view now. `is_silent` tells which members do
    /// not answer.
    // Rule catch-up-on-start (S1).
    pub(crate) fn check_fixed_view_sync(
        &mut self,
        now: Time,
        is_silent: impl Fn(&MemberName) -> bool,
    ) -> bool {
        let waited = now.since(self.started) >= SUSPECT_MS;
        if self.is_synced || !self.pending.iter().all(|member| waited && is_silent(member)) {
            return false;
        }
        self.is_synced = true;
        true
    }

    /// Recomputes the slots for which `local` is authoritative.
    pub(crate) fn refresh(&mut self, view: &View, placement: &Placement, local: Incarnation) {
        self.note_catching_up(view, placement, local);
        let member = view.contains(local);
        for slot in placement.slots() {
            let authoritative = member
                && if view.is_fixed() {
                    self.is_synced && placement.is_owner(slot, local)
                } else {
                    placement.is_oldest_layout_owner(slot, local)
                        || view.layouts.iter().skip(1).any(|l| self.has_caught_up(slot, l.epoch))
                };
            let index = usize::from(slot.number() - self.first_slot);
            self.authoritative[index] = authoritative;
        }
    }

    /// Notes which slots have been caught up with in each layout but the oldest.
    // Rules sealed-comparison (V6), catch-up-before-switch (V7).
    fn note_catching_up(&mut self, view: &View, placement: &Placement, local: Incarnation) {
        if view.is_fixed() {
            return;
        }
        self.caught_up.retain(|(epoch, _)| view.layouts.iter().any(|l| l.epoch == *epoch));
        for slot in placement.slots() {
            if placement.oldest_layout_owners(slot).next().is_some() {
                self.orphaned.remove(&slot);
            } else {
                self.orphaned.entry(slot).or_insert(view.epoch);
            }
            for age in 1..view.layouts.len() {
                let caught_up = (view.layouts[age].epoch, slot);
                if !placement.is_owner_in(age, slot, local) || self.caught_up.contains(&caught_up) {
                    continue;
                }
                let (mut sources, epoch) = self.required_sources(view, placement, local, slot, age);
                if sources.all(|source| self.has_compared(source, epoch)) {
                    self.caught_up.insert(caught_up);
                }
            }
        }
    }

    /// The processes that an owner in the layout `age` must compare with, possibly repeated, and
    /// the earliest epoch that counts.
    fn required_sources<'a>(
        &self,
        view: &View,
        placement: &'a Placement,
        local: Incarnation,
        slot: Slot,
        age: usize,
    ) -> (impl Iterator<Item = Incarnation> + 'a, u64) {
        let layout_epoch = view.layouts[age].epoch;
        let (ages, epoch) = match self.orphaned.get(&slot) {
            Some(since) => (0..view.layouts.len(), layout_epoch.max(*since)),
            None => (0..age, layout_epoch),
        };
        let owners = ages.flat_map(move |age| placement.owners_in(age, slot));
        (owners.filter(move |owner| *owner != local), epoch)
    }

    /// True if there was a complete comparison with this process from `epoch` or later.
    fn has_compared(&self, incarnation: Incarnation, epoch: u64) -> bool {
        self.compared.get(&incarnation).is_some_and(|at| *at >= epoch)
    }

    fn has_caught_up(&self, slot: Slot, epoch: u64) -> bool {
        self.caught_up.contains(&(epoch, slot))
    }

    /// Epochs of layouts in which this node has become synced since the last call.
    // Rule catch-up-before-switch (V7).
    pub(crate) fn take_newly_synced_layouts(
        &mut self,
        view: &View,
        placement: &Placement,
        local: Incarnation,
    ) -> Vec<u64> {
        if view.is_fixed() {
            return Vec::new();
        }
        let mut newly_synced = Vec::new();
        for (age, layout) in view.layouts.iter().enumerate().skip(1) {
            let is_in_layout =
                layout.members.iter().any(|member| member.incarnation == Some(local));
            if !is_in_layout || self.reported.contains(&layout.epoch) {
                continue;
            }
            let mut owned =
                placement.slots().filter(|slot| placement.is_owner_in(age, *slot, local));
            if owned.all(|slot| {
                Self::has_same_owners(placement, slot, age)
                    || self.has_caught_up(slot, layout.epoch)
            }) {
                newly_synced.push(layout.epoch);
            }
        }
        self.reported.retain(|epoch| view.layouts.iter().any(|layout| layout.epoch == *epoch));
        self.reported.extend(newly_synced.iter().copied());
        newly_synced
    }

    /// True if the slot has the same owners in all layouts up to `age`, so that no data moves.
    fn has_same_owners(placement: &Placement, slot: Slot, age: usize) -> bool {
        (0..age)
            .all(|earlier| placement.owners_in(earlier, slot).eq(placement.owners_in(age, slot)))
    }

    /// The processes that this node must still compare with for a layout in force.
    pub(crate) fn sources(
        &self,
        view: &View,
        placement: &Placement,
        local: Incarnation,
    ) -> BTreeSet<Incarnation> {
        let mut sources = BTreeSet::new();
        if view.is_fixed() {
            return sources;
        }
        let orphaned = self.orphaned.values().copied().max().unwrap_or(0);
        let latest = view.layouts.last().map_or(0, |layout| layout.epoch.max(orphaned));
        let others = view
            .members
            .iter()
            .filter_map(|m| m.incarnation)
            .filter(|incarnation| *incarnation != local);
        let most = others.filter(|incarnation| !self.has_compared(*incarnation, latest)).count();
        for (age, layout) in view.layouts.iter().enumerate().skip(1) {
            if self.reported.contains(&layout.epoch) {
                continue;
            }
            let missing = |slot: &Slot| {
                placement.is_owner_in(age, *slot, local)
                    && !Self::has_same_owners(placement, *slot, age)
                    && !self.has_caught_up(*slot, layout.epoch)
            };
            for slot in placement.slots().filter(missing) {
                let (required_sources, epoch) =
                    self.required_sources(view, placement, local, slot, age);
                sources.extend(
                    required_sources.filter(|incarnation| !self.has_compared(*incarnation, epoch)),
                );
                if sources.len() == most {
                    // If every member owns every slot, the first slot names all of them.
                    return sources;
                }
            }
        }
        sources
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::agreed;

    fn starting(others: &[&str]) -> CatchUp {
        let others = others.iter().map(|name| (*name).into());
        CatchUp::new(Time(0), others, (0, 16))
    }

    /// Tests rule catch-up-on-start (S1).
    #[test]
    fn a_node_is_synced_after_comparing_with_all_reachable_members() {
        let mut catch_up = starting(&["b", "c"]);
        catch_up.compared_with(Some(&"b".into()), Incarnation(2), 1);
        assert!(
            !catch_up.check_fixed_view_sync(Time(5_000), |_| false),
            "c answers and is not compared yet"
        );
        assert!(!catch_up.check_fixed_view_sync(Time(1_999), |_| true), "c may still come up");
        assert!(catch_up.check_fixed_view_sync(Time(2_000), |_| true));
        assert!(!catch_up.check_fixed_view_sync(Time(2_001), |_| true), "it becomes synced once");
        assert!(starting(&[]).check_fixed_view_sync(Time(0), |_| false), "a single member");
    }

    /// Process `local` has joined a cluster with these layouts.
    fn joined(
        local: u64,
        epoch: u64,
        layouts: &[&[u64]],
    ) -> (CatchUp, View, Placement, Incarnation) {
        let view = agreed(epoch, layouts);
        let placement = Placement::new(&view, 0, 16);
        let mut catch_up = CatchUp::new(Time(0), std::iter::empty(), (0, 16));
        catch_up.refresh(&view, &placement, Incarnation(local));
        (catch_up, view, placement, Incarnation(local))
    }

    fn slot() -> Slot {
        Slot::new(3).expect("a slot")
    }

    /// Tests rule catch-up-before-switch (V7): an owner in the oldest layout is authoritative, a
    /// new owner is not.
    #[test]
    fn owners_in_the_oldest_layout_are_authoritative_at_once() {
        for (local, authoritative) in [(1, true), (2, true), (3, false), (9, false)] {
            let (catch_up, ..) = joined(local, 7, &[&[1, 2], &[2, 3]]);
            assert_eq!(catch_up.is_authoritative_for(slot()), authoritative, "{local}");
            assert_eq!(catch_up.is_authoritative_for_any(), authoritative, "{local}");
        }
    }

    /// Tests rules sealed-comparison (V6) and catch-up-before-switch (V7): which complete
    /// comparisons, from which epochs, make the new owner 3 in a layout of epoch 7 authoritative.
    #[test]
    fn a_new_owner_must_compare_with_all_sources_in_its_layout_epoch() {
        for (compared, gone, authoritative) in [
            (vec![], vec![], false),
            (vec![(1, 7)], vec![], false),
            (vec![(1, 7), (2, 6)], vec![], false),
            (vec![(1, 7), (2, 7)], vec![], true),
            (vec![(1, 9), (2, 8)], vec![], true),
            (vec![(1, 7), (4, 7)], vec![], false),
            (vec![(2, 9), (2, 6), (1, 7)], vec![], true),
            // One source is removed: the other has everything.
            (vec![(2, 7)], vec![1], true),
            (vec![(1, 7)], vec![1], false),
            // Both are removed. Process 4 may have caught up before, so a comparison with it counts
            // from the epoch in which it knows that.
            (vec![], vec![1, 2], false),
            (vec![(4, 7)], vec![1, 2], false),
            (vec![(4, 8)], vec![1, 2], true),
            // No other owner is left.
            (vec![], vec![1, 2, 4], true),
        ] {
            let (mut catch_up, view, _, local) = joined(3, 7, &[&[1, 2], &[3, 4]]);
            let mut view = View { epoch: 8, ..view };
            view.members.retain(|member| !gone.contains(&member.start));
            let placement = Placement::new(&view, 0, 16);
            catch_up.refresh(&view, &placement, local);
            for (incarnation, epoch) in &compared {
                catch_up.compared_with(None, Incarnation(*incarnation), *epoch);
            }
            catch_up.refresh(&view, &placement, local);
            assert_eq!(
                catch_up.is_authoritative_for(slot()),
                authoritative,
                "{compared:?} without {gone:?}"
            );
            let newly_synced = catch_up.take_newly_synced_layouts(&view, &placement, local);
            assert_eq!(newly_synced, if authoritative { vec![7] } else { vec![] });
            assert!(
                catch_up.take_newly_synced_layouts(&view, &placement, local).is_empty(),
                "it is reported once"
            );
            assert_eq!(catch_up.sources(&view, &placement, local).is_empty(), authoritative);
        }
    }

    /// Tests rule catch-up-before-switch (V7): a node that has caught up stays so while its layout
    /// is in force, even if other members leave.
    #[test]
    fn a_synced_owner_stays_synced() {
        let (mut catch_up, mut view, placement, local) = joined(3, 7, &[&[1], &[3, 4]]);
        catch_up.compared_with(None, Incarnation(1), 7);
        catch_up.refresh(&view, &placement, local);
        view.members.retain(|member| member.incarnation != Some(Incarnation(1)));
        view.epoch = 8;
        let placement = Placement::new(&view, 0, 16);
        catch_up.retain(|incarnation| view.contains(incarnation));
        catch_up.refresh(&view, &placement, local);
        assert!(catch_up.is_authoritative_for(slot()), "3 does not need to compare with 4");
    }

    /// Tests rule catch-up-before-switch (V7): with three layouts in force, owners in the middle
    /// one are sources too.
    #[test]
    fn every_earlier_layout_counts() {
        let (mut catch_up, view, placement, local) = joined(3, 7, &[&[1], &[2], &[3]]);
        assert_eq!(
            catch_up.sources(&view, &placement, local),
            BTreeSet::from([Incarnation(1), Incarnation(2)])
        );
        catch_up.compared_with(None, Incarnation(1), 7);
        catch_up.refresh(&view, &placement, local);
        assert!(!catch_up.is_authoritative_for(slot()));
        catch_up.compared_with(None, Incarnation(2), 7);
        catch_up.refresh(&view, &placement, local);
        assert!(catch_up.is_authoritative_for(slot()));
    }

    /// Tests rule catch-up-before-switch (V7): if the owners stay the same, no data has to move.
    #[test]
    fn a_layout_with_the_same_owners_is_inherited() {
        let (mut catch_up, view, placement, local) = joined(1, 7, &[&[1, 2], &[1, 2]]);
        assert!(catch_up.is_authoritative_for(slot()));
        assert!(catch_up.sources(&view, &placement, local).is_empty());
        assert_eq!(catch_up.take_newly_synced_layouts(&view, &placement, local), [7]);
        assert!(catch_up.has_reported_sync());
        let over = agreed(8, &[&[1, 2]]);
        let placement = Placement::new(&over, 0, 16);
        assert!(catch_up.take_newly_synced_layouts(&over, &placement, local).is_empty());
        assert!(!catch_up.has_reported_sync(), "the transition has ended");
    }

    /// Tests rule return-with-data (V11): a process that is not a member is not authoritative.
    #[test]
    fn a_removed_process_is_not_authoritative() {
        let (mut catch_up, mut view, placement, local) = joined(1, 7, &[&[1, 2]]);
        assert!(catch_up.is_authoritative_for(slot()));
        view.members.retain(|member| member.incarnation != Some(local));
        catch_up.refresh(&view, &placement, local);
        assert!(!catch_up.is_authoritative_for_any());
    }
}
