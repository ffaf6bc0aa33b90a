//! Decides whether this node may trust its own copies, and confirm a write that it alone has.
//!
//! Writers stop waiting for a silent owner (rule C1). So a node that hears too few peers must assume
//! that it misses writes. It cannot tell whether it has paused or is cut off, and need not.
//!
//! ```text
//!            hears too few peers          hears enough again
//!  trusts ───────────────────────► silence ─────────────────► catches up
//!    ▲                               │  │                        │   ▲
//!    │   2 s, if it needs no peers   │  └──► withdrawn ──────────│───┘
//!    └───────────────────────────────┴───────────────────────────┘
//!                                   has compared with each awaited member, or given it up
//! ```
//!
//! The node stays an owner meanwhile. Its reads ask the other owners; `read/sources.rs` says how
//! long they wait.

use std::collections::BTreeMap;

use session::{Incarnation, Time};

use super::Cluster;
use crate::limits::{
    HEARTBEAT_MS, MERGE_WAIT_MS, NEIGHBOURS_PER_SIDE, PAUSE_MS, SUSPECT_MS, TICK_MS,
};
use crate::liveness::HEARTBEAT_LATE_MS;
use crate::member_list::PeerNeed;
use crate::membership::MemberName;

/// Two heartbeats of a peer are at most this many milliseconds apart, unless one is lost. Both ends
/// may be off by a tick.
const HEARTBEAT_GAP_MS_MAX: u64 = HEARTBEAT_MS + 2 * TICK_MS;

/// Why a node must not answer from its own copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReasonToAsk {
    /// It has no copy that all writes reach: other owners must answer.
    NotOwner,
    /// It may have missed writes. The answer waits for another owner, or until it has caught up.
    MissedWrites,
    /// It may have missed writes, and may be about to withdraw. Only another owner can answer.
    MayWithdraw,
    /// It has withdrawn, so the request fails.
    Withdrawn,
}

/// What a shard knows of the writes that it may have missed. This outlives a membership.
#[derive(Clone, Default, Hash)]
pub(crate) struct Trust {
    /// The other members that this node must reach, or it withdraws (rule G14). `None` unless it has
    /// clients without tokens.
    peer_need: Option<PeerNeed>,
    /// True while this node refuses writes. The others may go on without it (rule V16).
    is_minority: bool,
    last_tick: Option<Time>,
    /// Enough peers have been heard at this time or later. `None` without peers, and until their
    /// first heartbeats.
    contact: Option<Time>,
    /// True once a silence is noticed, until it ends.
    is_silence: bool,
    /// The members that may have writes which this process has missed. A merge gives the members new
    /// incarnations, so these are names.
    awaited: BTreeMap<MemberName, AwaitedMember>,
}

/// A member with which this node has not finished a comparison since its silence or refusal.
#[derive(Clone, Copy, Hash)]
struct AwaitedMember {
    /// When the wait began anew.
    since: Time,
    /// Its last sign of life, or `since` if that is later.
    heard: Time,
    /// True once it has answered a request that was sent after `since`. Heartbeats and deltas prove
    /// less: they may have waited in the socket while the member removed this node.
    has_answered: bool,
    /// True if its link is new. Only then can it be running in another cluster.
    has_new_link: bool,
}

impl AwaitedMember {
    const fn new(since: Time, has_new_link: bool) -> Self {
        Self { since, heard: since, has_answered: false, has_new_link }
    }
}

impl Trust {
    /// The state for the next membership, which begins `now`.
    pub(crate) fn rejoin(mut self, now: Time) -> Self {
        if self.is_silence {
            self.restart_waits(now);
        }
        Self { last_tick: Some(now), contact: None, is_silence: false, ..self }
    }

    fn restart_waits(&mut self, now: Time) {
        for member in self.awaited.values_mut() {
            *member = AwaitedMember::new(now, member.has_new_link);
        }
    }

    fn needs_peers(&self) -> bool {
        self.peer_need.as_ref().is_some_and(|need| !need.is_empty())
    }

    /// True if this node hears too few peers to go on serving.
    fn lacks_peers(&self) -> bool {
        self.needs_peers() && (self.is_silence || self.contact.is_none())
    }

    fn has_unnoticed_silence(&self, now: Time) -> bool {
        !self.is_silence && self.contact.is_some_and(|heard| now.since(heard) > HEARTBEAT_LATE_MS)
    }

