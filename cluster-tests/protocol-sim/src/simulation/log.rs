//! An abstract membership log: an ordered list of commands and the resulting views. Other modules
//! decide if and when a proposal reaches the log and a view reaches a host.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use protocol::wire::WIRE_VERSION;
use protocol::{
    CommandError, Copies, MemberName, MembershipCommand, MembershipState, Placement, View, Zone,
};
use session::{Incarnation, Slot};

/// A view from the log, and its placement.
#[derive(Debug)]
pub(crate) struct CommittedView {
    pub(crate) view: View,
    pub(crate) placement: Placement,
}

/// The commands and views of one run.
pub(crate) struct ViewLog {
    membership_state: MembershipState,
    slots: u16,
    pub(crate) index: u64,
    /// All views by generation and epoch.
    views: BTreeMap<(u64, u64), Rc<CommittedView>>,
    pub(crate) newest: Rc<CommittedView>,
    /// Number of current reasons why there is no leader.
    pub(crate) leaderless: u32,
    /// The owners that reported to be synced, by layout; independent of the membership state.
    synced: BTreeSet<(u64, Incarnation)>,
    /// The last epoch in which each slot had an authoritative owner.
    last_authoritative: Vec<u64>,
    /// True once the first member has joined.
    begun: bool,
}

impl ViewLog {
    pub(crate) fn new(slots: u16) -> Self {
        let membership_state = MembershipState::new(slots);
        let newest = Rc::new(CommittedView {
            view: membership_state.view().clone(),
            placement: Placement::new(membership_state.view(), 0, slots),
        });
        Self {
            membership_state,
            slots,
            index: 0,
            views: BTreeMap::new(),
            newest,
            leaderless: 0,
            synced: BTreeSet::new(),
            last_authoritative: vec![0; usize::from(slots)],
            begun: false,
        }
    }

    /// Appends a command, after `gap` entries that do not concern membership.
    pub(crate) fn decide(
        &mut self,
        gap: u64,
        command: &MembershipCommand,
    ) -> Result<Rc<CommittedView>, CommandError> {
        self.index += 1 + gap;
        self.membership_state.apply(self.index, command)?;
        if let MembershipCommand::Synced { incarnation, epoch } = command {
            self.synced.insert((*epoch, *incarnation));
        }
        let view = self.membership_state.view().clone();
        // Most commands do not change the owners, so the placement stays the same.
        let same = self.newest.view.layouts == view.layouts
            && self
                .newest
                .view
                .members
                .iter()
                .map(|m| m.incarnation)
                .eq(view.members.iter().map(|m| m.incarnation));
        let placement = match same {
            true => self.newest.placement.clone(),
            false => Placement::new(&view, 0, self.slots),
        };
        let agreed = Rc::new(CommittedView { view, placement });
        let number = (agreed.view.generation, agreed.view.epoch);
        self.views.insert(number, Rc::clone(&agreed));
        self.newest = Rc::clone(&agreed);
        Ok(agreed)
    }

    /// Finds a view by generation and epoch.
    pub(crate) fn view(&self, generation: u64, epoch: u64) -> Option<&Rc<CommittedView>> {
        self.views.get(&(generation, epoch))
    }

    /// One of the latest views; 0 is the newest.
    pub(crate) fn earlier(&self, back: usize) -> Rc<CommittedView> {
        self.views.values().rev().nth(back).map_or_else(|| Rc::clone(&self.newest), Rc::clone)
    }

    /// The owners that have not reported to be synced in the layout that begins.
    pub(crate) fn unsynced(&self) -> Vec<Incarnation> {
        self.membership_state.unsynced().collect()
    }

    /// V8: finds a slot that has lost all authoritative owners without a recorded loss. Must be
    /// called once after every command.
    pub(crate) fn unnoticed_loss(&mut self) -> Option<Slot> {
        let agreed = Rc::clone(&self.newest);
        let view = &agreed.view;
        if view.layouts.is_empty() {
            return None;
        }
        self.begun |= !view.members.is_empty();
        let mut unnoticed = None;
        for slot in (0..self.slots).filter_map(Slot::new) {
            let owners = |age: usize| agreed.placement.owners_in(age, slot);
            let later = view.layouts.iter().enumerate().skip(1);
            let last_authoritative = owners(0).next().is_some()
                || later.into_iter().any(|(age, layout)| {
                    owners(age).any(|owner| self.synced.contains(&(layout.epoch, owner)))
                });
            let last = &mut self.last_authoritative[usize::from(slot.number())];
            if last_authoritative {
                *last = view.epoch;
            } else if view.losses.get(&slot).is_none_or(|at| *at <= *last) {
                unnoticed = Some(slot);
            }
        }
        unnoticed.filter(|_| self.begun)
    }
}

/// The command that founds a cluster.
pub(crate) const fn begin(copies: Copies) -> MembershipCommand {
    MembershipCommand::Begin { generation: 1, copies, protocol: WIRE_VERSION }
}

/// The command with which a process joins.
pub(crate) fn join(name: MemberName, zone: Zone, start: u64) -> MembershipCommand {
    MembershipCommand::Join { name, address: "".into(), zone, start, version: WIRE_VERSION }
}
