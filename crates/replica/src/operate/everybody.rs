//! Signs everybody out: writes one tombstone into each slot, and checks that every node has them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use protocol::{Ack, Commit, CommitOutcome, Lifecycle};
use serde::{Deserialize, Serialize};
use session::{Population, SKEW_MS_MAX, Slot, Time, VersionVector};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::driver::Driver;
use crate::limits::SHARDS;
use crate::replica::Replica;

/// Slots with a commit under way. With a million sessions, an owner then ends some thousand of them
/// under the lock of one shard; at a round trip of 100 ms, all slots take a few seconds.
const SLOTS_AT_ONCE: usize = 256;

/// The command gives up when no further slot was confirmed for this time. By then the cluster has
/// replaced an owner that has failed.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(10);

/// The pause before the slots that are not confirmed are written again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The tombstones of keys lie this far in the past. The port takes a creation that meets a tombstone
/// for a success, so no new key may look older than one, whichever clock has stamped it.
const KEYS_AGE_MS: u64 = 2 * SKEW_MS_MAX;

/// What [`Replica::end_everybody`] does with the keys of the Redis port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PortKeys {
    /// It deletes all of them, because the port cannot tell sessions from other keys.
    Delete,
    /// They stay.
    Keep,
}

/// What [`Replica::end_everybody`] would end now.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Everybody {
    /// Sessions and refresh tokens.
    pub sessions: u64,
    /// Keys of the Redis port. A few count twice.
    pub keys: u64,
}

/// What [`Replica::end_everybody`] has done.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EndedEverybody {
    /// The sessions and refresh tokens that the nodes in reach had.
    pub ended: u64,
    /// The keys of the Redis port that they had.
    pub deleted_keys: u64,
    /// Why somebody may still be signed in, and what to do. Empty if all nodes have confirmed.
    pub problems: Vec<String>,
}

impl Replica {
    /// Counts what [`end_everybody`](Self::end_everybody) would end.
    ///
    /// # Errors
    /// One line that says why this cluster cannot sign everybody out.
    #[doc(hidden)]
    pub async fn count_everybody(&self) -> Result<Everybody, String> {
        self.check_can_end_everybody()?;
        let driver = &self.shared.driver;
        let sessions = count(driver, Population::Sessions).await;
        Ok(Everybody { sessions, keys: count(driver, Population::Keys).await })
    }

    /// Ends the sessions and refresh tokens of all namespaces, as `replica-node sessions
    /// end-everybody` does. Sessions that no reachable node has end as soon as they appear.
    ///
    /// # Errors
    /// One line that says why this cluster cannot do it. Nothing has ended then.
    // Rule sign-out-everybody (D16).
    #[doc(hidden)]
    pub async fn end_everybody(&self, keys: PortKeys) -> Result<EndedEverybody, String> {
        self.check_can_end_everybody()?;
        let driver = &self.shared.driver;
        let ended = count(driver, Population::Sessions).await;
        let mut done = EndedEverybody { ended, ..EndedEverybody::default() };
        // Each write takes its own time. With one time for all, a session that gets a new id before
        // the write reaches its owner would be too young to end.
        done.problems.extend(end(driver, Population::Sessions, Time(u64::MAX)).await);
        if keys == PortKeys::Delete {
            self.end_keys_of_everybody(&mut done).await;
        }
        done.problems.extend(self.nodes_out_of_reach());
        Ok(done)
    }

    fn check_can_end_everybody(&self) -> Result<(), String> {
        let driver = &self.shared.driver;
        if driver.own_incarnation().is_none() {
            return Err("nobody was signed out, because this node is not a member; wait until it \
                        has joined, or choose another node with --node"
                .to_owned());
        }
        Ok(())
    }

    async fn end_keys_of_everybody(&self, done: &mut EndedEverybody) {
        let driver = &self.shared.driver;
        #[cfg(feature = "keyspace")]
        if self.shared.keyspace.is_moving() {
            let problem = "no key was deleted, because the keys are in your Redis, or are moving; \
                           delete them with redis-cli";
            return done.problems.push(problem.to_owned());
        }
        done.deleted_keys = count(driver, Population::Keys).await;
        // The tombstones would end the keys too. But only `DEL` tells the subscribers, and keeps a
        // request in flight from writing a key of `resp.final` again.
        #[cfg(feature = "keyspace")]
        if done.deleted_keys > 0
            && let Err(error) = self.delete_all_keys().await
        {
            done.problems.push(format!("a request in flight may write its key again: {error}"));
        }
        // Afterwards, every key from before this line is older than the tombstones.
        tokio::time::sleep(Duration::from_millis(2 * KEYS_AGE_MS)).await;
        let before = driver.clock.cluster_time().minus(KEYS_AGE_MS);
        done.problems.extend(end(driver, Population::Keys, before).await);
    }

