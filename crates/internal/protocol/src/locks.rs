//! The locks under which the atomic commands of the Redis port run. They live only in memory.
//!
//! ```text
//! asker ─── Lock ───► each owner     names the decider: the first owner that answers
//! asker ◄── Locked ── each owner     the decider answers one asker at a time, the others at once
//! asker ── Unlock ──► each owner     when all owners have the writes of the asker
//! ```
//!
//! The decider alone orders the askers. The other owners keep the requests for two reasons: they
//! refuse the plain writes that would land inside a command, and they know who may hold the lock when
//! the decider fails.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use session::{Incarnation, SessionKey, Time};
use smallvec::SmallVec;

use crate::commit::{PendingCommits, Requester};
use crate::event::Ticket;
use crate::limits::{LOCK_ENTRIES_MAX, LOCK_LINGER_MS, LOCK_REPEAT_MS};
use crate::message::{Commit, Lifecycle, LockRequest};
use crate::store::Store;
use crate::users::{creates_sole_session, is_plain_write};

/// What has become of a lock that this node was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockState {
    /// No other node waits for it.
    Unwanted,
    /// Another node waits for it, or this node cannot tell.
    Wanted,
    /// Another node may have it by now, so nothing more may be written under it.
    Lost,
}

/// The requests that this node has got as an owner, for each key in the order of their arrival.
#[derive(Clone, Default, Hash)]
pub(crate) struct LockTable {
    queues: BTreeMap<SessionKey, SmallVec<Entry, 1>>,
    entries: usize,
    /// The keys whose lock has stopped writes until a moment ago, and when it has ended. Each lock adds
    /// one, and few writes search them, so they are in the order of time.
    ended: VecDeque<(SessionKey, Time)>,
}

#[derive(Clone, Hash)]
struct Entry {
    asker: Incarnation,
    request: LockRequest,
    arrived: Time,
    /// The commits of this owner that the asker must find in its copy, and that some owner may lack.
    earlier_commits: Vec<Requester>,
    answered: Option<Time>,
}

impl LockTable {
    pub(crate) const fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Takes a request, or its repetition. A full table drops it, and the asker repeats it.
    pub(crate) fn add(
        &mut self,
        asker: Incarnation,
        request: LockRequest,
        commits: &PendingCommits,
        now: Time,
    ) {
        let mut known = self.queues.get(&request.key).into_iter().flatten();
        if known.any(|it| it.asker == asker && it.request == request) {
            return;
        }
        // With another decider it goes to the end, because a later request may have the lock.
        self.remove(asker, request.key, request.number);
        if self.entries >= LOCK_ENTRIES_MAX {
            return;
        }
        let pending = commits.of_user(request.key).filter(|it| request.stops_writes || it.is_end());
        let earlier_commits = pending.map(|it| it.requester).collect();
        let entry = Entry { asker, request, arrived: now, earlier_commits, answered: None };
        self.queues.entry(request.key).or_default().push(entry);
        self.entries += 1;
    }

    pub(crate) fn unlock(&mut self, asker: Incarnation, request: LockRequest, now: Time) {
        self.remove(asker, request.key, request.number);
        if request.stops_writes && self.ended.len() < LOCK_ENTRIES_MAX {
            self.ended.push_back((request.key, now));
        }
    }

    pub(crate) fn forget_ended(&mut self, now: Time) {
        while self.ended.pop_front_if(|(_, time)| now.since(*time) >= LOCK_LINGER_MS).is_some() {}
    }

    pub(crate) fn remove(&mut self, asker: Incarnation, key: SessionKey, number: u64) {
        let Some(queue) = self.queues.get_mut(&key) else { return };
        let is_it = |it: &Entry| it.asker == asker && it.request.number == number;
        let Some(position) = queue.iter().position(is_it) else { return };
        queue.remove(position);
        self.entries -= 1;
        if queue.is_empty() {
            self.queues.remove(&key);
        }
    }

    /// The next request for this key that is due an answer. It counts as answered. An answer is
    /// repeated now and then, because it or the `Unlock` may have been dropped.
    // Rules one-holder (Q1), lock-stops-writes (Q4).
    pub(crate) fn poll_answer(
        &mut self,
        key: SessionKey,
        local: Incarnation,
        commits: &PendingCommits,
        now: Time,
    ) -> Option<(Incarnation, LockRequest)> {
        // Two requests exclude each other here if this node decides one of them.
        let mut follows_decided = false;
        for (position, entry) in self.queues.get_mut(&key)?.iter_mut().enumerate() {
            let is_decided_here = entry.request.decider == local;
            let must_wait = follows_decided || is_decided_here && position > 0;
            follows_decided |= is_decided_here;
            entry.earlier_commits.retain(|it| commits.of_user(key).any(|c| c.requester == *it));
            let is_due = entry.answered.is_none_or(|at| now.since(at) >= LOCK_REPEAT_MS);
            if is_due && !must_wait && entry.earlier_commits.is_empty() {
                entry.answered = Some(now);
                return Some((entry.asker, entry.request));
            }
        }
        None
    }

