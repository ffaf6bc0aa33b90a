//! Stores the [draft](crate::scope::draft) of a key in one step, and confirms that.
//!
//! An owner applies the writes at once, so the next command reads them from its copy. Any other node
//! [forwards](super::forwarding) them.

use std::future::ready;

use futures_util::FutureExt as _;
use protocol::{Ack, Commit, CommitOutcome, GroupedWrite, Lifecycle, OpenOutcome};
use session::{Edit, EndReason, SKEW_MS_MAX, VersionVector};

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::{Attempt, Deferred};
use crate::host::sessions::{KeyHash, RecordId};
use crate::layout::record::Record;
use crate::limits::{EDIT_BYTES_MAX, GROUP_TIMEOUT};
use crate::scope::draft::{Draft, Grant, Group};
use crate::types::Key;

/// Who executes the writes of a group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Executor {
    /// This node, at once. It makes only one attempt, because a second could overtake the next command.
    Local,
    /// Another owner.
    Remote,
}

impl<H: Host> Keyspace<H> {
    /// Waits until all owners have the writes of this command, and then sends its messages. With a
    /// `key`, the failure of another key does not count.
    // Rule lock-outlasts-writes (Q6).
    pub async fn confirm(&self, key: Option<Key<'_>>) -> Result<()> {
        if self.await_writes(None).await.is_err() {
            return self.await_writes(key).await;
        }
        let ends = self.command().map(|mut command| std::mem::take(&mut command.last_ends));
        for end in ends.into_iter().flatten() {
            Box::pin(self.commit_once(end)).await?;
        }
        let messages = self.command().map(|mut command| std::mem::take(&mut command.messages));
        for message in messages.into_iter().flatten() {
            self.send(&message.channel, &message.payload);
        }
        Ok(())
    }

    /// The same without the messages. Of several errors, that of a write which may have taken effect
    /// counts.
    pub(crate) async fn await_writes(&self, key: Option<Key<'_>>) -> Result<()> {
        let deferred = self.command().map(|mut command| {
            command.deferred.retain(|(_, write)| write.peek() != Some(&Ok(())));
            command.deferred.clone()
        });
        let mut outcome = Ok(());
        for (hash, write) in deferred.into_iter().flatten() {
            if let Err(error) = write.await
                && key.is_none_or(|key| KeyHash::of(key) == hash)
                && (outcome.is_ok() || error != KeyspaceError::NotReady)
                && !matches!(outcome, Err(KeyspaceError::Uncertain | KeyspaceError::Unavailable))
            {
                outcome = Err(error);
            }
        }
        outcome
    }

    /// Stores and confirms the writes so far. A script or transaction calls it before a command that
    /// reads or deletes keys without their drafts, such as `KEYS`.
    pub async fn settle(&self) -> Result<()> {
        self.store_if(|_| true);
        self.confirm(None).await
    }

    /// Lets a script or transaction read its keys anew, after they were deleted without their drafts.
    pub fn forget_reads(&self) {
        if let Some(mut command) = self.command() {
            for draft in command.drafts.values_mut().filter(|draft| draft.unsent().is_empty()) {
                *draft = Draft::under(draft.grant.take());
            }
        }
    }

    /// Changes the draft of a key. A script or transaction begins one if necessary.
    pub(crate) fn change_draft<R>(
        &self,
        hash: &KeyHash,
        change: impl FnOnce(&mut Draft) -> R,
    ) -> R {
        let mut command = self.command().expect("only a client's command has drafts");
        change(command.drafts.entry(hash.clone()).or_default())
    }

    /// Stores the draft of a key if these edits would not fit into the same step.
    pub(crate) async fn make_room(
        &self,
        hash: &KeyHash,
        id: RecordId,
        edits: &[Edit],
    ) -> Result<()> {
        let has_room = |it: &mut Draft| it.unsent().has_room_for(id, edits, self.group_bytes_max());
        if self.with_draft(hash, has_room) != Some(false) {
            return Ok(());
        }
        self.store(hash);
        Box::pin(self.await_writes(None)).await
    }

    pub(crate) fn group_bytes_max(&self) -> usize {
        EDIT_BYTES_MAX.min(self.inner.settings.frame_bytes_max / 2)
    }

    /// Stores the drafts whose writes `is_due` accepts.
    pub(crate) fn store_if(&self, is_due: impl Fn(&Group) -> bool) {
        let Some(mut command) = self.command() else { return };
        // Rule silent-holder-loses-lock (Q3): the writes to one key may depend on the reads of another.
        let mut grants = command.drafts.values().filter_map(|draft| draft.grant.as_ref());
        command.is_aborted |= command.drafts.len() > 1 && grants.any(Grant::is_lost);
        let due =
            command.drafts.iter().filter(|(_, it)| !it.unsent().is_empty() && is_due(it.unsent()));
        let due = Vec::from_iter(due.map(|(hash, _)| hash.clone()));
        drop(command);
        for hash in due {
            self.store(&hash);
        }
    }

