//! Starts a node: builds its parts in order, and runs their tasks.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use membership_machine::LocalNode;
use parking_lot::Mutex;
use protocol::{Node, Options};
use session::{Incarnation, Time, TokenKeys};
use tokio::sync::{mpsc, watch};
use transport::{Endpoint, EndpointConfig, Identity, NodeName, PeerAddress, RevocationPaths};

use crate::cluster::clock::{Clock, ClockRecord};
use crate::cluster::driver::{Driver, Loaded, millis};
use crate::cluster::list_file::ListFile;
use crate::cluster::membership_task::{EVENTS_MAX, MembershipHandle};
use crate::cluster::peers::{PeerDirectory, hash_of, member_name};
use crate::cluster::tasks;
use crate::config::{Config, ReplicationSection, WithoutAllLogs};
use crate::error::StartError;
use crate::fatal::Fatal;
use crate::limits::{READERS, SHARDS, STRANGERS_MAX};
use crate::machine::{self, OwnHost};
use crate::operate;
use crate::persistence::{Folder, LogSettings, OpenLog};
use crate::read_mostly::ReadMostly;
use crate::replica::{Replica, Shared};
use crate::runtime::{NodeRuntime, Spawner, is_clock_paused};
use crate::secrets::Secrets;
use crate::session::repository::namespace::Applications;
use crate::status::risks::watch_risks;

impl Replica {
    /// Starts a node of a cluster, with the settings of a [`Config`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use replica::{Config, Replica};
    /// # let secret = replica::config::generate_secret();
    /// # let cluster = format!("[cluster]\nseeds = []\nsecret = '{secret}'");
    /// # let text = format!("node.listen = '127.0.0.1:0'\n{cluster}");
    /// # let config = Config::from_toml(&text, ".")?;
    /// let replica = Replica::start(config).await?; // usually from `Config::from_env()?`
    /// replica.ready().await; // optional; create a store of `replica-stores` first
    /// assert!(replica.health().is_ready());
    /// # Ok(()) }
    /// ```
    ///
    /// The node finds the other nodes, joins their cluster or bootstraps a new one with them, and
    /// catches up. Requests wait until the node is a member, but only in its first 15 s.
    /// [`ready`](Self::ready) completes when it serves every session without help.
    ///
    /// The node runs on threads of its own, so a handler that blocks does not hold it up. The threads
    /// log to the present `tracing` subscriber. In a test whose clock is paused, the node stays on
    /// the runtime of the test.
    ///
    /// # Errors
    /// [`StartError`] prints one line per problem, with its remedy.
    ///
    /// # Panics
    /// Outside of a tokio runtime with time and I/O enabled.
    pub async fn start(mut config: Config) -> Result<Self, StartError> {
        let mut secrets = Secrets::load(&config)?;
        let folder = machine::claim_folder(&mut config, &secrets).await?;
        if folder.as_ref().is_some_and(|folder| folder.name() != secrets.identity.name()) {
            secrets.identity = config.identity()?;
        }
        let host = machine::find_own_host(&config).await;
        let mut runtime = None;
        if !config.is_sidecar() && !is_clock_paused() {
            runtime = Some(NodeRuntime::start().await.map_err(StartError::Runtime)?);
        }
        Self::start_at(host, config, secrets, folder, runtime).await
    }

    #[cfg(feature = "local")]
    pub(crate) async fn start_with(
        mut config: Config,
        mut secrets: Secrets,
    ) -> Result<Self, StartError> {
        let mut folder = machine::claim_folder(&mut config, &secrets).await?;
        if let Some(folder) = &mut folder {
            let key = folder.lasting_key(secrets.keys.derive("lasting")).to_vec();
            let keys = TokenKeys::new(vec![key], config.cluster().name.as_str().as_bytes());
            secrets.keys = keys.expect("there is a key");
        }
        Self::start_at(None, config, secrets, folder, None).await
    }

    /// `host` is advertised instead of the address of the socket. Without a `runtime`, the node runs
    /// on the runtime of the caller.
    ///
    /// The future is boxed, so that the node is compiled once here, and not again in each program
    /// and each test that starts one.
    fn start_at(
        host: Option<OwnHost>,
        config: Config,
        secrets: Secrets,
        folder: Option<Folder>,
        runtime: Option<NodeRuntime>,
    ) -> Pin<Box<dyn Future<Output = Result<Self, StartError>> + Send + Sync>> {
        let spawner = runtime.as_ref().map(NodeRuntime::spawner).unwrap_or_default();
        let node =
            Box::pin(Self::assemble(host, config, secrets, folder, runtime, spawner.clone()));
        Box::pin(async move { spawner.run(node).await })
    }

