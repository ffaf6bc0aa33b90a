//! Per peer, the sessions that this node has written and the peer lacks.
//!
//! ```text
//! base ≤ what the peer acknowledged last ≤ version of the batch in flight ≤ our version
//! ```
//!
//! An entry is a key and `base`, not data. The delta is extracted when the lane can take it, so a
//! slow peer costs one entry per session, however often that is written. Above its limit, the
//! outbox replaces single sessions by whole slots (rule L1), which repair then compares.

mod slots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use session::{Delta, DeltaBody, Incarnation, SessionKey, Slot, Time, VersionVector};
use smallvec::SmallVec;

use crate::counters::Counters;
use crate::lanes::Lanes;
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_DELTAS_MAX, BATCHES_IN_FLIGHT_MAX, BATCHES_REMEMBERED_MAX,
    RETRANSMIT_MS_MAX, RETRANSMIT_MS_MIN, SKEW_RETRY_MS, STALLED_MS, STALLED_ROUND_TRIPS,
    UNREACHABLE_MS,
};
use crate::message::{Batch, Lane};
use crate::store::Store;

/// Outdated keys that a queue may hold, however short it is.
const QUEUE_SLACK: usize = 64;

/// A session with changes that a peer lacks.
#[derive(Clone, Hash)]
struct DirtySession {
    /// What the peer has: the last version that it acknowledged, else ours before the write (rule
    /// B3).
    base: VersionVector,
    /// True while it waits in the queue; false while all its changes are in flight.
    queued: bool,
    /// The last batch that carried it. Only the acknowledgement of that batch makes the session
    /// clean.
    carried_by: u64,
}

/// A session in a batch, with our version at that time; `None` for a tombstone.
type SentSession = (SessionKey, Option<VersionVector>);

/// The sessions of a batch. Most batches have one.
type SentSessions = SmallVec<SentSession, 1>;

#[derive(Clone, Hash)]
struct InFlight {
    sent: Time,
    carried: SentSessions,
    /// True if it was sent again. A late acknowledgement still counts.
    overdue: bool,
}

/// A comparison that the peer has started with this node.
#[derive(Clone, Hash)]
struct PeerComparison {
    round: u64,
    slots: BTreeSet<Slot>,
    began: Time,
    /// True if the slots include some that the peer has gained.
    has_gained_slots: bool,
}

/// What one peer lacks.
#[derive(Clone, Default, Hash)]
pub(crate) struct PeerOutbox {
    dirty: BTreeMap<SessionKey, DirtySession>,
    queue: VecDeque<SessionKey>,
    /// Sessions that the peer refused for now, with the time of the next attempt.
    postponed: BTreeSet<(Time, SessionKey)>,
    in_flight: BTreeMap<u64, InFlight>,
    next_batch: u64,
    retransmit_ms: u64,
    /// The round trip to the peer, as the transport measures it.
    pub(crate) round_trip_ms: u64,
    /// Slots in which the peer may lack any session (rule L1).
    slots: BTreeSet<Slot>,
    /// The comparison that the peer is running.
    comparing: Option<PeerComparison>,
    /// The latest comparison that the peer has started.
    last_round: u64,
    unreachable_since: Option<Time>,
    asked_to_pull: Option<Time>,
    /// True while the peer has not compared slots that it has gained.
    has_gained_slots: bool,
}

/// The outboxes of one shard, one per process of another member.
#[derive(Clone, Hash)]
pub(crate) struct Outbox {
    peers: BTreeMap<Incarnation, PeerOutbox>,
    /// The delta of the latest local write, until no peer can take a batch.
    written: Option<Delta>,
    /// False if no peer can have a batch to send. Every read asks for one.
    may_send: bool,
    sessions_max: usize,
}

impl Outbox {
    pub(crate) const fn new(sessions_max: usize) -> Self {
        Self { peers: BTreeMap::new(), written: None, may_send: false, sessions_max }
    }

    /// Adds a peer that may lack anything in these slots.
    pub(crate) fn add(&mut self, peer: Incarnation, slots: impl Iterator<Item = Slot>, now: Time) {
        self.peers.insert(peer, PeerOutbox::new(slots, now));
    }

    /// Forgets a process that is no longer a member.
    pub(crate) fn remove(&mut self, peer: Incarnation) {
        self.peers.remove(&peer);
    }

