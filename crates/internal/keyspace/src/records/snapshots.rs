//! Lets a node without a copy run the waiting commands of a busy key without a round trip for each.
//!
//! The holder of the lease fetches the key once. This *snapshot* serves the commands that arrived
//! before the fetch: any write that it lacks is concurrent with them. Their
//! [deferred](Keyspace::may_defer) edits change the snapshot at once, and reach an owner together,
//! as a *group commit*. Forwarded commits can overtake each other, so each record has only one
//! commit on its way.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use protocol::CommitOutcome;
use session::reserved::EXPIRES_AT;
use session::{DeltaBody, Edit, Incarnation, SKEW_MS_MAX, Time, Timestamp};
use tokio::time::{Instant, sleep};

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::{Attempt, Deferred, refusal};
use crate::host::sessions::{KeyHash, RecordId};
use crate::layout::record::{Record, UNLESS_INTENT};
use crate::layout::snapshot::{Draft, SharedSnapshot, Snapshot};
use crate::limits::{FULL_REMEMBERED_FOR, GROUP_DELAY_DIVISOR};
use crate::meaning::entry::Entry;
use crate::records::writing::editing;
use crate::types::Key;

/// The latest snapshot of each key. It lives as long as its lease, its readers and its commits.
pub(crate) type Snapshots = RwLock<BTreeMap<RecordId, Weak<Mutex<Snapshot>>>>;

impl<H: Host> Keyspace<H> {
    pub(crate) fn snapshot(&self, hash: &KeyHash) -> Option<SharedSnapshot> {
        let snapshots = self.inner.snapshots.read();
        // Saves the computation of the id on a node that has all keys.
        if snapshots.is_empty() { None } else { snapshots.get(&hash.0.key())?.upgrade() }
    }

    /// False if the command must learn at once whether an owner refuses its write. That holds while
    /// memory is full, and for a command with several keys, which might go on to remove the source
    /// of the refused write.
    pub(crate) fn may_take_snapshot(&self) -> bool {
        self.scope.command.as_ref().is_some_and(|command| command.may_defer)
            && !self.scope.has_several_keys
            && self.inner.last_full.lock().is_none_or(|time| time.elapsed() >= FULL_REMEMBERED_FOR)
    }

    /// A snapshot for this command, which has the turn. `None` if the command must do without one.
    pub(crate) async fn take_snapshot(
        &self,
        hash: &KeyHash,
        database: u8,
    ) -> Option<SharedSnapshot> {
        if let Some(earlier) = self.snapshot(hash) {
            if earlier.lock().serves(self.arrived()) {
                return Some(earlier);
            }
            self.close_snapshot(hash);
            wait_for_commits(&earlier).await;
        }
        if self.peek_shard(hash.0.key(), |_| ()).is_some() {
            return None;
        }
        // Writes that end during the fetch must find the snapshot.
        let shared = SharedSnapshot::default();
        shared.lock().serves_before = Some(Instant::now());
        let fetch = shared.lock().fetch.clone();
        let _fetching = fetch.write().await;
        self.inner.snapshots.write().insert(hash.0.key(), Arc::downgrade(&shared));
        let found = self.fetch_once(database, hash.record_ids()).await.ok()?;
        let mut snapshot = shared.lock();
        snapshot.is_fetched = !found.may_lack;
        for record in found.records {
            snapshot.clock = snapshot.clock.max(record.data.version.newest());
            let draft = Draft { record, unsent: Vec::new(), last: None };
            snapshot.drafts.insert(draft.record.id, draft);
        }
        Some(shared.clone())
    }

    /// The state of a key, if its snapshot serves this command. Otherwise it returns `None` once
    /// the owners have the edits of the snapshot, because those may come from the same connection.
    pub(crate) async fn read_snapshot(
        &self,
        shared: &SharedSnapshot,
        key: Key<'_>,
    ) -> Option<Entry> {
        let arrived = self.arrived();
        if Some(arrived) < shared.lock().serves_before {
            let fetch = shared.lock().fetch.clone();
            drop(fetch.read().await);
        }
        if let Some(command) = &self.scope.command
            && (self.is_single_without_turn() || command.turns().contains(&KeyHash::of(key)))
            && let snapshot = shared.lock()
            && snapshot.serves(arrived)
        {
            let mut records = Vec::new();
            for draft in snapshot.drafts.values().filter(|it| it.record.name() == key.name) {
                records.push(Record { snapshot: Some(shared.clone()), ..draft.record.clone() });
            }
            let mut entry = Entry::new(records, self.now());
            // This node has the lease, so only its own commands can be running.
            entry.intent = self.own_intent(key);
            // The command would end an expired record, which another node may have prolonged.
            if entry.dead.is_empty() {
                // An owner may yet refuse what the command reads here.
                command.deferred().extend(snapshot.commits());
                return Some(entry);
            }
        }
        shared.lock().close_from(arrived);
        wait_for_commits(shared).await;
        None
    }

