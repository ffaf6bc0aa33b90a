//! Touches that wait, so that they leave together. No request waits for a touch.
//!
//! They stay out of the outbox: there they would fill the window ahead of writes, and count as lag.

use std::collections::BTreeMap;
use std::mem::take;

use session::{
    AttributeMap, Delta, DeltaBody, Incarnation, Session, SessionFragment, SessionKey, Time,
    Timestamp,
};

use crate::cluster::Cluster;
use crate::event::Ticket;
use crate::limits::{BATCH_DELTAS_MAX, RETRANSMIT_MS_MIN, TICK_MS, TOUCH_WAIT_MS_MAX, TOUCHES_MAX};
use crate::message::{Batch, DeltaRefusal, Lane};
use crate::numbers::Number;

/// Touches leave with the first tick after each multiple of this many milliseconds. So all shards of
/// a process send at once, and share their datagrams.
const PERIOD_MS: u64 = TOUCH_WAIT_MS_MAX - TICK_MS;

/// What a touch needs to know of the copy that its request has read.
#[derive(Clone, Copy, Debug)]
pub struct TouchedCopy {
    /// `None` if the touch is for the refresh token of this copy.
    pub(crate) created: Option<Timestamp>,
    /// When half of the idle timeout has passed.
    pub(crate) late_after: Time,
}

impl TouchedCopy {
    /// For a touch of a session whose last access is not known. Only an owner lets it wait.
    pub const UNKNOWN: Self = Self { created: None, late_after: Time(0) };

    /// For a touch of this session.
    #[must_use]
    pub fn of(session: &Session) -> Self {
        let late_after = session.last_access.plus(session.header.idle_ms / 2);
        Self { created: Some(session.header.created), late_after }
    }

    /// For a touch of the refresh token that is used together with this session.
    #[must_use]
    pub const fn for_refresh_token(self) -> Self {
        Self { created: None, ..self }
    }
}

/// A use of a session.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Touch {
    pub(crate) created: Timestamp,
    pub(crate) time: Time,
    /// True if this node's own copy has the use, so that repair delivers it after a loss.
    pub(crate) is_stored: bool,
}

impl Touch {
    /// Every copy of the session covers its creation, so the delta fits any version.
    fn delta(self, key: SessionKey) -> Delta {
        let change = SessionFragment {
            header: None,
            base: self.created.into(),
            version: self.created.into(),
            attributes: AttributeMap::default(),
            last_access: self.time,
        };
        Delta { key, body: DeltaBody::Fragment(change) }
    }
}

/// A touch that an owner must execute, because this node has not read its refresh token.
#[derive(Clone, Copy, Hash)]
pub(crate) struct WaitingCommit {
    pub(crate) ticket: Ticket,
    pub(crate) deadline: Time,
}

/// A batch without an acknowledgement.
#[derive(Clone, Hash)]
struct InFlight {
    peer: Incarnation,
    lane: Lane,
    sent: Time,
    touches: Vec<(SessionKey, Touch)>,
}

impl InFlight {
    const fn is_overdue(&self, now: Time) -> bool {
        now.since(self.sent) > RETRANSMIT_MS_MIN
    }
}

/// The touches of one shard that the owners lack.
// Rule touches-travel-together (E5).
#[derive(Clone, Default, Hash)]
pub(crate) struct Touches {
    waiting: BTreeMap<SessionKey, Touch>,
    commits: BTreeMap<SessionKey, WaitingCommit>,
    /// When the waiting touches leave.
    due: Option<Time>,
    in_flight: BTreeMap<u64, InFlight>,
    /// Number of touches in all batches of `in_flight`.
    in_flight_touches: usize,
    batches: u64,
    /// True once no touch may wait any more.
    pub(crate) must_hurry: bool,
}

impl Touches {
    /// True if a touch of this copy may wait now.
    pub(crate) fn may_wait(&self, copy: TouchedCopy, now: Time) -> bool {
        // Writes or repair may fill a link for so long that the other copies would expire.
        let is_stuck = self.in_flight.values().next().is_some_and(|oldest| oldest.is_overdue(now));
        now <= copy.late_after && !self.must_hurry && !is_stuck && self.len() < TOUCHES_MAX
    }

    /// On the lane of repair, touches delay no write, and arrive before the next digests. But when a
    /// test has moved the clock, no fetch may overtake them.
    pub(crate) const fn lane(&self) -> Lane {
        if self.must_hurry { Lane::Live } else { Lane::Bulk }
    }

