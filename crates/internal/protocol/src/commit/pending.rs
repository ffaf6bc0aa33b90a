//! Commits that wait for acknowledgements.

use std::collections::BTreeMap;

use session::{EndReason, Incarnation, SessionKey, Time, Timestamp, VersionVector};
use smallvec::SmallVec;

use super::quorum::Quorum;
use crate::ack::{Ack, AckReport};
use crate::event::{CommitOutcome, CommitReceipt, Ticket};
use crate::limits::{PENDING_COMMITS_MAX, WITNESS_WAIT_MS};

/// The receiver of a commit's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Requester {
    /// A request of this process.
    Local(Ticket),
    /// A request of another node, forwarded under this number.
    Peer(Incarnation, u64),
}

/// Outcomes with their receivers. An acknowledgement seldom completes more than one commit.
pub(crate) type Answers = SmallVec<(Requester, CommitOutcome), 1>;

/// What an owner must have to count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    /// All writes up to this stamp by its writer.
    Write(Timestamp),
    /// The whole version that the commit has found and not changed.
    Version,
    /// The end of the session, for this reason.
    End(EndReason),
}

/// A commit that took effect here and waits for acknowledgements.
#[derive(Clone, Hash)]
pub(crate) struct PendingCommit {
    pub(crate) requester: Requester,
    pub(crate) target: Target,
    pub(crate) version: VersionVector,
    pub(crate) level: Ack,
    /// Below this level the commit fails.
    pub(crate) required: Ack,
    /// True if the next read of its client may have no token, and so relies on all owners.
    pub(crate) is_guarded: bool,
    pub(crate) deadline: Time,
    /// Processes that have it, and the epoch in which each acknowledged it.
    acks: SmallVec<(Incarnation, u64), 2>,
}

impl PendingCommit {
    pub(crate) const fn new(
        requester: Requester,
        target: Target,
        version: VersionVector,
        level: Ack,
        deadline: Time,
    ) -> Self {
        Self {
            requester,
            target,
            version,
            level,
            required: Ack::Local,
            is_guarded: false,
            deadline,
            acks: SmallVec::new(),
        }
    }

    pub(crate) const fn is_end(&self) -> bool {
        matches!(self.target, Target::End(_))
    }

    /// Processes that have it, and the epoch in which each acknowledged it.
    pub(crate) fn acknowledged_by(&self) -> &[(Incarnation, u64)] {
        &self.acks
    }

    /// True if the commit would fail now. Unlike a report, it needs one other copy even if the
    /// cluster has shrunk to one member.
    // Rule required-acks (C2).
    pub(crate) fn lacks_required_acks(&self, key: SessionKey, quorum: Quorum<'_>) -> bool {
        self.required != Ack::Local
            && (self.acks.is_empty()
                || !quorum.progress(key, self.required, &self.acks).report.is_reached())
    }

    /// True if the commit would fail now, because the side that goes on may lack it.
    // Rule confirm-with-witness (C3).
    pub(crate) fn lacks_witness(&self, key: SessionKey, quorum: Quorum<'_>) -> bool {
        let lacks_owner = || !quorum.progress(key, self.level, &self.acks).is_complete;
        let has = |peer| self.acks.iter().any(|(owner, _)| *owner == peer);
        let lacks_peers =
            || self.acks.is_empty() || quorum.witnesses.is_some_and(|it| !it.is_met_by(has));
        self.is_guarded
            && (quorum.needs_witness && lacks_peers() || quorum.needs_all && lacks_owner())
    }

    fn is_overdue(&self, key: SessionKey, quorum: Quorum<'_>, now: Time) -> bool {
        let extra_ms = if self.lacks_witness(key, quorum) { WITNESS_WAIT_MS } else { 0 };
        self.deadline.plus(extra_ms) <= now
    }

    fn outcome(
        &self,
        key: SessionKey,
        quorum: Quorum<'_>,
        report: AckReport,
    ) -> (Requester, CommitOutcome) {
        if self.lacks_required_acks(key, quorum) || self.lacks_witness(key, quorum) {
            return (self.requester, CommitOutcome::Unknown);
        }
        let version = self.version.clone();
        (self.requester, CommitOutcome::Done(CommitReceipt { version, report }))
    }

    fn is_reached_by(&self, version: Option<&VersionVector>) -> bool {
        match (self.target, version) {
            // A tombstone covers everything that the session ever had.
            (Target::End(_), None) => true,
            (Target::Write(stamp), Some(version)) => version.covers(stamp),
            (Target::Version, Some(version)) => version.covers_all(&self.version),
            (Target::End(_), Some(_)) | (Target::Write(_) | Target::Version, None) => false,
        }
    }
}

