//! Decides whether this node leaves the load balancer, because the network is split and a higher
//! side serves the same visitors.
//!
//! A node cannot tell a crash from a cut, but the version tokens of its visitors can. A node that
//! misses others writes its [`Side`] into the tokens that it signs. A recent write of a process out
//! of reach, in the token of a higher side, is a *proof* that this side serves.
//!
//! ```text
//!             proofs, and enough visitors of other sides
//!  serves ──────────────────────────────────────────────► withdrawn
//!     ▲                                                     │   ▲
//!     │ no proof for PROBATION_MS    no proof for WITHDRAWN_MS  │ the same
//!     └─────────────────────────── on probation ◄───────────┘───┘
//! ```
//!
//! A majority ends each of these states at once. A node on probation is ready, but signs nobody out.
//! A first withdrawal for a single node lasts only for `SHORT_WITHDRAWN_MS`.

use std::collections::{BTreeSet, VecDeque};

use session::{
    Incarnation, SKEW_MS_MAX, SessionKey, Side, SideStanding, Time, Timestamp, VersionVector,
};

use crate::limits::{HEARTBEAT_MS, PAUSE_MS, RETURN_WITHIN_MS, SUSPECT_MS};

/// A smaller side counts once it has lasted for this many milliseconds. Peers that are cut off
/// together are suspected within one heartbeat of each other.
const SETTLE_MS: u64 = HEARTBEAT_MS + 100;

/// An older write makes no node withdraw, in milliseconds. Most visitors who have written come back
/// sooner.
const PROOF_AGE_MS_MAX: u64 = 15_000;

/// After this many milliseconds, every other side has noticed a split (rule D1), and no token from
/// before it is a proof.
const NOTICE_MS: u64 = 20_000;

/// A node stays withdrawn until its newest proof is this old, in milliseconds. No proof reaches a
/// node outside of the balancer, so this is also the outage if the higher side dies.
const WITHDRAWN_MS: u64 = 120_000;

/// The same for a first withdrawal whose proofs all name a side of one node, in milliseconds. A
/// failing machine often loses its network first, and dies soon afterwards. A larger side rarely dies
/// as a whole, and each return into a split fails some requests.
const SHORT_WITHDRAWN_MS: u64 = 15_000;

/// For this many milliseconds after a pause, a process may not know whom it reaches. Its peers may
/// have gone on as a side without it.
const JUST_RESUMED_MS: u64 = 5_000;

/// The side in the tokens that must prove nothing. Every side outranks it.
const EMPTY_SIDE: Side = Side {
    standing: SideStanding::Behind,
    nodes: 0,
    is_established: false,
    oldest: Incarnation(0),
    is_lasting: false,
};

/// After its return or its founding, a minority waits for a proof before it signs anybody out: for
/// this many milliseconds from its first visitor.
const PROBATION_MS: u64 = 30_000;

/// Without visitors, the probation ends after this many milliseconds. A load balancer may need
/// five checks, 30 s apart, before it takes a node back.
const PROBATION_MS_MAX: u64 = 300_000;

/// The share of other sides is measured among this many of the latest visitors. Each session counts
/// once, however often its cookie is sent.
const VISITORS_MAX: usize = 200;

/// A node withdraws only if this part of its visitors comes from other sides. Behind sticky routing
/// there are fewer, and a withdrawal would cost more sessions than it saves.
const FOREIGN_PERCENT_MIN: usize = 5;

/// This many sessions must bring a proof, so that a copied cookie is not enough.
const PROOFS_MIN: usize = 2;

/// No node withdraws for a side that would get more than this many times its usual load.
const LOAD_FACTOR_MAX: usize = 3;

const _: () = assert!(NOTICE_MS > 8 * SUSPECT_MS + SETTLE_MS + 2 * SKEW_MS_MAX);
const _: () = assert!(JUST_RESUMED_MS > HEARTBEAT_MS + SUSPECT_MS + SETTLE_MS);
const _: () = assert!(NOTICE_MS > PROOF_AGE_MS_MAX + 2 * SKEW_MS_MAX);

/// What a member reaches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Reach {
    /// The members that answer, and this one.
    pub(super) processes: BTreeSet<Incarnation>,
    /// The number of nodes that should answer: all members, and the missing members and seeds.
    pub(super) expected: usize,
}

