//! The steps of a move in either direction: plan, copy, verify, and only then cut over.

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use tokio::time::{Instant, timeout};

use crate::clients::OtherClients;
use crate::control::{Move, Progress};
use crate::copy::Copier;
use crate::lease::{CUTOVER_TIMEOUT, Confirmations, Lease};
use crate::participant::store_phase;
use crate::plan::Plan;
use crate::scope::Scope;
use crate::store::{BATCH_KEYS, BATCH_TIMEOUT};
use crate::upstream::ANSWER_TIMEOUT;
use crate::{Agreement, Migration, Side, scripts};

/// Cutovers before a move gives up. Each one delays the application.
const CUTOVERS_MAX: usize = 10;

/// Cutovers that one large key may outlast before a move gives up. It will not get smaller.
const OVERRUNS_MAX: usize = 3;

/// A key with this many elements takes longer to copy than a whole batch of sessions.
const LARGE_KEY_ELEMENTS: usize = 5_000;

/// How long a move waits for a node. One that has crashed is no member by then.
const NODES_TIMEOUT: Duration = Duration::from_secs(10);

/// A move that has its lease and its plan.
struct Mover<'a> {
    scope: &'a Scope<'a>,
    lease: &'a Lease<'a>,
    plan: &'a Plan,
    /// What the nodes have confirmed before the plan.
    at_first: Confirmations,
    copier: Copier<'a>,
}

/// Runs a move until it ends or its client leaves. Returns the last line for the operator.
pub(crate) async fn run(
    agreement: &Agreement,
    migration: &Migration,
    request: &Move,
    progress: &Progress,
) -> Result<String, String> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let id = format!("{} {}", migration.replica.name(), now.as_nanos());
    let transfers = Box::new(migration.upstream.with_own_connections());
    let scope = Scope::new(migration, request, progress, &transfers, &id);
    let outcome = tokio::select! {
        outcome = run_steps(agreement, &scope).boxed() => outcome,
        never = transfers.keep_connections() => match never {},
        never = progress.keep_reporting() => match never {},
    };
    // The text of `outcome` may contain the prefixes of keys.
    tracing::debug!(has_failed = outcome.is_err(), phase = migration.phase(), "move: ended");
    if outcome.is_err() || request.is_dry_run {
        let redis = &migration.upstream;
        // Otherwise the lease ends it.
        let _ = redis.ask::<()>(0, scripts::abandon(&redis.prefix, &id), ANSWER_TIMEOUT).await;
    }
    outcome
}

async fn run_steps(agreement: &Agreement, scope: &Scope<'_>) -> Result<String, String> {
    let Scope { migration, request, progress, .. } = *scope;
    let known = timeout(NODES_TIMEOUT, migration.wait_until(Migration::knows_side)).await;
    known.map_err(|_| "this node has not joined its cluster; wait until it is ready")?;
    if let Some(risk) = agreement.yields_for() {
        return Err(risk.to_string());
    }
    if migration.side() == request.to {
        return Ok(nothing_to_move(scope).await);
    }
    tracing::debug!(to = ?request.to, request.is_dry_run, "move: inspecting the Redis");
    let clients = progress.unless_interrupted(inspect_redis(scope).boxed()).await?;
    tracing::debug!("move: taking the lease in the Redis");
    let Some(lease) = progress.unless_interrupted(Lease::take(scope).boxed()).await? else {
        return Ok(nothing_to_move(scope).await);
    };
    let planning = lease.hold(make_plan(scope, &lease, clients).boxed());
    let (plan, at_first) = progress.unless_interrupted(planning.boxed()).await?;
    if request.is_dry_run {
        let verdict = if plan.losses().is_empty() {
            "nothing speaks against this move"
        } else {
            "only --accept-loss allows this move"
        };
        return Ok(format!("{verdict}; repeat it without --dry-run"));
    }
    let copier = Copier::new(scope, &plan);
    let mut mover = Mover { scope, lease: &lease, plan: &plan, at_first, copier };
    let moving = lease.hold(mover.move_keys().boxed());
    let outcome = progress.unless_interrupted(moving.boxed()).await;
    match outcome {
        Ok(()) => Ok(mover.conclude().await),
        Err(problem) => Err(format!("{problem}\n{}", mover.take_back().await)),
    }
}

