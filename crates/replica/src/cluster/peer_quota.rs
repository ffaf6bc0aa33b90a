//! Limits the membership messages that each peer has in progress. A peer that floods this node
//! loses its own messages, and not the Raft heartbeats of the voters.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::limits::FRAME_BYTES_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use transport::NodeName;

/// Messages of one peer. A correct peer has a few statuses, one Raft request, and a proposal for
/// each layout in progress. The messages of other peers wait behind these.
const MESSAGES_MAX: usize = 64;

/// A message counts once for this many bytes, so the largest frame takes the whole quota.
const BYTES_PER_MESSAGE: usize = FRAME_BYTES_MAX.div_ceil(MESSAGES_MAX);

/// A quota for each peer. It belongs to the name, so a new connection does not reset it.
#[derive(Debug, Default)]
pub(crate) struct PeerQuota(Mutex<BTreeMap<NodeName, Arc<Semaphore>>>);

impl PeerQuota {
    /// Charges a message to a peer until the permit is dropped; `None` if its quota is used up.
    pub(crate) fn acquire(&self, peer: &NodeName, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let cost = u32::try_from(bytes.div_ceil(BYTES_PER_MESSAGE).max(1)).ok()?;
        let mut quotas = self.0.lock();
        if !quotas.contains_key(peer) {
            quotas.retain(|_, quota| quota.available_permits() < MESSAGES_MAX);
            quotas.insert(peer.clone(), Arc::new(Semaphore::new(MESSAGES_MAX)));
        }
        quotas.get(peer)?.clone().try_acquire_many_owned(cost).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: usize) -> NodeName {
        format!("n{number}").parse().unwrap()
    }

    #[test]
    fn a_flooding_peer_uses_up_only_its_own_quota() {
        let quota = PeerQuota::default();
        let mut flood: Vec<_> = (0..1_000).filter_map(|_| quota.acquire(&peer(1), 0)).collect();
        assert_eq!(flood.len(), MESSAGES_MAX);
        assert!(quota.acquire(&peer(2), 0).is_some());
        assert!(quota.acquire(&peer(1), 0).is_none());
        flood.pop();
        assert!(quota.acquire(&peer(1), 0).is_some());
    }

    #[test]
    fn the_largest_message_takes_the_whole_quota() {
        let quota = PeerQuota::default();
        let _largest = quota.acquire(&peer(1), FRAME_BYTES_MAX).unwrap();
        assert!(quota.acquire(&peer(1), 1).is_none());
    }

    #[test]
    fn idle_peers_are_forgotten() {
        let quota = PeerQuota::default();
        (0..100).for_each(|number| drop(quota.acquire(&peer(number), 1)));
        assert_eq!(quota.0.lock().len(), 1);
    }
}
