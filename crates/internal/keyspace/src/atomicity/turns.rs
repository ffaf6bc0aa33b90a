//! Lets the scripts, transactions and deciding commands of one key run one at a time in the whole
//! cluster. In this file, "command" stands for all three.
//!
//! The commands of one node wait in a queue. The first of them asks the owners of the key for its
//! *lock*. The commands that are waiting by then use the same lock, which saves their round trips.
//! Each gets a *turn*, in which it reads the key and writes to a [draft](crate::scope::draft).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use futures_util::FutureExt as _;
use protocol::LockState;
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::Keyspace;
use crate::error::Result;
use crate::host::Host;
use crate::host::outcomes::Deferred;
use crate::host::sessions::KeyHash;
use crate::limits::{FULL_REMEMBERED_FOR, LOCK_LINGER, LOCK_SHARED_FOR};
use crate::scope::draft::{Draft, Grant};
use crate::types::Key;

/// What a command needs of its turn.
#[derive(Clone, Copy, Default)]
pub(crate) struct TurnNeeds {
    /// True if no order could explain its result after a plain write between its read and its write.
    pub(crate) stops_writes: bool,
    /// True if it must learn the outcome of each write, so that it has no draft.
    pub(crate) writes_through: bool,
}

/// The right to run one command. Dropping it stores the draft, and lets the next command run.
pub(crate) struct Turn<H: Host> {
    holder: OwnedMutexGuard<Holder>,
    queue: Arc<Queue<H>>,
    command: Keyspace<H>,
    grant: Grant,
}

/// The queues of this node that are in use.
pub(crate) type Queues<H> = parking_lot::Mutex<BTreeMap<KeyHash, Weak<Queue<H>>>>;

/// What the commands of one key share, until the last of them has its reply.
pub(crate) struct Queue<H: Host> {
    keys: Keyspace<H>,
    hash: KeyHash,
    holder: Arc<Mutex<Holder>>,
    /// True if a command without a turn has fetched the key, and may know more than the draft.
    is_bypassed: AtomicBool,
}

/// What one turn leaves to the next.
#[derive(Default)]
struct Holder {
    grant: Option<Grant>,
    stops_writes: bool,
    /// The key with all writes so far, on a node that has fetched it.
    draft: Option<Draft>,
    /// The writes of the last turn that a node without a copy has forwarded.
    forwarded: Option<Deferred>,
    /// Closes when the writes of all earlier turns have their outcome.
    confirmed: Option<oneshot::Receiver<()>>,
}

impl<H: Host> Keyspace<H> {
    /// Waits until no other command in the cluster has the turn of this key.
    pub(crate) async fn take_turn(
        &self,
        key: Key<'_>,
        needs: TurnNeeds,
        until: Instant,
    ) -> Result<Turn<H>> {
        let queue = self.queue_of(KeyHash::of(key));
        match timeout_at(until, self.wait_for_turn(queue, needs)).await {
            // The client may have given up and repeated the command, which would run twice.
            Ok(turn) if Instant::now() <= until => turn,
            Ok(_) | Err(_) => Err(self.miss_turn()),
        }
    }

    // Rule one-holder (Q1).
    async fn wait_for_turn(&self, queue: Arc<Queue<H>>, needs: TurnNeeds) -> Result<Turn<H>> {
        let hash = &queue.hash;
        let mut holder = queue.holder.clone().lock_owned().await;
        let may_share =
            |it: &Grant| (holder.stops_writes || !needs.stops_writes) && self.may_share(it);
        let grant = match holder.grant.clone().filter(may_share) {
            Some(grant) => grant,
            None => {
                // The last lock ends when its writes are confirmed.
                (holder.grant, holder.draft) = (None, None);
                let lock = self.host().lock(hash.0.key(), needs.stops_writes).await?;
                holder.stops_writes = needs.stops_writes;
                holder.grant.insert(Grant { lock, time: Instant::now() }).clone()
            }
        };
        let is_bypassed = queue.is_bypassed.swap(false, Relaxed);
        let has_failed =
            holder.forwarded.as_ref().is_some_and(|it| matches!(it.peek(), Some(Err(_))));
        let may_continue = !is_bypassed && !has_failed && !needs.writes_through;
        let draft = holder.draft.take().filter(|_| may_continue && self.may_continue_draft(&grant));
        if draft.is_none() {
            holder.forwarded = None;
            if let Some(earlier) = self.forwarded(hash) {
                // Its own commands report its failure.
                let _ = earlier.outcome.await;
            }
        }
        if let Some(mut command) = self.command() {
            // Only the command that has made a write reports its failure.
            let confirmed = holder.confirmed.take().map(|it| it.map(|_| Ok(())).boxed().shared());
            for earlier in [holder.forwarded.clone(), confirmed].into_iter().flatten() {
                command.deferred.push((hash.clone(), earlier));
            }
            if !needs.writes_through {
                let draft = draft.unwrap_or_else(|| Draft::under(Some(grant.clone())));
                command.drafts.insert(hash.clone(), draft);
            }
        }
        Ok(Turn { holder, queue, command: self.clone(), grant })
    }

