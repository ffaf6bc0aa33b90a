//! The steps of a move. Until its last step, it changes only the side that no client uses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use redis::{Cmd, FromRedisValue};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::control::{Move, Progress};
use super::copy::{Copier, Stale};
use super::participant::{Step, store_phase};
use super::store::{BATCH_KEYS, Store};
use super::upstream::{ANSWER_TIMEOUT, CLIENT_NAME};
use super::{Migration, Side, has_caught_up, scripts};
use crate::server::Shared;

/// The longest time for which nodes hold their commands. redis-py gives up after 5 s.
pub(super) const CUTOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often nodes look at a running move.
pub(super) const STEP_INTERVAL: Duration = Duration::from_millis(25);

/// Cutovers before a move gives up. Each one delays the application.
const CUTOVERS_MAX: usize = 10;

/// Redis forgets a move after this time without a sign of its node.
const LEASE: Duration = Duration::from_secs(15);

/// How long a move waits for a node. One that has crashed is no member by then.
const NODES_TIMEOUT: Duration = Duration::from_secs(10);

/// Most batches of changed keys between two cutovers: a million keys, which is beyond any backlog
/// that can shrink.
const BATCHES_MAX: usize = 4_096;

/// Most addresses of other clients in a message.
const CLIENTS_SHOWN_MAX: usize = 5;

/// The last commands of clients that only watch a Redis, or have just connected.
const IDLE_COMMANDS: &str = "NULL auth client cluster command config dbsize hello info latency \
    memory ping psubscribe psync replconf role select slowlog subscribe sync";

struct Mover<'a> {
    shared: &'a Shared,
    migration: &'a Migration,
    request: &'a Move,
    progress: &'a Progress,
    id: String,
}

/// For each member, which notes of changed keys it has.
type Confirmations = BTreeMap<String, String>;

/// Runs a move until it ends or its client leaves. Returns the last line for the operator.
pub(super) async fn run(
    shared: &Shared,
    migration: &Migration,
    request: &Move,
    progress: &Progress,
) -> Result<String, String> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let id = format!("{} {}", migration.replica.name(), now.as_nanos());
    let mover = Mover { shared, migration, request, progress, id };
    let outcome = tokio::select! {
        outcome = Box::pin(mover.run()) => outcome,
        () = progress.report_until_client_leaves() => Err("it was interrupted".to_owned()),
    };
    if outcome.is_err() {
        // Otherwise the lease ends it.
        let _ = mover.ask::<()>(scripts::abandon(mover.prefix(), &mover.id)).await;
    }
    outcome
}