/// The checks that need no lease. Returns the other clients of the Redis.
async fn inspect_redis(scope: &Scope<'_>) -> Result<OtherClients, String> {
    scope.migration.upstream.check().await?;
    Ok(OtherClients::watch(scope).await)
}

/// Prints the plan, and fails with everything that speaks against it.
async fn make_plan(
    scope: &Scope<'_>,
    lease: &Lease<'_>,
    clients: OtherClients,
) -> Result<(Plan, Confirmations), String> {
    tracing::debug!(lease.phase, "move: waiting for all nodes to confirm");
    scope.progress.set("waiting for all nodes".to_owned());
    let confirmed = lease.confirmations("", Instant::now() + NODES_TIMEOUT).await??;
    tracing::debug!(nodes = confirmed.len(), "move: making the plan");
    let usage = lease.usage(&confirmed).await?;
    // The flag says that there are other clients, which a watch may miss. With neither a sign of
    // them nor a command through a node, all keys move: a move back will not harm foreign ones.
    if scope.request.ignores_clients && (clients.are_present() || !usage.is_empty()) {
        scope.select_used_groups(&usage);
    }
    let plan = Plan::make(scope, lease.phase, usage, clients.groups()).await?;
    let mut lines = plan.lines(scope.request);
    let mut obstacles = plan.obstacles(scope.request);
    lines.push(clients.line());
    if scope.request.to == Side::Cluster {
        obstacles.extend(clients.obstacle(scope, &plan.usage));
        let scripts = lease.scripts(&confirmed).await?;
        lines.extend(scripts.lines());
        obstacles.extend(scripts.obstacle());
    }
    scope.progress.print(lines).await;
    if obstacles.is_empty() {
        return Ok((plan, confirmed));
    }
    Err(format!("{}\nno key has changed", obstacles.join("\n")))
}

