//! Drives the shards of this process: passes commands and messages to the state machine of a shard,
//! and its output to the network and to waiting requests.
//!
//! A shard is locked for one call and for draining the output of that call. Encoding, sending and
//! answering happen after the lock is released, and nothing is awaited under a lock.

mod commands;
mod create;
mod ended_peers;
mod ends;
mod frames;
mod idle;
#[cfg(feature = "keyspace")]
mod keys;
mod log;
mod members;
mod profiles;
mod route;
mod serving;
mod session_events;
mod shard;
mod small_member;
mod standing;
mod surplus;
mod tick;
mod time;
mod unavailable;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

pub(crate) use membership_machine::millis;
use parking_lot::Mutex;
use protocol::persistence::Unrestored;
use protocol::wire::Frame;
use protocol::{
    Event, Lane, ListState, MemberName, Node, Options, SurplusGuard, Transmit, send_in_order,
};
use session::{SessionKey, Slot, Time};
use tokio::sync::{OwnedSemaphorePermit, broadcast, mpsc, watch};
use transport::{Endpoint, NodeName};

pub(crate) use self::commands::IfWithdrawn;
pub(crate) use self::create::Creation;
pub(crate) use self::ends::END_ORIGIN;
use self::idle::IdlePeriod;
pub(crate) use self::profiles::PROFILE_INTERVAL;
use self::profiles::Profiles;
use self::serving::Service;
pub(crate) use self::session_events::Report;
use self::shard::{Output, Shard};
use self::standing::SharedStanding;
pub(crate) use self::standing::withdrawn_message;
pub(crate) use self::surplus::EVICTED;
pub(crate) use self::tick::FULL;
use crate::cluster::clock::Clock;
use crate::cluster::meters::Meters;
use crate::cluster::peer_quota::PeerQuota;
use crate::cluster::peers::{ClusterState, PeerDirectory};
use crate::config::Config;
use crate::limits::SHARDS;
use crate::persistence::LogControl;

/// All shards of this process and their shared state.
pub(crate) struct Driver {
    /// They live as long as this process, whether it is a member or not.
    shards: Box<[Mutex<Shard>]>,
    /// What may yet return from the logs of all nodes in reach.
    unrestored: Mutex<Unrestored>,
    /// True while this process has never served, and its requests wait even if it is a member.
    holds_requests: AtomicBool,
    /// The options of shard 0.
    options: Options,
    pub(crate) clock: Clock,
    /// When this process started.
    started: Instant,
    /// The same in cluster time.
    pub(crate) start_time: Time,
    pub(crate) endpoint: Endpoint,
    pub(crate) peers: PeerDirectory,
    profiles: Mutex<Profiles>,
    standing: SharedStanding,
    pub(crate) meters: Meters,
    /// `None` without `persistence.dir`.
    pub(crate) log: Option<Arc<LogControl>>,
    /// Requests wait here until this process serves. Changed only under the lock of
    /// [`ClusterState`].
    service: watch::Sender<Service>,
    /// Why a request was last answered "unavailable", and when.
    last_unavailable: Mutex<Option<unavailable::FailedRequest>>,
    /// The members that a shard has last given up, and when that was logged.
    last_given_up: Mutex<Option<(Vec<MemberName>, tokio::time::Instant)>>,
    /// True once all shards have caught up with the other members.
    synced: watch::Sender<bool>,
    /// How many shards have caught up with the layout of each epoch.
    synced_in: Mutex<BTreeMap<u64, u16>>,
    /// The members to catch up with, as the debug log has last named them.
    logged_sources: Mutex<BTreeSet<MemberName>>,
    pub(crate) idle_period: IdlePeriod,
    /// To the membership task; `None` if the configuration fixes the members.
    membership_events: Option<mpsc::Sender<MembershipEvent>>,
    queued_messages: PeerQuota,
    /// True once this process accepts no more commands, so that it can flush its writes and stop.
    is_closed: AtomicBool,
    /// True while the wall clock is too far off to follow.
    refuses_wall_clock: AtomicBool,
    /// True after the first heartbeat of any peer.
    has_heard_time: AtomicBool,
    /// True once a test has moved the clock.
    #[cfg(feature = "testing")]
    has_skipped_time: AtomicBool,
    /// Empty until the application asks for events.
    session_events: OnceLock<broadcast::Sender<Report>>,
    /// Empty until the keyspace asks for messages.
    #[cfg(feature = "keyspace")]
    messages: OnceLock<broadcast::Sender<keyspace::Message>>,
    /// True from when memory for sessions runs out until enough is free again.
    is_full: AtomicBool,
    /// Changed only under the lock of [`ClusterState`].
    is_too_small: AtomicBool,
    /// Locked after [`ClusterState`].
    surplus_guard: Mutex<SurplusGuard>,
    has_evicted_users: AtomicBool,
    /// Each shard gives up its own slots. The next tick logs them in one line.
    unreported_lost_slots: AtomicUsize,
}

