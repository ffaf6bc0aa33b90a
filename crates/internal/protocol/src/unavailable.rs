//! May a process that this node cannot hear have the session? Then the request gets "unavailable",
//! which is 503, and not a wrong answer.
//!
//! An [`UnavailableReason`] is the cause. Its text is the same in the response, the log, `/health`
//! and `sessions explain`. Before a shard tells a client that something does not exist, it asks
//! [`OutsideHolders::why_uncertain`] about that [`Claim`]:
//!
//! ```text
//! the claim                    is uncertain because of
//! the session has expired      this clock
//! the session is lost          a silent member, a log, another cluster, an absent member
//! there is no such session     a log that the whole cluster needs
//! these writes are lost        a log, another cluster, a writer that a recovery has left behind
//! the range is complete        a log that the whole cluster needs, another cluster, an absent owner
//! ```
//!
//! For a node that refuses writes, the majority is another cluster in the claims of a loss, and in
//! "there is no such session". It reads no ranges (rule G14).
//!
//! The other causes keep a read or a commit from finishing, or concern all shards; the driver knows
//! the latter.

use std::collections::BTreeMap;

use session::{Incarnation, SKEW_MS_MAX, Slot, Time, VersionVector};

use crate::cluster::Cluster;
use crate::limits::{MERGING_MEMBERS_MS, UNSEEN_CLUSTER_MS};
use crate::liveness::ClockState;
use crate::membership::{MemberName, View};
use crate::persistence::Unrestored;

/// Why a node cannot answer a request now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
pub enum UnavailableReason {
    /// A member is suspected, and not yet presumed dead (rule V13).
    #[display("a member that may hold sessions does not answer")]
    SilentMember,
    /// A removed process may return with its data (rule V13).
    #[display("a removed member may return with its sessions")]
    AbsentMember,
    /// Another cluster is in sight or has just written the session, or this one was founded
    /// although not all seeds answered (rule V16).
    #[display("nodes outside of this cluster may hold sessions")]
    OtherCluster,
    /// Members of this process's previous cluster have not followed it yet (rule V15).
    #[display("the members of a merging cluster are still joining")]
    MergingMembers,
    /// Sessions may yet return from a log (rule J7).
    #[display("sessions are not back from the session logs yet")]
    Logs,
    /// The members that were asked are not suspected, but the deadline has passed.
    #[display("a node that may hold sessions did not answer in time")]
    NoAnswer,
    /// This process has not compared its clock with those of the members yet (rule H3).
    #[display("comparing the clock with the other members")]
    UncheckedClock,
    /// The clock of this process disagrees with those of the members (rule H3).
    #[display("{}", describe_clock(*cluster_ahead_ms, *members))]
    WrongClock {
        /// How far cluster time is ahead, in milliseconds; negative if this clock is ahead.
        cluster_ahead_ms: i64,
        /// The number of members.
        members: usize,
    },
    /// This process owns sessions that it does not have yet (rules S1, V7).
    #[display("{}", describe_catch_up(*members))]
    CatchingUp {
        /// The members that it must still compare with.
        members: usize,
    },
    /// Too many requests wait already.
    #[display("too many requests wait for other nodes")]
    Overloaded,
    /// The answer would confirm an end that the log cannot store (rule J2).
    #[display("the session log cannot be written")]
    FailingDisk,
    /// This process is not a member: it starts, was removed, or moves to another cluster.
    #[display("joining the cluster")]
    Joining,
    /// This process is the only member, and another is about to join (rule G10).
    #[display("waiting for a second member")]
    FirstMember,
    /// This process was paused, and does not know yet which members answer.
    #[display("resumed after a pause; waiting for the other members")]
    Paused,
    /// This process refuses writes, because it reaches too few members.
    #[display(
        "this node reaches {reached} of {members} members, itself included, and refuses writes \
         without a majority"
    )]
    NoMajority {
        /// The members that it reaches, itself included.
        reached: usize,
        /// The number of members.
        members: usize,
    },
    /// This process has withdrawn, because its side has no quorum of the list (rule G14).
    #[display(
        "this node has stopped serving, because it has no quorum: it reaches {reached} of the {counted} \
         members that count, itself included"
    )]
    NoQuorum {
        /// The listed members that it reaches.
        reached: usize,
        /// The listed members that may run.
        counted: usize,
    },
    /// This process refuses writes, because a higher side of a split serves (rule G13).
    #[display(
        "this node has stopped serving, because nodes that it cannot reach serve its visitors"
    )]
    Withdrawn,
    /// This process is about to stop.
    #[display("draining")]
    Draining,
    /// No owner has accepted a commit before its deadline (rule N2).
    #[display("no owner of the session accepted the write in time")]
    NoCoordinator,
    /// A commit needs an acknowledgement, and its session has no other owner (rule C2).
    #[display("replication.ack_required needs a second node for the session")]
    NoSecondOwner,
    /// The timestamps of a commit disagree with cluster time (rules A5, H4).
    #[display("this machine's clock is or was wrong")]
    SkewedTimestamps,
    /// A logout names a session that no node knows, and there were too many of those (rule D13).
    #[display("too many logouts name unknown sessions")]
    UnprovenLogouts,
    /// The seeds have freed the side of this process, and now list an older member again (rule G16).
    #[display(
        "this node has stopped serving, because the seeds list an older member that it cannot reach"
    )]
    Yielding,
}

