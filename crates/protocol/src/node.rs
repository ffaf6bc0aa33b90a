//! One shard of one node: passes each input to the part that owns the state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use session::{HybridClock, Incarnation, SessionKey, Slot, Time, VersionToken};

use crate::commit::{ForwardedCommits, PendingCommits, UnprovenEnds};
use crate::counters::Counters;
use crate::event::{Event, Ticket};
use crate::handoff::CatchUp;
use crate::lanes::{Lanes, is_barrier};
use crate::limits::{ANSWERS_MAX, RECONNECT_GRACE_MS};
use crate::liveness::ClockState;
use crate::membership::{Copies, Layout, Member, Placement, View};
use crate::memory::PeerPressure;
use crate::message::{Commit, Envelope, Lane, Message};
use crate::options::Options;
use crate::persistence::{Unrestored, Unsynced};
use crate::read::PendingReads;
use crate::rejoin::Snapshot;
use crate::repair::{ByteBudget, Repair};
use crate::replicate::Outbox;
use crate::retry_budget::RetryBudget;
use crate::rules::Rule;
use crate::session_events::HeldEvents;
use crate::store::Store;
use crate::violation::Violation;

/// An outgoing message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transmit {
    /// The receiving process.
    pub to: Incarnation,
    /// The lane of the connection.
    pub lane: Lane,
    /// The message with its addresses.
    pub envelope: Envelope,
}

/// How much a peer lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The peer.
    pub peer: Incarnation,
    /// Sessions with changes that it lacks.
    pub sessions: usize,
    /// Slots in which it may lack any session.
    pub slots: usize,
    /// False while the peer is suspected.
    pub reachable: bool,
}

/// One shard of one node.
///
/// There are four kinds of methods:
/// - getters;
/// - `handle_*` for inputs: messages, time, views;
/// - commands of the application: [`open`](Self::open), [`commit`](Self::commit);
/// - `poll_*` for outputs.
///
/// After every `handle_*` and every command, call [`poll_event`](Self::poll_event) and
/// [`poll_transmit`](Self::poll_transmit) until both return `None`. Call
/// [`handle_tick`](Self::handle_tick) every [`TICK_MS`](crate::limits::TICK_MS) milliseconds. `now`
/// must never decrease.
///
/// Messages that cannot be delivered may be dropped: deltas are extracted again, requests are
/// repeated. [`handle_reachable`](Self::handle_reachable) makes that immediate.
#[derive(Clone, Hash)]
pub struct Node {
    pub(crate) options: Options,
    pub(crate) clock: HybridClock,
    pub(crate) clock_state: ClockState,
    pub(crate) view: View,
    pub(crate) placement: Placement,
    /// Processes of the other members.
    pub(crate) peers: BTreeSet<Incarnation>,
    /// Processes that answer, members or not. The driver's connections limit their number.
    pub(crate) reachable: BTreeSet<Incarnation>,
    /// When `reachable` or the view last changed.
    pub(crate) links_changed: Time,
    /// When the last message from each member arrived.
    pub(crate) last_received: BTreeMap<Incarnation, Time>,
    pub(crate) lanes: Lanes,
    /// Removed processes that may return, and since when this node knows that (rule V13).
    pub(crate) absent: BTreeMap<Incarnation, Time>,
    /// Until when another cluster may hold sessions that this one lacks (rule V16).
    pub(crate) other_cluster_until: Time,
    /// What sessions that may yet return from a log mean for requests (rule J7).
    pub(crate) unrestored: Unrestored,
    /// True while the store may have restored sessions that their owners have not checked.
    pub(crate) has_restored_copies: bool,
    /// Members of this process's previous cluster that have not followed it yet (rule V15).
    pub(crate) companions: Vec<Member>,
    pub(crate) unproven_ends: UnprovenEnds,
    pub(crate) store: Store,
    pub(crate) outbox: Outbox,
    pub(crate) pending_commits: PendingCommits,
    pub(crate) pending_reads: PendingReads,
    pub(crate) forwarded_commits: ForwardedCommits,
    pub(crate) repair: Repair,
    pub(crate) supply_budget: ByteBudget,
    pub(crate) retry_budget: RetryBudget,
    /// Users who may have too many sessions, and since when (rule D9).
    pub(crate) users_over_limit: BTreeMap<SessionKey, Time>,
    /// Peers that are short of memory.
    pub(crate) peer_pressures: BTreeMap<Incarnation, PeerPressure>,
    pub(crate) held_events: HeldEvents,
    pub(crate) catch_up: CatchUp,
    /// Processes that this node must compare with before it is synced in a layout (rule V7).
    pub(crate) sources: BTreeSet<Incarnation>,
    /// True once this node has seen a view without this process.
    pub(crate) removed: bool,
    /// True while this process has returned with data that other owners may lack.
    pub(crate) returning: bool,
    /// Generation and epoch of the last [`Event::Behind`], and when it was emitted.
    pub(crate) behind: Option<((u64, u64), Time)>,
    pub(crate) transmits: VecDeque<Transmit>,
    pub(crate) events: VecDeque<Event>,
    /// Output that waits for the log (rule J2).
    pub(crate) unsynced: Unsynced,
    pub(crate) counters: Counters,
}

