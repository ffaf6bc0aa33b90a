//! Keeps this node's knowledge of the turn up to date, confirms the steps of a move, and passes on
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
use tokio::time::{Instant, sleep, timeout};

use super::mover::{HOLD, STEP_INTERVAL};
use super::upstream::ANSWER_TIMEOUT;
use super::{Side, Tie, scripts};

/// How often a node asks both sides while no move is running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Where the cluster stores the turn. No client can select this database.
const TURN: Key<'static> = Key { database: DATABASES, name: b"turn" };

/// How often each node writes the turn again, because the life of a key is limited.
const TURN_RENEWAL_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Starts the tasks. They end when the result is dropped.
pub(crate) fn follow(tie: &Arc<Tie>, keyspace: &Keyspace) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(follow_redis(tie.clone()));
    tasks.spawn(follow_cluster(tie.clone(), keyspace.clone()));
    tasks.spawn(keep_connections(tie.clone()));
    tasks.spawn(pass_redis_messages(tie.clone()));
    tasks.spawn(pass_cluster_messages(tie.clone(), keyspace.clone()));
    tasks.spawn(log_sides(tie.clone()));
    tasks
}

/// A step of a move. Both texts are empty while there is none.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Step {
    /// The id of the move: the name of its node, a blank, and a number.
    pub(super) id: String,
    pub(super) hold: String,
}

impl Step {
    /// The part of a confirmation that says which notes the node has, if it confirms this step.
    pub(super) fn confirmed_by<'a>(&self, confirmation: &'a str) -> Option<&'a str> {
        confirmation.strip_prefix(&self.confirmation(""))
    }

    fn confirmation(&self, notes: &str) -> String {
        format!("{}/{}/{notes}", self.id, self.hold)
    }
}

/// This node's part in a move.
struct Follower<'a> {
    tie: &'a Tie,
    /// No command is running that began before this node knew of this step.
    step: Step,
    hold: Option<RwLockWriteGuard<'a, ()>>,
}

