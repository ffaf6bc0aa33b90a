//! One shard of one node: owns the parts, and passes each input to them.
//!
//! The parts, in the other modules of this crate, hold the state and decide. None of them knows
//! [`Node`]. The files of this folder carry a decision of one part to the others:
//!
//! ```text
//! membership  joins, views and removals     apply      a delta, and all that follows from it
//! handoff     catching up, dropping slots   replicate  deltas to peers, their acknowledgements
//! read        opens and ranges              repair     comparisons
//! commit      edits and ends                users      lists, sign-outs and limits of a user
//! forward     commits at another owner      evict      memory that runs short
//! log         sessions from the disk        confirm    backups answer the forwarding node
//! touch       uses that leave together      trust      silences and refusals
//! lock        locks of the Redis port       group      several writes in one step
//! ```

mod apply;
mod commit;
mod confirm;
mod evict;
mod forward;
mod getters;
mod group;
mod handoff;
mod lock;
mod log;
mod membership;
mod read;
mod repair;
mod replicate;
mod touch;
mod trust;
mod users;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use session::{HybridClock, Incarnation, Time};

pub use self::getters::Lag;
pub use self::trust::{CopyUse, OverduePeer, OwnCopies};
use crate::cluster::Cluster;
use crate::commit::{ForwardedCommits, PendingCommits, PendingGroup, Requester, UnprovenEnds};
use crate::counters::Counters;
use crate::ends::{Ends, SessionEnd};
use crate::event::{Event, Ticket};
use crate::lanes::{Lanes, barrier};
use crate::limits::ANSWERS_MAX;
use crate::liveness::ClockState;
use crate::locks::{LockTable, OwnLock};
use crate::membership::{MemberName, View};
use crate::memory::Memory;
use crate::message::{Commit, Envelope, Lane, Message, Transmit};
use crate::options::Options;
use crate::outbox::Outbox;
use crate::persistence::Unrestored;
use crate::read::PendingReads;
use crate::repair::{Repair, Supplier};
use crate::reporter::Reporter;
use crate::retry_budget::RetryBudget;
use crate::store::Store;
use crate::touches::Touches;
use crate::unavailable::OutsideHolders;
use crate::unsynced::Unsynced;
use crate::users::UserLimits;
use crate::violation::Violation;

/// One shard of one node.
///
/// It lives as long as its process. While that is not a member, it keeps its data and its waiting
/// requests, and ignores its peers: see [`handle_join`](Self::handle_join).
///
/// There are four kinds of methods:
/// - getters;
/// - `handle_*` for inputs: messages, time, views;
/// - commands of the application: [`open`](Self::open), [`commit`](Self::commit);
/// - `poll_*` for outputs.
///
/// After every `handle_*` and every command, call [`poll_event`](Self::poll_event) and
/// [`poll_transmit`](Self::poll_transmit) until both return `None`. Call
/// [`handle_tick`](Self::handle_tick) every [`TICK_MS`](crate::limits::TICK_MS) milliseconds,
/// unless it [may idle](Self::may_idle). `now` must never decrease.
///
/// Messages that cannot be delivered may be dropped: deltas are extracted again, requests are
/// repeated. [`handle_reachable`](Self::handle_reachable) makes that immediate.
#[derive(Clone, Hash)]
pub struct Node {
    options: Options,

    // These parts outlive a membership.
    clock: HybridClock,
    store: Store,
    /// True while the store may have restored sessions that their owners have not checked.
    has_restored_copies: bool,
    outside_holders: OutsideHolders,
    pending_reads: PendingReads,
    forwarded_commits: ForwardedCommits,
    touches: Touches,
    user_limits: UserLimits,
    reporter: Reporter,
    ends: Ends,
    transmits: VecDeque<Transmit>,
    events: VecDeque<Event>,
    /// Output that waits for the log (rule J2).
    unsynced: Unsynced,
    /// The members whose last link had an earlier wire version.
    older_members: BTreeSet<MemberName>,

    // These begin anew with each join.
    cluster: Cluster,
    lanes: Lanes,
    outbox: Outbox,
    pending_commits: PendingCommits,
    groups: BTreeMap<Requester, PendingGroup>,
    lock_table: LockTable,
    own_locks: BTreeMap<Ticket, OwnLock>,
    repair: Repair,
    supplier: Supplier,
    retry_budget: RetryBudget,
    memory: Memory,
    unproven_ends: UnprovenEnds,
    counters: Counters,
}