fn describe_clock(cluster_ahead_ms: i64, members: usize) -> String {
    let seconds = cluster_ahead_ms.unsigned_abs() / 1_000;
    let tenths = cluster_ahead_ms.unsigned_abs() % 1_000 / 100;
    let how = if cluster_ahead_ms < 0 { "ahead of" } else { "behind" };
    let whose = if members == 2 { "the other member's" } else { "most members' clocks" };
    format!("this machine's clock is {seconds}.{tenths} s {how} {whose}")
}

fn describe_catch_up(members: usize) -> String {
    match members {
        0 => "catching up".to_owned(),
        1 => "catching up with 1 member".to_owned(),
        _ => format!("catching up with {members} members"),
    }
}

/// What a shard is about to tell a client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Claim<'a> {
    /// The session of a token is over.
    Expired,
    /// The session of a token that has not expired is on no node that answers. The token names
    /// these writes.
    SessionLost(&'a VersionVector),
    /// A request without a token names no session.
    NoSuchSession,
    /// These writes of a token are on no node that answers.
    WritesLost(&'a VersionVector),
    /// The owners have all sessions of the slot.
    RangeComplete(Slot),
}

/// The processes outside of the view that may have sessions. This outlives a membership.
#[derive(Clone, Default, Hash)]
pub(crate) struct OutsideHolders {
    /// Removed processes that may return, and since when this node knows that (rule V13).
    absent: BTreeMap<Incarnation, Time>,
    /// Until when another cluster may hold sessions that this one lacks (rule V16).
    pub(crate) other_cluster_until: Time,
    /// What may yet return from logs (rule J7).
    pub(crate) unrestored: Unrestored,
    /// Members of this process's previous cluster that have not followed it yet (rule V15).
    merging_members: Vec<MemberName>,
}

impl OutsideHolders {
    /// Why the claim may be wrong; `None` if the shard may make it.
    // Rules wait-for-absent (V13), unknown-is-not-absent (V16), unrestored-is-not-absent (J7),
    // wrong-clock (H3), report-lost-writes (K3), range-reads (N5).
    pub(crate) fn why_uncertain(
        &self,
        claim: Claim<'_>,
        cluster: &Cluster,
        now: Time,
    ) -> Option<UnavailableReason> {
        let other_cluster =
            (now < self.other_cluster_until).then_some(UnavailableReason::OtherCluster);
        let majority = cluster.is_minority().then_some(UnavailableReason::OtherCluster);
        let awaited_logs = self.awaits_logs().then_some(UnavailableReason::Logs);
        let needed_logs =
            (self.unrestored == Unrestored::Needed).then_some(UnavailableReason::Logs);
        match claim {
            Claim::Expired => unreliable_clock(cluster),
            Claim::SessionLost(writes) => silent_member(cluster, now)
                .or(awaited_logs)
                .or(other_cluster)
                .or_else(|| self.absent_member(cluster, now, |_| true))
                .or(majority)
                .or_else(|| unseen_cluster(writes, cluster, now)),
            Claim::NoSuchSession => needed_logs.or(majority),
            Claim::WritesLost(writes) if writes.is_empty() => None,
            // A recovery may keep only a minority, which lacks even writes with all their
            // acknowledgements.
            Claim::WritesLost(writes) => {
                awaited_logs.or(other_cluster).or(majority).or_else(|| {
                    self.absent_member(cluster, now, |absent| {
                        absent.0 < cluster.view.generation
                            && writes.iter().any(|(writer, _)| writer.process() == absent)
                    })
                })
            }
            // Only a process that was a member before the slot was lost can have been its owner.
            Claim::RangeComplete(slot) => needed_logs.or(other_cluster).or_else(|| {
                let lost_in = cluster.view.losses.get(&slot)?;
                self.absent_member(cluster, now, |absent| absent.0 < *lost_in)
            }),
        }
    }

    /// True while members of this process's previous cluster may be about to follow it, with
    /// sessions and writes that no member has yet. Reads wait for them.
    // Rule requests-outlast-removal (V15).
    pub(crate) fn awaits_merging_members(&self, cluster: &Cluster, now: Time) -> bool {
        !self.merging_members.is_empty() && now.since(cluster.joined()) < MERGING_MEMBERS_MS
    }

    /// True while sessions are about to return from logs.
    pub(crate) fn awaits_logs(&self) -> bool {
        self.unrestored >= Unrestored::Awaited
    }

    /// See [`Node::expired_absent`](crate::Node::expired_absent).
    pub(crate) fn expired_absent<'a>(
        &'a self,
        cluster: &'a Cluster,
        now: Time,
    ) -> impl Iterator<Item = Incarnation> + 'a {
        let expired =
            self.absent.iter().filter(move |(_, since)| !cluster.may_return(**since, now));
        expired.map(|(absent, _)| *absent)
    }

    /// This process, last a member of `earlier`, joins in `view`.
    pub(crate) fn handle_join(&mut self, earlier: &View, view: &View) {
        self.merging_members.clear();
        if earlier.generation != view.generation {
            self.merging_members.extend(earlier.members.iter().map(|member| member.name.clone()));
        }
    }

    /// Notes which removed processes may return, and which merging members have arrived.
    pub(crate) fn handle_view(&mut self, view: &View, now: Time) {
        self.merging_members.retain(|name| view.members.iter().all(|member| member.name != *name));
        self.absent.retain(|absent, _| view.absent.iter().any(|it| it.incarnation == *absent));
        for member in &view.absent {
            self.absent.entry(member.incarnation).or_insert(now);
        }
    }

    fn absent_member(
        &self,
        cluster: &Cluster,
        now: Time,
        may_know: impl Fn(Incarnation) -> bool,
    ) -> Option<UnavailableReason> {
        let mut awaited = self.absent.iter().filter(|(_, since)| cluster.may_return(**since, now));
        awaited.any(|(absent, _)| may_know(*absent)).then_some(UnavailableReason::AbsentMember)
    }
}