/// A session whose end a sign-in waits for.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Displaced {
    pub(crate) key: SessionKey,
    /// The latest epoch in which an owner has acknowledged its end.
    pub(crate) ack_epoch: u64,
}

/// The pending commits of one shard: at most [`PENDING_COMMITS_MAX`]. A commit leaves when it
/// reaches its level, at its deadline, or when no other owner can acknowledge it.
#[derive(Clone, Default, Hash)]
pub(crate) struct PendingCommits {
    by_key: BTreeMap<SessionKey, SmallVec<PendingCommit, 1>>,
    /// New sessions with the session that each has displaced, while that end is on its way to an
    /// owner. Their commits wait for it, whatever their level (rule D9).
    displaced: BTreeMap<SessionKey, Displaced>,
    count: usize,
}

impl PendingCommits {
    /// Adds a commit. Returns its answer at once if it need not wait, or if too many already wait.
    pub(crate) fn add(
        &mut self,
        key: SessionKey,
        pending_commit: PendingCommit,
        quorum: Quorum<'_>,
    ) -> Option<(Requester, CommitOutcome)> {
        let progress = quorum.progress(key, pending_commit.level, &pending_commit.acks);
        let is_complete = progress.is_complete
            && !self.displaced.contains_key(&key)
            && !pending_commit.lacks_witness(key, quorum);
        if is_complete || self.count >= PENDING_COMMITS_MAX {
            return Some(pending_commit.outcome(key, quorum, progress.report));
        }
        self.by_key.entry(key).or_default().push(pending_commit);
        self.count += 1;
        None
    }

    /// The commit that creates `key` is going to wait for the end of `displaced` too.
    pub(crate) fn hold(&mut self, key: SessionKey, displaced: SessionKey) {
        self.displaced.insert(key, Displaced { key: displaced, ack_epoch: 0 });
    }

    /// Stops waiting for the displaced sessions that `is_awaited` rejects. Returns the commits that
    /// waited for nothing else.
    pub(crate) fn release(
        &mut self,
        quorum: Quorum<'_>,
        is_awaited: impl Fn(Displaced) -> bool,
    ) -> Answers {
        let mut released = Vec::new();
        self.displaced.retain(|key, displaced| {
            let waits = self.by_key.contains_key(key) && is_awaited(*displaced);
            if !waits {
                released.push(*key);
            }
            waits
        });
        released.into_iter().flat_map(|key| self.resolve(key, quorum, |_| false)).collect()
    }

    /// True if the commit that creates `key` waits for the end of a displaced session.
    pub(crate) fn is_held(&self, key: SessionKey) -> bool {
        self.displaced.contains_key(&key)
    }

    /// True if a commit waits for the end of a displaced session.
    pub(crate) fn holds_any(&self) -> bool {
        !self.displaced.is_empty()
    }

    /// A process has `version` of the session, or its tombstone, as of this epoch. Returns the
    /// commits that reach their level.
    // Invariant I-ACK (docs/internals/testing.md).
    pub(crate) fn acknowledge(
        &mut self,
        (peer, epoch): (Incarnation, u64),
        key: SessionKey,
        version: Option<&VersionVector>,
        quorum: Quorum<'_>,
    ) -> Answers {
        for displaced in self.displaced.values_mut().filter(|it| it.key == key) {
            displaced.ack_epoch = displaced.ack_epoch.max(epoch);
        }
        // The closure only records the acknowledgement; `resolve` then checks the level.
        self.resolve(key, quorum, |pending_commit| {
            if !pending_commit.is_reached_by(version) {
                return false;
            }
            match pending_commit.acks.iter_mut().find(|(incarnation, _)| *incarnation == peer) {
                Some((_, ack_epoch)) => *ack_epoch = epoch.min(*ack_epoch),
                None => pending_commit.acks.push((peer, epoch)),
            }
            false
        })
    }

    /// The session has ended, or a further reason for its end became known. Waiting writes are
    /// gone, and so is a login whose session was logged out or revoked; waiting ends continue to
    /// wait.
    // Rules login-rotates-id (D2), no-write-after-end (D4).
    pub(crate) fn end(
        &mut self,
        key: SessionKey,
        reason: EndReason,
        quorum: Quorum<'_>,
    ) -> Vec<(Requester, CommitOutcome)> {
        // A held sign-in that has reached its level succeeds, even if a later one displaces it.
        let is_displaced = reason == EndReason::MaxSessions && self.displaced.contains_key(&key);
        let gone = self.resolve(key, quorum, |pending_commit| match pending_commit.target {
            Target::Write(_) if is_displaced => {
                !quorum.progress(key, pending_commit.level, &pending_commit.acks).is_complete
            }
            Target::Write(_) | Target::Version => true,
            Target::End(EndReason::Rotated) => reason != EndReason::Rotated,
            Target::End(_) => false,
        });
        gone.into_iter().map(|(requester, _)| (requester, CommitOutcome::Gone)).collect()
    }