impl Node {
    /// Creates the shard of a process that is not yet a member.
    #[must_use]
    pub fn before_join(options: Options) -> Self {
        let (first_slot, slots) = options.slots();
        Self {
            clock: HybridClock::new(options.incarnation),
            store: Store::new(first_slot, slots, options.digest_seed),
            has_restored_copies: false,
            outside_holders: OutsideHolders::default(),
            pending_reads: PendingReads::default(),
            forwarded_commits: ForwardedCommits::default(),
            touches: Touches::default(),
            user_limits: UserLimits::new(options.user_limit, options.ack_timeout_ms),
            reporter: Reporter::new(options.session_events),
            ends: Ends::default(),
            transmits: VecDeque::new(),
            events: VecDeque::new(),
            unsynced: Unsynced::default(),
            older_members: BTreeSet::new(),
            cluster: Cluster::before_join(&options),
            lanes: Lanes::new(options.has_reliable_lanes),
            outbox: Outbox::new(options.outbox_sessions_max),
            pending_commits: PendingCommits::default(),
            groups: BTreeMap::new(),
            lock_table: LockTable::default(),
            own_locks: BTreeMap::new(),
            repair: Repair::new(options.repair_interval_ms, options.jitter_seed),
            supplier: Supplier::new(options.repair_bytes_per_second, Time(0)),
            retry_budget: RetryBudget::new(Time(0)),
            memory: Memory::new(options.bytes_max),
            unproven_ends: UnprovenEnds::default(),
            counters: Counters::default(),
            options,
        }
    }

    /// Creates the shard of a process that is a member from its start.
    #[must_use]
    pub fn new(options: Options, view: View, now: Time) -> Self {
        let Options { incarnation, jitter_seed, .. } = options;
        let mut node = Self::before_join(options);
        node.handle_join(incarnation, jitter_seed, view, now);
        node
    }

    // --- inputs ---

    /// A process became reachable, or is suspected. Messages in flight to it may be lost.
    pub fn handle_reachable(&mut self, peer: Incarnation, reachable: bool, now: Time) {
        if !self.is_member() {
            return;
        }
        self.cluster.handle_reachable(peer, reachable, now);
        if reachable {
            self.cluster.note_sign_of_life(peer, false, now);
        }
        self.reporter.handle_members_changed();
        self.lanes.forget(peer);
        if reachable {
            self.forwarded_commits.ask_again(peer);
        }
        if !self.cluster.is_peer(peer) {
            return;
        }
        if let Some(outbox) = self.outbox.peer_mut(peer) {
            outbox.set_reachable(reachable, now);
        }
        if !reachable {
            self.repair.stop(peer);
            // Repair spreads changes that the peer had sent to only some of the owners.
            self.repair.schedule_all_now(now);
        } else if self.cluster.shares_with(peer) {
            self.repair.schedule_now(peer, now);
        }
        self.handle_tick(now);
    }

    /// The transport has measured the round trip to a peer, in milliseconds.
    // Rule ack-level (C1).
    pub fn handle_round_trip(&mut self, peer: Incarnation, round_trip_ms: u64) {
        if let Some(outbox) = self.outbox.peer_mut(peer) {
            outbox.round_trip_ms = round_trip_ms;
        }
    }

    /// The state of this process's clock changed. Unless the clock is right, this node stamps no
    /// writes, and does not deny, end or forget sessions.
    // Rule wrong-clock (H3).
    pub fn handle_clock(&mut self, state: ClockState) {
        self.cluster.clock_state = state;
    }

    /// Until that time, another cluster may hold sessions that this one lacks: it is in sight, or
    /// this one was founded although not all seeds answered. Each call replaces the time.
    // Rule unknown-is-not-absent (V16).
    pub const fn handle_other_cluster(&mut self, until: Time) {
        self.outside_holders.other_cluster_until = until;
    }