impl Reach {
    fn is_majority(&self) -> bool {
        2 * self.processes.len() > self.expected
    }
}

#[derive(Debug)]
struct UnsettledReach {
    reach: Reach,
    since: Time,
}

#[derive(Clone, Copy, Debug)]
struct Visitor {
    session: SessionKey,
    /// True if another side has made the last write of the session.
    is_foreign: bool,
    /// The time of that write, if its token is a proof.
    proof: Option<Time>,
}

/// Whether this process has withdrawn. It runs once per process, beside the shards.
#[derive(Debug, Default)]
pub struct Withdrawal {
    settled_reach: Reach,
    unsettled_reach: Option<UnsettledReach>,
    ignores_writes_until: Time,
    others_notice_loss_by: Time,
    highest_side_before_loss: Option<Side>,
    has_had_majority: bool,
    has_withdrawn_since_majority: bool,
    is_withdrawn: bool,
    returns_at: Time,
    last_return: Option<Time>,
    expects_higher_side_until: Time,
    probation_until: Time,
    peer_dissents_until: Time,
    is_stopping: bool,
    last_tick: Option<Time>,
    has_just_resumed_until: Time,
    latest_visitors: VecDeque<Visitor>,
}

impl Withdrawal {
    /// True if this node must not be ready, and must refuse all writes but plain ends.
    #[must_use]
    pub(super) const fn is_withdrawn(&self) -> bool {
        self.is_withdrawn
    }

    /// True if a session that this side lacks may live on another one, which a proof has shown or
    /// may be about to show.
    #[must_use]
    pub fn may_lack_sessions(&self, now: Time) -> bool {
        now < self.expects_higher_side_until.max(self.probation_until)
    }

    /// What the tokens of this node say: usually its [`side`](Self::side). But no node may withdraw
    /// for a node that is about to end, or that does not know yet whom it reaches.
    // Rule sides-have-one-order (G12).
    #[must_use]
    pub(super) fn side_for_tokens(&self, now: Time) -> Option<Side> {
        if self.had_dissent_at_last_tick() {
            return None;
        }
        // Requests may run before the first tick after a pause.
        let has_just_resumed = self.has_missed_ticks(now) || now < self.has_just_resumed_until;
        let misses_nodes = self.settled_reach.processes.len() < self.settled_reach.expected;
        if has_just_resumed || (self.is_stopping && misses_nodes) {
            return Some(EMPTY_SIDE);
        }
        self.side(now)
    }

    /// The side of this node. `None` stands for a side that never withdraws: it misses nobody, or is
    /// a majority that the other sides have had time to notice.
    #[must_use]
    pub fn side(&self, now: Time) -> Option<Side> {
        let nodes = self.settled_reach.processes.len();
        let is_lasting = now >= self.others_notice_loss_by;
        let standing = if !self.settled_reach.is_majority() {
            let is_behind = self.has_withdrawn_since_majority || !self.has_had_majority;
            if is_behind { SideStanding::Behind } else { SideStanding::Minority }
        } else if nodes < self.settled_reach.expected && !is_lasting {
            SideStanding::Majority
        } else {
            return None;
        };
        Some(Side {
            standing,
            nodes: nodes.try_into().unwrap_or(u16::MAX),
            is_established: self.has_had_majority,
            oldest: *self.settled_reach.processes.first()?,
            is_lasting,
        })
    }

    /// A peer does not take part: it has the rule turned off, or its release cannot read a side.
    /// That peer may be cut off next, and then needs its tokens for as long as it awaits sessions.
    pub const fn handle_dissent(&mut self, now: Time) {
        self.peer_dissents_until = now.plus(RETURN_WITHIN_MS);
    }

    /// This process has begun to drain.
    pub const fn handle_stop(&mut self) {
        self.is_stopping = true;
    }

    /// An operator says that the other sides are gone. The node returns on probation, in case the
    /// operator is wrong.
    // Rule withdraw-on-proof (G13).
    pub fn handle_others_gone(&mut self, now: Time) {
        if self.is_withdrawn {
            self.expects_higher_side_until = now;
            self.return_on_probation(now);
        }
    }