impl Node {
    /// Creates the shard of a process that has just started, with its first view.
    #[must_use]
    pub fn new(options: Options, view: View, now: Time) -> Self {
        let snapshot = Snapshot::new(&options);
        Self::build(options, view, snapshot, now)
    }

    pub(crate) fn build(options: Options, view: View, snapshot: Snapshot, now: Time) -> Self {
        let slots = Slot::COUNT / options.shards;
        let first = slots * options.shard;
        let others =
            view.members.iter().map(|m| m.name.clone()).filter(|name| *name != options.name);
        let mut node = Self {
            clock: snapshot.clock,
            clock_state: ClockState::Right,
            placement: Placement::new(&view, first, slots),
            peers: BTreeSet::new(),
            reachable: BTreeSet::new(),
            links_changed: now,
            last_received: BTreeMap::new(),
            lanes: Lanes::new(options.has_reliable_lanes),
            absent: snapshot.absent,
            other_cluster_until: snapshot.other_cluster_until,
            unrestored: Unrestored::Nothing,
            has_restored_copies: false,
            companions: Vec::new(),
            unproven_ends: UnprovenEnds::default(),
            returning: !snapshot.store.is_vacant(),
            store: snapshot.store,
            outbox: Outbox::new(options.outbox_sessions_max, options.rules),
            pending_commits: PendingCommits::new(options.rules),
            pending_reads: snapshot.pending_reads,
            forwarded_commits: snapshot.forwarded_commits,
            repair: Repair::new(options.repair_interval_ms, options.jitter_seed),
            supply_budget: ByteBudget::new(options.repair_bytes_per_second, now),
            retry_budget: RetryBudget::new(now),
            users_over_limit: snapshot.users_over_limit,
            peer_pressures: BTreeMap::new(),
            held_events: snapshot.held_events,
            catch_up: CatchUp::new(now, others, (first, slots), options.rules),
            sources: BTreeSet::new(),
            removed: false,
            behind: None,
            transmits: VecDeque::new(),
            events: VecDeque::new(),
            unsynced: snapshot.unsynced,
            counters: Counters::default(),
            view: View::fixed([], Copies::All),
            options,
        };
        node.handle_view(view, now);
        node
    }

    // --- getters ---