    /// A message arrived on the connection to the process `from`.
    pub fn handle_message(&mut self, from: Incarnation, envelope: Envelope, now: Time) {
        let is_first = self.cluster.last_received(from).is_none();
        if !self.is_member() || !self.accepts_envelope(from, &envelope, now) {
            return;
        }
        self.cluster.note_time(now);
        self.cluster.note_sign_of_life(from, false, now);
        // Rule repeat-only-dropped (B7): until now, the peer may have lacked the view.
        if is_first && let Some(outbox) = self.outbox.peer_mut(from) {
            outbox.resend(&mut self.counters, |_| true);
        }
        self.memory.note_pressure(from, envelope.memory_pressure, now);
        let epoch = envelope.epoch;
        match envelope.message {
            Message::Deltas(batch) => self.handle_deltas(from, batch, now),
            Message::Ack { batch, refused } => self.handle_ack(from, epoch, batch, refused, now),
            Message::Fetch { request, key, have } => {
                self.handle_fetch(from, request, key, have, now);
            }
            Message::Fetched { request, synced, delta } => {
                self.handle_fetched((from, epoch), request, synced, delta, now);
            }
            Message::FetchRange { request, range } => {
                self.handle_fetch_range(from, request, &range, now);
            }
            Message::FetchedRange { request, synced, deltas, next } => {
                self.handle_fetched_range((from, epoch), request, synced, (deltas, next), now);
            }
            Message::Forward { request, deadline, commit } => {
                if self.store.log_journal().is_some() {
                    self.unsynced.note_forward(from, request, &commit);
                }
                self.handle_forward(from, request, deadline, commit, now);
            }
            Message::Forwarded { request, outcome } => {
                self.handle_forwarded(from, request, outcome, now);
            }
            Message::Confirm { requester, request, key, receipt } => {
                if self.can_confirm(epoch, key, &receipt) {
                    self.confirm(from, requester, request, receipt);
                }
            }
            Message::Confirmed { coordinator, request, receipt } => {
                self.handle_confirmed(from, coordinator, request, receipt);
            }
            Message::Root { round, root } => self.handle_root(from, epoch, round, root, now),
            Message::Same { round } => self.handle_same(from, epoch, round, now),
            Message::Digests { round, slots } => {
                self.handle_digests(from, epoch, round, &slots, now);
            }
            Message::Compare { round, slot, after } => {
                self.handle_compare(from, round, slot, after);
            }
            Message::List { round, slot, after, entries, more } => {
                self.handle_list((from, epoch), round, (slot, after), &entries, more, now);
            }
            Message::Need { request, wants } => self.handle_need(from, request, wants, now),
            Message::Supplied { request, supply } => {
                self.handle_supplied(from, request, supply, now);
            }
            Message::Compared { round } => self.handle_compared(from, round, now),
            Message::Pull => self.repair.schedule_now(from, now),
            Message::Lock(request) => self.handle_lock(from, request, now),
            Message::Locked(request) => self.handle_locked(from, request, now),
            Message::Unlock(request) => self.handle_unlock(from, request, now),
        }
    }

    /// Time passed.
    pub fn handle_tick(&mut self, now: Time) {
        if !self.is_member() {
            return self.expire_requests(now);
        }
        // Rule catch-up-after-silence (N7): no wait may end before a pause has been taken off it.
        if self.cluster.note_time(now) {
            return;
        }
        self.tick_catching_up(now);
        self.tick_handoff(now);
        self.tick_outbox(now);
        self.tick_touches(now);
        self.tick_repair(now);
        self.tick_pending_reads(now);
        self.tick_forwarded_commits(now);
        self.tick_barriers(now);
        self.tick_pending_commits(now);
        self.tick_locks(now);
        self.tick_sweep(now);
        self.tick_evict(now);
        self.tick_user_limits(now);
        let reported = self.reporter.handle_tick(&self.cluster, now);
        self.events.extend(reported.into_iter().map(Event::Session));
        self.store.log_journal().into_iter().for_each(|journal| journal.handle_tick(now));
    }

    /// Ask this after a tick. True if the next one may be up to
    /// [`HEARTBEAT_MS`](crate::limits::HEARTBEAT_MS) away, unless another input or a command comes
    /// first. Only periodic comparisons, the cleanup of what has expired, and the end of a user's
    /// surplus sessions after a partition are then late.
    // Rule idle-nodes-skip-ticks (D18).
    #[must_use]
    pub fn may_idle(&self, now: Time) -> bool {
        self.is_member()
            && self.is_synced()
            && !self.may_have_missed_writes(now)
            && self.cluster.view.next_layout().is_none()
            && self.is_idle()
            && !self.has_locks()
            && self.touches.len() == 0
            && self.repair.may_idle(now)
            && !self.memory.is_short(&self.store, now)
            && !self.store.is_sweep_due(now)
            && !self.store.has_awaited_changes()
    }

    // --- commands ---