/// What a starting process has found in its folder.
pub(crate) struct Loaded {
    pub(crate) log: Arc<LogControl>,
    pub(crate) shards: Vec<Node>,
    pub(crate) list: Option<ListState>,
}

/// Events for the membership task.
#[derive(Debug)]
pub(crate) enum MembershipEvent {
    Connected(NodeName),
    Disconnected(NodeName),
    /// An encoded membership message of that peer, with its part of the [`PeerQuota`].
    Message(NodeName, Vec<u8>, OwnedSemaphorePermit),
    /// A shard has caught up, or a peer knows a newer view.
    Changed,
}

impl Driver {
    /// Joins at once if the configuration fixes the members. `options` are for shard 0.
    pub(crate) fn new(
        options: Options,
        peers: PeerDirectory,
        clock: Clock,
        endpoint: Endpoint,
        membership_events: Option<mpsc::Sender<MembershipEvent>>,
        config: &Config,
        loaded: Option<Loaded>,
    ) -> Self {
        let (log, nodes, list) = match loaded {
            Some(Loaded { log, shards, list }) => (Some(log), Some(shards), list),
            None => (None, None, None),
        };
        let empty = |shard| Node::before_join(Options { shard, ..options.clone() });
        let mut nodes = nodes.unwrap_or_else(|| (0..SHARDS).map(empty).collect());
        let profiles = Profiles::new(&options, config);
        for node in &mut nodes {
            node.handle_user_limit(profiles.applied_limit(), clock.now());
        }
        let standing = SharedStanding::new(config, &peers, list);
        let driver = Self {
            shards: nodes.into_iter().map(Shard::new).map(Mutex::new).collect(),
            unrestored: Mutex::default(),
            holds_requests: AtomicBool::new(false),
            options,
            started: Instant::now(),
            start_time: clock.cluster_time(),
            clock,
            endpoint,
            peers,
            profiles: Mutex::new(profiles),
            standing,
            meters: Meters::default(),
            log,
            service: watch::Sender::default(),
            last_unavailable: Mutex::default(),
            last_given_up: Mutex::default(),
            synced: watch::Sender::new(false),
            synced_in: Mutex::default(),
            logged_sources: Mutex::default(),
            idle_period: IdlePeriod::default(),
            membership_events,
            queued_messages: PeerQuota::default(),
            is_closed: AtomicBool::new(false),
            refuses_wall_clock: AtomicBool::new(false),
            has_heard_time: AtomicBool::new(false),
            #[cfg(feature = "testing")]
            has_skipped_time: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            is_too_small: AtomicBool::new(false),
            surplus_guard: Mutex::default(),
            has_evicted_users: AtomicBool::new(false),
            unreported_lost_slots: AtomicUsize::new(0),
            session_events: OnceLock::new(),
            #[cfg(feature = "keyspace")]
            messages: OnceLock::new(),
        };
        if driver.peers.is_fixed() {
            let view = driver.peers.cluster().view.clone();
            driver.tell_view(&view, driver.clock.now());
            driver.review_fixed_log();
            driver.join(driver.options.incarnation, &view);
            driver.update_synced();
        }
        driver
    }

    // --- getters ---

    /// True once all shards have caught up with the other members.
    pub(crate) fn synced(&self) -> watch::Receiver<bool> {
        self.synced.subscribe()
    }

