//! Chooses the voters: from the members, their liveness and the current voters, the next change.
//! Pure.
//!
//! One voter for up to two nodes, three for three or four nodes, five for five or more, spread over
//! zones. Voters that are silent for long, leave, or lost their disk are replaced. There is one
//! change at a time, and a new voter starts as a learner, so the cluster never waits for a voter
//! that has to catch up.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{MemberName, Zone};

use crate::raft_types::{RaftId, RaftNode};

/// Policy for choosing voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterPolicy {
    /// Maximum number of voters. Rounded down to 1, 3 or 5.
    pub voters_max: usize,
    /// A voter that is silent for this long is replaced, in milliseconds.
    pub replace_after_ms: u64,
}

impl Default for VoterPolicy {
    fn default() -> Self {
        // Five voters tolerate two failures, for example one node in maintenance and one crash.
        Self { voters_max: 5, replace_after_ms: 60_000 }
    }
}

/// Whether a node answers, and since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// It answers since this time, in milliseconds.
    AliveSince(u64),
    /// It has not answered since this time, in milliseconds.
    SilentSince(u64),
}

/// A member that can vote: it has a Raft directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterCandidate {
    /// Its name.
    pub name: MemberName,
    /// Its failure zone.
    pub zone: Zone,
    /// Whether it answers.
    pub liveness: Liveness,
    /// True while it drains: it must not be a voter when it leaves.
    pub leaving: bool,
    /// True if it is a learner with a nearly complete log.
    pub caught_up: bool,
}

/// Input for the choice of voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterSelectionInput {
    /// Members that can vote, by their current Raft ids. The old id of a node that lost its disk is
    /// not in here.
    pub candidates: BTreeMap<RaftId, VoterCandidate>,
    /// Current voters.
    pub voters: BTreeSet<RaftId>,
    /// True if a leader failed during a change of the voters: the joint configuration needs a
    /// majority of both sets until it is completed.
    pub is_joint: bool,
    /// Current learners.
    pub learners: BTreeSet<RaftId>,
    /// Current leader. Replacing it costs an election.
    pub leader: RaftId,
    /// Current time, in milliseconds.
    pub now_ms: u64,
}

/// A change of the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Adds a learner.
    AddLearner {
        /// The new learner.
        id: RaftId,
        /// Its node.
        raft_node: RaftNode,
    },
    /// Makes a learner a voter, optionally in place of another voter.
    Promote {
        /// The new voter.
        add: RaftId,
        /// The voter that is replaced.
        instead_of: Option<RaftId>,
    },
    /// Makes two learners voters at once. Two voters alone would tolerate no more failures than
    /// one.
    PromoteTwo([RaftId; 2]),
    /// Removes a voter without a replacement.
    RemoveVoter(RaftId),
    /// Removes a learner.
    RemoveLearner(RaftId),
    /// Completes an interrupted change; these voters remain.
    LeaveJointConfig(BTreeSet<RaftId>),
}