impl Mover<'_> {
    async fn run(&self) -> Result<String, String> {
        let Self { shared, migration, request, progress, .. } = *self;
        let known = timeout(NODES_TIMEOUT, migration.wait_until(Migration::knows_side)).await;
        known.map_err(|_| "this node has not joined its cluster; wait until it is ready")?;
        if migration.side() == request.to {
            return Ok(format!("nothing to move: {}", self.result()));
        }
        migration.upstream.check().await?;
        if request.to == Side::Cluster && !shared.keyspace.is_upgraded() {
            return Err("the cluster cannot hold all kinds of keys yet; upgrade all nodes, run \
                        `replica-node upgrade`, and repeat"
                .to_owned());
        }
        let redis = Store::Redis(&migration.upstream, &self.id);
        let cluster = Store::Cluster(&shared.keyspace);
        let mut copier = match request.to {
            Side::Cluster => Copier::new(redis, cluster, request, &shared.discarded, progress),
            Side::Redis => Copier::new(cluster, redis, request, &shared.discarded, progress),
        };
        self.refuse_other_clients().await?;
        self.refuse_stale_keys(&mut copier).await?;
        let Some((phase, lease_end)) = self.begin().await? else {
            return Ok(format!("nothing to move: {}", self.result()));
        };
        tokio::select! {
            // After a pause of this process, nothing more may be written.
            biased;
            problem = self.renew_lease(lease_end) => return Err(problem),
            copied = self.copy_and_finish(&mut copier, phase + 1) => copied?,
        }
        migration.handle_phase(phase + 1);
        if let Err(error) = store_phase(&shared.keyspace, phase + 1).await {
            progress.print([format!("keep the Redis running for a minute, because {error}")]).await;
        }
        progress.print(copier.left_behind()).await;
        let Copier { copied, deleted, .. } = copier;
        Ok(format!("moved {copied} keys and deleted {deleted} stale ones: {}", self.result()))
    }

    fn result(&self) -> String {
        let redis = self.migration.upstream.name();
        match self.request.to {
            Side::Cluster => format!("the cluster has the keys, and no longer needs {redis}"),
            Side::Redis => format!(
                "{redis} has the keys, and gets all commands; point your instances at it one by one"
            ),
        }
    }

    /// An instance that still uses Redis itself would miss all later logouts.
    async fn refuse_other_clients(&self) -> Result<(), String> {
        if self.request.to == Side::Redis || self.request.ignores_clients {
            return Ok(());
        }
        let mut command = redis::cmd("CLIENT");
        command.arg("LIST");
        let Ok(list) = self.ask::<String>(command).await else {
            let line = "cannot list the clients of the Redis; no instance may use it directly";
            self.progress.print([line.to_owned()]).await;
            return Ok(());
        };
        let hosts: BTreeSet<&str> = list.lines().filter_map(host_of_other_client).collect();
        if hosts.is_empty() {
            return Ok(());
        }
        let hosts: Vec<&str> = hosts.into_iter().take(CLIENTS_SHOWN_MAX).collect();
        Err(format!(
            "other clients still use {}, from {}; point all instances at their nodes first, or add \
             --ignore-clients if these clients use no sessions",
            self.migration.upstream.name(),
            hosts.join(", ").escape_debug()
        ))
    }

    /// Only the operator can tell ended sessions from the data of other programs.
    async fn refuse_stale_keys(&self, copier: &mut Copier<'_>) -> Result<(), String> {
        if self.request.to == Side::Cluster || self.request.deletes_stale {
            return Ok(());
        }
        let stale = copier.check_stale(Stale::List).await?;
        if stale.is_empty() {
            return Ok(());
        }
        self.progress.print(stale.lines("only the Redis has these keys")).await;
        Err("ended sessions must be deleted in the Redis, or their users are signed in again; add \
             --delete-stale, and protect other data there with --match or --database"
            .to_owned())
    }

    /// Returns the phase and the end of the lease; `None` if another move has done the work.
    async fn begin(&self) -> Result<Option<(u64, Instant)>, String> {
        let until = Instant::now() + LEASE + ANSWER_TIMEOUT;
        while Instant::now() < until {
            let phase = self.migration.phase();
            if Side::in_phase(phase) == self.request.to {
                return Ok(None);
            }
            let lease_end = Instant::now() + LEASE;
            if self.ask(scripts::begin(self.prefix(), &self.id, phase, LEASE)).await? {
                return Ok(Some((phase, lease_end)));
            }
            self.progress.set("waiting for another move to end".to_owned());
            sleep(STEP_INTERVAL).await;
        }
        Err("another move is running; wait for it, or interrupt it".to_owned())
    }

    /// Returns only if the lease is lost.
    async fn renew_lease(&self, mut end: Instant) -> String {
        loop {
            let next_end = Instant::now() + LEASE;
            let renew = async {
                sleep(LEASE / 10).await;
                self.ask::<()>(scripts::renew(self.prefix(), &self.id, LEASE)).await
            };
            match timeout_at(end, renew).await {
                Ok(Ok(())) => end = next_end,
                Ok(Err(problem)) => {
                    // If the last step has ended the move, its reply must be read first.
                    yield_now().await;
                    return problem;
                }
                Err(_) => {
                    return "this node was paused for too long; repeat the command".to_owned();
                }
            }
        }
    }

    async fn copy_and_finish(&self, copier: &mut Copier<'_>, phase: u64) -> Result<(), String> {
        self.progress.set("waiting for all nodes".to_owned());
        let at_first = self.confirmations("", Instant::now() + NODES_TIMEOUT).await?;
        let at_first = at_first.map_err(|silent| self.explain_silence(&silent))?;
        copier.copy_all().await?;
        copier.check_stale(Stale::Delete).await?;
        self.progress.set("copying the keys that have changed meanwhile".to_owned());
        let mut obstacle = String::new();
        for number in 1..=CUTOVERS_MAX {
            self.copy_changes(copier, BATCH_KEYS / 2).await?;
            self.refuse_loss(copier).await?;
            // An instance may have connected during the copy.
            self.refuse_other_clients().await?;
            if !self.catch_up(Instant::now() + NODES_TIMEOUT).await {
                return Err("a node lacks keys; see `replica-node status`, and repeat".to_owned());
            }
            let cutover = number.to_string();
            let end = Instant::now() + CUTOVER_TIMEOUT;
            self.ask::<()>(scripts::begin_cutover(
                self.prefix(),
                &self.id,
                &cutover,
                CUTOVER_TIMEOUT,
            ))
            .await?;
            let at_last = match self.confirmations(&cutover, end).await? {
                Ok(confirmations) => confirmations,
                Err(silent) => {
                    obstacle = self.explain_silence(&silent);
                    continue;
                }
            };
            if self.request.to == Side::Redis && at_last != at_first {
                return Err(
                    "a node has joined, left or restarted during the copy, so changes may \
                            be missing; repeat the command"
                        .to_owned(),
                );
            }
            self.copy_changes(copier, 1).await?;
            self.refuse_loss(copier).await?;
            if self.catch_up(end).await && self.finish(&cutover, phase).await? {
                return Ok(());
            }
            obstacle = "keys change faster than they are copied; repeat at a quieter time".into();
        }
        Err(obstacle)
    }

    async fn finish(&self, cutover: &str, phase: u64) -> Result<bool, String> {
        let finished = self.ask(scripts::finish(self.prefix(), &self.id, cutover, phase)).await;
        finished.map_err(|problem| format!("{problem}\nthe keys may have moved; repeat to see"))
    }

    /// Copies changed keys until a batch has fewer than `few`.
    async fn copy_changes(&self, copier: &mut Copier<'_>, few: usize) -> Result<(), String> {
        for _ in 0..BATCHES_MAX {
            let changes: Vec<Vec<u8>> =
                self.ask(scripts::take_changes(self.prefix(), &self.id, BATCH_KEYS)).await?;
            copier.copy_changes(&changes).await?;
            if changes.len() < few {
                break;
            }
        }
        Ok(())
    }

    async fn refuse_loss(&self, copier: &Copier<'_>) -> Result<(), String> {
        if self.request.accepts_loss || !copier.has_too_large_keys() {
            return Ok(());
        }
        self.progress.print(copier.left_behind()).await;
        Err("some keys are too large, so the Redis still has the keys; leave them out with \
             --match, or add --accept-loss, which signs their users out"
            .to_owned())
    }

    /// Waits until all other nodes have the copied keys.
    async fn catch_up(&self, until: Instant) -> bool {
        loop {
            let peers = self.migration.replica.status().peers;
            let mut peers = peers.iter().filter(|it| !self.is_ignored(&it.name));
            if self.request.to == Side::Redis || peers.all(has_caught_up) {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            sleep(STEP_INTERVAL).await;
        }
    }

    /// Waits until all members have confirmed a step. The inner error has the names of the others.
    async fn confirmations(
        &self,
        cutover: &str,
        until: Instant,
    ) -> Result<Result<Confirmations, Vec<String>>, String> {
        let step = Step { id: self.id.clone(), cutover: cutover.to_owned() };
        loop {
            let members = self.migration.replica.status().members.into_iter().map(|it| it.name);
            let members: Vec<String> = members.filter(|name| !self.is_ignored(name)).collect();
            let texts: Vec<String> =
                self.ask(scripts::confirmations(self.prefix(), &self.id, &members)).await?;
            let mut confirmed = Confirmations::new();
            let mut silent = Vec::new();
            for (member, text) in members.into_iter().zip(&texts) {
                match step.confirmed_by(text) {
                    Some(notes) => drop(confirmed.insert(member, notes.to_owned())),
                    None => silent.push(member),
                }
            }
            if silent.is_empty() {
                return Ok(Ok(confirmed));
            }
            if Instant::now() >= until {
                return Ok(Err(silent));
            }
            sleep(STEP_INTERVAL).await;
        }
    }

    fn prefix(&self) -> &str {
        &self.migration.upstream.prefix
    }

    fn is_ignored(&self, node: &str) -> bool {
        self.request.ignored_nodes.iter().any(|ignored| ignored == node)
    }

    fn explain_silence(&self, nodes: &[String]) -> String {
        format!(
            "no sign of {} in {}; give all nodes this setting, and see their logs; name a node \
             that is down or has no Redis port with --ignore-node",
            nodes.join(", "),
            self.migration.upstream.name()
        )
    }

    async fn ask<T: FromRedisValue>(&self, command: Cmd) -> Result<T, String> {
        self.migration.upstream.ask(0, command, LEASE).await
    }
}

/// The host in a line of `CLIENT LIST`, unless that client is a node or uses no keys.
fn host_of_other_client(line: &str) -> Option<&str> {
    let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
    let command = field("cmd=")?.split('|').next()?;
    let is_harmless = field("name=") == Some(CLIENT_NAME)
        || IDLE_COMMANDS.split_whitespace().any(|idle| idle == command);
    let (host, _port) = field("addr=")?.rsplit_once(':')?;
    (!is_harmless).then_some(host)
}
