//! What the keyspace needs beyond single sessions: ranges, and messages to all members.

use bytes::Bytes;
use keyspace::{MESSAGES_WAITING_MAX, Message};
use protocol::wire::{Frame, Publication};
use protocol::{CopyUse, Event, KeyRange, OwnCopies, RangePage, ReasonToAsk};
use session::{Incarnation, SessionKey, Time};
use tokio::sync::broadcast;

use super::{Driver, millis};
use crate::limits::OPEN_TIMEOUT;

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

    pub(crate) fn is_own_process(&self, process: Incarnation) -> bool {
        self.peers.own_incarnation(&self.peers.cluster().view) == Some(process)
    }

    /// Probes a process. True if it is no peer, or has left a probe unanswered.
    pub(crate) fn misses_probe(&self, process: Incarnation) -> bool {
        let round_trip = self.peers.name_of(process).and_then(|it| self.endpoint.round_trip(&it));
        let mut is_silent = false;
        self.with_cluster(|_, now| {
            is_silent =
                self.standing().liveness.misses_probe(process, round_trip.map_or(0, millis), now);
        });
        is_silent
    }

    /// Probes all other members. True if one of them has no process, or misses its probe.
    pub(crate) fn has_silent_member(&self) -> bool {
        let members =
            Vec::from_iter(self.peers.cluster().view.members.iter().map(|it| it.incarnation));
        let mut is_any_silent = false;
        for process in members {
            is_any_silent |=
                process.is_none_or(|it| !self.is_own_process(it) && self.misses_probe(it));
        }
        is_any_silent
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
