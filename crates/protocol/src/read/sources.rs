//! Which nodes may know more of a session than this one, and how long to wait for each.

use session::{HybridTime, Incarnation, Slot, Time, VersionVector};

use crate::event::OpenOutcome;
use crate::limits::{EPOCHS_AHEAD_MAX, NEWCOMER_MS, RECONNECT_GRACE_MS};
use crate::node::Node;
use crate::persistence::Unrestored;
use crate::read::PendingRead;
use crate::rules::Rule;

impl Node {
    /// Returns `opened`, unless an unreachable node may know better: a suspected member, a removed
    /// process that may return, another cluster, or a log.
    // Rules wait-for-absent (V13), unknown-is-not-absent (V16), unrestored-is-not-absent (J7).
    pub(crate) fn unless_absent_may_know(&self, opened: OpenOutcome, now: Time) -> OpenOutcome {
        let may_return = |since: &Time| now.since(*since) < self.options.return_within_ms;
        let is_silent =
            |peer: &Incarnation| !self.is_reachable(*peer) && !self.is_presumed_dead(*peer, now);
        let is_awaited = self.absent.values().any(may_return) || self.peers.iter().any(is_silent);
        let is_elsewhere =
            now < self.other_cluster_until && !self.options.rules.off(Rule::OtherClusterAwaited);
        if is_awaited || is_elsewhere || self.awaits_logs() {
            OpenOutcome::Unavailable
        } else {
            opened
        }
    }

    pub(crate) fn awaits_logs(&self) -> bool {
        self.unrestored >= Unrestored::Awaited && !self.options.rules.off(Rule::LogsAwaited)
    }

    /// True if one of these writers is absent since a recovery, and may still return. A recovery
    /// may keep only a minority, which lacks even writes with all their acknowledgements. So may
    /// a cluster that is about to merge with another one, or that waits for a log.
    // Rule report-lost-writes (K3).
    pub(crate) fn was_left_behind(&self, writers: &VersionVector, now: Time) -> bool {
        writers.iter().map(|(writer, _)| writer.process()).any(|process| {
            let may_return = |since: &Time| now.since(*since) < self.options.return_within_ms;
            let is_absent = self.absent.get(&process).is_some_and(may_return);
            is_absent && process.0 < self.view.generation
                || now < self.other_cluster_until
                || self.awaits_logs()
        })
    }

    /// True if the member has been silent for so long that no request waits for it any more.
    // Rule wait-for-absent (V13).
    pub(crate) fn is_presumed_dead(&self, member: Incarnation, now: Time) -> bool {
        let silent_ms = self.outbox.peer(member).map_or(0, |outbox| outbox.unreachable_ms(now));
        silent_ms >= self.options.return_within_ms
    }

    /// True if the slot has owners, and no request waits for any of them any more.
    pub(crate) fn has_only_dead_owners(&self, slot: Slot, now: Time) -> bool {
        self.placement.owners(slot).next().is_some()
            && self.placement.owners(slot).all(|owner| self.is_presumed_dead(owner, now))
    }

    /// Nodes that may hold a session of the slot: its owners, and members that have just joined,
    /// because some of them may have returned with data.
    // Rule wait-for-absent (V13).
    pub(crate) fn possible_holders(&self, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        let is_other =
            move |incarnation: &Incarnation| !self.placement.is_owner(slot, *incarnation);
        let newcomers = self.placement.newcomers().iter().copied().filter(is_other);
        let asked = !self.options.rules.off(Rule::NewcomersAsked);
        self.placement.owners(slot).chain(newcomers.filter(move |_| asked))
    }

    /// Tells whether a read must wait for the writers of missing changes. A writer that has not
    /// answered may have writes that it has not sent yet, or may be an owner in a later view. The
    /// read waits for it, unless no such writer becomes reachable. It also waits for the view in
    /// which an unknown writer may have joined.
    // Rules report-lost-writes (K3), confirm-absence (N1).
    pub(crate) fn await_writers(
        &self,
        read: &PendingRead,
        missing: &VersionVector,
        now: Time,
    ) -> Option<Option<OpenOutcome>> {
        let may_have_joined = |(incarnation, hlc)| self.may_have_joined(incarnation, hlc, now);
        if missing.iter().any(may_have_joined) || self.awaits_companions(now) {
            return Some(None);
        }
        let may_have = |incarnation: &Incarnation| {
            self.view.contains(*incarnation)
                && !self.has_answered(read, *incarnation)
                && !self.is_presumed_dead(*incarnation, now)
        };
        let writers = missing.iter().map(|(incarnation, _)| incarnation.process());
        let writers: Vec<Incarnation> = writers.filter(may_have).collect();
        let silent = !writers.iter().any(|incarnation| self.is_reachable(*incarnation));
        let cannot_complete = silent && self.has_waited_for_reconnect(read, now);
        (!writers.is_empty()).then_some(cannot_complete.then_some(OpenOutcome::Unavailable))
    }

