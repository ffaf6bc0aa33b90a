//! Starts Raft, keeps a replaced voter from starting elections, and stops Raft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use membership_machine::{ClusterSnapshot, RaftGroup, RaftId, RaftNode};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{Fatal, RaftError};
use openraft::{Config, ConfigError, SnapshotPolicy};
use parking_lot::Mutex;
use protocol::{Copies, MemberName, View};
use tokio::sync::watch;

use crate::link::RaftTransport;
use crate::muting::Muting;
use crate::raft_types::TypeConfig;
use crate::settings::RaftSettings;
use crate::store::RaftStore;
use crate::voter::access::DenialLog;
use crate::voter::machine::StateMachine;
use crate::voter::network::VoterClients;

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Why a voter did not start.
#[derive(Debug, thiserror::Error)]
pub enum VoterStartError {
    /// openraft rejected its stored state or stopped at once.
    #[error("Raft did not start: {0}")]
    Raft(Box<Fatal<TypeConfig>>),
    /// The timings are inconsistent: the election timeout must exceed the time between two
    /// heartbeats, and its maximum its minimum.
    #[error("the Raft timings are inconsistent: {0}")]
    Settings(#[from] Box<ConfigError>),
}

impl From<Fatal<TypeConfig>> for VoterStartError {
    fn from(fatal: Fatal<TypeConfig>) -> Self {
        Self::Raft(Box::new(fatal))
    }
}

impl From<RaftError<TypeConfig, ConfigError>> for VoterStartError {
    fn from(error: RaftError<TypeConfig, ConfigError>) -> Self {
        match error {
            RaftError::APIError(timings) => Self::Settings(Box::new(timings)),
            RaftError::Fatal(fatal) => fatal.into(),
        }
    }
}

/// The voters that one entry of the log sets; during a change, both the old and the new ones.
struct AnnouncedVoters {
    index: u64,
    voters: BTreeMap<RaftId, RaftNode>,
}

/// State shared by a voter handle and its supervisor task.
pub(crate) struct VoterShared {
    pub(crate) raft: Raft,
    /// Each call to `raft` that is awaited runs in [`Muting::during`].
    pub(crate) muting: Muting,
    pub(crate) raft_id: RaftId,
    pub(crate) group: RaftGroup,
    pub(crate) network: VoterClients,
    pub(crate) views: watch::Sender<Arc<View>>,
    pub(crate) settings: RaftSettings,
    /// The latest voters from a cluster snapshot.
    announced: Mutex<Option<AnnouncedVoters>>,
    /// Recently denied requests.
    pub(crate) denials: Mutex<DenialLog>,
}

impl VoterShared {
    /// Starts openraft on the store.
    pub(crate) async fn launch(
        store: RaftStore,
        link: Arc<dyn RaftTransport>,
        settings: RaftSettings,
    ) -> Result<Self, VoterStartError> {
        let RaftStore { group, raft_id, .. } = store;
        let config = Arc::new(config(&settings).validate().map_err(Box::new)?);
        let pause = Duration::from_millis(settings.heartbeat_ms);
        let network = VoterClients::new(link, group, raft_id, pause);
        let views = watch::Sender::new(Arc::new(View::fixed([], Copies::All)));
        let machine = StateMachine::new(store.clone(), settings.slots, views.clone());
        let muting = Muting::for_current_subscriber();
        let raft =
            muting.during(Raft::new(raft_id, config, network.clone(), store, machine)).await?;
        // Raft publishes its first metrics before it answers this.
        muting.during(raft.is_initialized()).await?;
        if group.founder == raft_id {
            muting.during(raft.trigger().elect(false)).await?;
        }
        Ok(Self {
            raft,
            muting,
            raft_id,
            group,
            network,
            views,
            settings,
            announced: Mutex::new(None),
            denials: Mutex::default(),
        })
    }

    /// Raft, unless it has stopped.
    pub(crate) fn raft(&self) -> Option<Raft> {
        self.fatal_error().is_none().then(|| self.raft.clone())
    }

    /// Why Raft has stopped.
    pub(crate) fn fatal_error(&self) -> Option<Fatal<TypeConfig>> {
        let mut metrics = self.raft.metrics();
        if let Err(fatal) = &metrics.borrow_and_update().running_state {
            return Some(fatal.clone());
        }
        // The metrics channel closes only when the Raft task has ended.
        matches!(metrics.changed().now_or_never(), Some(Err(_))).then_some(Fatal::Panicked)
    }

    /// Keeps the latest voters, no matter which node sent them.
    pub(crate) fn note_announced_voters(&self, cluster_snapshot: &ClusterSnapshot) {
        let ClusterSnapshot { voters_index: index, ref voters, .. } = *cluster_snapshot;
        let mut known = self.announced.lock();
        if known.as_ref().is_none_or(|known| known.index < index) {
            *known = Some(AnnouncedVoters { index, voters: voters.clone() });
            self.review_elections(known.as_ref());
        }
    }

    /// Node name of a voter, from the latest cluster snapshot.
    pub(crate) fn announced_name_of(&self, voter: RaftId) -> Option<MemberName> {
        Some(self.announced.lock().as_ref()?.voters.get(&voter)?.name.clone())
    }

    /// Raft never tells a voter that it was replaced while it was away, so it would start elections
    /// for ever. It starts none while a snapshot that is no older than its log lists other voters.
    fn review_elections(&self, announced: Option<&AnnouncedVoters>) {
        let metrics = self.raft.server_metrics();
        let voters_index = metrics.borrow_watched().membership_config.log_id().map(|log| log.index);
        // Also with an equal index: openraft starts elections until it sees its own removal committed.
        let is_replaced = announced.is_some_and(|announced| {
            Some(announced.index) >= voters_index && !announced.voters.contains_key(&self.raft_id)
        });
        let config = self.raft.runtime_config();
        if config.is_elect_enabled() == is_replaced {
            tracing::debug!(voter = %self.raft_id, is_replaced, "voter was replaced or reinstated");
            config.elect(!is_replaced);
        }
    }
}

/// Runs until it is stopped or Raft fails.
pub(crate) async fn run(shared: Arc<VoterShared>, mut stop: watch::Receiver<bool>) {
    let mut metrics = shared.raft.server_metrics();
    loop {
        // The log may make this node a voter again before any snapshot says so.
        shared.review_elections(shared.announced.lock().as_ref());
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            changed = metrics.changed() => if changed.is_err() { break },
        }
    }
    if let Err(error) = shared.muting.during(shared.raft.shutdown()).await {
        tracing::error!(voter = %shared.raft_id, %error, "Raft did not shut down cleanly");
    }
}

fn config(settings: &RaftSettings) -> Config {
    Config {
        cluster_name: "membership".to_owned(),
        heartbeat_interval: settings.heartbeat_ms * 3 / 2,
        election_timeout_min: settings.election_ms_min,
        election_timeout_max: settings.election_ms_max,
        // A leader without a quorum must fall silent: the followers that it still reaches would
        // refuse to vote for another. This is the shortest silence that openraft accepts.
        quorum_loss_probe_interval: Some(2 * settings.election_ms_max),
        install_snapshot_timeout: settings.snapshot_ms,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(settings.snapshot_entries),
        max_in_snapshot_log_to_keep: settings.kept_entries,
        replication_lag_threshold: settings.snapshot_entries.saturating_mul(2),
        ..Config::default()
    }
}
