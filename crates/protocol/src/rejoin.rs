//! What a shard takes along when its process is removed, or moves to another cluster.

use std::collections::{BTreeMap, VecDeque};

use session::{Delta, DeltaBody, HybridClock, Incarnation, SessionKey, Slot, Time};

use crate::commit::{ForwardedCommits, Requester, quorum};
use crate::event::{CommitOutcome, Event, OpenOutcome};
use crate::limits::COMPANIONS_MS;
use crate::membership::{Copies, Member, View};
use crate::node::Node;
use crate::options::Options;
use crate::persistence::{LogRecord, Unsynced};
use crate::read::{PendingReads, Purpose};
use crate::rules::{Rule, Rules};
use crate::session_events::HeldEvents;
use crate::store::Store;

/// State that a shard keeps while its process is not a member: its data, and the requests that wait
/// for it.
#[derive(Clone, Hash)]
pub struct Snapshot {
    pub(crate) store: Store,
    pub(crate) clock: HybridClock,
    pub(crate) held_events: HeldEvents,
    pub(crate) users_over_limit: BTreeMap<SessionKey, Time>,
    pub(crate) pending_reads: PendingReads,
    pub(crate) forwarded_commits: ForwardedCommits,
    pub(crate) absent: BTreeMap<Incarnation, Time>,
    pub(crate) other_cluster_until: Time,
    pub(crate) unsynced: Unsynced,
    rules: Rules,
    /// The last view in which the process was a member.
    view: View,
}

impl Snapshot {
    /// The state of a process that has just started.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        let slots = Slot::COUNT / options.shards;
        Self {
            store: Store::new(slots * options.shard, slots, options.digest_seed, options.rules),
            clock: HybridClock::new(options.incarnation),
            held_events: HeldEvents::default(),
            users_over_limit: BTreeMap::new(),
            pending_reads: PendingReads::default(),
            forwarded_commits: ForwardedCommits::default(),
            absent: BTreeMap::new(),
            other_cluster_until: Time(0),
            unsynced: Unsynced::default(),
            rules: options.rules,
            view: View::fixed([], Copies::All),
        }
    }

    /// The copies.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// The copies, for a log that takes their changes.
    pub const fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Takes the next record of a log. Returns false if this shard cannot have written it.
    #[must_use]
    pub fn load(&mut self, record: LogRecord, now: Time) -> bool {
        if let LogRecord::Stored(Delta { body: DeltaBody::Fragment(whole), .. }) = &record
            && !HybridClock::is_skewed(whole.newest(), now)
        {
            self.clock.observe(&whole.version);
        }
        self.store.load(record)
    }

    /// Answers the requests whose deadline has passed, or whose end is synced. The others wait for
    /// the restored shard.
    // Rule requests-outlast-removal (V15).
    pub fn expire_requests(&mut self, now: Time) -> Vec<Event> {
        let mut answers = self.forwarded_commits.give_up(|outgoing| outgoing.deadline <= now);
        for number in self.pending_reads.numbers() {
            if self.pending_reads.get(number).is_some_and(|read| read.deadline > now) {
                continue;
            }
            match self.pending_reads.remove(number).map(|read| read.purpose) {
                Some(Purpose::Open(ticket)) => {
                    answers.push(Event::Opened(ticket, OpenOutcome::Unavailable));
                }
                Some(Purpose::Range(ticket, _)) => answers.push(Event::RangeRead(ticket, None)),
                Some(Purpose::Commit(Requester::Local(ticket), _)) => {
                    answers.push(Event::Committed(ticket, CommitOutcome::Unavailable));
                }
                Some(Purpose::Commit(Requester::Peer(..), _)) | None => {}
            }
        }
        let Some(journal) = self.store.log_journal() else { return answers };
        journal.handle_tick(now);
        let mut answers = VecDeque::from(answers);
        std::iter::from_fn(|| self.unsynced.poll_event(&mut answers, journal, self.rules)).collect()
    }
}

