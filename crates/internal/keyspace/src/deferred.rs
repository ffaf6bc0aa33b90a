//! Lets the next command for a key run while the edits of earlier ones are on their way.
//!
//! An owner applies an edit at once, so its next command reads the result. Only the reply and the end
//! of a lease must wait for the other owners. Creations and ends always wait.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use protocol::{ClockState, Commit};
use session::reserved::EXPIRES_AT;
use session::{Edit, SKEW_MS_MAX};
use tokio::time::Instant;

use crate::record::{self, Record, Role};
use crate::writing::Attempt;
use crate::{Host, Keyspace, KeyspaceError, Kind, Result, Scope};

/// What the steps of one command, script or transaction share.
#[derive(Default)]
pub(crate) struct CommandState {
    pub(crate) arrived: Option<Instant>,
    pub(crate) has_turn: AtomicBool,
    has_missed_turn: AtomicBool,
    may_defer: bool,
    deferred: Mutex<Vec<Shared<BoxFuture<'static, Result<Attempt>>>>>,
}

impl CommandState {
    fn deferred(&self) -> MutexGuard<'_, Vec<Shared<BoxFuture<'static, Result<Attempt>>>>> {
        self.deferred.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<H: Host> Keyspace<H> {
    /// A handle for one command, script or transaction. With `may_defer`, its reply must wait for
    /// [`confirm_edits`](Self::confirm_edits).
    #[must_use]
    pub fn for_command(&self, arrived: Instant, may_defer: bool) -> Self {
        let state = CommandState { arrived: Some(arrived), may_defer, ..CommandState::default() };
        Self(self.0.clone(), Scope { command: Some(Arc::new(state)), ..self.1.clone() })
    }

    /// Waits until all owners have the edits of this command. If a record has ended meanwhile, its
    /// edit counts as made just before that end.
    pub async fn confirm_edits(&self) -> Result<()> {
        let Some(command) = &self.1.command else { return Ok(()) };
        loop {
            let Some(edit) = command.deferred().last().cloned() else { return Ok(()) };
            edit.clone().await?;
            command.deferred().pop_if(|last| last.ptr_eq(&edit));
        }
    }

    /// True if a [`KeyspaceError::NotReady`] of this command means that its key is busy.
    #[must_use]
    pub fn has_missed_turn(&self) -> bool {
        self.1.command.as_ref().is_some_and(|command| command.has_missed_turn.load(Relaxed))
    }

    /// The error for a turn that has not come.
    pub(crate) fn miss_turn(&self) -> KeyspaceError {
        if let Some(command) = &self.1.command {
            command.has_missed_turn.store(true, Relaxed);
        }
        KeyspaceError::NotReady
    }

    /// True if the command need not wait for these edits. It cannot start again when
    /// their record ends. So the write of a session waits, and so does an edit that races an expiry.
    pub(crate) fn may_defer(&self, record: &Record, edits: &[Edit]) -> bool {
        let Some(command) = &self.1.command else { return false };
        let expires_soon = record.end() <= self.host().cluster_time().plus(SKEW_MS_MAX);
        let is_safe = if command.has_turn.load(Relaxed) {
            !expires_soon || edits.iter().all(|edit| edit.name().as_str() != EXPIRES_AT)
        } else {
            !expires_soon && matches!(record.role, Role::Data(Kind::Set | Kind::SortedSet))
        };
        command.may_defer && is_safe && record::is_lasting(&record.data) && self.executes(record)
    }

    /// Makes only one attempt, because a second one could overtake the next command.
    pub(crate) async fn defer(&self, record: &Record, commit: Commit) -> Result<Attempt> {
        let keys = self.plain();
        let mut edit = async move { keys.commit_once(commit).await }.boxed();
        if let Some(attempt) = (&mut edit).now_or_never() {
            return attempt;
        }
        match &self.1.command {
            Some(command) if self.executes(record) => command.deferred().push(edit.shared()),
            Some(_) | None => return edit.await,
        }
        Ok(Attempt::Written)
    }

    /// True if this node applies or refuses an edit of the record at once.
    // Rule owners-write (N2).
    fn executes(&self, record: &Record) -> bool {
        self.host().read_own_copies(record.id, |node| {
            let is_current = node.store().version(record.id).covers_all(&record.data.version);
            is_current && node.is_member() && node.clock() == ClockState::Right
        }) == Some(true)
    }
}