    /// Answers the commits that have reached their level or their deadline, and those that
    /// `cannot_complete` says cannot get more acknowledgements.
    pub(crate) fn expire(
        &mut self,
        now: Time,
        quorum: Quorum<'_>,
        mut cannot_complete: impl FnMut(SessionKey, &PendingCommit) -> bool,
    ) -> Answers {
        let keys: Vec<SessionKey> = self.by_key.keys().copied().collect();
        let mut done = Answers::new();
        for key in keys {
            let is_held = self.displaced.contains_key(&key);
            let over = |pending_commit: &mut PendingCommit| {
                pending_commit.is_overdue(key, quorum, now)
                    || (!is_held && cannot_complete(key, pending_commit))
            };
            done.extend(self.resolve(key, quorum, over));
        }
        done
    }

    /// Answers the commits of one session for which `cannot_complete` returns true.
    pub(crate) fn give_up(
        &mut self,
        key: SessionKey,
        quorum: Quorum<'_>,
        cannot_complete: impl Fn(&PendingCommit) -> bool,
    ) -> Answers {
        // This follows every write and acknowledgement, and counting the owners again takes long.
        if !self.by_key.get(&key).is_some_and(|waiting| waiting.iter().any(&cannot_complete))
            || self.displaced.contains_key(&key)
        {
            return Answers::new();
        }
        self.resolve(key, quorum, |pending_commit| cannot_complete(pending_commit))
    }

    /// Answers the commits of a session that have reached their level, or for which `is_done`
    /// returns true.
    fn resolve(
        &mut self,
        key: SessionKey,
        quorum: Quorum<'_>,
        mut is_done: impl FnMut(&mut PendingCommit) -> bool,
    ) -> Answers {
        let Some(pending_commits) = self.by_key.get_mut(&key) else {
            return Answers::new();
        };
        let mut done = Answers::new();
        pending_commits.retain_mut(|pending_commit| {
            let given_up = is_done(pending_commit);
            let progress = quorum.progress(key, pending_commit.level, &pending_commit.acks);
            let is_complete = progress.is_complete && !pending_commit.lacks_witness(key, quorum);
            let answered = given_up || (is_complete && !self.displaced.contains_key(&key));
            if answered {
                done.push(pending_commit.outcome(key, quorum, progress.report));
            }
            !answered
        });
        self.count -= done.len();
        if pending_commits.is_empty() {
            self.by_key.remove(&key);
        }
        done
    }

    /// This node could not reach the owners, which have no reason to doubt their copies. The guarded
    /// commits wait for them until this time at least.
    pub(crate) fn wait_anew(&mut self, deadline: Time) {
        for pending_commit in self.by_key.values_mut().flatten().filter(|it| it.is_guarded) {
            pending_commit.deadline = pending_commit.deadline.max(deadline);
        }
    }

    /// Drops the acknowledgements that `counts` rejects.
    pub(crate) fn retain_acks(&mut self, counts: impl Fn(SessionKey, Incarnation, u64) -> bool) {
        for (key, pending_commits) in &mut self.by_key {
            for pending_commit in pending_commits {
                pending_commit
                    .acks
                    .retain(|(incarnation, ack_epoch)| counts(*key, *incarnation, *ack_epoch));
            }
        }
    }

    /// The commits whose sessions may belong to the user with this key.
    pub(crate) fn of_user(&self, user: SessionKey) -> impl Iterator<Item = &PendingCommit> {
        self.by_key.range(user.prefix_range()).flat_map(|(_, commits)| commits)
    }

    /// Sessions whose acknowledgements a commit waits for.
    pub(crate) fn keys(&self) -> Vec<SessionKey> {
        self.by_key.keys().copied().chain(self.displaced.values().map(|it| it.key)).collect()
    }

    pub(crate) const fn len(&self) -> usize {
        self.count
    }
}

#[cfg(test)]
mod tests {
    use session::HybridTime;

    use super::*;
    use crate::fixtures::{NOW, agreed, key};
    use crate::membership::Placement;

    const WRITE: Timestamp = Timestamp { hlc: HybridTime(50), incarnation: Incarnation(1) };