    /// The incarnation of this process.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.options.incarnation
    }

    /// True if this node has caught up since its start: under a fixed view with every member that
    /// answers, under an agreed view with all that it owns in some layout. This stays true when the
    /// node becomes an owner of more slots; it asks other owners until it has their data.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        if self.view.is_fixed() {
            return self.sync_pending() == 0;
        }
        let local = Some(self.options.incarnation);
        let in_layout =
            |layout: &Layout| layout.members.iter().any(|member| member.incarnation == local);
        let settled = self.view.layouts.first().is_some_and(in_layout);
        !self.removed && (settled || self.catch_up.has_reported_sync())
    }

    /// Number of members that this node still has to catch up with.
    #[must_use]
    pub fn sync_pending(&self) -> usize {
        if self.view.is_fixed() { self.catch_up.pending() } else { self.sources.len() }
    }

    /// True if this node owns the slot of `key` and has all acknowledged writes to it.
    #[must_use]
    pub fn is_authoritative_for(&self, key: SessionKey) -> bool {
        self.catch_up.is_authoritative_for(key.slot()) && !self.removed
    }

    /// State of this process's clock.
    #[must_use]
    pub const fn clock(&self) -> ClockState {
        self.clock_state
    }

    /// The sessions and tombstones of this shard.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Counters since the start.
    #[must_use]
    pub const fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The current view.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// How much each other process lacks.
    pub fn lags(&self) -> impl Iterator<Item = Lag> + '_ {
        self.outbox.iter().map(|(peer, outbox)| Lag {
            peer,
            sessions: outbox.dirty_count(),
            slots: outbox.slot_count(),
            reachable: self.is_reachable(peer),
        })
    }

    /// True if no other process is known to lack anything.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.outbox.iter().all(|(_, outbox)| outbox.is_clean())
    }

    /// Numbers of pending reads, pending commits and forwarded commits.
    #[must_use]
    pub fn waiting(&self) -> (usize, usize, usize) {
        (self.pending_reads.len(), self.pending_commits.len(), self.forwarded_commits.len())
    }

    /// True if this shard owns the slot of `key`, synced or not.
    #[must_use]
    pub fn owns(&self, key: SessionKey) -> bool {
        self.store.holds(key.slot())
            && self.placement.is_owner(key.slot(), self.options.incarnation)
    }

    /// The owners of the slot of `key`, most preferred first.
    #[must_use]
    pub fn owners(&self, key: SessionKey) -> Vec<Incarnation> {
        self.placement.owners(key.slot()).collect()
    }

    /// True if `peer` may lack changes of the session, according to the outbox.
    #[must_use]
    pub fn may_lack(&self, peer: Incarnation, key: SessionKey) -> bool {
        self.outbox.peer(peer).is_some_and(|outbox| outbox.may_lack(key))
    }

    /// The store, for logs and checkers that take its changes.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    // --- inputs ---

    /// The view changed, or a member has a new process. Views that are not later than the current
    /// one are ignored (rule V1).
    pub fn handle_view(&mut self, view: View, now: Time) {
        self.adopt_view(view, now);
    }

    /// A process became reachable, or is suspected. Messages in flight to it may be lost.
    pub fn handle_reachable(&mut self, peer: Incarnation, reachable: bool, now: Time) {
        self.held_events.are_due = true;
        if reachable != self.is_connected(peer) {
            self.links_changed = now;
        }
        self.lanes.forget(peer);
        if reachable {
            self.reachable.insert(peer);
            self.forwarded_commits.ask_again(peer);
        } else {
            self.reachable.remove(&peer);
        }
        if !self.peers.contains(&peer) {
            return;
        }
        if let Some(outbox) = self.outbox.peer_mut(peer) {
            outbox.set_reachable(reachable, now);
        }
        if !reachable {
            self.repair.stop(peer);
            // Repair spreads changes that the peer had sent to only some of the owners.
            if !self.options.rules.off(Rule::CompareOnSuspicion) {
                self.repair.schedule_all_now(now);
            }
        } else if self.shares_with(peer) {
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
        self.clock_state = state;
    }

    /// Until that time, another cluster may hold sessions that this one lacks: it is in sight, or
    /// this one was founded although not all seeds answered. Each call replaces the time.
    // Rule unknown-is-not-absent (V16).
    pub const fn handle_other_cluster(&mut self, until: Time) {
        self.other_cluster_until = until;
    }

    /// A message arrived on the connection to the process `from`.
    pub fn handle_message(&mut self, from: Incarnation, envelope: Envelope, now: Time) {
        // A process that joins again has another incarnation in each view.
        let is_same_view =
            (envelope.generation, envelope.epoch) == (self.view.generation, self.view.epoch);
        let is_known = self.view.is_fixed() || (is_same_view && self.peers.contains(&from));
        if envelope.from != from && is_known {
            return self.report_violation(from, Violation::WrongSender);
        }
        let epoch = envelope.epoch;
        if self.view.is_fixed() && envelope.generation == 0 && epoch != self.view.epoch {
            return self.report_violation(from, Violation::WrongEpoch);
        }
        self.note_newer_view(envelope.generation, epoch, now);
        if envelope.from != from
            || envelope.to != self.options.incarnation
            || envelope.shard != self.options.shard
            || envelope.generation != self.view.generation
            || !self.peers.contains(&from)
        {
            self.counters.strangers += 1;
            return;
        }
        self.last_received.insert(from, now);
        self.note_memory_pressure(from, envelope.memory_pressure, now);
        match envelope.message {
            Message::Deltas(batch) => self.handle_deltas(from, batch, now),
            Message::Ack { batch, refused } => self.handle_ack(from, epoch, batch, refused, now),
            Message::Fetch { request, key, have } => {
                self.handle_fetch(from, request, key, have, now);
            }
            Message::Fetched { request, .. } if is_barrier(request) => {
                self.lanes.handle_answer(from, Lane::Live, request);
            }
            Message::Fetched { request, synced, delta } => {
                self.handle_fetched((from, epoch), request, synced, delta, now);
            }
            Message::FetchRange { request, range } => {
                self.handle_fetch_range(from, request, &range);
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
            Message::Supplied { request, .. } if is_barrier(request) => {
                self.lanes.handle_answer(from, Lane::Bulk, request);
            }
            Message::Supplied { request, supply } => {
                self.handle_supplied(from, request, supply, now);
            }
            Message::Compared { round } => self.handle_compared(from, round, now),
            Message::Pull => self.repair.schedule_now(from, now),
        }
    }

    /// Time passed.
    pub fn handle_tick(&mut self, now: Time) {
        self.tick_handoff(now);
        self.tick_outbox(now);
        self.tick_repair(now);
        self.tick_pending_reads(now);
        self.tick_forwarded_commits(now);
        self.tick_barriers(now);
        self.tick_pending_commits(now);
        self.tick_sweep(now);
        self.tick_evict(now);
        self.tick_user_limits(now);
        self.tick_events(now);
        self.store.log_journal().into_iter().for_each(|journal| journal.handle_tick(now));
    }

    // --- commands ---

    /// Opens the session `key` for a request that has seen `token`. [`Event::Opened`] answers, at
    /// once or by `deadline`.
    pub fn open(
        &mut self,
        ticket: Ticket,
        key: SessionKey,
        token: Option<VersionToken>,
        deadline: Time,
        now: Time,
    ) {
        self.start_open(ticket, key, token, deadline, now);
    }

    /// Executes the edits of one request, here or at another owner. [`Event::Committed`] answers,
    /// at the latest by `deadline` plus the timeout for acknowledgements.
    pub fn commit(&mut self, ticket: Ticket, commit: Commit, deadline: Time, now: Time) {
        if self.store.log_journal().is_some() {
            self.unsynced.note_commit(ticket, &commit);
        }
        self.start_commit(ticket, commit, deadline, now);
    }

    /// The stamp for the header of a new session, in cluster time.
    pub fn next_timestamp(&mut self, now: Time) -> session::Timestamp {
        self.clock.next_timestamp(self.clock_state.to_cluster(now))
    }

    // --- outputs ---

    /// The next event for the application.
    pub fn poll_event(&mut self) -> Option<Event> {
        match self.store.log_journal() {
            Some(journal) => {
                self.unsynced.poll_event(&mut self.events, journal, self.options.rules)
            }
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

    // --- shared helpers ---

    pub(crate) fn is_reachable(&self, peer: Incarnation) -> bool {
        self.peers.contains(&peer) && self.is_connected(peer)
    }

    pub(crate) fn is_connected(&self, peer: Incarnation) -> bool {
        self.reachable.contains(&peer)
    }

    /// True if disconnected nodes had time to reconnect, for a request that `began` then. After a
    /// second without a change of any link or of the view, they count as down.
    // Rules read-covers-token (K2), owners-write (N2).
    pub(crate) fn had_time_to_reconnect(&self, began: Time, now: Time) -> bool {
        // A later view may bring the node that is needed.
        let since = if self.behind.is_some() { began } else { began.min(self.links_changed) };
        now.since(since) >= RECONNECT_GRACE_MS
    }

    /// True unless this process's clock is known to be right.
    // Rule wrong-clock (H3).
    pub(crate) fn has_clock_fault(&self) -> bool {
        self.clock_state != ClockState::Right
    }

    pub(crate) fn send(&mut self, to: Incarnation, lane: Lane, message: Message) {
        if self.transmits.len() >= ANSWERS_MAX {
            self.counters.answers_dropped += 1;
            return;
        }
        let envelope = self.address(to, message);
        self.transmits.push_back(Transmit { to, lane, envelope });
    }

    pub(crate) fn address(&self, to: Incarnation, message: Message) -> Envelope {
        let (generation, epoch) = (self.view.generation, self.view.epoch);
        let (from, shard) = (self.options.incarnation, self.options.shard);
        Envelope {
            generation,
            epoch,
            from,
            to,
            shard,
            memory_pressure: self.memory_pressure(),
            message,
        }
    }

    pub(crate) fn report_violation(&mut self, peer: Incarnation, violation: Violation) {
        self.counters.violations += 1;
        self.events.push_back(Event::Violation(peer, violation));
    }
}
