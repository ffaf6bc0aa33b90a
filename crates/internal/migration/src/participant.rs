//! Keeps this node's knowledge of the phase up to date, confirms the steps of a move, and passes on
//! the messages of the side that has the keys.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use keyspace::{Condition, DATABASES, Expiry, Key, Message};
use replica::keyspace::Keyspace;
use tokio::sync::RwLockWriteGuard;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::lease::{CUTOVER_TIMEOUT, STEP_INTERVAL};
use crate::upstream::ANSWER_TIMEOUT;
use crate::{Contact, Migration, Side, has_caught_up, scripts};

/// How often a node asks both sides while no move is running.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Where the cluster stores the phase. No client can select this database.
const PHASE: Key<'static> = Key { database: DATABASES, name: b"phase" };

/// Starts the tasks. They end when the result is dropped.
pub fn participate(migration: &Arc<Migration>) -> JoinSet<()> {
    let keyspace = &migration.keyspace;
    let mut tasks = JoinSet::new();
    tasks.spawn(poll_redis(migration.clone()));
    tasks.spawn(poll_cluster(migration.clone(), keyspace.clone()));
    tasks.spawn(keep_connections(migration.clone()));
    tasks.spawn(pass_redis_messages(migration.clone()));
    tasks.spawn(pass_cluster_messages(migration.clone(), keyspace.clone()));
    tasks.spawn(log_sides(migration.clone()));
    tasks
}

/// A step of a move. Both texts are empty while there is none.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct MoveStep {
    /// The id of the move: the name of its node, a blank, and a number.
    pub(crate) id: String,
    pub(crate) cutover: String,
}

impl MoveStep {
    /// The part of a confirmation that says which notes the node has, if it confirms this step.
    pub(crate) fn confirmed_by<'a>(&self, confirmation: &'a str) -> Option<&'a str> {
        confirmation.strip_prefix(&self.confirmation(""))
    }

    fn confirmation(&self, notes: &str) -> String {
        format!("{}/{}/{notes}", self.id, self.cutover)
    }
}

/// This node's part in a move.
struct Participant<'a> {
    migration: &'a Migration,
    /// No command is running that began before this node knew of this step.
    step: MoveStep,
    cutover: Option<RwLockWriteGuard<'a, ()>>,
    /// The last step that has got the reports of this node.
    reported: MoveStep,
}

