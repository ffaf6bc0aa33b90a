//! Lets the scripts, transactions and deciding commands of one key run one at a time in the whole
//! cluster. In this file, "script" stands for all three.
//!
//! The scripts of one node wait in a queue. The first of them takes a [lease](crate::atomicity::leases) for the
//! node. The following scripts use the same lease, which saves their round trips, until it is time to
//! let the other nodes in.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture, join, join_all};
use protocol::{Ack, Commit, Lifecycle};
use session::Time;
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::Keyspace;
use crate::Scope;
use crate::atomicity::leases::Lease;
use crate::error::Result;
use crate::host::Host;
use crate::host::outcomes::{Attempt, Deferred};
use crate::host::sessions::KeyHash;
use crate::layout::record::expiry_edit;
use crate::limits::{
    CLAIM_POLL_INTERVAL, CLAIM_WAIT_DIVISOR, CLAIM_WAIT_MAX, LEASE_LINGER, LEASE_MS,
    LEASE_RENEWED_AFTER, QUIET_WAIT_CREATIONS, SILENT_LOOKS_MIN,
};
use crate::records::intents::Intent;
use crate::types::Key;

/// The right to run one script, with the handle of that script. Dropping it lets the next one run.
pub struct Turn<H: Host> {
    queue: OwnedMutexGuard<Queue<H>>,
    script: Keyspace<H>,
    /// It must last until the owners have the edits of the script.
    intent: Option<Arc<Intent<H>>>,
}

/// The queues of this node that are in use.
pub(crate) type Queues<H> = parking_lot::Mutex<BTreeMap<KeyHash, Weak<Mutex<Queue<H>>>>>;

/// What the waiting scripts of one key share. The last of them drops it, which ends the lease.
pub(crate) struct Queue<H: Host> {
    keys: Keyspace<H>,
    hash: KeyHash,
    database: u8,
    lease: Option<Lease>,
    /// Completes when the owners have all deferred edits under the lease. The end of the lease and
    /// the replies of later scripts wait for it.
    edits: Option<Deferred>,
    /// True while a lease need only reach its first owner. It turns false for the first script that
    /// must not run without its turn.
    skips_backups: bool,
}

impl<H: Host> Keyspace<H> {
    /// A handle that ends the lease of a silent node, instead of waiting for its expiry. A node that
    /// has only paused may then finish its command without the turn.
    #[must_use]
    pub fn taking_over_if(&self, takes_over: bool) -> Self {
        self.with_scope(Scope { takes_over, ..self.scope.clone() })
    }

    /// A handle that goes on without its turn while a member is silent. Its leases wait only for their
    /// first owner, so a crash of that owner may lose them.
    #[must_use]
    pub fn proceeding_if(&self, may_proceed: bool) -> Self {
        self.with_scope(Scope { may_proceed, ..self.scope.clone() })
    }

    /// Waits until no other script in the cluster has the turn of this key. If even the memory that
    /// is reserved for leases is full, the turn excludes only the scripts of this node: a script must
    /// still be able to release a lock.
    pub(crate) async fn take_turn_until(&self, key: Key<'_>, until: Instant) -> Result<Turn<H>> {
        let turn =
            self.wait_for_turn(self.queue_of(key), self.intent_for(key), until, || true).await;
        if turn.is_err() {
            let is_busy = self.has_missed_turn();
            tracing::debug!(is_busy, "a script or transaction has missed the lease of its key");
        }
        turn
    }