async fn follow_redis(tie: Arc<Tie>) {
    let mut follower = Follower { tie: &tie, step: Step::default(), hold: None };
    let mut logged = None;
    loop {
        match follower.poll().await {
            Ok(step) => {
                if logged.take().is_some() {
                    tracing::info!("{} answers again", tie.upstream.name());
                }
                follower.handle_step(step).await;
            }
            Err(problem) => {
                follower.handle_silence();
                if tie.state().is_known() && tie.lacks_redis() && logged.as_ref() != Some(&problem)
                {
                    tracing::error!("commands for keys fail: {problem}");
                    logged = Some(problem);
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

impl Follower<'_> {
    /// Sends the changed keys and the confirmation, and returns the present step.
    async fn poll(&self) -> Result<Step, String> {
        let tie = self.tie;
        let (changes, confirmation) = self.take_report();
        let poll = scripts::poll(&tie.upstream.prefix, tie.replica.name(), &confirmation, &changes);
        let polled = tie.upstream.ask(0, poll, ANSWER_TIMEOUT).await;
        let (turn, id, hold) = polled.inspect_err(|_| tie.note_changes(changes))?;
        tie.handle_turn(turn);
        Ok(Step { id, hold })
    }

    fn take_report(&self) -> (Vec<Vec<u8>>, String) {
        let tie = self.tie;
        if self.step.id.is_empty() {
            return (Vec::new(), String::new());
        }
        let mut unsent = tie.unsent_changes.lock();
        let status = tie.replica.status();
        // A write may have succeeded without a slow node, from which the move would copy old data.
        let mover = self.step.id.split(' ').next();
        let mut readers = status.peers.iter().filter(|it| it.reachable || Some(&*it.name) == mover);
        let may_send = unsent.is_empty() || readers.all(|it| it.lag_sessions + it.lag_slots == 0);
        let changes =
            if may_send { mem::take(&mut *unsent).into_iter().collect() } else { Vec::new() };
        let hold = if may_send { self.step.hold.clone() } else { String::new() };
        let notes = format!("{}.{}", status.incarnation, tie.overflows.load(Ordering::Relaxed));
        (changes, Step { id: self.step.id.clone(), hold }.confirmation(&notes))
    }

    async fn handle_step(&mut self, step: Step) {
        let tie = self.tie;
        let is_moving = !step.id.is_empty();
        if step.id != self.step.id {
            tie.unsent_changes.lock().clear();
        }
        tie.update(|state| {
            state.has_asked_redis = true;
            state.is_redis_silent = false;
            state.is_moving = is_moving;
            // An earlier confirmation counts for as long as its hold lasts.
            state.is_in_doubt &= !step.hold.is_empty();
        });
        if step == self.step {
            return sleep(if is_moving { STEP_INTERVAL } else { POLL_INTERVAL }).await;
        }
        self.hold = None;
        self.step.hold.clear();
        if !is_moving {
            self.step = step;
        } else if let Ok(idle) = timeout(HOLD, tie.gate.write()).await {
            self.hold = (!step.hold.is_empty()).then_some(idle);
            self.step = step;
        }
    }

    fn handle_silence(&mut self) {
        let was_holding = self.hold.is_some();
        self.tie.update(|state| {
            state.has_asked_redis = true;
            state.is_redis_silent = true;
            state.is_in_doubt |= was_holding;
        });
        self.hold = None;
        self.step.hold.clear();
    }
}

async fn follow_cluster(tie: Arc<Tie>, keyspace: Keyspace) {
    let mut renewed = Instant::now();
    loop {
        let Ok(stored) = keyspace.peek(TURN).await else {
            sleep(STEP_INTERVAL).await;
            continue;
        };
        let stored = stored.and_then(|it| str::from_utf8(&it).ok()?.parse().ok()).unwrap_or(0);
        let is_first = !tie.state().has_asked_cluster;
        tie.handle_turn(stored);
        tie.update(|state| state.has_asked_cluster = true);
        if is_first && stored == 0 {
            warn_of_earlier_move(&tie).await;
        }
        let turn = tie.state().reported_turn;
        let is_due = stored < turn || (turn > 0 && renewed.elapsed() >= TURN_RENEWAL_INTERVAL);
        if is_due && store_turn(&keyspace, turn).await.is_ok() {
            renewed = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A cluster that has lost its keys must not return to stale ones, but a rehearsal looks the same.
async fn warn_of_earlier_move(tie: &Tie) {
    tie.wait_until(|tie| tie.state().is_known()).await;
    if Side::in_turn(tie.state().reported_turn) == Side::Cluster {
        tracing::warn!(
            "the keys of {} have moved in before, so this node does not use them; if they are still \
             up to date, as after a rehearsal, run `INCR {}turn` there once",
            tie.upstream.name(),
            tie.upstream.prefix
        );
    }
}

pub(super) async fn store_turn(keyspace: &Keyspace, turn: u64) -> keyspace::Result<()> {
    let text = turn.to_string();
    keyspace.set(TURN, text.as_bytes(), Expiry::Never, Condition::Always).await.map(drop)
}

async fn keep_connections(tie: Arc<Tie>) {
    loop {
        sleep(POLL_INTERVAL).await;
        tie.upstream.ping_all().await;
    }
}

async fn pass_redis_messages(tie: Arc<Tie>) {
    let mut has_warned = false;
    loop {
        tie.wait_until(|tie| tie.state().is_known() && tie.side() == Side::Redis).await;
        match tie.upstream.subscribe().await {
            Ok(subscription) => {
                let moved = tie.wait_until(|tie| tie.side() == Side::Cluster);
                let pass = |message: redis::Msg| {
                    let channel = message.get_channel::<Vec<u8>>().unwrap_or_default().into();
                    let payload = Bytes::copy_from_slice(message.get_payload_bytes());
                    // It fails while no client has subscribed.
                    let _ = tie.messages.send(Message { channel, payload });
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
async fn pass_cluster_messages(tie: Arc<Tie>, keyspace: Keyspace) {
    let mut messages = keyspace.messages();
    loop {
        match messages.recv().await {
            Ok(message) if tie.side() == Side::Cluster => drop(tie.messages.send(message)),
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

async fn log_sides(tie: Arc<Tie>) {
    tie.wait_until(|tie| tie.state().is_known()).await;
    let redis = tie.upstream.name();
    loop {
        let side = tie.side();
        match side {
            Side::Redis => tracing::info!(
                "{redis} has the keys, and gets all commands; `replica-node move-in` takes them over"
            ),
            Side::Cluster => tracing::info!(
                "the cluster has the keys; {redis} is only needed for `replica-node move-back`"
            ),
        }
        tie.wait_until(|tie| tie.side() != side).await;
    }
}
