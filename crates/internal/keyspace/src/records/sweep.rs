//! Removes expired keys and empty records. Reads ignore them already; the sweep frees their memory
//! and announces their expiry. It also ends records whose predecessor was deleted, and prolongs
//! keys whose records would end before their expiry.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use protocol::CopyUse;
use session::{SKEW_MS_MAX, Slot, Time};
use tokio::time::MissedTickBehavior;

use crate::Keyspace;
use crate::WeakKeyspace;
use crate::error::Result;
use crate::host::Host;
use crate::host::sessions::{EXPIRED, RecordData};
use crate::layout::record::{self, Record};
use crate::limits::{
    EMPTY_REUSED_MS, SWEEP_INTERVAL, SWEEP_KEYS_MAX, SWEEP_STEPS, THOROUGH_SWEEP_EVERY,
};
use crate::records::reading::{Lookup, Needs};
use crate::records::upgrade;
use crate::types::Key;

/// Sweeps until the keyspace is dropped or the node stops.
pub(crate) async fn run<H: Host>(keyspace: WeakKeyspace<H>) {
    const STEP_SLOTS: u16 = Slot::COUNT / SWEEP_STEPS;
    let mut steps = tokio::time::interval(SWEEP_INTERVAL / u32::from(SWEEP_STEPS));
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for round in 1_u64.. {
        for step in 0..SWEEP_STEPS {
            steps.tick().await;
            let keyspace = keyspace.upgrade();
            let Some(keyspace) = keyspace.filter(|it| !it.host().is_closed()) else { return };
            let is_thorough = round.is_multiple_of(THOROUGH_SWEEP_EVERY);
            if is_thorough && step == 0 {
                keyspace.inner.large_sets.forget_unused();
            }
            let mut due = Due::default();
            for slot in step * STEP_SLOTS..(step + 1) * STEP_SLOTS {
                keyspace.find_due(slot, is_thorough, &mut due);
            }
            due.deleted.iter().for_each(|record| keyspace.start_ending(record));
            let keyspace = &keyspace;
            let clean = |(database, name): (u8, Vec<u8>)| async move {
                // On a node without peers, nothing else here waits.
                tokio::task::coop::consume_budget().await;
                // After a failure, the next round tries again.
                let _ = keyspace.clean(Key { database, name: &name }).await;
            };
            futures_util::stream::iter(due.keys).for_each_concurrent(SWEEP_KEYS_MAX, clean).await;
        }
    }
}

/// What this node should end.
#[derive(Default)]
struct Due {
    /// Records whose predecessor was deleted, for example beyond a partition.
    deleted: Vec<Record>,
    /// Databases and names with records that have expired, are empty, or must be prolonged.
    keys: BTreeSet<(u8, Vec<u8>)>,
}

impl<H: Host> Keyspace<H> {
    fn find_due(&self, slot: u16, is_thorough: bool, due: &mut Due) {
        let now = self.now();
        self.read_local_slot(slot, CopyUse::Answer, |local| {
            let is_first = local.is_first_owner();
            if !is_first && !is_thorough {
                return;
            }
            // Rule wrong-clock (H3): a key that has expired by a wrong clock may be alive.
            let is_clock_right = local.is_clock_right();
            // A node whose clock is behind may just have extended the key.
            let grace_ms =
                if is_first { SKEW_MS_MAX } else { 2 * SWEEP_INTERVAL.as_millis() as u64 };
            for (id, data) in local.iter() {
                if local.continues_deleted(data) {
                    due.deleted.extend(Record::new(id, data.clone()));
                } else if is_clock_right && self.is_due(data, now.minus(grace_ms), is_thorough) {
                    due.keys.extend(Key::of(data).map(|it| (it.database, it.name.to_vec())));
                }
            }
        });
    }

    pub(crate) async fn clean(&self, key: Key<'_>) -> Result<()> {
        let Lookup { mut entry, is_certain } = self.look_up(key, Needs::AnyRecord).await?;
        // Rule unknown-is-not-absent (V16): the majority may have prolonged the key, and an end
        // from here would win over that.
        if !is_certain {
            return Ok(());
        }
        // So may a script whose clock has stopped.
        entry.lacks_turn = true;
        let mut entry = self.purge(key, entry).await?;
        entry.empty.retain(|it| is_abandoned(&it.data, entry.now));
        self.end_all(&entry.empty, EXPIRED).await?;
        Box::pin(self.prolong(key, &entry)).await
    }

    /// True for a record that has expired, that is empty for good, or that must be prolonged.
    fn is_due(&self, data: &RecordData, now: Time, is_thorough: bool) -> bool {
        let Some((role, _)) = record::identity(data) else { return false };
        record::end_of(data, role) <= now
            || (is_thorough && is_abandoned(data, now) && record::is_empty(data, role))
            || upgrade::ends_early(data, role, now)
    }
}

/// True if the last write is so old that no addition can be on its way to an empty record.
fn is_abandoned(data: &RecordData, now: Time) -> bool {
    now.since(data.version.newest().time()) >= 2 * EMPTY_REUSED_MS
}
