//! The port as a whole: what its connections share, and the loop that accepts them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use keyspace::{KeyspaceStartError, Message};
use migration::{Agreement, Migration, Side, Upstream};
use replica::Replica;
use replica::keyspace::{Keyspace, refuse_operators_unless};
use replica::operate::PortOperators;
use resp::Pattern;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;

use crate::budget::Budget;
use crate::final_names::FinalNames;
use crate::info::KeyCounts;
use crate::limits::CLOSE_TIMEOUT;
use crate::listener::Listener;
use crate::metrics::{Disconnect, Metrics};
use crate::scripts::Scripts;
use crate::subscriptions::Subscribers;
use crate::{connection, system};

/// Open files that connections leave to the node: its log, its sockets, HTTP clients.
const RESERVED_FILES: u64 = 128;

/// Most refused connections that wait until their client has read the reason.
const REFUSALS_MAX: usize = 32;

/// The pause after `accept` has failed, which it would do again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The Redis port of a node. Clones share the same port.
#[derive(Clone)]
pub struct Server(pub(crate) Arc<Shared>);

/// What all connections share.
pub(crate) struct Shared {
    pub(crate) replica: Replica,
    /// Its commands take no turns.
    pub(crate) keyspace: Keyspace,
    pub(crate) agreement: Arc<Agreement>,
    /// `None` without `resp.move_from` and `resp.move_to`.
    pub(crate) migration: Option<Arc<Migration>>,
    /// Only set on a node that runs alone.
    pub(crate) operators: OnceLock<PortOperators>,
    /// `resp.discard`
    pub(crate) discarded: Patterns,
    pub(crate) password: Option<Password>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) subscribers: Subscribers,
    pub(crate) scripts: Scripts,
    pub(crate) key_counts: KeyCounts,
    pub(crate) metrics: Metrics,
    pub(crate) started: Instant,
    pub(crate) connections_max: usize,
}

impl Shared {
    /// The messages for subscribers from now on.
    pub(crate) fn messages(&self) -> broadcast::Receiver<Message> {
        self.migration
            .as_ref()
            .map_or_else(|| self.keyspace.messages(), |migration| migration.messages())
    }
}

impl Server {
    /// Prepares the port by the `[resp]` section of the node.
    ///
    /// # Errors
    /// The configuration of the node does not allow a port.
    pub fn start(replica: &Replica, password: Option<&str>) -> Result<Self, KeyspaceStartError> {
        Self::start_with(replica, password, None)
    }

    /// Like [`start`](Self::start), with the Redis that keys move from or back to.
    ///
    /// # Errors
    /// The configuration of the node does not allow a port.
    pub fn start_with(
        replica: &Replica,
        password: Option<&str>,
        upstream: Option<Upstream>,
    ) -> Result<Self, KeyspaceStartError> {
        let section = replica.config().resp();
        let final_names = Arc::new(FinalNames::new(section.final_names.as_deref()));
        let reporter = final_names.clone();
        let keyspace = Keyspace::start(replica, move |name| final_names.matches(name))?;
        keyspace.on_dropped_write(move |name| reporter.report_dropped_write(name));
        let migration =
            upstream.map(|upstream| Arc::new(Migration::new(replica, &keyspace, upstream)));
        if let Some(migration) = migration.as_ref().map(Arc::downgrade) {
            // Otherwise a deletion might miss the side that has the keys.
            refuse_operators_unless(replica, move || {
                migration.upgrade().is_some_and(|migration| migration.may_read_locally())
            });
        }
        Ok(Self(Arc::new(Shared {
            replica: replica.clone(),
            keyspace,
            agreement: Arc::default(),
            migration,
            operators: OnceLock::new(),
            discarded: Patterns::new(&section.discard),
            password: password.map(Password::new),
            budget: Budget::new(section.buffers_bytes_max),
            subscribers: Subscribers::default(),
            scripts: Scripts::default(),
            key_counts: KeyCounts::default(),
            metrics: Metrics::new(replica),
            started: Instant::now(),
            connections_max: possible_connections(section.connections_max),
        })))
    }