    /// Call it when this process joins, and at each tick while it is a member.
    // Rule withdraw-on-proof (G13).
    pub(super) fn handle_tick(&mut self, reach: Reach, now: Time) {
        if self.has_missed_ticks(now) {
            self.has_just_resumed_until = now.plus(JUST_RESUMED_MS);
            if self.had_dissent_at_last_tick() {
                self.handle_dissent(now);
            }
        }
        self.last_tick = Some(now);
        if self.is_withdrawn && now >= self.returns_at {
            self.return_on_probation(now);
        }
        self.follow(reach, now);
        if self.unsettled_reach.is_none() && self.has_enough_proof(now) {
            self.is_withdrawn = true;
            self.has_withdrawn_since_majority = true;
        }
    }

    /// A visitor has sent a valid token with these writes, which `signer` has signed.
    // Rule withdraw-on-proof (G13).
    pub fn handle_visitor(
        &mut self,
        session: SessionKey,
        writes: &VersionVector,
        signer: Option<Side>,
        now: Time,
    ) {
        let Some(own) = self.side(now) else { return };
        self.probation_until = self.probation_until.min(now.plus(PROBATION_MS));
        let stamps = writes.iter().map(|(incarnation, hlc)| Timestamp { hlc, incarnation });
        let Some(last_write) = stamps.max() else { return };
        if own.standing == SideStanding::Majority {
            return;
        }
        let mut visitor = Visitor { session, is_foreign: false, proof: None };
        if !self.settled_reach.processes.contains(&last_write.incarnation.process()) {
            let written = last_write.hlc.time();
            if written > now.plus(2 * SKEW_MS_MAX) {
                // One of the clocks is wrong. The last writes of a crashed node would soon look new.
                self.ignores_writes_until =
                    self.ignores_writes_until.max(written.plus(WITHDRAWN_MS));
            }
            // The split has begun before this node suspected its peers.
            let split = self.ignores_writes_until.minus(SUSPECT_MS + SETTLE_MS);
            visitor.is_foreign = written > split || !self.has_had_majority;
            if self.is_proof(own, signer, written) {
                visitor.proof = Some(written);
                self.expects_higher_side_until =
                    self.expects_higher_side_until.max(written.plus(WITHDRAWN_MS));
                self.returns_at = self.returns_at.max(written.plus(self.withdrawn_ms(signer)));
            }
        }
        self.latest_visitors.retain(|earlier| earlier.session != session);
        if self.latest_visitors.len() == VISITORS_MAX {
            self.latest_visitors.pop_front();
        }
        self.latest_visitors.push_back(visitor);
    }

    /// True if this write of an unreachable process shows a higher side that serves without this one.
    // Rule sides-have-one-order (G12).
    fn is_proof(&self, own: Side, signer: Option<Side>, written: Time) -> bool {
        // A write from before this side formed may be the last one of a node that has crashed.
        if written <= self.ignores_writes_until {
            return false;
        }
        // At the time of this write, the writer must have known that it cannot reach this side.
        let has_noticed = written > self.others_notice_loss_by;
        let Some(other) = signer else {
            // A token without a side comes from a majority, or from a node that has not noticed the
            // split yet. But no majority can exist beside half of the nodes: there the writer may be
            // a new cluster whose seeds list only itself. So a half gives way only if it lacks logins.
            let is_half = 2 * self.settled_reach.processes.len() == self.settled_reach.expected;
            return has_noticed && (!is_half || own.standing == SideStanding::Behind);
        };
        // Only the lower of two sides withdraws, so that one of them always serves.
        if !other.outranks(&own) {
            return false;
        }
        // A very small side could not carry the visitors of all nodes.
        let nodes = usize::from(other.nodes);
        if LOAD_FACTOR_MAX * nodes < self.settled_reach.expected {
            return false;
        }
        // If both sides together have more nodes than exist, the other side still counts some nodes
        // of this one. It may be the lower side once it has noticed their loss.
        let may_count_this_side =
            nodes + self.settled_reach.processes.len() > self.settled_reach.expected;
        // Visitors still carry the tokens that this node signed before it lost members. Those
        // tokens could make the other side withdraw too, and then no node is ready. That happens if
        // they name a higher side, or if the other side accepts plain tokens.
        let may_withdraw_too = other.is_lasting
            || self.highest_side_before_loss.is_some_and(|former| !other.outranks(&former));
        // Both doubts end once the other side has had time to notice the split.
        has_noticed || !(may_count_this_side || may_withdraw_too)
    }

