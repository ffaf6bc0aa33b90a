//! Lets a single command take the turn of its key: if its reply or its write depends on what it has
//! read, or if an owner refuses it because the key is locked.
//!
//! The command reads first. If it has lost, as a `DEL` of a missing key has, it answers at once and
//! needs no turn. Otherwise it waits, and reads again.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use crate::Keyspace;
use crate::atomicity::turns::{Turn, TurnNeeds};
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Attempt;
use crate::host::sessions::KeyHash;
use crate::limits::{PAUSE_MAX, PAUSE_MIN};
use crate::meaning::entry::Entry;
use crate::records::reading::Needs;
use crate::scope::command::TurnPolicy;
use crate::types::Key;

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
    needs: TurnNeeds,
    is_deletion: bool,
    /// How long the command waits before it starts again, if one of its records has ended.
    pause: Duration,
    has_lost_record: bool,
    has_fetched: bool,
    /// When its wait for the turn ends; `None` until it begins.
    until: Option<Instant>,
    state: ClaimState<H>,
}

enum ClaimState<H: Host> {
    /// Any write is a plain write.
    Pending,
    /// The command may write: with its turn, or because its handle takes none.
    Decided(Option<Box<Turn<H>>>),
    /// The turn of a deletion has not come.
    Missed,
}

impl<H: Host> Keyspace<H> {
    /// Prepares a claim. It asks for the turn only in [`Claim::wait`].
    pub(crate) fn claim<'a>(&'a self, key: Key<'a>) -> Claim<'a, H> {
        let state = match self.scope.turns {
            TurnPolicy::EachCommand => ClaimState::Pending,
            TurnPolicy::None | TurnPolicy::Held => ClaimState::Decided(None),
        };
        Claim {
            keys: self,
            key,
            needs: TurnNeeds::default(),
            is_deletion: false,
            pause: PAUSE_MIN,
            has_lost_record: false,
            has_fetched: false,
            until: None,
            state,
        }
    }

    /// The state of a key for a command that only reads.
    pub(crate) async fn read(&self, key: Key<'_>, needs: Needs) -> Result<Entry> {
        self.claim(key).entry(Purpose::Read(needs)).await
    }
}

impl<H: Host> Claim<'_, H> {
    /// A deletion runs even if its turn does not come. It must return through [`reply`](Self::reply).
    pub(crate) const fn deleting(mut self) -> Self {
        self.is_deletion = true;
        self
    }

    /// See [`TurnNeeds::stops_writes`].
    pub(crate) const fn stopping_writes(mut self) -> Self {
        self.needs.stops_writes = true;
        self
    }

    /// See [`TurnNeeds::writes_through`].
    pub(crate) const fn writing_through(mut self) -> Self {
        self.needs.writes_through = true;
        self
    }

    /// True until the command may write.
    pub(crate) const fn is_pending(&self) -> bool {
        matches!(self.state, ClaimState::Pending)
    }

    /// The state of the key, with all writes of the earlier commands on this node.
    pub(crate) async fn entry(&mut self, purpose: Purpose) -> Result<Entry> {
        self.part_or_entry(purpose, || None).await
    }

    /// The same, but if `part` finds the part of a large set that the command needs, only that part.
    pub(crate) async fn part_or_entry(
        &mut self,
        purpose: Purpose,
        part: impl Fn() -> Option<Entry>,
    ) -> Result<Entry> {
        let Self { keys, key, .. } = *self;
        loop {
            if self.is_pending() && !keys.inner.outboxes.read().is_empty() {
                Box::pin(self.follow_forwarded()).await?;
            }
            let mut entry = match (part(), purpose) {
                (Some(part), _) => part,
                (None, Purpose::Read(needs)) => keys.entry_with(key, needs).await?,
                (None, Purpose::Change) => keys.entry(key).await?,
                (None, Purpose::Write) => keys.look_up(key, Needs::AnyRecord).await?.entry,
            };
            self.has_fetched |= entry.is_fetched;
            entry.lacks_turn = self.is_pending();
            // Until the deletion has reached all owners, some of them still show the lost write.
            let awaits_deletion =
                self.has_lost_record && matches!(purpose, Purpose::Change) && !entry.exists();
            // Rule silent-holder-loses-lock (Q3).
            let has_lost_turn = entry.is_fetched
                && matches!(&self.state, ClaimState::Decided(Some(turn)) if turn.is_lost());
            if !(entry.lacks_turn && awaits_deletion || has_lost_turn) {
                let prepared = match purpose {
                    Purpose::Read(_) => Ok(entry),
                    Purpose::Change => keys.purge(key, entry).await,
                    Purpose::Write => keys.prepare_write(key, entry).await,
                };
                if !self.is_pending() || !matches!(prepared, Err(KeyspaceError::NotReady)) {
                    return prepared;
                }
            }
            self.wait().await?;
        }
    }

    /// The owners may lack a write of an earlier command of the same connection. If this command has
    /// arrived in time for the same lock, it takes a turn and so finds that write in the draft.
    // Rule groups-in-order (Q7).
    async fn follow_forwarded(&mut self) -> Result<()> {
        let Some(last) = self.keys.forwarded(&KeyHash::of(self.key)) else { return Ok(()) };
        if Some(self.keys.arrived()) <= last.granted {
            return self.wait().await;
        }
        // Its own commands report its failure.
        self.keys.in_time(last.outcome.map(|_| Ok(()))).await
    }

    /// Waits for the turn, for at most `resp.wait_max` in all. The command must then read its key again.
    async fn wait(&mut self) -> Result<()> {
        let wait_max = self.keys.inner.settings.wait_max;
        let until = *self.until.get_or_insert_with(|| Instant::now() + wait_max);
        self.state = ClaimState::Missed;
        match Box::pin(self.keys.take_turn(self.key, self.needs, until)).await {
            Ok(turn) => self.state = ClaimState::Decided(Some(Box::new(turn))),
            Err(_) if self.is_deletion => {}
            Err(error) => return Err(error),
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

    /// True if a write has taken effect, or is in the draft. Otherwise the command has waited, and must
    /// start again.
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
            // Rule lock-stops-writes (Q4).
            Err(KeyspaceError::NotReady) if self.is_pending() => self.wait().await?,
            Err(error) => return Err(error),
        }
        Ok(false)
    }

    /// The reply of a deletion. Without the turn it fails, because a rival may get the same reply.
    pub(crate) fn reply<T>(&self, reply: T) -> Result<T> {
        match self.state {
            ClaimState::Missed => Err(KeyspaceError::Unavailable),
            ClaimState::Pending | ClaimState::Decided(_) => Ok(reply),
        }
    }
}

impl<H: Host> Drop for Claim<'_, H> {
    fn drop(&mut self) {
        if !self.has_fetched {
            return;
        }
        let hash = KeyHash::of(self.key);
        if self.keys.with_draft(&hash, |draft| draft.grant.is_some()) != Some(true) {
            self.keys.note_bypass(&hash);
        }
    }
}

#[cfg(test)]
mod tests;
