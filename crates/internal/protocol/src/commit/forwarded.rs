//! Forwarded commits: each is sent to one process and executed at most once.

use std::collections::{BTreeMap, BTreeSet};

use session::{Incarnation, SKEW_MS_MAX, Time};

use super::departed::DepartedMembers;
use super::end::is_logout;
use crate::event::{CommitOutcome, CommitReceipt, Event, Ticket};
use crate::limits::{
    FORWARD_HOLD_MS, FORWARD_RETRY_MS, FORWARDED_COMMITS_MAX, FORWARDED_COMMITS_PER_PEER_MAX,
};
use crate::membership::{Member, MemberName, View};
use crate::message::{Commit, Lifecycle};
use crate::retry_budget::backoff_ms;
use crate::unavailable::UnavailableReason;

/// A commit of this process on its way to an owner.
#[derive(Clone, Hash)]
pub(crate) struct OutgoingCommit {
    pub(crate) ticket: Ticket,
    pub(crate) commit: Commit,
    pub(crate) deadline: Time,
    /// `deadline` in cluster time, as it was first sent. The receiver recognises repetitions until
    /// then.
    pub(crate) cluster_deadline: Option<Time>,
    added: Time,
    /// The same, or when this process became a member again.
    pub(crate) began: Time,
    /// The only process that has the edits. Changes only after this process said that it did
    /// nothing, or for a logout.
    pub(crate) target: Option<Incarnation>,
    /// True if an earlier target may have executed this logout.
    pub(crate) was_taken_back: bool,
    /// When the owners were last probed.
    pub(crate) probed_at: Option<Time>,
    /// When it was first sent to the target, and when last.
    pub(crate) first_sent: Time,
    pub(crate) sent: Time,
    /// How often it was sent to the target.
    tries: u32,
    /// Processes that refused because they may not stamp, and when each may be asked again.
    refused: BTreeMap<Incarnation, Time>,
    /// The backups that have the commit, by their own word (rule F3).
    pub(crate) confirmed_by: BTreeSet<Incarnation>,
    /// The answer to the edits. `commit` then only makes the target wait for an owner (rule C1).
    early_answer: Option<CommitReceipt>,
}

impl OutgoingCommit {
    /// True if `peer` has not refused recently.
    pub(crate) fn may_ask(&self, peer: Incarnation, now: Time) -> bool {
        self.refused.get(&peer).is_none_or(|until| *until <= now)
    }

    /// True if it was refused or has waited for an owner, and an answer might now miss the deadline.
    pub(crate) fn is_too_late(&self, now: Time) -> bool {
        let has_waited = !self.refused.is_empty() || now.since(self.added) >= FORWARD_HOLD_MS;
        has_waited && self.deadline <= now.plus(FORWARD_RETRY_MS)
    }

    /// True if the target, which refuses now, probably lacks a newer copy: it has held the edits for
    /// long, or has refused them before.
    pub(crate) fn lacks_copy(&self, now: Time) -> bool {
        let was_held = now.since(self.first_sent) >= FORWARD_HOLD_MS;
        let has_refused = self.target.is_some_and(|target| self.refused.contains_key(&target));
        self.commit.lifecycle == Lifecycle::Keep && (was_held || has_refused)
    }

    /// The outcome if this node gives up now.
    pub(crate) const fn failure(&self) -> CommitOutcome {
        if self.target.is_some() || self.was_taken_back {
            CommitOutcome::Unknown
        } else {
            CommitOutcome::Unavailable(UnavailableReason::NoCoordinator)
        }
    }

    /// The outcome of the edits, if `answer` is the answer to their [follow-up](ForwardedCommits::follow_up).
    pub(crate) fn outcome_after_follow_up(
        &self,
        answer: Option<&CommitOutcome>,
    ) -> Option<CommitOutcome> {
        let mut receipt = self.early_answer.clone()?;
        match answer {
            Some(CommitOutcome::Done(later)) if later.report.got > receipt.report.got => {
                receipt.report = later.report;
            }
            // A target that refuses has handed the session over.
            Some(CommitOutcome::Done(_)) | None => {}
            Some(failure) => return Some(failure.clone()),
        }
        Some(CommitOutcome::Done(receipt))
    }