impl Mover<'_> {
    async fn move_keys(&mut self) -> Result<(), String> {
        tracing::debug!("move: copying all keys");
        self.copier.copy_all().await?;
        self.copier.refuse_loss().await?;
        tracing::debug!(keys = self.copier.copied, "move: verifying the copies");
        self.copier.verify().await?;
        self.scope.progress.set("copying the keys that have changed meanwhile".to_owned());
        let mut obstacle = String::new();
        let mut overruns = 0;
        for number in 1..=CUTOVERS_MAX {
            self.prepare_cutover().await?;
            self.copier.largest = None;
            tracing::debug!("move: beginning cutover {number}");
            match self.cut_over(&number.to_string()).await? {
                Ok(()) => return Ok(()),
                Err(problem) => obstacle = problem,
            }
            tracing::debug!("move: cutover {number} has failed: {obstacle}");
            self.lease.end_cutover().await?;
            if let Some(problem) = self.blame_large_key() {
                obstacle = problem;
                overruns += 1;
            }
            if overruns == OVERRUNS_MAX {
                break;
            }
        }
        Err(obstacle)
    }

    /// Copies changed keys until they are few or get no fewer, and repeats the checks.
    async fn prepare_cutover(&mut self) -> Result<(), String> {
        let mut before = usize::MAX;
        loop {
            let changed = self.copy_changes().await?;
            if changed < BATCH_KEYS / 2 || changed >= before {
                break;
            }
            before = changed;
        }
        self.copier.refuse_loss().await?;
        if self.scope.request.to == Side::Cluster {
            // An instance may have connected during the copy.
            let clients = OtherClients::connected(&self.scope.migration.upstream).await;
            if let Some(obstacle) = clients.obstacle(self.scope, &self.plan.usage) {
                return Err(obstacle);
            }
        }
        if !self.lease.catch_up(Instant::now() + NODES_TIMEOUT).await {
            return Err("a node lacks keys; see `replica-node status`, and repeat".to_owned());
        }
        Ok(())
    }

    /// After the inner error, another cutover may succeed. That error is logged, and names no key.
    async fn cut_over(&mut self, cutover: &str) -> Result<Result<(), String>, String> {
        const TOO_BUSY: &str = "keys change faster than they are copied; repeat at a quieter time";
        let end = self.lease.begin_cutover(cutover).await?;
        let at_last = match self.lease.confirmations(cutover, end).await? {
            Ok(confirmations) => confirmations,
            Err(silence) => return Ok(Err(silence)),
        };
        if self.scope.request.to == Side::Redis && at_last != self.at_first {
            return Err("a node has joined, left or restarted during the copy, so changes may be \
                        missing; repeat the command"
                .to_owned());
        }
        if self.scope.request.to == Side::Cluster {
            // A script may have run for the first time during the copy.
            let scripts = self.lease.scripts(&at_last).await?;
            if let Some(obstacle) = scripts.obstacle() {
                return Err(format!("{}\n{obstacle}", scripts.lines().join("\n")));
            }
        }
        while self.copy_changes().await? > 0 {
            if Instant::now() >= end {
                return Ok(Err(TOO_BUSY.to_owned()));
            }
        }
        self.copier.refuse_loss().await?;
        self.copier.refuse_differences()?;
        if self.lease.catch_up(end).await && self.lease.finish(cutover).await? {
            return Ok(Ok(()));
        }
        Ok(Err(TOO_BUSY.to_owned()))
    }

    /// Returns how many keys had changed.
    async fn copy_changes(&mut self) -> Result<usize, String> {
        let changes = self.lease.take_changes().await?;
        self.copier.copy_changes(&changes).await?;
        tracing::debug!(keys = changes.len(), "move: copied the keys that have changed");
        Ok(changes.len())
    }

    fn blame_large_key(&self) -> Option<String> {
        let (group, shape) = self.copier.largest.as_ref()?;
        if shape.elements < LARGE_KEY_ELEMENTS {
            return None;
        }
        Some(format!(
            "a {} {group} with {} elements keeps changing, and its copy takes more than \
             {CUTOVER_TIMEOUT:?}; if it only tracks expiry, as Spring's *:sessions:expirations \
             does, name it in resp.discard on all nodes; otherwise repeat at a quieter time",
            shape.kind, shape.elements
        ))
    }

    /// Records that the keys have moved, and returns the last line.
    async fn conclude(&self) -> String {
        let Scope { migration, keyspace, request, progress, .. } = *self.scope;
        let phase = self.lease.phase + 1;
        let mut lines = self.copier.accepted_losses();
        migration.handle_phase(phase);
        if let Err(error) = store_phase(keyspace, phase).await {
            lines.push(format!("keep the Redis running for a minute, because {error}"));
        }
        if request.to == Side::Cluster {
            // Only now, because a full Redis may evict sessions to make room for it.
            let redis = self.scope.transfers;
            let write = scripts::write_ledger(&redis.prefix, phase, &self.copier.moved_in);
            if let Err(problem) = redis.ask::<()>(0, write, BATCH_TIMEOUT).await {
                lines.push(format!("a move back will not know which keys have moved: {problem}"));
            }
        }
        progress.print(lines).await;
        let Copier { copied, deleted, .. } = self.copier;
        progress.moved_keys.store(copied, Ordering::Relaxed);
        format!("moved {copied} keys and deleted {deleted} stale ones: {}", result(self.scope))
    }

    /// Removes the copied keys after a failure, and says whether that has worked.
    async fn take_back(&mut self) -> &'static str {
        tracing::debug!("move: removing the copies after a failure");
        let Self { lease, copier, .. } = self;
        let undo = async {
            lease.end_cutover().await?;
            copier.undo().await
        };
        match lease.hold(undo.boxed()).await {
            Ok(()) => "the keys have not moved, and what the move has added is removed again",
            Err(_) => "what was copied could not be removed; the next move replaces or removes it",
        }
    }
}

async fn nothing_to_move(scope: &Scope<'_>) -> String {
    if scope.request.to == Side::Cluster {
        let hint =
            "to fetch keys that are only in the Redis, run `move-back` and then this command";
        scope.progress.print([hint.to_owned()]).await;
    }
    format!("nothing to move: {}", result(scope))
}

fn result(scope: &Scope<'_>) -> String {
    let redis = scope.migration.upstream.name();
    match scope.request.to {
        Side::Cluster => format!(
            "the cluster has the keys, and no longer needs {redis}; remove {} from all nodes \
             before you stop it",
            scope.migration.upstream.setting
        ),
        Side::Redis => format!(
            "{redis} has the keys, and gets all commands; point your instances at it one by one"
        ),
    }
}
