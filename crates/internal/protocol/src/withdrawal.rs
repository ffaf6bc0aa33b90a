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

use std::collections::{BTreeSet, VecDeque};

use session::{
    Incarnation, SKEW_MS_MAX, SessionKey, Side, SideStanding, Time, Timestamp, VersionVector,
};

use crate::limits::{HEARTBEAT_MS, RETURN_WITHIN_MS, SUSPECT_MS};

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
const _: () = assert!(NOTICE_MS > PROOF_AGE_MS_MAX + 2 * SKEW_MS_MAX);

/// What a member reaches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// The members that answer, and this one.
    pub processes: BTreeSet<Incarnation>,
    /// The number of nodes that should answer: all members, and the missing members and seeds.
    pub expected: usize,
}

impl Reach {
    fn is_majority(&self) -> bool {
        2 * self.processes.len() > self.expected
    }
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
    /// The side of this node; empty until it is a member.
    reach: Reach,
    /// Another reach that has not settled yet, and since when this node has it.
    unsettled: Option<(Reach, Time)>,
    /// No earlier write is a proof.
    proofs_after: Time,
    /// [`NOTICE_MS`] after this side last got weaker.
    noticed: Time,
    /// The highest side in the tokens that this node has signed before it got weaker. Until
    /// `noticed`, other sides may withdraw for that one.
    former_side: Option<Side>,
    has_had_majority: bool,
    /// True from a withdrawal until this side is a majority.
    has_withdrawn: bool,
    is_withdrawn: bool,
    /// [`WITHDRAWN_MS`] after the newest proof.
    proven_until: Time,
    probation_until: Time,
    /// Until then this node acts as if it missed nobody.
    disabled_until: Time,
    /// The latest visitor comes last.
    visitors: VecDeque<Visitor>,
}

impl Withdrawal {
    /// True if this node must refuse writes, and must not be ready.
    #[must_use]
    pub const fn is_withdrawn(&self) -> bool {
        self.is_withdrawn
    }

    /// True if a session that this side lacks may live on another one, which a proof has shown or
    /// may be about to show.
    #[must_use]
    pub fn may_lack_sessions(&self, now: Time) -> bool {
        now < self.proven_until.max(self.probation_until)
    }

    /// What the tokens of this node say. `None` stands for a side that never withdraws: it misses
    /// nobody, or is a majority that the other sides have had time to notice.
    #[must_use]
    pub fn side(&self, now: Time) -> Option<Side> {
        let nodes = self.reach.processes.len();
        let is_lasting = now >= self.noticed;
        let standing = if !self.reach.is_majority() {
            let is_behind = self.has_withdrawn || !self.has_had_majority;
            if is_behind { SideStanding::Behind } else { SideStanding::Minority }
        } else if nodes < self.reach.expected && !is_lasting {
            SideStanding::Majority
        } else {
            return None;
        };
        Some(Side {
            standing,
            nodes: nodes.try_into().unwrap_or(u16::MAX),
            is_established: self.has_had_majority,
            oldest: *self.reach.processes.first()?,
            is_lasting,
        })
    }

    /// A peer does not take part: it has the rule turned off, or its release cannot read a side.
    /// That peer may be cut off next, and then needs its tokens for as long as it awaits sessions.
    pub const fn handle_dissent(&mut self, now: Time) {
        self.disabled_until = now.plus(RETURN_WITHIN_MS);
    }

