//! Lets a single command take the turn of its key: if its reply or its write depends on what it has
//! read, or if it meets an [intent](crate::records::intents).
//!
//! The command reads first. If it has lost, as a `DEL` of a missing key has, it answers at once and
//! needs no turn. Otherwise it waits, and reads again. So only the first few of many rivals wait.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use crate::Keyspace;
use crate::atomicity::turns::Turn;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Attempt;
use crate::host::sessions::KeyHash;
use crate::layout::record::IntentKind;
use crate::limits::{CLAIM_POLL_INTERVAL, MEMBERS_QUEUED_MAX, PAUSE_MAX, PAUSE_MIN};
use crate::meaning::entry::Entry;
use crate::records::reading::Needs;
use crate::scope::command::TurnPolicy;
use crate::types::Key;

/// What a waiting command does while a member is silent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfSilent {
    /// It goes on without its turn. That suits reads and plain writes, which wait only for intents.
    Proceed,
    /// The same, but it first ends the lease of a silent holder: a logout, a login or a count must
    /// neither fail nor wait long for a crash.
    TakeOver,
    /// It waits for the lease to expire, because the holder may only have paused.
    Wait,
}

/// Why a command reads its key.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Read(Needs),
    /// For a write that needs to know whether the key exists.
    Change,
    /// For a write that creates the key if necessary.
    Write,
}

/// One command's request for the turn of its key. Dropping the claim ends the turn.
pub(crate) struct Claim<'a, H: Host> {
    keys: &'a Keyspace<H>,
    key: Key<'a>,
    if_silent: IfSilent,
    is_deletion: bool,
    intent: Option<IntentKind>,
    /// How long the command waits before it starts again, if one of its records has ended.
    pause: Duration,
    has_lost_record: bool,
    state: ClaimState<H>,
}

enum ClaimState<H: Host> {
    NotAsked,
    Waiting(BoxFuture<'static, Result<Option<Turn<H>>>>),
    /// The command may write: with its turn, or without one.
    Decided(Option<Box<Turn<H>>>),
    /// The turn of a deletion has not come.
    Missed,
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

    /// Prepares a claim. It asks for the turn only in [`Claim::wait`].
    pub(crate) fn claim<'a>(&'a self, key: Key<'a>, if_silent: IfSilent) -> Claim<'a, H> {
        let state = match self.scope.turns {
            TurnPolicy::EachCommand => ClaimState::NotAsked,
            TurnPolicy::None | TurnPolicy::Held => ClaimState::Decided(None),
        };
        Claim {
            keys: self,
            key,
            if_silent,
            is_deletion: false,
            intent: None,
            pause: PAUSE_MIN,
            has_lost_record: false,
            state,
        }
    }

    /// The claim of a command that adds or removes members. Such a command skips its turn if it has
    /// queued for long on a node with neither a copy nor snapshots. That node needs round trips for
    /// each turn, and would never catch up with a busy connection.
    pub(crate) fn claim_members<'a>(&'a self, key: Key<'a>) -> Claim<'a, H> {
        let mut claim = self.claim(key, IfSilent::TakeOver);
        if self.arrived().elapsed() >= MEMBERS_QUEUED_MAX
            && !self.may_take_snapshot()
            && !self.has_copy(key)
        {
            claim.state = ClaimState::Decided(None);
        }
        claim
    }

    /// The state of a key for a command that only reads.
    pub(crate) async fn read(&self, key: Key<'_>, needs: Needs) -> Result<Entry> {
        self.claim(key, IfSilent::Proceed).entry(Purpose::Read(needs)).await
    }

    fn has_copy(&self, key: Key<'_>) -> bool {
        self.read_current_key(&KeyHash::of(key), self.now(), |_| Some(())).is_some()
    }
}

impl<H: Host> Claim<'_, H> {
    /// A deletion runs even if its turn does not come. It must return through [`reply`](Self::reply).
    pub(crate) const fn deleting(mut self) -> Self {
        self.is_deletion = true;
        self
    }

    /// Keeps plain writes away during the turn. A command needs that if no order could explain its
    /// result after a write between its read and its own write.
    pub(crate) const fn with_intent(mut self) -> Self {
        self.intent = Some(IntentKind::Command);
        self
    }

    /// True until the command may write.
    pub(crate) const fn is_pending(&self) -> bool {
        matches!(self.state, ClaimState::NotAsked | ClaimState::Waiting(_))
    }

