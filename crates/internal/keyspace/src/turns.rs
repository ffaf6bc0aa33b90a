//! Lets the scripts, transactions and deciding commands of one key run one at a time in the whole
//! cluster. Below, a script stands for all three.
//!
//! The scripts of one node wait in a queue. The first of them takes a *lease* for the node: a record
//! that is created as by `SET NX`, and that expires if the node crashes. The following scripts use the
//! same lease, which saves their round trips, until it is time to let the other nodes in.
//!
//! A node that waits *signs* the record of the present lease with the time since which it waits. The
//! holder then ends its lease early, and the node with the earliest time takes the next one. Exclusion
//! does not depend on signatures, and nodes of release 0.3.1 neither write nor read them.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use protocol::limits::STALLED_MS;
use protocol::{Ack, Commit, Lifecycle, StateRef};
use session::reserved::{EXPIRES_AT, RECORD_IDENTITY};
use session::{AttributeName, Edit, Time, VersionVector};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::deferred::Deferred;
use crate::entry::Entry;
use crate::limits::{
    LEASE_LINGER, LEASE_MS, LEASE_POLL_MAX, LEASE_RENEWED_AFTER, LEASE_SHARED_FOR,
    LEASE_SIGNED_EVERY, PAUSE_MIN, WANTED_LEASE_SHARED_FOR,
};
use crate::record::{self, MEMBERS, Record, Role};
use crate::sessions::{KeyHash, RecordId};
use crate::writing::{Attempt, Creation, NewRecord, editing};
use crate::{DATABASES, Host, Key, Keyspace, KeyspaceError, Kind, Result, Scope};

/// The right to run one script, with the handle of that script. Dropping it lets the next one run.
pub struct Turn<H: Host>(OwnedMutexGuard<Queue<H>>, Keyspace<H>);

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

/// The queues of this node that are in use.
pub(crate) type Queues<H> = std::sync::Mutex<BTreeMap<KeyHash, Weak<Mutex<Queue<H>>>>>;

/// What the waiting scripts of one key share. The last of them drops it, which ends the lease.
pub(crate) struct Queue<H: Host> {
    keys: Keyspace<H>,
    hash: KeyHash,
    lease: Option<Lease>,
    /// The signature of this node, while it waits for a lease.
    waits_since: Option<Time>,
    /// Stands for all deferred edits under the lease. Its end and later replies wait for them.
    edits: Option<Deferred>,
    /// True until a script comes that must not run without its turn.
    skips_backups: bool,
}

struct Lease {
    record: RecordId,
    version: VersionVector,
    /// When its creation was confirmed.
    taken: Instant,
    /// How long its creation took. Other nodes need up to twice as long to take the next lease.
    creation_time: Duration,
    /// When its expiry was last computed.
    renewed: Instant,
    expiry: Time,
    /// True if another node had the lease before. A node without a copy sees no signatures.
    has_waited: bool,
}

impl Lease {
    /// On a slow network a lease is shared for longer, or most of the time would go into passing it on.
    fn shared_for(&self) -> Duration {
        (10 * self.creation_time).clamp(LEASE_SHARED_FOR, LEASE_RENEWED_AFTER)
    }
}

impl<H: Host> Keyspace<H> {
    /// A handle that ends the lease of a silent node, instead of waiting for its expiry. A node that
    /// has only paused may then finish its command without the turn.
    #[must_use]
    pub fn taking_over_if(&self, takes_over: bool) -> Self {
        Self(self.0.clone(), Scope { takes_over, ..self.1.clone() })
    }

    /// Waits until no other script in the cluster has the turn of this key. If even the memory that
    /// is reserved for leases is full, the turn excludes only the scripts of this node: a script must
    /// still be able to release a lock.
    pub(crate) async fn take_turn_until(&self, key: Key<'_>, until: Instant) -> Result<Turn<H>> {
        self.wait_for_turn(self.queue_of(key), until, || true).await
    }

    /// Takes the turn in a task, so that the caller can stop waiting at any time. The task then asks
    /// for no further lease, and ends one that comes too late.
    pub(crate) fn ask_for_turn(
        &self,
        key: Key<'_>,
        until: Instant,
    ) -> oneshot::Receiver<Result<Turn<H>>> {
        let keys = self.clone();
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
        let arrived = self.arrived();
        let Ok(mut queue) = timeout_at(until, queue.lock_owned()).await else {
            return Err(self.miss_turn());
        };
        let mut ended = None;
        let needs_backups = queue.skips_backups && !self.1.skips_backups;
        if let Some(lease) = &queue.lease
            && (needs_backups || !self.may_share(lease, arrived))
        {
            if let Some(edits) = queue.edits.clone()
                && timeout_at(until, edits).await.is_err()
            {
                return Err(self.miss_turn());
            }
            self.end_lease(lease);
            ended = queue.lease.take().filter(|_| !needs_backups);
        }
        if queue.lease.is_none() {
            queue.skips_backups &= self.1.skips_backups;
            let is_wanted = || Instant::now() < until && is_wanted();
            queue.lease = self.wait_for_lease(&mut queue, ended, is_wanted).await?;
            queue.waits_since = None;
        }
        // The client may have given up and repeated the script, which would run twice.
        if Instant::now() > until {
            return Err(self.miss_turn());
        }
        if let Some(command) = &self.1.command {
            command.turns().push(queue.hash.clone());
            command.deferred().extend(queue.edits.clone());
        }
        Ok(Turn(queue, self.clone()))
    }

