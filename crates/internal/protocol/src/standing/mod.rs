//! Decides whether this process may serve. It runs once per process, beside the shards.
//!
//! ```text
//!  ticks ─────────────────► pauses ───┐
//!  links, heartbeats ─────► liveness ─┼─► trust ──► TrustChange, for all shards
//!  lists, seeds, proofs ──► fencing ──┘
//! ```
//!
//! The process *serves* until a short time after it has last heard enough peers. Then it *doubts*
//! its copies, and without a quorum it *withdraws*. A shard keeps that verdict, and the members with
//! which it has yet to compare.

mod pauses;
#[cfg(test)]
mod tests;
mod trust;

use std::collections::BTreeSet;

use session::{Incarnation, Time};

use self::pauses::Pauses;
use self::trust::Trust;
use crate::cluster::TrustChange;
use crate::fencing::{Contacts, Fencing};
use crate::liveness::{Heartbeat, Liveness, LivenessEvent};
use crate::member_list::PeerNeed;
use crate::membership::{Copies, MemberName, View};

/// What the driver must carry out, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StandingEvent {
    /// Pass it to [`Node::handle_trust`](crate::Node::handle_trust) of each shard.
    Trust(TrustChange),
    /// A heartbeat is due, or a peer or the clock has changed its state.
    Liveness(LivenessEvent),
}

/// Whether this process may serve.
///
/// Call [`review`](Self::review) after a tick, and after a change of the view, the links or the
/// [`fencing`](Self::fencing). After any call, take all [events](Self::poll_event).
#[derive(Debug)]
pub struct Standing {
    /// Which members answer, and whether the clocks agree.
    pub liveness: Liveness,
    /// The list of the members that count, and the proofs of another side.
    pub fencing: Fencing,
    view: View,
    /// This process, if it is a member of `view`.
    own: Option<Incarnation>,
    pauses: Pauses,
    trust: Trust,
}

impl Standing {
    /// The standing of a process that is not a member yet.
    #[must_use]
    pub fn new(process: Incarnation, fencing: Fencing) -> Self {
        Self {
            liveness: Liveness::new(process),
            fencing,
            view: View::fixed([], Copies::All),
            own: None,
            pauses: Pauses::default(),
            trust: Trust::default(),
        }
    }

    // --- getters ---

    /// The members that answer, and this one.
    #[must_use]
    pub fn reached(&self) -> BTreeSet<Incarnation> {
        let answering: BTreeSet<Incarnation> = self.liveness.answering().collect();
        self.members().filter(|it| Some(*it) == self.own || answering.contains(it)).collect()
    }

    /// The other members that do not answer.
    #[must_use]
    pub fn unreachable(&self) -> BTreeSet<Incarnation> {
        let reached = self.reached();
        self.members().filter(|member| !reached.contains(member)).collect()
    }

    /// True after a pause, while this process does not know yet which peers still answer.
    #[must_use]
    pub fn is_recovering(&self, now: Time) -> bool {
        self.pauses.is_recovering(|| self.unreachable().is_empty(), now)
    }

    // --- inputs ---

    /// Call it before the shards get the view. With a new `own` incarnation the process has joined,
    /// and has no links yet.
    pub fn handle_view(&mut self, view: &View, own: Option<Incarnation>, now: Time) {
        self.notice_time(now);
        if let Some(incarnation) = own.filter(|_| own != self.own) {
            self.liveness = Liveness::new(incarnation);
            self.liveness.begin_clock_check(view.members.len(), now);
            self.trust.handle_join();
        }
        self.view = view.clone();
        self.own = own;
        self.trust.peers = self.members().filter(|member| Some(*member) != own).collect();
        self.review_contact(None, now);
    }

    /// A connection to a member is up, and its process has introduced itself.
    pub fn handle_up(&mut self, name: &MemberName, process: Incarnation, now: Time) {
        self.notice_time(now);
        self.liveness.handle_up(name, process, now);
        self.fencing.handle_running(name);
        self.review_contact(None, now);
    }

    /// The connection to the member is down, or its process is no member any more.
    pub fn handle_down(&mut self, name: &MemberName, now: Time) {
        self.notice_time(now);
        self.liveness.handle_down(name);
        self.review_contact(None, now);
    }