    /// A lock for which another node waits serves only the commands that arrived before it.
    // Rule lock-passes-on (Q2).
    fn may_share(&self, grant: &Grant) -> bool {
        match grant.lock.state() {
            LockState::Unwanted => true,
            LockState::Wanted => {
                self.arrived() <= grant.time && grant.time.elapsed() < LOCK_SHARED_FOR
            }
            LockState::Lost => false,
        }
    }

    /// The records were fetched after the grant. Any write that they lack is concurrent with a command
    /// that arrived before. While memory is full, each command must learn the outcome of its own write.
    // Rule groups-in-order (Q7).
    fn may_continue_draft(&self, grant: &Grant) -> bool {
        self.arrived() <= grant.time
            && self.inner.last_full.lock().is_none_or(|time| time.elapsed() >= FULL_REMEMBERED_FOR)
    }

    /// A command has fetched or written the key without a turn. The next command of its connection must not find
    /// an older state.
    pub(crate) fn note_bypass(&self, hash: &KeyHash) {
        let queue = self.inner.queues.lock().get(hash).and_then(Weak::upgrade);
        if let Some(queue) = queue {
            queue.is_bypassed.store(true, Relaxed);
        }
    }

    fn queue_of(&self, hash: KeyHash) -> Arc<Queue<H>> {
        let mut queues = self.inner.queues.lock();
        if let Some(queue) = queues.get(&hash).and_then(Weak::upgrade) {
            return queue;
        }
        let (keys, holder, is_bypassed) = (self.plain(), Arc::default(), AtomicBool::new(false));
        let queue = Arc::new(Queue { keys, hash: hash.clone(), holder, is_bypassed });
        queues.insert(hash, Arc::downgrade(&queue));
        queue
    }
}

impl<H: Host> Turn<H> {
    pub(crate) fn is_lost(&self) -> bool {
        self.grant.is_lost()
    }
}

impl<H: Host> Drop for Turn<H> {
    /// Keeps the lock until the owners have the writes, and a moment longer if the key lives on. So a
    /// client that sends one command after the other uses one lock.
    // Rule lock-outlasts-writes (Q6).
    fn drop(&mut self) {
        // A command may be dropped after its runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let Self { holder, queue, command: keys, grant } = self;
        keys.store(&queue.hash);
        let Some(mut command) = keys.command() else { return };
        let draft = command.drafts.remove(&queue.hash).filter(|_| !command.is_aborted);
        let of_key = command.deferred.iter().filter(|(hash, _)| *hash == queue.hash);
        let writes = Vec::from_iter(of_key.map(|(_, write)| write.clone()));
        drop(command);
        let lingers = draft.as_ref().is_some_and(|draft| !draft.has_ended_record());
        holder.forwarded = keys.forwarded(&queue.hash).map(|last| last.outcome);
        // Otherwise the owners have all that the draft has, or have refused it.
        let is_current = |it: &Draft| holder.forwarded.is_some() || !it.is_changed();
        holder.draft = draft.filter(|it| it.is_fetched() && is_current(it));
        let (confirm, confirmed) = oneshot::channel::<()>();
        holder.confirmed = (!writes.is_empty()).then_some(confirmed);
        let (queue, grant) = (queue.clone(), grant.clone());
        runtime.spawn(async move {
            for write in writes {
                let _ = write.await;
            }
            drop(confirm);
            if lingers && grant.lock.state() == LockState::Unwanted {
                sleep(LOCK_LINGER).await;
            }
            drop(queue);
        });
    }
}

impl<H: Host> Drop for Queue<H> {
    fn drop(&mut self) {
        let mut queues = self.keys.inner.queues.lock();
        // Another command may have begun a new queue meanwhile.
        if queues.get(&self.hash).is_some_and(|queue| queue.strong_count() == 0) {
            queues.remove(&self.hash);
        }
    }
}

#[cfg(test)]
mod tests;