    fn awaits_first_answer(&self) -> bool {
        self.awaited.values().any(|member| !member.has_answered)
    }
}

// Rule catch-up-after-silence (N7).
impl Cluster {
    // --- what follows from the state ---

    /// Why a request must not be answered from the copies of this node, whatever its key.
    // Rule serve-with-quorum (G14).
    pub(crate) fn doubt(&self, has_token: bool, now: Time) -> Option<ReasonToAsk> {
        let trust = &self.trust;
        let is_guarded = !has_token && self.has_clients_without_tokens();
        if trust.is_minority {
            return is_guarded.then_some(ReasonToAsk::Withdrawn);
        }
        // The request may run before the first tick after a pause.
        let is_unnoticed = trust.has_unnoticed_silence(now);
        if is_guarded && (trust.lacks_peers() || is_unnoticed && trust.needs_peers()) {
            return Some(ReasonToAsk::MayWithdraw);
        }
        let awaits_members =
            !trust.awaited.is_empty() || is_unnoticed && !self.connected.is_empty();
        awaits_members.then_some(ReasonToAsk::MissedWrites)
    }

    /// True while not even a request with a token may be answered from the copies of this node.
    pub(crate) fn may_have_missed_writes(&self, now: Time) -> bool {
        self.doubt(true, now).is_some()
    }

    /// True while the other members may have gone on without this node, and with new owners, before
    /// a read began. A member that has answered that read had not, whatever pause has followed.
    pub(crate) fn may_have_been_replaced(
        &self,
        has_answered_read: impl Fn(Incarnation) -> bool,
        now: Time,
    ) -> bool {
        for (name, member) in &self.trust.awaited {
            let mut answered = self.peers().filter(|peer| has_answered_read(*peer));
            if !member.has_answered && !answered.any(|peer| self.view.name_of(peer) == Some(name)) {
                return true;
            }
        }
        self.trust.has_unnoticed_silence(now)
    }

    /// True if a peer runs, even if it is suspected: after a cut, its heartbeats may return later than
    /// its messages.
    pub(crate) fn was_just_heard(&self, peer: Incarnation, now: Time) -> bool {
        let heard = self.peers.get(&peer).filter(|it| !it.has_ended).and_then(|it| it.heard);
        heard.is_some_and(|at| now.since(at) <= HEARTBEAT_LATE_MS)
    }

    /// True if a peer may have no reason yet to doubt its copies.
    // Rule ack-level (C1).
    pub(crate) fn may_trust_its_copies(&self, peer: Incarnation, now: Time) -> bool {
        let is_awaited = self.peers.get(&peer).is_some_and(|it| !it.is_given_up && !it.has_ended);
        self.was_just_heard(peer, now) || is_awaited && self.is_reachable(peer)
    }

    /// True if a peer that was last `heard` then may only seem silent, because this node has been cut
    /// off from all peers, and is going to withdraw.
    // Rule confirm-with-witness (C3).
    pub(crate) fn may_be_cut_off_since(&self, heard: Time) -> bool {
        let is_no_later = |contact: Time| contact.since(heard) <= HEARTBEAT_GAP_MS_MAX;
        self.trust.needs_peers() && self.trust.contact.is_some_and(is_no_later)
    }

    /// True if another owner must have a write, because the others may go on without this node.
    // Rule confirm-with-witness (C3).
    pub(crate) fn needs_witness(&self) -> bool {
        let trust = &self.trust;
        trust.is_minority
            || trust.lacks_peers()
            || trust.needs_peers() && trust.awaits_first_answer()
    }

    /// The peers that must have it too. Fewer may all be on a side without a quorum.
    pub(crate) fn witness_need(&self) -> Option<&PeerNeed> {
        self.peer_need().filter(|_| self.trust.is_minority || self.trust.lacks_peers())
    }

    pub(crate) const fn peer_need(&self) -> Option<&PeerNeed> {
        self.trust.peer_need.as_ref()
    }

    pub(crate) fn needs_peers(&self) -> bool {
        self.trust.needs_peers()
    }

    pub(crate) fn lacks_peers(&self) -> bool {
        self.trust.lacks_peers()
    }

    pub(crate) const fn has_clients_without_tokens(&self) -> bool {
        self.trust.peer_need.is_some()
    }