    pub(crate) fn add(&mut self, key: SessionKey, touch: Touch, now: Time) {
        let kept = self.waiting.entry(key).or_insert(touch);
        if kept.time < touch.time {
            *kept = touch;
        }
        self.schedule(now);
    }

    /// Returns the ticket of an earlier touch, which this touch replaces.
    pub(crate) fn add_commit(
        &mut self,
        key: SessionKey,
        commit: WaitingCommit,
        now: Time,
    ) -> Option<Ticket> {
        self.schedule(now);
        self.commits.insert(key, commit).map(|earlier| earlier.ticket)
    }

    fn schedule(&mut self, now: Time) {
        if self.due.is_none() {
            self.due = Some(now.plus(PERIOD_MS - now.0 % PERIOD_MS));
        }
    }

    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.due.is_some_and(|due| due <= now || self.must_hurry)
    }

    pub(crate) fn take_commits(&mut self) -> BTreeMap<SessionKey, WaitingCommit> {
        take(&mut self.commits)
    }

    /// The waiting touches, in batches for each reachable owner. A touch that no node has stored
    /// waits until an owner is reachable.
    pub(crate) fn take_batches(
        &mut self,
        cluster: &Cluster,
        now: Time,
    ) -> Vec<(Incarnation, Batch)> {
        self.due = None;
        let mut per_owner: BTreeMap<Incarnation, Vec<(SessionKey, Touch)>> = BTreeMap::new();
        for (key, touch) in take(&mut self.waiting) {
            let mut is_safe = touch.is_stored;
            for owner in cluster.placement.owners(key.slot()) {
                if cluster.is_reachable(owner) {
                    per_owner.entry(owner).or_default().push((key, touch));
                    is_safe = true;
                }
            }
            if !is_safe && !cluster.owns(key) {
                self.add(key, touch, now);
            }
        }
        let mut batches = Vec::new();
        for (peer, touches) in per_owner {
            for touches in touches.chunks(BATCH_DELTAS_MAX) {
                let number = Number::Touches(self.batches).encode();
                self.batches += 1;
                let deltas = touches.iter().map(|(key, touch)| touch.delta(*key)).collect();
                batches.push((peer, Batch { number, deltas }));
                self.in_flight_touches += touches.len();
                let (lane, touches) = (self.lane(), touches.to_vec());
                self.in_flight.insert(number, InFlight { peer, lane, sent: now, touches });
            }
        }
        batches
    }

    /// `peer` has answered a batch of touches.
    pub(crate) fn acknowledge(
        &mut self,
        peer: Incarnation,
        batch: u64,
        refused: &[(SessionKey, DeltaRefusal)],
        now: Time,
    ) {
        if self.in_flight.get(&batch).is_none_or(|sent| sent.peer != peer) {
            return;
        }
        for (key, touch) in self.remove_batch(batch) {
            // One of the two nodes has an old view, and will adopt that of the other.
            if !touch.is_stored && refused.contains(&(key, DeltaRefusal::NotOwner)) {
                self.add(key, touch, now);
            }
        }
    }

    /// Forgets the batches that are lost. Their touches wait again, unless repair delivers them.
    /// `is_lost` judges an overdue batch by its peer, its lane and the time when it was sent.
    pub(crate) fn handle_losses(
        &mut self,
        cluster: &Cluster,
        now: Time,
        mut is_lost: impl FnMut(Incarnation, Lane, Time) -> bool,
    ) {
        let mut lost = Vec::new();
        for (number, batch) in &self.in_flight {
            if !cluster.is_reachable(batch.peer)
                || (batch.is_overdue(now) && is_lost(batch.peer, batch.lane, batch.sent))
            {
                lost.push(*number);
            }
        }
        for number in lost {
            for (key, touch) in self.remove_batch(number) {
                if !touch.is_stored {
                    self.add(key, touch, now);
                }
            }
        }
    }

    fn remove_batch(&mut self, number: u64) -> Vec<(SessionKey, Touch)> {
        let Some(batch) = self.in_flight.remove(&number) else { return Vec::new() };
        self.in_flight_touches -= batch.touches.len();
        batch.touches
    }

    /// Number of touches that are on their way, once for each owner.
    pub(crate) const fn in_flight(&self) -> usize {
        self.in_flight_touches
    }

    /// The same, and those that wait.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.commits.len() + self.in_flight_touches
    }
}
