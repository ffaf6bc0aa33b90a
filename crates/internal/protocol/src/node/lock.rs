//! Asks for [locks](crate::locks), and answers the requests of others.

use std::collections::BTreeSet;

use session::{Incarnation, SessionKey, Time};
use smallvec::SmallVec;

use super::Node;
use crate::event::{Event, Ticket};
use crate::limits::{LOCK_PROBE_MS, RECONNECT_GRACE_MS};
use crate::locks::{LockState, LockTable, OwnLock};
use crate::membership::MemberName;
use crate::message::{Lane, LockRequest, Message};
use crate::violation::Violation;
use crate::wire_version::WIRE_VERSION;

impl Node {
    /// Asks for the lock of the key whose records belong to the user `key`. [`Event::Locked`]
    /// answers. The request has no deadline: call [`unlock`](Self::unlock) in any case.
    pub fn lock(&mut self, ticket: Ticket, key: SessionKey, stops_writes: bool, now: Time) {
        let decider = self.cluster.local;
        let request = LockRequest { key, number: ticket.0, decider, stops_writes };
        self.own_locks.insert(ticket, OwnLock::new(request, now));
        self.advance_lock(ticket, now);
    }

    /// Ends a lock, or the wait for it. Call it when all owners have the writes under that lock.
    pub fn unlock(&mut self, ticket: Ticket, now: Time) {
        let Some(lock) = self.own_locks.remove(&ticket) else { return };
        if !lock.is_granted {
            self.events.push_back(Event::Locked(ticket, false));
        }
        for owner in lock.asked() {
            if owner == self.cluster.local {
                self.handle_unlock(owner, lock.request, now);
            } else {
                self.send(owner, Lane::Live, Message::Unlock(lock.request));
            }
        }
    }

    /// What has become of a lock since its [`Event::Locked`].
    // Rules lock-passes-on (Q2), silent-holder-loses-lock (Q3).
    #[must_use]
    pub fn lock_state(&self, ticket: Ticket, now: Time) -> LockState {
        let Some(OwnLock { request, is_lost: false, .. }) = self.own_locks.get(&ticket) else {
            return LockState::Lost;
        };
        if self.cluster.may_have_been_passed_over(now) {
            LockState::Lost
        } else if self.lock_table.has_only(request.key, self.cluster.local, ticket)
            && self.lock_owners(request.key, now).next() == Some(request.decider)
        {
            LockState::Unwanted
        } else {
            LockState::Wanted
        }
    }

    /// A member has connected, whose latest wire version is this one.
    // Rule version-overlap (W2).
    pub fn handle_wire_version(&mut self, member: &MemberName, version: u8) {
        if version < WIRE_VERSION {
            self.older_members.insert(member.clone());
        } else {
            self.older_members.remove(member);
        }
    }

    /// True if the process knows neither locks nor groups.
    pub(super) fn has_older_wire(&self, process: Incarnation) -> bool {
        !self.older_members.is_empty()
            && self.cluster.view.name_of(process).is_some_and(|it| self.older_members.contains(it))
    }

