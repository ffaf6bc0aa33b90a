//! Keeps the commands that take no turn away from a key.
//!
//! A lease keeps out only the commands that take turns, and may have other owners than its key. So a
//! command that reads and writes also stores an *intent*: a record among those of the key, which every
//! read of the key finds without a further round trip. A plain write that meets one
//! [takes a turn](crate::atomicity::claims). So does a read, if the intent is that of a script or
//! transaction, which writes in several steps.
//!
//! An intent has the form of a marker under a name of its own. So it is no key, is never evicted,
//! and ends without an event.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use protocol::{Ack, CommitOutcome};
use session::reserved::INTENT;
use session::{AttributeName, Edit, Incarnation, RECORD_USER_PREFIX, UserName, VersionVector};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::Keyspace;
use crate::host::sessions::{DISCARDED, KeyHash, RecordId};
use crate::host::{Host, NewSession};
use crate::layout::record::{IntentKind, NEVER, Role};
use crate::limits::{FIRST_ATTEMPT, INTENT_MS};
use crate::records::writing::ending;
use crate::scope::command::TurnPolicy;
use crate::types::Key;

/// The latest intents of each key for which a command of this node waits or runs.
pub(crate) type Intents<H> = parking_lot::Mutex<BTreeMap<(KeyHash, IntentKind), Weak<Intent<H>>>>;

/// What the commands of one node, key and kind share. The last of them drops it, which ends the record.
pub(crate) struct Intent<H: Host> {
    keys: Keyspace<H>,
    name: (KeyHash, IntentKind),
    database: u8,
    began: Instant,
    /// `None` if the creation has failed.
    record: OnceCell<Option<(RecordId, VersionVector)>>,
}

impl<H: Host> Keyspace<H> {
    /// The intent for a turn of this handle, if it needs one. `None` while keys move from or to a
    /// Redis, where it would count as a key of this cluster.
    pub(crate) fn intent_for(&self, key: Key<'_>) -> Option<Arc<Intent<H>>> {
        self.scope.command.as_ref().filter(|command| command.may_defer)?;
        let name = (KeyHash::of(key), self.scope.intent?);
        let present = self.inner.intents.lock().get(&name).and_then(Weak::upgrade);
        if let Some(present) = present
            && present.began.elapsed().as_millis() < u128::from(INTENT_MS / 2)
        {
            return Some(present);
        }
        let intent = Arc::new(Intent {
            keys: self.plain(),
            name: name.clone(),
            database: key.database,
            began: Instant::now(),
            record: OnceCell::new(),
        });
        self.inner.intents.lock().insert(name, Arc::downgrade(&intent));
        Some(intent)
    }

    /// The intent of a silent process counts as abandoned, so a crash holds up no further command.
    // Rule intent-hides-steps (Q8).
    pub(crate) fn greatest_intent(
        &self,
        found: &[(IntentKind, Incarnation)],
    ) -> Option<IntentKind> {
        let is_silent = |it| !self.host().is_own_process(it) && self.host().misses_probe(it);
        let kind_of = |&(kind, it)| if is_silent(it) { IntentKind::Abandoned } else { kind };
        found.iter().filter(|_| self.scope.turns != TurnPolicy::Held).map(kind_of).max()
    }

    pub(crate) fn own_intent(&self, key: Key<'_>) -> Option<IntentKind> {
        let has =
            |it: &IntentKind| self.inner.intents.lock().contains_key(&(KeyHash::of(key), *it));
        [IntentKind::Batch, IntentKind::Command].into_iter().find(has)
    }
}

impl<H: Host> Intent<H> {
    /// Waits until the owners of the key have the intent. If an owner is full or silent, the command
    /// runs without it.
    pub(crate) async fn store(&self) {
        self.record.get_or_init(|| self.create()).await;
    }

    async fn create(&self) -> Option<(RecordId, VersionVector)> {
        let (hash, kind) = &self.name;
        let key = hash.random_record_id();
        let name = Key { database: self.database, name: hash.as_str().as_bytes() };
        let edits = &mut name.first_edits(Role::Marker, NEVER);
        let register = AttributeName::from_static(INTENT);
        edits.push(Edit::SetRegister(register, [*kind as u8].as_slice().into()));
        // The user of the key would not do: a sole record must be the only session of its user.
        let user = UserName::new(format!("{RECORD_USER_PREFIX}intent")).expect("it is short");
        let session = NewSession { key, user, life_ms: INTENT_MS, edits, level: Ack::All };
        let outcome = self.keys.host().create_session(session, FIRST_ATTEMPT).await;
        // An earlier snapshot may lack a plain write.
        self.keys.close_snapshot(hash);
        let CommitOutcome::Done(receipt) = outcome else { return None };
        Some((key, receipt.version))
    }
}

impl<H: Host> Drop for Intent<H> {
    fn drop(&mut self) {
        if let Some(Some((id, version))) = self.record.take() {
            self.keys.host().commit_detached(ending(id, version, DISCARDED));
        }
        let mut intents = self.keys.inner.intents.lock();
        // Another command may have begun a new intent meanwhile.
        if intents.get(&self.name).is_some_and(|intent| intent.strong_count() == 0) {
            intents.remove(&self.name);
        }
    }
}