    pub(crate) fn peer(&self, peer: Incarnation) -> Option<&PeerOutbox> {
        self.peers.get(&peer)
    }

    pub(crate) fn peer_mut(&mut self, peer: Incarnation) -> Option<&mut PeerOutbox> {
        self.may_send = true;
        self.peers.get_mut(&peer)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Incarnation, &PeerOutbox)> {
        self.peers.iter().map(|(incarnation, peer)| (*incarnation, peer))
    }

    /// Notes that `peer` lacks a write onto `before`.
    // Rules outbox-holds-keys (L0), outbox-overflow (L1).
    pub(crate) fn mark(
        &mut self,
        peer: Incarnation,
        key: SessionKey,
        before: &VersionVector,
        counters: &mut Counters,
    ) {
        let sessions_max = self.sessions_max;
        let Some(outbox) = self.peer_mut(peer) else { return };
        // A slot that waits for a comparison covers its sessions. But a write that a client waits
        // for should not wait for the whole slot.
        let covered = outbox.slots.contains(&key.slot());
        if covered && (outbox.unreachable_since.is_some() || outbox.dirty.len() >= sessions_max) {
            return;
        }
        outbox.mark(key, before);
        if outbox.dirty.len() > sessions_max {
            outbox.degrade(key.slot(), counters);
        }
    }

    /// Keeps the delta of a local write. Most peers lack exactly that, so it need not be extracted.
    pub(crate) fn note_write(&mut self, delta: Delta) {
        self.written = Some(delta);
    }

    /// `peer` has become an owner of `slot` and may lack all of it.
    pub(crate) fn gained(&mut self, peer: Incarnation, slot: Slot) {
        if let Some(outbox) = self.peers.get_mut(&peer) {
            outbox.slots.insert(slot);
            outbox.has_gained_slots = true;
        }
    }

    /// True if any peer has not compared the slots that it has gained.
    pub(crate) fn awaits_handoff(&self) -> bool {
        let awaits = |outbox: &PeerOutbox| {
            let comparing = outbox.comparing.as_ref();
            (outbox.has_gained_slots && !outbox.slots.is_empty())
                || comparing.is_some_and(|c| c.has_gained_slots && !c.slots.is_empty())
        };
        self.peers.values().any(awaits)
    }

    /// `peer` no longer owns `slot` and needs nothing of it.
    pub(crate) fn lost(&mut self, peer: Incarnation, slot: Slot) {
        if let Some(outbox) = self.peers.get_mut(&peer) {
            outbox.forget(slot);
        }
    }

    /// True if no peer is known to lack anything of `slot`.
    pub(crate) fn is_slot_clean(&self, slot: Slot) -> bool {
        self.peers.values().all(|outbox| !outbox.may_lack_slot(slot))
    }

    /// The next batch, for the first peer that lacks something and can take a batch.
    pub(crate) fn next_batch(
        &mut self,
        store: &Store,
        now: Time,
        counters: &mut Counters,
    ) -> Option<(Incarnation, Batch)> {
        let written = self.written.as_ref();
        let next = |(peer, outbox): (&Incarnation, &mut PeerOutbox)| {
            Some((*peer, outbox.next_batch(store, written, now)?))
        };
        let found = if self.may_send { self.peers.iter_mut().find_map(next) } else { None };
        let Some((peer, batch)) = found else {
            self.written = None;
            self.may_send = false;
            return None;
        };
        counters.batches_sent += 1;
        counters.deltas_sent += batch.deltas.len() as u64;
        Some((peer, batch))
    }

    /// Queues overdue sessions again. Returns the peers that should compare with this node.
    pub(crate) fn handle_tick(
        &mut self,
        now: Time,
        lanes: &mut Lanes,
        counters: &mut Counters,
    ) -> Vec<Incarnation> {
        self.may_send = true;
        let mut pulls = Vec::new();
        for (peer, outbox) in &mut self.peers {
            outbox.handle_tick(now, counters, |sent| lanes.confirm_loss(*peer, Lane::Live, sent));
            if outbox.wants_pull(now, |sent| lanes.confirm_loss(*peer, Lane::Bulk, sent)) {
                pulls.push(*peer);
            }
        }
        pulls
    }