    fn pending_commit(ticket: u64, target: Target, level: Ack) -> PendingCommit {
        let requester = Requester::Local(Ticket(ticket));
        PendingCommit::new(requester, target, VersionVector::new(), level, NOW.plus(1_000))
    }

    fn write(ticket: u64, level: Ack) -> PendingCommit {
        pending_commit(ticket, Target::Write(WRITE), level)
    }

    fn end(ticket: u64, reason: EndReason) -> PendingCommit {
        pending_commit(ticket, Target::End(reason), Ack::One)
    }

    /// The processes of each layout own every slot, the oldest layout first.
    fn placement(layouts: &[&[u64]]) -> Placement {
        Placement::new(&agreed(7, layouts), 0, 1)
    }

    /// The quorum of process 1 in epoch 7.
    fn quorum(placement: &Placement) -> Quorum<'_> {
        Quorum {
            placement,
            local: Incarnation(1),
            epoch: 7,
            needs_witness: false,
            witnesses: None,
            needs_all: false,
        }
    }

    fn done(answers: &[(Requester, CommitOutcome)]) -> Vec<(u64, u16)> {
        let acks = |(requester, outcome): &(Requester, CommitOutcome)| match (requester, outcome) {
            (Requester::Local(ticket), CommitOutcome::Done(acked)) => {
                Some((ticket.0, acked.report.got))
            }
            _ => None,
        };
        answers.iter().filter_map(acks).collect()
    }

    /// Tests rule ack-level (C1): an acknowledgement counts only for the writes that its version
    /// covers.
    #[test]
    fn an_ack_counts_for_the_writes_that_it_covers() {
        let placement = placement(&[&[1, 2, 3]]);
        let quorum = quorum(&placement);
        let mut commits = PendingCommits::default();
        let waiting = commits.add(key(0, 0), write(1, Ack::All), quorum);
        assert!(waiting.is_none());
        let older = VersionVector::from(Timestamp { hlc: HybridTime(49), ..WRITE });
        let other = VersionVector::from(Timestamp { incarnation: Incarnation(9), ..WRITE });
        let newer = VersionVector::from(Timestamp { hlc: HybridTime(51), ..WRITE });
        let mut acknowledge =
            |incarnation: u64, key: SessionKey, version: Option<&VersionVector>| {
                commits.acknowledge((Incarnation(incarnation), 7), key, version, quorum)
            };
        for version in [Some(&older), Some(&other), None] {
            assert!(acknowledge(2, key(0, 0), version).is_empty(), "{version:?}");
        }
        assert!(acknowledge(2, key(0, 0), Some(&newer)).is_empty());
        assert!(acknowledge(2, key(0, 0), Some(&newer)).is_empty(), "I-ACK");
        assert!(acknowledge(9, key(0, 0), Some(&newer)).is_empty(), "not an owner");
        assert!(acknowledge(3, key(0, 1), Some(&newer)).is_empty(), "another key");
        let answers = acknowledge(3, key(0, 0), Some(&newer));
        assert_eq!(done(&answers), [(1, 2)]);
        assert_eq!(commits.len(), 0);
    }

    /// Tests rule no-write-after-end (D4): after an end, waiting writes are gone, and the end waits
    /// for its own acknowledgements.
    #[test]
    fn an_end_fails_pending_writes_and_waits_for_its_own_acks() {
        let placement = placement(&[&[1, 2]]);
        let quorum = quorum(&placement);
        let mut commits = PendingCommits::default();
        commits.add(key(0, 0), write(1, Ack::One), quorum);
        commits.add(key(0, 0), end(2, EndReason::Logout), quorum);
        let gone = commits.end(key(0, 0), EndReason::Logout, quorum);
        assert_eq!(gone, [(Requester::Local(Ticket(1)), CommitOutcome::Gone)]);
        let answers = commits.acknowledge((Incarnation(2), 7), key(0, 0), None, quorum);
        assert_eq!(done(&answers), [(2, 1)]);
    }

    /// Tests rule login-rotates-id (D2): the end caused by a login still waits when another node
    /// reports it too, and is gone when the session was logged out elsewhere.
    #[test]
    fn a_logout_fails_a_pending_login() {
        let placement = placement(&[&[1, 2]]);
        let quorum = quorum(&placement);
        let mut commits = PendingCommits::default();
        commits.add(key(0, 0), end(1, EndReason::Rotated), quorum);
        assert_eq!(commits.end(key(0, 0), EndReason::Rotated, quorum), []);
        let gone = commits.end(key(0, 0), EndReason::Logout, quorum);
        assert_eq!(gone, [(Requester::Local(Ticket(1)), CommitOutcome::Gone)]);
    }

    /// Tests rule ack-level (C1).
    #[test]
    fn a_pending_commit_ends_at_its_deadline_or_when_no_ack_can_arrive() {
        let placement = placement(&[&[1, 2, 3]]);
        let quorum = quorum(&placement);
        let mut commits = PendingCommits::default();
        let has = VersionVector::from(WRITE);
        commits.add(key(0, 0), write(1, Ack::All), quorum);
        commits.add(key(0, 1), write(2, Ack::All), quorum);
        commits.acknowledge((Incarnation(2), 7), key(0, 0), Some(&has), quorum);
        assert!(commits.expire(NOW.plus(999), quorum, |_, _| false).is_empty());
        let answers = commits.expire(NOW, quorum, |_, pending_commit| {
            pending_commit.acks[..] == [(Incarnation(2), 7)]
        });
        assert_eq!(done(&answers), [(1, 1)]);
        let answers = commits.expire(NOW.plus(1_000), quorum, |_, _| false);
        assert_eq!(done(&answers), [(2, 0)]);
    }

    /// Tests rule ack-level (C1): above the limit, a commit is answered at once with the
    /// acknowledgements that it has.
    #[test]
    fn bound_pending_commits_max() {
        let placement = placement(&[&[1, 2]]);
        let quorum = quorum(&placement);
        let mut commits = PendingCommits::default();
        let add = |commits: &mut PendingCommits, number| {
            commits.add(key(0, 0), end(number, EndReason::Logout), quorum)
        };
        for number in 0..PENDING_COMMITS_MAX as u64 {
            assert!(add(&mut commits, number).is_none());
        }
        let answer = add(&mut commits, 99_999);
        assert_eq!(done(&[answer.expect("an answer")]), [(99_999, 0)]);
        assert_eq!(commits.len(), PENDING_COMMITS_MAX);
        commits.acknowledge((Incarnation(2), 7), key(0, 0), None, quorum);
        assert!(add(&mut commits, 1).is_none(), "there is room");
    }

    #[test]
    fn a_local_commit_does_not_wait() {
        let placement = placement(&[&[1, 2]]);
        let mut commits = PendingCommits::default();
        let local = write(1, Ack::Local);
        let answer = commits.add(key(0, 0), local, quorum(&placement));
        assert_eq!(done(&[answer.expect("an answer")]), [(1, 0)]);
        assert_eq!(commits.len(), 0);
    }

    /// Tests rules acks-from-owners (V3) and write-to-each-layout (V5): acknowledgements are
    /// counted in the layouts in force when they arrive, not in those when the commit began.
    #[test]
    fn a_pending_commit_is_counted_in_the_current_layouts() {
        let (before, during) = (placement(&[&[1, 2]]), placement(&[&[1, 2], &[3, 4]]));
        let (has, mut commits) = (VersionVector::from(WRITE), PendingCommits::default());
        commits.add(key(0, 0), write(1, Ack::One), quorum(&before));
        let acknowledge = |commits: &mut PendingCommits, incarnation, placement| {
            commits.acknowledge(
                (Incarnation(incarnation), 7),
                key(0, 0),
                Some(&has),
                quorum(placement),
            )
        };
        assert!(
            acknowledge(&mut commits, 2, &during).is_empty(),
            "no owner in the new layout has acknowledged"
        );
        assert_eq!(done(&acknowledge(&mut commits, 4, &during)), [(1, 1)]);

        commits.add(key(0, 0), write(2, Ack::One), quorum(&during));
        assert!(
            acknowledge(&mut commits, 3, &during).is_empty(),
            "no other owner in the old layout has acknowledged"
        );
        let after = placement(&[&[3, 4]]);
        let answers = commits.expire(NOW, quorum(&after), |_, _| false);
        assert_eq!(done(&answers), [(2, 1)], "only the new layout counts now");
    }

    /// Tests rule ack-after-adopting (V2): an acknowledgement from a later epoch counts once that
    /// epoch is adopted.
    #[test]
    fn an_ack_of_a_later_epoch_waits_for_its_view() {
        let placement = placement(&[&[1, 2]]);
        let (has, mut commits) = (VersionVector::from(WRITE), PendingCommits::default());
        commits.add(key(0, 0), write(1, Ack::One), quorum(&placement));
        let fenced =
            commits.acknowledge((Incarnation(2), 8), key(0, 0), Some(&has), quorum(&placement));
        assert!(fenced.is_empty());
        assert!(commits.expire(NOW, quorum(&placement), |_, _| false).is_empty());
        let adopted = Quorum { epoch: 8, ..quorum(&placement) };
        assert_eq!(done(&commits.expire(NOW, adopted, |_, _| false)), [(1, 1)]);
    }
}