    /// Takes the turn in a task, so that the caller can stop waiting at any time. If the caller has
    /// stopped, the task asks for no further lease, and ends a lease that still arrives. The answer is
    /// `None` if the script may [proceed](Self::proceeding_if) without the turn.
    // Rule turn-needs-lease (Q1).
    pub(crate) fn ask_for_turn(
        &self,
        key: Key<'_>,
        until: Instant,
    ) -> BoxFuture<'static, Result<Option<Turn<H>>>> {
        let keys = self.clone();
        let queue = self.queue_of(key);
        let intent = self.intent_for(key);
        let (answer, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let turn = keys.wait_for_turn(queue, intent, until, || !answer.is_closed()).await;
            // Without a receiver, the turn is dropped here.
            let _ = answer.send(turn);
        });
        let keys = self.clone();
        Box::pin(async move {
            let may_proceed = keys.scope.may_proceed;
            let answer = tokio::select! {
                biased;
                answer = timeout_at(until, receiver) => answer,
                () = keys.wait_for_silence(), if may_proceed => return Ok(None),
            };
            match answer {
                Ok(Ok(Ok(turn))) => Ok(Some(turn)),
                // The key is not busy, but the owners of its lease have failed.
                Ok(Ok(Err(_))) if may_proceed && Instant::now() < until => Ok(None),
                Ok(Ok(Err(error))) => Err(error),
                Ok(Err(_)) | Err(_) => Err(keys.miss_turn()),
            }
        })
    }

    /// Completes after [`CLAIM_WAIT_MAX`] at the earliest, and only while a member is silent.
    async fn wait_for_silence(&self) {
        let wait = CLAIM_WAIT_MAX.min(self.inner.settings.wait_max / CLAIM_WAIT_DIVISOR);
        let earliest = Instant::now() + wait;
        // Most turns come before the first probe is due.
        sleep(wait / 4).await;
        let mut silent_looks = 0;
        while silent_looks < SILENT_LOOKS_MIN || Instant::now() < earliest {
            sleep(CLAIM_POLL_INTERVAL.min(wait / 4)).await;
            silent_looks = if self.host().has_silent_member() { silent_looks + 1 } else { 0 };
        }
        tracing::debug!("a command goes on without the lease of its key");
    }

    // Rules turn-needs-lease (Q1), intent-stops-writes (Q9).
    async fn wait_for_turn(
        &self,
        queue: Arc<Mutex<Queue<H>>>,
        intent: Option<Arc<Intent<H>>>,
        until: Instant,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Turn<H>> {
        let Ok(mut queue) = timeout_at(until, queue.lock_owned()).await else {
            return Err(self.miss_turn());
        };
        let stored = OptionFuture::from(intent.as_ref().map(|intent| intent.store()));
        join(self.hold_lease(&mut queue, until, is_wanted), stored).await.0?;
        let _ = timeout_at(until, Box::pin(self.renew_snapshot(&mut queue))).await;
        // The client may have given up and repeated the script, which would run twice.
        if Instant::now() > until {
            return Err(self.miss_turn());
        }
        if let Some(command) = &self.scope.command {
            command.turns().push(queue.hash.clone());
            command.deferred().extend(queue.edits.clone());
        }
        Ok(Turn { queue, script: self.clone(), intent })
    }

    /// Keeps the lease of the queue if this script may share it, and otherwise takes the next.
    // Rule edits-finish-first (Q4).
    async fn hold_lease(
        &self,
        queue: &mut Queue<H>,
        until: Instant,
        is_wanted: impl Fn() -> bool,
    ) -> Result<()> {
        let needs_backups = queue.skips_backups && !self.scope.may_proceed;
        if let Some(lease) = &queue.lease
            && (needs_backups || !self.may_share(lease))
        {
            if let Some(edits) = queue.edits.clone()
                && timeout_at(until, self.probing_if_slow(&queue.hash, Some(lease.record), edits))
                    .await
                    .is_err()
            {
                return Err(self.miss_turn());
            }
            self.end_lease(&queue.hash, lease, !needs_backups);
            queue.lease = None;
        }
        if queue.lease.is_none() {
            queue.skips_backups &= self.scope.may_proceed;
            let is_wanted = || Instant::now() < until && is_wanted();
            queue.lease = self.wait_for_lease(&queue.hash, queue.skips_backups, is_wanted).await?;
        }
        Ok(())
    }

    /// Takes a snapshot if the key is busy. The commands of a quiet key need none, and without one
    /// each command learns the outcome of its own write.
    async fn renew_snapshot(&self, queue: &mut Queue<H>) {
        let Some(lease) = &mut queue.lease else { return };
        let has_queued =
            self.arrived().elapsed() > QUIET_WAIT_CREATIONS * self.lease_creation_time();
        if !self.may_take_snapshot() {
            self.close_snapshot(&queue.hash);
        } else if has_queued || lease.has_waited || lease.snapshot.is_some() {
            lease.snapshot = self.take_snapshot(&queue.hash, queue.database).await;
        }
    }

    fn queue_of(&self, key: Key<'_>) -> Arc<Mutex<Queue<H>>> {
        let hash = KeyHash::of(key);
        let mut queues = self.inner.queues.lock();
        if let Some(queue) = queues.get(&hash).and_then(Weak::upgrade) {
            return queue;
        }
        let keys = self.plain();
        let queue = Queue {
            keys,
            hash: hash.clone(),
            database: key.database,
            lease: None,
            edits: None,
            skips_backups: true,
        };
        let queue = Arc::new(Mutex::new(queue));
        queues.insert(hash, Arc::downgrade(&queue));
        queue
    }
}

