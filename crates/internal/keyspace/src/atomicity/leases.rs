//! Passes the [turns](crate::atomicity::turns) of a key from node to node.
//!
//! The scripts of one key must run one at a time in the whole cluster, but a cluster-wide lock for each
//! script would cost round trips. So a node locks the key once for many scripts. It must neither starve
//! the other nodes, nor block them when it crashes. Rules Q1 to Q3 in `docs/internals/protocol.md`
//! give the conditions and the times. "Script" stands for any command that takes a turn.
//!
//! - A *lease* is that lock: a record under a name of its own, created as by `SET NX`. It expires
//!   [`LEASE_MS`] (3 s) after its creation or last renewal. The node that has created it is its *holder*.
//! - The holder *shares* the lease: it gives a *turn* to one of its scripts after the other, as long as
//!   [`may_share`](Keyspace::may_share) allows. It ends the lease then, or when no script is left.
//!   Even if no other node waits, it ends a lease after 100 ms to 1 s, and creates the next.
//! - A waiting node *signs* each lease that it finds: it inserts the time at which its script arrived.
//!   A signed lease is *wanted*, and the node with the earliest signature is *next*.
//! - A holder that ends its lease for other nodes *yields*. Like any node that is not next, it leaves
//!   the lease free for a while before it tries to create one.
//! - A waiting node *takes over* if it ends a lease before the expiry, because the holder has been
//!   silent for [`STALLED_MS`] (250 ms). It does so only for a command that tolerates a second turn
//!   (`Scope::takes_over`), such as `DEL` or `INCR`. Lua and `GETDEL` wait for the expiry.
//! - A script *misses* its turn, and fails, if its time runs out before its node has the lease.
//!
//! Invariant: while all nodes answer and none joins or leaves, a key has at most one lease (rule D14),
//! and the owners of the key have every write under a lease before that lease ends (rule Q4).
//! Signatures only decide who tries first.
//!
//! Example: node A holds the lease, and its scripts keep coming. Scripts arrive on B at 10 ms and on C at
//! 12 ms, and both nodes sign. A still serves the scripts that arrived within `open_for` after
//! `Lease::taken`, and yields. B is next and creates its lease at once. C signs that lease with 12 ms
//! again, and A with the arrival of its first unserved script, say 15 ms. So C follows B, and A follows C.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::join;
use parking_lot::Mutex;
use protocol::StateRef;
use protocol::limits::STALLED_MS;
use session::reserved::RECORD_IDENTITY;
use session::{AttributeName, Edit, Time, VersionVector};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Creation;
use crate::host::sessions::{KeyHash, RecordId};
use crate::layout::record::{self, LEASE_PREFIX, MEMBERS, Record, Role};
use crate::layout::snapshot::SharedSnapshot;
use crate::limits::{
    DATABASES, FIRST_LEASE_CREATIONS, LEASE_MS, LEASE_POLL_DIVISOR, LEASE_POLL_MAX,
    LEASE_PROBED_EVERY, LEASE_RENEWED_AFTER, LEASE_SHARED_FOR, LEFT_FREE_ATTEMPTS, LEFT_FREE_MAX,
    PAUSE_MIN, SHARED_LEASE_CREATIONS, USUAL_LEASE_CREATIONS, WANTED_LEASE_SHARED_FOR,
};
use crate::meaning::entry::Entry;
use crate::records::writing::{NewRecord, editing};
use crate::types::{Key, Kind};

/// A lease that this node holds.
pub(crate) struct Lease {
    pub(crate) record: RecordId,
    pub(crate) version: VersionVector,
    /// When the creation of `record` was confirmed.
    taken: Instant,
    /// When `expiry` was last computed.
    pub(crate) renewed: Instant,
    pub(crate) expiry: Time,
    /// True if this node found another lease while it waited. A holder without a copy of `record` sees
    /// no signatures, and then assumes that its lease is wanted.
    pub(crate) has_waited: bool,
    /// The fetched key, on a holder without a copy of the key (rule Q5).
    pub(crate) snapshot: Option<SharedSnapshot>,
}

/// The leases that this node has lately ended for the sake of other nodes, and when.
pub(crate) type YieldedLeases = Mutex<BTreeMap<KeyHash, (RecordId, Instant)>>;

impl<H: Host> Keyspace<H> {
    /// True if the script of this handle may have a turn under `lease`. A wanted lease serves only the
    /// scripts that have arrived before `open_for` was over.
    // Rule lease-passes-on (Q2).
    pub(crate) fn may_share(&self, lease: &Lease) -> bool {
        let open_for = match (lease.has_waited, &lease.snapshot) {
            (false, _) => {
                WANTED_LEASE_SHARED_FOR.max(FIRST_LEASE_CREATIONS * self.lease_creation_time())
            }
            (true, None) => WANTED_LEASE_SHARED_FOR,
            // A later script would need another snapshot.
            (true, Some(_)) => Duration::ZERO,
        };
        lease.taken.elapsed() < shared_for(self.lease_creation_time())
            && !self.has_lease_expired(lease)
            && !self.has_lease_ended(lease.record)
            && (self.arrived() < lease.taken + open_for || !self.is_lease_wanted(lease))
    }

