//! Lets the scripts, transactions and deciding commands of one key run one at a time in the whole
//! cluster. Below, a script stands for all three.
//!
//! The scripts of one node wait in a queue. The first of them takes a *lease* for the node: a record
//! that is created as by `SET NX`, and that expires if the node crashes. The following scripts use the
//! same lease, which saves their round trips, until it is time to let the other nodes in.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use protocol::{Ack, Commit, Lifecycle};
use session::reserved::EXPIRES_AT;
use session::{AttributeName, Edit, Time, VersionVector};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::limits::{
    LEASE_LINGER, LEASE_MS, LEASE_POLL_MAX, LEASE_RENEWED_AFTER, LEASE_SHARED_FOR, PAUSE_MIN,
};
use crate::record::Role;
use crate::sessions::{DISCARDED, KeyHash, RecordId};
use crate::writing::{Attempt, Creation, NewRecord, ending};
use crate::{DATABASES, Host, Key, Keyspace, KeyspaceError, Kind, Result};

/// The right to run one script. Dropping it lets the next script run.
pub struct Turn<H: Host>(OwnedMutexGuard<Queue<H>>);

/// Which turns the commands of a handle take.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TurnPolicy {
    /// None: the commands are those of the node, of an operator or of a move.
    #[default]
    None,
    /// A command whose reply can decide something takes the turn of its key.
    EachCommand,
    /// None: their script or transaction has taken turns, and further ones would break the order.
    Held,
}

/// The queues of this node that are in use, by the name of their lease.
pub(crate) type Queues<H> = std::sync::Mutex<BTreeMap<String, Weak<Mutex<Queue<H>>>>>;

/// What the waiting scripts of one key share. The last of them drops it, which ends the lease.
pub(crate) struct Queue<H: Host> {
    keys: Keyspace<H>,
    lease_name: String,
    lease: Option<Lease>,
}

struct Lease {
    record: RecordId,
    version: VersionVector,
    /// When its creation was confirmed.
    taken: Instant,
    /// How long its creation took. Other nodes need about as long to take the next lease.
    creation_time: Duration,
    /// When its expiry was last computed.
    renewed: Instant,
    expiry: Time,
}

impl Lease {
    /// On a slow network a lease is shared for longer, or most of the time would go into passing it on.
    fn shared_for(&self) -> Duration {
        (10 * self.creation_time).clamp(LEASE_SHARED_FOR, LEASE_RENEWED_AFTER)
    }
}

impl<H: Host> Keyspace<H> {
    /// Waits until no other script in the cluster has the turn of this key. If even the memory that
    /// is reserved for leases is full, the turn excludes only the scripts of this node: a script must
    /// still be able to release a lock.
    pub(crate) async fn take_turn_until(&self, key: Key<'_>, until: Instant) -> Result<Turn<H>> {
        self.plain().wait_for_turn(self.queue_of(key), until, || true).await
    }

    /// Takes the turn in a task, so that the caller can stop waiting at any time. The task then asks
    /// for no further lease, and ends one that comes too late.
    pub(crate) fn ask_for_turn(
        &self,
        key: Key<'_>,
        until: Instant,
    ) -> oneshot::Receiver<Result<Turn<H>>> {
        let keys = self.plain();
        let queue = self.queue_of(key);
        let (answer, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let turn = keys.wait_for_turn(queue, until, || !answer.is_closed()).await;
            // Without a receiver, the turn is dropped here.
            let _ = answer.send(turn);
        });
        receiver
    }

    async fn wait_for_turn(
        &self,
        queue: Arc<Mutex<Queue<H>>>,
        until: Instant,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Turn<H>> {
        let Ok(mut queue) = timeout_at(until, queue.lock_owned()).await else {
            return Err(KeyspaceError::NotReady);
        };
        if let Some(lease) = queue.lease.take_if(|it| it.taken.elapsed() >= it.shared_for()) {
            self.end_lease(&lease);
            sleep(lease.creation_time.min(LEASE_SHARED_FOR) + 2 * LEASE_POLL_MAX).await;
        }
        if queue.lease.is_none() {
            queue.lease = self.wait_for_lease(&queue.lease_name, until, is_wanted).await?;
        }
        // The client may have given up and repeated the script, which would run twice.
        if Instant::now() > until {
            return Err(KeyspaceError::NotReady);
        }
        Ok(Turn(queue))
    }

    fn queue_of(&self, key: Key<'_>) -> Arc<Mutex<Queue<H>>> {
        let lease_name = format!("turn:{}", KeyHash::of(key).as_str());
        let mut queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queue) = queues.get(&lease_name).and_then(Weak::upgrade) {
            return queue;
        }
        let queue = Queue { keys: self.plain(), lease_name: lease_name.clone(), lease: None };
        let queue = Arc::new(Mutex::new(queue));
        queues.insert(lease_name, Arc::downgrade(&queue));
        queue
    }

    /// `None` if there is no memory for a lease.
    async fn wait_for_lease(
        &self,
        name: &str,
        until: Instant,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Option<Lease>> {
        let key = Key { database: DATABASES, name: name.as_bytes() };
        let mut pause = PAUSE_MIN;
        while Instant::now() < until && is_wanted() {
            match self.try_lease(key).await {
                Ok(Some(lease)) => return Ok(Some(lease)),
                // If the record exists in spite of the error, it expires.
                Ok(None) | Err(KeyspaceError::Unavailable) => {}
                Err(KeyspaceError::Full) => return Ok(None),
                Err(error) => return Err(error),
            }
            sleep(pause).await;
            pause = LEASE_POLL_MAX.min(2 * pause);
        }
        Err(KeyspaceError::NotReady)
    }

    /// `None` if another node has the lease.
    async fn try_lease(&self, key: Key<'_>) -> Result<Option<Lease>> {
        let entry = self.entry_to_write(key).await?;
        if entry.exists() {
            return Ok(None);
        }
        let began = Instant::now();
        let expiry = self.now().plus(LEASE_MS);
        let new = NewRecord { key, role: Role::Data(Kind::String), expiry, content: Vec::new() };
        let Creation::Done(record, version) = self.create_sole(new, &entry).await? else {
            return Ok(None);
        };
        let taken = Instant::now();
        Ok(Some(Lease {
            record,
            version,
            taken,
            creation_time: taken - began,
            renewed: began,
            expiry,
        }))
    }

    /// Nothing waits for the end: every write of the scripts has reached the owners before.
    fn end_lease(&self, lease: &Lease) {
        self.host().commit_detached(ending(lease.record, lease.version.clone(), DISCARDED));
    }
}

