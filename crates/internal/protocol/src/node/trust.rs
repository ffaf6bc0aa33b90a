//! Signs of life, silences and refusals: what each means for the parts of a shard. Also the one call
//! through which other crates read its copies.

use session::{Incarnation, SessionKey, Time};

use super::Node;
use crate::cluster::{ReasonToAsk, TrustChange};
use crate::event::Event;
use crate::liveness::{ClockState, HEARTBEAT_LATE_MS};
use crate::membership::MemberName;
use crate::message::Lane;
use crate::store::Store;
use crate::unavailable::Claim;

/// What a caller does with the copies of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyUse {
    /// It answers a client without a token, or decides what to write.
    Answer,
    /// Old copies do no harm.
    Hint,
}

/// The copies of a node in the slot of one key.
pub struct OwnCopies<'a> {
    node: &'a Node,
    key: SessionKey,
    now: Time,
}

impl<'a> OwnCopies<'a> {
    /// The sessions and tombstones of the shard.
    #[must_use]
    pub const fn store(&self) -> &'a Store {
        &self.node.store
    }

    /// True if sessions that no owner has may exist in the slot.
    // Rule range-reads (N5).
    #[must_use]
    pub fn may_lack(&self) -> bool {
        let Node { cluster, outside_holders, .. } = self.node;
        let claim = Claim::RangeComplete(self.key.slot());
        cluster.reachable_newcomers().next().is_some()
            || outside_holders.awaits_merging_members(cluster, self.now)
            || outside_holders.why_uncertain(claim, cluster, self.now).is_some()
    }

    /// True if this node is the most preferred owner of the slot.
    #[must_use]
    pub fn is_first_owner(&self) -> bool {
        let cluster = &self.node.cluster;
        cluster.placement.owners(self.key.slot()).next() == Some(cluster.local)
    }

    /// True if this node may stamp writes, and judge what has expired.
    #[must_use]
    pub fn is_clock_right(&self) -> bool {
        self.node.cluster.clock_state == ClockState::Right
    }
}

/// A peer that should have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverduePeer {
    /// Its process, which may have ended.
    pub process: Incarnation,
    /// True if it must be asked for a heartbeat now. After a cut that was too short for the peer to
    /// notice, QUIC would repeat the write only with the next regular one.
    pub needs_probe: bool,
    /// True once a write has waited for it in full: call [`Node::give_up_owner`] on all shards.
    pub has_timed_out: bool,
}

