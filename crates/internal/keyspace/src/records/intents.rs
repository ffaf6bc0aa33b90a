//! Shows other commands that a script or transaction uses a key.
//!
//! Such a *batch* writes in several steps. A lease keeps out only the commands that take turns, and
//! may have other owners than its key. So the batch also stores an *intent*: a record among those of
//! the key, which every read of the key finds without a further round trip. A command that finds one
//! [takes a turn](crate::atomicity::claims).
//!
//! An intent has the form of a marker under a name of its own. So it is no key, is never evicted,
//! and ends without an event.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use protocol::{Ack, CommitOutcome};
use session::{Incarnation, VersionVector};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::Keyspace;
use crate::host::sessions::{DISCARDED, KeyHash, RecordId, intent_user};
use crate::host::{Host, NewSession};
use crate::layout::record::{NEVER, Role};
use crate::limits::{FIRST_ATTEMPT, INTENT_MS};
use crate::records::writing::ending;
use crate::scope::command::TurnPolicy;
use crate::types::Key;

/// The latest intent of each key for which a batch of this node waits or runs.
pub(crate) type Intents<H> = parking_lot::Mutex<BTreeMap<KeyHash, Weak<Intent<H>>>>;

/// What the batches of one node and one key share. The last of them drops it, which ends the record.
pub(crate) struct Intent<H: Host> {
    keys: Keyspace<H>,
    hash: KeyHash,
    database: u8,
    began: Instant,
    /// `None` if the creation has failed.
    record: OnceCell<Option<(RecordId, VersionVector)>>,
}

impl<H: Host> Keyspace<H> {
    /// The intent for a batch. `None` while keys move from or to a Redis, where it would count as a
    /// key of this cluster.
    pub(crate) fn intent_for(&self, key: Key<'_>) -> Option<Arc<Intent<H>>> {
        self.scope.command.as_ref().filter(|command| command.may_defer)?;
        let hash = KeyHash::of(key);
        let present = self.inner.intents.lock().get(&hash).and_then(Weak::upgrade);
        if let Some(present) = present
            && present.began.elapsed().as_millis() < u128::from(INTENT_MS / 2)
        {
            return Some(present);
        }
        let intent = Arc::new(Intent {
            keys: self.plain(),
            hash: hash.clone(),
            database: key.database,
            began: Instant::now(),
            record: OnceCell::new(),
        });
        self.inner.intents.lock().insert(hash, Arc::downgrade(&intent));
        Some(intent)
    }

    /// True if the intent of one of these processes concerns this handle. That of a silent process
    /// does not, so a crash holds up no read.
    // Rule intent-hides-steps (Q8).
    pub(crate) fn heeds_any_intent(&self, creators: &[Incarnation]) -> bool {
        let host = self.host();
        self.scope.turns != TurnPolicy::Held
            && creators.iter().any(|it| host.is_own_process(*it) || !host.misses_probe(*it))
    }
}

impl<H: Host> Intent<H> {
    /// Waits until the owners of the key have the intent. If an owner is full or silent, the batch
    /// runs without it.
    pub(crate) async fn store(&self) {
        self.record.get_or_init(|| self.create()).await;
    }

    async fn create(&self) -> Option<(RecordId, VersionVector)> {
        let id = self.hash.random_record_id();
        let name = Key { database: self.database, name: self.hash.as_str().as_bytes() };
        let edits = &name.first_edits(Role::Marker, NEVER);
        let session =
            NewSession { key: id, user: intent_user(), life_ms: INTENT_MS, edits, level: Ack::All };
        let outcome = self.keys.host().create_session(session, FIRST_ATTEMPT).await;
        let CommitOutcome::Done(receipt) = outcome else { return None };
        Some((id, receipt.version))
    }
}

impl<H: Host> Drop for Intent<H> {
    fn drop(&mut self) {
        if let Some(Some((id, version))) = self.record.take() {
            self.keys.host().commit_detached(ending(id, version, DISCARDED));
        }
        let mut intents = self.keys.inner.intents.lock();
        // Another batch may have begun a new intent meanwhile.
        if intents.get(&self.hash).is_some_and(|intent| intent.strong_count() == 0) {
            intents.remove(&self.hash);
        }
    }
}
