//! What a shard may answer and confirm by itself. The [`Standing`](crate::Standing) of the process
//! says when it hears too few peers. The shard then doubts its copies until it has compared with each
//! member that may have newer ones.
//!
//! The node stays an owner meanwhile. Its reads ask the other owners; `read/sources.rs` says how
//! long they wait.

use std::collections::BTreeMap;

use session::{Incarnation, Time};

use super::Cluster;
use crate::limits::{HEARTBEAT_MS, MERGE_WAIT_MS, SUSPECT_MS, TICK_MS};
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

/// What the [`Standing`](crate::Standing) of a process tells its shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustChange {
    /// Enough peers have been heard at this time or later, so the shards serve until shortly after it.
    /// `None` without peers, and until their first heartbeats. This causes no output, and needs no
    /// tick.
    Contact(Option<Time>),
    /// The process runs again after a pause of this many milliseconds.
    Resumed(u64),
    /// The process hears too few peers.
    SilenceBegan {
        /// The peers that answered until now.
        peers: Vec<Incarnation>,
        /// They count as silent since this time.
        heard: Time,
    },
    /// The process hears enough peers again.
    SilenceEnded {
        /// The peers that answer.
        peers: Vec<Incarnation>,
        /// The process whose heartbeat has ended the silence.
        heartbeat_of: Option<Incarnation>,
    },
    /// The process has clients without tokens, and withdraws unless it reaches these other members
    /// (rule G14).
    Need(PeerNeed),
    /// The process begins or ceases to refuse writes. Meanwhile it calls nothing lost, because the
    /// other side may have it (rule V16).
    Withdrawn(bool),
}

/// The last [`TrustChange`]s, and what a shard knows of the writes that it may have missed. This
/// outlives a membership.
#[derive(Clone, Default, Hash)]
pub(crate) struct Doubts {
    /// `None` unless this node has clients without tokens.
    peer_need: Option<PeerNeed>,
    is_minority: bool,
    contact: Option<Time>,
    is_silence: bool,
    /// True if the last input came so long after `contact` that the process is about to report a
    /// silence. It may have paused in the middle of a tick.
    is_silence_due: bool,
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

impl Doubts {
    /// The state for the next membership, which begins `now`.
    pub(crate) fn rejoin(mut self, now: Time) -> Self {
        if self.is_silence {
            self.restart_waits(now);
        }
        Self { contact: None, is_silence: false, is_silence_due: false, ..self }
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
        self.needs_peers() && (self.is_silence || self.is_silence_due || self.contact.is_none())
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
        let doubts = &self.doubts;
        let is_guarded = !has_token && self.has_clients_without_tokens();
        if doubts.is_minority {
            return is_guarded.then_some(ReasonToAsk::Withdrawn);
        }
        // The request may run before the first tick after a pause.
        let is_unnoticed = doubts.has_unnoticed_silence(now);
        if is_guarded && (doubts.lacks_peers() || is_unnoticed && doubts.needs_peers()) {
            return Some(ReasonToAsk::MayWithdraw);
        }
        let awaits_members =
            !doubts.awaited.is_empty() || is_unnoticed && !self.connected.is_empty();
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
        for (name, member) in &self.doubts.awaited {
            let mut answered = self.peers().filter(|peer| has_answered_read(*peer));
            if !member.has_answered && !answered.any(|peer| self.view.name_of(peer) == Some(name)) {
                return true;
            }
        }
        self.doubts.has_unnoticed_silence(now)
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
        self.doubts.needs_peers() && self.doubts.contact.is_some_and(is_no_later)
    }

    /// True if another owner must have a write, because the others may go on without this node.
    // Rule confirm-with-witness (C3).
    pub(crate) fn needs_witness(&self) -> bool {
        let doubts = &self.doubts;
        doubts.is_minority
            || doubts.lacks_peers()
            || doubts.needs_peers() && doubts.awaits_first_answer()
    }

    /// The peers that must have it too. Fewer may all be on a side without a quorum.
    pub(crate) fn witness_need(&self) -> Option<&PeerNeed> {
        self.peer_need().filter(|_| self.doubts.is_minority || self.doubts.lacks_peers())
    }

    pub(crate) const fn peer_need(&self) -> Option<&PeerNeed> {
        self.doubts.peer_need.as_ref()
    }

    pub(crate) fn needs_peers(&self) -> bool {
        self.doubts.needs_peers()
    }

    pub(crate) fn lacks_peers(&self) -> bool {
        self.doubts.lacks_peers()
    }

    pub(crate) const fn has_clients_without_tokens(&self) -> bool {
        self.doubts.peer_need.is_some()
    }

    pub(crate) const fn is_minority(&self) -> bool {
        self.doubts.is_minority
    }

    /// True if other members may have gone on without this process, which has yet to report its
    /// silence, as just after a pause.
    pub(crate) fn may_have_been_passed_over(&self, now: Time) -> bool {
        self.doubts.has_unnoticed_silence(now) && self.may_be_passed_over()
    }

    /// False if no other member can serve without this one: it is the tie-breaker of two, or the last.
    pub(crate) fn may_be_passed_over(&self) -> bool {
        self.has_running_peer() && (self.peers.len() > 1 || self.needs_peers())
    }