impl Node {
    /// The copies of this node in the slot of `key`, or the reason to ask other owners through
    /// [`open`](Self::open) or [`read_range`](Self::read_range).
    // Rules confirm-with-next-owner (N4), catch-up-after-silence (N7).
    pub fn own_copies(
        &self,
        key: SessionKey,
        copy_use: CopyUse,
        cluster_time: Time,
    ) -> Result<OwnCopies<'_>, ReasonToAsk> {
        let now = self.cluster.clock_state.from_cluster(cluster_time);
        let doubt = match copy_use {
            CopyUse::Answer => self.cluster.doubt(false, now),
            CopyUse::Hint => None,
        };
        match doubt {
            Some(reason) => Err(reason),
            None if self.cluster.serves_alone(key) => Ok(OwnCopies { node: self, key, now }),
            None => Err(ReasonToAsk::NotOwner),
        }
    }

    /// The peers for which a request or this node's trust waits in vain. A peer may occur several
    /// times.
    // Rules ended-executor (F4), ack-level (C1).
    pub fn overdue_peers(&self, now: Time) -> impl Iterator<Item = OverduePeer> + '_ {
        let may_be_overdue = self.cluster.has_clients_without_tokens()
            || self.cluster.is_in_silence()
            || self.has_locks();
        let peers = may_be_overdue.then(|| self.outbox.iter()).into_iter().flatten();
        let owners = peers.filter_map(move |(process, outbox)| {
            let heard = self.cluster.last_heard(process)?;
            let waited_ms = outbox.unanswered_ms(heard, now).unwrap_or(0);
            let is_overdue = waited_ms >= outbox.stalled_ms()
                || self.cluster.is_in_silence() && now.since(heard) >= outbox.stalled_ms();
            let needs_probe = waited_ms >= HEARTBEAT_LATE_MS;
            let has_timed_out = waited_ms >= outbox.with_round_trips(self.options.ack_timeout_ms)
                && !self.cluster.may_be_cut_off_since(heard);
            is_overdue.then_some(OverduePeer { process, needs_probe, has_timed_out })
        });
        let coordinators = self.silent_coordinators(now);
        owners.chain(coordinators.map(|process| OverduePeer {
            process,
            needs_probe: false,
            has_timed_out: false,
        }))
    }

    /// A write has waited for this owner in full, so the owner doubts its copies by now. No further
    /// write waits for it, until it is heard again.
    // Rule ack-level (C1).
    pub fn give_up_owner(&mut self, owner: Incarnation) {
        self.cluster.give_up_owner(owner);
    }

    /// The [`Standing`](crate::Standing) of this process has changed.
    // Rules serve-with-quorum (G14), unknown-is-not-absent (V16).
    pub fn handle_trust(&mut self, change: &TrustChange, now: Time) {
        if self.cluster.handle_trust(change, now) {
            self.begin_catching_up(now);
        }
        self.cluster.note_time(now);
        let loses_locks = match change {
            TrustChange::Resumed(_) => self.cluster.has_running_peer(),
            TrustChange::SilenceBegan { .. } => self.cluster.may_be_passed_over(),
            TrustChange::SilenceEnded { peers, .. } => !peers.is_empty(),
            TrustChange::Withdrawn(_) => true,
            TrustChange::Contact(_) | TrustChange::Need(_) => false,
        };
        if loses_locks {
            self.lose_locks(now);
        }
        if let TrustChange::Resumed(pause_ms) = *change {
            if self.cluster.may_have_missed_writes(now) {
                self.pending_reads.postpone(pause_ms, now);
            }
            self.pending_commits.wait_anew(now.plus(self.options.guarded_wait_ms()));
        }
    }

    /// A heartbeat of a member arrived. This causes no output, and needs no tick.
    pub fn handle_heartbeat(&mut self, from: Incarnation, now: Time) {
        self.cluster.note_sign_of_life(from, true, now);
    }

    /// A test has moved the clock forward. That is no pause: no write has happened meanwhile.
    pub fn handle_skipped_time(&mut self, now: Time) {
        self.cluster.handle_skipped_time(now);
    }

    /// Compares also with peers that share no slot, to learn whether this node is still a member.
    pub(super) fn tick_catching_up(&mut self, now: Time) {
        let can_compare = !self.cluster.is_in_silence() && !self.cluster.is_minority();
        for peer in Vec::from_iter(self.cluster.awaited_peers().filter(|_| can_compare)) {
            self.repair.schedule_unless_running(peer, now);
            // An earlier comparison may go on for minutes, and the next one asks only then.
            if let Some(since) = self.cluster.awaits_answer_since(peer)
                && self.repair.has_outdated_round(peer)
                && self.lanes.confirm_loss(peer, Lane::Live, since)
            {
                self.cluster.note_first_answer(peer);
            }
        }
        let expects_merge = now < self.outside_holders.other_cluster_until;
        let given_up = self.cluster.give_up_silent_members(expects_merge, now);
        if !given_up.is_empty() {
            self.report_given_up(given_up);
        }
    }

    /// Each shard compares by itself, so this may be the only one that gives these members up.
    pub(super) fn report_given_up(&mut self, members: Vec<MemberName>) {
        self.events.push_back(Event::GaveUp(members));
    }

    /// A silence or a refusal has ended. Comparisons that began earlier may miss the writes of that
    /// time, and the owners may not have got this node's writes yet.
    // Rule catch-up-after-silence (N7).
    fn begin_catching_up(&mut self, now: Time) {
        self.repair.outdate_rounds();
        self.pending_commits.wait_anew(now.plus(self.options.guarded_wait_ms()));
    }
}