    /// The owners that a lock waits for, the decider first.
    fn lock_owners(&self, key: SessionKey, now: Time) -> impl Iterator<Item = Incarnation> + '_ {
        let owners = self.cluster.placement.owners(key.slot());
        owners.filter(move |owner| self.may_use_locks(*owner, now) && !self.has_older_wire(*owner))
    }

    /// False once a write would no longer wait for the process. By then it has noticed a silence.
    fn may_use_locks(&self, process: Incarnation, now: Time) -> bool {
        process == self.cluster.local || self.cluster.may_trust_its_copies(process, now)
    }

    /// True if the owners that do not answer may only seem to be silent.
    fn may_be_cut_off(&self, key: SessionKey, now: Time) -> bool {
        let cluster = &self.cluster;
        let lacks_link = |owner| owner != cluster.local && !cluster.is_reachable(owner);
        cluster.may_have_been_passed_over(now)
            || cluster.is_in_silence() && cluster.doubt(false, now).is_some()
            || now.since(cluster.joined()) < RECONNECT_GRACE_MS
                && cluster.placement.owners(key.slot()).any(lacks_link)
    }

    /// Sends the request where that is due, and reports the lock once all answers are there.
    // Rule one-holder (Q1).
    fn advance_lock(&mut self, ticket: Ticket, now: Time) {
        let Some(lock) = self.own_locks.get(&ticket).filter(|it| !it.is_granted) else { return };
        let owners: SmallVec<Incarnation, 3> = self.lock_owners(lock.request.key, now).collect();
        let is_cut_off = self.may_be_cut_off(lock.request.key, now);
        let Some(lock) = self.own_locks.get_mut(&ticket) else { return };
        let due = lock.owners_to_ask(&owners, now);
        let request = lock.request;
        // Rule ack-level (C1): like a write, it waits only so long for an owner that is slow.
        let is_patient = now.since(lock.began) < self.options.guarded_wait_ms();
        let is_awaited = |owner: &&Incarnation| is_patient || **owner == request.decider;
        if owners.iter().filter(is_awaited).all(|owner| lock.has_answered(*owner)) && !is_cut_off {
            lock.is_granted = true;
            self.events.push_back(Event::Locked(ticket, true));
        }
        for owner in due {
            if owner == self.cluster.local {
                self.handle_lock(owner, request, now);
            } else {
                self.send(owner, Lane::Live, Message::Lock(request));
            }
        }
    }

    pub(super) fn handle_lock(&mut self, from: Incarnation, request: LockRequest, now: Time) {
        if !self.store.holds(request.key.slot()) {
            return self.report_violation(from, Violation::WrongShard);
        }
        self.lock_table.add(from, request, &self.pending_commits, now);
        self.answer_locks(request.key, now);
    }

    pub(super) fn handle_locked(&mut self, from: Incarnation, request: LockRequest, now: Time) {
        let ticket = Ticket(request.number);
        let Some(lock) = self.own_locks.get_mut(&ticket) else {
            return self.send(from, Lane::Live, Message::Unlock(request));
        };
        if lock.note_answer(from, request.decider) || from == request.decider {
            self.advance_lock(ticket, now);
        }
    }

    pub(super) fn handle_unlock(&mut self, from: Incarnation, request: LockRequest, now: Time) {
        self.lock_table.unlock(from, request, now);
        self.answer_locks(request.key, now);
    }

    /// An owner has acknowledged a write to this record, for which a request may have waited.
    pub(super) fn answer_locks_of(&mut self, record: SessionKey, now: Time) {
        if !self.lock_table.is_empty() {
            for key in self.lock_table.keys_of(record) {
                self.answer_locks(key, now);
            }
        }
    }

    fn answer_locks(&mut self, key: SessionKey, now: Time) {
        let local = self.cluster.local;
        while let Some((asker, request)) =
            self.lock_table.poll_answer(key, local, &self.pending_commits, now)
        {
            if asker == local {
                self.handle_locked(local, request, now);
            } else {
                self.send(asker, Lane::Live, Message::Locked(request));
            }
        }
    }

    /// The owners may have dropped the requests of this node, and their answers may be old.
    // Rule silent-holder-loses-lock (Q3).
    pub(super) fn lose_locks(&mut self, now: Time) {
        let mut waiting = Vec::new();
        for (ticket, lock) in &mut self.own_locks {
            lock.is_lost = true;
            waiting.extend((!lock.is_granted).then_some(*ticket));
        }
        // The later ones first, or the end of one request could grant the next.
        for ticket in waiting.into_iter().rev() {
            self.unlock(ticket, now);
        }
    }

    /// This process is no member any more.
    pub(super) fn forget_locks(&mut self) {
        self.lock_table = LockTable::default();
        for (ticket, lock) in std::mem::take(&mut self.own_locks) {
            self.events.extend((!lock.is_granted).then_some(Event::Locked(ticket, false)));
        }
    }

    pub(super) fn has_locks(&self) -> bool {
        !self.lock_table.is_empty() || !self.own_locks.is_empty()
    }

    /// Drops the requests of silent askers, and repeats what may have been dropped. While a request
    /// is late, it probes the asker and the owners. So all nodes wait for a crashed one at the same
    /// time, and the write that follows need not wait for it again.
    // Rule silent-holder-loses-lock (Q3).
    pub(super) fn tick_locks(&mut self, now: Time) {
        self.lock_table.forget_ended(now);
        let mut requests = self.lock_table.requests();
        for &(asker, request, _) in &requests {
            // After a pause of this node, the asker only seems to be silent.
            let may_be_unheard = self.cluster.is_in_silence() && self.cluster.is_reachable(asker);
            if !self.may_use_locks(asker, now) && !may_be_unheard {
                self.lock_table.remove(asker, request.key, request.number);
            }
        }
        for &(_, request, _) in &requests {
            self.answer_locks(request.key, now);
        }
        let local = self.cluster.local;
        let waiting = self.own_locks.values().filter(|lock| !lock.is_granted);
        let waiting = Vec::from_iter(waiting.map(|lock| (local, lock.request, lock.began)));
        for (_, request, _) in &waiting {
            self.advance_lock(Ticket(request.number), now);
        }
        requests.extend(waiting);
        let mut probed = BTreeSet::new();
        for (asker, request, since) in requests {
            let is_late = |process: &Incarnation| {
                let peer = self.outbox.peer(*process);
                peer.is_some_and(|it| now.since(since) >= it.with_round_trips(LOCK_PROBE_MS))
            };
            probed.extend(self.lock_owners(request.key, now).chain([asker]).filter(is_late));
        }
        for peer in probed {
            if let Some(batch) = self.outbox.peer_mut(peer).and_then(|it| it.probe(now)) {
                self.send(peer, Lane::Live, Message::Deltas(batch));
            }
        }
    }
}