    /// Starts to store the draft of a key. The reply waits for the outcome.
    // Rules silent-holder-loses-lock (Q3), one-step (Q5).
    pub(crate) fn store(&self, hash: &KeyHash) {
        let Some(mut command) = self.command() else { return };
        let has_failed = |(key, write): &(KeyHash, Deferred)| {
            key == hash && matches!(write.peek(), Some(Err(_)))
        };
        let is_aborted = command.is_aborted || command.deferred.iter().any(has_failed);
        let Some(draft) = command.drafts.get_mut(hash) else { return };
        let (group, grant) = (draft.take_unsent(), draft.grant.clone());
        if group.is_empty() {
            return;
        }
        let write = if is_aborted || grant.as_ref().is_some_and(Grant::is_lost) {
            finished(Err(KeyspaceError::NotReady))
        } else {
            command.has_stored = true;
            self.start_group(hash, group, grant)
        };
        command.deferred.push((hash.clone(), write));
    }

    fn start_group(&self, hash: &KeyHash, group: Group, grant: Option<Grant>) -> Deferred {
        let is_local = self.forwarded(hash).is_none()
            && group.writes().all(|write| self.executes(write.key, &write.context));
        if !is_local {
            return self.forward(hash, group, grant);
        }
        let (keys, hash) = (self.plain(), hash.clone());
        start(async move { keys.commit_group(&hash, group, Executor::Local).await })
    }

    /// True if this node would apply or refuse a write to the record at once, and not forward it.
    // Rule owners-write (N2).
    pub(crate) fn executes(&self, id: RecordId, context: &VersionVector) -> bool {
        self.peek_shard(id, |copies| {
            copies.store().version(id).covers_all(context) && copies.is_clock_right()
        }) == Some(true)
    }

    /// Ends records of one key in one step, so that no read finds only some of them.
    pub(crate) async fn end_together(&self, records: &[Record], reason: EndReason) -> Result<()> {
        let hash = records.get(1).map(|it| KeyHash::of_record(&it.data));
        let Some(hash) = hash.filter(|hash| !self.drafts(hash)) else {
            return self.end_all(records, reason).await;
        };
        // The reply reports a write that fails.
        let _ = self.await_writes(None).await;
        let mut draft = Draft::default();
        for record in records {
            draft.end(record.id, &record.data.version, reason);
        }
        Box::pin(self.commit_group(&hash, draft.take_unsent(), Executor::Remote)).await
    }

    /// If a record has ended meanwhile, its edits count as made just before that end. So a logout
    /// fails nothing.
    pub(crate) async fn commit_group(
        &self,
        hash: &KeyHash,
        group: Group,
        executor: Executor,
    ) -> Result<()> {
        let Group { lacks_context, replaced_expiry, .. } = group;
        let (writes, markers) = group.into_writes();
        let without_markers = (markers > 0).then(|| writes[markers..].to_vec());
        let mut attempt = self.commit_writes(hash, writes, lacks_context, executor).await;
        // A logout must work even if memory is full.
        if let (Err(KeyspaceError::Full), Some(writes)) = (&attempt, without_markers) {
            attempt = Box::pin(self.commit_writes(hash, writes, lacks_context, executor)).await;
        }
        // The client would believe that it has prolonged a lock.
        let may_have_expired = |end| end <= self.now().plus(SKEW_MS_MAX);
        if attempt? == Attempt::Conflict && replaced_expiry.is_some_and(may_have_expired) {
            return Err(KeyspaceError::Unavailable);
        }
        Ok(())
    }

    async fn commit_writes(
        &self,
        hash: &KeyHash,
        mut writes: Vec<GroupedWrite>,
        lacks_context: bool,
        executor: Executor,
    ) -> Result<Attempt> {
        if writes.is_empty() {
            return Ok(Attempt::Written);
        }
        if writes.len() == 1 && !lacks_context {
            let commit = writes.remove(0).into();
            return match executor {
                Executor::Local => self.commit_once(commit).await,
                Executor::Remote => {
                    let (outcome, adds) =
                        Box::pin(self.commit_with_retry(commit, GROUP_TIMEOUT)).await;
                    self.finish_write(adds, &outcome)
                }
            };
        }
        Box::pin(self.commit_together(hash, writes, executor)).await
    }

    /// If no owner takes the writes together, they go one by one. Release 0.3.9 knows no groups.
    async fn commit_together(
        &self,
        hash: &KeyHash,
        writes: Vec<GroupedWrite>,
        executor: Executor,
    ) -> Result<Attempt> {
        let group = |writes| Commit {
            key: hash.0.key(),
            lifecycle: Lifecycle::Group(writes),
            context: VersionVector::new(),
            edits: Vec::new(),
            level: Ack::All,
        };
        if executor == Executor::Local {
            return self.commit_once(group(writes)).await;
        }
        let (outcome, adds) = self.commit_with_retry(group(writes.clone()), GROUP_TIMEOUT).await;
        if !matches!(outcome, CommitOutcome::Unavailable(_)) {
            return self.finish_write(adds, &outcome);
        }
        let mut attempt = Attempt::Written;
        for mut write in writes {
            if let OpenOutcome::Session { session, .. } = self.host().read_session(write.key).await
            {
                write.context.join(&session.version);
            }
            if self.commit_edits(write.into()).await? == Attempt::Conflict {
                attempt = Attempt::Conflict;
            }
        }
        Ok(attempt)
    }
}

/// Runs a write until it has to wait for other owners.
pub(crate) fn start(write: impl Future<Output = Result<()>> + Send + 'static) -> Deferred {
    let write = write.boxed().shared();
    // A task that has used up its budget would not get as far as the commit.
    let _ = tokio::task::unconstrained(write.clone()).now_or_never();
    write
}

pub(crate) fn finished(outcome: Result<()>) -> Deferred {
    start(ready(outcome))
}