    pub(crate) const fn is_minority(&self) -> bool {
        self.trust.is_minority
    }

    pub(crate) const fn is_in_silence(&self) -> bool {
        self.trust.is_silence
    }

    /// True if this node has yet to compare with the peer.
    pub(crate) fn awaits_comparison_with(&self, peer: Incarnation) -> bool {
        self.awaited_member(peer).is_some()
    }

    /// The reachable peers with which this node has yet to compare.
    pub(crate) fn awaited_peers(&self) -> impl Iterator<Item = Incarnation> + '_ {
        self.peers().filter(|peer| self.awaits_comparison_with(*peer) && self.is_reachable(*peer))
    }

    /// Since when this node has waited for a first answer of the peer, if it does.
    pub(crate) fn awaits_answer_since(&self, peer: Incarnation) -> Option<Time> {
        self.awaited_member(peer).filter(|member| !member.has_answered).map(|member| member.since)
    }

    // --- inputs ---

    /// Returns the milliseconds since the last tick, if this process has paused in between. A pause
    /// does not count as the silence of a member.
    pub(crate) fn note_tick(&mut self, now: Time) -> Option<u64> {
        self.update_contact();
        let gap_ms = self.trust.last_tick.replace(now).map(|last| now.since(last));
        let pause_ms = gap_ms.filter(|ms| *ms > PAUSE_MS);
        if let Some(ms) = pause_ms {
            for member in self.trust.awaited.values_mut() {
                member.heard = member.heard.plus(ms).min(now);
            }
        }
        self.notice_silence(pause_ms.map(|_| now), now);
        pause_ms
    }

    /// A test has moved the clock forward, and no write has happened meanwhile.
    pub(crate) fn handle_skipped_time(&mut self, now: Time) {
        let heard = self.peers.values_mut().map(|peer| &mut peer.heard);
        for time in heard.chain([&mut self.trust.contact, &mut self.trust.last_tick]).flatten() {
            *time = now;
        }
    }

    pub(crate) fn set_peer_need(&mut self, need: PeerNeed) {
        self.trust.peer_need = Some(need);
    }

    pub(crate) fn give_up_owner(&mut self, owner: Incarnation) {
        if let Some(peer) = self.peers.get_mut(&owner) {
            peer.is_given_up = true;
        }
    }

    /// The process has ended, so its last signs of life count for nothing.
    pub(crate) fn note_ended(&mut self, process: Incarnation) {
        self.stop_awaiting(process);
        if let Some(peer) = self.peers.get_mut(&process) {
            peer.has_ended = true;
        }
    }

    /// Returns true if a refusal has ended, so that this node must catch up.
    pub(crate) fn set_minority(&mut self, is_minority: bool, now: Time) -> bool {
        let has_ended = std::mem::replace(&mut self.trust.is_minority, is_minority) && !is_minority;
        if has_ended {
            self.trust.restart_waits(now);
            self.await_members(AwaitedMember::new(now, true), |_| true);
        }
        has_ended
    }

    /// A heartbeat, a message or a new link shows that the peer runs. Returns true if that ends a
    /// silence, so that this node must catch up.
    pub(crate) fn note_sign_of_life(
        &mut self,
        from: Incarnation,
        is_beat: bool,
        now: Time,
    ) -> bool {
        if self.trust.has_unnoticed_silence(now) {
            self.update_contact();
            self.notice_silence(None, now);
        }
        if let Some(member) = self.awaited_member_mut(from) {
            member.heard = now;
        }
        let Some(peer) = self.peers.get_mut(&from) else { return false };
        peer.is_given_up = false;
        peer.has_ended = false;
        let is_first = peer.heard.is_none();
        if is_first && !is_beat {
            return false;
        }
        peer.heard = Some(now);
        // The next tick is soon enough for the messages of a healthy cluster.
        (is_beat || self.trust.is_silence) && self.review_contact(is_first.then_some(from), now)
    }

    /// Call it when the links, the peers or the need for them have changed. Returns true if a
    /// silence has ended. The `newcomer` has made no writes during the silence.
    pub(crate) fn review_contact(&mut self, newcomer: Option<Incarnation>, now: Time) -> bool {
        self.update_contact();
        let is_fresh = self.trust.contact.is_some_and(|at| now.since(at) <= HEARTBEAT_LATE_MS);
        let has_ended = self.trust.is_silence && is_fresh;
        if has_ended {
            self.trust.is_silence = false;
            self.trust.restart_waits(now);
            self.await_members(AwaitedMember::new(now, false), |peer| Some(peer) != newcomer);
        }
        self.notice_silence(None, now);
        has_ended
    }

    fn update_contact(&mut self) {
        if self.peers.is_empty() {
            self.trust.contact = None;
            self.trust.is_silence = false;
        } else {
            // Too few peers are reachable, so the silence has no beginning.
            let never = self.trust.contact.and(Some(Time(0)));
            self.trust.contact = self.last_contact().or(never);
        }
    }

    pub(super) fn note_new_link(&mut self, peer: Incarnation, now: Time) {
        if let Some(member) = self.awaited_member_mut(peer) {
            member.heard = now;
            member.has_new_link = true;
        }
    }

    /// The peer has answered a request that was sent after the wait for it began.
    pub(crate) fn note_first_answer(&mut self, peer: Incarnation) {
        if let Some(member) = self.awaited_member_mut(peer) {
            member.has_answered = true;
        }
    }

    /// A comparison with the peer is complete or has failed, or its process has ended.
    pub(crate) fn stop_awaiting(&mut self, peer: Incarnation) {
        if let Some(name) = self.view.name_of(peer) {
            self.trust.awaited.remove(name);
        }
    }

    /// Stops waiting for the members that stay silent, and returns them. In another cluster, a
    /// member answers only after the merge.
    pub(crate) fn give_up_silent_members(
        &mut self,
        expects_merge: bool,
        now: Time,
    ) -> Vec<MemberName> {
        if self.trust.is_minority || self.trust.lacks_peers() {
            return Vec::new();
        }
        let is_silent = |_: &MemberName, member: &mut AwaitedMember| {
            let wait_ms =
                if expects_merge && member.has_new_link { MERGE_WAIT_MS } else { SUSPECT_MS };
            now.since(member.heard) >= wait_ms
        };
        self.trust.awaited.extract_if(.., is_silent).map(|(name, _)| name).collect()
    }

    // --- helpers ---

    /// Awaits the members that this node reached before its silence. They count as silent since
    /// this process has `resumed`, or else since the last contact.
    fn notice_silence(&mut self, resumed: Option<Time>, now: Time) {
        if self.trust.has_unnoticed_silence(now) {
            self.trust.is_silence = true;
            let heard = resumed.unwrap_or_else(|| now.minus(HEARTBEAT_LATE_MS));
            self.await_members(AwaitedMember { heard, ..AwaitedMember::new(now, false) }, |_| true);
        }
    }

    fn await_members(&mut self, awaited: AwaitedMember, is_awaited: impl Fn(Incarnation) -> bool) {
        for peer in self.connected.iter().filter(|peer| is_awaited(**peer)) {
            if let Some(name) = self.view.name_of(*peer) {
                let member = self.trust.awaited.entry(name.clone()).or_insert(awaited);
                member.has_answered = false;
                member.has_new_link |= awaited.has_new_link;
            }
        }
    }

    /// The latest time since which one reachable peer has been heard, or those that this node needs.
    /// In a large cluster only the neighbours send heartbeats, so they stand for all peers.
    fn last_contact(&self) -> Option<Time> {
        let heard = |peer| self.peers.get(&peer).filter(|it| it.silent_since.is_none())?.heard;
        let peers = self.peers.len();
        match self.trust.peer_need.as_ref().filter(|need| !need.is_empty()) {
            Some(need) => need.met_since(heard, peers.min(2 * NEIGHBOURS_PER_SIDE), peers),
            None => self.peers().filter_map(heard).max(),
        }
    }

    fn awaited_member(&self, peer: Incarnation) -> Option<&AwaitedMember> {
        // Saves the search for the name on a healthy node.
        if self.trust.awaited.is_empty() {
            return None;
        }
        self.trust.awaited.get(self.view.name_of(peer)?)
    }

    fn awaited_member_mut(&mut self, peer: Incarnation) -> Option<&mut AwaitedMember> {
        if self.trust.awaited.is_empty() {
            return None;
        }
        self.trust.awaited.get_mut(self.view.name_of(peer)?)
    }
}