    /// Edits a record that was read from this snapshot.
    pub(crate) async fn edit_snapshot(
        &self,
        shared: &SharedSnapshot,
        record: &Record,
        edits: Vec<Edit>,
    ) -> Result<Attempt> {
        if let Some(command) = &self.scope.command
            && self.may_defer(record, &edits)
            && let mut snapshot = shared.lock()
            && snapshot.serves(self.arrived())
            && snapshot.draft(record.id).has_room_for(&edits)
        {
            let old_end = snapshot.draft(record.id).record.end();
            self.apply(&mut snapshot, record.id, &edits)?;
            let draft = snapshot.draft(record.id);
            if draft.unsent.is_empty() {
                let commit = self.plain().commit_group(
                    shared.clone(),
                    record.id,
                    old_end,
                    draft.last.take(),
                );
                let task =
                    tokio::spawn(commit).map(|it| it.unwrap_or(Err(KeyspaceError::Unavailable)));
                draft.last = Some(task.boxed().shared());
            }
            draft.unsent.extend(edits.into_iter().filter(|edit| *edit != UNLESS_INTENT));
            command.deferred().extend(draft.last.clone());
            return Ok(Attempt::Written);
        }
        // Earlier edits finish first, because a removal takes only the members that its version
        // covers.
        self.confirm_edits().await?;
        let commit = editing(&shared.lock().draft(record.id).record, edits);
        self.commit_to(record, commit).await
    }

    fn apply(&self, snapshot: &mut Snapshot, id: RecordId, edits: &[Edit]) -> Result<()> {
        let before = Timestamp { hlc: snapshot.clock, incarnation: Incarnation(0) };
        snapshot.clock = snapshot.clock.next();
        let stamp = Timestamp { hlc: snapshot.clock, ..before };
        let data = &mut snapshot.draft(id).record.data;
        let reported = data.version.clone();
        data.version.insert(before);
        let limits = self.inner.settings.session_limits.for_records();
        let delta = data.make_delta(id, edits, &data.version, stamp, &limits);
        if let Ok(Some(delta)) = &delta
            && let DeltaBody::Fragment(change) = &delta.body
        {
            data.merge_unchecked(change);
        }
        data.version = reported;
        delta.map(drop).map_err(|error| refusal(&error))
    }

    /// Sends the unsent edits of a record as one commit, after the `earlier` commit. `old_end` is
    /// when the record would expire without these edits.
    // Rule groups-in-order (Q6).
    async fn commit_group(
        self,
        shared: SharedSnapshot,
        id: RecordId,
        old_end: Time,
        earlier: Option<Deferred>,
    ) -> Result<Attempt> {
        match earlier {
            Some(earlier) => earlier.await.map(drop)?,
            None => sleep(self.lease_creation_time() / GROUP_DELAY_DIVISOR).await,
        }
        let edits = std::mem::take(&mut shared.lock().draft(id).unsent);
        let sets_expiry = edits.iter().any(|edit| edit.name().as_str() == EXPIRES_AT);
        let commit = editing(&shared.lock().draft(id).record, edits);
        let outcome = self.commit_with_retry(commit).await;
        let mut snapshot = shared.lock();
        if let CommitOutcome::Done(receipt) = &outcome {
            snapshot.clock = snapshot.clock.max(receipt.version.newest());
            snapshot.draft(id).record.data.version.join(&receipt.version);
        } else {
            snapshot.serves_before = None;
        }
        let may_have_expired = old_end <= self.now().plus(SKEW_MS_MAX);
        match self.attempt_of(&outcome) {
            // The record may have expired before its new expiry arrived. Any other end, such as a
            // logout, counts as coming after the edits.
            Ok(Attempt::Conflict) if sets_expiry && may_have_expired => {
                Err(KeyspaceError::Unavailable)
            }
            attempt => attempt.map_err(|_| KeyspaceError::Unavailable),
        }
    }

    pub(crate) fn close_snapshot(&self, hash: &KeyHash) {
        if let Some(snapshot) = self.snapshot(hash) {
            snapshot.lock().serves_before = None;
        }
    }

    /// Closes the snapshots of a record after a write that has bypassed them. After an addition or
    /// a write under a turn, they close for all commands. After any other write, they still serve
    /// the commands that arrived before it.
    // Rule snapshot-serves-earlier (Q5).
    pub(crate) fn outdate_snapshot(&self, id: RecordId, adds: bool) {
        let ids = *id.prefix_range().start()..=id.any_user();
        for shared in self.inner.snapshots.read().range(ids).filter_map(|(_, it)| it.upgrade()) {
            if !adds && self.is_single_without_turn() {
                shared.lock().close_from(self.arrived());
            } else {
                shared.lock().serves_before = None;
            }
        }
    }
}

async fn wait_for_commits(snapshot: &SharedSnapshot) {
    let commits = snapshot.lock().commits();
    join_all(commits).await;
}

#[cfg(test)]
mod tests;