    /// The state of the key at a moment when no script or transaction is half done.
    pub(crate) async fn entry(&mut self, purpose: Purpose) -> Result<Entry> {
        self.part_or_entry(purpose, || None).await
    }

    /// The same, but if `part` finds the part of a large set that the command needs, only that part.
    // Rule intent-hides-steps (Q8).
    pub(crate) async fn part_or_entry(
        &mut self,
        purpose: Purpose,
        part: impl Fn() -> Option<Entry>,
    ) -> Result<Entry> {
        let Self { keys, key, .. } = *self;
        loop {
            let mut entry = match (part(), purpose) {
                (Some(part), _) => part,
                (None, Purpose::Read(needs)) => keys.entry_with(key, needs).await?,
                (None, Purpose::Change) => keys.entry(key).await?,
                (None, Purpose::Write) => keys.look_up(key, Needs::AnyRecord).await?.entry,
            };
            entry.lacks_turn = self.is_pending();
            // Until the deletion has reached all owners, some of them still show the lost write.
            let awaits_deletion =
                self.has_lost_record && matches!(purpose, Purpose::Change) && !entry.exists();
            if !entry.lacks_turn || (entry.intent != Some(IntentKind::Batch) && !awaits_deletion) {
                return match purpose {
                    Purpose::Read(_) => Ok(entry),
                    Purpose::Change => keys.purge(key, entry).await,
                    Purpose::Write => keys.prepare_write(key, entry).await,
                };
            }
            self.wait().await?;
        }
    }

    /// Waits for the turn, for at most `resp.wait_max` in all. On a node with a copy it returns after
    /// a moment, even without the turn. The command must then read its key again, and may find that
    /// it has lost.
    async fn wait(&mut self) -> Result<()> {
        if matches!(self.state, ClaimState::NotAsked) {
            let keys = self.keys.taking_over_if(self.if_silent == IfSilent::TakeOver);
            let mut keys = keys.proceeding_if(self.if_silent != IfSilent::Wait);
            keys.scope.intent = self.intent;
            let until = Instant::now() + keys.inner.settings.wait_max;
            self.state = ClaimState::Waiting(keys.ask_for_turn(self.key, until));
        }
        let ClaimState::Waiting(answer) = &mut self.state else { return Ok(()) };
        // Without a copy, each read would fetch the whole key.
        let answer = match self.keys.has_copy(self.key) {
            true => Box::pin(timeout(CLAIM_POLL_INTERVAL, answer)).await,
            false => Ok(answer.await),
        };
        match answer {
            Err(_) => {}
            Ok(Ok(turn)) => self.state = ClaimState::Decided(turn.map(Box::new)),
            Ok(Err(error)) => {
                tracing::debug!(self.is_deletion, "a command has missed the lease of its key");
                self.state = ClaimState::Missed;
                if !self.is_deletion {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// True if the command `needs_turn` and lacks it. It has then [waited](Self::wait), and must read
    /// its key again.
    pub(crate) async fn waits_if(&mut self, needs_turn: bool) -> Result<bool> {
        let waits = needs_turn && self.is_pending();
        if waits {
            self.wait().await?;
        }
        Ok(waits)
    }

    /// True if a write has taken effect. Otherwise the command has waited, and must start again.
    pub(crate) async fn is_written(&mut self, attempt: Result<Attempt>) -> Result<bool> {
        match attempt {
            Ok(Attempt::Written) => return Ok(true),
            Ok(Attempt::Conflict) if self.pause >= PAUSE_MAX => {
                return Err(KeyspaceError::Unavailable);
            }
            Ok(Attempt::Conflict) => {
                self.has_lost_record = true;
                sleep(self.pause).await;
                self.pause *= 2;
            }
            // Rule intent-stops-writes (Q9).
            Err(KeyspaceError::NotReady) if self.is_pending() => self.wait().await?,
            Err(error) => return Err(error),
        }
        Ok(false)
    }

    /// The reply of a deletion. Without the turn it fails, because a rival may get the same reply.
    pub(crate) fn reply<T>(&self, reply: T) -> Result<T> {
        match self.state {
            ClaimState::Missed => Err(KeyspaceError::Unavailable),
            ClaimState::NotAsked | ClaimState::Waiting(_) | ClaimState::Decided(_) => Ok(reply),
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
