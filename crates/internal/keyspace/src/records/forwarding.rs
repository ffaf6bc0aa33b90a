//! Sends the writes of a node without a copy to an owner, without a round trip for each command.
//!
//! Forwarded commits can overtake each other, so a key has only one group on its way. The writes of
//! the commands that run meanwhile gather in the next group.

use std::collections::{BTreeMap, VecDeque};

use futures_util::FutureExt as _;
use parking_lot::RwLock;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::outcomes::Deferred;
use crate::host::sessions::KeyHash;
use crate::records::storing::Executor;
use crate::scope::draft::{Grant, Group};

/// The keys with groups that are not confirmed yet.
pub(crate) type Outboxes = RwLock<BTreeMap<KeyHash, Outbox>>;

pub(crate) struct Outbox {
    waiting: VecDeque<Waiting>,
    last: Forwarded,
}

/// The last group of a key.
#[derive(Clone)]
pub(crate) struct Forwarded {
    pub(crate) outcome: Deferred,
    /// When its lock was granted.
    pub(crate) granted: Option<Instant>,
}

struct Waiting {
    group: Group,
    grant: Option<Grant>,
    outcome: oneshot::Sender<Result<()>>,
}

impl<H: Host> Keyspace<H> {
    /// `None` if the owners have all writes that this node has made to the key under a lock.
    pub(crate) fn forwarded(&self, hash: &KeyHash) -> Option<Forwarded> {
        Some(self.inner.outboxes.read().get(hash)?.last.clone())
    }

    /// Sends a group after the earlier ones of its key.
    // Rule groups-in-order (Q7).
    pub(crate) fn forward(
        &self,
        hash: &KeyHash,
        mut group: Group,
        grant: Option<Grant>,
    ) -> Deferred {
        let granted = grant.as_ref().map(|grant| grant.time);
        let mut outboxes = self.inner.outboxes.write();
        if let Some(Outbox { waiting, last }) = outboxes.get_mut(hash)
            && let Some(next) = waiting.back_mut().filter(|_| last.granted == granted)
        {
            match next.group.append(group, self.group_bytes_max()) {
                Some(refused) => group = refused,
                None => return last.outcome.clone(),
            }
        }
        let (sender, receiver) = oneshot::channel();
        let outcome = receiver.map(|it| it.unwrap_or(Err(KeyspaceError::Unavailable)));
        let last = Forwarded { outcome: outcome.boxed().shared(), granted };
        let outbox = outboxes.entry(hash.clone()).or_insert_with(|| {
            tokio::spawn(self.plain().empty_outbox(hash.clone()));
            Outbox { waiting: VecDeque::new(), last: last.clone() }
        });
        outbox.waiting.push_back(Waiting { group, grant, outcome: sender });
        outbox.last = last;
        outbox.last.outcome.clone()
    }

    /// The commands of a group have read the writes of the earlier groups. So once a group has
    /// failed, no later one leaves.
    async fn empty_outbox(self, hash: KeyHash) {
        let mut next = self.next_group(&hash);
        let mut has_failed = false;
        while let Some(Waiting { group, grant, outcome }) = next {
            let result = if has_failed || grant.as_ref().is_some_and(Grant::is_lost) {
                Err(KeyspaceError::NotReady)
            } else {
                self.commit_group(&hash, group, Executor::Remote).await
            };
            has_failed |= result.is_err();
            next = self.next_group(&hash);
            // Its commands may have been dropped.
            let _ = outcome.send(result);
        }
    }

    fn next_group(&self, hash: &KeyHash) -> Option<Waiting> {
        let mut outboxes = self.inner.outboxes.write();
        let next = outboxes.get_mut(hash)?.waiting.pop_front();
        if next.is_none() {
            outboxes.remove(hash);
        }
        next
    }
}
