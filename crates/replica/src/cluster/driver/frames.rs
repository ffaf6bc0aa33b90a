//! Decodes the frames that peers send, and encodes the frames for them.

use std::cell::RefCell;

use protocol::limits::COMPACT_BYTES_MAX;
use protocol::wire::parts::{self, Assembler};
use protocol::wire::{Frame, WireError};
use transport::{NodeName, SendError};

use super::Driver;
use crate::cluster::peers::member_name;
use crate::limits::SHARDS;

impl Driver {
    /// Dispatches a frame of a peer.
    pub(crate) fn handle_frame(&self, peer: &NodeName, lane: transport::Lane, bytes: &[u8]) {
        self.handle_decoded(peer, lane, Frame::decode(bytes));
    }

    /// Takes a part of a long message. `earlier` has the parts before it on that lane.
    pub(crate) fn handle_part(
        &self,
        peer: &NodeName,
        lane: transport::Lane,
        earlier: &mut Assembler,
        part: &[u8],
    ) {
        if self.peers.sender(peer).is_none() {
            self.meters.frames_of_strangers.count();
            earlier.drop_part(part);
        } else if let Some(decoded) = earlier.handle_part(part).transpose() {
            self.handle_decoded(peer, lane, decoded.map(Frame::Envelope));
        }
    }

    fn handle_decoded(
        &self,
        peer: &NodeName,
        lane: transport::Lane,
        decoded: Result<Frame, WireError>,
    ) {
        match (decoded, lane) {
            (Ok(Frame::Heartbeat(beat)), transport::Lane::Control) => {
                let name = member_name(peer);
                self.with_cluster(|_, now| {
                    self.standing().handle_heartbeat(&name, beat, now);
                    self.take_time(peer, beat.sent);
                    self.idle_period.handle_heartbeat(beat.sent, now);
                });
                let Some(from) = self.peers.incarnation_of(peer) else { return };
                // `call_all` would end the idle period (rule D18).
                for shard in &self.shards {
                    shard.lock().node.handle_heartbeat(from, self.clock.now());
                }
            }
            (Ok(Frame::Envelope(envelope)), transport::Lane::Live | transport::Lane::Bulk)
                if envelope.shard < SHARDS =>
            {
                let Some(incarnation) = self.peers.sender_of_envelope(peer) else {
                    // The peer is not a member, or this node does not know yet that it is one.
                    self.meters.frames_of_strangers.count();
                    return;
                };
                if lane == transport::Lane::Bulk {
                    return self.handle_repair_message(incarnation, envelope);
                }
                let shard = usize::from(envelope.shard);
                self.call_shard(shard, |node, now| node.handle_message(incarnation, envelope, now));
            }
            (Ok(Frame::Profile(profile)), transport::Lane::Control) => {
                self.handle_profile(peer, *profile);
            }
            (Ok(Frame::ListReport(report)), transport::Lane::Control) => {
                self.handle_list_report(peer, *report);
            }
            (Ok(Frame::MembershipMessage(message)), transport::Lane::Control)
                if self.membership_events.is_some() =>
            {
                // Counts as a sign of life if the peer is a member.
                let _ = self.peers.sender(peer);
                self.queue_membership_message(peer, message);
            }
            #[cfg_attr(
                not(feature = "keyspace"),
                expect(unused_variables, reason = "no subscribers")
            )]
            (Ok(Frame::Publication(publication)), transport::Lane::Bulk) => {
                #[cfg(feature = "keyspace")]
                if self.peers.sender(peer).is_some() {
                    self.deliver(&publication);
                }
            }
            (
                Ok(
                    Frame::Heartbeat(_)
                    | Frame::Envelope(_)
                    | Frame::MembershipMessage(_)
                    | Frame::Publication(_)
                    | Frame::Profile(_)
                    | Frame::ListReport(_),
                ),
                _,
            ) => {
                self.meters.frames_undecodable.count();
                self.endpoint
                    .disconnect(peer, "it sent a frame on the wrong lane or for an unknown shard");
            }
            (Err(error), _) => {
                self.meters.frames_undecodable.count();
                let address = self.endpoint.address_of(peer);
                tracing::error!(address, "{peer}: {error}; disconnecting");
                self.endpoint.disconnect(peer, &error.to_string());
            }
        }
    }

    /// Returns false if the frame was dropped. Callers need no retry: the protocol repeats requests
    /// and extracts deltas again.
    pub(super) fn send(&self, peer: &NodeName, lane: transport::Lane, frame: &Frame) -> bool {
        thread_local! {
            static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
        }
        let (sent, bytes) = BUFFER.with_borrow_mut(|buffer| {
            frame.encode_into(buffer);
            let sent = if parts::needs_parts(buffer) {
                self.endpoint.try_send_all(peer, lane, &parts::split(buffer))
            } else {
                self.endpoint.try_send(peer, lane, buffer)
            };
            let bytes = buffer.len();
            buffer.clear();
            buffer.shrink_to(COMPACT_BYTES_MAX);
            (sent, bytes)
        });
        match sent {
            Ok(()) => {}
            Err(SendError::Full) => self.meters.sends_full.count(),
            Err(SendError::NotConnected) => self.meters.sends_unlinked.count(),
            Err(SendError::TooLarge) => {
                self.meters.sends_too_large.count();
                tracing::error!(
                    address = self.endpoint.address_of(peer),
                    "a message of {bytes} bytes is too long for {peer}: delete the key that has \
                     grown to this size"
                );
            }
        }
        sent.is_ok()
    }
}
