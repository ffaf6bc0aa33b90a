//! What the keyspace needs beyond single sessions: ranges, locks, and messages to all members.

use std::sync::Arc;

use bytes::Bytes;
use keyspace::{MESSAGES_WAITING_MAX, Message};
use protocol::wire::{Frame, Publication};
use protocol::{CopyUse, Event, KeyRange, LockState, OwnCopies, RangePage, ReasonToAsk, Ticket};
use session::{SessionKey, Time, Timestamp};
use tokio::sync::broadcast;

use super::{Driver, IfWithdrawn, millis, shard_of};
use crate::limits::{COMMIT_TIMEOUT, OPEN_TIMEOUT};

/// The lock of a key. Dropping it ends the lock.
pub(crate) struct Lock {
    driver: Arc<Driver>,
    shard: usize,
    ticket: Ticket,
}

impl keyspace::Lock for Lock {
    fn state(&self) -> LockState {
        let shard = self.driver.shards[self.shard].lock();
        shard.node.lock_state(self.ticket, self.driver.clock.now())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.driver.call_shard(self.shard, |node, now| node.unlock(self.ticket, now));
    }
}

impl Driver {
    /// Calls `read` under the lock of a shard. See [`protocol::Node::own_copies`].
    pub(crate) fn read_own_copies<R>(
        &self,
        key: SessionKey,
        copy_use: CopyUse,
        cluster_time: Time,
        read: impl FnOnce(OwnCopies<'_>) -> R,
    ) -> Result<R, ReasonToAsk> {
        if self.is_closed() || self.holds_requests() {
            return Err(ReasonToAsk::NotOwner);
        }
        let result =
            self.read_shard(key, |node| node.own_copies(key, copy_use, cluster_time).map(read));
        result.unwrap_or(Err(ReasonToAsk::NotOwner))
    }

    /// Waits for the lock of a key, for as long as the caller does. `None` if this node does not serve.
    pub(crate) async fn lock(
        self: &Arc<Self>,
        key: SessionKey,
        stops_writes: bool,
    ) -> Option<Lock> {
        loop {
            // Dropping it ends the wait too.
            let mut lock = None;
            let ask = |_| {
                self.ask_to_write(key, IfWithdrawn::Refuse, |node, ticket, now| {
                    lock = Some(Lock { driver: self.clone(), shard: shard_of(key), ticket });
                    node.lock(ticket, key, stops_writes, now);
                })
            };
            let answer = self.ask_when_serving(COMMIT_TIMEOUT, ask).await.answer().await?;
            if matches!(answer, Event::Locked(_, true)) {
                return lock;
            }
        }
    }

    /// The stamp for the header of a new session.
    pub(crate) fn next_timestamp(&self, key: SessionKey) -> Timestamp {
        self.shards[shard_of(key)].lock().node.next_timestamp(self.clock.now())
    }

    /// Waits while this process starts; false if it has not become a member in time.
    pub(crate) async fn await_first_membership(&self) -> bool {
        self.has_joined() || self.wait_until_member(&mut self.clock.now()).await
    }

    /// The first page of a range; `None` if it is unavailable.
    pub(crate) async fn read_range(&self, range: &KeyRange) -> Option<RangePage> {
        let ask = |deadline: Option<Time>| {
            self.ask(range.first, |node, ticket, now| {
                let deadline = deadline.unwrap_or_else(|| now.plus(millis(OPEN_TIMEOUT)));
                node.read_range(ticket, range.clone(), deadline, now);
            })
        };
        match self.ask_when_serving(OPEN_TIMEOUT, ask).await.answer().await {
            Some(Event::RangeRead(_, page)) => page,
            _ => None,
        }
    }

    /// Subscribes to the messages of all members.
    pub(crate) fn messages(&self) -> broadcast::Receiver<Message> {
        self.messages.get_or_init(|| broadcast::Sender::new(MESSAGES_WAITING_MAX)).subscribe()
    }

    /// Sends a message to all members, and returns how many of them miss it for sure.
    // Rule publish-at-most-once (W3).
    pub(crate) fn publish(&self, channel: &[u8], payload: &[u8]) -> u64 {
        let publication = Publication { channel: channel.into(), payload: payload.into() };
        self.deliver(&publication);
        let frame = Frame::Publication(publication);
        let mut dropped = 0;
        for peer in self.peers.members() {
            // A flood of messages must not delay writes.
            let is_sent = self.send(&peer, transport::Lane::Bulk, &frame);
            dropped += u64::from(!is_sent);
        }
        dropped
    }

    /// Passes a message to the subscribers on this node.
    pub(super) fn deliver(&self, Publication { channel, payload }: &Publication) {
        if let Some(messages) = self.messages.get() {
            let channel = Bytes::copy_from_slice(channel.bytes());
            // There may be no subscriber.
            let _ = messages
                .send(Message { channel, payload: Bytes::copy_from_slice(payload.bytes()) });
        }
    }
}
