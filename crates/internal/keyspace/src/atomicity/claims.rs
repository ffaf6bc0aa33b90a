//! Lets a single command take the turn of its key if its reply tells the client that it has won.
//!
//! The command reads first. If it has lost, as a `DEL` of a missing key has, it answers at once and
//! needs no turn. Otherwise it waits, and reads again. So only the first few of many rivals wait.

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::Keyspace;
use crate::atomicity::turns::Turn;
use crate::error::Result;
use crate::host::Host;
use crate::host::sessions::KeyHash;
use crate::limits::{CLAIM_POLL_INTERVAL, CLAIM_WAIT_DIVISOR, CLAIM_WAIT_MAX, MEMBERS_QUEUED_MAX};
use crate::scope::command::TurnPolicy;
use crate::types::Key;

/// What a command does if its turn does not come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WithoutTurn {
    /// It goes on after [`CLAIM_WAIT_MAX`]: a logout, a login or a count must not fail for this.
    Proceed,
    /// It fails with [`crate::KeyspaceError::NotReady`] after `resp.wait_max`.
    Fail,
}

/// One command's request for the turn of its key. Dropping the claim ends the turn.
pub(crate) struct Claim<'a, H: Host> {
    keys: &'a Keyspace<H>,
    key: Key<'a>,
    without_turn: WithoutTurn,
    until: Instant,
    state: ClaimState<H>,
}

enum ClaimState<H: Host> {
    NotAsked,
    Waiting(oneshot::Receiver<Result<Turn<H>>>),
    /// The command may write: with its turn, or without one.
    Decided(Option<Turn<H>>),
}

impl<H: Host> Keyspace<H> {
    /// A handle for the commands of clients. A command whose reply can decide something takes the
    /// turn of its key.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        let mut keys = self.plain();
        keys.scope.turns = TurnPolicy::EachCommand;
        keys
    }

    /// Prepares a claim, whose deadline counts from now. It asks for the turn only in
    /// [`Claim::wait`].
    pub(crate) fn claim<'a>(&'a self, key: Key<'a>, without_turn: WithoutTurn) -> Claim<'a, H> {
        let wait_max = self.inner.settings.wait_max;
        let wait = match without_turn {
            WithoutTurn::Proceed => CLAIM_WAIT_MAX.min(wait_max / CLAIM_WAIT_DIVISOR),
            WithoutTurn::Fail => wait_max,
        };
        let state = match self.scope.turns {
            TurnPolicy::EachCommand => ClaimState::NotAsked,
            TurnPolicy::None | TurnPolicy::Held => ClaimState::Decided(None),
        };
        Claim { keys: self, key, without_turn, until: Instant::now() + wait, state }
    }

    /// The claim of a command that adds or removes members. Such a command skips its turn if it has
    /// queued for long on a node with neither a copy nor snapshots. That node needs round trips for
    /// each turn, and would never catch up with a busy connection.
    pub(crate) fn claim_members<'a>(&'a self, key: Key<'a>) -> Claim<'a, H> {
        let mut claim = self.claim(key, WithoutTurn::Proceed);
        if self.arrived().elapsed() >= MEMBERS_QUEUED_MAX
            && !self.may_take_snapshot()
            && self.read_current_key(&KeyHash::of(key), self.now(), |_| Some(())).is_none()
        {
            claim.state = ClaimState::Decided(None);
        }
        claim
    }
}

impl<H: Host> Claim<'_, H> {
    /// True until the command may write.
    pub(crate) const fn is_pending(&self) -> bool {
        !matches!(self.state, ClaimState::Decided(_))
    }

    /// Waits for the turn. On a node with a copy it returns after a moment, even without the turn.
    /// The command must then read its key again, and may find that it has lost.
    pub(crate) async fn wait(&mut self) -> Result<()> {
        if matches!(self.state, ClaimState::NotAsked) {
            let may_proceed = self.without_turn == WithoutTurn::Proceed;
            let mut keys = self.keys.taking_over_if(may_proceed);
            keys.scope.skips_backups = may_proceed;
            self.state = ClaimState::Waiting(keys.ask_for_turn(self.key, self.until));
        }
        let ClaimState::Waiting(answer) = &mut self.state else { return Ok(()) };
        let mut next_read = self.until;
        // Without a copy, each read would fetch the whole key.
        if self
            .keys
            .read_current_key(&KeyHash::of(self.key), self.keys.now(), |_| Some(()))
            .is_some()
        {
            next_read = next_read.min(Instant::now() + CLAIM_POLL_INTERVAL);
        }
        let error = match Box::pin(timeout_at(next_read, answer)).await {
            Ok(Ok(Ok(turn))) => {
                self.state = ClaimState::Decided(Some(turn));
                return Ok(());
            }
            Err(_) if next_read < self.until => return Ok(()),
            Ok(Ok(Err(error))) => error,
            Ok(Err(_)) | Err(_) => self.keys.miss_turn(),
        };
        self.state = ClaimState::Decided(None);
        let proceeds = self.without_turn == WithoutTurn::Proceed;
        tracing::debug!(proceeds, "a command has missed the lease of its key");
        match self.without_turn {
            WithoutTurn::Proceed => Ok(()),
            WithoutTurn::Fail => Err(error),
        }
    }
}

impl<H: Host> Drop for Claim<'_, H> {
    fn drop(&mut self) {
        if let ClaimState::Decided(turn) = &mut self.state
            && let Some(turn) = turn.take()
        {
            turn.finish();
        }
    }
}

#[cfg(test)]
mod tests;
