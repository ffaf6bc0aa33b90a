//! Tells a request that is slow from one that was dropped.
//!
//! A lane delivers everything, in order, as fast as its link allows. So no timer can show that a
//! request is lost, and a repetition only lengthens the queue. But a process drops messages itself:
//! when a queue is full, or while it does not know their sender.
//!
//! A shard whose request is late therefore sends a *barrier*: an empty request on the same lane. Its
//! answer arrives behind the answers to all earlier requests. Those that are still missing then are
//! repeated. TCP finds losses in the same way (RACK-TLP, RFC 8985).

use std::collections::BTreeMap;

use session::{Incarnation, SessionKey, Time, VersionVector};

use crate::limits::BARRIER_RETRY_MS;
use crate::message::{Lane, Message};
use crate::numbers::Number;
use crate::retry_budget::backoff_ms;

/// What one shard knows of the lanes to the other members.
// Rule repeat-only-dropped (B7).
#[derive(Clone, Hash)]
pub(crate) struct Lanes {
    are_reliable: bool,
    lanes: BTreeMap<(Incarnation, Lane), LaneProgress>,
}

#[derive(Clone, Copy, Default, Hash)]
struct LaneProgress {
    /// No request from this time or earlier is in transit, and no immediate answer to one.
    flushed: Time,
    /// True if a later request is overdue.
    wants_barrier: bool,
    last_barrier: Time,
    /// Barriers in a row that were sent before the previous one was answered.
    tries: u32,
}

impl Lanes {
    pub(crate) const fn new(are_reliable: bool) -> Self {
        Self { are_reliable, lanes: BTreeMap::new() }
    }

    /// True if an overdue request, which was sent at `sent`, may be repeated. Otherwise it may
    /// still be in transit, and the next tick sends a barrier to find out.
    pub(crate) fn confirm_loss(&mut self, peer: Incarnation, lane: Lane, sent: Time) -> bool {
        if !self.are_reliable {
            return true;
        }
        let progress = self.lanes.entry((peer, lane)).or_default();
        let is_lost = sent <= progress.flushed;
        progress.wants_barrier |= !is_lost;
        is_lost
    }

    /// The peer has answered the barrier that was `sent` at this time.
    pub(crate) fn handle_answer(&mut self, peer: Incarnation, lane: Lane, sent: Time) {
        if let Some(progress) = self.lanes.get_mut(&(peer, lane)) {
            let sent = sent.min(progress.last_barrier);
            // A request of the same millisecond may have followed the barrier.
            progress.flushed = progress.flushed.max(sent.minus(1));
            if sent == progress.last_barrier {
                progress.tries = 0;
            }
        }
    }

    /// The link to the peer has changed, so its barriers may be lost.
    pub(crate) fn forget(&mut self, peer: Incarnation) {
        self.lanes.retain(|(other, _), _| *other != peer);
    }

    /// The view has changed, so peers that ignored this process may answer now.
    pub(crate) fn forget_all(&mut self) {
        self.lanes.clear();
    }

    /// The lanes that get a barrier now.
    pub(crate) fn take_due(&mut self, now: Time) -> Vec<(Incarnation, Lane)> {
        let mut due = Vec::new();
        for (lane, progress) in &mut self.lanes {
            let may_send = progress.tries == 0
                || now.since(progress.last_barrier) >= backoff_ms(BARRIER_RETRY_MS, progress.tries);
            if std::mem::take(&mut progress.wants_barrier) && may_send {
                progress.last_barrier = now;
                progress.tries = progress.tries.saturating_add(1);
                due.push(*lane);
            }
        }
        due
    }
}

/// The barrier for this lane. It is an ordinary request, so every release answers it.
pub(crate) fn barrier(lane: Lane, now: Time) -> Message {
    let request = Number::Barrier(now).encode();
    match lane {
        Lane::Live => {
            // Keys are hashes, so no session has this one.
            let key = SessionKey([u8::MAX; SessionKey::BYTES]);
            Message::Fetch { request, key, have: VersionVector::new() }
        }
        Lane::Bulk => Message::Need { request, wants: Vec::new() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::NOW;

    const PEER: Incarnation = Incarnation(2);

    /// Tests rule repeat-only-dropped (B7).
    #[test]
    fn a_barrier_covers_only_earlier_requests_on_its_own_lane() {
        let mut lanes = Lanes::new(true);
        assert_eq!(lanes.take_due(NOW), []);
        assert!(!lanes.confirm_loss(PEER, Lane::Live, NOW.minus(1)));
        assert_eq!(lanes.take_due(NOW), [(PEER, Lane::Live)]);
        lanes.handle_answer(PEER, Lane::Live, NOW);
        assert!(lanes.confirm_loss(PEER, Lane::Live, NOW.minus(1)));
        assert!(!lanes.confirm_loss(PEER, Lane::Bulk, NOW.minus(1)));
        assert!(!lanes.confirm_loss(Incarnation(3), Lane::Live, NOW.minus(1)));
        lanes.handle_answer(PEER, Lane::Live, Time(u64::MAX));
        assert!(!lanes.confirm_loss(PEER, Lane::Live, NOW), "no later barrier was sent");
    }

    /// Tests rule repeat-only-dropped (B7).
    #[test]
    fn bound_barrier_retry_ms() {
        let mut lanes = Lanes::new(true);
        let sends = |ms: &u64| {
            assert!(!lanes.confirm_loss(PEER, Lane::Bulk, NOW));
            !lanes.take_due(NOW.plus(*ms)).is_empty()
        };
        let times: Vec<u64> = (0..15_000).filter(sends).collect();
        assert_eq!(times, [0, BARRIER_RETRY_MS, 900, 2_100, 4_500, 9_300, 14_300]);
    }
}
