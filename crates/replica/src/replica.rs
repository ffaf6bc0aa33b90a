//! The handle of a running node: wait until it is ready, drain it, stop it.

mod adapter;
#[cfg(feature = "keyspace")]
#[doc(hidden)]
pub mod keyspace;
mod refresh_tokens;
mod route;
mod sessions;
mod users;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Instant, SystemTime};

use membership_machine::StopCause;
use parking_lot::Mutex;
use session::{Incarnation, TokenKeys};
use tokio::sync::watch;
use tokio::task::JoinSet;
use transport::NodeName;

use crate::cluster::driver::Driver;
use crate::cluster::membership_task::MembershipHandle;
use crate::config::Config;
use crate::error::StopError;
use crate::limits::{
    CLOSE_TIMEOUT, FLUSH_POLL_INTERVAL, FLUSH_RECONNECT_WAIT, FLUSH_REPORT_INTERVAL, FLUSH_TIMEOUT,
    NAME_INTERVAL, STOP_FAILURE_SHOWN, UNFLUSHED_CLOSE_TIMEOUT,
};
use crate::persistence::LogThread;
use crate::read_mostly::ReadMostly;
use crate::refusals::Refusals;
use crate::runtime::{NodeRuntime, Spawner};
use crate::session::repository::Repository;
use crate::session::repository::namespace::{Application, Applications, Namespace};
use crate::session::system_time;

/// The *node*: the part of your program that stores sessions, and copies them to your other
/// instances. Start one in `main`.
///
/// # Example
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use axum::{Router, routing::get};
/// use replica::{AuthUser, Replica, SessionLayer};
///
/// // A handler gets the `Replica` of its layer. Clones share the node.
/// async fn devices(replica: Replica, AuthUser(user): AuthUser) -> replica::Result<String> {
///     let sessions = replica.sessions_of(&user).await?;
///     Ok(format!("Devices: {}", sessions.len()))
/// }
///
/// // In a cluster: Replica::start(Config::from_env()?).await?
/// let replica = Replica::local().await?;
/// let app = Router::new()
///     .route("/devices", get(devices))
///     .layer(SessionLayer::new(&replica));
///
/// // `main` ends with `replica.serve(listener, app).await`. In a test:
/// let mut ada = replica::testing::Browser::signed_in(&replica, "ada").await?;
/// assert_eq!(ada.get(&app, "/devices").await.body(), "Devices: 1");
/// # Ok(()) }
/// ```
///
/// # Methods by task
///
/// | to | call |
/// |---|---|
/// | start a node of a cluster | [`start`](Self::start) |
#[cfg_attr(feature = "local", doc = "| start a node alone | [`local`](Self::local) |")]
#[cfg_attr(feature = "axum", doc = "| serve HTTP until SIGTERM | [`serve`](Self::serve) |")]
/// | list and end the sessions of a user | [`sessions_of`](Self::sessions_of), [`end_one`](Self::end_one), [`end_all`](Self::end_all) |
/// | use a session outside of a request | [`open`](Self::open), [`open_one`](Self::open_one), [`new_session`](Self::new_session) |
/// | give API clients refresh tokens | [`create_refresh_token`](Self::create_refresh_token), [`refresh`](Self::refresh) |
/// | run several applications or tenants | [`namespace`](Self::namespace), [`tenant`](Self::tenant) |
/// | monitor | [`health`](Self::health), [`metrics`](Self::metrics), [`status`](Self::status), [`events`](Self::events) |
///
/// # Shutdown
///
/// `serve` stops the node cleanly. With another server, use [`drain_on`](Self::drain_on) and
/// [`stop`](Self::stop). If the last clone and the last [`Session`](crate::Session) are dropped
/// without that, the node stops at once, and hands nothing over.
#[derive(Clone, derive_more::Debug)]
#[debug("Replica {{ name: {}, .. }}", shared.name)]
pub struct Replica {
    pub(crate) shared: Arc<Shared>,
    /// The sessions of the application that this handle is for.
    pub(crate) repository: Arc<Repository>,
}