    /// Lets the clients of the port send operator commands. Call it only for a node that runs alone.
    pub fn admit_operators(&self) {
        self.0.operators.get_or_init(|| PortOperators::new(&self.0.replica));
    }

    /// Serves until `stop` completes. Then it answers the commands that it has read, and closes all
    /// connections. The futures are boxed so that the server is compiled in this crate.
    pub fn serve(self, listener: Listener, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.accept_until(listener, stop).boxed()
    }

    /// Why the port cannot serve although its node may be healthy.
    #[must_use]
    pub fn problem(&self) -> Option<&'static str> {
        self.0.migration.as_ref()?.problem()
    }

    /// The metrics of the port in the text format of Prometheus.
    #[must_use]
    pub fn metrics(&self) -> String {
        let Shared { metrics, budget, keyspace, .. } = &*self.0;
        let is_forwarding =
            self.0.migration.as_ref().is_some_and(|migration| migration.side() == Side::Redis);
        format!(
            "{}# HELP replica_resp_forwarding Redis port: 1 while it passes its commands to a \
             Redis.\n# TYPE replica_resp_forwarding gauge\nreplica_resp_forwarding {}\n",
            metrics.exposition(budget.used(), keyspace.counts()),
            u8::from(is_forwarding)
        )
    }

    async fn accept_until(self, mut listener: Listener, mut stop: BoxFuture<'static, ()>) {
        let shared = self.0;
        let mut tasks = shared.migration.as_ref().map(migration::participate).unwrap_or_default();
        tasks.spawn(migration::watch_other_ports(
            shared.agreement.clone(),
            shared.replica.clone(),
            shared.keyspace.clone(),
            shared.migration.clone(),
        ));
        let (closing, closed) = watch::channel(false);
        let mut connections = JoinSet::new();
        let mut refusals = JoinSet::new();
        let mut last_id = 0;
        loop {
            shared.metrics.connections.store(connections.len() as u64, Ordering::Relaxed);
            let accepted = tokio::select! {
                biased;
                () = &mut stop => break,
                Some(_) = connections.join_next() => continue,
                Some(_) = refusals.join_next() => continue,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, from)) if connections.len() < shared.connections_max => {
                    last_id += 1;
                    let serve =
                        connection::serve(stream, from, last_id, shared.clone(), closed.clone());
                    connections.spawn(serve);
                }
                Ok((stream, _)) => {
                    shared.metrics.count_disconnect(Disconnect::Connections);
                    if refusals.len() < REFUSALS_MAX {
                        refusals.spawn(connection::refuse(stream));
                    }
                }
                Err(error) => {
                    shared.metrics.report_accept_error(&error);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop(listener);
        closing.send_replace(true);
        let all_closed = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(CLOSE_TIMEOUT, all_closed).await.is_err() {
            tracing::warn!("closing Redis connections that are still busy after {CLOSE_TIMEOUT:?}");
        }
    }
}

/// Clients must not take the files that the node needs for its log.
fn possible_connections(configured: usize) -> usize {
    let wanted = configured as u64 + RESERVED_FILES;
    let files = system::allow_open_files(wanted);
    if files >= wanted {
        return configured;
    }
    let possible = files.saturating_sub(RESERVED_FILES).max(1);
    tracing::warn!(
        "this process may open only {files} files, so the Redis port accepts {possible} \
         connections; raise `ulimit -n` to {wanted}, or lower resp.connections_max"
    );
    usize::try_from(possible).unwrap_or(configured)
}

/// Patterns from the configuration.
pub(crate) struct Patterns(Vec<Pattern>);

impl Patterns {
    fn new(texts: &[String]) -> Self {
        Self(texts.iter().cloned().map(Pattern::new).collect())
    }

    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        self.0.iter().any(|pattern| pattern.matches(name))
    }
}

/// The hash of the password, so that the time of a comparison does not even depend on its length.
pub(crate) struct Password([u8; 32]);

impl Password {
    fn new(password: &str) -> Self {
        Self(Sha256::digest(password).into())
    }

    pub(crate) fn is(&self, candidate: &[u8]) -> bool {
        self.0.ct_eq(&Sha256::digest(candidate)[..]).into()
    }
}
