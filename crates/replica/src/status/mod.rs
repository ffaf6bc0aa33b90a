//! The status of this node: its identity, its peers, its data and its counters. It contains no
//! secrets.

pub(crate) mod health;
pub(crate) mod metrics;
pub(crate) mod network;
pub(crate) mod risks;

use std::collections::BTreeMap;

use membership_machine::{Backups, Progress, RestoreProgress};
use protocol::{ClockState, Counters, Member, MemberName, NodeProfile};
use serde::Serialize;
use session::SessionId;

use crate::cluster::driver::Driver;
use crate::cluster::meters::MeterStatus;
use crate::cluster::peers::member_name;
use crate::config::pending_replication;
use crate::persistence::{PersistenceStatus, RestoreStatus};
use crate::refusals::RefusalStatus;
use crate::replica::{Replica, Shared};
use crate::status::network::NetworkStatus;
use crate::status::risks::{Risk, differing_settings, find_risks};

/// The status of this node at one point in time.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// Node name.
    pub name: String,
    /// Cluster name.
    pub cluster: String,
    /// Incarnation of this process. Grows with each start; 0 until the process is a member.
    pub incarnation: u64,
    /// Response of `/health`: `ok`; `ok, but …` if an operator must act; `draining`; or the reason
    /// why the node does not serve every session.
    pub health: String,
    /// The kind of `health`: `starting`, `unhealthy`, `ready`, `degraded` or `draining`.
    pub state: &'static str,
    /// What endangers the sessions, the most urgent first. `/health` has them after `ok, but`.
    pub risks: Vec<Risk>,
    /// Why it is not safe to stop this node now; empty if it is.
    pub stop_risks: Vec<Risk>,
    /// One line for each setting that should be equal on all members, and is not.
    pub differing_settings: Vec<String>,
    /// The members, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The addresses at which this node misses another one, each with the name of that node if it was
    /// a member. `replica-node members remove` takes either.
    pub lost_nodes: BTreeMap<String, Option<String>>,
    /// Number of the current view; 0 before the first one.
    pub epoch: u64,
    /// Generation of the cluster. Grows each time the cluster is recovered after the loss of its
    /// quorum.
    pub generation: u64,
    /// Epochs of the layouts in force, oldest first. One normally, more while members catch up.
    pub layouts: Vec<u64>,
    /// True while members catch up with the latest layout.
    pub is_in_transition: bool,
    /// Backups of each session, as configured; `None` if every member keeps every session.
    pub backups: Option<usize>,
    /// Backups that are possible: less than `backups` if there are too few members.
    pub backups_possible: Option<usize>,
    /// A change of the mode that is under way, or that some members have in their configurations.
    pub pending_replication: Option<String>,
    /// Wire version that all members use.
    pub protocol: u8,
    /// The Raft group; `None` if the configuration fixes the members.
    pub group: Option<String>,
    /// The Raft voters.
    pub voters: Vec<String>,
    /// The Raft leader, if known.
    pub leader: Option<String>,
    /// The quorum's member list. The first member is the tie-breaker: if the cluster splits into
    /// exact halves, its half serves. Empty unless a reachable member has a store or a Redis port.
    pub quorum: Vec<String>,
    /// What the loss of one machine costs, if the quorum's member list has only two members.
    pub quorum_notice: Option<String>,
    /// Why Raft is not running on this node, although it should be.
    pub raft_problem: Option<String>,
    /// The other members, and nodes that are connected or should be.
    pub peers: Vec<PeerStatus>,
    /// Live sessions on this node.
    pub sessions: usize,
    /// Sessions among them with a signed-in user.
    pub signed_in: usize,
    /// Tombstones on this node.
    pub tombstones: usize,
    /// The ends that this node has counted since its start, by kind and then by cause.
    pub ends: BTreeMap<&'static str, BTreeMap<&'static str, u64>>,
    /// Memory of sessions and tombstones, in bytes.
    pub bytes: usize,
    /// Limit of `bytes` (`limits.memory`).
    pub bytes_max: usize,
    /// Requests that wait: for a copy, for acknowledgements, for another node.
    pub waiting: [usize; 3],
    /// Local health (Lifeguard), from 1, which is healthy, to 8. This process multiplies its
    /// failure timeouts by it, because messages reach it late.
    pub local_health: u64,
    /// True while this machine's clock counts as wrong.
    pub clock_fault: bool,
    /// Offset of the machine's wall clock from the clock of this node, in milliseconds. A wall
    /// clock that is far off is ignored if it contradicts the other members.
    pub wall_ahead_ms: i64,
    /// Protocol counters by name, summed over all shards.
    pub counters: BTreeMap<&'static str, u64>,
    /// Counters of events outside of the protocol.
    pub meters: MeterStatus,
    /// Network counters.
    pub network: NetworkStatus,
    /// The log on disk; `None` without `persistence.dir`.
    pub persistence: Option<PersistenceStatus>,
    /// Sessions that are not back from the logs yet; `None` if there are none.
    pub restore: Option<RestoreStatus>,
    /// What the Redis port of `replica-node` has refused, the latest first.
    pub resp_refusals: Vec<RefusalStatus>,
}

