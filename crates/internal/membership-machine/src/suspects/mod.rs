//! Decides which members the leader removes, from the members' reports about nodes that do not
//! answer. Failure detection itself is in `protocol`, the proposal in `leader`.
//!
//! ```text
//! reports, two a second ──► confirmed ────► for `settle_ms` without a break ──► due ──► removed
//!                              │                                                 │
//!                              └── a majority: blocked ◄── `window_ms` limit ────┘
//! ```
//!
//! A leader that cannot reach half of the members may be on the smaller side of a partition, so it
//! removes none of them; it recovers the cluster instead if that lasts. Every voter sees every
//! view, so that the next leader knows recent removals and flapping members.

mod quarantine;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use protocol::{Member, MemberName, View, Zone};
use session::Incarnation;

use quarantine::Quarantine;

/// When members are removed and when they may return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovalPolicy {
    /// A member is removed after it was confirmed failed for this long without interruption, in
    /// milliseconds. Members that fail together are noticed up to one heartbeat apart; this leaves
    /// time to see all of them before the first removal.
    pub settle_ms: u64,
    /// How long a report is valid, in milliseconds. Capped at
    /// `settle_ms`, so that no single report causes a removal.
    pub report_ms_max: u64,
    /// After a partition of half of the members, the leader removes no member for this long, in
    /// milliseconds: the connections recover one by one, up to a back-off apart.
    pub heal_ms: u64,
    /// A new generation removes no member for this long, in milliseconds: its members move to it one
    /// by one.
    pub generation_grace_ms: u64,
    /// Within this window, in milliseconds, only a minority is removed.
    pub window_ms: u64,
    /// Quarantine after the second removal, in milliseconds. It doubles with each further removal.
    pub quarantine_ms_min: u64,
    /// Longest quarantine, in milliseconds: short enough that an operator who repaired a node sees
    /// it return.
    pub quarantine_ms_max: u64,
    /// Earlier removals are forgotten this long after a quarantine, in milliseconds.
    pub forget_ms: u64,
    /// A process that was a member for less than this, in milliseconds, and was replaced by another
    /// one of its name counts as crashed at start.
    pub life_ms_min: u64,
}

impl Default for RemovalPolicy {
    fn default() -> Self {
        Self {
            settle_ms: 2_000,
            report_ms_max: 2_000,
            heal_ms: 6_000,
            generation_grace_ms: 10_000,
            window_ms: 30_000,
            quarantine_ms_min: 10_000,
            quarantine_ms_max: 600_000,
            forget_ms: 600_000,
            life_ms_min: 30_000,
        }
    }
}

/// A member in the latest view.
#[derive(Clone, Debug)]
struct TrackedMember {
    name: MemberName,
    zone: Zone,
    leaving: bool,
    /// When it first appeared in a view, in milliseconds; `None` if it was in the very first view.
    since_ms: Option<u64>,
}

/// The members that one member suspects.
#[derive(Clone, Debug)]
struct SuspicionReport {
    at_ms: u64,
    suspects: BTreeSet<Incarnation>,
}

/// Members that were removed together.
#[derive(Clone, Debug)]
struct RemovalBatch {
    at_ms: u64,
    /// Number of members before.
    members: usize,
    gone: BTreeSet<Incarnation>,
}

/// Tracks suspicion reports and recent removals, and decides what to remove. A clock that goes back
/// counts as standing still.
///
/// Memory: one list of members for each member, and the names of flapping nodes, at most
/// [`Incarnation::MEMBERS_MAX`] of each.
// Rules remove-confirmed-failures (D5), flapping-quarantine (D6).
#[derive(Clone, Debug, Default)]
pub struct SuspectTracker {
    policy: RemovalPolicy,
    now_ms: u64,
    /// Generation and epoch of the latest view.
    view_version: Option<(u64, u64)>,
    members: BTreeMap<Incarnation, TrackedMember>,
    /// Only members are in here, as reporters and as suspects.
    reports: BTreeMap<Incarnation, SuspicionReport>,
    term: u64,
    last_decision_ms: u64,
    /// Since when each member is confirmed failed without interruption. Cleared when a term begins.
    confirmed_failed: BTreeMap<Incarnation, u64>,
    /// When at least half of the members last appeared to have failed.
    split_ms: Option<u64>,
    /// The end of `generation_grace_ms`.
    grace_until_ms: u64,
    /// Removals within the window, oldest first; none is empty.
    recent_removals: VecDeque<RemovalBatch>,
    quarantine: Quarantine,
}

