//! When each peer was last heard, and what a pause of this process changes.

use session::{Incarnation, Time};

use super::{Heartbeat, Liveness, LivenessEvent};
use crate::membership::MemberName;

impl Liveness {
    /// The connected process of the member.
    pub(crate) fn process_of(&self, name: &MemberName) -> Option<Incarnation> {
        self.peers.get(name).map(|peer| peer.incarnation)
    }

    /// The last sign of life of each process that answers and has sent a heartbeat.
    pub(crate) fn last_signs(&self) -> impl Iterator<Item = (Incarnation, Time)> {
        let answering = self.peers.values().filter(|peer| peer.suspected.is_none());
        answering.filter_map(|peer| Some((peer.incarnation, peer.last_sign?)))
    }

    /// A message of the member has arrived at that time or later. On a full link, heartbeats are late
    /// while data arrives.
    pub(crate) fn note_sign_of_life(&mut self, name: &MemberName, at: Time) {
        if let Some(last_sign) = self.peers.get_mut(name).and_then(|it| it.last_sign.as_mut()) {
            *last_sign = at.max(*last_sign);
        }
    }

    /// This process has not run for `ms`. The messages that arrived meanwhile are not processed yet.
    pub(crate) fn handle_pause(&mut self, ms: u64, now: Time) {
        for (name, peer) in &mut self.peers {
            peer.heard = peer.heard.plus(ms).min(now);
            peer.expected = peer.expected.map(|(since, _)| (since.plus(ms).min(now), now));
            // It must find out which peers still answer, including distant ones.
            peer.expect(now, now);
            if peer.is_neighbour {
                let probe = Heartbeat { sent: now, echo: None };
                self.events.push_back(LivenessEvent::Send(name.clone(), probe));
            }
        }
    }

    /// A test has moved the clock forward by `ms`.
    pub(crate) fn handle_skipped_time(&mut self, ms: u64, now: Time) {
        self.handle_pause(ms, now);
        self.forget_offsets();
        for peer in self.peers.values_mut() {
            peer.last_sign = peer.last_sign.and(Some(now));
        }
    }
}
