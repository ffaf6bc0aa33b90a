//! Catching up with another owner: compare digests, list the keys that differ, request their
//! sessions.
//!
//! A comparison is a *pull*: the side that starts it ends up with everything that the other side
//! held at that time. Each side pulls for itself, so they need no agreement, and the requesting
//! side sets the pace, because its requests are the credit.

use std::collections::{BTreeMap, VecDeque};

use session::{Incarnation, SessionKey, Slot, Time};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::lanes::Lanes;
use crate::limits::{
    HEARTBEAT_MS, LIST_KEYS_MAX, LISTS_IN_FLIGHT_MAX, NEED_KEYS_MAX, NEEDS_IN_FLIGHT_MAX,
    ROUND_REPEAT_MS, ROUND_STALL_MS,
};
use crate::message::Lane;
use crate::store::{Digest, Store};

/// Next step of a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RoundStep {
    /// Send the digest of this node's data, and ask what differs.
    Root,
    /// Request the list of a slot.
    Compare(Slot, Option<SessionKey>),
    /// Request sessions, under this number.
    Need(u64, Vec<SessionKey>),
    /// Everything listed has arrived. All answers were from this epoch or a later one.
    Complete(u64),
}

/// When the request was last sent, and its sequence number in this round.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct SentRequest {
    at: Time,
    sequence: u64,
}

/// One comparison with one peer.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Round {
    pub(crate) number: u64,
    progress: Time,
    /// Requests sent so far, including repetitions.
    sent_count: u64,
    /// The highest sequence number that was answered.
    last_answered: u64,
    /// The request for digests.
    root: SentRequest,
    /// Slots that differed from these digests of the peer and have not been listed yet.
    todo: VecDeque<(Slot, Digest)>,
    /// Slots whose list continues after a key.
    rest: Vec<(Slot, SessionKey)>,
    /// Lists that have been requested.
    listing: BTreeMap<(Slot, Option<SessionKey>), SentRequest>,
    /// Keys that differ and have not been requested yet, with the hashes that the peer has listed,
    /// in the order of the lists.
    wants: VecDeque<(SessionKey, u64)>,
    /// Keys that have been requested, by request number.
    needs: BTreeMap<u64, (BTreeMap<SessionKey, u64>, SentRequest)>,
    /// False until the peer has told which slots differ.
    answered: bool,
    /// True while the peer has no budget left.
    paused: bool,
    /// The lowest epoch of an answer (rule V6).
    epoch: u64,
    /// The epoch of this node when it first sent its digest.
    local_epoch: u64,
}

impl Round {
    fn new(number: u64, now: Time) -> Self {
        Self {
            number,
            progress: now,
            root: SentRequest { at: now, sequence: 0 },
            epoch: u64::MAX,
            local_epoch: u64::MAX,
            ..Self::default()
        }
    }

    /// Notes the epoch of the peer in an answer.
    pub(crate) fn note_epoch(&mut self, epoch: u64) {
        self.epoch = self.epoch.min(epoch);
    }

    /// Notes the epoch of this node when it sends its digest.
    pub(crate) fn note_local_epoch(&mut self, epoch: u64) {
        self.local_epoch = self.local_epoch.min(epoch);
    }

    /// The peer had this epoch when it answered that both hold the same. The answer refers to what
    /// this node held when it sent its digest, and it may have dropped a slot since. So the epoch
    /// of that moment counts too.
    // Rule catch-up-before-switch (V7).
    pub(crate) fn note_same(&mut self, epoch: u64) {
        self.note_epoch(epoch.min(self.local_epoch));
    }

    const fn note_sent(&mut self, now: Time) -> SentRequest {
        self.sent_count += 1;
        SentRequest { at: now, sequence: self.sent_count }
    }

    /// True if a request has waited long, and either a later request was answered, or nothing at all
    /// arrived. Answers come in the order of the requests.
    // Rule pull-repair (R1).
    fn is_overdue(&self, asked: SentRequest, now: Time) -> bool {
        let overtaken = asked.sequence < self.last_answered;
        let silence = now.since(asked.at.max(self.progress));
        now.since(asked.at) >= ROUND_REPEAT_MS && (overtaken || silence >= ROUND_REPEAT_MS)
    }

