//! Reads that wait for copies from other owners (rule K2).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use session::{
    Incarnation, SessionFragment, SessionKey, SessionState, Time, Tombstone, VersionVector,
};

use crate::commit::Requester;
use crate::event::{CommitOutcome, Event, OpenOutcome, Ticket};
use crate::limits::{
    FETCH_RETRY_MS, HEDGE_AFTER_MS_MIN, PENDING_READS_FOR_PEERS_MAX, PENDING_READS_MAX,
    PENDING_READS_PER_PEER_MAX,
};
use crate::message::{Commit, Lifecycle};
use crate::range::{KeyRange, RangePage};
use crate::retry_budget::backoff_ms;
use crate::unavailable::UnavailableReason;

/// What to do once the copy is good enough.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Purpose {
    /// Return it to a request.
    Open(Ticket),
    /// Apply edits to it.
    Commit(Requester, Box<Commit>),
    /// Return the first page of this range instead.
    Range(Ticket, Box<KeyRange>),
}

/// One pending read.
#[derive(Clone, Debug, Hash)]
pub(crate) struct PendingRead {
    pub(crate) key: SessionKey,
    pub(crate) purpose: Purpose,
    /// The version that the copy must cover.
    pub(crate) required: VersionVector,
    /// After this time the session may have expired, so its absence proves no loss. `None`: the
    /// request has no token.
    pub(crate) may_expire: Option<Time>,
    pub(crate) started: Time,
    pub(crate) deadline: Time,
    /// True once every owner has been asked, not only the likely ones.
    pub(crate) asks_all_owners: bool,
    /// True if nodes are asked for whole copies, whatever is known here.
    pub(crate) wants_full_copy: bool,
    /// What other nodes have sent, on a node that does not own the session. It is dropped after the
    /// request (promise P11).
    pub(crate) request_copy: Option<SessionState>,
    /// What each node has sent of a range.
    pub(crate) pages: BTreeMap<Incarnation, RangePage>,
    asked: BTreeMap<Incarnation, SentFetch>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct SentFetch {
    at: Time,
    tries: u32,
    /// `Some(synced)` once it has answered.
    answered: Option<bool>,
    /// True if the peer may have missed writes (rule N7).
    may_be_stale: bool,
}

impl PendingRead {
    pub(crate) const fn new(
        key: SessionKey,
        purpose: Purpose,
        required: VersionVector,
        may_expire: Option<Time>,
        started: Time,
        deadline: Time,
    ) -> Self {
        let asked = BTreeMap::new();
        Self {
            key,
            purpose,
            required,
            may_expire,
            started,
            deadline,
            asks_all_owners: false,
            wants_full_copy: false,
            request_copy: None,
            pages: BTreeMap::new(),
            asked,
        }
    }

    /// The read that gets a copy new enough for these edits.
    pub(crate) fn for_commit(
        requester: Requester,
        commit: Commit,
        now: Time,
        deadline: Time,
    ) -> Self {
        let key = commit.key;
        let context = commit.context.clone();
        let purpose = Purpose::Commit(requester, Box::new(commit));
        Self::new(key, purpose, context, Some(Time(u64::MAX)), now, deadline)
    }

    /// The peer on whose behalf this read waits; `None` for a request of this process.
    pub(crate) fn peer(&self) -> Option<Incarnation> {
        match &self.purpose {
            Purpose::Commit(Requester::Peer(peer, _), _) => Some(*peer),
            Purpose::Commit(Requester::Local(_), _) | Purpose::Open(_) | Purpose::Range(..) => None,
        }
    }

    /// True if this read precedes a list of a user's sessions, or a sign-in that counts them.
    pub(crate) const fn is_for_user(&self) -> bool {
        matches!(self.purpose, Purpose::Commit(..)) && self.key.is_user()
    }

    /// True for such a sign-in.
    pub(crate) fn is_for_sign_in(&self) -> bool {
        matches!(&self.purpose, Purpose::Commit(_, commit) if commit.lifecycle != Lifecycle::List)
            && self.is_for_user()
    }

    /// True if `peer` should be asked now, for the first time or, if `may_repeat` allows it, again.
    /// `may_repeat` gets the time of the last request.
    // Rule retry-budget (B6).
    pub(crate) fn ask(
        &mut self,
        peer: Incarnation,
        now: Time,
        may_repeat: impl FnOnce(Time) -> bool,
    ) -> bool {
        let asked = self.asked.entry(peer).or_default();
        let late = now.since(asked.at) >= backoff_ms(FETCH_RETRY_MS, asked.tries);
        let due = asked.answered.is_none() && (asked.tries == 0 || (late && may_repeat(asked.at)));
        if due {
            asked.at = now;
            asked.tries += 1;
        }
        due
    }

