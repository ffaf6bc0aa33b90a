//! The command with which `replica-node move-in` and `move-back` run a move on their node.
//!
//! `REPLICA.MOVE` with pairs of an option and a value starts it, and without arguments waits for
//! its next line. The move ends with the connection.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use redis::{Client, ConnectionAddr, IntoConnectionInfo as _, RedisConnectionInfo, RedisError};
use replica::config::RespAddress;
use replica::operate::Change;
use resp::{DATABASES, NAME_BYTES_MAX, Reply, Request};
use tokio::sync::{Mutex, mpsc};
use tokio::time::sleep;

use crate::{Agreement, Migration, Side, mover};

const COMMAND: &str = "REPLICA.MOVE";

/// How often a move reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long one side of the connection waits for the other.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a move watches for other clients, unless the operator names a time. Balancers check
/// their instances at least this often.
pub(crate) const WATCH_DEFAULT: Duration = Duration::from_secs(10);

/// Lines that wait for the client.
const LINES_WAITING_MAX: usize = 16;

/// What an operator asks for.
#[derive(Clone, Debug)]
pub struct Move {
    /// The side that is to have the keys.
    pub to: Side,
    /// Only keys that match one of these; empty for all.
    pub patterns: Vec<String>,
    /// Only these databases; empty for all.
    pub databases: Vec<u8>,
    /// Members that need not take part.
    pub ignored_nodes: Vec<String>,
    /// Scripts that a move in does not check, by the beginnings of their digests.
    pub ignored_scripts: Vec<String>,
    /// Move in although other clients use the Redis. Without patterns, only the prefixes move that
    /// clients of the nodes use.
    pub ignores_clients: bool,
    /// Move although keys that may hold sessions stay behind, or may not fit.
    pub accepts_loss: bool,
    /// Move back although keys must be deleted in the Redis.
    pub deletes_stale: bool,
    /// Only print the plan, and fail if the move would be refused.
    pub is_dry_run: bool,
    /// How long a move watches the Redis for other clients, in whole seconds.
    pub watch: Duration,
}

/// Runs a move on the node with this port, and passes each line of its report to `print`.
///
/// # Errors
/// What went wrong, and what to do.
pub fn request_move(
    address: &RespAddress,
    password: Option<&str>,
    request: &Move,
    mut print: impl FnMut(&str),
) -> Result<(), String> {
    let explain = |error: RedisError| match (error.code(), error.detail()) {
        (Some("MOVE"), Some(problem)) => problem.replace(" | ", "\n"),
        _ => format!(
            "cannot use the Redis port at {address}: {error}; run this command beside a node of \
             this release, with its configuration"
        ),
    };
    let mut connection = connect(address, password).map_err(explain)?;
    redis::cmd(COMMAND).arg(request.to_pairs()).exec(&mut connection).map_err(explain)?;
    let mut last = String::new();
    loop {
        let line: Option<String> = redis::cmd(COMMAND).query(&mut connection).map_err(explain)?;
        let Some(line) = line else { return Ok(()) };
        if line != last {
            print(&line);
        }
        last = line;
    }
}

/// Opens a blocking connection to the port of a node, for the commands of an operator.
///
/// # Errors
/// The port cannot be reached, or refuses the password.
pub fn connect(
    address: &RespAddress,
    password: Option<&str>,
) -> Result<redis::Connection, RedisError> {
    let address = match address {
        RespAddress::Tcp(address) => ConnectionAddr::Tcp(address.ip().to_string(), address.port()),
        RespAddress::Unix(path) => ConnectionAddr::Unix(path.clone()),
    };
    let mut settings = RedisConnectionInfo::default();
    if let Some(password) = password {
        settings = settings.set_password(password);
    }
    let client = Client::open(address.into_connection_info()?.set_redis_settings(settings))?;
    let connection = client.get_connection_with_timeout(SILENCE_TIMEOUT)?;
    connection.set_read_timeout(Some(SILENCE_TIMEOUT))?;
    Ok(connection)
}

impl Move {
    /// A move of all keys, with all checks.
    #[must_use]
    pub const fn new(to: Side) -> Self {
        Self {
            to,
            patterns: Vec::new(),
            databases: Vec::new(),
            ignored_nodes: Vec::new(),
            ignored_scripts: Vec::new(),
            ignores_clients: false,
            accepts_loss: false,
            deletes_stale: false,
            is_dry_run: false,
            watch: WATCH_DEFAULT,
        }
    }

    fn to_pairs(&self) -> Vec<(&'static str, String)> {
        let mut pairs = vec![
            ("back", (self.to == Side::Redis).to_string()),
            ("ignore-clients", self.ignores_clients.to_string()),
            ("accept-loss", self.accepts_loss.to_string()),
            ("delete-stale", self.deletes_stale.to_string()),
            ("dry-run", self.is_dry_run.to_string()),
            ("watch", self.watch.as_millis().div_ceil(1_000).to_string()),
        ];
        pairs.extend(self.patterns.iter().map(|it| ("match", it.clone())));
        pairs.extend(self.databases.iter().map(|it| ("database", it.to_string())));
        pairs.extend(self.ignored_nodes.iter().map(|it| ("ignore-node", it.clone())));
        pairs.extend(self.ignored_scripts.iter().map(|it| ("ignore-script", it.clone())));
        pairs
    }