    /// When the latest unanswered request was sent.
    fn last_unanswered(&self) -> Option<Time> {
        let root = (!self.answered).then_some(&self.root);
        let needs = self.needs.values().map(|(_, asked)| asked);
        self.listing.values().chain(needs).chain(root).map(|asked| asked.at).max()
    }

    /// Repeats the lost requests. `is_lost` judges an overdue request by the time when it was sent.
    fn repeat(&mut self, now: Time, mut is_lost: impl FnMut(Time) -> bool) -> Vec<RoundStep> {
        let mut is_due = |asked: SentRequest| self.is_overdue(asked, now) && is_lost(asked.at);
        if !self.answered {
            if !is_due(self.root) {
                return Vec::new();
            }
            self.root = self.note_sent(now);
            return vec![RoundStep::Root];
        }
        let lists = self.listing.iter().filter(|(_, asked)| is_due(**asked));
        let lists: Vec<_> = lists.map(|(list, _)| *list).collect();
        let needs = self.needs.iter().filter(|(_, (_, asked))| is_due(*asked));
        let needs: Vec<_> = needs.map(|(number, (keys, _))| (*number, keys.clone())).collect();
        let mut steps = Vec::new();
        for list in lists {
            let asked = self.note_sent(now);
            self.listing.insert(list, asked);
            steps.push(RoundStep::Compare(list.0, list.1));
        }
        for (number, keys) in needs {
            let asked = self.note_sent(now);
            steps.push(RoundStep::Need(number, keys.keys().copied().collect()));
            self.needs.insert(number, (keys, asked));
        }
        steps
    }

    /// The peer has sent the digests of slots that differ; none if all are equal.
    pub(crate) fn note_differing(&mut self, slots: Vec<(Slot, Digest)>, now: Time) {
        if !self.answered {
            self.answered = true;
            self.todo = slots.into();
            self.progress = now;
        }
    }

    /// Takes a list that was requested. `wanted` is requested next, and the list continues after
    /// `rest`.
    pub(crate) fn note_list(
        &mut self,
        slot: Slot,
        after: Option<SessionKey>,
        wanted: impl IntoIterator<Item = (SessionKey, u64)>,
        rest: Option<SessionKey>,
        now: Time,
    ) {
        let Some(asked) = self.listing.remove(&(slot, after)) else {
            return;
        };
        self.last_answered = self.last_answered.max(asked.sequence);
        self.progress = now;
        self.wants.extend(wanted);
        self.rest.extend(rest.map(|after| (slot, after)));
    }

    /// True if this list was requested and has not arrived.
    pub(crate) fn awaits(&self, slot: Slot, after: Option<SessionKey>) -> bool {
        self.listing.contains_key(&(slot, after))
    }

    /// Sessions arrived, or the peer deferred them. Returns false if they were not requested.
    pub(crate) fn note_supply(&mut self, request: u64, again: Vec<SessionKey>, now: Time) -> bool {
        let Some((keys, asked)) = self.needs.remove(&request) else {
            return false;
        };
        self.last_answered = self.last_answered.max(asked.sequence);
        // Ignore keys that were not requested.
        let again = again.into_iter().filter_map(|key| Some((key, *keys.get(&key)?)));
        let again: Vec<_> = again.collect();
        if again.len() < keys.len() {
            self.progress = now;
        }
        self.paused = !again.is_empty();
        self.wants.extend(again);
        true
    }

    /// The next list to request.
    fn next_list(&mut self, store: &Store) -> Option<(Slot, Option<SessionKey>)> {
        if let Some((slot, after)) = self.rest.pop() {
            return Some((slot, Some(after)));
        }
        let mut todo = std::iter::from_fn(|| self.todo.pop_front());
        todo.find(|(slot, theirs)| store.digest(*slot) != *theirs).map(|(slot, _)| (slot, None))
    }

    /// The next sessions to request.
    fn next_keys(&mut self, store: &Store) -> BTreeMap<SessionKey, u64> {
        let wants = std::iter::from_fn(|| self.wants.pop_front()).take(LIST_KEYS_MAX);
        let wants = wants.filter(|(key, theirs)| store.short_hash(*key) != Some(*theirs));
        wants.take(NEED_KEYS_MAX).collect()
    }

