//! The state of one command, script or transaction: its drafts, and its *deferred* writes.
//!
//! A deferred write is still on its way to the owners while the next command for its key runs. Only
//! the reply and the end of the lock wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use protocol::Commit;
use tokio::time::Instant;

use crate::Keyspace;
use crate::Scope;
use crate::error::KeyspaceError;
use crate::host::outcomes::Deferred;
use crate::host::sessions::KeyHash;
use crate::host::{Host, Message};
use crate::scope::draft::Draft;

/// Which turns the commands of a handle take.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TurnPolicy {
    /// No turns: the commands come from the node itself, an operator, or a move from or to a Redis.
    #[default]
    None,
    /// A command whose reply can decide something takes the turn of its key.
    EachCommand,
    /// No further turns: the script or transaction has taken its turns. More would break the order
    /// in which all nodes take them. Each key that it writes gets a draft.
    Held,
}

/// What the steps of one command, script or transaction share.
pub(crate) struct Command {
    arrived: Instant,
    state: Mutex<CommandState>,
}

#[derive(Default)]
pub(crate) struct CommandState {
    pub(crate) drafts: BTreeMap<KeyHash, Draft>,
    /// Its own deferred writes, and those of the earlier commands whose results it has read.
    pub(crate) deferred: Vec<(KeyHash, Deferred)>,
    /// What it has published. A subscriber may read the keys, so these wait for the writes.
    pub(crate) messages: Vec<Message>,
    /// The ends of records that a session log may restore. They follow its other writes.
    pub(crate) last_ends: Vec<Commit>,
    /// True once one of its writes may have taken effect.
    pub(crate) has_stored: bool,
    /// True if none of its drafts may be stored any more.
    pub(crate) is_aborted: bool,
    has_missed_turn: bool,
}

impl<H: Host> Keyspace<H> {
    /// A handle for one command, script or transaction of a client. A command whose reply can decide
    /// something takes the turn of its key. The reply must wait for [`confirm`](Self::confirm).
    #[must_use]
    pub fn for_command(&self, arrived: Instant) -> Self {
        let command = Some(Arc::new(Command { arrived, state: Mutex::default() }));
        self.with_scope(Scope { command, turns: TurnPolicy::EachCommand, ..Scope::default() })
    }

    /// When the command reached this node. For a command of the node itself, the present time.
    pub(crate) fn arrived(&self) -> Instant {
        self.scope.command.as_ref().map_or_else(Instant::now, |command| command.arrived)
    }

    /// `None` for a command of the node itself.
    pub(crate) fn command(&self) -> Option<MutexGuard<'_, CommandState>> {
        Some(self.scope.command.as_ref()?.state.lock())
    }

    /// Calls `read` with the draft of a key, if it has one.
    pub(crate) fn with_draft<R>(
        &self,
        hash: &KeyHash,
        read: impl FnOnce(&mut Draft) -> R,
    ) -> Option<R> {
        self.command()?.drafts.get_mut(hash).map(read)
    }

    /// True if the writes to this key go to a draft.
    pub(crate) fn drafts(&self, hash: &KeyHash) -> bool {
        self.scope.turns == TurnPolicy::Held || self.with_draft(hash, |_| ()).is_some()
    }

    /// True if a write of this command may have taken effect, whatever becomes of the others.
    #[must_use]
    pub fn has_stored(&self) -> bool {
        self.command().is_some_and(|command| command.has_stored)
    }

    /// True if a [`KeyspaceError::NotReady`] of this command means that its key is busy.
    #[must_use]
    pub fn has_missed_turn(&self) -> bool {
        self.command().is_some_and(|command| command.has_missed_turn)
    }

    /// Notes that the turn of this command has not come, and returns the error for that.
    pub(crate) fn miss_turn(&self) -> KeyspaceError {
        if let Some(mut command) = self.command() {
            command.has_missed_turn = true;
        }
        KeyspaceError::NotReady
    }
}