    /// False if all other members have stopped, or their ports are closed.
    pub(crate) fn has_running_peer(&self) -> bool {
        self.peers.values().any(|peer| !peer.has_ended)
    }

    pub(crate) const fn is_in_silence(&self) -> bool {
        self.doubts.is_silence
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

    /// Call it before an input may confirm a write. Returns true if a silence is due.
    pub(crate) fn note_time(&mut self, now: Time) -> bool {
        self.doubts.is_silence_due = self.doubts.has_unnoticed_silence(now);
        self.doubts.is_silence_due
    }

    /// Returns true if a silence or a refusal has ended, so that this node must catch up.
    pub(crate) fn handle_trust(&mut self, change: &TrustChange, now: Time) -> bool {
        match change {
            TrustChange::Contact(contact) => {
                self.doubts.contact = *contact;
                self.doubts.is_silence &= contact.is_some();
            }
            TrustChange::Resumed(pause_ms) => {
                for member in self.doubts.awaited.values_mut() {
                    member.heard = member.heard.plus(*pause_ms).min(now);
                }
            }
            TrustChange::SilenceBegan { peers, heard } => {
                self.doubts.is_silence = true;
                let awaited = AwaitedMember { heard: *heard, ..AwaitedMember::new(now, false) };
                self.await_members(peers.iter().copied(), awaited);
            }
            TrustChange::SilenceEnded { peers, heartbeat_of } => {
                self.doubts.is_silence = false;
                self.doubts.restart_waits(now);
                // A process that is heard for the first time has made no writes during the silence.
                let is_new = |process| self.peers.get(process).is_some_and(|it| it.heard.is_none());
                let newcomer = heartbeat_of.as_ref().filter(|process| is_new(process));
                let peers = peers.iter().filter(|peer| Some(*peer) != newcomer);
                self.await_members(peers.copied(), AwaitedMember::new(now, false));
                return true;
            }
            TrustChange::Need(need) => self.doubts.peer_need = Some(need.clone()),
            TrustChange::Withdrawn(is_minority) => return self.set_minority(*is_minority, now),
        }
        false
    }

    /// A test has moved the clock forward, and no write has happened meanwhile.
    pub(crate) fn handle_skipped_time(&mut self, now: Time) {
        let heard = self.peers.values_mut().map(|peer| &mut peer.heard);
        for time in heard.chain([&mut self.doubts.contact]).flatten() {
            *time = now;
        }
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

    /// A heartbeat, a message or a new link shows that the peer runs.
    pub(crate) fn note_sign_of_life(&mut self, from: Incarnation, is_beat: bool, now: Time) {
        if let Some(member) = self.awaited_member_mut(from) {
            member.heard = now;
        }
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.is_given_up = false;
        peer.has_ended = false;
        if is_beat || peer.heard.is_some() {
            peer.heard = Some(now);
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
            self.doubts.awaited.remove(name);
        }
    }

    /// Stops waiting for the members that stay silent, and returns them. In another cluster, a
    /// member answers only after the merge.
    pub(crate) fn give_up_silent_members(
        &mut self,
        expects_merge: bool,
        now: Time,
    ) -> Vec<MemberName> {
        if self.doubts.is_minority || self.doubts.lacks_peers() {
            return Vec::new();
        }
        let is_silent = |_: &MemberName, member: &mut AwaitedMember| {
            let wait_ms =
                if expects_merge && member.has_new_link { MERGE_WAIT_MS } else { SUSPECT_MS };
            now.since(member.heard) >= wait_ms
        };
        self.doubts.awaited.extract_if(.., is_silent).map(|(name, _)| name).collect()
    }

    // --- helpers ---

    /// Returns true if a refusal has ended.
    fn set_minority(&mut self, is_minority: bool, now: Time) -> bool {
        let has_ended =
            std::mem::replace(&mut self.doubts.is_minority, is_minority) && !is_minority;
        if has_ended {
            self.doubts.restart_waits(now);
            self.await_members(self.connected.clone(), AwaitedMember::new(now, true));
        }
        has_ended
    }

    fn await_members(
        &mut self,
        peers: impl IntoIterator<Item = Incarnation>,
        awaited: AwaitedMember,
    ) {
        for name in peers.into_iter().filter_map(|peer| self.view.name_of(peer)) {
            let member = self.doubts.awaited.entry(name.clone()).or_insert(awaited);
            member.has_answered = false;
            member.has_new_link |= awaited.has_new_link;
        }
    }

    fn awaited_member(&self, peer: Incarnation) -> Option<&AwaitedMember> {
        // Saves the search for the name on a healthy node.
        if self.doubts.awaited.is_empty() {
            return None;
        }
        self.doubts.awaited.get(self.view.name_of(peer)?)
    }

    fn awaited_member_mut(&mut self, peer: Incarnation) -> Option<&mut AwaitedMember> {
        if self.doubts.awaited.is_empty() {
            return None;
        }
        self.doubts.awaited.get_mut(self.view.name_of(peer)?)
    }
}