    /// True from when memory for sessions runs out until enough is free again.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Calls `read` for the node of each shard; never while this process is not a member.
    pub(crate) fn for_each_shard(&self, mut read: impl FnMut(&Node)) {
        for shard in &self.shards {
            let node = &shard.lock().node;
            if node.is_member() {
                read(node);
            }
        }
    }

    /// True if `test` holds for the node of a shard; never while this process is not a member.
    pub(crate) fn any_shard(&self, test: impl Fn(&Node) -> bool) -> bool {
        self.shards.iter().map(Mutex::lock).any(|shard| shard.node.is_member() && test(&shard.node))
    }

    /// Calls `read` for the node that has the slot of `key`; `None` unless this process is a
    /// member.
    fn read_shard<T>(&self, key: SessionKey, read: impl FnOnce(&Node) -> T) -> Option<T> {
        let node = &self.shards[shard_of(key)].lock().node;
        node.is_member().then(|| read(node))
    }

    // --- internals ---

    /// Changes the cluster state and informs all shards, before the next change can start.
    fn with_cluster(&self, change: impl FnOnce(&mut ClusterState, Time)) {
        let mut cluster = self.peers.cluster();
        change(&mut cluster, self.clock.now());
        self.carry_out_standing(&cluster.view);
    }

    fn call_all(&self, mut call: impl FnMut(&mut Node, Time)) {
        for shard in 0..usize::from(SHARDS) {
            self.call_shard(shard, &mut call);
        }
    }

    fn call_shard<T>(&self, shard: usize, call: impl FnOnce(&mut Node, Time) -> T) -> T {
        let mut shard = self.shards[shard].lock();
        let now = self.clock.now();
        let result = call(&mut shard.node, now);
        let mut output = Output::default();
        shard.drain(&mut output, now);
        drop(shard);
        self.dispatch(&mut output);
        result
    }

    fn dispatch(&self, output: &mut Output) {
        self.idle_period.end();
        if let (true, Some(log)) = (output.wants_sync, &self.log) {
            log.request_sync();
        }
        for (requester, answer) in output.resolved.drain(..) {
            // The request may have been cancelled meanwhile.
            let _ = requester.send(answer);
        }
        send_in_order(output.transmits.drain(..), |Transmit { to, lane, envelope }| {
            let Some(peer) = self.peers.route(to, &envelope.message) else {
                self.meters.sends_unlinked.count();
                return false;
            };
            let lane = match lane {
                Lane::Live => transport::Lane::Live,
                Lane::Bulk => transport::Lane::Bulk,
            };
            self.send(&peer, lane, &Frame::Envelope(envelope))
        });
        for event in output.events.drain(..) {
            self.handle_event(event);
        }
    }

    fn handle_event(&self, event: Event) {
        match event {
            Event::Session(event) => self.report(Report::Changed(event)),
            Event::Synced(epoch) => {
                self.count_synced_shard(epoch);
                self.update_synced();
                self.notify_membership(MembershipEvent::Changed);
            }
            Event::GaveUp(members) => self.log_given_up(members),
            Event::Behind(..) => self.notify_membership(MembershipEvent::Changed),
            Event::LossAccepted(slots) => {
                self.unreported_lost_slots.fetch_add(slots.len(), Ordering::Relaxed);
            }
            Event::Violation(incarnation, violation) => {
                self.meters.violations.count();
                if let Some(peer) = self.peers.name_of(incarnation) {
                    let address = self.endpoint.address_of(&peer);
                    tracing::error!(
                        address,
                        "{peer} broke the protocol: {violation}; disconnecting"
                    );
                    self.endpoint.disconnect(&peer, &violation.to_string());
                }
            }
            // `drain` passes answers to their requests. `handle_view` already knows of a removal.
            Event::Opened(..)
            | Event::Committed(..)
            | Event::RangeRead(..)
            | Event::Locked(..)
            | Event::Removed => {}
        }
    }
}

/// The shard that holds the slot of `key`.
fn shard_of(key: SessionKey) -> usize {
    usize::from(key.slot().number() / (Slot::COUNT / SHARDS))
}