impl SuspectTracker {
    /// Creates an empty tracker.
    #[must_use]
    pub fn new(policy: RemovalPolicy) -> Self {
        Self { policy, ..Self::default() }
    }

    /// Handles a new view, also while this voter does not lead.
    pub fn handle_view(&mut self, view: &View, now_ms: u64) {
        let now_ms = self.advance_clock(now_ms);
        if self.view_version.is_some_and(|known| (view.generation, view.epoch) <= known) {
            return;
        }
        let is_same_generation =
            self.view_version.is_some_and(|(generation, _)| generation == view.generation);
        if !is_same_generation && self.view_version.is_some() {
            self.grace_until_ms = now_ms + self.policy.generation_grace_ms;
        }
        let new = is_same_generation.then_some(now_ms);
        let record = |member: &Member| {
            let incarnation = member.incarnation?;
            let since_ms = self.members.get(&incarnation).map_or(new, |record| record.since_ms);
            let name = member.name.clone();
            let zone = member.zone.clone();
            Some((incarnation, TrackedMember { name, zone, leaving: member.leaving, since_ms }))
        };
        let members: BTreeMap<Incarnation, TrackedMember> =
            view.members.iter().filter_map(record).collect();
        let before = std::mem::replace(&mut self.members, members);
        self.view_version = Some((view.generation, view.epoch));
        if is_same_generation {
            self.note_departures(&before, now_ms);
        } else {
            // The cluster was recovered or merged: earlier removals do not matter any more.
            self.quarantine = Quarantine::default();
            self.recent_removals.clear();
            self.confirmed_failed.clear();
            self.split_ms = None;
        }
        let is_member = |incarnation: &Incarnation| self.members.contains_key(incarnation);
        self.reports.retain(|reporter, _| is_member(reporter));
        self.reports.values_mut().for_each(|report| report.suspects.retain(is_member));
        self.confirmed_failed.retain(|incarnation, _| is_member(incarnation));
    }

    /// Replaces the list of members that `reporter` suspects. The leader reports its own list in
    /// the same way before each [`Self::decide`]. The caller has authenticated the reporter.
    pub fn handle_report(
        &mut self,
        reporter: Incarnation,
        mut suspects: BTreeSet<Incarnation>,
        now_ms: u64,
    ) {
        let at_ms = self.advance_clock(now_ms);
        if self.members.contains_key(&reporter) {
            suspects.retain(|incarnation| self.members.contains_key(incarnation));
            self.reports.insert(reporter, SuspicionReport { at_ms, suspects });
        }
    }

    /// Returns the members to remove now. Only the leader calls this, a few times a second. `term`
    /// is the Raft term. A member is returned again while it is still in the view and confirmed
    /// failed, so that a lost proposal is repeated.
    pub fn decide(
        &mut self,
        view: &View,
        leader: Incarnation,
        term: u64,
        now_ms: u64,
    ) -> Vec<Incarnation> {
        self.handle_view(view, now_ms);
        let now_ms = self.advance_clock(now_ms);
        if self.term != term {
            // Other members repeat their reports.
            self.term = term;
            self.reports.retain(|reporter, _| *reporter == leader);
            self.confirmed_failed.clear();
        }
        let report_ms_max = self.policy.report_ms_max.min(self.policy.settle_ms);
        if now_ms - self.last_decision_ms >= report_ms_max.max(1) {
            // Too long since the last call: the time in between is unknown.
            self.confirmed_failed.clear();
        }
        self.last_decision_ms = now_ms;
        self.reports.retain(|_, report| now_ms - report.at_ms < report_ms_max);
        self.recent_removals.retain(|batch| now_ms - batch.at_ms < self.policy.window_ms);
        let confirmed_failed = self.find_confirmed_failed(leader);
        self.confirmed_failed.retain(|incarnation, _| confirmed_failed.contains(incarnation));
        for incarnation in &confirmed_failed {
            self.confirmed_failed.entry(*incarnation).or_insert(now_ms);
        }
        let removed = self.remove_due(now_ms);
        debug_assert!(!removed.contains(&leader), "a leader never removes itself");
        removed
    }