async fn poll_redis(migration: Arc<Migration>) {
    let mut participant = Participant {
        migration: &migration,
        step: MoveStep::default(),
        cutover: None,
        reported: MoveStep::default(),
    };
    let mut logged = None;
    loop {
        match participant.poll().await {
            Ok(step) => {
                if logged.take().is_some() {
                    tracing::info!("{} answers again", migration.upstream.name());
                }
                participant.handle_step(step).await;
            }
            Err(problem) => {
                participant.handle_silence();
                if migration.knows_side()
                    && migration.lacks_redis()
                    && logged.as_ref() != Some(&problem)
                {
                    tracing::error!("commands for keys fail: {problem}");
                    logged = Some(problem);
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

impl Participant<'_> {
    /// Sends the changed keys and the confirmation, and returns the present step.
    async fn poll(&mut self) -> Result<MoveStep, String> {
        let migration = self.migration;
        let (changes, confirmation) = self.take_report();
        let mut usage = String::new();
        let mut rehearsal = String::new();
        if !self.step.id.is_empty() && self.reported != self.step {
            usage = migration.usage.lock().to_report();
            rehearsal = migration.rehearsal.to_report();
        }
        let poll = scripts::poll(
            &migration.upstream.prefix,
            migration.replica.name(),
            &confirmation,
            &usage,
            &rehearsal,
            &changes,
        );
        let polled = migration.upstream.ask(0, poll, ANSWER_TIMEOUT).await;
        let (phase, id, cutover) = polled.inspect_err(|_| migration.note_changes(changes))?;
        migration.handle_phase(phase);
        self.reported.clone_from(&self.step);
        Ok(MoveStep { id, cutover })
    }

    fn take_report(&self) -> (Vec<Vec<u8>>, String) {
        let migration = self.migration;
        if self.step.id.is_empty() {
            return (Vec::new(), String::new());
        }
        let mut unsent = migration.unsent_changes.lock();
        let status = migration.replica.status();
        // A write may have succeeded without a slow node, from which the move would copy old data.
        let mover = self.step.id.split(' ').next();
        let mut readers = status.peers.iter().filter(|it| it.reachable || Some(&*it.name) == mover);
        let may_send = unsent.is_empty() || readers.all(has_caught_up);
        let changes =
            if may_send { mem::take(&mut *unsent).into_iter().collect() } else { Vec::new() };
        let cutover = if may_send { self.step.cutover.clone() } else { String::new() };
        let notes =
            format!("{}.{}", status.incarnation, migration.overflows.load(Ordering::Relaxed));
        (changes, MoveStep { id: self.step.id.clone(), cutover }.confirmation(&notes))
    }

    async fn handle_step(&mut self, step: MoveStep) {
        let migration = self.migration;
        let is_moving = !step.id.is_empty();
        if step.id != self.step.id {
            migration.unsent_changes.lock().clear();
        }
        migration.update(|state| {
            state.redis = Contact::Answering;
            state.is_moving = is_moving;
            // An earlier confirmation counts for as long as its cutover lasts.
            state.is_in_doubt &= !step.cutover.is_empty();
        });
        if step == self.step {
            return sleep(if is_moving { STEP_INTERVAL } else { POLL_INTERVAL }).await;
        }
        self.cutover = None;
        self.step.cutover.clear();
        if !is_moving {
            tracing::debug!(phase = migration.phase(), "move: this node sees no move any more");
            self.step = step;
        } else if let Ok(idle) = timeout(CUTOVER_TIMEOUT, migration.gate.write()).await {
            self.cutover = (!step.cutover.is_empty()).then_some(idle);
            tracing::debug!(holds_commands = self.cutover.is_some(), "move: this node takes part");
            self.step = step;
        } else {
            tracing::debug!("move: a running command keeps this node from confirming the step");
        }
    }

    fn handle_silence(&mut self) {
        let was_in_cutover = self.cutover.is_some();
        if was_in_cutover {
            tracing::debug!("move: the Redis is unreachable in a cutover, so the phase is unknown");
        }
        self.migration.update(|state| {
            state.redis = Contact::Silent;
            state.is_in_doubt |= was_in_cutover;
        });
        self.cutover = None;
        self.step.cutover.clear();
    }
}

async fn poll_cluster(migration: Arc<Migration>, keyspace: Keyspace) {
    loop {
        let Ok(stored) = stored_phase(&keyspace).await else {
            sleep(STEP_INTERVAL).await;
            continue;
        };
        let is_first = !migration.state().has_asked_cluster;
        migration.handle_phase(stored);
        migration.update(|state| state.has_asked_cluster = true);
        if is_first && stored == 0 {
            warn_of_earlier_move(&migration).await;
        }
        let phase = migration.state().reported_phase;
        if stored < phase {
            // After a failure, the next round tries again.
            let _ = store_phase(&keyspace, phase).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A cluster that has lost its keys must not return to stale ones, but a rehearsal looks the same.
async fn warn_of_earlier_move(migration: &Migration) {
    migration.wait_until(Migration::knows_side).await;
    if Side::in_phase(migration.state().reported_phase) == Side::Cluster {
        tracing::warn!(
            "the keys of {} have moved in before, so this node does not use them; if they are still \
             up to date, as after a rehearsal, run `INCR {}phase` there once",
            migration.upstream.name(),
            migration.upstream.prefix
        );
    }
}

pub(crate) async fn stored_phase(keyspace: &Keyspace) -> keyspace::Result<u64> {
    let text = keyspace.peek(PHASE).await?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&text).parse().unwrap_or(0))
}

pub(crate) async fn store_phase(keyspace: &Keyspace, phase: u64) -> keyspace::Result<()> {
    let text = phase.to_string();
    keyspace.set(PHASE, text.as_bytes(), Expiry::Never, Condition::Always).await.map(drop)
}

async fn keep_connections(migration: Arc<Migration>) {
    migration.upstream.keep_connections().await;
}

async fn pass_redis_messages(migration: Arc<Migration>) {
    let mut has_warned = false;
    loop {
        migration
            .wait_until(|migration| migration.knows_side() && migration.side() == Side::Redis)
            .await;
        match migration.upstream.subscribe().await {
            Ok(subscription) => {
                let moved = migration.wait_until(|migration| migration.side() == Side::Cluster);
                let pass = |message: redis::Msg| {
                    let channel = message.get_channel::<Vec<u8>>().unwrap_or_default().into();
                    let payload = Bytes::copy_from_slice(message.get_payload_bytes());
                    // It fails while no client has subscribed.
                    let _ = migration.messages.send(Message { channel, payload });
                    async {}
                };
                subscription.into_on_message().take_until(moved).for_each(pass).await;
            }
            Err(problem) if !mem::replace(&mut has_warned, true) => {
                tracing::warn!("subscribers get no messages for now: {problem}");
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// While Redis has the keys, the events of the cluster are about copies, and would mislead.
async fn pass_cluster_messages(migration: Arc<Migration>, keyspace: Keyspace) {
    let mut messages = keyspace.messages();
    loop {
        match messages.recv().await {
            Ok(message) if migration.side() == Side::Cluster => {
                // It fails while no client has subscribed.
                let _ = migration.messages.send(message);
            }
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

async fn log_sides(migration: Arc<Migration>) {
    migration.wait_until(Migration::knows_side).await;
    let redis = migration.upstream.name();
    loop {
        let side = migration.side();
        match side {
            Side::Redis => tracing::info!(
                "{redis} has the keys, and gets all commands; `replica-node move-in` takes them over"
            ),
            Side::Cluster => tracing::info!(
                "the cluster has the keys; {redis} is only needed for `replica-node move-back`"
            ),
        }
        migration.wait_until(|migration| migration.side() != side).await;
    }
}