    /// Call it when this process joins, and at each tick while it is a member.
    // Rule withdraw-on-proof (G13).
    pub fn handle_tick(&mut self, reach: Reach, now: Time) {
        if self.is_withdrawn && now >= self.proven_until {
            self.is_withdrawn = false;
            self.probation_until = now.plus(PROBATION_MS_MAX);
            self.visitors.clear();
        }
        self.follow(reach, now);
        if self.unsettled.is_none() && self.has_enough_proof(now) {
            self.is_withdrawn = true;
            self.has_withdrawn = true;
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
        if !self.reach.processes.contains(&last_write.incarnation.process()) {
            let written = last_write.hlc.time();
            if written > now.plus(2 * SKEW_MS_MAX) {
                // One of the clocks is wrong. The last writes of a crashed node would soon look new.
                self.proofs_after = self.proofs_after.max(written.plus(WITHDRAWN_MS));
            }
            // The split has begun before this node suspected its peers.
            let split = self.proofs_after.minus(SUSPECT_MS + SETTLE_MS);
            visitor.is_foreign = written > split || !self.has_had_majority;
            if self.is_proof(own, signer, written) {
                visitor.proof = Some(written);
                self.proven_until = self.proven_until.max(written.plus(WITHDRAWN_MS));
            }
        }
        self.visitors.retain(|earlier| earlier.session != session);
        if self.visitors.len() == VISITORS_MAX {
            self.visitors.pop_front();
        }
        self.visitors.push_back(visitor);
    }

    /// True if this write of an unreachable process shows a higher side that serves without this one.
    // Rule sides-have-one-order (G12).
    fn is_proof(&self, own: Side, signer: Option<Side>, written: Time) -> bool {
        if written <= self.proofs_after {
            return false;
        }
        let has_noticed = written > self.noticed;
        let Some(other) = signer else {
            // The other half may be a new cluster whose seeds list only itself.
            let is_half = 2 * self.reach.processes.len() == self.reach.expected;
            return has_noticed && (!is_half || own.standing == SideStanding::Behind);
        };
        let nodes = usize::from(other.nodes);
        if !other.outranks(&own) || LOAD_FACTOR_MAX * nodes < self.reach.expected {
            return false;
        }
        let may_count_this_side = nodes + self.reach.processes.len() > self.reach.expected;
        let may_withdraw_too =
            other.is_lasting || self.former_side.is_some_and(|former| !other.outranks(&former));
        has_noticed || !(may_count_this_side || may_withdraw_too)
    }

    fn has_enough_proof(&self, now: Time) -> bool {
        let mut foreign = 0;
        let mut proofs = 0;
        for visitor in &self.visitors {
            foreign += usize::from(visitor.is_foreign);
            if let Some(written) = visitor.proof {
                proofs += usize::from(now.since(written) <= PROOF_AGE_MS_MAX);
            }
        }
        proofs >= PROOFS_MIN && 100 * foreign >= FOREIGN_PERCENT_MIN * self.visitors.len()
    }

    /// Takes the first reach and a growing majority at once, and any other once it has settled.
    fn follow(&mut self, mut reach: Reach, now: Time) {
        let has_shrunk = reach.processes.len() < self.reach.processes.len();
        let has_grown = reach.processes.len() > self.reach.processes.len();
        if now < self.disabled_until {
            reach.expected = reach.processes.len();
        } else if self.has_withdrawn && self.may_lack_sessions(now) && !has_grown {
            // The seeds may have dropped the nodes that a proof has shown to serve.
            reach.expected = reach.expected.max(self.reach.expected);
        }
        let unsettled = self.unsettled.take();
        if reach == self.reach {
            return;
        }
        let since = match unsettled {
            Some((earlier, since)) if earlier == reach => since,
            Some(_) | None => now,
        };
        let is_first = self.reach.processes.is_empty();
        if is_first {
            self.probation_until = now.plus(PROBATION_MS_MAX);
        }
        if is_first || reach.is_majority() && !has_shrunk || now.since(since) >= SETTLE_MS {
            self.adopt(reach, now);
        } else {
            self.unsettled = Some((reach, since));
        }
    }

    /// Changes the side. Earlier proofs were measured against the old one, so none of them counts.
    fn adopt(&mut self, reach: Reach, now: Time) {
        if now >= self.noticed {
            self.former_side = None;
        }
        let has_lost_majority = self.reach.is_majority() && !reach.is_majority();
        if has_lost_majority || !reach.processes.is_superset(&self.reach.processes) {
            if let Some(side) = self.side(now)
                && self.former_side.is_none_or(|former| side.outranks(&former))
            {
                self.former_side = Some(side);
            }
            self.noticed = now.plus(NOTICE_MS);
        }
        if reach.processes.len() > self.reach.processes.len() {
            // The sides may have met, although too many nodes are dead for a majority.
            self.proven_until = now;
        }
        if reach.is_majority() {
            self.has_had_majority = true;
            self.has_withdrawn = false;
            self.is_withdrawn = false;
            self.proven_until = Time::default();
            self.probation_until = Time::default();
        }
        self.reach = reach;
        self.proofs_after = now;
        self.visitors.clear();
    }
}

#[cfg(test)]
mod tests;
