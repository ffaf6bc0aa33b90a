//! Runs the commands of a script or of a transaction: under the turns of their keys, with a stopped
//! clock, and on [drafts](crate::scope::draft).

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::time::Instant;

use crate::Keyspace;
use crate::Scope;
use crate::atomicity::turns::{Turn, TurnNeeds};
use crate::error::Result;
use crate::host::Host;
use crate::limits::TURNS_MAX;
use crate::scope::command::TurnPolicy;
use crate::scope::draft::{Draft, Group};
use crate::types::Key;

/// A script or a transaction that has begun. If it is dropped before [`finish`](Self::finish), nothing
/// is stored of it, nor of the transaction around it.
pub struct Batch<H: Host> {
    keys: Keyspace<H>,
    /// Dropping them lets the next commands for these keys run.
    _turns: Vec<Turn<H>>,
    /// True for a script in a transaction that has turns.
    is_nested: bool,
    is_finished: AtomicBool,
}

impl<H: Host> Keyspace<H> {
    /// Waits for the turns of the first [`TURNS_MAX`] keys, for at most `resp.wait_max`. All nodes
    /// take them in the order of their names, so no two wait for each other. Within a transaction
    /// that has turns, it takes none. Call it on a handle [for a command](Self::for_command).
    ///
    /// The clock then stops, so that no key expires between two commands. Otherwise `INCR` after
    /// `EXISTS` could create a counter that never expires.
    // Rule one-holder (Q1).
    pub async fn begin_batch(&self, keys: &[Key<'_>]) -> Result<Batch<H>> {
        let is_nested = self.scope.turns == TurnPolicy::Held;
        let mut distinct: Vec<Key<'_>> = Vec::new();
        for key in keys {
            if !is_nested && distinct.len() < TURNS_MAX && !distinct.contains(key) {
                distinct.push(*key);
            }
        }
        distinct.sort_unstable();
        let until = Instant::now() + self.inner.settings.wait_max;
        let needs = TurnNeeds { stops_writes: true, writes_through: false };
        let mut turns = Vec::new();
        for key in distinct {
            turns.push(self.take_turn(key, needs, until).await?);
        }
        let scope = Scope { now: Some(self.now()), turns: TurnPolicy::Held, ..self.scope.clone() };
        let keys = self.with_scope(scope);
        Ok(Batch { keys, _turns: turns, is_nested, is_finished: AtomicBool::new(false) })
    }
}

impl<H: Host> Batch<H> {
    /// The handle for the commands.
    #[must_use]
    pub const fn keys(&self) -> &Keyspace<H> {
        &self.keys
    }

    /// Starts to store the writes so far.
    pub fn store(&self) {
        self.keys.store_if(|_| true);
    }

    /// Starts to store all writes; [`Keyspace::confirm`] has the outcome. A batch that `may_move` a
    /// value from one key to another removes nothing before its other writes are confirmed. So it
    /// also frees no lock before the data under that lock has arrived.
    pub async fn finish(&self, may_move: bool) {
        self.is_finished.store(true, Relaxed);
        if self.is_nested {
            return;
        }
        let writes = |group: &Group, removes| !group.is_empty() && group.only_removes() == removes;
        if may_move && [true, false].iter().all(|it| self.any_draft(|d| writes(d.unsent(), *it))) {
            self.keys.store_if(|group| !group.only_removes());
            if self.keys.await_writes(None).await.is_err() {
                self.abort();
            }
        }
        self.store();
        let mut unlocked = Vec::new();
        if let Some(command) = self.keys.command() {
            let drafts =
                command.drafts.iter().filter(|(_, it)| it.grant.is_none() && it.is_changed());
            unlocked.extend(drafts.map(|(hash, _)| hash.clone()));
        }
        // No lock makes the next command wait for such a write. The reply reports its failure.
        if !unlocked.is_empty() {
            let _ = self.keys.await_writes(None).await;
            unlocked.iter().for_each(|hash| self.keys.note_bypass(hash));
        }
    }

    /// Ends a script that reports its own failure. Nothing more is stored of it.
    pub fn discard(&self) {
        self.abort();
        if let Some(mut command) = self.keys.command().filter(|_| !self.is_nested) {
            command.drafts.clear();
        }
    }

    fn any_draft(&self, test: impl Fn(&Draft) -> bool) -> bool {
        self.keys.command().is_some_and(|command| command.drafts.values().any(test))
    }

    fn abort(&self) {
        if let Some(mut command) = self.keys.command() {
            command.is_aborted = true;
            command.messages.clear();
            command.last_ends.clear();
        }
    }
}

impl<H: Host> Drop for Batch<H> {
    fn drop(&mut self) {
        if !self.is_finished.load(Relaxed) {
            self.abort();
            self.store();
        }
    }
}

#[cfg(test)]
mod tests;