    /// True if the process may be a member in a later view. All members of earlier views have lower
    /// incarnations, and much higher ones belong to other clusters.
    // Rules report-lost-writes (K3), confirm-absence (N1), unknown-is-not-absent (V16).
    pub(crate) fn may_have_joined(
        &self,
        incarnation: Incarnation,
        stamped: HybridTime,
        now: Time,
    ) -> bool {
        let ahead = incarnation.process().0.saturating_sub(self.view.epoch);
        let later = !self.view.is_fixed() && (1..EPOCHS_AHEAD_MAX).contains(&ahead);
        later && (self.behind.is_some() || now.since(stamped.time()) < NEWCOMER_MS)
    }

    /// The newcomers that a request without a token asks before it is told that there is no such
    /// session. They may have brought it from another cluster.
    // Rule unknown-is-not-absent (V16).
    pub(crate) fn reachable_newcomers(&self) -> impl Iterator<Item = Incarnation> + '_ {
        let is_asked = !self.options.rules.off(Rule::NewcomersAsked);
        let newcomers = self.placement.newcomers().iter().copied();
        newcomers.filter(move |newcomer| is_asked && self.is_reachable(*newcomer))
    }

    /// True if the absence of a session needs no further confirmation: its token has expired, or
    /// there is none and the nodes that may just have brought it have had their turn.
    pub(crate) fn may_deny_unconfirmed(&self, read: &PendingRead, now: Time) -> bool {
        if let Some(may_expire) = read.may_expire {
            return may_expire < self.clock_state.to_cluster(now);
        }
        let have_answered = self.reachable_newcomers().all(|newcomer| read.has_answered(newcomer));
        let has_waited = read.peer().is_some() || now.since(read.started) >= RECONNECT_GRACE_MS;
        !self.awaits_companions(now) && (have_answered || has_waited)
    }

    /// True if this read knows what `incarnation` holds.
    pub(crate) fn has_answered(&self, read: &PendingRead, incarnation: Incarnation) -> bool {
        incarnation == self.options.incarnation || read.has_answered(incarnation)
    }

    /// True if every node that may hold the session has answered, reachable or not, heard of or
    /// not, except nodes that no request waits for any more.
    pub(crate) fn has_all_answers_for(&self, read: &PendingRead, now: Time) -> bool {
        let slot = read.key.slot();
        let spared = |rank: usize| rank > 0 && self.options.rules.off(Rule::AskAll);
        let is_known = self.placement.is_known(slot)
            || now.since(self.catch_up.started()) >= self.options.return_within_ms;
        is_known
            && self.possible_holders(slot).enumerate().all(|(rank, source)| {
                spared(rank)
                    || self.has_answered(read, source)
                    || self.is_presumed_dead(source, now)
            })
    }

    /// A read on behalf of a peer does not wait for disconnected nodes: the peer asks another owner,
    /// which may have more, and waits itself.
    // Rules read-covers-token (K2), owners-write (N2).
    fn has_waited_for_reconnect(&self, read: &PendingRead, now: Time) -> bool {
        read.peer().is_some()
            || now.since(read.started) >= RECONNECT_GRACE_MS
            || (self.had_time_to_reconnect(read.started, now) && !self.expects_writer(read, now))
    }

    /// True if a writer of the missing changes may yet answer, whatever other node is down.
    fn expects_writer(&self, read: &PendingRead, now: Time) -> bool {
        let may_answer = |(writer, hlc): (Incarnation, HybridTime)| {
            (self.is_reachable(writer.process()) && !read.has_answered(writer.process()))
                || self.may_have_joined(writer, hlc, now)
        };
        self.missing_writes(read).iter().any(may_answer) || self.awaits_companions(now)
    }

    /// True if waiting is useless: all reachable nodes have answered, the others had time to
    /// reconnect, and this node is not about to catch up itself. Removed members own nothing and
    /// are not waited for.
    pub(crate) fn cannot_complete(
        &self,
        read: &PendingRead,
        all_answered: bool,
        now: Time,
    ) -> bool {
        let silent =
            |owner: Incarnation| self.has_answered(read, owner) || !self.is_reachable(owner);
        self.has_waited_for_reconnect(read, now)
            && !self.is_catching_up_with(read.key)
            && !all_answered
            && self.possible_holders(read.key.slot()).all(silent)
    }
}