    async fn assemble(
        host: Option<OwnHost>,
        config: Config,
        secrets: Secrets,
        folder: Option<Folder>,
        runtime: Option<NodeRuntime>,
        spawner: Spawner,
    ) -> Result<Self, StartError> {
        for warning in config.warnings() {
            tracing::warn!("{warning}");
        }
        let cluster = config.cluster();
        let Secrets { identity, revocation, key_file, keys } = secrets;
        machine::create_data_dir(&config)?;
        let clock = Clock::new();
        let clock_path = folder.as_ref().and_then(Folder::clock_path);
        if let Some(path) = &clock_path {
            ClockRecord::resume(path, &clock).await;
        }
        let list_path =
            folder.as_ref().and_then(Folder::members_path).filter(|_| !cluster.is_fixed());
        let saved_list = match &list_path {
            Some(path) => ListFile::read(path).await.map(|file| (file.writer, file.state)),
            None => None,
        };
        let name = identity.name().clone();
        let peers = peers(&config, &name, &clock)?;
        let options = options(&config, &name, peers.hello().incarnation)?;
        let keys = Arc::new(ReadMostly::new(keys));
        let (log, shards) = open_log(folder, &config, &keys, &options, &clock).await.unzip();
        let started = Endpoint::start_parallel(
            endpoint_config(&config, identity, revocation, &peers),
            READERS,
        );
        let (endpoint, events) = started.map_err(|error| machine::start_error(&config, error))?;
        let (membership_events, received) =
            (!cluster.is_fixed()).then(|| mpsc::channel(EVENTS_MAX)).unzip();
        let loaded = log.as_ref().zip(shards).map(|(log, shards)| Loaded {
            log: log.control.clone(),
            shards,
            list: log.control.last_list(saved_list),
        });
        let driver = Arc::new(Driver::new(
            options,
            peers,
            clock,
            endpoint,
            membership_events,
            &config,
            loaded,
        ));
        let fatal = Fatal::new();
        let foreign_log_expires = log.as_ref().and_then(|log| log.foreign_log_expires);
        let log = log.map(|log| log.follow(driver.clone(), fatal.clone()));
        let every = config.node().reload_interval;
        let mut tasks = tasks::start(&driver, events, keys.clone(), key_file, every, &fatal);
        if let Some(path) = clock_path {
            let driver = driver.clone();
            let task = async move { ClockRecord::maintain(path, &driver.clock).await };
            tasks.spawn(fatal.on_panic(task));
        }
        if let Some(path) = list_path {
            let start = driver.peers.hello().incarnation.0;
            tasks.spawn(fatal.on_panic(ListFile::maintain(path, start, driver.member_lists())));
        }
        let membership = received.map(|received| {
            let local = local_node(&config, host.as_ref(), &name, &driver, foreign_log_expires);
            let (membership, task) = MembershipHandle::new(&driver, local, &config, received);
            tasks.spawn(fatal.on_panic(task));
            membership
        });
        let shared = Shared {
            driver,
            membership,
            config: Arc::new(config),
            name,
            keys,
            applications: Applications::default(),
            fatal: fatal.subscribe(),
            answering_members: Mutex::new((Vec::new(), std::time::Instant::now())),
            stop_failure: Mutex::default(),
            is_draining: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            drain_requested: watch::Sender::new(false),
            is_drained: watch::Sender::new(false),
            #[cfg(feature = "keyspace")]
            keyspace: Default::default(),
            resp_refusals: Default::default(),
            #[cfg(feature = "axum")]
            cookie_warnings: Mutex::default(),
            tasks: Mutex::new(tasks),
            log,
            lacks_drain: AtomicBool::new(runtime.is_some()),
            spawner,
            _runtime: runtime,
        };
        let shared = Arc::new(shared);
        shared.tasks.lock().spawn(fatal.on_panic(watch_risks(Arc::downgrade(&shared))));
        if let Some(operators) = shared.driver.endpoint.operators() {
            // The task ends with the endpoint.
            tokio::spawn(operate::serve(Arc::downgrade(&shared), operators));
        }
        Ok(Self::of(shared))
    }
}

/// The peers, as far as the configuration names them.
fn peers(config: &Config, name: &NodeName, clock: &Clock) -> Result<PeerDirectory, StartError> {
    let cluster = config.cluster();
    if !cluster.is_fixed() {
        // 0 means "no process".
        let start = getrandom::u64().map_err(StartError::Random)?.max(1);
        return Ok(PeerDirectory::joining(name, start, &cluster.name));
    }
    let members: Vec<NodeName> = cluster.members.keys().cloned().collect();
    let index = members.iter().take_while(|member| *member != name).count();
    let index = u16::try_from(index).unwrap_or(u16::MAX);
    let incarnation = Incarnation::of_start(clock.now(), index);
    let ReplicationSection { copies, .. } = *config.replication();
    Ok(PeerDirectory::fixed(name, incarnation, &cluster.name, &members, copies))
}