    pub(crate) fn is_lease_wanted(&self, lease: &Lease) -> bool {
        let is_signed = self.peek_shard(lease.record, |copies| {
            Some(record::elements(copies.store().session(lease.record)?).next().is_some())
        });
        // A node without a copy sees no signatures, and must guess. It yields once in each period,
        // even if each of its leases is shorter than a period.
        let period_ms = shared_for(self.lease_creation_time()).as_millis() as u64;
        let is_due = self.now().0 % period_ms < lease.renewed.elapsed().as_millis() as u64;
        is_signed.flatten().unwrap_or(lease.has_waited || is_due)
    }

    pub(crate) fn has_lease_expired(&self, lease: &Lease) -> bool {
        lease.expiry <= self.host().cluster_time()
    }

    pub(crate) fn has_lease_ended(&self, lease: RecordId) -> bool {
        self.peek_shard(lease, |copies| {
            matches!(copies.store().get(lease), Some(StateRef::Ended(_)))
        }) == Some(true)
    }

    /// Ends `lease.record` without waiting for its owners. Call it when every write under `lease` has
    /// reached the owners of the key.
    pub(crate) fn end_lease(&self, hash: &KeyHash, lease: &Lease, yields: bool) {
        self.close_snapshot(hash);
        if yields {
            self.inner.yielded.lock().insert(hash.clone(), (lease.record, Instant::now()));
        }
        self.start_ending_id(lease.record, lease.version.clone());
    }