    /// While other nodes wait, a lease serves little more than the scripts that have waited for it.
    fn may_share(&self, lease: &Lease, arrived: Instant) -> bool {
        let is_signed = self.host().read_own_copies(lease.record, |node| {
            Some(record::elements(node.store().session(lease.record)?).next().is_some())
        });
        let is_wanted = is_signed.flatten().unwrap_or(lease.has_waited);
        // The first lease of a burst decides its winners, before other claims run out of time.
        let open_for = if lease.has_waited { Duration::ZERO } else { 4 * lease.creation_time };
        lease.taken.elapsed() < lease.shared_for()
            && !self.has_lease_ended(lease.record)
            && (!is_wanted || arrived < lease.taken + open_for.max(WANTED_LEASE_SHARED_FOR))
    }

    fn has_lease_ended(&self, lease: RecordId) -> bool {
        self.host().read_own_copies(lease, |node| {
            matches!(node.store().get(lease), Some(StateRef::Ended(_)))
        }) == Some(true)
    }

    fn queue_of(&self, key: Key<'_>) -> Arc<Mutex<Queue<H>>> {
        let hash = KeyHash::of(key);
        let mut queues = self.0.queues.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queue) = queues.get(&hash).and_then(Weak::upgrade) {
            return queue;
        }
        let keys = self.plain();
        let queue = Queue {
            keys,
            hash: hash.clone(),
            lease: None,
            waits_since: None,
            edits: None,
            skips_backups: true,
        };
        let queue = Arc::new(Mutex::new(queue));
        queues.insert(hash, Arc::downgrade(&queue));
        queue
    }

    /// Lets a node go first that has waited longer, and any node after the own lease has `ended`,
    /// unless that node leaves the lease free. `None` if there is no memory for a lease.
    async fn wait_for_lease(
        &self,
        queue: &mut Queue<H>,
        ended: Option<Lease>,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Option<Lease>> {
        let mut keys = self.plain();
        keys.1.skips_backups = queue.skips_backups;
        let name = format!("turn:{}", queue.hash.as_str());
        let key = Key { database: DATABASES, name: name.as_bytes() };
        let signature = queue.waits_since.get_or_insert_with(|| keys.now()).0.to_be_bytes();
        let creation_time = Duration::from_millis(self.0.lease_creation_ms.load(Ordering::Relaxed));
        let left_free_for = 2 * (creation_time.min(LEASE_SHARED_FOR) + LEASE_POLL_MAX);
        let mut present = ended.map(|lease| lease.record);
        let mut is_next = present.is_none();
        let mut has_waited = false;
        let mut has_failed = false;
        let mut first_seen = Instant::now();
        let mut last_seen = first_seen;
        let mut next_signature = first_seen;
        while is_wanted() {
            let entry = match keys.entry_to_write(key).await {
                Err(KeyspaceError::Unavailable) => Entry::default(),
                entry => entry?,
            };
            if let Some(other) = entry.live.first() {
                // After a pause of this node, the holder only seems to be silent.
                if last_seen.elapsed() > 2 * LEASE_SIGNED_EVERY {
                    first_seen = Instant::now();
                }
                last_seen = Instant::now();
                if present.replace(other.id) != Some(other.id) {
                    has_waited = true;
                    first_seen = last_seen;
                    next_signature = last_seen;
                }
                is_next =
                    has_waited && record::elements(&other.data).all(|it| it >= &signature[..]);
                if self.may_take_over(other, first_seen) {
                    self.start_ending(other);
                } else if next_signature <= last_seen {
                    next_signature = last_seen + LEASE_SIGNED_EVERY;
                    let edit = Edit::Insert(MEMBERS, signature.as_slice().into());
                    self.host().commit_detached(editing(other, vec![edit]));
                    if first_seen < last_seen {
                        self.probe_owners(&queue.hash);
                    }
                }
            } else if is_next || last_seen.elapsed() >= left_free_for {
                let mut attempt = pin!(keys.try_lease(key, &entry, has_waited));
                let taken = match timeout(Duration::from_millis(STALLED_MS), &mut attempt).await {
                    Ok(taken) => taken,
                    // The first owner may have crashed. The next steps need not each wait for it.
                    Err(_) => {
                        self.probe_owners(&queue.hash);
                        if let Some(lease) = present
                            && self.has_lease_ended(lease)
                        {
                            // The repeated end probes the owners in the shard of the leases.
                            self.start_ending_id(lease, VersionVector::new());
                        }
                        attempt.await
                    }
                };
                match taken {
                    Ok(Some(lease)) => return Ok(Some(lease)),
                    Ok(None) => {}
                    // If the record exists in spite of the error, it expires.
                    Err(KeyspaceError::Unavailable) => has_failed = true,
                    Err(KeyspaceError::Full) => return Ok(None),
                    Err(error) => return Err(error),
                }
            }
            sleep((first_seen.elapsed() / 16).clamp(PAUSE_MIN, LEASE_POLL_MAX)).await;
        }
        Err(if has_failed && !has_waited { KeyspaceError::NotReady } else { self.miss_turn() })
    }

    /// Nothing waits for the end. Call it when every write under the lease has reached the owners.
    fn end_lease(&self, lease: &Lease) {
        self.start_ending_id(lease.record, lease.version.clone());
    }

    /// Writes the name of a key again. Each shard notices a silent owner by itself, so the first write
    /// after a takeover would otherwise wait for the crashed holder once more.
    fn probe_owners(&self, hash: &KeyHash) {
        let record = self.read_local_key(hash, |local| {
            local.iter().find_map(|(id, data)| Record::new(id, data.clone()))
        });
        let Some(record) = record else { return };
        let Some(name) = record.data.attributes.register(RECORD_IDENTITY) else { return };
        let edit = Edit::SetRegister(AttributeName::from_static(RECORD_IDENTITY), name.into());
        self.host().commit_detached(editing(&record, vec![edit]));
    }

    /// True if writes no longer wait for the holder, which has not acknowledged the signatures.
    fn may_take_over(&self, lease: &Record, first_seen: Instant) -> bool {
        let holder = lease.data.header.created.incarnation;
        let now = self.host().local_time();
        self.1.takes_over
            && first_seen.elapsed() >= Duration::from_millis(STALLED_MS)
            && self.host().read_own_copies(lease.id, |it| it.is_silent(holder, now)) == Some(true)
    }

    /// `None` if another node was first.
    async fn try_lease(
        &self,
        key: Key<'_>,
        entry: &Entry,
        has_waited: bool,
    ) -> Result<Option<Lease>> {
        let renewed = Instant::now();
        let expiry = self.now().plus(LEASE_MS);
        let new = NewRecord { key, role: Role::Data(Kind::String), expiry, content: Vec::new() };
        let Creation::Done(record, version) = self.create_sole(new, entry).await? else {
            return Ok(None);
        };
        let taken = Instant::now();
        let creation_time = taken - renewed;
        self.0.lease_creation_ms.store(creation_time.as_millis() as u64, Ordering::Relaxed);
        Ok(Some(Lease { record, version, taken, creation_time, renewed, expiry, has_waited }))
    }
}

