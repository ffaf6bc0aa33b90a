//! State machine of the membership log: turns commands into views.
//!
//! ```text
//! Join ─────► member ──► next layout ──► Synced from all its members ──► the only layout
//! Drain ────► leaving ─► next layout without it ──► … ──► Leave
//! Remove ───► its places in the layouts in force are empty ──► next layout without it
//! Resize ───► next layout with another number of copies
//! ```
//!
//! Nodes that apply the same commands in the same order have the same views. The log is Raft in
//! production and an abstract one in the simulator; neither knows about slots.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use session::{Incarnation, Slot};

use crate::limits::{ABSENT_MAX, LAYOUTS_MAX};
use crate::membership::{
    AbsentMember, CommandError, Copies, Layout, Member, MemberName, MembershipCommand, Placement,
    View,
};

/// State of the membership log. Its encoding is the snapshot of the log.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub struct MembershipState {
    view: View,
    /// Configured number of copies.
    wanted: Copies,
    /// Members that have reported that they are synced in the layout of this epoch.
    synced: BTreeSet<(u64, Incarnation)>,
    /// Number of slots: all, except in simulations that use fewer.
    slots: u16,
}

impl MembershipState {
    /// The state before the first command.
    #[must_use]
    pub fn new(slots: u16) -> Self {
        Self::of_view(View::default(), slots)
    }

    /// The state of a node that knows only this view. The view does not say which members are
    /// synced, so only owners in the oldest layout count as authoritative when members are lost
    /// next.
    #[must_use]
    pub fn of_view(view: View, slots: u16) -> Self {
        let wanted = view.layouts.last().map_or(Copies::All, |layout| layout.copies);
        Self { view, wanted, synced: BTreeSet::new(), slots }
    }