/// State shared by all handles of a node, across namespaces.
pub(crate) struct Shared {
    pub(crate) driver: Arc<Driver>,
    /// `None` if the configuration fixes the members.
    pub(crate) membership: Option<MembershipHandle>,
    pub(crate) config: Arc<Config>,
    pub(crate) name: NodeName,
    pub(crate) keys: Arc<ReadMostly<TokenKeys>>,
    pub(crate) applications: Applications,
    pub(crate) fatal: watch::Receiver<Option<String>>,
    /// The members that answer, and since when they have been the same.
    pub(crate) answering_members: Mutex<(Vec<Incarnation>, Instant)>,
    /// Why the other nodes lack data of this node, which is about to exit.
    pub(crate) stop_failure: Mutex<Option<String>>,
    pub(crate) is_draining: AtomicBool,
    /// True once this node closes its links. Its status would then blame the peers.
    pub(crate) is_closing: AtomicBool,
    /// True once an operator has asked this node to drain.
    pub(crate) drain_requested: watch::Sender<bool>,
    /// True once `drain_on` has completed: the server is stopping.
    pub(crate) is_drained: watch::Sender<bool>,
    #[cfg(feature = "keyspace")]
    pub(crate) keyspace: keyspace::KeyspaceLink,
    pub(crate) resp_refusals: Refusals,
    /// The warnings about cookies that were logged. Every later login would repeat them.
    #[cfg(feature = "axum")]
    pub(crate) cookie_warnings: Mutex<std::collections::BTreeSet<&'static str>>,
    pub(crate) tasks: Mutex<JoinSet<()>>,
    /// `None` without `persistence.dir`.
    pub(crate) log: Option<LogThread>,
    /// True for an embedded node of a cluster, until the program calls `drain_on` or is warned.
    pub(crate) lacks_drain: AtomicBool,
    pub(crate) spawner: Spawner,
    /// The last field, because the other fields close their connections on this runtime.
    pub(crate) _runtime: Option<NodeRuntime>,
}

impl Replica {
    /// The handle for the application without a namespace.
    pub(crate) fn of(shared: Arc<Shared>) -> Self {
        let application = shared.applications.get(Namespace::default());
        Self::of_namespace(shared, application, Namespace::default())
    }

    /// `namespace` is that of the application, or of one of its tenants.
    pub(crate) fn of_namespace(
        shared: Arc<Shared>,
        application: Arc<Application>,
        namespace: Namespace,
    ) -> Self {
        // Configured names contain no dot, so no two namespaces share a name.
        let name_in = |namespace: &Namespace, cookie: &str| match namespace.name() {
            "" => cookie.to_owned(),
            name => format!("{cookie}.{name}"),
        };
        let configured = &shared.config.session().cookie;
        let mut cookie = configured.renamed(|name| name_in(&namespace, name));
        // A load balancer knows no tenants.
        cookie.route_name =
            configured.route_name.as_ref().map(|name| name_in(&application.namespace, name));
        let repository = Repository {
            driver: shared.driver.clone(),
            config: shared.config.clone(),
            keys: shared.keys.clone(),
            application,
            namespace,
            cookie,
            spawner: shared.spawner.clone(),
            _node: shared.clone(),
        };
        Self { shared, repository: Arc::new(repository) }
    }

    /// The time by which this node stamps and expires sessions. It follows the other nodes, and
    /// `advance_clock` in a test.
    ///
    /// See the example of [`Session::signed_in_at`](crate::Session::signed_in_at).
    #[must_use]
    pub fn now(&self) -> SystemTime {
        system_time(self.repository.now())
    }

    /// The name of this node.
    #[must_use]
    pub fn name(&self) -> &str {
        self.shared.name.as_str()
    }

    /// The configuration of this node.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// The UDP address to which this node is bound.
    #[must_use]
    pub fn local_addr(&self) -> std::net::SocketAddr {
        self.shared.driver.endpoint.local_addr()
    }