    /// Joins the state from another node into the copy of this read.
    pub(crate) fn join(&mut self, state: SessionState) {
        self.request_copy = Some(match self.request_copy.take() {
            Some(held) => held.join(state),
            None => state,
        });
    }

    /// Merges changes from another node. Returns false if they build on a version that is missing
    /// here.
    pub(crate) fn merge(&mut self, change: &SessionFragment) -> bool {
        match &mut self.request_copy {
            Some(SessionState::Alive(session)) => session.merge(change).is_ok(),
            Some(SessionState::Ended(_)) => true,
            None => false,
        }
    }

    /// The answer of `peer` was not enough: ask it for the whole copy.
    pub(crate) fn ask_for_full_copy(&mut self, peer: Incarnation) {
        self.wants_full_copy = true;
        self.asked.remove(&peer);
    }

    pub(crate) fn has_answered(&self, peer: Incarnation) -> bool {
        self.asked.get(&peer).is_some_and(|asked| asked.answered.is_some())
    }

    /// True if `peer` was asked and has not answered yet.
    pub(crate) fn awaits(&self, peer: Incarnation) -> bool {
        self.asked.get(&peer).is_some_and(|asked| asked.answered.is_none())
    }

    /// The peers that were asked and have not answered yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = Incarnation> + '_ {
        self.asked.keys().copied().filter(|peer| self.awaits(*peer))
    }

    /// True if `peer` has answered as a synced owner.
    pub(crate) fn is_confirmed_by(&self, peer: Incarnation) -> bool {
        self.asked.get(&peer).is_some_and(|asked| asked.answered == Some(true))
    }

    /// True if the read concerns one user, and a synced owner has sent a session. As for a single
    /// session, newcomers need not be asked then.
    pub(crate) fn has_found_user(&self) -> bool {
        let Purpose::Range(_, range) = &self.purpose else { return false };
        let has_some = |(from, page): (&Incarnation, &RangePage)| {
            self.is_confirmed_by(*from) && !page.sessions.is_empty()
        };
        range.first.prefix() == range.last.prefix() && self.pages.iter().any(has_some)
    }

    /// True if a synced owner has answered.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.asked.values().any(|asked| asked.answered == Some(true))
    }

    /// True if a synced owner that has missed no writes has answered.
    pub(crate) fn has_current_answer(&self) -> bool {
        self.asked.values().any(|asked| asked.answered == Some(true) && !asked.may_be_stale)
    }

    /// True if a node has said that it may have missed writes.
    pub(crate) fn has_stale_answer(&self) -> bool {
        self.asked.values().any(|asked| asked.may_be_stale)
    }

    /// True if at least one node was asked, and all that were asked have answered.
    pub(crate) fn has_all_answers(&self) -> bool {
        let mut answers = self.asked.values().map(|asked| asked.answered.is_some());
        !self.asked.is_empty() && answers.all(|answered| answered)
    }
}

/// The pending reads of one shard: at most [`PENDING_READS_MAX`], of these at most
/// [`PENDING_READS_FOR_PEERS_MAX`] on behalf of peers, and at most [`PENDING_READS_PER_PEER_MAX`]
/// on behalf of one peer.
///
/// Invariant: `for_peers` counts the entries of `waiting` by [`PendingRead::peer`], and has no
/// zero.
#[derive(Clone, Default, Hash)]
pub(crate) struct PendingReads {
    waiting: BTreeMap<u64, PendingRead>,
    for_peers: BTreeMap<Incarnation, usize>,
    next: u64,
    /// Moving average of the response time, in milliseconds.
    answer_ms: u64,
}

impl PendingReads {
    /// Adds a read and returns its number. Gives it back if too many are pending.
    pub(crate) fn add(&mut self, read: PendingRead) -> Result<u64, Box<PendingRead>> {
        if self.waiting.len() >= PENDING_READS_MAX
            || !read.peer().is_none_or(|peer| self.has_capacity(peer))
        {
            return Err(Box::new(read));
        }
        if let Some(peer) = read.peer() {
            *self.for_peers.entry(peer).or_default() += 1;
        }
        self.next += 1;
        self.waiting.insert(self.next, read);
        Ok(self.next)
    }

    /// A session has ended here. Its pending reads learn that too, even if this node does not own
    /// the session and the owner that was asked does not know of the end yet.
    // Rule no-write-after-end (D4).
    pub(crate) fn end(&mut self, key: SessionKey, tombstone: Tombstone) {
        let waiting = self.waiting.values_mut().filter(|read| read.key == key);
        waiting.for_each(|read| read.join(SessionState::Ended(tombstone)));
    }