    /// True if the commit is a plain write that must wait for the lock of its key. No lock lets
    /// such a write end an expired record, because the holder may be about to prolong it.
    // Rule lock-stops-writes (Q4).
    pub(crate) fn stops(&self, commit: &Commit) -> bool {
        if self.is_empty() || !is_plain_write(commit) {
            return false;
        }
        let is_end = matches!(commit.lifecycle, Lifecycle::End(_));
        let mut entries = self.queues.range(users_of(commit.key)).flat_map(|(_, it)| it);
        entries.any(|it| is_end || it.request.stops_writes)
    }

    /// True if the commit is a plain write whose read has missed a change, and a lock has just ended.
    /// The whole command under that lock may lie between the read and the write.
    // Rule lock-stops-writes (Q4).
    pub(crate) fn has_overtaken(&self, commit: &Commit, store: &Store) -> bool {
        if !is_plain_write(commit) || creates_sole_session(commit) {
            return false;
        }
        let users = users_of(commit.key);
        let mut ended = self.ended.iter().map(|(user, _)| *user).filter(|it| users.contains(it));
        match store.session(commit.key) {
            Some(record) => !commit.context.covers_all(&record.version) && ended.next().is_some(),
            None => {
                commit.lifecycle.header().is_some()
                    && store.sessions_in(commit.key.prefix_range()).next().is_some()
                    && ended.any(|user| store.sessions_of(user).next().is_some())
            }
        }
    }

    /// True if the key has this one request.
    pub(crate) fn has_only(&self, key: SessionKey, asker: Incarnation, ticket: Ticket) -> bool {
        matches!(self.queues.get(&key).map(|queue| &queue[..]),
            Some([only]) if only.asker == asker && only.request.number == ticket.0)
    }

    /// The locks that may concern this record.
    pub(crate) fn keys_of(&self, record: SessionKey) -> SmallVec<SessionKey, 1> {
        self.queues.range(users_of(record)).map(|(key, _)| *key).collect()
    }

    /// All requests, each with its asker and the time of its arrival.
    pub(crate) fn requests(&self) -> Vec<(Incarnation, LockRequest, Time)> {
        self.queues.values().flatten().map(|it| (it.asker, it.request, it.arrived)).collect()
    }
}

/// The keys of the users that a record may belong to.
fn users_of(record: SessionKey) -> RangeInclusive<SessionKey> {
    *record.prefix_range().start()..=record.any_user()
}

/// A lock for which this node waits, or that it has.
#[derive(Clone, Hash)]
pub(crate) struct OwnLock {
    pub(crate) request: LockRequest,
    /// When it has first named the present decider.
    pub(crate) began: Time,
    pub(crate) is_granted: bool,
    pub(crate) is_lost: bool,
    owners: SmallVec<AskedOwner, 3>,
}

#[derive(Clone, Copy, Hash)]
struct AskedOwner {
    process: Incarnation,
    /// `None` if it has not heard of the present decider.
    asked: Option<Time>,
    has_answered: bool,
}

impl OwnLock {
    pub(crate) const fn new(request: LockRequest, now: Time) -> Self {
        Self { request, began: now, is_granted: false, is_lost: false, owners: SmallVec::new() }
    }

    /// Of the `owners` that answer, in their order, returns those that must be sent the request now.
    pub(crate) fn owners_to_ask(
        &mut self,
        owners: &[Incarnation],
        now: Time,
    ) -> SmallVec<Incarnation, 3> {
        if let Some(&decider) = owners.first().filter(|it| **it != self.request.decider) {
            self.request.decider = decider;
            self.began = now;
            for owner in &mut self.owners {
                *owner = AskedOwner { asked: None, has_answered: false, ..*owner };
            }
        }
        let mut due = SmallVec::new();
        for &process in owners {
            let asked = AskedOwner { process, asked: Some(now), has_answered: false };
            match self.owners.iter_mut().find(|it| it.process == process) {
                Some(it) if it.has_answered => continue,
                Some(it) if it.asked.is_some_and(|at| now.since(at) < LOCK_REPEAT_MS) => continue,
                Some(it) => *it = asked,
                None => self.owners.push(asked),
            }
            due.push(process);
        }
        due
    }

    /// Returns true if no owner has yet to answer.
    pub(crate) fn note_answer(&mut self, from: Incarnation, decider: Incarnation) -> bool {
        if let Some(owner) = self.owners.iter_mut().find(|it| it.process == from) {
            owner.has_answered |= decider == self.request.decider;
        }
        self.owners.iter().all(|it| it.has_answered || it.asked.is_none())
    }

    pub(crate) fn has_answered(&self, owner: Incarnation) -> bool {
        self.owners.iter().any(|it| it.process == owner && it.has_answered)
    }

    /// The owners that may have the request.
    pub(crate) fn asked(&self) -> impl Iterator<Item = Incarnation> + '_ {
        self.owners.iter().map(|it| it.process)
    }
}