    /// Tries to create the lease for as long as `is_wanted` says that the script still waits. `None` if
    /// there is no memory for a lease.
    // Rule lease-passes-on (Q2).
    pub(crate) async fn wait_for_lease(
        &self,
        hash: &KeyHash,
        skips_backups: bool,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Option<Lease>> {
        let mut keys = self.plain().for_command(self.arrived(), false);
        keys.scope.may_proceed = skips_backups;
        let name = format!("{LEASE_PREFIX}{}", hash.as_str());
        let key = Key { database: DATABASES, name: name.as_bytes() };
        let waited_ms = self.arrived().elapsed().as_millis() as u64;
        let signature = self.host().cluster_time().minus(waited_ms).0.to_be_bytes();
        let left_free_for =
            (LEFT_FREE_ATTEMPTS * (self.lease_creation_time() + LEASE_POLL_MAX)).min(LEFT_FREE_MAX);
        // `present` is the last lease that this node has seen. It saw that lease from `first_seen`
        // until `last_seen`.
        let (mut present, yielded_at) = self.inner.yielded.lock().remove(hash).unzip();
        let mut is_next = present.is_none();
        let mut has_waited = false;
        let mut has_failed = false;
        let mut is_overdue = false;
        let mut first_seen = Instant::now();
        let mut last_seen = yielded_at.unwrap_or(first_seen);
        let mut next_probe = first_seen + self.usual_lease_time();
        while is_wanted() {
            self.refuse_if_withdrawn(hash.0.key())?;
            // A node without a copy of the lease tries to create one while it fetches the present
            // one. If it waited for the fetch, it would lose each race.
            let is_held = self
                .read_current_key(&KeyHash::of(key), self.now(), |it| Some(it.iter().count() > 0));
            let tries =
                !is_held.unwrap_or(is_overdue) && (is_next || last_seen.elapsed() >= left_free_for);
            let attempt =
                async { if tries { keys.try_lease(key, has_waited).await } else { Ok(None) } };
            let both = join(keys.entry_to_write(key), attempt);
            let (entry, taken) = self.probing_if_slow(hash, present, both).await;
            match taken {
                // The creation of a lease can take longer than the lease lasts.
                Ok(Some(lease)) if self.has_lease_expired(&lease) => {
                    self.start_ending_id(lease.record, lease.version);
                }
                Ok(Some(lease)) => return Ok(Some(lease)),
                Ok(None) => {}
                // If `try_lease` has created a lease in spite of the error, `may_end` finds that lease.
                Err(KeyspaceError::Unavailable) => has_failed = true,
                Err(KeyspaceError::Full) if entry.as_ref().is_ok_and(Entry::exists) => {}
                Err(KeyspaceError::Full) => return Ok(None),
                Err(error) => return Err(error),
            }
            let entry = match entry {
                Err(KeyspaceError::Unavailable) => Entry::default(),
                entry => entry?,
            };
            if let Some(other) = entry.live.first() {
                // After a pause of this node, the holder only seems to be silent.
                let pause = last_seen.elapsed().saturating_sub(self.lease_creation_time());
                if pause > Duration::from_millis(STALLED_MS) {
                    first_seen = Instant::now();
                }
                last_seen = Instant::now();
                if present.replace(other.id) != Some(other.id) {
                    has_waited = true;
                    first_seen = last_seen;
                    next_probe = last_seen + self.usual_lease_time();
                    let edit = Edit::Insert(MEMBERS, signature.as_slice().into());
                    self.host().commit_detached(editing(other, vec![edit]));
                }
                is_next =
                    has_waited && record::elements(&other.data).all(|it| it >= &signature[..]);
                if next_probe <= last_seen {
                    next_probe = last_seen + LEASE_PROBED_EVERY;
                    self.probe_owners(hash, present);
                    if self.may_end(other, first_seen) {
                        let is_own =
                            self.host().is_own_process(other.data.header.created.incarnation);
                        debug!(is_own, seen_for = ?first_seen.elapsed(),
                            "taking over a lease");
                        self.start_ending(other);
                    }
                }
            }
            is_overdue = entry.exists() && first_seen.elapsed() >= self.usual_lease_time();
            sleep((first_seen.elapsed() / LEASE_POLL_DIVISOR).clamp(PAUSE_MIN, LEASE_POLL_MAX))
                .await;
        }
        Err(if has_failed && !has_waited { KeyspaceError::NotReady } else { self.miss_turn() })
    }

    /// True if this node may take `lease` over. A lease of its own process is always a leftover:
    /// either `try_lease` only seemed to fail, or the commit of `end_lease` was lost.
    // Rule silent-holder-loses-lease (Q3).
    fn may_end(&self, lease: &Record, first_seen: Instant) -> bool {
        let holder = lease.data.header.created.incarnation;
        self.host().is_own_process(holder)
            || (self.scope.takes_over
                && self.host().misses_probe(holder)
                && first_seen.elapsed() >= Duration::from_millis(STALLED_MS))
    }

    /// `None` if another node was first.
    async fn try_lease(&self, key: Key<'_>, has_waited: bool) -> Result<Option<Lease>> {
        let renewed = Instant::now();
        let expiry = self.now().plus(LEASE_MS);
        let new = NewRecord { key, role: Role::Data(Kind::String), expiry, content: Vec::new() };
        let Creation::Done(record, version) = self.create_sole(new, &Entry::default()).await?
        else {
            return Ok(None);
        };
        let taken = Instant::now();
        *self.inner.lease_creation_time.lock() = taken - renewed;
        Ok(Some(Lease { record, version, taken, renewed, expiry, has_waited, snapshot: None }))
    }

    fn usual_lease_time(&self) -> Duration {
        USUAL_LEASE_CREATIONS * self.lease_creation_time() + LEASE_POLL_MAX
    }

    /// Waits for `step`. If that takes unusually long, it probes the owners, because one of them
    /// may have crashed.
    pub(crate) async fn probing_if_slow<T>(
        &self,
        hash: &KeyHash,
        lease: Option<RecordId>,
        step: impl Future<Output = T>,
    ) -> T {
        let mut step = pin!(step);
        if let Ok(outcome) = timeout(self.usual_lease_time(), &mut step).await {
            return outcome;
        }
        self.probe_owners(hash, lease);
        step.await
    }

    /// Sends a write that changes nothing to the key, and one to its lease. Each shard notices a
    /// silent owner by itself. Without these writes, the next step would wait for the same crashed
    /// node again.
    fn probe_owners(&self, hash: &KeyHash, lease: Option<RecordId>) {
        let of_key = self.peek_key(hash, |local| Some(local.iter().next()?.0));
        for id in of_key.into_iter().chain(lease) {
            let record =
                self.peek_shard(id, |copies| Record::new(id, copies.store().session(id)?.clone()));
            if let Some(Some(record)) = record
                && let Some(name) = record.data.attributes.register(RECORD_IDENTITY)
            {
                let edit =
                    Edit::SetRegister(AttributeName::from_static(RECORD_IDENTITY), name.into());
                self.host().commit_detached(editing(&record, vec![edit]));
            } else if lease == Some(id) && self.has_lease_ended(id) {
                self.start_ending_id(id, VersionVector::new());
            }
        }
    }
}

fn shared_for(creation_time: Duration) -> Duration {
    (SHARED_LEASE_CREATIONS * creation_time).clamp(LEASE_SHARED_FOR, LEASE_RENEWED_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_was_slow_to_take_is_shared_for_longer() {
        for (creation_ms, shared_ms) in [(1, 100), (50, 500), (200, 1_000)] {
            let shared = shared_for(Duration::from_millis(creation_ms));
            assert_eq!(shared, Duration::from_millis(shared_ms));
        }
    }
}