    fn from_pairs(arguments: &[Bytes]) -> Option<Self> {
        let mut request = Self::new(Side::Cluster);
        for pair in arguments.chunks(2) {
            let value =
                str::from_utf8(pair.get(1)?).ok().filter(|it| it.len() <= NAME_BYTES_MAX)?;
            match &pair[0][..] {
                b"back" if value.parse().ok()? => request.to = Side::Redis,
                b"back" => {}
                b"ignore-clients" => request.ignores_clients = value.parse().ok()?,
                b"accept-loss" => request.accepts_loss = value.parse().ok()?,
                b"delete-stale" => request.deletes_stale = value.parse().ok()?,
                b"dry-run" => request.is_dry_run = value.parse().ok()?,
                b"watch" => request.watch = Duration::from_secs(value.parse().ok()?),
                b"match" => request.patterns.push(value.to_owned()),
                b"database" => {
                    request.databases.push(value.parse().ok().filter(|it| *it < DATABASES)?);
                }
                b"ignore-node" => request.ignored_nodes.push(value.to_owned()),
                b"ignore-script" => request.ignored_scripts.push(value.to_owned()),
                _ => return None,
            }
        }
        Some(request)
    }
}

/// The move of one connection, if it has started one.
pub struct Control {
    /// The address of the client; `None` on a Unix socket.
    pub from: Option<SocketAddr>,
    lines: Option<Arc<Mutex<mpsc::Receiver<Reply>>>>,
}

impl Control {
    /// For a connection that has started no move.
    #[must_use]
    pub const fn new(from: Option<SocketAddr>) -> Self {
        Self { from, lines: None }
    }

    /// The work for `REPLICA.MOVE`; `None` if the request is another command.
    pub fn handle(
        &mut self,
        migration: Option<&Arc<Migration>>,
        agreement: &Arc<Agreement>,
        request: &Request,
    ) -> Option<BoxFuture<'static, Reply>> {
        let (command, arguments) = request.arguments().split_first()?;
        if !command.eq_ignore_ascii_case(COMMAND.as_bytes()) {
            return None;
        }
        if let (Some(lines), []) = (self.lines.clone(), arguments) {
            return Some(
                async move { lines.lock().await.recv().await.unwrap_or(Reply::Null) }.boxed(),
            );
        }
        let reply = self.start(migration.cloned(), agreement.clone(), arguments);
        Some(async { reply }.boxed())
    }

    fn start(
        &mut self,
        migration: Option<Arc<Migration>>,
        agreement: Arc<Agreement>,
        arguments: &[Bytes],
    ) -> Reply {
        let Some(request) = Move::from_pairs(arguments).filter(|_| !arguments.is_empty()) else {
            return failure(&format!(
                "an option is not valid; a pattern has at most {NAME_BYTES_MAX} bytes, and a \
                 database is below {DATABASES}"
            ));
        };
        let Some(migration) = migration else {
            let setting = if request.to == Side::Cluster { "move_from" } else { "move_to" };
            return failure(&format!(
                "this node knows no Redis; restart all nodes with its URL in resp.{setting}"
            ));
        };
        let (lines, received) = mpsc::channel(LINES_WAITING_MAX);
        self.lines = Some(Arc::new(Mutex::new(received)));
        let change = self.change_for(&request);
        tokio::spawn(async move {
            let state = parking_lot::Mutex::new("starting".into());
            let progress = Progress { lines, state, moved_keys: AtomicU64::new(0) };
            let outcome = mover::run(&agreement, &migration, &request, &progress).await;
            if let Some(mut change) = change {
                change.sessions = progress.moved_keys.load(Ordering::Relaxed);
                let error = outcome.as_ref().err().map(|problem| problem.replace('\n', "; "));
                change.finish(error.as_deref());
            }
            match outcome {
                Ok(result) => progress.print([result]).await,
                Err(problem) => progress.send(failure(&problem)).await,
            }
        });
        Reply::OK
    }

    /// The log line of a move; `None` for a dry run. The port knows no names of operators.
    fn change_for(&self, request: &Move) -> Option<Change> {
        if request.is_dry_run {
            return None;
        }
        let from = self.from.map_or_else(|| "unix".to_owned(), |from| from.to_string());
        let action = if request.to == Side::Cluster { "move-in" } else { "move-back" };
        let mut change = Change::new("redis-port", from, action);
        change.detail = request.accepts_loss.then(|| "--accept-loss".to_owned());
        Some(change)
    }
}

/// An error reply has only one line.
fn failure(problem: &str) -> Reply {
    Reply::error(&format!("MOVE {}", problem.replace('\n', " | ")))
}

/// What a move tells its client.
pub(crate) struct Progress {
    lines: mpsc::Sender<Reply>,
    state: parking_lot::Mutex<String>,
    /// Set when the move has succeeded.
    pub(crate) moved_keys: AtomicU64,
}

impl Progress {
    /// Says what the move is doing. The client sees it at the next report.
    pub(crate) fn set(&self, state: String) {
        *self.state.lock() = state;
    }

    pub(crate) async fn print(&self, lines: impl IntoIterator<Item = String>) {
        for line in lines {
            self.send(line.into_bytes().into()).await;
        }
    }

    /// Runs a step of the move, unless the client leaves before its end.
    pub(crate) async fn unless_interrupted<T>(
        &self,
        step: BoxFuture<'_, Result<T, String>>,
    ) -> Result<T, String> {
        tokio::select! {
            biased;
            outcome = step => outcome,
            () = self.lines.closed() => Err("it was interrupted".to_owned()),
        }
    }

    pub(crate) async fn keep_reporting(&self) -> Infallible {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            // A client that does not read misses it.
            let _ = self.lines.try_send(self.state.lock().clone().into_bytes().into());
        }
    }

    async fn send(&self, reply: Reply) {
        // The client may be gone.
        let _ = self.lines.send_timeout(reply, SILENCE_TIMEOUT).await;
    }
}