    /// The sessions of the batch, if `peer` has not acknowledged it yet.
    pub(crate) fn carried(
        &self,
        peer: Incarnation,
        batch: u64,
    ) -> impl Iterator<Item = SessionKey> {
        let sent = self.peers.get(&peer).and_then(|outbox| outbox.in_flight.get(&batch));
        sent.into_iter().flat_map(|sent| sent.carried.iter().map(|(key, _)| *key))
    }

    /// Handles an acknowledgement and returns what it confirms. `refused` lists the keys that it
    /// excludes.
    pub(crate) fn acknowledge(
        &mut self,
        peer: Incarnation,
        batch: u64,
        refused: &[SessionKey],
    ) -> SentSessions {
        let Some(outbox) = self.peer_mut(peer) else {
            return SentSessions::new();
        };
        outbox.acknowledge(batch, refused)
    }
}

impl PeerOutbox {
    fn new(slots: impl Iterator<Item = Slot>, now: Time) -> Self {
        Self {
            next_batch: 1,
            retransmit_ms: RETRANSMIT_MS_MIN,
            slots: slots.collect(),
            unreachable_since: Some(now),
            ..Self::default()
        }
    }

    // Rule delta-base (B3).
    fn mark(&mut self, key: SessionKey, before: &VersionVector) {
        let dirty = self.dirty.entry(key).or_insert_with(|| DirtySession {
            base: before.clone(),
            queued: false,
            carried_by: 0,
        });
        if !std::mem::replace(&mut dirty.queued, true) {
            self.enqueue(key);
        }
    }

    /// Keys that have become clean stay in the queue and are skipped at its head. They are removed
    /// before they make up most of it, so that a peer that takes nothing does not make the queue
    /// grow.
    fn enqueue(&mut self, key: SessionKey) {
        self.queue.push_back(key);
        if self.queue.len() > 2 * self.dirty.len() + QUEUE_SLACK {
            let mut seen = BTreeSet::new();
            let dirty = &self.dirty;
            let waits = |key: &SessionKey| dirty.get(key).is_some_and(|dirty| dirty.queued);
            self.queue.retain(|key| waits(key) && seen.insert(*key));
        }
    }

    /// The peer has `version` of the session and lacks later changes.
    pub(crate) fn rebase(&mut self, key: SessionKey, version: VersionVector) {
        if let Some(dirty) = self.dirty.get_mut(&key) {
            dirty.base = version;
            self.requeue(key);
        }
    }

    /// The peer needs nothing of this session any more.
    pub(crate) fn clear(&mut self, key: SessionKey) {
        self.dirty.remove(&key);
    }

    /// Sends a session again later, because its stamp is in the future for the peer (rule H4), or
    /// because the peer does not know yet that it owns the session (rule V2).
    pub(crate) fn postpone(&mut self, key: SessionKey, now: Time) {
        if self.dirty.contains_key(&key) {
            self.postponed.insert((now.plus(SKEW_RETRY_MS), key));
        }
    }

    // Rules dirty-until-acked (B1), writer-replicates (B2): only local commits mark a session. A
    // delta contains everything since `base`.
    fn next_batch(&mut self, store: &Store, written: Option<&Delta>, now: Time) -> Option<Batch> {
        if self.queue.is_empty() {
            return None;
        }
        let waiting = self.in_flight.values().filter(|batch| !batch.overdue).count();
        if self.unreachable_since.is_some() || waiting >= BATCHES_IN_FLIGHT_MAX {
            return None;
        }
        let mut deltas = Vec::with_capacity(self.queue.len().min(BATCH_DELTAS_MAX));
        let mut carried = SentSessions::with_capacity(deltas.capacity());
        let mut bytes = 0;
        while deltas.len() < BATCH_DELTAS_MAX
            && let Some(&key) = self.queue.front()
        {
            // Rule one-step (Q5): the end of a record stays with the large record that replaces it.
            let ends_previous = || {
                carried.last().is_some_and(|(last, _): &SentSession| last.prefix() == key.prefix())
                    && store.tombstone(key).is_some()
            };
            if bytes >= BATCH_BYTES_MAX && !ends_previous() {
                break;
            }
            self.queue.pop_front();
            let Some(dirty) = self.dirty.get_mut(&key).filter(|dirty| dirty.queued) else {
                continue;
            };
            dirty.queued = false;
            dirty.carried_by = self.next_batch;
            let Some(delta) = extract(store, key, &dirty.base, written) else {
                self.dirty.remove(&key);
                continue;
            };
            let size = delta.size_bytes();
            if bytes > 0 && bytes + size > BATCH_BYTES_MAX && !ends_previous() {
                dirty.queued = true;
                self.queue.push_front(key);
                break;
            }
            bytes += size;
            carried.push((
                key,
                match &delta.body {
                    DeltaBody::Fragment(change) => Some(change.version.clone()),
                    DeltaBody::End(_) => None,
                },
            ));
            deltas.push(delta);
        }
        if deltas.is_empty() {
            return None;
        }
        Some(self.begin_batch(deltas, carried, now))
    }

