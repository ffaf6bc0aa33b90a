//! Says whether this node may have missed writes. Writers do not wait for a silent owner (rule C1).
//!
//! ```text
//! after                     this node doubts             until
//! a pause or a refusal      all of its copies            it has compared with the members that answer
//! a silence of all peers    that a session is missing    the deltas have had time to arrive
//! ```
//!
//! The node stays an owner meanwhile. Its reads ask the other owners; `read/sources.rs` says how
//! long they wait.

use session::{Incarnation, SessionKey, Time};

use super::{Cluster, Silence};
use crate::limits::{MERGE_WAIT_MS, RECONNECT_GRACE_MS, STALLED_MS, SUSPECT_MS};

/// Why this node may have missed writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    Pause,
    /// It has refused writes, or has withdrawn.
    Refusal,
}

/// A member with which this node has not finished a comparison since its pause or refusal.
#[derive(Clone, Copy, Hash)]
pub(crate) struct AwaitedMember {
    /// Its last sign of life, or the end of the pause or refusal if that is later.
    heard: Time,
    /// True once it has answered the first request of the comparison. Heartbeats and deltas prove
    /// less: they may have waited in the socket while the member removed this node.
    has_answered: bool,
    /// True if its link is new. Only then can it be running in another cluster.
    has_new_link: bool,
}

// Rule catch-up-after-pause (N7).
impl Cluster {
    /// True while this node must not answer from its own copies alone.
    pub(crate) fn may_have_missed_writes(&self, now: Time) -> bool {
        !self.awaited_members.is_empty() || self.has_just_resumed(now)
    }

    /// True while the other members may have gone on without this node, and with new owners.
    pub(crate) fn may_have_been_replaced(&self, now: Time) -> bool {
        self.awaited_members.values().any(|member| !member.has_answered)
            || self.has_just_resumed(now)
    }

    /// True if this node has yet to compare with the peer.
    pub(crate) fn awaits_comparison_with(&self, peer: Incarnation) -> bool {
        !self.awaited_members.is_empty()
            && self.view.name_of(peer).is_some_and(|name| self.awaited_members.contains_key(name))
    }

    /// True between a pause and the next tick, unless this node had no link before the pause.
    fn has_just_resumed(&self, now: Time) -> bool {
        self.silence.is_some_and(|silence| silence.is_tick_late(now)) && !self.connected.is_empty()
    }

    /// Returns true if this tick ends a pause.
    pub(crate) fn handle_tick(&mut self, now: Time) -> bool {
        let has_resumed = self.has_just_resumed(now);
        if let Some(silence) = &mut self.silence {
            silence.handle_tick(now);
        }
        has_resumed
    }

    pub(crate) fn handle_skipped_time(&mut self, now: Time) {
        // A tick on another thread may have taken the step for a pause already.
        self.awaited_members.clear();
        if let Some(silence) = &mut self.silence {
            silence.handle_heartbeat(now);
            silence.handle_tick(now);
        }
    }

    /// A pause or a refusal has ended.
    pub(crate) fn await_members(&mut self, absence: Absence, now: Time) {
        let has_new_link = absence == Absence::Refusal;
        let awaited = AwaitedMember { heard: now, has_answered: false, has_new_link };
        for member in self.awaited_members.values_mut() {
            *member = awaited;
        }
        for name in self.connected.iter().filter_map(|peer| self.view.name_of(*peer)) {
            self.awaited_members.insert(name.clone(), awaited);
        }
    }

    pub(crate) fn handle_heartbeat(&mut self, from: Option<Incarnation>, now: Time) {
        if !self.peers.is_empty() {
            self.silence.get_or_insert_with(|| Silence::new(now)).handle_heartbeat(now);
        }
        if let Some(peer) = from {
            self.note_sign_of_life(peer, now);
        }
    }

    pub(super) fn note_new_link(&mut self, peer: Incarnation, now: Time) {
        if let Some(member) = self.awaited_member(peer) {
            member.heard = now;
            member.has_new_link = true;
        }
    }

    pub(super) fn note_sign_of_life(&mut self, peer: Incarnation, now: Time) {
        if let Some(member) = self.awaited_member(peer) {
            member.heard = now;
        }
    }

    /// The peer has answered the first request of a comparison.
    pub(crate) fn note_comparison_begun(&mut self, peer: Incarnation) {
        if let Some(member) = self.awaited_member(peer) {
            member.has_answered = true;
        }
    }

    /// A comparison with the peer is complete, or has failed.
    pub(crate) fn stop_awaiting(&mut self, peer: Incarnation) {
        if let Some(name) = self.view.name_of(peer) {
            self.awaited_members.remove(name);
        }
    }

    /// Stops waiting for the members that stay silent. In another cluster, a member answers only
    /// after the merge.
    pub(crate) fn give_up_silent_members(&mut self, expects_merge: bool, now: Time) {
        self.awaited_members.retain(|_, member| {
            let wait_ms =
                if expects_merge && member.has_new_link { MERGE_WAIT_MS } else { SUSPECT_MS };
            now.since(member.heard) < wait_ms
        });
    }

    fn awaited_member(&mut self, peer: Incarnation) -> Option<&mut AwaitedMember> {
        // Saves the search for the name on a healthy node.
        if self.awaited_members.is_empty() {
            return None;
        }
        self.awaited_members.get_mut(self.view.name_of(peer)?)
    }

    /// For how many milliseconds a request without a token waits for the other owners before it is
    /// told that there is no such session. 0 unless this owner may have missed the session. A
    /// request may read many times since it `began`, but waits only once for peers that stay silent.
    // Rule ask-after-silence (N6).
    pub(crate) fn wait_after_silence_ms(&self, key: SessionKey, began: Time, now: Time) -> u64 {
        let Some(silence) = &self.silence else { return 0 };
        if !self.is_authoritative_for(key) {
            return 0;
        }
        let mut owners = self.placement.owners(key.slot());
        if silence.has_just_ended(now) && owners.any(|owner| owner != self.local) {
            // Peers that have removed this process accept a new link, but answer no fetch. This
            // process needs a moment more to learn of its removal.
            let has_reconnected =
                now.since(self.links_changed) < SUSPECT_MS && !self.connected.is_empty();
            if has_reconnected { SUSPECT_MS } else { RECONNECT_GRACE_MS }
        } else if silence.is_ongoing(now)
            && !silence.has_waited(began)
            && owners.any(|owner| self.is_reachable(owner))
        {
            STALLED_MS
        } else {
            0
        }
    }
}