    /// Discards all answers, so that the nodes are asked again.
    pub(crate) fn restart(&mut self) {
        self.waiting.values_mut().for_each(|read| read.asked.clear());
    }

    /// True if one more read may wait on behalf of `peer`.
    // Rule share-per-peer (F2).
    fn has_capacity(&self, peer: Incarnation) -> bool {
        let own = self.for_peers.get(&peer).copied().unwrap_or(0);
        own < PENDING_READS_PER_PEER_MAX
            && self.for_peers.values().sum::<usize>() < PENDING_READS_FOR_PEERS_MAX
    }

    pub(crate) fn get(&self, number: u64) -> Option<&PendingRead> {
        self.waiting.get(&number)
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut PendingRead> {
        self.waiting.get_mut(&number)
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<PendingRead> {
        let read = self.waiting.remove(&number)?;
        if let Some(peer) = read.peer()
            && let Entry::Occupied(mut count) = self.for_peers.entry(peer)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        Some(read)
    }

    /// Drops the reads on behalf of `peer`, and returns the numbers of its commits.
    pub(crate) fn forget(&mut self, peer: Incarnation) -> Vec<u64> {
        let mut requests = Vec::new();
        self.waiting.retain(|_, read| match read.purpose {
            Purpose::Commit(Requester::Peer(from, request), _) if from == peer => {
                requests.push(request);
                false
            }
            Purpose::Commit(..) | Purpose::Open(_) | Purpose::Range(..) => true,
        });
        let counted = self.for_peers.remove(&peer).unwrap_or(0);
        debug_assert_eq!(counted, requests.len(), "for_peers counts the reads of each peer");
        requests
    }

    /// Removes the reads whose deadline has passed while this process is not a member, and returns
    /// their answers.
    pub(crate) fn give_up(&mut self, now: Time) -> Vec<Event> {
        let mut over = self.numbers();
        over.retain(|number| self.waiting[number].deadline <= now);
        let answer = |read: PendingRead| match read.purpose {
            Purpose::Open(ticket) => {
                Some(Event::Opened(ticket, OpenOutcome::Unavailable(UnavailableReason::Joining)))
            }
            Purpose::Range(ticket, _) => Some(Event::RangeRead(ticket, None)),
            Purpose::Commit(Requester::Local(ticket), _) => Some(Event::Committed(
                ticket,
                CommitOutcome::Unavailable(UnavailableReason::Joining),
            )),
            Purpose::Commit(Requester::Peer(..), _) => None,
        };
        over.into_iter().filter_map(|number| self.remove(number)).filter_map(answer).collect()
    }

    /// This process is a member again. Its connections get their time to come up.
    pub(crate) fn resume(&mut self, now: Time) {
        self.waiting.values_mut().for_each(|read| read.started = now);
    }

    /// This process has just paused for so long. Its own requests could get no answer meanwhile.
    pub(crate) fn postpone(&mut self, pause_ms: u64, now: Time) {
        for read in self.waiting.values_mut().filter(|read| read.peer().is_none()) {
            read.deadline = read.deadline.plus(pause_ms.min(now.since(read.started)));
        }
    }

    /// How long to wait for the first answer before other owners are asked, in milliseconds.
    // Rule read-covers-token (K2).
    pub(crate) fn hedge_after_ms(&self) -> u64 {
        (2 * self.answer_ms).clamp(HEDGE_AFTER_MS_MIN, FETCH_RETRY_MS)
    }

    /// Notes the answer of `peer`. Returns false if it was not asked.
    pub(crate) fn answer(
        &mut self,
        number: u64,
        peer: Incarnation,
        synced: bool,
        now: Time,
    ) -> bool {
        let Some(read) = self.waiting.get_mut(&number) else {
            return false;
        };
        let Some(asked) = read.asked.get_mut(&peer) else {
            return false;
        };
        asked.answered = Some(synced);
        self.answer_ms = (self.answer_ms * 7 + now.since(asked.at)) / 8;
        true
    }

    /// The next answer of `peer` may lack writes.
    pub(crate) fn note_stale_answer(&mut self, number: u64, peer: Incarnation) {
        if let Some(read) = self.waiting.get_mut(&number)
            && let Some(asked) = read.asked.get_mut(&peer)
        {
            asked.may_be_stale = true;
        }
    }

    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.waiting.keys().copied().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{NOW, commit, key};

    fn read() -> PendingRead {
        let purpose = Purpose::Open(Ticket(1));
        PendingRead::new(key(0, 0), purpose, VersionVector::new(), None, NOW, NOW.plus(1_000))
    }

    /// Tries to ask a peer `ms` after the start. Returns true if a request is to be sent.
    fn ask(reads: &mut PendingReads, number: u64, peer: u64, ms: u64) -> bool {
        let read = reads.get_mut(number).expect("the read is pending");
        read.ask(Incarnation(peer), NOW.plus(ms), |_| true)
    }

    /// Tests rule read-covers-token (K2): a request is repeated only while it has no answer.
    #[test]
    fn bound_fetch_retry_ms() {
        let mut reads = PendingReads::default();
        let number = reads.add(read()).expect("below the limit");
        assert!(ask(&mut reads, number, 2, 0));
        assert!(!ask(&mut reads, number, 2, FETCH_RETRY_MS - 1));
        assert!(ask(&mut reads, number, 2, FETCH_RETRY_MS));
        assert!(reads.answer(number, Incarnation(2), false, NOW));
        assert!(!ask(&mut reads, number, 2, 10 * FETCH_RETRY_MS));
    }

    /// Tests rule confirm-absence (N1): only a synced owner can confirm that a session does not
    /// exist.
    #[test]
    fn only_an_answer_of_a_queried_node_counts() {
        let mut reads = PendingReads::default();
        let number = reads.add(read()).expect("below the limit");
        assert!(!reads.answer(number, Incarnation(2), true, NOW), "not asked");
        assert!(!reads.answer(number + 1, Incarnation(2), true, NOW), "unknown request");
        ask(&mut reads, number, 2, 0);
        ask(&mut reads, number, 3, 0);
        assert!(reads.answer(number, Incarnation(2), false, NOW));
        let read = reads.get(number).expect("the read is pending");
        assert!(
            read.has_answered(Incarnation(2)) && !read.is_confirmed() && !read.has_all_answers()
        );
        assert!(reads.answer(number, Incarnation(3), true, NOW));
        let read = reads.get(number).expect("the read is pending");
        assert!(read.is_confirmed() && read.has_all_answers());
    }

    /// Tests rule read-covers-token (K2): if answers are slow, other owners are asked later.
    #[test]
    fn bound_hedge_after_ms_min() {
        let mut reads = PendingReads::default();
        assert_eq!(reads.hedge_after_ms(), HEDGE_AFTER_MS_MIN);
        for _ in 0..100 {
            let number = reads.add(read()).expect("below the limit");
            ask(&mut reads, number, 2, 0);
            assert!(reads.answer(number, Incarnation(2), true, NOW.plus(200)));
            reads.remove(number);
        }
        assert!((300..=400).contains(&reads.hedge_after_ms()), "{}", reads.hedge_after_ms());
    }

    /// Tests rule read-covers-token (K2).
    #[test]
    fn bound_pending_reads_max() {
        let mut reads = PendingReads::default();
        for _ in 0..PENDING_READS_MAX {
            reads.add(read()).expect("below the limit");
        }
        assert!(reads.add(read()).is_err());
        assert_eq!(reads.len(), PENDING_READS_MAX);
        assert!(reads.remove(1).is_some());
        assert!(reads.add(read()).is_ok());
    }

    /// Tests rule share-per-peer (F2): one peer uses up only its own share, all peers together only
    /// theirs, and requests of this process still have room.
    #[test]
    fn bound_pending_reads_per_peer_max_and_pending_reads_for_peers_max() {
        let mut reads = PendingReads::default();
        let on_behalf = |reads: &mut PendingReads, peer: u64, number: u64| {
            let purpose =
                Purpose::Commit(Requester::Peer(Incarnation(peer), number), Box::new(commit()));
            reads.add(PendingRead { purpose, ..read() })
        };
        let fill = |reads: &mut PendingReads, peer| {
            (0..).take_while(|number| on_behalf(reads, peer, *number).is_ok()).count()
        };
        assert_eq!(fill(&mut reads, 2), PENDING_READS_PER_PEER_MAX);
        for peer in 3..6 {
            assert_eq!(
                fill(&mut reads, peer),
                PENDING_READS_PER_PEER_MAX,
                "the others have their share"
            );
        }
        assert_eq!((fill(&mut reads, 6), reads.len()), (0, PENDING_READS_FOR_PEERS_MAX));
        assert!(reads.remove(1).is_some());
        assert_eq!(fill(&mut reads, 2), 1, "a finished read makes room for one more");
        reads.forget(Incarnation(2));
        assert_eq!(reads.len(), PENDING_READS_FOR_PEERS_MAX - PENDING_READS_PER_PEER_MAX);
        assert_eq!(fill(&mut reads, 6), PENDING_READS_PER_PEER_MAX);
        let local_reads = (0..).take_while(|_| reads.add(read()).is_ok()).count();
        assert_eq!(local_reads, PENDING_READS_MAX - PENDING_READS_FOR_PEERS_MAX);
    }
}