    /// Executes the edits of one request, here or at another owner. [`Event::Committed`] answers,
    /// at the latest by `deadline` plus the timeout for acknowledgements.
    pub fn commit(&mut self, ticket: Ticket, commit: Commit, deadline: Time, now: Time) {
        if self.store.log_journal().is_some() {
            self.unsynced.note_commit(ticket, &commit);
        }
        self.cluster.note_time(now);
        self.start_commit(ticket, commit, deadline, now);
    }

    /// The stamp for the header of a new session, in cluster time.
    pub fn next_timestamp(&mut self, now: Time) -> session::Timestamp {
        self.clock.next_timestamp(self.cluster.clock_state.to_cluster(now))
    }

    /// Makes this node report [`Event::Session`] from now on.
    pub const fn report_sessions(&mut self) {
        self.reporter.is_enabled = true;
    }

    /// Makes this node keep ends from now on. Call [`poll_end`](Self::poll_end) after every input.
    pub const fn report_ends(&mut self) {
        self.ends.is_enabled = true;
    }

    // --- outputs ---

    /// The next session that has ended on this owner.
    #[inline]
    pub fn poll_end(&mut self) -> Option<SessionEnd> {
        self.ends.poll()
    }

    /// The next event for the application.
    pub fn poll_event(&mut self) -> Option<Event> {
        match self.store.log_journal() {
            Some(journal) => self.unsynced.poll_event(&mut self.events, journal),
            None => self.events.pop_front(),
        }
    }

    /// The next message for a peer: answers and requests first, then deltas for peers that can take
    /// a batch.
    pub fn poll_transmit(&mut self, now: Time) -> Option<Transmit> {
        if let Some(transmit) = self.poll_synced_transmit() {
            return Some(transmit);
        }
        self.poll_batch(now)
    }

    // --- helpers ---

    /// True if the message is from a peer, for this shard, and of this generation.
    fn accepts_envelope(&mut self, from: Incarnation, envelope: &Envelope, now: Time) -> bool {
        let Envelope { generation, epoch, .. } = *envelope;
        let view = &self.cluster.view;
        // A process that joins again has another incarnation in each view.
        let is_same_view = (generation, epoch) == (view.generation, view.epoch);
        if envelope.from != from && (view.is_fixed() || is_same_view && self.cluster.is_peer(from))
        {
            self.report_violation(from, Violation::WrongSender);
            return false;
        }
        if view.is_fixed() && generation == 0 && epoch != view.epoch {
            self.report_violation(from, Violation::WrongEpoch);
            return false;
        }
        if self.cluster.note_view_of_peer(generation, epoch, now) {
            self.events.push_back(Event::Behind(generation, epoch));
        }
        let is_accepted = envelope.from == from
            && envelope.to == self.cluster.local
            && envelope.shard == self.options.shard
            && generation == self.cluster.view.generation
            && self.cluster.note_received(from, now);
        if !is_accepted {
            self.counters.strangers += 1;
        }
        is_accepted
    }

    fn tick_barriers(&mut self, now: Time) {
        for (peer, lane) in self.lanes.take_due(now) {
            self.counters.barriers += 1;
            self.send(peer, lane, barrier(lane, now));
        }
    }

    /// The next answer or request for a peer that need not wait for the log.
    fn poll_synced_transmit(&mut self) -> Option<Transmit> {
        let Some(journal) = self.store.log_journal() else { return self.transmits.pop_front() };
        let takes_over = self.cluster.view.next_layout().is_some()
            || self.outside_holders.unrestored >= Unrestored::Awaited;
        self.unsynced.poll_transmit(&mut self.transmits, journal, takes_over)
    }

    fn send(&mut self, to: Incarnation, lane: Lane, message: Message) {
        if self.transmits.len() >= ANSWERS_MAX {
            self.counters.answers_dropped += 1;
            return;
        }
        let envelope = self.address(to, message);
        self.transmits.push_back(Transmit { to, lane, envelope });
    }

    fn address(&self, to: Incarnation, message: Message) -> Envelope {
        Envelope {
            generation: self.cluster.view.generation,
            epoch: self.cluster.view.epoch,
            from: self.cluster.local,
            to,
            shard: self.options.shard,
            memory_pressure: self.memory_pressure(),
            message,
        }
    }

    fn report_violation(&mut self, peer: Incarnation, violation: Violation) {
        self.counters.violations += 1;
        self.events.push_back(Event::Violation(peer, violation));
    }
}
