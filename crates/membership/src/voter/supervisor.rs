//! Starts Raft and restarts it after a disk failure. openraft stops permanently at the first
//! storage error; with a full disk, the node must stop voting until there is space and then
//! continue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::Fatal;
use openraft::{Config, ConfigError, ServerState, SnapshotPolicy};
use parking_lot::{Mutex, RwLock};
use protocol::{Copies, MemberName, View, Zone};
use smol_str::{SmolStr, ToSmolStr};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use crate::bootstrap::BootstrapState;
use crate::link::RaftTransport;
use crate::message::ClusterSnapshot;
use crate::raft_types::{RaftGroup, RaftId, RaftNode, TypeConfig};
use crate::settings::RaftSettings;
use crate::store::{OpenStoreError, RaftIdentity, RaftStore, StoreError};
use crate::trust::VoterConfig;
use crate::voter::access::DenialLog;
use crate::voter::machine::StateMachine;
use crate::voter::network::VoterClients;
use crate::voter::watchdog::{RaftObservation, Watchdog, WatchdogDecision};

pub(crate) type Raft = openraft::Raft<TypeConfig>;
type RaftMetrics = openraft::RaftMetrics<RaftId, RaftNode>;

/// A slow write counts against the disk for this many election timeouts. It must expire: a voter
/// that defers its election while there is no leader writes nothing, and openraft keeps naming the
/// crashed leader, so nothing else would start an election.
const SLOW_WRITE_EXPIRY_TIMEOUTS: u32 = 10;