impl<H: Host> Turn<H> {
    /// Renews the lease if that is due. Call it before each command. False if another node may have
    /// the turn by now.
    pub async fn keep(&mut self) -> bool {
        let Queue { keys, lease: Some(lease), .. } = &mut *self.0 else { return true };
        if lease.renewed.elapsed() < LEASE_RENEWED_AFTER {
            return true;
        }
        let began = Instant::now();
        let expiry = keys.now().plus(LEASE_MS);
        let content = expiry.0.to_be_bytes().as_slice().into();
        let edit = Edit::SetRegister(AttributeName::from_static(EXPIRES_AT), content);
        let renewal = Commit {
            key: lease.record,
            lifecycle: Lifecycle::Keep,
            context: lease.version.clone(),
            edits: vec![edit],
            level: Ack::All,
        };
        // A node ends an expired lease before it takes the next one, so the edit fails then.
        let is_kept = keys.commit_edits(renewal).await == Ok(Attempt::Written);
        if is_kept {
            lease.renewed = began;
            lease.expiry = expiry;
        }
        is_kept
    }

    /// When the lease expires; `None` if there was no memory for one.
    pub(crate) fn lease_end(&self) -> Option<Time> {
        Some(self.0.lease.as_ref()?.expiry)
    }

    /// Ends the turn, and keeps the lease for a moment. A client that sends one script after the
    /// other then counts as a queue, and lets the other nodes in as a queue does.
    pub fn finish(self) {
        // A command may be dropped after its runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let queue = OwnedMutexGuard::mutex(&self.0).clone();
        runtime.spawn(async move {
            sleep(LEASE_LINGER).await;
            drop(queue);
        });
    }
}

impl<H: Host> Drop for Queue<H> {
    fn drop(&mut self) {
        if let Some(lease) = &self.lease {
            self.keys.end_lease(lease);
        }
        let mut queues = self.keys.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        // Another script may have begun a new queue meanwhile.
        if queues.get(&self.lease_name).is_some_and(|queue| queue.strong_count() == 0) {
            queues.remove(&self.lease_name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    const KEY: Key<'static> = Key { database: 0, name: b"attempts" };

    fn soon() -> Instant {
        Instant::now() + TestHost::WAIT_MAX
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
        assert!(here.0.queues.lock().unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_lease_expires_unless_its_script_goes_on() {
        let host = TestHost::new();
        let [here, there] = [host.keyspace(), host.keyspace()];
        let mut turn = here.take_turn_until(KEY, soon()).await.unwrap();
        let most_of_it = Duration::from_millis(LEASE_MS - 1);
        host.advance_clock(most_of_it);
        turn.0.lease.as_mut().unwrap().renewed -= LEASE_RENEWED_AFTER;
        assert!(turn.keep().await);
        host.advance_clock(most_of_it);
        assert_eq!(there.take_turn_until(KEY, soon()).await.err(), Some(KeyspaceError::NotReady));
        host.advance_clock(most_of_it);
        assert!(there.take_turn_until(KEY, soon()).await.is_ok());
        turn.0.lease.as_mut().unwrap().renewed -= LEASE_RENEWED_AFTER;
        assert!(!turn.keep().await);
    }

    #[test]
    fn a_lease_that_was_slow_to_take_is_shared_for_longer() {
        let now = Instant::now();
        for (creation_ms, shared_ms) in [(1, 100), (50, 500), (200, 1_000)] {
            let lease = Lease {
                record: session::SessionKey([0; RecordId::BYTES]),
                version: VersionVector::new(),
                taken: now,
                creation_time: Duration::from_millis(creation_ms),
                renewed: now,
                expiry: Time::default(),
            };
            assert_eq!(lease.shared_for(), Duration::from_millis(shared_ms));
        }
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