/// Number of voters for this many nodes.
pub(crate) const fn voters_among(nodes: usize, voters_max: usize) -> usize {
    let least = if nodes < voters_max { nodes } else { voters_max };
    match least {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// Returns the next change, or `None` if nothing can be improved now.
#[must_use]
pub fn next_change(situation: &VoterSelectionInput, policy: &VoterPolicy) -> Option<VoterChange> {
    let choice = VoterSelection { situation, policy };
    let wanted = choice.wanted();
    let voters = &situation.voters;
    if situation.is_joint {
        let mut remaining: BTreeSet<RaftId> = wanted.intersection(voters).copied().collect();
        // Fill up with other current voters, fit ones first, until the wanted ones have caught up.
        let missing = wanted.len() - remaining.len();
        let mut others: Vec<RaftId> = voters.difference(&wanted).copied().collect();
        others.sort_by_key(|id| !choice.is_fit(*id));
        remaining.extend(others.into_iter().take(missing));
        return Some(VoterChange::LeaveJointConfig(remaining));
    }
    // Add a new voter as a learner; promote it once it has caught up. Promote two at once if the
    // number of voters grows by two.
    let newcomers: Vec<RaftId> = wanted.difference(voters).copied().collect();
    if let Some(add) = newcomers.first().copied() {
        if let Some(learner) = choice.useless_learner(&wanted) {
            return Some(VoterChange::RemoveLearner(learner));
        }
        let pair = match newcomers[..] {
            [one, other, ..] if wanted.len() >= voters.len() + 2 => Some([one, other]),
            _ => None,
        };
        for id in pair.unwrap_or([add; 2]) {
            let candidate = situation.candidates.get(&id)?;
            if !situation.learners.contains(&id) {
                let (name, zone) = (candidate.name.clone(), candidate.zone.clone());
                return Some(VoterChange::AddLearner { id, raft_node: RaftNode { name, zone } });
            }
            if !candidate.caught_up {
                return None;
            }
        }
        if let Some(pair) = pair {
            return Some(VoterChange::PromoteTwo(pair));
        }
        let instead_of = choice.dispensable(&wanted).filter(|_| voters.len() >= wanted.len());
        return Some(VoterChange::Promote { add, instead_of });
    }
    if let Some(voter) = choice.dispensable(&wanted) {
        return Some(VoterChange::RemoveVoter(voter));
    }
    choice.useless_learner(&wanted).map(VoterChange::RemoveLearner)
}

struct VoterSelection<'a> {
    situation: &'a VoterSelectionInput,
    policy: &'a VoterPolicy,
}

impl VoterSelection<'_> {
    /// The voters to end up with.
    fn wanted(&self) -> BTreeSet<RaftId> {
        let situation = self.situation;
        let fit: BTreeSet<RaftId> =
            situation.voters.iter().copied().filter(|id| self.is_fit(*id)).collect();
        let mut wanted = fit;
        let count = self.count();
        while wanted.len() > count {
            let Some(least) = self.least_useful(&wanted) else { break };
            wanted.remove(&least);
        }
        while wanted.len() < count {
            let Some(best) = self.best_newcomer(&wanted) else { break };
            wanted.insert(best);
        }
        self.spread(&mut wanted);
        // No replacement for these voters; they still count for the quorum.
        let missing = count.saturating_sub(wanted.len());
        let others = situation.voters.difference(&wanted).copied().take(missing);
        let others: Vec<RaftId> = others.collect();
        wanted.extend(others);
        wanted
    }

    /// Wanted number of voters.
    fn count(&self) -> usize {
        let fit = self.situation.candidates.keys().filter(|id| self.is_fit(**id)).count();
        voters_among(fit, self.policy.voters_max)
    }

    /// Whether this is a member that stays, has its disk, and is not silent for long.
    fn is_fit(&self, id: RaftId) -> bool {
        let Some(candidate) = self.situation.candidates.get(&id) else { return false };
        let is_heard = match candidate.liveness {
            Liveness::AliveSince(_) => true,
            Liveness::SilentSince(since) => {
                self.situation.now_ms.saturating_sub(since) < self.policy.replace_after_ms
            }
        };
        is_heard && !candidate.leaving
    }

    fn alive_since(&self, id: RaftId) -> Option<u64> {
        match self.situation.candidates.get(&id)?.liveness {
            Liveness::AliveSince(since) => Some(since),
            Liveness::SilentSince(_) => None,
        }
    }

    fn zone(&self, id: RaftId) -> Option<&Zone> {
        Some(&self.situation.candidates.get(&id)?.zone)
    }

    /// Number of others in the same zone.
    fn neighbours(&self, id: RaftId, among: &BTreeSet<RaftId>) -> usize {
        let zone = self.zone(id);
        among.iter().filter(|other| **other != id && self.zone(**other) == zone).count()
    }

    /// Best new voter: fewest others in its zone, then alive for longest.
    fn best_newcomer(&self, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        let ids = self.situation.candidates.iter();
        let fit = ids.filter(|(id, _)| self.is_fit(**id) && !wanted.contains(id));
        let alive = fit.filter_map(|(id, candidate)| {
            let since = self.alive_since(*id)?;
            // Prefer current learners among equals.
            let is_new = !self.situation.learners.contains(id);
            let rank = (self.neighbours(*id, wanted), is_new, since, &candidate.name);
            Some((rank, *id))
        });
        alive.min().map(|(_, id)| id)
    }

    /// First voter to drop: silent before alive, from a full zone, not the leader, the youngest.
    fn least_useful(&self, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        wanted.iter().copied().max_by_key(|id| {
            let since = self.alive_since(*id);
            let is_other = *id != self.situation.leader;
            (since.is_none(), self.neighbours(*id, wanted), is_other, since, *id)
        })
    }

    /// Swaps voters while that spreads them more evenly over zones.
    fn spread(&self, wanted: &mut BTreeSet<RaftId>) {
        loop {
            let Some(out) = wanted
                .iter()
                .copied()
                .max_by_key(|id| (self.neighbours(*id, wanted), *id != self.situation.leader, *id))
            else {
                return;
            };
            let Some(best) = self.best_newcomer(wanted) else { return };
            if self.neighbours(best, wanted) >= self.neighbours(out, wanted) {
                return;
            }
            wanted.remove(&out);
            wanted.insert(best);
        }
    }

    /// A voter that is not wanted: silent ones first, then unfit ones, the leader last. Two voters
    /// of which one is silent could never change again.
    fn dispensable(&self, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        let out = self.situation.voters.difference(wanted).copied();
        out.min_by_key(|id| {
            let is_alive = self.alive_since(*id).is_some();
            (*id == self.situation.leader, is_alive, self.is_fit(*id), *id)
        })
    }

    fn useless_learner(&self, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        self.situation.learners.difference(wanted).next().copied()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: u64 = 1_000_000;

    fn candidate(name: &str, zone: &str) -> VoterCandidate {
        VoterCandidate {
            name: name.into(),
            zone: zone.into(),
            liveness: Liveness::AliveSince(0),
            leaving: false,
            caught_up: false,
        }
    }

    /// Nodes 1, 2, … in these zones; the first ones vote.
    fn situation(zones: &[&str], voters: u64) -> VoterSelectionInput {
        let ids = 1..=zones.len() as u64;
        let candidates =
            ids.zip(zones).map(|(id, zone)| (RaftId(id), candidate(&id.to_string(), zone)));
        VoterSelectionInput {
            candidates: candidates.collect(),
            voters: (1..=voters).map(RaftId).collect(),
            is_joint: false,
            learners: BTreeSet::new(),
            leader: RaftId(1),
            now_ms: NOW,
        }
    }

    fn three() -> VoterPolicy {
        VoterPolicy { voters_max: 3, ..VoterPolicy::default() }
    }

    /// Applies changes until there is none; returns their number.
    fn settle(situation: &mut VoterSelectionInput, policy: &VoterPolicy) -> usize {
        for count in 0..100 {
            let Some(change) = next_change(situation, policy) else { return count };
            carry_out(situation, &change);
        }
        panic!("no end of changes: {situation:?}");
    }

    fn carry_out(situation: &mut VoterSelectionInput, change: &VoterChange) {
        match change {
            VoterChange::AddLearner { id, .. } => {
                assert!(!situation.voters.contains(id) && situation.learners.insert(*id));
                // It learns.
                situation.candidates.get_mut(id).unwrap().caught_up = true;
            }
            VoterChange::Promote { add, instead_of } => {
                assert!(situation.candidates[add].caught_up, "first a learner that has all");
                assert!(situation.learners.remove(add) && situation.voters.insert(*add));
                assert!(instead_of.is_none_or(|gone| situation.voters.remove(&gone)));
            }
            VoterChange::PromoteTwo(pair) => {
                for add in pair {
                    assert!(situation.candidates[add].caught_up, "first a learner that has all");
                    assert!(situation.learners.remove(add) && situation.voters.insert(*add));
                }
            }
            VoterChange::RemoveVoter(id) => assert!(situation.voters.remove(id)),
            VoterChange::RemoveLearner(id) => assert!(situation.learners.remove(id)),
            VoterChange::LeaveJointConfig(voters) => {
                assert!(situation.is_joint && voters.is_subset(&situation.voters));
                situation.voters.clone_from(voters);
                situation.is_joint = false;
            }
        }
        assert!(!situation.voters.is_empty());
    }

    fn ids(voters: &BTreeSet<RaftId>) -> Vec<u64> {
        voters.iter().map(|id| id.0).collect()
    }

    #[test]
    fn the_number_of_voters_follows_the_number_of_nodes() {
        let usual = VoterPolicy::default();
        for (nodes, policy, voters) in [
            (1, usual, 1),
            (2, usual, 1),
            (3, usual, 3),
            (4, usual, 3),
            (5, usual, 5),
            (9, usual, 5),
            (2, three(), 1),
            (5, three(), 3),
            (9, three(), 3),
        ] {
            let mut situation = situation(&vec!["z"; nodes], 1);
            settle(&mut situation, &policy);
            assert_eq!(situation.voters.len(), voters, "{nodes} nodes");
            assert!(situation.learners.is_empty());
        }
    }

    #[test]
    fn voters_are_spread_over_zones() {
        let mut apart = situation(&["x", "x", "x", "y", "z"], 1);
        settle(&mut apart, &three());
        assert_eq!(ids(&apart.voters), [1, 4, 5]);
        let mut together = situation(&["x", "x", "x", "y"], 3);
        let changes = settle(&mut together, &VoterPolicy::default());
        assert_eq!(ids(&together.voters), [1, 2, 4], "the leader stays");
        assert_eq!(changes, 2, "a learner, and the exchange");
    }

    #[test]
    fn a_silent_voter_is_replaced_after_the_timeout() {
        let mut situation = situation(&["z"; 4], 3);
        let silent = |since| Liveness::SilentSince(since);
        situation.candidates.get_mut(&RaftId(2)).unwrap().liveness = silent(NOW - 59_999);
        assert_eq!(next_change(&situation, &VoterPolicy::default()), None);
        situation.candidates.get_mut(&RaftId(2)).unwrap().liveness = silent(NOW - 60_000);
        let next = |s: &mut VoterSelectionInput| {
            let change = next_change(s, &VoterPolicy::default()).unwrap();
            carry_out(s, &change);
            change
        };
        let raft_node = RaftNode { name: "4".into(), zone: "z".into() };
        assert_eq!(next(&mut situation), VoterChange::AddLearner { id: RaftId(4), raft_node });
        let promote = VoterChange::Promote { add: RaftId(4), instead_of: Some(RaftId(2)) };
        assert_eq!(next(&mut situation), promote);
        assert_eq!(next_change(&situation, &VoterPolicy::default()), None);
    }

    #[test]
    fn a_learner_is_promoted_once_it_has_caught_up() {
        let mut situation = situation(&["z"; 3], 2);
        situation.learners.insert(RaftId(3));
        assert_eq!(next_change(&situation, &VoterPolicy::default()), None);
        situation.candidates.get_mut(&RaftId(3)).unwrap().caught_up = true;
        let promote = VoterChange::Promote { add: RaftId(3), instead_of: None };
        assert_eq!(next_change(&situation, &VoterPolicy::default()), Some(promote));
    }

    #[test]
    fn one_voter_becomes_three_and_never_two() {
        let mut situation = situation(&["z"; 3], 1);
        for expected in [1, 1, 3] {
            let change = next_change(&situation, &VoterPolicy::default()).unwrap();
            carry_out(&mut situation, &change);
            assert_eq!(situation.voters.len(), expected, "{change:?}");
        }
        assert_eq!(next_change(&situation, &VoterPolicy::default()), None);
    }

    #[test]
    fn a_node_that_lost_its_disk_replaces_its_old_voter() {
        let mut situation = situation(&["z"; 3], 3);
        let wiped = situation.candidates.remove(&RaftId(3)).unwrap();
        situation.candidates.insert(RaftId(33), wiped);
        settle(&mut situation, &VoterPolicy::default());
        assert_eq!(ids(&situation.voters), [1, 2, 33]);
    }

    #[test]
    fn a_leaving_node_hands_over_its_vote() {
        let mut situation = situation(&["z"; 4], 3);
        situation.candidates.get_mut(&RaftId(1)).unwrap().leaving = true;
        settle(&mut situation, &VoterPolicy::default());
        assert_eq!(ids(&situation.voters), [2, 3, 4]);
    }

    #[test]
    fn two_remaining_nodes_have_one_voter() {
        let mut situation = situation(&["z"; 2], 2);
        situation.voters.insert(RaftId(9));
        let first = next_change(&situation, &VoterPolicy::default());
        assert_eq!(first, Some(VoterChange::RemoveVoter(RaftId(9))), "who is gone goes first");
        settle(&mut situation, &VoterPolicy::default());
        assert_eq!(ids(&situation.voters), [1], "the leader");
    }

    #[test]
    fn a_crashed_voter_goes_before_one_that_leaves() {
        for leader in [2, 3].map(RaftId) {
            let mut situation = VoterSelectionInput { leader, ..situation(&["z"; 3], 3) };
            situation.candidates.get_mut(&RaftId(1)).unwrap().liveness =
                Liveness::SilentSince(NOW - 2_000);
            situation.candidates.get_mut(&RaftId(3)).unwrap().leaving = true;
            let first = next_change(&situation, &VoterPolicy::default());
            assert_eq!(first, Some(VoterChange::RemoveVoter(RaftId(1))), "leader {leader:?}");
            settle(&mut situation, &VoterPolicy::default());
            assert_eq!(ids(&situation.voters), [2]);
        }
    }

    #[test]
    fn an_interrupted_change_is_completed() {
        let mut begun = situation(&["z"; 4], 4);
        begun.is_joint = true;
        begun.candidates.get_mut(&RaftId(2)).unwrap().liveness = Liveness::SilentSince(0);
        let change = next_change(&begun, &VoterPolicy::default()).unwrap();
        assert_eq!(change, VoterChange::LeaveJointConfig([1, 3, 4].map(RaftId).into()));
        carry_out(&mut begun, &change);
        assert_eq!(next_change(&begun, &VoterPolicy::default()), None);
    }

    fn any_situation() -> impl Strategy<Value = VoterSelectionInput> {
        let one =
            (0_u8..3, any::<bool>(), 0..120_000_u64, prop::bool::weighted(0.1), any::<bool>());
        let nodes = prop::collection::vec(one, 1..10);
        let bits = (any::<u16>(), any::<u16>(), any::<bool>());
        (nodes, bits, 0_u64..3).prop_map(|(nodes, (votes, learns, is_joint), strangers)| {
            let mut situation = situation(&vec!["z"; nodes.len()], 0);
            for (index, (zone, alive, since, leaving, caught_up)) in nodes.into_iter().enumerate() {
                let id = RaftId(index as u64 + 1);
                let candidate = situation.candidates.get_mut(&id).unwrap();
                candidate.zone = format!("{zone}").as_str().into();
                let since = NOW - since;
                candidate.liveness =
                    if alive { Liveness::AliveSince(since) } else { Liveness::SilentSince(since) };
                (candidate.leaving, candidate.caught_up) = (leaving, caught_up);
                if votes >> index & 1 == 1 {
                    situation.voters.insert(id);
                } else if learns >> index & 1 == 1 {
                    situation.learners.insert(id);
                }
            }
            situation.voters.extend((0..strangers).map(|number| RaftId(100 + number)));
            if situation.voters.is_empty() {
                situation.voters.insert(RaftId(1));
                situation.learners.remove(&RaftId(1));
            }
            situation.is_joint = is_joint;
            situation.leader = *situation.voters.first().unwrap();
            situation
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

        /// From any start, the changes end with the right number of voters, all of them fit if
        /// enough nodes are alive. No step leaves fewer fit voters than before, or than are wanted
        /// in the end.
        #[test]
        fn changes_terminate_and_never_reduce_fault_tolerance(start in any_situation(), many in any::<bool>()) {
            let policy = if many { VoterPolicy::default() } else { three() };
            let mut now = start;
            let mut steps = 0;
            loop {
                let fit = |s: &VoterSelectionInput| {
                    let choice = VoterSelection { situation: s, policy: &policy };
                    s.voters.iter().filter(|id| choice.is_fit(**id)).count()
                };
                let count = VoterSelection { situation: &now, policy: &policy }.count();
                let before = fit(&now);
                let Some(change) = next_change(&now, &policy) else { break };
                carry_out(&mut now, &change);
                prop_assert!(fit(&now) >= before.min(count), "{:?}", change);
                steps += 1;
                prop_assert!(steps < 60, "no end: {:?}", now);
            }
            let choice = VoterSelection { situation: &now, policy: &policy };
            let alive = now.candidates.keys().filter(|id| choice.is_fit(**id) && choice.alive_since(**id).is_some());
            let alive = alive.count();
            let waits = now.learners.iter().any(|id| !now.candidates[id].caught_up);
            if alive >= choice.count() && !waits {
                prop_assert_eq!(now.voters.len(), choice.count(), "{:?}", now);
                prop_assert!(now.voters.iter().all(|id| choice.is_fit(*id)), "{:?}", now);
            }
        }
    }
}