    /// Completes once this node has caught up with the others and serves every session without
    /// help.
    ///
    /// See the example of [`start`](Self::start).
    pub async fn ready(&self) {
        // The sender lives as long as the driver, which this handle holds.
        let _ = self.shared.driver.synced().wait_for(|synced| *synced).await;
        // A node without connections has no one to catch up with, so it would seem ready.
        while self.shared.driver.exclusion(&self.shared.config).is_some() {
            tokio::time::sleep(NAME_INTERVAL).await;
        }
    }

    /// Completes with a reason if this node cannot continue: a task or its network endpoint has
    /// failed, or it has lost the folder of its session log. End the process then.
    pub async fn failed(&self) -> String {
        let mut fatal = self.shared.fatal.clone();
        match fatal.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "a task of this node has ended".to_owned(),
        }
    }

    /// Completes when `replica-node` must close its routes without a password, because its cluster
    /// has an embedding application.
    #[doc(hidden)]
    pub async fn example_closed(&self) {
        self.shared.driver.example_closed().await;
    }

    /// Returns the shutdown signal for a server of your own. Call [`stop`](Self::stop) when that
    /// server has finished.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let app = axum::Router::new();
    /// # let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    /// # let shutdown_signal = || async {};
    /// axum::serve(listener, replica.health_routes().merge(app))
    ///     .with_graceful_shutdown(replica.drain_on(shutdown_signal()))
    ///     .await?;
    /// assert!(!replica.health().is_ready());
    /// replica.stop().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The future waits for `signal`, usually [`shutdown_signal`](crate::shutdown_signal), or for
    /// an operator who drains this node. Then `/health` reports that the node is draining, and the
    /// handover of its sessions begins. The future completes after `node.drain_grace`, so that
    /// balancers can react. `SessionLayer` then ends its event streams.
    ///
    /// A node that has never joined its cluster skips this time, and so does one whose
    /// `shutdown_signal` was Ctrl-C in a terminal.
    pub fn drain_on<S>(&self, signal: S) -> impl Future<Output = ()> + Send + 'static + use<S>
    where
        S: Future<Output = ()> + Send + 'static,
    {
        self.shared.lacks_drain.store(false, Ordering::Relaxed);
        let shared = self.shared.clone();
        let is_drained = shared.is_drained.clone();
        let drain = async move {
            let mut asked = shared.drain_requested.subscribe();
            let cause = tokio::select! {
                () = signal => StopCause::Shutdown,
                // The sender lives as long as `shared`.
                _ = asked.wait_for(|asked| *asked) => StopCause::Operator,
            };
            shared.is_draining.store(true, Ordering::Relaxed);
            shared.driver.note_stop();
            if !shared.driver.has_joined() {
                // It was never healthy, so balancers have nothing to notice. Requests that wait for
                // its membership would only delay the stop.
                shared.driver.close();
                return;
            }
            if let Some(membership) = &shared.membership {
                membership.drain(cause).await;
            }
            let grace = shared.config.node().drain_grace;
            if grace.is_zero() || crate::signal::is_stopped_from_terminal() {
                return;
            }
            tracing::info!("draining: still serving for {grace:?}, but send no new requests");
            tokio::time::sleep(grace).await;
        };
        async move {
            drain.await;
            is_drained.send_replace(true);
        }
    }

    /// Stops this node cleanly. It accepts no more requests for sessions, hands over its sessions
    /// and leaves the cluster (at most `node.drain_timeout`). Then it waits until all reachable
    /// nodes have its writes (at most [`FLUSH_TIMEOUT`]), and closes.
    ///
    /// If the other nodes have no room for its sessions, a node with `persistence.dir` keeps them in
    /// its log instead.
    ///
    /// See the example of [`drain_on`](Self::drain_on).
    ///
    /// # Errors
    /// [`StopError`] if other nodes or its log still lack writes of this node. It is stopped
    /// nevertheless.
    pub async fn stop(&self) -> Result<(), StopError> {
        self.shared.is_draining.store(true, Ordering::Relaxed);
        self.shared.driver.close();
        let left = self.leave().await;
        let flushed = self.flush().await;
        if let Err(error) = left.as_ref().and(flushed.as_ref())
            && *self.shared.drain_requested.borrow()
        {
            *self.shared.stop_failure.lock() = Some(error.to_string());
            tokio::time::sleep(STOP_FAILURE_SHOWN).await;
        }
        if let Some(membership) = &self.shared.membership {
            membership.finish().await;
            membership.stop().await;
        }
        self.shared.is_closing.store(true, Ordering::Relaxed);
        let limit = if flushed.is_ok() { CLOSE_TIMEOUT } else { UNFLUSHED_CLOSE_TIMEOUT };
        self.shared.driver.endpoint.shutdown(limit).await;
        self.shared.tasks.lock().abort_all();
        let logged = match &self.shared.log {
            Some(log) => log.close().await,
            None => Ok(()),
        };
        left.and(flushed).and(logged)
    }

    /// Hands over the sessions and leaves the cluster, unless the configuration fixes the members.
    async fn leave(&self) -> Result<(), StopError> {
        let Some(membership) = &self.shared.membership else { return Ok(()) };
        let time_limit = self.shared.config.node().drain_timeout;
        let mut reports = tokio::time::interval(FLUSH_REPORT_INTERVAL);
        reports.tick().await;
        // A test may have paused the clock of the caller's runtime.
        let overdue = self.shared.spawner.run(async move { tokio::time::sleep(time_limit).await });
        let leave = membership.leave();
        tokio::pin!(leave, overdue);
        loop {
            tokio::select! {
                // A blocked application may find the handover complete and its time over.
                biased;
                () = &mut leave => return Ok(()),
                () = &mut overdue => break,
                _ = reports.tick() => {
                    let (owned, sessions) = self.shared.handoff_remaining();
                    tracing::info!("still handing over: {owned} slots, {sessions} sessions");
                }
            }
        }
        let (slots, sessions) = self.shared.handoff_remaining();
        Err(StopError::NotHandedOver { slots, sessions })
    }

    async fn flush(&self) -> Result<(), StopError> {
        let until = Instant::now() + FLUSH_TIMEOUT;
        let mut polls = tokio::time::interval(FLUSH_POLL_INTERVAL);
        let mut report = Instant::now() + FLUSH_REPORT_INTERVAL;
        let mut reconnects_until = Instant::now();
        loop {
            polls.tick().await;
            let Backlog { sessions, slots, unreachable } = self.shared.backlog();
            if sessions == 0 && slots == 0 {
                if unreachable == 0 {
                    return Ok(());
                }
                if Instant::now() < reconnects_until {
                    continue;
                }
                tracing::info!(
                    "{unreachable} members do not answer and will miss this node's writes"
                );
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(StopError::NotFlushed { sessions, slots });
            }
            reconnects_until = until.min(Instant::now() + FLUSH_RECONNECT_WAIT);
            if Instant::now() >= report {
                report += FLUSH_REPORT_INTERVAL;
                tracing::warn!("still stopping: others lack {sessions} sessions and {slots} slots");
            }
        }
    }
}

/// Writes of this node that other nodes still lack.
#[derive(Default)]
struct Backlog {
    sessions: usize,
    slots: usize,
    /// Members that lack writes and do not answer.
    unreachable: usize,
}

impl Shared {
    /// Slots that this node still owns, and sessions that it still holds in other slots.
    fn handoff_remaining(&self) -> (usize, usize) {
        let mut slots = 0;
        let mut sessions = 0;
        self.driver.for_each_shard(|node| {
            let handover = node.handoff_progress();
            slots += handover.owned;
            sessions += handover.sessions;
        });
        (slots, sessions)
    }

    fn backlog(&self) -> Backlog {
        let mut backlog = Backlog::default();
        let mut unreachable = std::collections::BTreeSet::new();
        self.driver.for_each_shard(|node| {
            backlog.sessions += node.touches_in_flight();
            for lag in node.lags().filter(|lag| lag.sessions + lag.slots > 0) {
                if lag.reachable {
                    backlog.sessions += lag.sessions;
                    backlog.slots += lag.slots;
                } else {
                    unreachable.insert(lag.peer);
                }
            }
        });
        backlog.unreachable = unreachable.len();
        backlog
    }
}