impl Node {
    /// Returns what [`restore`](Self::restore) needs after this process was removed.
    #[must_use]
    pub fn into_snapshot(mut self) -> Snapshot {
        self.unsynced.handle_removal();
        Snapshot {
            store: self.store,
            clock: self.clock,
            held_events: self.held_events,
            users_over_limit: self.users_over_limit,
            pending_reads: self.pending_reads,
            forwarded_commits: self.forwarded_commits,
            absent: self.absent,
            other_cluster_until: self.other_cluster_until,
            unsynced: self.unsynced,
            rules: self.options.rules,
            view: self.view,
        }
    }

    /// Restores the shard of a process that is a member again, of the same cluster or of another.
    /// The shard sends its data to the current owners, and answers the requests that have waited,
    /// under their old tickets.
    // Rules return-with-data (V11), requests-outlast-removal (V15).
    #[must_use]
    pub fn restore(options: Options, view: View, mut snapshot: Snapshot, now: Time) -> Self {
        if options.rules.off(Rule::ReturnWithData) {
            return Self::new(options, view, now);
        }
        snapshot.clock = HybridClock::resume(options.incarnation, &snapshot.clock);
        snapshot.store = snapshot.store.for_new_incarnation();
        snapshot.pending_reads.resume(now);
        snapshot.forwarded_commits.resume(now);
        let earlier = snapshot.view.clone();
        let is_self = |member: &&Member| member.name == options.name;
        let own = earlier.members.iter().find(is_self).zip(view.members.iter().find(is_self));
        let is_recognised = own.is_some_and(|(before, after)| before.continues_as(after));
        // A target that takes this process for another one would execute a repetition again.
        let mut answers = snapshot.forwarded_commits.give_up(|outgoing| {
            let is_target = |member: &&Member| member.incarnation == outgoing.target;
            let target = earlier.members.iter().find(is_target);
            outgoing.target.is_some()
                && (!is_recognised || target.is_some_and(|it| !it.remembers_forwards()))
        });
        answers.extend(snapshot.expire_requests(now));
        snapshot.forwarded_commits.follow(&earlier, &view, options.rules, now);
        let mut node = Self::build(options, view, snapshot, now);
        node.events.extend(answers);
        if earlier.generation != node.view.generation {
            node.companions = earlier.members;
            node.drop_arrived_companions();
        }
        node
    }

    /// This process may not serve sessions, and the members ignore it, until it has joined again.
    /// Commits that it has executed report the acknowledgements that they have. Its other requests
    /// wait for the restored shard; those of peers go to another owner.
    // Rules return-with-data (V11), requests-outlast-removal (V15).
    pub(crate) fn note_removal(&mut self, view: &View, now: Time) {
        self.removed = true;
        self.catch_up.refresh(view, &self.placement, self.options.incarnation);
        self.release_sign_ins(now);
        let written = {
            let quorum = quorum(&self.placement, &self.view, &self.options);
            self.pending_commits.expire(now, quorum, |_, _| true)
        };
        self.answer_all(written);
        for peer in self.peers.clone() {
            for request in self.pending_reads.forget(peer) {
                self.answer(Requester::Peer(peer, request), CommitOutcome::Unavailable);
            }
        }
        debug_assert_eq!(self.pending_commits.len(), 0, "a snapshot keeps no executed commit");
        self.events.push_back(Event::Removed);
    }

    /// Stops waiting for the members of the previous cluster that are members of this one.
    pub(crate) fn drop_arrived_companions(&mut self) {
        let members = &self.view.members;
        self.companions.retain(|companion| members.iter().all(|it| it.name != companion.name));
    }

    /// True while members of this process's previous cluster may be about to follow it, with
    /// sessions and writes that no member has yet.
    // Rule requests-outlast-removal (V15).
    pub(crate) fn awaits_companions(&self, now: Time) -> bool {
        !self.companions.is_empty() && now.since(self.catch_up.started()) < COMPANIONS_MS
    }
}