/// A member of the view.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Node name.
    pub name: String,
    /// Incarnation of its process.
    pub incarnation: Option<u64>,
    /// Address at which other nodes reach it; empty if the configuration lists it.
    pub address: String,
    /// Its zone; empty if it has none.
    pub zone: String,
    /// True while it hands over its sessions in order to leave.
    pub leaving: bool,
    /// Latest wire version that its process supports.
    pub version: u8,
    /// True if it writes a log of its sessions; `None` if it has not said.
    pub has_log: Option<bool>,
    /// Its release; `None` if it is not connected.
    pub release: Option<String>,
    /// Memory of its sessions and tombstones, in bytes, within 3 % or 64 KiB; `None` as for `release`.
    pub bytes: Option<u64>,
    /// Its `limits.memory`; `None` as for `release`.
    pub bytes_max: Option<u64>,
}

/// Another node, as seen from this one.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct PeerStatus {
    /// Node name.
    pub name: String,
    /// Its expected address.
    pub address: String,
    /// Incarnation of its process; `None` until it first connects.
    pub incarnation: Option<u64>,
    /// True if it answers.
    pub reachable: bool,
    /// Why there is no connection, if known.
    pub error: Option<String>,
    /// Sessions with writes that the peer lacks, as far as this node knows.
    pub lag_sessions: usize,
    /// Slots in which the peer may lack writes; there are 4,096.
    pub lag_slots: usize,
    /// Offset of its clock, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// Round trip time, in microseconds.
    pub rtt_us: Option<u64>,
}

impl Replica {
    /// Counts a refusal of the Redis port, and logs the first of each kind. Neither text may contain
    /// an argument of a command.
    #[doc(hidden)]
    pub fn count_resp_refusal(&self, kind: &str, message: &str) {
        let now = crate::session::system_time(self.shared.driver.clock.cluster_time());
        if self.shared.resp_refusals.count(kind, message, now) {
            tracing::warn!(
                "the Redis port refused {message}; `replica-node status` counts repeats"
            );
        }
    }

    /// Returns the status of this node.
    #[must_use]
    pub fn status(&self) -> Status {
        let driver = &self.shared.driver;
        // A process that is not a member reports zeros.
        let mut counters: BTreeMap<_, _> = Counters::default().named().collect();
        let mut sessions = 0;
        let mut signed_in = 0;
        let mut tombstones = 0;
        let mut bytes = 0;
        let mut waiting = [0; 3];
        driver.for_each_shard(|node| {
            sessions += node.store().sessions();
            signed_in += node.store().signed_in();
            tombstones += node.store().tombstones();
            bytes += node.store().bytes();
            let (reads, commits, forwards) = node.waiting();
            waiting = [waiting[0] + reads, waiting[1] + commits, waiting[2] + forwards];
            for (name, count) in node.counters().named() {
                *counters.entry(name).or_default() += count;
            }
        });
        let facts = self.shared.facts();
        let (stop_risks, risks): (Vec<_>, Vec<_>) =
            find_risks(&facts).into_iter().partition(|risk| risk.kind.concerns_stop());
        let differing_settings = differing_settings(&facts);
        let progress = facts.progress;
        let view = driver.peers.cluster().view.clone();
        let local_health = driver.standing().liveness.local_health();
        let clock_fault = matches!(driver.standing().liveness.clock(), ClockState::Wrong { .. });
        let quorum = self.shared.quorum();
        let backups = Backups::of(&view);
        let health = self.health_with(&risks);
        let own_name = member_name(&self.shared.name);
        let has_log = |member: &Member| match progress.members.get(&member.name) {
            Some(settings) => settings.has_log,
            None if member.name == own_name => {
                Some(driver.log.as_ref().is_some_and(|log| log.report().is_written))
            }
            None => None,
        };
        let configured =
            progress.members.iter().filter_map(|(name, it)| Some((name, it.configured?)));
        let members = view.members.iter().map(|member| {
            let profile = facts.profiles.get(&member.name).map(AsRef::as_ref);
            MemberStatus::of(member, has_log(member), profile)
        });
        Status {
            risks,
            stop_risks,
            differing_settings,
            members: members.collect(),
            lost_nodes: lost_nodes(&progress.remembered),
            pending_replication: pending_replication(&view, configured),
            restore: RestoreStatus::of(&progress.restore, driver.clock.cluster_time()),
            epoch: view.epoch,
            generation: view.generation,
            layouts: view.layouts.iter().map(|layout| layout.epoch).collect(),
            is_in_transition: view.next_layout().is_some(),
            backups: backups.map(|backups| backups.wanted),
            backups_possible: backups.map(|backups| backups.possible),
            protocol: view.protocol,
            group: progress.group,
            voters: progress.voters.iter().map(ToString::to_string).collect(),
            leader: progress.leader.map(|leader| leader.to_string()),
            quorum_notice: quorum_notice(&quorum),
            quorum,
            raft_problem: progress.problem,
            name: self.shared.name.to_string(),
            cluster: self.shared.config.cluster().name.to_string(),
            incarnation: driver.own_incarnation().map_or(0, |incarnation| incarnation.0),
            health: health.to_string(),
            state: health.into(),
            peers: peers(driver),
            sessions,
            signed_in,
            tombstones,
            ends: driver.end_counts(),
            bytes,
            bytes_max: driver.bytes_max(),
            waiting,
            local_health,
            clock_fault,
            wall_ahead_ms: driver.clock.wall_ahead_ms(),
            counters,
            meters: driver.meters.snapshot(),
            network: NetworkStatus::of(&driver.endpoint.counters()),
            persistence: driver.log.as_ref().map(|log| log.status()),
            resp_refusals: self.shared.resp_refusals.status(),
        }
    }

