//! A running move as Redis knows it: its lease, what the nodes report to it, and its cutovers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use redis::{Cmd, FromRedisValue};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::participant::MoveStep;
use crate::rehearsal::ScriptReport;
use crate::scope::Scope;
use crate::upstream::ANSWER_TIMEOUT;
use crate::usage::Usage;
use crate::{Side, has_caught_up, scripts};

/// The longest time for which nodes hold their commands. redis-py gives up after 5 s.
pub(crate) const CUTOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often nodes look at a running move.
pub(crate) const STEP_INTERVAL: Duration = Duration::from_millis(25);

/// Redis forgets a move after this time without a sign of its node.
const LEASE: Duration = Duration::from_secs(15);

/// Changed keys in one request to Redis.
const CHANGES_AT_ONCE: usize = 1_024;

/// Most requests for changed keys in a row: a million keys, which is beyond any backlog that can
/// shrink.
const REQUESTS_MAX: usize = 1_024;

/// The right to change the side that no client uses. Only one move has it at a time.
pub(crate) struct Lease<'a> {
    scope: &'a Scope<'a>,
    id: &'a str,
    /// The phase before the move.
    pub(crate) phase: u64,
    /// Redis counts the lease from this time, or from a later one.
    renewed: Mutex<Instant>,
}

/// For each member, which notes of changed keys it has.
pub(crate) type Confirmations = BTreeMap<String, String>;

impl<'a> Lease<'a> {
    /// `None` if another move has done the work.
    pub(crate) async fn take(scope: &'a Scope<'a>) -> Result<Option<Self>, String> {
        let id = scope.id;
        let until = Instant::now() + LEASE + ANSWER_TIMEOUT;
        while Instant::now() < until {
            let phase = scope.migration.phase();
            if Side::in_phase(phase) == scope.request.to {
                return Ok(None);
            }
            let lease = Self { scope, id, phase, renewed: Mutex::new(Instant::now()) };
            if lease.ask(scripts::begin(lease.prefix(), id, phase, LEASE)).await? {
                return Ok(Some(lease));
            }
            scope.progress.set("waiting for another move to end".to_owned());
            sleep(STEP_INTERVAL).await;
        }
        Err("another move is running; wait for it, or interrupt it".to_owned())
    }

    /// Runs a step while it renews the lease, and stops the step if the lease is lost.
    pub(crate) async fn hold<T>(
        &self,
        step: BoxFuture<'_, Result<T, String>>,
    ) -> Result<T, String> {
        tokio::select! {
            // After a pause of this process, nothing more may be written.
            biased;
            problem = self.keep_renewing() => Err(problem),
            outcome = step => outcome,
        }
    }

    /// Which keys the clients of these nodes use. A node reports that with its first confirmation.
    pub(crate) async fn usage(&self, confirmed: &Confirmations) -> Result<Usage, String> {
        Ok(Usage::from_reports(&self.reports("usage", confirmed).await?))
    }

    /// What the scripts need that these nodes have forwarded before their last confirmation.
    pub(crate) async fn scripts(&self, confirmed: &Confirmations) -> Result<ScriptReport, String> {
        let reports = self.reports("scripts", confirmed).await?;
        Ok(ScriptReport::from_reports(&reports, &self.scope.request.ignored_scripts))
    }

    /// The keys that clients have changed since the last call.
    pub(crate) async fn take_changes(&self) -> Result<BTreeSet<Vec<u8>>, String> {
        let mut changes = BTreeSet::new();
        for _ in 0..REQUESTS_MAX {
            let taken: Vec<Vec<u8>> =
                self.ask(scripts::take_changes(self.prefix(), self.id, CHANGES_AT_ONCE)).await?;
            // A full reply may lack one: the empty name, which stays in the set.
            let is_last = taken.len() < CHANGES_AT_ONCE - 1;
            changes.extend(taken);
            if is_last {
                break;
            }
        }
        Ok(changes)
    }

    /// Asks all nodes to hold their commands, and returns until when.
    pub(crate) async fn begin_cutover(&self, cutover: &str) -> Result<Instant, String> {
        let end = Instant::now() + CUTOVER_TIMEOUT;
        self.ask::<()>(scripts::begin_cutover(self.prefix(), self.id, cutover, CUTOVER_TIMEOUT))
            .await?;
        Ok(end)
    }

    /// If this succeeds, the keys have certainly not moved.
    pub(crate) async fn end_cutover(&self) -> Result<(), String> {
        self.ask(scripts::end_cutover(self.prefix(), self.id)).await
    }

    /// Gives the keys to the target. Returns false if the cutover is over, or a change is left.
    pub(crate) async fn finish(&self, cutover: &str) -> Result<bool, String> {
        let finished =
            self.ask(scripts::finish(self.prefix(), self.id, cutover, self.phase + 1)).await;
        finished.map_err(|problem| format!("{problem}\nthe keys may have moved; repeat to see"))
    }

    /// Waits until all other nodes have the copied keys.
    pub(crate) async fn catch_up(&self, until: Instant) -> bool {
        loop {
            let peers = self.scope.migration.replica.status().peers;
            let mut peers = peers.iter().filter(|it| !self.is_ignored(&it.name));
            if self.scope.request.to == Side::Redis || peers.all(has_caught_up) {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            sleep(STEP_INTERVAL).await;
        }
    }

    /// Waits until all members have confirmed a step. The inner error names the others.
    pub(crate) async fn confirmations(
        &self,
        cutover: &str,
        until: Instant,
    ) -> Result<Result<Confirmations, String>, String> {
        let step = MoveStep { id: self.id.to_owned(), cutover: cutover.to_owned() };
        loop {
            let members =
                self.scope.migration.replica.status().members.into_iter().map(|it| it.name);
            let members: Vec<String> = members.filter(|name| !self.is_ignored(name)).collect();
            let texts: Vec<String> =
                self.ask(scripts::reports(self.prefix(), self.id, "node", &members)).await?;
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
                return Ok(Err(self.explain_silence(&silent)));
            }
            sleep(STEP_INTERVAL).await;
        }
    }

    /// Returns only if the lease is lost.
    async fn keep_renewing(&self) -> String {
        loop {
            let renewed = *self.renewed.lock();
            let renew = async {
                sleep_until(renewed + LEASE / 10).await;
                let sent = Instant::now();
                self.ask(scripts::renew(self.prefix(), self.id, LEASE)).await.map(|()| sent)
            };
            match timeout_at(renewed + LEASE, renew).await {
                Ok(Ok(sent)) => *self.renewed.lock() = sent,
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

    async fn reports(&self, topic: &str, confirmed: &Confirmations) -> Result<Vec<String>, String> {
        let nodes: Vec<String> = confirmed.keys().cloned().collect();
        self.ask(scripts::reports(self.prefix(), self.id, topic, &nodes)).await
    }

    fn prefix(&self) -> &str {
        &self.scope.migration.upstream.prefix
    }

    fn is_ignored(&self, node: &str) -> bool {
        self.scope.request.ignored_nodes.iter().any(|ignored| ignored == node)
    }

    fn explain_silence(&self, nodes: &[String]) -> String {
        format!(
            "no sign of {} in {}; give all nodes this setting, and see their logs; name a node \
             that is down or has no Redis port with --ignore-node",
            nodes.join(", "),
            self.scope.migration.upstream.name()
        )
    }

    async fn ask<T: FromRedisValue>(&self, command: Cmd) -> Result<T, String> {
        self.scope.migration.upstream.ask(0, command, LEASE).await
    }
}