    /// How long the leader has been unable to remove one of the members that it suspects itself, in
    /// milliseconds, as of the last [`Self::decide`]. A recovery would keep all others.
    #[must_use]
    pub fn blocked_ms(&self, suspected: &BTreeSet<Incarnation>) -> u64 {
        let since_ms = suspected.iter().filter_map(|it| self.confirmed_failed.get(it)).min();
        since_ms.map_or(0, |since| self.now_ms.saturating_sub(self.grace_until_ms.max(*since)))
    }

    /// Members that any member suspects. The leader checks them itself, because not every node
    /// watches all others.
    #[must_use]
    pub fn reported_suspects(&self) -> BTreeSet<Incarnation> {
        self.reports.values().flat_map(|report| &report.suspects).copied().collect()
    }

    /// How long this node must wait before it may join, in milliseconds; `None` if it may join now.
    #[must_use]
    pub fn wait_to_join(&self, name: &MemberName, now_ms: u64) -> Option<u64> {
        self.quarantine.wait_ms(name, now_ms.max(self.now_ms))
    }

    fn advance_clock(&mut self, now_ms: u64) -> u64 {
        self.now_ms = self.now_ms.max(now_ms);
        self.now_ms
    }

    /// Members missing from the new view left, were replaced by a new process of the same name, or
    /// were removed. All removals count, no matter who made them.
    fn note_departures(&mut self, before: &BTreeMap<Incarnation, TrackedMember>, now_ms: u64) {
        let names: BTreeSet<&MemberName> =
            self.members.values().map(|record| &record.name).collect();
        let mut removed = BTreeSet::new();
        for (incarnation, record) in before {
            if self.members.contains_key(incarnation) {
                continue;
            }
            if record.leaving {
                // Its next process must not wait for removals that a cut has caused earlier.
                self.quarantine.forget(&record.name);
                continue;
            }
            let lived_ms = record.since_ms.map_or(u64::MAX, |since_ms| now_ms - since_ms);
            let is_replaced = names.contains(&record.name);
            if !is_replaced && !self.is_counted(*incarnation) {
                removed.insert(*incarnation);
            }
            if !is_replaced || lived_ms < self.policy.life_ms_min {
                self.quarantine.note(&record.name, &self.policy, now_ms);
            }
        }
        if !removed.is_empty() {
            self.record_removals(before.len(), removed, now_ms);
        }
    }

    fn is_counted(&self, incarnation: Incarnation) -> bool {
        self.recent_removals.iter().any(|batch| batch.gone.contains(&incarnation))
    }

    fn record_removals(&mut self, members: usize, gone: BTreeSet<Incarnation>, at_ms: u64) {
        self.recent_removals.push_back(RemovalBatch { at_ms, members, gone });
    }