/// Loads the log in `folder`, if there is to be one.
async fn open_log(
    folder: Option<Folder>,
    config: &Config,
    keys: &Arc<ReadMostly<TokenKeys>>,
    options: &Options,
    clock: &Clock,
) -> Option<(OpenLog, Vec<Node>)> {
    let settings = LogSettings {
        folder: folder?,
        keys: keys.clone(),
        options: options.clone(),
        max_age_ms: millis(config.persistence().max_age),
        restores_without_all: config.persistence().without_all_logs == WithoutAllLogs::Restore,
        is_alone: config.cluster().is_fixed(),
        now: clock.now(),
    };
    let opened = tokio::task::spawn_blocking(move || OpenLog::open(settings));
    Some(opened.await.expect("opening a log does not panic"))
}

/// This process as it introduces itself to the cluster.
fn local_node(
    config: &Config,
    host: Option<&OwnHost>,
    name: &NodeName,
    driver: &Driver,
    foreign_log_expires: Option<Time>,
) -> LocalNode {
    let node = config.node();
    let bound = driver.endpoint.local_addr();
    let address = match (&node.advertise, host) {
        (Some(advertise), _) => advertise.to_string(),
        (None, Some(OwnHost::Listed(host) | OwnHost::Guessed(host))) => {
            format!("{host}:{}", bound.port())
        }
        (None, None) => bound.to_string(),
    };
    LocalNode {
        name: member_name(name),
        same_name_remedy: config.same_name_remedy(),
        address,
        is_address_guessed: matches!(host, Some(OwnHost::Guessed(_))),
        zone: node.zone.as_deref().unwrap_or_default().into(),
        start: driver.peers.hello().incarnation.0,
        foreign_log_expires,
        ran_alone: driver.log.as_ref().is_some_and(|log| log.ran_alone()),
        resumes_alone: driver.log.as_ref().is_some_and(|log| log.resumes_alone()),
    }
}

/// Options of the first shard.
fn options(
    config: &Config,
    name: &NodeName,
    incarnation: Incarnation,
) -> Result<Options, StartError> {
    let limits = config.limits();
    let members: Vec<NodeName> = config.cluster().members.keys().cloned().collect();
    let shards = usize::from(SHARDS);
    let memory = usize::try_from(limits.memory.bytes()).unwrap_or(usize::MAX);
    Ok(Options {
        incarnation,
        name: name.as_str().into(),
        shard: 0,
        shards: SHARDS,
        digest_seed: hash_of(&config.cluster().name, &members, "digests"),
        jitter_seed: getrandom::u64().map_err(StartError::Random)?,
        outbox_sessions_max: limits.outbox_sessions_max.div_ceil(shards),
        repair_interval_ms: millis(limits.repair_interval),
        repair_bytes_per_second: limits.repair_bytes_per_second.div_ceil(u64::from(SHARDS)),
        has_reliable_lanes: true,
        required_ack: config.replication().required_ack(),
        ack_timeout_ms: millis(config.replication().ack_timeout),
        return_within_ms: millis(config.cluster().return_within),
        bytes_max: memory / shards,
        evicts_keys: config.resp().evicts_keys(),
        user_limit: config.session().user_limit(),
        session_events: false,
        limits: config.session().limits,
    })
}

fn endpoint_config(
    config: &Config,
    identity: Identity,
    revocation: RevocationPaths,
    peers: &PeerDirectory,
) -> EndpointConfig {
    let members = config.cluster().members.iter();
    let members = members
        .map(|(name, address)| PeerAddress { name: name.clone(), address: address.to_string() });
    let limits = config.limits();
    EndpointConfig {
        listen: config.node().listen,
        identity,
        hello: peers.hello().encode().into(),
        peers: members.collect(),
        strangers_max: if config.cluster().is_fixed() { 0 } else { STRANGERS_MAX },
        limits: transport::Limits {
            frame_bytes_max: limits.frame_bytes_max,
            lane_queue_bytes_max: limits.lane_queue_bytes_max,
            lane_inbox_bytes_max: limits.lane_inbox_bytes_max,
            handshakes_max: limits.handshakes_max,
            handshakes_before_retry: limits.handshakes_before_retry,
            connections_max: limits.connections_max,
            ..transport::Limits::default()
        },
        revocation,
        reload_interval: config.node().reload_interval,
    }
}
