//! Keeps this process alive when it takes over more sessions than it has memory for.

use std::sync::atomic::Ordering;

use protocol::{Envelope, MemoryPressure, MemoryUse};
use session::Incarnation;

use super::Driver;
use crate::limits::SHARDS;

/// Message from the eviction of a signed-in session until there is room again.
pub(crate) const EVICTED: &str = "this node took over more sessions than fit into limits.memory, \
    and has evicted the least recently used ones of signed-in users: start more nodes, or give \
    them more memory";

/// There is room again below this percentage of the limit. Evictions alone do not free as much.
const ROOM_BELOW_PERCENT: u64 = 75;

impl Driver {
    /// True from the eviction of a signed-in session until there is room again.
    pub(crate) fn has_evicted_users(&self) -> bool {
        self.has_evicted_users.load(Ordering::Relaxed)
    }

    /// If this process is short of memory and evicts sessions anyway: its memory without those.
    // Rule keep-share-without-room (M4).
    pub(crate) fn lasting_bytes(&self) -> Option<u64> {
        let room = self.options.bytes_max as u64 / 100 * ROOM_BELOW_PERCENT;
        let is_evicting = self.any_shard(|node| node.counters().evicted > 0)
            && self.any_shard(|node| node.store().bytes() as u64 > room);
        is_evicting.then(|| {
            let mut bytes = 0;
            self.for_each_shard(|node| {
                bytes += node.store().lasting_bytes(self.options.evicts_keys);
            });
            bytes as u64
        })
    }

    /// Passes a message of a comparison on. Its sessions arrive too fast to wait for the next tick.
    pub(super) fn handle_repair_message(&self, from: Incarnation, envelope: Envelope) {
        let shard = usize::from(envelope.shard);
        let pressure = self.call_shard(shard, |node, now| {
            node.handle_message(from, envelope, now);
            node.memory_pressure()
        });
        if pressure == MemoryPressure::Full && self.must_evict_surplus() {
            self.evict_surplus(shard);
        }
    }

    // Rule keep-what-fits (M2).
    pub(super) fn tick_surplus(&self) {
        if self.must_evict_surplus() {
            let mut has_surplus = false;
            for shard in 0..usize::from(SHARDS) {
                has_surplus |= self.evict_surplus(shard);
            }
            if !has_surplus {
                let cluster = self.peers.cluster();
                self.surplus_guard.lock().handle_no_surplus(&cluster.view);
            }
        } else if self.has_evicted_users()
            && self.used_bytes() < self.bytes_max() as u64 / 100 * ROOM_BELOW_PERCENT
        {
            self.has_evicted_users.store(false, Ordering::Relaxed);
        }
    }

    fn must_evict_surplus(&self) -> bool {
        let cluster = self.peers.cluster();
        let own = MemoryUse { bytes: self.used_bytes(), bytes_max: self.bytes_max() as u64 };
        let mut guard = self.surplus_guard.lock();
        guard.handle_usage(&self.options.name, own, &cluster.view, |member| self.memory_of(member))
    }

    /// Returns true if the shard has a surplus left.
    fn evict_surplus(&self, shard: usize) -> bool {
        let (has_surplus, has_evicted_users) = self.call_shard(shard, |node, now| {
            let before = node.counters().evicted_signed_in;
            let has_surplus = node.evict_surplus(now);
            (has_surplus, node.counters().evicted_signed_in > before)
        });
        if has_evicted_users && !self.has_evicted_users.swap(true, Ordering::Relaxed) {
            tracing::error!("{EVICTED}");
        }
        has_surplus
    }
}
