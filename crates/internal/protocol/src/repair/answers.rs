//! The side of a comparison that answers.

use session::{Incarnation, SessionKey, Slot, Time, VersionVector};

use super::budget::ByteBudget;
use crate::cluster::Cluster;
use crate::counters::Counters;
use crate::limits::SUPPLY_BYTES_MAX;
use crate::message::{Message, Supply};
use crate::store::{Digest, Store};

/// Sends sessions to the peers that catch up, within a budget.
#[derive(Clone, Hash)]
pub(crate) struct Supplier {
    budget: ByteBudget,
}

impl Supplier {
    pub(crate) fn new(bytes_per_second: u64, now: Time) -> Self {
        Self { budget: ByteBudget::new(bytes_per_second, now) }
    }

    /// What a peer with these versions lacks.
    // Rule repair-budget (B4): repair has a limited budget. The peer asks again for sessions that
    // exceed it.
    pub(crate) fn supply(
        &mut self,
        wants: Vec<(SessionKey, VersionVector)>,
        store: &Store,
        counters: &mut Counters,
        now: Time,
    ) -> Supply {
        let mut supply = Supply::default();
        let mut bytes = 0;
        for (key, version) in wants {
            if bytes >= SUPPLY_BYTES_MAX || !self.budget.allows(now) {
                supply.deferred.push(key);
                continue;
            }
            match store.extract(key, &version) {
                None => supply.absent.push(key),
                Some(delta) => {
                    let size = delta.size_bytes();
                    bytes += size;
                    self.budget.spend(size as u64);
                    counters.repair_bytes += size as u64;
                    supply.deltas.push(delta);
                }
            }
        }
        supply
    }
}

/// Compares the root of `peer` with this node's data in the slots that `peer` owns. This node may
/// have that data as an owner, or as an earlier owner that has not dropped it yet.
pub(crate) fn answer_root(
    cluster: &Cluster,
    store: &Store,
    peer: Incarnation,
    round: u64,
    root: Digest,
) -> Message {
    let offers = |slot: &Slot| cluster.placement.is_owner(*slot, peer);
    let offered: Vec<Slot> = store.filled_slots().filter(offers).collect();
    if root == store.root_of(offered.iter().copied()) {
        return Message::Same { round };
    }
    let digest = |slot: Slot| (slot, store.digest(slot));
    Message::Digests { round, slots: offered.into_iter().map(digest).collect() }
}

/// Digest of all slots that both this node and `peer` own.
pub(crate) fn shared_root(cluster: &Cluster, store: &Store, peer: Incarnation) -> Digest {
    let local = cluster.local;
    let shared = |slot: &Slot| {
        cluster.placement.is_owner(*slot, local) && cluster.placement.is_owner(*slot, peer)
    };
    store.root_of(store.filled_slots().filter(shared))
}