    /// The next step. What another peer has sent meanwhile is not requested again.
    fn next(&mut self, requests: &mut u64, store: &Store, now: Time) -> Option<RoundStep> {
        if !self.answered {
            return None;
        }
        if self.needs.len() < NEEDS_IN_FLIGHT_MAX && !self.paused {
            let keys = self.next_keys(store);
            if !keys.is_empty() {
                *requests += 1;
                let step = RoundStep::Need(*requests, keys.keys().copied().collect());
                let asked = self.note_sent(now);
                self.needs.insert(*requests, (keys, asked));
                return Some(step);
            }
        }
        if self.listing.len() < LISTS_IN_FLIGHT_MAX
            && self.wants.len() < LIST_KEYS_MAX
            && let Some((slot, after)) = self.next_list(store)
        {
            let asked = self.note_sent(now);
            self.listing.insert((slot, after), asked);
            return Some(RoundStep::Compare(slot, after));
        }
        let is_listed = self.todo.is_empty() && self.rest.is_empty() && self.listing.is_empty();
        let is_complete = is_listed && self.wants.is_empty() && self.needs.is_empty();
        is_complete.then_some(RoundStep::Complete(self.epoch))
    }
}

#[derive(Clone, Debug, Default, Hash)]
struct PeerRepair {
    next_at: Time,
    round: Option<Round>,
    /// True if the peer had a later epoch during the last comparison.
    was_ahead: bool,
}

/// The comparisons of one shard, at most one per peer.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Repair {
    peers: BTreeMap<Incarnation, PeerRepair>,
    interval_ms: u64,
    rounds: u64,
    /// The comparisons up to this number began before the end of a silence (rule N7).
    outdated: u64,
    requests: u64,
    seed: u64,
}

/// What to do with a peer now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RepairAction {
    /// Start a comparison with this number.
    Start(u64),
    /// Repeat a request of this comparison.
    Repeat(u64, RoundStep),
    /// The comparison with this number has failed.
    Failed(u64),
}

impl Repair {
    pub(crate) const fn new(interval_ms: u64, seed: u64) -> Self {
        Self { peers: BTreeMap::new(), interval_ms, rounds: 0, outdated: 0, requests: 0, seed }
    }

    /// Starts a comparison with `peer` at the next tick.
    pub(crate) fn schedule_now(&mut self, peer: Incarnation, now: Time) {
        self.peers.entry(peer).or_default().next_at = now;
    }

    /// Starts a comparison with `peer` at the next tick, unless one is running.
    pub(crate) fn schedule_unless_running(&mut self, peer: Incarnation, now: Time) {
        let repair = self.peers.entry(peer).or_default();
        if repair.round.is_none() {
            repair.next_at = now;
        }
    }

    /// Starts comparisons with all peers at the next tick.
    pub(crate) fn schedule_all_now(&mut self, now: Time) {
        for peer in self.peers.values_mut() {
            peer.next_at = now;
        }
    }

    /// `peer` has answered a comparison from a later epoch, so that one cleans none of its slots
    /// (rule L1).
    pub(crate) fn note_peer_ahead(&mut self, peer: Incarnation) {
        if let Some(repair) = self.peers.get_mut(&peer) {
            repair.was_ahead = true;
        }
    }

    /// True if this node only waits for its next comparison with `peer`, and the last one counted
    /// there.
    pub(crate) fn is_settled_with(&self, peer: Incarnation) -> bool {
        self.peers.get(&peer).is_some_and(|repair| repair.round.is_none() && !repair.was_ahead)
    }

    /// The running comparisons go on, but may lack writes that the peers have by now.
    pub(crate) const fn outdate_rounds(&mut self) {
        self.outdated = self.rounds;
    }

    pub(crate) const fn is_current(&self, round: u64) -> bool {
        round > self.outdated
    }

    pub(crate) fn has_outdated_round(&self, peer: Incarnation) -> bool {
        let round = self.peers.get(&peer).and_then(|repair| repair.round.as_ref());
        round.is_some_and(|round| !self.is_current(round.number))
    }

    /// Stops comparing with `peer`.
    pub(crate) fn stop(&mut self, peer: Incarnation) {
        self.peers.remove(&peer);
    }

    /// The comparison with `peer`, if it has this number.
    pub(crate) fn round_mut(&mut self, peer: Incarnation, number: u64) -> Option<&mut Round> {
        self.peers.get_mut(&peer)?.round.as_mut().filter(|round| round.number == number)
    }