    /// Why a node that has not confirmed anything may serve sessions.
    pub(super) fn nodes_out_of_reach(&self) -> Option<String> {
        let driver = &self.shared.driver;
        let progress = self.shared.progress();
        let unreachable = driver.unreachable_members();
        let view = driver.peers.cluster().view.clone();
        let mut nodes: BTreeSet<String> = progress.missing.into_iter().collect();
        let mut silent: Vec<_> = view.absent.iter().map(|absent| &absent.name).collect();
        for member in &view.members {
            if member.incarnation.is_none_or(|it| unreachable.contains(&it)) {
                silent.push(&member.name);
            }
        }
        for name in silent {
            let name = name.0.escape_debug().to_string();
            // A missing node is listed with its address.
            if !nodes.iter().any(|node| node.starts_with(&format!("{name} at "))) {
                nodes.insert(name);
            }
        }
        let cause = if nodes.is_empty() {
            driver
                .shard_unavailable_reason()
                .map(|reason| reason.to_string())
                .or(progress.isolation)?
        } else {
            format!("no answer from {}", Vec::from_iter(nodes).join(", "))
        };
        Some(format!(
            "{cause}. A node that is down brings no session back. A node that is cut off still \
             serves its sessions: stop or reconnect it, and run this command again"
        ))
    }
}

/// All slots, in an order that keeps all shards equally busy.
fn all_slots() -> Vec<Slot> {
    let mut slots: Vec<Slot> = (0..Slot::COUNT).filter_map(Slot::new).collect();
    slots.sort_by_key(|slot| slot.number() % (Slot::COUNT / SHARDS));
    slots
}

/// Slots without an owner in reach add nothing.
async fn count(driver: &Arc<Driver>, population: Population) -> u64 {
    let mut total: u64 = 0;
    for (_, outcome) in commit_in_slots(driver, population, all_slots(), Lifecycle::List).await {
        if let CommitOutcome::Count(sessions) = outcome {
            total = total.saturating_add(sessions);
        }
    }
    total
}

/// Returns the problem, unless all owners of all slots have confirmed the end.
async fn end(driver: &Arc<Driver>, population: Population, before: Time) -> Option<String> {
    let mut unconfirmed: BTreeSet<Slot> = all_slots().into_iter().collect();
    let mut unwritten = unconfirmed.clone();
    let mut last_progress = Instant::now();
    loop {
        let mut slots = all_slots();
        slots.retain(|slot| unconfirmed.contains(slot));
        let lifecycle = Lifecycle::EndAll(before);
        for (slot, outcome) in commit_in_slots(driver, population, slots, lifecycle).await {
            let CommitOutcome::Done(receipt) = outcome else { continue };
            unwritten.remove(&slot);
            if receipt.report.is_reached() {
                unconfirmed.remove(&slot);
                last_progress = Instant::now();
            }
        }
        if unconfirmed.is_empty() {
            return None;
        }
        if last_progress.elapsed() >= CONFIRMATION_WAIT {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let what = match population {
        Population::Sessions => "sessions",
        Population::Keys => "keys",
    };
    let (slots, state) = match unwritten.len() {
        0 => (unconfirmed.len(), "have ended, but not all nodes have confirmed it"),
        unwritten => (unwritten, "may not have ended"),
    };
    Some(format!(
        "the {what} in {slots} of {} slots {state}; repair what `replica-node status` reports, and \
         run this command again",
        Slot::COUNT
    ))
}

/// Commits under the key of the population in each of these slots, and returns the outcomes.
async fn commit_in_slots(
    driver: &Arc<Driver>,
    population: Population,
    slots: Vec<Slot>,
    lifecycle: Lifecycle,
) -> Vec<(Slot, CommitOutcome)> {
    let mut outcomes = Vec::new();
    let mut waiting = slots.into_iter();
    let mut running = JoinSet::new();
    loop {
        while running.len() < SLOTS_AT_ONCE
            && let Some(slot) = waiting.next()
        {
            let commit = Commit {
                key: population.key_in(slot),
                lifecycle: lifecycle.clone(),
                context: VersionVector::new(),
                edits: Vec::new(),
                level: Ack::All,
            };
            let driver = driver.clone();
            // A task of its own, so that requests and heartbeats run between two slots.
            running.spawn(async move { (slot, driver.commit(commit).await) });
        }
        let Some(joined) = running.join_next().await else { return outcomes };
        outcomes.extend(joined.ok());
    }
}