impl<H: Host> Turn<H> {
    /// Renews the lease if that is due. Call it before each command. False if another node may have
    /// the turn by now, unless only a failure explains that and the script may proceed without it.
    pub async fn keep(&mut self) -> bool {
        let Queue { keys, lease: Some(lease), .. } = &mut *self.queue else { return true };
        let may_proceed = self.script.scope.may_proceed && !keys.has_lease_expired(lease);
        if lease.renewed.elapsed() < LEASE_RENEWED_AFTER {
            return may_proceed || !keys.has_lease_ended(lease.record);
        }
        let began = Instant::now();
        let expiry = keys.now().plus(LEASE_MS);
        let renewal = Commit {
            key: lease.record,
            lifecycle: Lifecycle::Keep,
            context: lease.version.clone(),
            edits: vec![expiry_edit(expiry)],
            level: Ack::All,
        };
        // Another node ends an expired lease before it creates the next. So this edit fails if the
        // lease has passed on.
        let is_kept = keys.commit_edits(renewal).await == Ok(Attempt::Written);
        if is_kept {
            lease.renewed = began;
            lease.expiry = expiry;
        }
        is_kept || may_proceed
    }

    /// When the lease expires; `None` if there was no memory for one.
    pub(crate) fn lease_end(&self) -> Option<Time> {
        Some(self.queue.lease.as_ref()?.expiry)
    }

    /// Ends the turn, and keeps the lease for a moment. So a client that sends one script after the
    /// other reuses the lease, and yields it to other nodes by the same rules as a queue of
    /// scripts.
    // Rule edits-finish-first (Q4).
    pub fn finish(self) {
        // A command may be dropped after its runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let Self { queue: mut guard, script, intent } = self;
        let mut edits = Vec::from_iter(guard.edits.take());
        if let Some(command) = &script.scope.command {
            command.turns().retain(|hash| *hash != guard.hash);
            edits.extend_from_slice(&command.deferred());
        }
        edits.retain(|edit| edit.peek().is_none());
        let (confirm, confirmed) = oneshot::channel::<()>();
        if !edits.is_empty() {
            // Only the script that has made an edit reports its failure.
            guard.edits = Some(confirmed.map(|_| Ok(Attempt::Written)).boxed().shared());
        }
        let queue = OwnedMutexGuard::mutex(&guard).clone();
        runtime.spawn(async move {
            join_all(edits).await;
            drop(confirm);
            sleep(LEASE_LINGER).await;
            drop(intent);
            drop(queue);
        });
    }
}

