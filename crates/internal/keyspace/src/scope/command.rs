//! The state of one command: its turns, and its *deferred* edits.
//!
//! A deferred edit is still on its way to the other owners while the next command for its key runs.
//! An owner applies an edit at once, so that command reads the result. Only the reply and the end
//! of a lease must wait for the other owners. Creations and ends are never deferred.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};
use session::reserved::EXPIRES_AT;
use session::{Edit, SKEW_MS_MAX};
use tokio::time::Instant;

use crate::Keyspace;
use crate::Scope;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Deferred;
use crate::host::sessions::KeyHash;
use crate::layout::record::{self, Record, Role};
use crate::types::Kind;

/// Which turns the commands of a handle take.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TurnPolicy {
    /// No turns: the commands come from the node itself, an operator, or a move from or to a Redis.
    #[default]
    None,
    /// A command whose reply can decide something takes the turn of its key.
    EachCommand,
    /// No further turns: the script or transaction has taken its turns. More would break the order
    /// in which all nodes take them.
    Held,
}

/// What the steps of one command, script or transaction share.
#[derive(Default)]
pub(crate) struct CommandState {
    arrived: Option<Instant>,
    /// The keys whose turns the command has.
    turns: Mutex<Vec<KeyHash>>,
    has_missed_turn: AtomicBool,
    pub(crate) may_defer: bool,
    deferred: Mutex<Vec<Deferred>>,
}

impl CommandState {
    pub(crate) fn turns(&self) -> MutexGuard<'_, Vec<KeyHash>> {
        self.turns.lock()
    }

    pub(crate) fn deferred(&self) -> MutexGuard<'_, Vec<Deferred>> {
        self.deferred.lock()
    }
}

impl<H: Host> Keyspace<H> {
    /// A handle for one command, script or transaction. With `may_defer`, its reply must wait for
    /// [`confirm_edits`](Self::confirm_edits).
    #[must_use]
    pub fn for_command(&self, arrived: Instant, may_defer: bool) -> Self {
        let state = CommandState { arrived: Some(arrived), may_defer, ..CommandState::default() };
        self.with_scope(Scope { command: Some(Arc::new(state)), ..self.scope.clone() })
    }

    /// When the command reached this node. For a command of the node itself, the present time.
    pub(crate) fn arrived(&self) -> Instant {
        match self.scope.command.as_deref() {
            Some(CommandState { arrived: Some(arrived), .. }) => *arrived,
            Some(_) | None => Instant::now(),
        }
    }

    /// True for a client's command that runs outside of a script and has no turn.
    pub(crate) fn is_single_without_turn(&self) -> bool {
        let Some(command) = &self.scope.command else { return false };
        self.scope.turns == TurnPolicy::EachCommand && command.turns().is_empty()
    }

    /// Waits until all owners have the edits of this command. If a record has ended meanwhile, its
    /// edit counts as made just before that end.
    // Rule edits-finish-first (Q4).
    pub async fn confirm_edits(&self) -> Result<()> {
        let Some(command) = &self.scope.command else { return Ok(()) };
        let edits = command.deferred().clone();
        let mut outcome = Ok(());
        for edit in edits {
            outcome = outcome.and(edit.await.map(drop));
        }
        command.deferred().retain(|edit| !matches!(edit.peek(), Some(Ok(_))));
        outcome
    }

    /// True if a [`KeyspaceError::NotReady`] of this command means that its key is busy.
    #[must_use]
    pub fn has_missed_turn(&self) -> bool {
        self.scope.command.as_ref().is_some_and(|command| command.has_missed_turn.load(Relaxed))
    }

    /// Notes that the turn of this command has not come, and returns the error for that.
    pub(crate) fn miss_turn(&self) -> KeyspaceError {
        if let Some(command) = &self.scope.command {
            command.has_missed_turn.store(true, Relaxed);
        }
        KeyspaceError::NotReady
    }

    /// True if the command may go on before the owners have these edits. A deferred edit cannot be
    /// retried if its record has ended. So two kinds of edit are never deferred: a write to a
    /// string or a hash without the turn of its key, such as the write of a session, and an edit
    /// that races an expiry.
    pub(crate) fn may_defer(&self, record: &Record, edits: &[Edit]) -> bool {
        let Some(command) = &self.scope.command else { return false };
        let sets_expiry = edits.iter().any(|edit| edit.name().as_str() == EXPIRES_AT);
        if sets_expiry && self.expires_with_script(record) {
            return false;
        }
        let expires_soon = record.end() <= self.host().cluster_time().plus(SKEW_MS_MAX);
        let user = record.data.header.user.as_ref();
        let is_safe = if command.turns().iter().any(|hash| Some(&hash.0) == user) {
            !expires_soon || !sets_expiry
        } else {
            !expires_soon && matches!(record.role, Role::Data(Kind::Set | Kind::SortedSet))
        };
        command.may_defer && is_safe && record::is_lasting(&record.data)
    }

    /// True if this node would apply or refuse an edit of the record at once, and not forward it.
    // Rule owners-write (N2).
    pub(crate) fn executes(&self, record: &Record) -> bool {
        self.peek_shard(record.id, |copies| {
            let is_current = copies.store().version(record.id).covers_all(&record.data.version);
            is_current && copies.is_clock_right()
        }) == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;
    use crate::Key;
    use crate::test_host::TestHost;

    const KEY: Key<'static> = Key { database: 0, name: b"attempts" };

    #[tokio::test]
    async fn a_reply_waits_for_the_edits_of_earlier_turns() {
        let host = TestHost::new();
        let keys = host.keyspace();
        keys.add_integer(KEY, None, 1).await.unwrap();
        let held_back = host.acknowledgements.lock().await;
        let [writer, first, second] = [(); 3].map(|()| keys.for_command(Instant::now(), true));
        let turns = writer.take_turns(&[KEY]).await.unwrap();
        assert_eq!(writer.add_integer(KEY, None, 1).await, Ok(2));
        drop(turns);
        // A transaction may take one turn twice, and must not wait for itself.
        for reader in [&first, &second, &second] {
            // On a slow machine the lease is over, and the turn itself waits for the edit.
            if reader.take_turns(&[KEY]).await.is_ok() {
                assert_eq!(reader.confirm_edits().now_or_never(), None);
            }
        }
        drop(held_back);
        assert_eq!(second.confirm_edits().await, Ok(()));
    }

    #[tokio::test]
    async fn an_addition_is_deferred_only_under_the_turn_of_its_own_key() {
        let host = TestHost::new();
        let keys = host.keyspace().for_command(Instant::now(), true);
        let undeclared = Key { database: 1, ..KEY };
        let script = keys.begin_script(keys.take_turns(&[KEY]).await.unwrap());
        for (key, reply) in [(undeclared, None), (KEY, Some(Ok(2)))] {
            keys.add_integer(key, None, 1).await.unwrap();
            let _held_back = host.acknowledgements.lock().await;
            assert_eq!(script.keys().add_integer(key, None, 1).now_or_never(), reply);
        }
    }

    #[tokio::test]
    async fn a_failed_edit_does_not_end_the_wait_for_the_others() {
        let keys = TestHost::new().keyspace().for_command(Instant::now(), true);
        let command = keys.scope.command.as_ref().unwrap();
        let failed = ready(Err(KeyspaceError::Uncertain)).boxed().shared();
        command.deferred().push(failed.clone());
        for _ in 0..2 {
            assert_eq!(keys.confirm_edits().await, Err(KeyspaceError::Uncertain));
        }
        command.deferred().extend([pending().boxed().shared(), failed]);
        assert_eq!(keys.confirm_edits().now_or_never(), None);
    }
}