    /// Call it before the shards learn of the heartbeat.
    pub fn handle_heartbeat(&mut self, name: &MemberName, heartbeat: Heartbeat, now: Time) {
        self.notice_time(now);
        self.liveness.handle_heartbeat(name, heartbeat, now);
        self.review_contact(self.liveness.process_of(name), now);
    }

    /// A message of the member for a shard has arrived since the last tick. The next tick counts it.
    pub fn handle_received(&mut self, name: &MemberName, now: Time) {
        self.notice_time(now);
        self.liveness.handle_received(name, now);
        self.liveness.note_sign_of_life(name, self.pauses.last_tick);
    }

    /// Call it every [`TICK_MS`](crate::limits::TICK_MS) milliseconds, or at the end of an
    /// [idle period](Liveness::begin_idle).
    pub fn handle_tick(&mut self, now: Time) {
        self.notice_time(now);
        self.liveness.handle_tick(now);
        self.pauses.handle_tick(self.is_recovering(now), now);
        self.review_contact(None, now);
    }

    /// A test has moved the clock forward by `ms`. That is no pause: no write has happened meanwhile.
    pub fn handle_skipped_time(&mut self, ms: u64, now: Time) {
        self.pauses.handle_tick(self.is_recovering(now), now);
        self.liveness.handle_skipped_time(ms, now);
        self.review_contact(None, now);
    }

    /// An operator says that all members out of reach are gone.
    pub fn handle_others_gone(&mut self, now: Time) {
        let contacts = Contacts { view: &self.view, own: self.own, reached: &self.reached() };
        self.fencing.handle_others_gone(contacts, now);
    }

    /// Withdraws this process or lets it return, and finds the peers that it must hear.
    // Rule serve-with-quorum (G14).
    pub fn review(&mut self, now: Time) {
        self.notice_time(now);
        let reached = self.reached();
        self.fencing.review(Contacts { view: &self.view, own: self.own, reached: &reached }, now);
        if self.own.is_none() {
            return;
        }
        if self.fencing.counts_members() && reached.len() < self.view.members.len() {
            // In a large cluster, distant members send no heartbeats, so probe them.
            self.liveness.ask(&self.members().collect(), now);
        }
        if let Some(need) = self.fencing.peer_need().filter(|it| self.trust.need() != Some(it)) {
            self.require(need.clone(), now);
        }
        self.trust.set_withdrawn(self.fencing.reason().is_some());
    }

    /// This process has clients without tokens, and may be about to withdraw unless it hears these
    /// peers. A [review](Self::review) takes them from the list.
    pub fn require(&mut self, need: PeerNeed, now: Time) {
        self.trust.set_need(need);
        self.review_contact(None, now);
    }

    /// See [`Liveness::begin_idle`]. A shortage of peers needs each tick, or it would take the idle
    /// time for a stall.
    pub fn begin_idle(&mut self, now: Time) -> Option<Time> {
        if self.fencing.is_short_of_peers() { None } else { self.liveness.begin_idle(now) }
    }

    // --- output ---

    /// The next event. A shard must doubt before it learns that a peer is lost, or it could confirm
    /// a write without that peer.
    pub fn poll_event(&mut self) -> Option<StandingEvent> {
        match self.trust.poll_change() {
            Some(change) => Some(StandingEvent::Trust(change)),
            None => self.liveness.poll_event().map(StandingEvent::Liveness),
        }
    }

    // --- internals ---

    fn members(&self) -> impl Iterator<Item = Incarnation> {
        self.view.members.iter().filter_map(|member| member.incarnation)
    }

    /// Any input may be the first one after a pause or a silence, and must not hide it.
    fn notice_time(&mut self, now: Time) {
        let pause_ms = self.pauses.take_pause(now);
        if let Some(ms) = pause_ms {
            self.liveness.handle_pause(ms, now);
        }
        if self.own.is_some() {
            if pause_ms.is_some() {
                self.pauses.begin_recovery(now);
            }
            self.trust.notice_time(&self.liveness, pause_ms, now);
        }
    }

    fn review_contact(&mut self, heartbeat_of: Option<Incarnation>, now: Time) {
        if self.own.is_some() {
            self.trust.review(&self.liveness, heartbeat_of, now);
        }
    }
}