impl<H: Host> Drop for Queue<H> {
    fn drop(&mut self) {
        if let Some(lease) = &self.lease {
            self.keys.end_lease(&self.hash, lease, self.keys.is_lease_wanted(lease));
        }
        let mut queues = self.keys.inner.queues.lock();
        // Another script may have begun a new queue meanwhile.
        if queues.get(&self.hash).is_some_and(|queue| queue.strong_count() == 0) {
            queues.remove(&self.hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::KeyspaceError;
    use crate::limits::PAUSE_MIN;
    use crate::test_host::TestHost;

    const KEY: Key<'static> = Key { database: 0, name: b"attempts" };

    fn soon() -> Instant {
        Instant::now() + TestHost::WAIT_MAX
    }

    /// The deadline for a turn that needs several attempts, also on a busy machine.
    fn patiently() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    /// Two keyspaces on one host share their records and nothing else, as two nodes do.
    #[tokio::test]
    async fn a_turn_excludes_other_nodes_until_it_ends() {
        let host = TestHost::new();
        let [here, there] = [host.keyspace(), host.keyspace()];
        let turn = here.take_turn_until(KEY, soon()).await.unwrap();
        for keys in [&here, &there] {
            assert_eq!(
                keys.take_turn_until(KEY, soon()).await.err(),
                Some(KeyspaceError::NotReady)
            );
        }
        assert!(there.take_turn_until(Key { database: 1, ..KEY }, soon()).await.is_ok());
        drop(turn);
        assert!(there.take_turn_until(KEY, soon()).await.is_ok());
        assert_eq!(host.with_node(|node, _| node.store().sessions()), 0);
        assert!(here.inner.queues.lock().is_empty());
    }

    #[tokio::test]
    async fn a_script_that_leaves_the_queue_with_no_time_left_reports_a_busy_key() {
        let keys = TestHost::new().keyspace().for_command(Instant::now(), true);
        let turn = keys.take_turn_until(KEY, Instant::now()).await;
        assert_eq!(turn.err(), Some(KeyspaceError::NotReady));
        assert!(keys.has_missed_turn());
    }

    #[tokio::test]
    async fn a_lease_expires_unless_its_script_goes_on() {
        let host = TestHost::new();
        let [here, there] = [host.keyspace(), host.keyspace()];
        let mut turn = here.take_turn_until(KEY, soon()).await.unwrap();
        let most_of_it = Duration::from_millis(LEASE_MS - 1);
        host.advance_clock(most_of_it);
        turn.queue.lease.as_mut().unwrap().renewed -= LEASE_RENEWED_AFTER;
        assert!(turn.keep().await);
        host.advance_clock(most_of_it);
        assert_eq!(there.take_turn_until(KEY, soon()).await.err(), Some(KeyspaceError::NotReady));
        host.advance_clock(most_of_it);
        assert!(there.take_turn_until(KEY, soon()).await.is_ok());
        turn.queue.lease.as_mut().unwrap().renewed -= LEASE_RENEWED_AFTER;
        assert!(!turn.keep().await);
    }

    #[tokio::test]
    async fn a_lease_that_was_taken_over_is_neither_kept_nor_shared() {
        let host = TestHost::new();
        let [here, there] = [host.keyspace(), host.keyspace()];
        let mut turn = here.take_turn_until(KEY, soon()).await.unwrap();
        assert!(turn.keep().await);
        there.end_lease(&turn.queue.hash, turn.queue.lease.as_ref().unwrap(), false);
        let _rival = there.take_turn_until(KEY, soon()).await.unwrap();
        assert!(!turn.keep().await);
        turn.finish();
        assert_eq!(here.take_turn_until(KEY, soon()).await.err(), Some(KeyspaceError::NotReady));
    }

    /// A crash of its first owner can lose such a lease. On a healthy cluster, it can only expire.
    #[tokio::test]
    async fn a_transaction_that_may_proceed_outlasts_the_loss_of_its_lease_but_not_its_expiry() {
        let host = TestHost::new();
        let [here, there] = [host.keyspace().proceeding_if(true), host.keyspace()];
        let mut turn = here.take_turn_until(KEY, soon()).await.unwrap();
        there.end_lease(&turn.queue.hash, turn.queue.lease.as_ref().unwrap(), false);
        assert!(turn.keep().await);
        turn.queue.lease.as_mut().unwrap().renewed -= LEASE_RENEWED_AFTER;
        assert!(turn.keep().await);
        host.advance_clock(Duration::from_millis(LEASE_MS));
        assert!(!turn.keep().await);
    }

    #[tokio::test]
    async fn a_lease_that_has_expired_is_not_shared() {
        let host = TestHost::new();
        let [here, there] = [host.keyspace(), host.keyspace()];
        let turn = here.take_turn_until(KEY, soon()).await.unwrap();
        host.advance_clock(Duration::from_millis(LEASE_MS));
        turn.finish();
        let _turn = here.take_turn_until(KEY, patiently()).await.unwrap();
        assert_eq!(there.take_turn_until(KEY, soon()).await.err(), Some(KeyspaceError::NotReady));
    }

    #[tokio::test]
    async fn a_lease_that_expires_during_its_creation_gives_no_turn() {
        let mut host = TestHost::new();
        let there = host.keyspace();
        host.has_copies = false;
        let here = host.keyspace();
        let held_back = host.fetched_pages.lock().await;
        let mut turn = Box::pin(here.take_turn_until(KEY, patiently()));
        assert!(turn.as_mut().now_or_never().is_none());
        host.advance_clock(Duration::from_millis(LEASE_MS));
        drop(held_back);
        let _turn = turn.await.unwrap();
        assert_eq!(there.take_turn_until(KEY, soon()).await.err(), Some(KeyspaceError::NotReady));
    }

    #[tokio::test]
    async fn a_script_shares_no_lease_that_may_lack_backups() {
        let script = TestHost::new().keyspace();
        let mut logout = script.clone();
        logout.scope.may_proceed = true;
        let turn = logout.take_turn_until(KEY, soon()).await.unwrap();
        let first = turn.queue.lease.as_ref().unwrap().record;
        turn.finish();
        let turn = script.take_turn_until(KEY, soon()).await.unwrap();
        assert_ne!(turn.queue.lease.as_ref().unwrap().record, first);
        assert!(!turn.queue.skips_backups);
    }

    #[tokio::test]
    async fn a_busy_node_lets_another_one_in() {
        let host = TestHost::new();
        let [busy, other] = [host.keyspace(), host.keyspace()];
        let first = busy.take_turn_until(KEY, soon()).await.unwrap();
        let stream = async {
            first.finish();
            loop {
                if let Ok(turn) = busy.take_turn_until(KEY, soon()).await {
                    sleep(PAUSE_MIN).await;
                    turn.finish();
                }
            }
        };
        let has_turn = async {
            for _ in 0..50 {
                if other.take_turn_until(KEY, soon()).await.is_ok() {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            never = stream => never,
            has_turn = has_turn => assert!(has_turn),
        }
    }
}
