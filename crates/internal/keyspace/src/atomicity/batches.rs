//! Runs the commands of a script or of a transaction: under the turns of their keys, with a stopped
//! clock, and with [provisional expiries](crate::scope::provisional).

use std::sync::Arc;

use futures_util::future::join_all;
use session::Time;
use tokio::time::Instant;

use crate::Keyspace;
use crate::Scope;
use crate::atomicity::turns::Turn;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::layout::record::{self, IntentKind, NEVER};
use crate::limits::{LEASE_MS, LEASE_RENEWED_AFTER, TURNS_MAX};
use crate::meaning::entry::Entry;
use crate::records::reading::Needs;
use crate::scope::command::TurnPolicy;
use crate::scope::provisional::{GivenExpiry, Provisional, key_of, name_of};
use crate::types::{Expiry, Key};

/// The turns of some keys. Dropping them lets the next commands for these keys run.
pub struct Turns<H: Host>(Vec<Turn<H>>);

/// A script or a transaction that has begun.
pub struct Batch<H: Host> {
    /// The handle from which the batch was begun. For a script, it may be that of a transaction.
    outer: Keyspace<H>,
    keys: Keyspace<H>,
    turns: Turns<H>,
}

impl<H: Host> Keyspace<H> {
    /// Waits for the turns of the first [`TURNS_MAX`] keys, for at most `resp.wait_max`. All nodes
    /// take them in the order of their names, so no two wait for each other. Within a transaction
    /// that has turns, it takes none, nor if it must [proceed](Self::proceeding_if) without one.
    // Rules turn-needs-lease (Q1), intent-hides-steps (Q8).
    pub async fn take_turns(&self, keys: &[Key<'_>]) -> Result<Turns<H>> {
        if self.scope.turns == TurnPolicy::Held {
            return Ok(Turns(Vec::new()));
        }
        let mut distinct: Vec<Key<'_>> = Vec::new();
        for key in keys {
            if distinct.len() < TURNS_MAX && !distinct.contains(key) {
                distinct.push(*key);
            }
        }
        distinct.sort_unstable();
        let until = Instant::now() + self.inner.settings.wait_max;
        let mut taker = self.clone();
        taker.scope.intent = Some(IntentKind::Batch);
        taker.scope.has_several_keys = distinct.len() > 1;
        let mut turns = Turns(Vec::new());
        for key in distinct {
            let turn = match self.scope.may_proceed {
                true => taker.ask_for_turn(key, until).await?,
                false => Some(taker.take_turn_until(key, until).await?),
            };
            let Some(turn) = turn else { return Ok(Turns(Vec::new())) };
            turns.0.push(turn);
        }
        Ok(turns)
    }

    /// Begins a script. End it with [`Batch::finish`] or [`Batch::abort`]; otherwise its new keys
    /// expire with its turns.
    #[must_use]
    pub fn begin_script(&self, turns: Turns<H>) -> Batch<H> {
        self.forget_expected_expiries();
        let provisional = Provisional::for_script(turns.end(self.host().cluster_time()));
        self.begin(turns, TurnPolicy::Held, provisional)
    }

    /// Begins a transaction that will give these keys these expiries. Without `turns`, each of its
    /// commands takes a turn as it would alone.
    #[must_use]
    pub fn begin_transaction(&self, turns: Turns<H>, expiries: &[(Key<'_>, Expiry)]) -> Batch<H> {
        let now = self.now();
        let mut provisional = Provisional::default();
        for (key, expiry) in expiries {
            // The key must last until the command that sets its expiry.
            let time = expiry.resolve(now, now, self.host()).max(now.plus(LEASE_MS));
            provisional.plan(*key, time);
        }
        let policy = if turns.0.is_empty() { self.scope.turns } else { TurnPolicy::Held };
        self.begin(turns, policy, provisional)
    }

    /// The clock stops, so that no key expires between two commands. Otherwise `INCR` after `EXISTS`
    /// could create a counter that never expires.
    fn begin(&self, turns: Turns<H>, policy: TurnPolicy, provisional: Provisional) -> Batch<H> {
        let scope = Scope {
            now: Some(self.now()),
            turns: policy,
            provisional: Some(Arc::new(provisional.into())),
            ..self.scope.clone()
        };
        Batch { outer: self.clone(), keys: self.with_scope(scope), turns }
    }

    /// Moves the provisional expiries of a script to `until`, if that is due.
    async fn prolong_provisional(&self, until: Time) -> Result<()> {
        if !self.advance_provisional(until) {
            return Ok(());
        }
        let given = self.given_expiries();
        let mut writes = Vec::new();
        for (name, given) in &given {
            if given.time < until {
                writes.push(self.prolong_one(key_of(name), *given, until));
            }
        }
        join_all(writes).await.into_iter().collect()
    }

    /// Removes the provisional expiries of a script. If `outer` is a transaction that plans an
    /// expiry for a key, the key gets that expiry.
    async fn remove_provisional(&self, outer: &Self) -> Result<()> {
        let given = self.given_expiries();
        let writes = given.iter().map(|(name, given)| self.remove_one(key_of(name), *given, outer));
        join_all(writes).await.into_iter().collect()
    }

    /// Ends the new keys that have a provisional expiry. If that fails, they expire.
    async fn discard_provisional(&self) {
        let given = self.given_expiries();
        let mut reads = Vec::new();
        for (name, given) in &given {
            if given.is_new_key {
                reads.push(self.provisional_part(key_of(name), *given));
            }
        }
        for entry in join_all(reads).await.into_iter().flatten() {
            for record in &entry.live {
                // Another client may have begun the key anew in an empty record.
                if !record::is_empty(&record.data, record.role) {
                    self.start_ending(record);
                }
            }
        }
    }

    async fn prolong_one(&self, key: Key<'_>, given: GivenExpiry, until: Time) -> Result<()> {
        let entry = self.provisional_part(key, given).await?;
        self.write_expiry_time(&entry, until).await?;
        let in_time = self.forget_provisional(key);
        if entry.exists()
            && let Some(mut provisional) = self.provisional()
        {
            provisional.given.insert(name_of(key), GivenExpiry { time: until, ..given });
        }
        in_time
    }

    async fn remove_one(&self, key: Key<'_>, given: GivenExpiry, outer: &Self) -> Result<()> {
        let entry = self.provisional_part(key, given).await?;
        if entry.exists() {
            self.write_expiry_time(&entry, outer.expiry_to_store(key, &entry, NEVER)).await?;
        }
        self.check_replaced_in_time(given)
    }

    /// The records of a key that still have this provisional expiry. Fails if that time has passed,
    /// which the stopped clock of the script does not show.
    async fn provisional_part(&self, key: Key<'_>, given: GivenExpiry) -> Result<Entry> {
        let mut entry = self.look_up(key, Needs::AnyRecord).await?.entry;
        if given.time <= self.host().cluster_time() {
            return Err(KeyspaceError::Unavailable);
        }
        // A write of another client may be on its way to an empty record.
        entry.live.append(&mut entry.empty);
        entry.live.retain(|record| record.expiry() == given.time);
        Ok(entry)
    }
}

impl<H: Host> Batch<H> {
    /// The handle for the commands.
    #[must_use]
    pub const fn keys(&self) -> &Keyspace<H> {
        &self.keys
    }

    /// Renews the turns if that is due. Call it before each command. False if another node may have
    /// one of them by now.
    pub async fn keep_turns(&mut self) -> bool {
        let is_lost = join_all(self.turns.0.iter_mut().map(Turn::keep)).await.contains(&false);
        if is_lost {
            tracing::debug!("a running script or transaction has lost its lease");
        }
        !is_lost
    }

    /// Makes the new keys of a script last as long as its turns. Call it after
    /// [`keep_turns`](Self::keep_turns). After an error, the script must stop.
    pub async fn keep_new_keys(&self) -> Result<()> {
        self.keys.prolong_provisional(self.turns.end(self.keys.host().cluster_time())).await
    }

    /// Ends a script, and removes the provisional expiries that it has not replaced.
    pub async fn finish(self) -> Result<()> {
        self.keys.remove_provisional(&self.outer).await
    }

    /// Ends a script that was cut short. It removes the new keys that have no real expiry yet,
    /// because the rest of the script might have given them one.
    pub async fn abort(self) {
        self.keys.discard_provisional().await;
    }
}

impl<H: Host> Turns<H> {
    /// The earliest time at which another node could take one of the turns, if this node crashed
    /// now.
    fn end(&self, now: Time) -> Time {
        let mut end = now.plus(LEASE_MS);
        for lease_end in self.0.iter().filter_map(Turn::lease_end) {
            end = end.min(lease_end);
        }
        // A script goes on after it has lost a turn, so its new keys still need some time.
        end.max(now.plus(LEASE_RENEWED_AFTER.as_millis() as u64))
    }
}

impl<H: Host> Drop for Turns<H> {
    fn drop(&mut self) {
        for turn in self.0.drain(..) {
            turn.finish();
        }
    }
}

#[cfg(test)]
mod tests;