/// Why a voter did not start.
#[derive(Debug, thiserror::Error)]
pub enum VoterStartError {
    /// The directory belongs to no Raft group yet. Run the bootstrap first.
    #[error("the Raft directory belongs to no cluster yet; run the bootstrap first")]
    NotJoined,
    /// The disk failed. Free some space; a voter that ran before retries automatically.
    #[error("Raft cannot read or write its directory: {0}. Check the disk")]
    Store(#[from] StoreError),
    /// openraft rejected its stored state or stopped at once.
    #[error("Raft did not start: {0}")]
    Raft(Box<Fatal<RaftId>>),
    /// The timings are inconsistent: the election timeout must exceed the heartbeat interval, and
    /// its maximum its minimum.
    #[error("the Raft timings are inconsistent: {0}")]
    Settings(#[from] ConfigError),
}

impl From<Fatal<RaftId>> for VoterStartError {
    fn from(fatal: Fatal<RaftId>) -> Self {
        Self::Raft(Box::new(fatal))
    }
}

/// State shared by a voter handle and its supervisor task.
pub(crate) struct VoterShared {
    pub(crate) store: RaftStore,
    pub(crate) local_node: RaftNode,
    pub(crate) raft_id: RaftId,
    pub(crate) group: RaftGroup,
    pub(crate) network: VoterClients,
    pub(crate) views: watch::Sender<Arc<View>>,
    pub(crate) settings: RaftSettings,
    /// `None` while the disk does not work. Set by `launch`, taken by `run`.
    raft: RwLock<Option<Raft>>,
    /// The latest decision of the watchdog.
    decision: Mutex<WatchdogDecision>,
    /// The latest voters from a cluster snapshot.
    announced: Mutex<Option<VoterConfig>>,
    /// Recently denied requests.
    pub(crate) denials: Mutex<DenialLog>,
    problem: Mutex<Option<SmolStr>>,
}

impl VoterShared {
    /// Returns `None` if the store belongs to no Raft group.
    pub(crate) fn new(
        store: RaftStore,
        local_node: RaftNode,
        link: Arc<dyn RaftTransport>,
        settings: RaftSettings,
    ) -> Option<Self> {
        let RaftIdentity { raft_id, bootstrap_state, .. } = store.identity();
        let group = bootstrap_state.group()?;
        let pause = Duration::from_millis(settings.heartbeat_ms);
        let empty_view = View { generation: 0, ..View::fixed([], Copies::All) };
        Some(Self {
            store,
            local_node,
            raft_id,
            group,
            network: VoterClients::new(link, group, raft_id, pause),
            views: watch::Sender::new(Arc::new(empty_view)),
            settings,
            raft: RwLock::new(None),
            decision: Mutex::default(),
            announced: Mutex::new(None),
            denials: Mutex::default(),
            problem: Mutex::new(None),
        })
    }

    pub(crate) fn raft(&self) -> Option<Raft> {
        self.raft.read().clone()
    }

    pub(crate) fn has_lost_quorum(&self) -> bool {
        self.decision.lock().lost_quorum
    }

    pub(crate) fn has_stepped_down(&self) -> bool {
        self.decision.lock().suspend_elections
    }

    /// Keeps the latest voters, no matter which node sent them.
    pub(crate) fn note_announced_voters(&self, cluster_snapshot: &ClusterSnapshot) {
        let ClusterSnapshot { group, voters_index: index, ref voters, .. } = *cluster_snapshot;
        let mut known = self.announced.lock();
        if known.as_ref().is_none_or(|known| known.index < index) {
            *known = Some(VoterConfig { group, index, voters: voters.clone() });
        }
    }

    /// Node name of a voter, from the latest cluster snapshot.
    pub(crate) fn announced_name_of(&self, voter: RaftId) -> Option<MemberName> {
        Some(self.announced.lock().as_ref()?.voters.get(&voter)?.name.clone())
    }

    pub(crate) fn problem(&self) -> Option<SmolStr> {
        let slow = || {
            let is_slow = self.decision.lock().defer_election;
            let bound = self.settings.election_ms_max;
            is_slow.then(|| format!("the disk is slow: a write takes more than {bound} ms").into())
        };
        self.problem.lock().clone().or_else(slow)
    }

    fn note_problem(&self, problem: &dyn std::fmt::Display) {
        tracing::error!(voter = %self.raft_id, "Raft is not running: {problem}");
        *self.problem.lock() = Some(problem.to_smolstr());
    }

    /// Starts openraft on the current store.
    pub(crate) async fn launch(&self) -> Result<(), VoterStartError> {
        let config = Arc::new(config(&self.settings).validate()?);
        let store = self.store.for_one_run();
        // Also after a crash in between: the first voters are already on the disk.
        let is_new = match self.first_voters() {
            Some(voters) => store.write_first_entry(voters)?,
            None => false,
        };
        let machine = StateMachine::load(store.clone(), self.settings.slots, self.views.clone())?;
        let raft = Raft::new(self.raft_id, config, self.network.clone(), store, machine).await?;
        // Raft publishes its first metrics before it answers this. Without them, this node would
        // know no voters and accept the snapshot of any node.
        raft.is_initialized().await?;
        // Only the founder starts an election at once; otherwise the first voters would depose each
        // other.
        if is_new && self.group.founder == self.raft_id {
            raft.trigger().elect().await?;
        }
        *self.decision.lock() = WatchdogDecision::default();
        *self.raft.write() = Some(raft);
        Ok(())
    }

    /// The first voters, if this voter is one of them.
    fn first_voters(&self) -> Option<BTreeMap<RaftId, RaftNode>> {
        let voters = match self.store.identity().bootstrap_state {
            // Must be equal on all first voters: it is in the first log entry. So no zones.
            BootstrapState::Founded { voters, .. } => {
                let raft_node = |name| RaftNode { name, zone: Zone::default() };
                voters.into_iter().map(|(id, name)| (id, raft_node(name))).collect()
            }
            BootstrapState::Joined(group) => {
                BTreeMap::from([(group.founder, self.local_node.clone())])
            }
            BootstrapState::NotJoined { .. } => BTreeMap::new(),
        };
        voters.contains_key(&self.raft_id).then_some(voters)
    }

    /// Reopens the store and restarts openraft. Returns false if this can never succeed.
    async fn relaunch(self: &Arc<Self>) -> bool {
        let shared = Arc::clone(self);
        let opened = tokio::task::spawn_blocking(move || shared.store.reopen()).await;
        match opened {
            Ok(Ok(())) => {}
            Ok(Err(error @ OpenStoreError::Io { .. })) => {
                self.note_problem(&error);
                return true;
            }
            // Waiting does not repair the directory; this node must stop being this voter.
            Ok(Err(error)) => {
                self.note_problem(&error);
                return false;
            }
            Err(_) => return false,
        }
        if self.store.identity().raft_id != self.raft_id {
            self.note_problem(&"the Raft directory now belongs to another voter");
            return false;
        }
        match self.launch().await {
            Ok(()) => *self.problem.lock() = None,
            Err(error) => self.note_problem(&error),
        }
        true
    }

    fn apply_decision(&self, raft: &Raft, decision: WatchdogDecision) {
        let before = std::mem::replace(&mut *self.decision.lock(), decision);
        if before.lost_quorum != decision.lost_quorum {
            let silent = decision.lost_quorum;
            tracing::warn!(voter = %self.raft_id, silent, "leader lost or regained its quorum");
            raft.runtime_config().heartbeat(!decision.lost_quorum);
        }
        if before.suspend_elections != decision.suspend_elections {
            let replaced = decision.suspend_elections;
            tracing::info!(voter = %self.raft_id, replaced, "voter was replaced or reinstated");
        }
        if before.defer_election != decision.defer_election {
            let slow = decision.defer_election;
            tracing::warn!(voter = %self.raft_id, slow, "Raft disk became slow or recovered");
        }
        raft.runtime_config().elect(!decision.suspend_elections && !decision.defer_election);
    }
}

/// Runs until it is stopped or the directory becomes unusable.
pub(crate) async fn run(shared: Arc<VoterShared>, mut stop: watch::Receiver<bool>) {
    let settings = shared.settings;
    let mut ticks = tokio::time::interval(Duration::from_millis(settings.heartbeat_ms.max(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut watchdog = Watchdog::new(&settings);
    let begin = Instant::now();
    let mut last_published = RaftActivity::default();
    loop {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            _ = ticks.tick() => {}
        }
        let Some(raft) = shared.raft() else {
            if !shared.relaunch().await {
                break;
            }
            if shared.raft().is_none() {
                let pause = Duration::from_millis(settings.reopen_ms);
                let _ = tokio::time::timeout(pause, stop.wait_for(|stop| *stop)).await;
            }
            continue;
        };
        if let Some(fatal) = fatal_error(&raft) {
            shared.note_problem(&fatal);
            shut_down(&shared, &raft).await;
            watchdog = Watchdog::new(&settings);
            continue;
        }
        let quiet = last_published.quiet_for(&raft);
        let random_below = |bound: u64| fastrand::u64(..bound.max(1));
        let decision = watchdog.check(
            observation(&shared, &raft, quiet),
            millis(begin.elapsed()),
            random_below,
        );
        shared.apply_decision(&raft, decision);
        if decision.elect {
            tracing::info!(voter = %shared.raft_id, "no leader for too long: starting an election");
            // An error means that Raft stopped; the next tick notices.
            let _ = raft.trigger().elect().await;
        }
    }
    if let Some(raft) = shared.raft() {
        shut_down(&shared, &raft).await;
    }
}

/// When Raft last updated its metrics. It does so several times a second, unless it is blocked.
#[derive(Default)]
struct RaftActivity(Option<(watch::Receiver<RaftMetrics>, Instant)>);

impl RaftActivity {
    /// Time since the last update.
    fn quiet_for(&mut self, raft: &Raft) -> Duration {
        let now = Instant::now();
        let metrics = raft.metrics();
        let (last, at) = self.0.get_or_insert_with(|| (metrics.clone(), now));
        if !last.same_channel(&metrics) {
            *last = metrics;
            *at = now;
        } else if last.has_changed().unwrap_or(false) {
            last.mark_unchanged();
            *at = now;
        }
        now.duration_since(*at)
    }
}

fn millis(length: Duration) -> u64 {
    u64::try_from(length.as_millis()).unwrap_or(u64::MAX)
}

async fn shut_down(shared: &VoterShared, raft: &Raft) {
    *shared.raft.write() = None;
    if let Err(error) = raft.shutdown().await {
        tracing::error!(voter = %shared.raft_id, %error, "Raft did not shut down cleanly");
    }
}

fn fatal_error(raft: &Raft) -> Option<Fatal<RaftId>> {
    let metrics = raft.metrics();
    let state = metrics.borrow().running_state.clone();
    // The metrics channel closes only when the Raft task has ended.
    state.err().or_else(|| metrics.has_changed().is_err().then_some(Fatal::Panicked))
}

fn observation(shared: &VoterShared, raft: &Raft, quiet: Duration) -> RaftObservation {
    let time_limit = Duration::from_millis(shared.settings.election_ms_max);
    let max_age = time_limit.saturating_mul(SLOW_WRITE_EXPIRY_TIMEOUTS);
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    let voters: Vec<RaftId> = metrics.membership_config.membership().voter_ids().collect();
    let voters_index = metrics.membership_config.log_id().map(|log| log.index);
    let is_replaced = shared.announced.lock().as_ref().is_some_and(|announced| {
        Some(announced.index) > voters_index && !announced.voters.contains_key(&shared.raft_id)
    });
    RaftObservation {
        is_leader: metrics.state == ServerState::Leader,
        has_leader: metrics.current_leader.is_some(),
        is_voter: voters.contains(&metrics.id),
        voters: voters.len(),
        is_replaced,
        quorum_ack_ms: metrics.millis_since_quorum_ack,
        quiet_ms: millis(quiet),
        write_ms: millis(shared.store.write_duration(max_age)),
    }
}

fn config(settings: &RaftSettings) -> Config {
    Config {
        cluster_name: "membership".to_owned(),
        heartbeat_interval: settings.heartbeat_ms,
        election_timeout_min: settings.election_ms_min,
        election_timeout_max: settings.election_ms_max,
        install_snapshot_timeout: settings.snapshot_ms,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(settings.snapshot_entries),
        max_in_snapshot_log_to_keep: settings.kept_entries,
        replication_lag_threshold: settings.snapshot_entries.saturating_mul(2),
        ..Config::default()
    }
}