    /// True if no comparison runs or is due, and the next one may start a heartbeat late.
    pub(crate) fn may_idle(&self, now: Time) -> bool {
        self.interval_ms / 5 >= HEARTBEAT_MS
            && self.peers.values().all(|peer| peer.round.is_none() && peer.next_at > now)
    }

    /// Starts comparisons that are due, repeats lost requests, and ends comparisons that stall.
    pub(crate) fn handle_tick(
        &mut self,
        now: Time,
        lanes: &mut Lanes,
    ) -> Vec<(Incarnation, RepairAction)> {
        let mut due = Vec::new();
        for (incarnation, peer) in &mut self.peers {
            if let Some(round) = &mut peer.round {
                round.paused = false;
                let mut is_lost = |sent| lanes.confirm_loss(*incarnation, Lane::Bulk, sent);
                if now.since(round.progress) > ROUND_STALL_MS
                    && round.last_unanswered().is_none_or(&mut is_lost)
                {
                    due.push((*incarnation, RepairAction::Failed(round.number)));
                    peer.round = None;
                    peer.next_at = now.plus(self.interval_ms / 20);
                } else {
                    let steps = round.repeat(now, is_lost).into_iter();
                    due.extend(
                        steps.map(|step| (*incarnation, RepairAction::Repeat(round.number, step))),
                    );
                }
            } else if peer.next_at <= now {
                self.rounds += 1;
                peer.next_at = now.plus(wait_ms(self.interval_ms, self.seed, *incarnation, now));
                peer.round = Some(Round::new(self.rounds, now));
                peer.was_ahead = false;
                due.push((*incarnation, RepairAction::Start(self.rounds)));
            }
        }
        due
    }

    /// Puts slots into the order in which they are compared with `peer`: first a part that no other
    /// peer begins with, then the others from their ends. So a node that lacks everything gets each
    /// slot from one peer, and the faster peers send more.
    // Rule pull-repair (R1).
    pub(crate) fn order_slots<T>(&self, peer: Incarnation, slots: &mut [T]) {
        let position = self.peers.keys().take_while(|other| **other < peer).count();
        let start_of = |part: usize| part * slots.len() / self.peers.len().max(1);
        let start = start_of(position);
        let end = start_of(position + 1).min(slots.len());
        slots.rotate_left(start);
        slots[end - start..].reverse();
    }

    /// The next step of the comparison with `peer`. Call it until it returns `None`.
    pub(crate) fn next_step(
        &mut self,
        peer: Incarnation,
        store: &Store,
        now: Time,
    ) -> Option<(u64, RoundStep)> {
        let repair = self.peers.get_mut(&peer)?;
        let round = repair.round.as_mut()?;
        let number = round.number;
        let step = round.next(&mut self.requests, store, now)?;
        if matches!(step, RoundStep::Complete(_)) {
            repair.round = None;
        }
        Some((number, step))
    }

    /// True if a request for sessions has had this number.
    pub(crate) fn has_sent(&self, request: u64) -> bool {
        (1..=self.requests).contains(&request)
    }

    /// The comparison that sent this request.
    pub(crate) fn round_needing(&mut self, peer: Incarnation, request: u64) -> Option<&mut Round> {
        let round = self.peers.get_mut(&peer)?.round.as_mut()?;
        round.needs.contains_key(&request).then_some(round)
    }

    pub(crate) fn peers(&self) -> Vec<Incarnation> {
        self.peers.keys().copied().collect()
    }
}

/// The time from a comparison with `peer` that starts now to the next one. It differs from the
/// interval by up to a fifth, until the comparisons start at a phase that only the seed and the peer
/// decide. So all shards of a process compare with a peer at once, and share their datagrams.
// Rule pull-repair (R1).
fn wait_ms(interval_ms: u64, seed: u64, peer: Incarnation, now: Time) -> u64 {
    let interval_ms = interval_ms.max(1);
    let phase = xxh3_64_with_seed(&peer.0.to_le_bytes(), seed) % interval_ms;
    let mut until_phase = (phase + interval_ms - now.0 % interval_ms) % interval_ms;
    if until_phase < interval_ms / 2 {
        until_phase += interval_ms;
    }
    let shift_max = (interval_ms / 5).saturating_sub(1);
    until_phase.clamp(interval_ms - shift_max, interval_ms + shift_max)
}

#[cfg(test)]
mod tests;