    /// An empty batch, unless one is unanswered. The wait for a silent peer then begins before any
    /// write needs that peer.
    pub(crate) fn probe(&mut self, now: Time) -> Option<Batch> {
        let is_idle = self.in_flight.values().all(|batch| batch.overdue);
        (is_idle && self.unreachable_since.is_none())
            .then(|| self.begin_batch(Vec::new(), SentSessions::new(), now))
    }

    fn begin_batch(&mut self, deltas: Vec<Delta>, carried: SentSessions, now: Time) -> Batch {
        let number = self.next_batch;
        self.next_batch += 1;
        self.in_flight.insert(number, InFlight { sent: now, carried, overdue: false });
        Batch { number, deltas }
    }

    /// Rule dirty-until-acked (B1): an acknowledgement confirms only what its batch carried. A
    /// session that was written since stays dirty, from that version on.
    fn acknowledge(&mut self, number: u64, refused: &[SessionKey]) -> SentSessions {
        let Some(mut batch) = self.in_flight.remove(&number) else {
            return SentSessions::new();
        };
        self.retransmit_ms = RETRANSMIT_MS_MIN;
        batch.carried.retain(|(key, _)| !refused.contains(key));
        for (key, version) in &batch.carried {
            let Some(dirty) = self.dirty.get_mut(key) else {
                continue;
            };
            if dirty.queued || dirty.carried_by > number {
                if let Some(version) = version {
                    dirty.base.join(version);
                }
            } else {
                self.dirty.remove(key);
            }
        }
        batch.carried
    }

    /// Queues lost batches and refused sessions again. `is_lost` judges an overdue batch by the time
    /// when it was sent.
    pub(crate) fn handle_tick(
        &mut self,
        now: Time,
        counters: &mut Counters,
        mut is_lost: impl FnMut(Time) -> bool,
    ) {
        if let Some(since) = self.unreachable_since {
            if now.since(since) > UNREACHABLE_MS {
                self.degrade_all(counters);
            }
            return;
        }
        let overdue_at = now.minus(self.retransmit_ms);
        if self.resend(counters, |sent| sent < overdue_at && is_lost(sent)) {
            self.retransmit_ms = (self.retransmit_ms * 2).min(RETRANSMIT_MS_MAX);
        }
        while self.in_flight.len() > BATCHES_REMEMBERED_MAX {
            self.in_flight.pop_first();
        }
        while self.postponed.first().is_some_and(|(due, _)| *due <= now) {
            if let Some((_, key)) = self.postponed.pop_first() {
                self.requeue(key);
            }
        }
    }

    /// Queues the sessions of unanswered batches again, and returns whether there were any.
    /// `is_lost` judges a batch by the time when it was sent.
    pub(crate) fn resend(
        &mut self,
        counters: &mut Counters,
        mut is_lost: impl FnMut(Time) -> bool,
    ) -> bool {
        let mut again = Vec::new();
        for batch in self.in_flight.values_mut() {
            if !batch.overdue && is_lost(batch.sent) {
                batch.overdue = true;
                counters.batches_resent += 1;
                again.extend(batch.carried.iter().map(|(key, _)| *key));
            }
        }
        for key in &again {
            self.requeue(*key);
        }
        !again.is_empty()
    }

    fn requeue(&mut self, key: SessionKey) {
        if let Some(dirty) = self.dirty.get_mut(&key).filter(|dirty| !dirty.queued) {
            dirty.queued = true;
            self.enqueue(key);
        }
    }