    /// The members confirmed failed now. Reports of a failed member are ignored: of two members, or
    /// two groups, that suspect each other, only one is removed.
    fn find_confirmed_failed(&self, leader: Incarnation) -> BTreeSet<Incarnation> {
        let empty = BTreeSet::new();
        let suspects_of = |incarnation: Incarnation| {
            self.reports.get(&incarnation).map_or(&empty, |report| &report.suspects)
        };
        let mut confirmed_failed: BTreeSet<Incarnation> = suspects_of(leader)
            .iter()
            .copied()
            .filter(|incarnation| *incarnation != leader)
            .collect();
        let suspected = self.reports.values().flat_map(|report| &report.suspects).copied();
        let suspected: BTreeSet<Incarnation> =
            suspected.filter(|incarnation| *incarnation != leader).collect();
        loop {
            let reporters = |suspect: Incarnation| -> BTreeSet<Incarnation> {
                let accuses = |reporter: &Incarnation| {
                    *reporter != suspect && suspects_of(*reporter).contains(&suspect)
                };
                let trusted = self
                    .reports
                    .keys()
                    .copied()
                    .filter(|reporter| !confirmed_failed.contains(reporter));
                trusted.filter(accuses).collect()
            };
            let is_confirmed_failed = |suspect: Incarnation, reporters: &BTreeSet<Incarnation>| {
                let is_mutual = !suspects_of(suspect).is_disjoint(reporters);
                is_mutual || (reporters.len() >= 2 && self.are_independent(reporters, suspect))
            };
            let left = suspected
                .difference(&confirmed_failed)
                .map(|incarnation| (*incarnation, reporters(*incarnation)));
            let most_suspected = left
                .filter(|(incarnation, reporters)| is_confirmed_failed(*incarnation, reporters))
                .max_by_key(|(incarnation, reporters)| (reporters.len(), *incarnation));
            match most_suspected {
                Some((most_suspected, _)) => confirmed_failed.insert(most_suspected),
                None => return confirmed_failed,
            };
        }
    }

    /// Returns true if the reporters are in several zones, or if there is only one zone.
    fn are_independent(&self, reporters: &BTreeSet<Incarnation>, suspect: Incarnation) -> bool {
        let zones = |members: &mut dyn Iterator<Item = (&Incarnation, &TrackedMember)>| {
            members.map(|(_, record)| record.zone.clone()).collect::<BTreeSet<Zone>>().len()
        };
        let reporters = zones(
            &mut self.members.iter().filter(|(incarnation, _)| reporters.contains(incarnation)),
        );
        let others =
            zones(&mut self.members.iter().filter(|(incarnation, _)| **incarnation != suspect));
        reporters > 1 || others < 2
    }

    fn remove_due(&mut self, now_ms: u64) -> Vec<Incarnation> {
        let settle_ms = self.policy.settle_ms;
        let due =
            self.confirmed_failed.iter().filter(|(_, since_ms)| now_ms - **since_ms >= settle_ms);
        let due = due.map(|(incarnation, since_ms)| {
            (!self.is_counted(*incarnation), *since_ms, *incarnation)
        });
        // Members returned before come first: their removal may already be proposed.
        let due: Vec<Incarnation> =
            due.collect::<BTreeSet<_>>().into_iter().map(|(.., incarnation)| incarnation).collect();
        for batch in &mut self.recent_removals {
            batch.gone.retain(|incarnation| !due.contains(incarnation));
        }
        self.recent_removals.retain(|batch| !batch.gone.is_empty());
        // Count all failed members, not only those that are due: in a partition they fall silent
        // one after another.
        let is_split = self.confirmed_failed.len() > minority(self.members.len());
        if is_split {
            self.split_ms = Some(now_ms);
        }
        let is_healing = self.split_ms.is_some_and(|at_ms| now_ms - at_ms < self.policy.heal_ms);
        let is_new = now_ms < self.grace_until_ms;
        let may_remove = if is_split || is_healing || is_new { 0 } else { self.removal_budget() };
        let removed = &due[..due.len().min(may_remove)];
        if !removed.is_empty() {
            self.record_removals(self.members.len(), removed.iter().copied().collect(), now_ms);
        }
        removed.to_vec()
    }

    /// How many more members may be removed: in every window, only a minority of the members at its
    /// start.
    fn removal_budget(&self) -> usize {
        let mut gone = 0;
        let mut removal_budget = usize::MAX;
        for batch in self.recent_removals.iter().rev() {
            gone += batch.gone.len();
            removal_budget = removal_budget.min(minority(batch.members).saturating_sub(gone));
        }
        removal_budget.min(minority(self.members.len()))
    }
}

/// Largest minority of this many members. With two members it is one: there is no third member to
/// ask.
const fn minority(members: usize) -> usize {
    match members {
        2 => 1,
        _ => members.saturating_sub(1) / 2,
    }
}

#[cfg(test)]
mod tests;
