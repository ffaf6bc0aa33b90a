//! Members that do not answer, as this node and its peers see it, and which of them to remove.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use membership::suspects::{RemovalPolicy, SuspectTracker};
use protocol::View;
use session::Incarnation;
use tokio::time::Instant;

/// A new member is not suspected for this long: the connection with it has yet to be made.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct SuspectedMembers {
    /// Combines the reports of all members.
    pub(super) reports: SuspectTracker,
    /// For each member that has not answered yet, since when it is known; `None` for the others.
    unanswered: BTreeMap<Incarnation, Option<Instant>>,
    /// Members that this node suspects.
    suspected: BTreeSet<Incarnation>,
    /// Members whose removal loses sessions. An operator is told, and they are removed anyway.
    accepted_losses: BTreeSet<Incarnation>,
}

impl Default for SuspectedMembers {
    fn default() -> Self {
        Self {
            reports: SuspectTracker::new(RemovalPolicy::default()),
            unanswered: BTreeMap::new(),
            suspected: BTreeSet::new(),
            accepted_losses: BTreeSet::new(),
        }
    }
}

impl SuspectedMembers {
    pub(super) const fn get(&self) -> &BTreeSet<Incarnation> {
        &self.suspected
    }

    pub(super) fn handle_view(&mut self, view: &View, now_ms: u64) {
        self.reports.handle_view(view, now_ms);
    }

    /// Suspects the unreachable members, except new ones.
    pub(super) fn update(
        &mut self,
        view: Option<&View>,
        unreachable: BTreeSet<Incarnation>,
        now: Instant,
    ) {
        let members = view.into_iter().flat_map(|view| &view.members);
        let since = |member| {
            let since = self.unanswered.get(&member).copied().unwrap_or(Some(now));
            (member, since.filter(|_| unreachable.contains(&member)))
        };
        self.unanswered = members.filter_map(|member| member.incarnation).map(since).collect();
        let is_new = |member: &Incarnation| {
            let since = self.unanswered.get(member).copied().flatten();
            since.is_some_and(|since| now.duration_since(since) < FIRST_ANSWER_TIMEOUT)
        };
        self.suspected = unreachable.into_iter().filter(|member| !is_new(member)).collect();
    }

    /// The members that the leader removes now, each with whether a loss of sessions is accepted.
    pub(super) fn decide_removals(
        &mut self,
        view: &View,
        own: Incarnation,
        term: u64,
        now_ms: u64,
    ) -> Vec<(Incarnation, bool)> {
        self.reports.handle_report(own, self.suspected.clone(), now_ms);
        self.accepted_losses.retain(|incarnation| view.contains(*incarnation));
        let removed = self.reports.decide(view, own, term, now_ms);
        removed.into_iter().map(|it| (it, self.accepted_losses.contains(&it))).collect()
    }

    pub(super) fn accept_loss(&mut self, incarnation: Incarnation) {
        self.accepted_losses.insert(incarnation);
    }
}