    /// The peer became reachable or unreachable. Everything in flight is dirty again (rule B1).
    pub(crate) fn set_reachable(&mut self, reachable: bool, now: Time) {
        if reachable {
            self.unreachable_since = None;
            self.retransmit_ms = RETRANSMIT_MS_MIN;
        } else {
            self.unreachable_since = self.unreachable_since.or(Some(now));
            self.fail_comparison();
        }
        self.in_flight.clear();
        self.postponed.clear();
        self.asked_to_pull = None;
        let keys: Vec<SessionKey> = self.dirty.keys().copied().collect();
        for key in keys {
            self.requeue(key);
        }
    }

    /// True if the peer can be expected to acknowledge this session: it is reachable, and the
    /// session is on its way to it, not only waiting for a comparison.
    pub(crate) fn can_acknowledge(&self, key: SessionKey) -> bool {
        self.unreachable_since.is_none() && self.dirty.contains_key(&key)
    }

    /// True if the peer may lack changes of this session.
    pub(crate) fn may_lack(&self, key: SessionKey) -> bool {
        self.dirty.contains_key(&key) || self.waits_for_comparison(key.slot())
    }

    /// True if the peer has stopped answering: a batch is unanswered, and nothing has arrived for
    /// a while. `last_received` is when its last message arrived.
    // Rule ack-level (C1).
    pub(crate) fn is_stalled(&self, last_received: Time, now: Time) -> bool {
        self.unanswered_ms(last_received, now).is_some_and(|ms| ms >= self.stalled_ms())
    }

    /// For how many milliseconds a batch has been unanswered, and nothing has arrived.
    pub(crate) fn unanswered_ms(&self, last_received: Time, now: Time) -> Option<u64> {
        // The last message of a crashed peer may have crossed the batch. But one that was sent
        // again before that message may just have been lost.
        let is_awaited = |batch: &&InFlight| !batch.overdue || last_received <= batch.sent;
        let first = self.in_flight.values().filter(is_awaited).map(|batch| batch.sent).min();
        first.map(|sent| now.since(sent.max(last_received)))
    }

    /// After this many milliseconds without an answer, requests stop waiting for the peer.
    pub(crate) const fn stalled_ms(&self) -> u64 {
        self.with_round_trips(STALLED_MS)
    }

    /// A wait for an answer, prolonged for a distant peer.
    pub(crate) const fn with_round_trips(&self, wait_ms: u64) -> u64 {
        wait_ms.saturating_add(self.round_trip_ms.saturating_mul(STALLED_ROUND_TRIPS))
    }

    /// The version of the session that is on its way to the peer.
    pub(crate) fn version_in_flight(&self, key: SessionKey) -> Option<&VersionVector> {
        let dirty = self.dirty.get(&key).filter(|dirty| !dirty.queued)?;
        let batch = self.in_flight.get(&dirty.carried_by).filter(|batch| !batch.overdue)?;
        batch.carried.iter().find(|(carried, _)| *carried == key)?.1.as_ref()
    }

    /// Number of sessions with changes that the peer lacks.
    pub(crate) fn dirty_count(&self) -> usize {
        self.dirty.len()
    }

    /// Number of slots in which the peer may lack any session, including those being compared.
    pub(crate) fn slot_count(&self) -> usize {
        self.slots.len() + self.comparing.as_ref().map_or(0, |comparing| comparing.slots.len())
    }

    /// True if the peer is not known to lack anything.
    pub(crate) fn is_clean(&self) -> bool {
        self.dirty.is_empty() && self.slot_count() == 0
    }
}

/// The same as [`Store::extract`], without the work if `written` leads from `base` to the current
/// copy.
// Rule extract-on-send (R2).
fn extract(
    store: &Store,
    key: SessionKey,
    base: &VersionVector,
    written: Option<&Delta>,
) -> Option<Delta> {
    if let Some(delta @ Delta { body: DeltaBody::Fragment(change), .. }) = written
        && (delta.key, &change.base) == (key, base)
        && let Some(session) = store.session(key)
        && (&session.version, session.last_access) == (&change.version, change.last_access)
    {
        debug_assert_eq!(*delta, session.extract(key, base));
        return Some(delta.clone());
    }
    store.extract(key, base)
}

#[cfg(test)]
mod tests;