    /// True if this node has a copy of the session. Unlike [`open`](Self::open), it asks no other
    /// node.
    #[must_use]
    pub fn holds(&self, id: &SessionId) -> bool {
        let key = id.key();
        self.shared.driver.any_shard(|node| {
            let session = node.store().session(key);
            session.is_some_and(|s| self.repository.namespace.has(&s.attributes))
        })
    }
}

impl Shared {
    /// See [`Status::quorum`].
    pub(crate) fn quorum(&self) -> Vec<String> {
        let fencing = self.driver.fencing();
        let state = fencing.report().state.as_ref().filter(|_| fencing.is_quorum_needed_in_reach());
        state.iter().flat_map(|it| &it.settled.members).map(|it| it.name.to_string()).collect()
    }

    /// What the membership task has published, and the listed members that are silent. A fixed member
    /// has only its own log to report.
    pub(crate) fn progress(&self) -> Progress {
        if let Some(membership) = &self.membership {
            let mut progress = membership.progress();
            let fencing = self.driver.fencing();
            for member in fencing
                .silent()
                .iter()
                .filter(|it| fencing.needs_quorum() && !it.address.is_empty())
            {
                progress.remembered.insert(member.address.to_string(), Some(member.name.clone()));
            }
            return progress;
        }
        let report = self.driver.log.as_ref().map(|log| log.report());
        Progress { restore: RestoreProgress::of(&report), ..Progress::default() }
    }
}

impl MemberStatus {
    fn of(member: &Member, has_log: Option<bool>, profile: Option<&NodeProfile>) -> Self {
        Self {
            name: member.name.to_string(),
            incarnation: member.incarnation.map(|incarnation| incarnation.0),
            address: member.address.to_string(),
            zone: member.zone.0.to_string(),
            leaving: member.leaving,
            version: member.version,
            has_log,
            release: profile.map(|profile| profile.release.clone()),
            bytes: profile.map(|profile| profile.memory.bytes),
            bytes_max: profile.map(|profile| profile.memory.bytes_max),
        }
    }
}

/// See [`Status::quorum_notice`].
fn quorum_notice(quorum: &[String]) -> Option<String> {
    let [first, second] = quorum else { return None };
    Some(format!(
        "this cluster has two members, so {} stops serving if the machine of {} becomes \
         unreachable. To avoid that, add a node on any third machine, or set \
         cluster.withdraw_when_split = false, with which a split loses writes",
        second.escape_debug(),
        first.escape_debug()
    ))
}

fn lost_nodes(
    remembered: &BTreeMap<String, Option<MemberName>>,
) -> BTreeMap<String, Option<String>> {
    let mut nodes = BTreeMap::new();
    for (address, name) in remembered {
        nodes.insert(address.clone(), name.as_ref().map(ToString::to_string));
    }
    nodes
}

fn peers(driver: &Driver) -> Vec<PeerStatus> {
    let mut lags = BTreeMap::new();
    driver.for_each_shard(|node| {
        for lag in node.lags() {
            let (sessions, slots, reachable) = lags.entry(lag.peer).or_insert((0, 0, true));
            *sessions += lag.sessions;
            *slots += lag.slots;
            *reachable &= lag.reachable;
        }
    });
    let cluster = driver.peers.cluster();
    let offsets: BTreeMap<_, _> =
        driver.standing().liveness.offsets().map(|(name, ms)| (name.clone(), ms)).collect();
    let peer_status = |peer: transport::PeerStatus| {
        let name = member_name(&peer.name);
        let incarnation =
            cluster.view.members.iter().find(|m| m.name == name).and_then(|m| m.incarnation);
        let (lag_sessions, lag_slots, reachable) = incarnation
            .and_then(|incarnation| lags.get(&incarnation).copied())
            .unwrap_or((0, 0, false));
        PeerStatus {
            name: peer.name.to_string(),
            address: peer.address.unwrap_or_default(),
            incarnation: incarnation.map(|incarnation| incarnation.0),
            reachable: reachable && peer.up,
            error: peer.last_error,
            lag_sessions,
            lag_slots,
            clock_offset_ms: offsets.get(&name).copied(),
            rtt_us: peer.rtt.and_then(|rtt| u64::try_from(rtt.as_micros()).ok()),
        }
    };
    driver.endpoint.status().into_iter().map(peer_status).collect()
}