    /// The target did nothing. It is not asked again for a while.
    pub(crate) fn note_refused(&mut self, now: Time) {
        if let Some(peer) = self.target.take() {
            self.avoid(peer, now);
        }
    }

    /// The process is not asked for a while.
    pub(crate) fn avoid(&mut self, process: Incarnation, now: Time) {
        self.refused.insert(process, now.plus(FORWARD_RETRY_MS));
    }

    /// Notes that the commit is sent to `peer` now.
    pub(crate) fn note_sent(&mut self, peer: Incarnation, now: Time) {
        debug_assert!(self.target.is_none_or(|target| target == peer), "one process has the edits");
        if self.target.is_none() {
            self.first_sent = now;
            self.tries = 0;
        }
        self.tries += 1;
        self.target = Some(peer);
        self.sent = now;
    }

    /// The next repetition is due, and those after it come as quickly as the first ones.
    const fn end_backoff(&mut self) {
        self.sent = Time(0);
        self.tries = 0;
    }

    /// True if the answer is late enough to repeat the request.
    // Rule retry-budget (B6).
    pub(crate) fn is_late(&self, now: Time) -> bool {
        now.since(self.sent) >= backoff_ms(FORWARD_RETRY_MS, self.tries)
    }
}

/// State of a commit that a peer forwarded.
#[derive(Clone, Debug, Hash)]
pub(crate) enum ForwardState {
    /// It is new, and counts as in progress from now on.
    New,
    /// It is being executed.
    InProgress,
    /// It was answered with this outcome; `None` if it was refused.
    Answered(Option<CommitOutcome>),
    /// It gets no answer. Either this node may have forgotten it, or it remembers too many commits,
    /// of this peer or in total.
    Dropped,
}

#[derive(Clone, Hash)]
struct IncomingCommit {
    /// When the sender stops waiting.
    deadline: Time,
    /// In progress or answered. Refusals are remembered too: by then the sender may have asked
    /// another node, and a late copy of the same message must not be executed here.
    state: ForwardState,
}

/// Forwarded commits of one shard: at most [`FORWARDED_COMMITS_MAX`] in each direction, and at most
/// [`FORWARDED_COMMITS_PER_PEER_MAX`] incoming ones per peer.
// Rule execute-once (F1).
#[derive(Clone, Default, Hash)]
pub(crate) struct ForwardedCommits {
    outgoing: BTreeMap<u64, OutgoingCommit>,
    next: u64,
    /// The fields below name each peer by its first incarnation here.
    departed: DepartedMembers,
    incoming: BTreeMap<(Incarnation, u64), IncomingCommit>,
    /// Number of `incoming` commits of each peer that has any.
    incoming_per_peer: BTreeMap<Incarnation, usize>,
    /// Per peer, the highest request number that was forgotten.
    forgotten: BTreeMap<Incarnation, u64>,
    /// When each of `incoming` is forgotten.
    expiries: BTreeSet<(Time, Incarnation, u64)>,
}

impl ForwardedCommits {
    /// Gives a commit a new number before another process gets it, or the same one after a refusal.
    /// Each process sees the numbers of this one in increasing order, except for repetitions.
    pub(crate) fn renumber(&mut self, number: u64) -> Option<u64> {
        let outgoing = self.outgoing.remove(&number)?;
        debug_assert!(outgoing.target.is_none(), "edits that may be executed keep their number");
        self.next += 1;
        self.outgoing.insert(self.next, outgoing);
        Some(self.next)
    }