    /// How long a proof that `signer` has signed keeps this node withdrawn.
    fn withdrawn_ms(&self, signer: Option<Side>) -> u64 {
        match signer {
            Some(other) if other.nodes == 1 && self.last_return.is_none() => SHORT_WITHDRAWN_MS,
            Some(_) | None => WITHDRAWN_MS,
        }
    }

    fn return_on_probation(&mut self, now: Time) {
        self.is_withdrawn = false;
        self.last_return = Some(now);
        self.probation_until = now.plus(PROBATION_MS_MAX);
        self.latest_visitors.clear();
    }

    /// A pause does not end a dissent, because this process could not hear the peer meanwhile.
    fn had_dissent_at_last_tick(&self) -> bool {
        self.last_tick.is_some_and(|tick| tick < self.peer_dissents_until)
    }

    fn has_missed_ticks(&self, now: Time) -> bool {
        self.last_tick.is_some_and(|tick| now.since(tick) > PAUSE_MS)
    }

    fn has_enough_proof(&self, now: Time) -> bool {
        let mut foreign = 0;
        let mut proofs = 0;
        for visitor in &self.latest_visitors {
            foreign += usize::from(visitor.is_foreign);
            // The higher side may have died while this node was out of the balancer.
            if let Some(written) = visitor.proof
                && self.last_return.is_none_or(|returned| written >= returned)
            {
                proofs += usize::from(now.since(written) <= PROOF_AGE_MS_MAX);
            }
        }
        proofs >= PROOFS_MIN && 100 * foreign >= FOREIGN_PERCENT_MIN * self.latest_visitors.len()
    }

    /// Takes the first reach and a growing majority at once, and any other once it has settled.
    fn follow(&mut self, mut reach: Reach, now: Time) {
        let has_shrunk = reach.processes.len() < self.settled_reach.processes.len();
        let has_grown = reach.processes.len() > self.settled_reach.processes.len();
        if now < self.peer_dissents_until {
            reach.expected = reach.processes.len();
        } else if self.has_withdrawn_since_majority && self.may_lack_sessions(now) && !has_grown {
            // The seeds may have dropped the nodes that a proof has shown to serve.
            reach.expected = reach.expected.max(self.settled_reach.expected);
        }
        let unsettled = self.unsettled_reach.take();
        if reach == self.settled_reach {
            return;
        }
        let since = match unsettled {
            Some(earlier) if earlier.reach == reach => earlier.since,
            Some(_) | None => now,
        };
        let is_first = self.settled_reach.processes.is_empty();
        if is_first {
            self.probation_until = now.plus(PROBATION_MS_MAX);
        }
        if is_first || reach.is_majority() && !has_shrunk || now.since(since) >= SETTLE_MS {
            self.adopt(reach, now);
        } else {
            self.unsettled_reach = Some(UnsettledReach { reach, since });
        }
    }

    /// Changes the side. Earlier proofs were measured against the old one, so none of them counts.
    fn adopt(&mut self, reach: Reach, now: Time) {
        if now >= self.others_notice_loss_by {
            self.highest_side_before_loss = None;
        }
        let has_lost_majority = self.settled_reach.is_majority() && !reach.is_majority();
        if has_lost_majority || !reach.processes.is_superset(&self.settled_reach.processes) {
            if let Some(side) = self.side(now)
                && self.highest_side_before_loss.is_none_or(|former| side.outranks(&former))
            {
                self.highest_side_before_loss = Some(side);
            }
            self.others_notice_loss_by = now.plus(NOTICE_MS);
        }
        if reach.processes.len() > self.settled_reach.processes.len() {
            // The sides may have met, although too many nodes are dead for a majority.
            self.expects_higher_side_until = now;
            self.returns_at = now;
        }
        if reach.is_majority() {
            self.has_had_majority = true;
            self.has_withdrawn_since_majority = false;
            self.is_withdrawn = false;
            self.returns_at = Time::default();
            self.last_return = None;
            self.expects_higher_side_until = Time::default();
            self.probation_until = Time::default();
        }
        self.settled_reach = reach;
        self.ignores_writes_until = now;
        self.latest_visitors.clear();
    }
}

#[cfg(test)]
mod tests;