    /// The current view.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// Members that have not reported that they are synced in the next layout.
    pub fn unsynced(&self) -> impl Iterator<Item = Incarnation> + '_ {
        let next = self.view.next_layout().into_iter();
        let members =
            next.flat_map(|layout| layout.members.iter().map(|m| (layout.epoch, m.incarnation)));
        members
            .filter_map(|(epoch, incarnation)| Some((epoch, incarnation?)))
            .filter(|(epoch, incarnation)| {
                self.view.contains(*incarnation) && !self.synced.contains(&(*epoch, *incarnation))
            })
            .map(|(_, incarnation)| incarnation)
    }

    /// Applies the command with this log index. The view has changed if the result is `Ok`.
    ///
    /// # Errors
    /// [`CommandError`] says why nothing has changed.
    pub fn apply(&mut self, index: u64, command: &MembershipCommand) -> Result<(), CommandError> {
        if index <= self.view.epoch {
            return Err(CommandError::Stale);
        }
        let begun = self.view.generation > 0;
        match command {
            MembershipCommand::Begin { .. } if begun => return Err(CommandError::WrongPhase),
            MembershipCommand::Begin { generation: 0, .. } => return Err(CommandError::Stale),
            MembershipCommand::Begin { generation, copies, protocol } => {
                self.view.generation = *generation;
                self.view.protocol = *protocol;
                self.wanted = *copies;
            }
            _ if !begun => return Err(CommandError::WrongPhase),
            MembershipCommand::Join { name, address, zone, start, version } => {
                let name = name.clone();
                let address = address.clone();
                let zone = zone.clone();
                let member = Member {
                    name,
                    incarnation: Some(Incarnation(index)),
                    address,
                    zone,
                    start: *start,
                    leaving: false,
                    version: *version,
                };
                self.join(index, member)?;
            }
            MembershipCommand::Synced { incarnation, epoch } => {
                self.note_synced(*incarnation, *epoch)?;
            }
            MembershipCommand::Drain { incarnation } => self.drain(*incarnation)?,
            MembershipCommand::Remove { incarnation, accept_loss } => {
                let removed = self.absent_member(*incarnation);
                self.remove(index, *incarnation, *accept_loss)?;
                self.note_absent(removed);
            }
            MembershipCommand::Leave { incarnation } => self.remove(index, *incarnation, false)?,
            MembershipCommand::Resize { copies } if *copies == self.wanted => {
                return Err(CommandError::NoChange);
            }
            MembershipCommand::Resize { copies } => self.wanted = *copies,
            MembershipCommand::Recover { generation, survivors } => {
                self.recover(index, *generation, survivors)?;
            }
            MembershipCommand::SetProtocol { version } => self.set_protocol(*version)?,
            MembershipCommand::ExpireAbsent { incarnation } => self.expire_absent(*incarnation)?,
        }
        self.view.epoch = index;
        self.advance_transition(index);
        debug_assert!(
            self.view.layouts.last().is_none_or(|newest| {
                !self.has_gap(newest) || self.view.members.iter().all(|member| member.leaving)
            }),
            "the newest layout has no empty place while a member stays"
        );
        Ok(())
    }

    // Rule version-overlap (W2): every member supports the agreed version, also those that join
    // later.
    fn set_protocol(&mut self, version: u8) -> Result<(), CommandError> {
        match version.cmp(&self.view.protocol) {
            Ordering::Less => return Err(CommandError::Stale),
            Ordering::Equal => return Err(CommandError::NoChange),
            Ordering::Greater => {}
        }
        let behind = self.view.members.iter().filter(|member| member.version < version);
        let behind: Vec<MemberName> = behind.map(|member| member.name.clone()).collect();
        if !behind.is_empty() {
            return Err(CommandError::VersionUnsupported(behind));
        }
        self.view.protocol = version;
        Ok(())
    }

    fn join(&mut self, index: u64, joiner: Member) -> Result<(), CommandError> {
        if joiner.version < self.view.protocol {
            return Err(CommandError::VersionTooOld(self.view.protocol));
        }
        let before = self.view.members.iter().find(|member| member.name == joiner.name);
        if before.is_some_and(|member| member.start == joiner.start) {
            return Err(CommandError::NoChange);
        }
        let before = before.and_then(|member| member.incarnation);
        if before.is_none() && self.view.members.len() as u64 >= Incarnation::MEMBERS_MAX {
            return Err(CommandError::ClusterFull);
        }
        if let Some(before) = before {
            // The earlier process of this name has ended, or will learn that it is no longer a
            // member.
            self.forget(index, before);
        }
        // The absent process has returned, or another process has taken its name.
        self.view.absent.retain(|absent| absent.name != joiner.name);
        self.view.members.push(joiner);
        self.view.members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    fn note_synced(&mut self, incarnation: Incarnation, epoch: u64) -> Result<(), CommandError> {
        if !self.view.contains(incarnation) {
            return Err(CommandError::NotAMember);
        }
        let layout = self.view.layouts.iter().skip(1).find(|layout| layout.epoch == epoch);
        let is_in_layout =
            layout.is_some_and(|l| l.members.iter().any(|m| m.incarnation == Some(incarnation)));
        if is_in_layout && self.synced.insert((epoch, incarnation)) {
            Ok(())
        } else {
            Err(CommandError::NoChange)
        }
    }

    fn drain(&mut self, incarnation: Incarnation) -> Result<(), CommandError> {
        let member =
            self.view.members.iter_mut().find(|member| member.incarnation == Some(incarnation));
        let member = member.ok_or(CommandError::NotAMember)?;
        if std::mem::replace(&mut member.leaving, true) {
            Err(CommandError::NoChange)
        } else {
            Ok(())
        }
    }

    // Rule explicit-loss (V8): the last authoritative owner of a slot is not removed silently.
    fn remove(
        &mut self,
        index: u64,
        incarnation: Incarnation,
        accept_loss: bool,
    ) -> Result<(), CommandError> {
        if !self.view.contains(incarnation) {
            return Err(CommandError::NotAMember);
        }
        // Find all losses, including those from layouts that exceed the limit and are dropped.
        let mut after = self.clone();
        after.forget(index, incarnation);
        after.advance_transition(index);
        let lost = after.view.losses.iter().filter(|(_, epoch)| **epoch == index);
        let lost: Vec<Slot> = lost.map(|(slot, _)| *slot).collect();
        if !lost.is_empty() && !accept_loss {
            return Err(CommandError::WouldLoseData(lost));
        }
        self.forget(index, incarnation);
        Ok(())
    }

    fn recover(
        &mut self,
        index: u64,
        generation: u64,
        survivors: &BTreeSet<Incarnation>,
    ) -> Result<(), CommandError> {
        if generation <= self.view.generation {
            return Err(CommandError::Stale);
        }
        if survivors.is_empty()
            || !survivors.iter().all(|incarnation| self.view.contains(*incarnation))
        {
            return Err(CommandError::NotAMember);
        }
        let members = self.view.members.iter().filter_map(|member| member.incarnation);
        let others: Vec<Incarnation> =
            members.filter(|incarnation| !survivors.contains(incarnation)).collect();
        for other in others {
            let removed = self.absent_member(other);
            self.forget(index, other);
            self.note_absent(removed);
        }
        self.view.generation = generation;
        Ok(())
    }

    fn absent_member(&self, incarnation: Incarnation) -> Option<AbsentMember> {
        let member =
            self.view.members.iter().find(|member| member.incarnation == Some(incarnation))?;
        Some(AbsentMember { name: member.name.clone(), incarnation, start: member.start })
    }

    // Rule wait-for-absent (V13).
    fn note_absent(&mut self, removed: Option<AbsentMember>) {
        self.view.absent.extend(removed);
        let surplus = self.view.absent.len().saturating_sub(ABSENT_MAX);
        self.view.absent.drain(..surplus);
    }

    // Rule absent-entries-expire (V17).
    fn expire_absent(&mut self, incarnation: Incarnation) -> Result<(), CommandError> {
        let listed = self.view.absent.iter().position(|absent| absent.incarnation == incarnation);
        self.view.absent.remove(listed.ok_or(CommandError::NoChange)?);
        Ok(())
    }

    /// Removes a member, and notes the slots that lose their last authoritative owner.
    fn forget(&mut self, index: u64, incarnation: Incarnation) {
        for slot in self.losses_without(incarnation) {
            self.view.losses.insert(slot, index);
        }
        self.view.members.retain(|member| member.incarnation != Some(incarnation));
        self.synced.retain(|(_, synced)| *synced != incarnation);
    }

    /// Slots for which `incarnation` is the last authoritative member.
    fn losses_without(&self, incarnation: Incarnation) -> Vec<Slot> {
        let placement = Placement::new(&self.view, 0, self.slots);
        let last = |slot: &Slot| {
            let mut authoritative_members = self.authoritative_members(&placement, *slot);
            authoritative_members.next() == Some(incarnation)
                && authoritative_members.next().is_none()
        };
        placement.slots().filter(last).collect()
    }

    /// Members that have all data of a slot: its owners in the oldest layout, and those in a later
    /// one that have reported that they are synced. If there are none, earlier data is already
    /// lost. Then use the oldest layout that still has an owner: it has all later writes.
    fn authoritative_members<'a>(
        &'a self,
        placement: &'a Placement,
        slot: Slot,
    ) -> impl Iterator<Item = Incarnation> + 'a {
        let layouts = self.view.layouts.iter().enumerate().skip(1);
        let synced: BTreeSet<Incarnation> = layouts
            .flat_map(|(age, layout)| {
                let owners = placement.owners_in(age, slot);
                owners.filter(|owner| self.synced.contains(&(layout.epoch, *owner)))
            })
            .collect();
        let left = |age: &usize| placement.owners_in(*age, slot).next().is_some();
        let oldest = if synced.is_empty() { (0..self.view.layouts.len()).find(left) } else { None };
        placement.owners(slot).filter(move |owner| {
            placement.is_owner_in(oldest.unwrap_or(0), slot, *owner) || synced.contains(owner)
        })
    }

    /// Ends the transition once all members are synced, and starts another if the newest layout
    /// does not match the members.
    // Rules overlapping-layouts (V4), catch-up-before-switch (V7). Joins, drains and changes of the
    // number of copies wait for the end of the transition, so that there are usually at most two
    // layouts. Only the removal of a member starts a third, because slots of the newest layout
    // would lack an owner.
    fn advance_transition(&mut self, index: u64) {
        let under_way = self.view.layouts.len() > 1;
        let broken = self.view.layouts.last().is_some_and(|newest| self.has_gap(newest));
        if under_way && !broken {
            if self.unsynced().next().is_some() {
                return;
            }
            let newest = self.view.layouts.len() - 1;
            self.view.layouts.drain(..newest);
        }
        let staying = |member: &&Member| !member.leaving;
        let members: Vec<Member> = self.view.members.iter().filter(staying).cloned().collect();
        let fits = |layout: &Layout| layout.is_for(self.wanted, &members);
        if members.is_empty() || self.view.layouts.last().is_some_and(fits) {
            return;
        }
        if self.view.layouts.len() >= LAYOUTS_MAX {
            self.drop_middle_layouts(index);
        }
        self.view.layouts.push(Layout { epoch: index, copies: self.wanted, members });
        let in_force: BTreeSet<u64> = self.view.layouts.iter().map(|l| l.epoch).collect();
        self.synced.retain(|(epoch, _)| in_force.contains(epoch));
    }

    /// Drops the layouts between the oldest and the next one. Members that are synced only in these
    /// are no longer authoritative for their slots.
    fn drop_middle_layouts(&mut self, index: u64) {
        let covered_slots = |membership_state: &Self| {
            let placement = Placement::new(&membership_state.view, 0, membership_state.slots);
            let has_one = |slot: &Slot| {
                membership_state.authoritative_members(&placement, *slot).next().is_some()
            };
            placement.slots().filter(has_one).collect::<BTreeSet<Slot>>()
        };
        let before = covered_slots(self);
        self.view.layouts.drain(1..);
        let after = covered_slots(self);
        self.view.losses.extend(before.difference(&after).map(|slot| (*slot, index)));
    }

    /// True if a member of the layout has been removed.
    fn has_gap(&self, layout: &Layout) -> bool {
        let gone = |member: &Member| {
            member.incarnation.is_none_or(|incarnation| !self.view.contains(incarnation))
        };
        layout.members.iter().any(gone)
    }
}

#[cfg(test)]
mod tests;
