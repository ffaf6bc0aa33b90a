//! Commits that this node forwards to another owner, and those that others forward to it.

use session::{Incarnation, Time};

use super::Node;
use crate::commit::{
    ForwardState, Requester, ends_without_copy, is_guarded, may_begin, next_coordinator,
};
use crate::event::{CommitOutcome, CommitReceipt, Ticket};
use crate::limits::{
    EARLY_ANSWER_MS, EDITS_MAX, FORWARD_HOLD_MS, FORWARD_RETRY_MS, GROUP_WRITES_MAX, REQUEST_MS_MAX,
};
use crate::liveness::ClockState;
use crate::message::{Commit, GroupedWrite, Lane, Lifecycle, Message};
use crate::numbers::Number;
use crate::read::PendingRead;
use crate::unavailable::UnavailableReason;
use crate::users::is_repeatable;
use crate::violation::Violation;

impl Node {
    /// The owners that have a forwarded commit and have stopped answering, once for each commit.
    // Rule ended-executor (F4).
    pub(super) fn silent_coordinators(&self, now: Time) -> impl Iterator<Item = Incarnation> + '_ {
        self.forwarded_commits.targets().filter_map(move |(target, sent)| {
            let since = self.cluster.last_received(target).map_or(sent, |last| last.max(sent));
            (now.since(since) >= self.outbox.peer(target)?.stalled_ms()).then_some(target)
        })
    }

    /// The process of `peer` has certainly ended, so it can tell neither the outcome of its commits
    /// nor its writes.
    // Rule ended-executor (F4).
    pub fn handle_ended(&mut self, peer: Incarnation, now: Time) {
        self.forwarded_commits.take_back_logouts(|target| target == peer, now);
        let answers = self.forwarded_commits.give_up(|outgoing| outgoing.target == Some(peer));
        self.events.extend(answers);
        self.cluster.note_ended(peer);
    }

    /// Has another owner execute the commit.
    pub(super) fn forward(&mut self, ticket: Ticket, commit: Commit, deadline: Time, now: Time) {
        let is_list = commit.lifecycle == Lifecycle::List;
        match self.forwarded_commits.add(ticket, commit, deadline, now) {
            Some(number) => {
                self.counters.forwarded += 1;
                self.retry_budget.earn();
                if let Some(outgoing) = self.forwarded_commits.get_mut(number).filter(|_| is_list) {
                    outgoing.avoid(self.cluster.local, now);
                }
                self.advance_forward(number, now);
            }
            None => self.refuse(Requester::Local(ticket), UnavailableReason::Overloaded),
        }
    }

    pub(super) fn tick_forwarded_commits(&mut self, now: Time) {
        self.forwarded_commits.handle_tick(now);
        if self.cluster.is_member() {
            self.forwarded_commits.take_back_logouts(|it| !self.cluster.is_reachable(it), now);
        }
        for number in self.forwarded_commits.numbers() {
            self.advance_forward(number, now);
        }
    }

    /// Sends the edits to an owner, or again to the same owner, or gives up.
    // Rule execute-once (F1).
    fn advance_forward(&mut self, number: u64, now: Time) {
        let Some(outgoing) = self.forwarded_commits.get(number) else {
            return;
        };
        let deadline = outgoing.deadline;
        if deadline <= now {
            return self.finish_forward(number, outgoing.failure());
        }
        // Rule requests-outlast-removal (V15): it goes on after the next join.
        if !self.cluster.is_member() {
            return;
        }
        if let Some(target) = outgoing.target {
            if !self.cluster.is_reachable(target) && outgoing.commit.edits.iter().any(is_repeatable)
            {
                // Rule refresh-outlasts-owner (F5).
                self.finish_forward(number, CommitOutcome::Unknown);
            } else if !self.cluster.view.contains(target) {
                if !self.forwarded_commits.may_return(target) {
                    self.finish_forward(number, CommitOutcome::Unknown);
                }
            } else if outgoing.is_late(now)
                && self.lanes.confirm_loss(target, Lane::Live, outgoing.sent)
                && self.retry_budget.spend(now)
            {
                self.counters.forwards_repeated += 1;
                self.send_forward(number, target, now);
            }
            return;
        }
        if outgoing.is_too_late(now) {
            let reason = match self.cluster.awaits_silent_owner(outgoing.commit.key) {
                true => UnavailableReason::SilentMember,
                false => UnavailableReason::NoCoordinator,
            };
            return self.refuse_forward(number, reason);
        }
        if self.is_creation_refused_everywhere(&outgoing.commit, now) {
            return self.refuse_forward(number, UnavailableReason::SkewedTimestamps);
        }
        match next_coordinator(&self.cluster, &self.options, &self.outbox, outgoing, now) {
            Some(next) if next == self.cluster.local => {
                if let Some(outgoing) = self.forwarded_commits.remove(number) {
                    let requester = Requester::Local(outgoing.ticket);
                    self.execute(requester, outgoing.commit, deadline, now);
                }
            }
            // Rule version-overlap (W2).
            Some(next)
                if matches!(outgoing.commit.lifecycle, Lifecycle::Group(_))
                    && self.has_older_wire(next) =>
            {
                self.refuse_forward(number, UnavailableReason::NoCoordinator);
            }
            Some(next) => {
                if let Some(number) = self.forwarded_commits.renumber(number) {
                    self.send_forward(number, next, now);
                }
            }
            None => {
                self.probe_owners(number, now);
                self.handle_no_coordinator(number, now);
            }
        }
    }

    /// The executor has answered although an owner lacks the commit, perhaps because the deadline was
    /// short. If that owner may still trust its copy, the executor is asked to wait on.
    // Rules ack-level (C1), confirm-with-witness (C3).
    fn handle_early_answer(
        &mut self,
        executor: Incarnation,
        number: u64,
        receipt: CommitReceipt,
        now: Time,
    ) {
        let Some(outgoing) = self.forwarded_commits.get(number) else { return };
        let cluster = &self.cluster;
        let may_trust_copy = |owner: &Incarnation| {
            *owner != executor
                && (*owner == cluster.local || cluster.may_trust_its_copies(*owner, now))
        };
        let slot = outgoing.commit.key.slot();
        let awaited = cluster.placement.owners(slot).filter(may_trust_copy).count();
        let wait_until = outgoing.first_sent.plus(self.options.guarded_wait_ms());
        // The count does not say which owner is missing. After a cut, the links return one by one, so
        // the executor may have waited for another owner than this node would.
        let is_cut_short = outgoing.deadline.since(now) <= EARLY_ANSWER_MS;
        // A second sign-out everywhere would end the logins since the first. Its deadline is long.
        let must_wait = is_guarded(cluster, Requester::Local(outgoing.ticket), &outgoing.commit)
            && !matches!(outgoing.commit.lifecycle, Lifecycle::EndAll(_))
            && (is_cut_short || awaited > usize::from(receipt.report.got));
        if !must_wait || wait_until <= now {
            return self.finish_forward(number, CommitOutcome::Done(receipt));
        }
        let deadline = wait_until.plus(FORWARD_RETRY_MS);
        if let Some(number) = self.forwarded_commits.follow_up(number, receipt, deadline) {
            self.send_forward(number, executor, now);
        }
    }

    /// Probes the owners. The edits go to the first that answers, and never to another afterwards.
    // Rule owners-write (N2).
    fn probe_owners(&mut self, number: u64, now: Time) {
        let Some(outgoing) = self.forwarded_commits.get_mut(number) else {
            return;
        };
        if outgoing.probed_at.is_some_and(|at| now.since(at) < FORWARD_RETRY_MS) {
            return;
        }
        let previous = outgoing.probed_at.replace(now);
        let key = outgoing.commit.key;
        let have = outgoing.commit.context.clone();
        let owners: Vec<Incarnation> = self
            .cluster
            .placement
            .owners(key.slot())
            .filter(|owner| self.cluster.is_reachable(*owner))
            .collect();
        for owner in owners {
            // The answer to a barrier serves as well, and all commits share one (rule B7).
            if previous.is_some_and(|sent| !self.lanes.confirm_loss(owner, Lane::Live, sent)) {
                continue;
            }
            let have = have.clone();
            self.send(
                owner,
                Lane::Live,
                Message::Fetch { request: Number::Probe.encode(), key, have },
            );
        }
    }

    /// An owner answered a probe: send it the edits that waited for that.
    pub(super) fn handle_probe_answer(&mut self, now: Time) {
        for number in self.forwarded_commits.probing() {
            self.advance_forward(number, now);
        }
    }

    /// True if every owner would refuse the header: this process made it before it knew that its
    /// clock was ahead, or has already stamped sessions with that clock.
    // Rules creator-sets-header (A5), wrong-clock (H3).
    fn is_creation_refused_everywhere(&self, commit: &Commit, now: Time) -> bool {
        let Some(header) = commit.lifecycle.header() else { return false };
        self.cluster.clock_state != ClockState::Unknown
            && !may_begin(header, self.cluster.clock_state.to_cluster(now))
    }

    /// No owner can be asked now. Nothing has been executed, so every answer is still correct.
    fn handle_no_coordinator(&mut self, number: u64, now: Time) {
        let Some(outgoing) = self.forwarded_commits.get(number) else {
            return;
        };
        let key = outgoing.commit.key;
        let local = self.cluster.local;
        let others = || self.cluster.placement.owners(key.slot()).filter(|owner| *owner != local);
        if !self.cluster.is_catching_up_with(key)
            && self.cluster.had_time_to_reconnect(outgoing.began, now)
            && !others().any(|owner| self.cluster.is_reachable(owner))
        {
            // Only another owner could stamp it, and none became reachable. Rule owners-write (N2).
            if ends_without_copy(&outgoing.commit) {
                if let Some(outgoing) = self.forwarded_commits.remove(number) {
                    self.execute_locally(Requester::Local(outgoing.ticket), &outgoing.commit, now);
                }
                return;
            }
            self.refuse_forward(number, UnavailableReason::SilentMember);
        }
    }

    fn send_forward(&mut self, number: u64, target: Incarnation, now: Time) {
        let Some(outgoing) = self.forwarded_commits.get_mut(number) else {
            return;
        };
        outgoing.note_sent(target, now);
        let deadline = self.cluster.clock_state.to_cluster(outgoing.deadline);
        let deadline = *outgoing.cluster_deadline.get_or_insert(deadline);
        let commit = outgoing.commit.clone();
        let message = Message::Forward { request: number, deadline, commit };
        self.send(target, Lane::Live, message);
    }

    /// When a commit stops waiting for acknowledgements. A forwarded one stops before its sender
    /// gives up: a later answer would make an applied commit look like a failure.
    // Rule ack-level (C1).
    pub(super) fn ack_deadline(&self, requester: Requester, wait_ms: u64, now: Time) -> Time {
        let deadline = now.plus(wait_ms);
        let Requester::Peer(peer, request) = requester else { return deadline };
        self.forwarded_commits.answer_by(peer, request).map_or(deadline, |by| by.min(deadline))
    }

    /// When a commit stops waiting for a newer copy. A forwarded one is refused early, so that its
    /// sender learns that nothing was written.
    // Rule requests-outlast-removal (V15).
    pub(super) fn read_deadline(&self, requester: Requester, deadline: Time, now: Time) -> Time {
        match requester {
            Requester::Local(_) => deadline,
            Requester::Peer(..) => now.plus(FORWARD_HOLD_MS.min(deadline.since(now) / 2)),
        }
    }

    pub(super) fn finish_forward(&mut self, number: u64, outcome: CommitOutcome) {
        if let Some(outgoing) = self.forwarded_commits.remove(number) {
            self.answer(Requester::Local(outgoing.ticket), outcome);
        }
    }

    fn refuse_forward(&mut self, number: u64, reason: UnavailableReason) {
        let outcome = match self.forwarded_commits.get(number) {
            Some(outgoing) if outgoing.was_taken_back => CommitOutcome::Unknown,
            Some(_) | None => CommitOutcome::Unavailable(reason),
        };
        self.finish_forward(number, outcome);
    }

    pub(super) fn handle_forwarded(
        &mut self,
        from: Incarnation,
        request: u64,
        outcome: Option<CommitOutcome>,
        now: Time,
    ) {
        let Some(outgoing) = self.forwarded_commits.get_mut(request) else {
            return;
        };
        if outgoing.target != Some(from) {
            return;
        }
        if let Some(outcome) = outgoing.outcome_after_follow_up(outcome.as_ref()) {
            return self.finish_forward(request, outcome);
        }
        match outcome {
            Some(CommitOutcome::Done(receipt)) if !receipt.report.is_reached() => {
                self.handle_early_answer(from, request, receipt, now);
            }
            Some(outcome) => self.finish_forward(request, outcome),
            // Rule requests-outlast-removal (V15): this node waits for the copy itself. Unlike
            // edits that another node holds, a read can fail with a known outcome.
            None if outgoing.lacks_copy(now) => {
                self.counters.forwards_refused += 1;
                if let Some(held) = self.forwarded_commits.remove(request) {
                    let requester = Requester::Local(held.ticket);
                    let read = PendingRead::for_commit(requester, held.commit, now, held.deadline);
                    self.start_read(read, now);
                }
            }
            None => {
                self.counters.forwards_refused += 1;
                outgoing.note_refused(now);
                self.advance_forward(request, now);
            }
        }
    }

    pub(super) fn handle_forward(
        &mut self,
        from: Incarnation,
        request: u64,
        deadline: Time,
        commit: Commit,
        now: Time,
    ) {
        let grouped = if let Lifecycle::Group(it) = &commit.lifecycle { &it[..] } else { &[] };
        if commit.edits.len() > EDITS_MAX
            || grouped.len() > GROUP_WRITES_MAX
            || grouped.iter().any(|write| write.edits.len() > EDITS_MAX)
        {
            return self.report_violation(from, Violation::LimitExceeded);
        }
        if !self.store.holds(commit.key.slot()) {
            return self.report_violation(from, Violation::WrongShard);
        }
        let is_foreign =
            |write: &GroupedWrite| write.key.is_user() || write.key.prefix() != commit.key.prefix();
        if commit.key.is_user() != commit.lifecycle.is_for_user() || grouped.iter().any(is_foreign)
        {
            return self.report_violation(from, Violation::MalformedDelta);
        }
        let deadline =
            self.cluster.clock_state.from_cluster(deadline).min(now.plus(REQUEST_MS_MAX));
        if deadline <= now {
            // Rule drop-late-edits (B5): it is too late to execute the edits, and this node may
            // have forgotten whether it already has. A refusal could make the sender ask a second
            // node.
            return;
        }
        match self.forwarded_commits.receive(from, request, deadline) {
            ForwardState::InProgress => {}
            ForwardState::Answered(outcome) => {
                self.send(from, Lane::Live, Message::Forwarded { request, outcome });
            }
            // A refusal that is not remembered could be followed by an execution, so send none: the
            // sender asks again, or its request times out.
            ForwardState::Dropped => self.counters.answers_dropped += 1,
            ForwardState::New if !self.cluster.can_coordinate(commit.key) => {
                self.refuse(Requester::Peer(from, request), UnavailableReason::NoCoordinator);
            }
            ForwardState::New => {
                self.observe(&commit.context, now);
                self.execute(Requester::Peer(from, request), commit, deadline, now);
            }
        }
    }
}