    /// Replaces an executed commit by one that changes nothing, and so only waits for the owners.
    /// Returns its number.
    // Rule ack-level (C1).
    pub(crate) fn follow_up(
        &mut self,
        number: u64,
        receipt: CommitReceipt,
        deadline: Time,
    ) -> Option<u64> {
        let outgoing = self.outgoing.get_mut(&number)?;
        if outgoing.commit.lifecycle.header().is_some() {
            outgoing.commit.lifecycle = Lifecycle::Keep;
        }
        outgoing.commit.edits.clear();
        if let Lifecycle::Group(writes) = &mut outgoing.commit.lifecycle {
            for write in writes {
                write.header = None;
                write.edits.clear();
            }
        } else {
            outgoing.commit.context.join(&receipt.version);
        }
        outgoing.early_answer = Some(receipt);
        outgoing.deadline = deadline;
        outgoing.cluster_deadline = None;
        outgoing.target = None;
        self.renumber(number)
    }

    /// Adds a commit and returns its number; `None` if too many are on their way.
    pub(crate) fn add(
        &mut self,
        ticket: Ticket,
        commit: Commit,
        deadline: Time,
        began: Time,
    ) -> Option<u64> {
        if self.outgoing.len() >= FORWARDED_COMMITS_MAX {
            return None;
        }
        self.next += 1;
        let outgoing = OutgoingCommit {
            ticket,
            commit,
            deadline,
            cluster_deadline: None,
            added: began,
            began,
            target: None,
            was_taken_back: false,
            probed_at: None,
            first_sent: Time(0),
            sent: Time(0),
            tries: 0,
            refused: BTreeMap::new(),
            confirmed_by: BTreeSet::new(),
            early_answer: None,
        };
        self.outgoing.insert(self.next, outgoing);
        Some(self.next)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&OutgoingCommit> {
        self.outgoing.get(&number)
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut OutgoingCommit> {
        self.outgoing.get_mut(&number)
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<OutgoingCommit> {
        self.outgoing.remove(&number)
    }

    /// Frees the logouts whose target `is_silent` for another owner: a second end changes nothing.
    // Rule logout-outlasts-owner (F6).
    pub(crate) fn take_back_logouts(&mut self, is_silent: impl Fn(Incarnation) -> bool, now: Time) {
        for outgoing in self.outgoing.values_mut() {
            let may_repeat = is_logout(&outgoing.commit) && outgoing.early_answer.is_none();
            if may_repeat && outgoing.target.is_some_and(&is_silent) {
                outgoing.was_taken_back = true;
                outgoing.confirmed_by.clear();
                outgoing.note_refused(now);
            }
        }
    }

    /// True if edits were sent to that process, which has not answered.
    pub(crate) fn awaits(&self, target: Incarnation) -> bool {
        self.outgoing.values().any(|outgoing| outgoing.target == Some(target))
    }

    /// The process that has each commit, and since when.
    pub(crate) fn targets(&self) -> impl Iterator<Item = (Incarnation, Time)> + '_ {
        self.outgoing.values().filter_map(|outgoing| Some((outgoing.target?, outgoing.first_sent)))
    }

    pub(crate) fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.outgoing.keys().copied().collect()
    }

    /// Commits that wait until an owner answers a probe.
    pub(crate) fn probing(&self) -> Vec<u64> {
        let waits =
            |outgoing: &OutgoingCommit| outgoing.target.is_none() && outgoing.probed_at.is_some();
        self.outgoing.iter().filter(|(_, o)| waits(o)).map(|(number, _)| *number).collect()
    }

    /// Notes a forwarded commit, or recognises a repetition. The sender waits until `deadline`.
    pub(crate) fn receive(
        &mut self,
        from: Incarnation,
        number: u64,
        deadline: Time,
    ) -> ForwardState {
        let from = self.departed.first(from);
        if let Some(known) = self.incoming.get(&(from, number)) {
            return known.state.clone();
        }
        let may_be_forgotten = self.forgotten.get(&from).is_some_and(|latest| number <= *latest);
        // Rule share-per-peer (F2).
        let own = self.incoming_per_peer.get(&from).copied().unwrap_or(0);
        let is_full =
            own >= FORWARDED_COMMITS_PER_PEER_MAX || self.incoming.len() >= FORWARDED_COMMITS_MAX;
        if may_be_forgotten || is_full {
            return ForwardState::Dropped;
        }
        self.incoming_per_peer.insert(from, own + 1);
        self.incoming
            .insert((from, number), IncomingCommit { deadline, state: ForwardState::InProgress });
        // The sender repeats the request until the deadline on its own clock, which may be behind
        // ours.
        self.expiries.insert((deadline.plus(2 * SKEW_MS_MAX), from, number));
        debug_assert_eq!(self.incoming.len(), self.expiries.len(), "each commit expires once");
        ForwardState::New
    }

    /// The latest time for an answer that should arrive before its sender stops waiting.
    pub(crate) fn answer_by(&self, from: Incarnation, number: u64) -> Option<Time> {
        Some(
            self.incoming
                .get(&(self.departed.first(from), number))?
                .deadline
                .minus(FORWARD_RETRY_MS),
        )
    }

    /// `peer` is reachable again. What it was asked or has answered may be lost, so the commits that
    /// it has are repeated without a pause.
    // Rule requests-outlast-removal (V15).
    pub(crate) fn ask_again(&mut self, peer: Incarnation) {
        let asked = self.outgoing.values_mut().filter(|it| it.target == Some(peer));
        asked.for_each(OutgoingCommit::end_backoff);
    }

    /// Keeps the answer for repetitions.
    pub(crate) fn answer(
        &mut self,
        from: Incarnation,
        number: u64,
        answer: &Option<CommitOutcome>,
    ) {
        if let Some(known) = self.incoming.get_mut(&(self.departed.first(from), number)) {
            known.state = ForwardState::Answered(answer.clone());
        }
    }

    /// Forgets commits whose sender no longer waits.
    pub(crate) fn handle_tick(&mut self, now: Time) {
        for peer in self.departed.expire(now) {
            self.forget(peer);
        }
        while let Some(&(expiry, from, number)) = self.expiries.first() {
            if expiry >= now {
                break;
            }
            self.expiries.pop_first();
            self.incoming.remove(&(from, number));
            let forgotten = self.forgotten.entry(from).or_default();
            *forgotten = number.max(*forgotten);
            let left = self.incoming_per_peer.remove(&from).unwrap_or(0).saturating_sub(1);
            if left > 0 {
                self.incoming_per_peer.insert(from, left);
            }
        }
    }

    /// The view has changed. Commits follow a process that is back under a new incarnation.
    // Rule requests-outlast-removal (V15).
    pub(crate) fn follow(&mut self, earlier: &View, view: &View, now: Time) {
        if view.is_fixed() {
            let members = earlier.members.iter().filter_map(|member| member.incarnation);
            return members.filter(|it| !view.contains(*it)).for_each(|gone| self.forget(gone));
        }
        self.departed.follow(earlier, view, now);
        for target in self.outgoing.values_mut().filter_map(|outgoing| outgoing.target.as_mut()) {
            *target = self.departed.successor(*target, view).unwrap_or(*target);
        }
        // Targets that moved earlier have ignored the messages of this process.
        if earlier.generation != view.generation {
            self.outgoing.values_mut().for_each(OutgoingCommit::end_backoff);
        }
    }

    /// True if a target that is not in the view may join again, and then tell the outcome.
    pub(crate) fn may_return(&self, target: Incarnation) -> bool {
        self.departed.may_return(target)
    }

    /// The process `name`, last a member of `earlier`, is a member of `view`. Its connections get
    /// their time to come up. Returns the answers to the commits that must not be repeated: a
    /// target that takes this process for another one would execute them again.
    // Rule requests-outlast-removal (V15).
    pub(crate) fn resume(
        &mut self,
        name: &MemberName,
        earlier: &View,
        view: &View,
        now: Time,
    ) -> Vec<Event> {
        for outgoing in self.outgoing.values_mut() {
            outgoing.began = now;
            outgoing.probed_at = None;
        }
        let is_self = |member: &&Member| member.name == *name;
        let own = earlier.members.iter().find(is_self).zip(view.members.iter().find(is_self));
        let is_recognised = own.is_some_and(|(before, after)| before.continues_as(after));
        self.give_up(|outgoing| outgoing.target.is_some() && !is_recognised)
    }

    /// Removes the outgoing commits that `is_over` selects, and returns their answers.
    pub(crate) fn give_up(&mut self, is_over: impl Fn(&OutgoingCommit) -> bool) -> Vec<Event> {
        let mut answers = Vec::new();
        self.outgoing.retain(|_, outgoing| {
            let is_over = is_over(outgoing);
            if is_over {
                answers.push(Event::Committed(outgoing.ticket, outgoing.failure()));
            }
            !is_over
        });
        answers
    }

    /// `peer` has ended and will not ask again.
    fn forget(&mut self, peer: Incarnation) {
        self.incoming.retain(|(from, _), _| *from != peer);
        self.expiries.retain(|(_, from, _)| *from != peer);
        self.incoming_per_peer.remove(&peer);
        self.forgotten.remove(&peer);
    }

    pub(crate) fn len(&self) -> usize {
        self.outgoing.len() + self.incoming.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{NOW, commit};

    fn add(commits: &mut ForwardedCommits) -> Option<u64> {
        commits.add(Ticket(1), commit(), NOW.plus(1_000), NOW)
    }

    /// Tests rule execute-once (F1): a commit is new once, then in progress, then always gets the
    /// same answer.
    #[test]
    fn edits_that_arrive_again_are_recognised() {
        let mut commits = ForwardedCommits::default();
        let receive = |commits: &mut ForwardedCommits, from, number| {
            commits.receive(Incarnation(from), number, NOW)
        };
        assert!(matches!(receive(&mut commits, 2, 1), ForwardState::New));
        assert!(matches!(receive(&mut commits, 2, 1), ForwardState::InProgress));
        assert!(
            matches!(receive(&mut commits, 3, 1), ForwardState::New),
            "another sender's number 1"
        );
        commits.answer(Incarnation(2), 1, &Some(CommitOutcome::Gone));
        commits.answer(Incarnation(3), 1, &None);
        for _ in 0..2 {
            let known = receive(&mut commits, 2, 1);
            assert!(matches!(known, ForwardState::Answered(Some(CommitOutcome::Gone))));
            assert!(matches!(receive(&mut commits, 3, 1), ForwardState::Answered(None)), "refused");
        }
    }

    /// Tests rule execute-once (F1): an answer is kept as long as its sender may repeat the
    /// request. A repetition that arrives later still, or that a clock makes seem new, is never
    /// executed.
    #[test]
    fn a_forgotten_commit_is_not_new() {
        let mut commits = ForwardedCommits::default();
        commits.receive(Incarnation(2), 7, NOW);
        commits.handle_tick(NOW.plus(2 * SKEW_MS_MAX));
        assert_eq!(commits.len(), 1, "by its own clock the sender may still wait");
        commits.handle_tick(NOW.plus(2 * SKEW_MS_MAX + 1));
        assert_eq!(commits.len(), 0);
        let mut receive =
            |from, number| commits.receive(Incarnation(from), number, NOW.plus(60_000));
        assert!(matches!(receive(2, 7), ForwardState::Dropped));
        assert!(matches!(receive(2, 8), ForwardState::New));
        assert!(matches!(receive(3, 7), ForwardState::New), "another sender's number 7");
    }

    /// Tests rule execute-once (F1): a refused commit gets a new number, so that the old one stays
    /// refused.
    #[test]
    fn refused_edits_are_retried_with_a_new_request_number() {
        let mut commits = ForwardedCommits::default();
        let first = add(&mut commits).expect("below the limit");
        commits.get_mut(first).expect("the commit is pending").note_sent(Incarnation(2), NOW);
        commits.get_mut(first).expect("the commit is pending").note_refused(NOW);
        let second = commits.renumber(first).expect("the commit is pending");
        assert!(commits.get(first).is_none() && second != first);
        let outgoing = commits.get(second).expect("the commit is still pending");
        assert_eq!(outgoing.target, None);
        assert!(!outgoing.may_ask(Incarnation(2), NOW) && outgoing.may_ask(Incarnation(3), NOW));
        assert!(outgoing.may_ask(Incarnation(2), NOW.plus(FORWARD_RETRY_MS)));
    }

    /// Tests rule execute-once (F1).
    #[test]
    fn bound_forward_retry_ms() {
        let mut commits = ForwardedCommits::default();
        let number = add(&mut commits).expect("below the limit");
        let outgoing = commits.get_mut(number).expect("the commit is pending");
        outgoing.note_sent(Incarnation(2), NOW);
        assert!(!outgoing.is_late(NOW.plus(FORWARD_RETRY_MS - 1)));
        assert!(outgoing.is_late(NOW.plus(FORWARD_RETRY_MS)));
    }

    /// Tests rule execute-once (F1): in both directions.
    #[test]
    fn bound_forwarded_commits_max() {
        let mut commits = ForwardedCommits::default();
        for number in 0..FORWARDED_COMMITS_MAX as u64 {
            assert!(add(&mut commits).is_some());
            let peer = Incarnation(number % 5);
            assert!(matches!(commits.receive(peer, number, NOW), ForwardState::New));
        }
        assert_eq!(add(&mut commits), None);
        assert!(matches!(commits.receive(Incarnation(2), u64::MAX, NOW), ForwardState::Dropped));
        assert!(
            matches!(commits.receive(Incarnation(1), 1, NOW), ForwardState::InProgress),
            "a known commit is recognised even at the limit"
        );
        assert_eq!(commits.len(), 2 * FORWARDED_COMMITS_MAX);
    }

    /// Tests rule share-per-peer (F2): a peer that floods this node uses up only its own share.
    #[test]
    fn bound_forwarded_commits_per_peer_max() {
        let mut commits = ForwardedCommits::default();
        let fill = |commits: &mut ForwardedCommits, peer, first| {
            let new =
                |number: &u64| matches!(commits.receive(peer, *number, NOW), ForwardState::New);
            (first..).take_while(new).count()
        };
        assert_eq!(fill(&mut commits, Incarnation(2), 0), FORWARDED_COMMITS_PER_PEER_MAX);
        assert!(
            matches!(commits.receive(Incarnation(2), 1, NOW), ForwardState::InProgress),
            "a known commit is recognised even at the limit"
        );
        assert_eq!(
            fill(&mut commits, Incarnation(3), 0),
            FORWARDED_COMMITS_PER_PEER_MAX,
            "each peer has its own share"
        );
        commits.forget(Incarnation(3));
        assert_eq!(commits.len(), FORWARDED_COMMITS_PER_PEER_MAX);
        assert_eq!(
            fill(&mut commits, Incarnation(4), 0),
            FORWARDED_COMMITS_PER_PEER_MAX,
            "a new peer gets a full share"
        );
        commits.handle_tick(NOW.plus(2 * SKEW_MS_MAX + 1));
        assert_eq!(commits.len(), 0);
        assert_eq!(
            fill(&mut commits, Incarnation(2), 1 << 32),
            FORWARDED_COMMITS_PER_PEER_MAX,
            "expired commits free the share"
        );
    }
}