impl<H: Host> Turn<H> {
    /// Renews the lease if that is due. Call it before each command. False if another node may have
    /// the turn by now.
    pub async fn keep(&mut self) -> bool {
        let Queue { keys, lease: Some(lease), .. } = &mut *self.0 else { return true };
        if lease.renewed.elapsed() < LEASE_RENEWED_AFTER {
            return !keys.has_lease_ended(lease.record);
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
        let Self(mut guard, script) = self;
        let mut edits = Vec::from_iter(guard.edits.take());
        if let Some(command) = &script.1.command {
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
        if queues.get(&self.hash).is_some_and(|queue| queue.strong_count() == 0) {
            queues.remove(&self.hash);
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
        turn.0.lease.as_mut().unwrap().renewed -= LEASE_RENEWED_AFTER;
        assert!(turn.keep().await);
        host.advance_clock(most_of_it);
        assert_eq!(there.take_turn_until(KEY, soon()).await.err(), Some(KeyspaceError::NotReady));
        host.advance_clock(most_of_it);
        assert!(there.take_turn_until(KEY, soon()).await.is_ok());
        turn.0.lease.as_mut().unwrap().renewed -= LEASE_RENEWED_AFTER;
        assert!(!turn.keep().await);
    }

    #[tokio::test]
    async fn a_lease_that_was_taken_over_is_neither_kept_nor_shared() {
        let host = TestHost::new();
        let [here, there] = [host.keyspace(), host.keyspace()];
        let mut turn = here.take_turn_until(KEY, soon()).await.unwrap();
        assert!(turn.keep().await);
        there.end_lease(turn.0.lease.as_ref().unwrap());
        let _rival = there.take_turn_until(KEY, soon()).await.unwrap();
        assert!(!turn.keep().await);
        turn.finish();
        assert_eq!(here.take_turn_until(KEY, soon()).await.err(), Some(KeyspaceError::NotReady));
    }

    #[tokio::test]
    async fn a_script_shares_no_lease_that_may_lack_backups() {
        let script = TestHost::new().keyspace();
        let mut logout = script.clone();
        logout.1.skips_backups = true;
        let turn = logout.take_turn_until(KEY, soon()).await.unwrap();
        let first = turn.0.lease.as_ref().unwrap().record;
        turn.finish();
        let turn = script.take_turn_until(KEY, soon()).await.unwrap();
        assert_ne!(turn.0.lease.as_ref().unwrap().record, first);
        assert!(!turn.0.skips_backups);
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
                has_waited: false,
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