fn silent_member(cluster: &Cluster, now: Time) -> Option<UnavailableReason> {
    let is_silent = |peer| !cluster.is_reachable(peer) && !cluster.is_presumed_dead(peer, now);
    cluster.peers().any(is_silent).then_some(UnavailableReason::SilentMember)
}

/// A new node that finds no seed founds a cluster, and takes logins. Until the two clusters meet,
/// only the tokens of its visitors show that it exists.
fn unseen_cluster(
    writes: &VersionVector,
    cluster: &Cluster,
    now: Time,
) -> Option<UnavailableReason> {
    for (writer, stamp) in writes.iter() {
        let written = stamp.time();
        // An earlier write may come from the cluster that ran before a stop of all nodes.
        let is_after_join = written > cluster.joined().plus(2 * SKEW_MS_MAX);
        // A stamp from a wrong clock would stay recent for as long as that clock was ahead.
        let is_recent = written <= now.plus(2 * SKEW_MS_MAX)
            && now.since(written) < UNSEEN_CLUSTER_MS
            && cluster.may_return(written, now);
        if is_after_join && is_recent && cluster.is_of_other_cluster(writer.process()) {
            return Some(UnavailableReason::OtherCluster);
        }
    }
    None
}

const fn unreliable_clock(cluster: &Cluster) -> Option<UnavailableReason> {
    match cluster.clock_state {
        ClockState::Right => None,
        ClockState::Unknown => Some(UnavailableReason::UncheckedClock),
        ClockState::Wrong { cluster_ahead_ms } => Some(UnavailableReason::WrongClock {
            cluster_ahead_ms,
            members: cluster.view.members.len(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use session::{HybridTime, Timestamp};

    use super::*;
    use crate::fixtures::{NOW, agreed, key, member};
    use crate::limits::{EPOCHS_AHEAD_MAX, RETURN_WITHIN_MS};
    use crate::membership::AbsentMember;
    use crate::options::Options;

    /// Process 1 in this view. All members answer.
    fn member_of(view: View) -> (OutsideHolders, Cluster) {
        let options = Options::new(Incarnation(1), member(1).name);
        let mut cluster = Cluster::new(&options, &view, false, NOW);
        let mut holders = OutsideHolders::default();
        holders.handle_view(&view, NOW);
        cluster.adopt(view, NOW);
        for peer in Vec::from_iter(cluster.peers()) {
            cluster.handle_reachable(peer, true, NOW);
        }
        (holders, cluster)
    }

    fn pair() -> View {
        agreed(9, &[&[1, 2]])
    }

    /// The reasons against the claims in the table of this module. Process 3 has made the writes.
    fn reasons(
        holders: &OutsideHolders,
        cluster: &Cluster,
        now: Time,
    ) -> [Option<UnavailableReason>; 5] {
        let writes = Timestamp { hlc: HybridTime::at(NOW), incarnation: Incarnation(3) }.into();
        let claims = [
            Claim::Expired,
            Claim::SessionLost(&writes),
            Claim::NoSuchSession,
            Claim::WritesLost(&writes),
            Claim::RangeComplete(key(0, 0).slot()),
        ];
        claims.map(|claim| holders.why_uncertain(claim, cluster, now))
    }

    #[test]
    fn a_silent_member_is_awaited_until_it_is_presumed_dead() {
        let (holders, mut cluster) = member_of(pair());
        assert_eq!(reasons(&holders, &cluster, NOW), [None; 5]);
        cluster.handle_reachable(Incarnation(2), false, NOW);
        let silent = Some(UnavailableReason::SilentMember);
        assert_eq!(reasons(&holders, &cluster, NOW), [None, silent, None, None, None]);
        assert_eq!(reasons(&holders, &cluster, NOW.plus(RETURN_WITHIN_MS)), [None; 5]);
    }

    #[test]
    fn an_absent_member_has_writes_only_after_a_recovery_and_a_range_only_after_a_loss() {
        let mut view = pair();
        view.absent.push(AbsentMember {
            name: member(3).name,
            incarnation: Incarnation(3),
            start: 3,
        });
        let absent = Some(UnavailableReason::AbsentMember);
        let (holders, cluster) = member_of(view.clone());
        assert_eq!(reasons(&holders, &cluster, NOW), [None, absent, None, None, None]);

        view.generation = 8;
        view.losses.insert(key(0, 0).slot(), 8);
        let (holders, cluster) = member_of(view);
        assert_eq!(reasons(&holders, &cluster, NOW), [None, absent, None, absent, absent]);
        assert_eq!(reasons(&holders, &cluster, NOW.plus(RETURN_WITHIN_MS)), [None; 5]);
    }

    #[test]
    fn another_cluster_matters_until_its_time_is_up() {
        let (mut holders, cluster) = member_of(pair());
        holders.other_cluster_until = NOW.plus(1);
        let other = Some(UnavailableReason::OtherCluster);
        assert_eq!(reasons(&holders, &cluster, NOW), [None, other, None, other, other]);
        assert_eq!(
            holders.why_uncertain(Claim::WritesLost(&VersionVector::new()), &cluster, NOW),
            None
        );
        assert_eq!(reasons(&holders, &cluster, NOW.plus(1)), [None; 5]);
    }

    #[test]
    fn only_a_writer_of_another_generation_shows_another_cluster() {
        let (holders, cluster) = member_of(View { generation: 5, ..pair() });
        let now = NOW.plus(UNSEEN_CLUSTER_MS);
        let reason = |cluster: &Cluster, writer| {
            let stamp = Timestamp { hlc: HybridTime::at(now), incarnation: Incarnation(writer) };
            holders.why_uncertain(Claim::SessionLost(&stamp.into()), cluster, now)
        };
        let higher = cluster.view.epoch + EPOCHS_AHEAD_MAX;
        // Members from before a recovery, a member that has left, and one that may have joined.
        for writer in [1, 2, 5, higher - 1] {
            assert_eq!(reason(&cluster, writer), None, "{writer}");
        }
        for writer in [4, higher] {
            assert_eq!(reason(&cluster, writer), Some(UnavailableReason::OtherCluster), "{writer}");
        }
        let (_, fixed) = member_of(View { generation: 0, ..pair() });
        assert_eq!(reason(&fixed, higher), None);
    }

    #[test]
    fn a_minority_that_refuses_writes_never_gives_the_majority_up() {
        let (holders, mut cluster) = member_of(pair());
        cluster.handle_reachable(Incarnation(2), false, NOW);
        cluster.handle_trust(&crate::TrustChange::Withdrawn(true), NOW);
        let other = Some(UnavailableReason::OtherCluster);
        let later = NOW.plus(RETURN_WITHIN_MS);
        assert_eq!(reasons(&holders, &cluster, later), [None, other, other, other, None]);
    }

    #[test]
    fn only_logs_that_are_needed_matter_without_a_token() {
        let (mut holders, cluster) = member_of(pair());
        let logs = Some(UnavailableReason::Logs);
        for (unrestored, expected) in [
            (Unrestored::Possible, [None; 5]),
            (Unrestored::Awaited, [None, logs, None, logs, None]),
            (Unrestored::Needed, [None, logs, logs, logs, logs]),
        ] {
            holders.unrestored = unrestored;
            assert_eq!(reasons(&holders, &cluster, NOW), expected, "{unrestored:?}");
        }
    }

    #[test]
    fn only_a_right_clock_says_that_a_session_has_expired() {
        let (holders, mut cluster) = member_of(pair());
        let wrong = UnavailableReason::WrongClock { cluster_ahead_ms: 5_000, members: 2 };
        for (state, reason) in [
            (ClockState::Unknown, UnavailableReason::UncheckedClock),
            (ClockState::Wrong { cluster_ahead_ms: 5_000 }, wrong),
        ] {
            cluster.clock_state = state;
            assert_eq!(reasons(&holders, &cluster, NOW), [Some(reason), None, None, None, None]);
        }
    }

    #[test]
    fn merging_members_are_awaited_until_they_arrive_or_the_time_is_up() {
        let (mut holders, cluster) = member_of(pair());
        let earlier = View { generation: 0, ..agreed(5, &[&[1, 3]]) };
        holders.handle_join(&earlier, &cluster.view);
        holders.handle_view(&cluster.view, NOW);
        assert!(holders.awaits_merging_members(&cluster, NOW));
        assert!(!holders.awaits_merging_members(&cluster, NOW.plus(MERGING_MEMBERS_MS)));
        holders.handle_view(&agreed(10, &[&[1, 2, 3]]), NOW);
        assert!(!holders.awaits_merging_members(&cluster, NOW));
    }
}
