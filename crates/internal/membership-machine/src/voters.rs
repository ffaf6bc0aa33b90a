//! Chooses the voters: from the members, their liveness and the current voters, the next change.
//!
//! One voter for up to two nodes, three for three or four nodes, five for five or more, spread over
//! zones. Voters that are silent for long, leave, or were restarted are replaced. There is one
//! change at a time, and a new voter starts as a learner, so the cluster never waits for a voter
//! that has to catch up.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{MemberName, Zone};

use crate::raft::{RaftId, RaftNode};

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
    /// It has been answering since this time, in milliseconds.
    AliveSince(u64),
    /// It has not answered since this time, in milliseconds.
    SilentSince(u64),
}

/// A member that can vote.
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
    /// Members that can vote, by their current Raft ids. The old id of a restarted node is not in
    /// here.
    pub candidates: BTreeMap<RaftId, VoterCandidate>,
    /// Current voters.
    pub voters: BTreeSet<RaftId>,
    /// True if a leader failed during a change of the voters: the joint configuration needs a
    /// majority of both sets until it is completed.
    pub is_joint: bool,
    /// Current learners.
    pub learners: BTreeSet<RaftId>,
    /// The nodes that have not confirmed the last entry. One of them may just have crashed.
    pub lagging: BTreeSet<RaftId>,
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
pub fn next_change(input: &VoterSelectionInput, policy: &VoterPolicy) -> Option<VoterChange> {
    let selection = VoterSelection { input, policy };
    let wanted = selection.wanted();
    let voters = &input.voters;
    if input.is_joint {
        let mut remaining: BTreeSet<RaftId> = wanted.intersection(voters).copied().collect();
        // Fill up with other current voters, eligible ones first, until the wanted ones have caught
        // up.
        let missing = wanted.len() - remaining.len();
        let mut others: Vec<RaftId> = voters.difference(&wanted).copied().collect();
        others.sort_by_key(|id| !selection.is_eligible(*id));
        remaining.extend(others.into_iter().take(missing));
        return Some(VoterChange::LeaveJointConfig(remaining));
    }
    // Add a new voter as a learner; promote it once it has caught up. Promote two at once if the
    // number of voters grows by two.
    let newcomers: Vec<RaftId> = wanted.difference(voters).copied().collect();
    if let Some(add) = newcomers.first().copied() {
        if let Some(learner) = selection.unwanted_learner(&wanted) {
            return Some(VoterChange::RemoveLearner(learner));
        }
        let pair = match newcomers[..] {
            [one, other, ..] if wanted.len() >= voters.len() + 2 => Some([one, other]),
            _ => None,
        };
        for id in pair.unwrap_or([add; 2]) {
            let candidate = input.candidates.get(&id)?;
            if !input.learners.contains(&id) {
                let raft_node =
                    RaftNode { name: candidate.name.clone(), zone: candidate.zone.clone() };
                return Some(VoterChange::AddLearner { id, raft_node });
            }
            if !candidate.caught_up {
                return None;
            }
        }
        if let Some(pair) = pair {
            return Some(VoterChange::PromoteTwo(pair));
        }
        let instead_of = selection.unwanted_voter(&wanted).filter(|_| voters.len() >= wanted.len());
        return Some(VoterChange::Promote { add, instead_of });
    }
    if let Some(voter) = selection.unwanted_voter(&wanted) {
        return selection.has_quorum_without(voter).then_some(VoterChange::RemoveVoter(voter));
    }
    selection.unwanted_learner(&wanted).map(VoterChange::RemoveLearner)
}

struct VoterSelection<'a> {
    input: &'a VoterSelectionInput,
    policy: &'a VoterPolicy,
}

impl VoterSelection<'_> {
    /// The voters to end up with.
    fn wanted(&self) -> BTreeSet<RaftId> {
        let input = self.input;
        let eligible: BTreeSet<RaftId> =
            input.voters.iter().copied().filter(|id| self.is_eligible(*id)).collect();
        let mut wanted = eligible;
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
        let others = input.voters.difference(&wanted).copied().take(missing);
        let others: Vec<RaftId> = others.collect();
        wanted.extend(others);
        wanted
    }

    /// Wanted number of voters.
    fn count(&self) -> usize {
        let eligible = self.input.candidates.keys().filter(|id| self.is_eligible(**id)).count();
        voters_among(eligible, self.policy.voters_max)
    }

    /// Whether this is a member that stays, was not restarted, and is not silent for long.
    fn is_eligible(&self, id: RaftId) -> bool {
        let Some(candidate) = self.input.candidates.get(&id) else { return false };
        let is_responsive = match candidate.liveness {
            Liveness::AliveSince(_) => true,
            Liveness::SilentSince(since) => {
                self.input.now_ms.saturating_sub(since) < self.policy.replace_after_ms
            }
        };
        is_responsive && !candidate.leaving
    }

    fn alive_since(&self, id: RaftId) -> Option<u64> {
        match self.input.candidates.get(&id)?.liveness {
            Liveness::AliveSince(since) => Some(since),
            Liveness::SilentSince(_) => None,
        }
    }

    fn zone(&self, id: RaftId) -> Option<&Zone> {
        Some(&self.input.candidates.get(&id)?.zone)
    }

    /// Number of others in the same zone.
    fn same_zone_count(&self, id: RaftId, among: &BTreeSet<RaftId>) -> usize {
        let zone = self.zone(id);
        among.iter().filter(|other| **other != id && self.zone(**other) == zone).count()
    }

    /// Best new voter: fewest others in its zone, then alive for longest.
    fn best_newcomer(&self, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        let ids = self.input.candidates.iter();
        let eligible = ids.filter(|(id, _)| self.is_eligible(**id) && !wanted.contains(id));
        let alive = eligible.filter_map(|(id, candidate)| {
            let since = self.alive_since(*id)?;
            // Prefer current learners among equals.
            let is_new = !self.input.learners.contains(id);
            let rank = (self.same_zone_count(*id, wanted), is_new, since, &candidate.name);
            Some((rank, *id))
        });
        alive.min().map(|(_, id)| id)
    }

    /// First voter to drop: silent before alive, from a full zone, not the leader, the youngest.
    fn least_useful(&self, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        wanted.iter().copied().max_by_key(|id| {
            let since = self.alive_since(*id);
            let is_other = *id != self.input.leader;
            (since.is_none(), self.same_zone_count(*id, wanted), is_other, since, *id)
        })
    }

    /// Swaps voters while that spreads them more evenly over zones.
    fn spread(&self, wanted: &mut BTreeSet<RaftId>) {
        loop {
            let Some(out) = wanted.iter().copied().max_by_key(|id| {
                (self.same_zone_count(*id, wanted), *id != self.input.leader, *id)
            }) else {
                return;
            };
            let Some(best) = self.best_newcomer(wanted) else { return };
            if self.same_zone_count(best, wanted) >= self.same_zone_count(out, wanted) {
                return;
            }
            wanted.remove(&out);
            wanted.insert(best);
        }
    }

    /// True if most of the other voters have confirmed the last entry. A crash shows there seconds
    /// before its node counts as silent.
    fn has_quorum_without(&self, voter: RaftId) -> bool {
        let VoterSelectionInput { voters, lagging, .. } = self.input;
        let confirming = voters.difference(lagging).filter(|id| **id != voter).count();
        2 * confirming > voters.len() - 1
    }

    /// A voter that is not wanted: silent ones first, then lagging and ineligible ones, the leader
    /// last. A group of two voters has no quorum if one is silent.
    fn unwanted_voter(&self, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        let out = self.input.voters.difference(wanted).copied();
        out.min_by_key(|id| {
            let is_alive = self.alive_since(*id).is_some();
            let is_current = !self.input.lagging.contains(id);
            (*id == self.input.leader, is_alive, is_current, self.is_eligible(*id), *id)
        })
    }

    fn unwanted_learner(&self, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        self.input.learners.difference(wanted).next().copied()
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
    fn input(zones: &[&str], voters: u64) -> VoterSelectionInput {
        let ids = 1..=zones.len() as u64;
        let candidates =
            ids.zip(zones).map(|(id, zone)| (RaftId(id), candidate(&id.to_string(), zone)));
        VoterSelectionInput {
            candidates: candidates.collect(),
            voters: (1..=voters).map(RaftId).collect(),
            is_joint: false,
            learners: BTreeSet::new(),
            lagging: BTreeSet::new(),
            leader: RaftId(1),
            now_ms: NOW,
        }
    }

    fn three() -> VoterPolicy {
        VoterPolicy { voters_max: 3, ..VoterPolicy::default() }
    }

    /// Applies changes until there is none; returns their number.
    fn settle(input: &mut VoterSelectionInput, policy: &VoterPolicy) -> usize {
        for count in 0..100 {
            let Some(change) = next_change(input, policy) else { return count };
            apply(input, &change);
        }
        panic!("the changes do not terminate: {input:?}");
    }

    fn apply(input: &mut VoterSelectionInput, change: &VoterChange) {
        match change {
            VoterChange::AddLearner { id, .. } => {
                assert!(!input.voters.contains(id) && input.learners.insert(*id));
                // The learner catches up at once.
                input.candidates.get_mut(id).unwrap().caught_up = true;
            }
            VoterChange::Promote { add, instead_of } => {
                assert!(input.candidates[add].caught_up, "promoted before catching up");
                assert!(input.learners.remove(add) && input.voters.insert(*add));
                assert!(instead_of.is_none_or(|gone| input.voters.remove(&gone)));
            }
            VoterChange::PromoteTwo(pair) => {
                for add in pair {
                    assert!(input.candidates[add].caught_up, "promoted before catching up");
                    assert!(input.learners.remove(add) && input.voters.insert(*add));
                }
            }
            VoterChange::RemoveVoter(id) => assert!(input.voters.remove(id)),
            VoterChange::RemoveLearner(id) => assert!(input.learners.remove(id)),
            VoterChange::LeaveJointConfig(voters) => {
                assert!(input.is_joint && voters.is_subset(&input.voters));
                input.voters.clone_from(voters);
                input.is_joint = false;
            }
        }
        assert!(!input.voters.is_empty());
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
            let mut input = input(&vec!["z"; nodes], 1);
            settle(&mut input, &policy);
            assert_eq!(input.voters.len(), voters, "{nodes} nodes");
            assert!(input.learners.is_empty());
        }
    }

    #[test]
    fn voters_are_spread_over_zones() {
        let mut apart = input(&["x", "x", "x", "y", "z"], 1);
        settle(&mut apart, &three());
        assert_eq!(ids(&apart.voters), [1, 4, 5]);
        let mut together = input(&["x", "x", "x", "y"], 3);
        let changes = settle(&mut together, &VoterPolicy::default());
        assert_eq!(ids(&together.voters), [1, 2, 4], "the leader stays");
        assert_eq!(changes, 2, "add a learner, then promote it");
    }

    #[test]
    fn a_silent_voter_is_replaced_after_the_timeout() {
        let mut input = input(&["z"; 4], 3);
        let silent = |since| Liveness::SilentSince(since);
        input.candidates.get_mut(&RaftId(2)).unwrap().liveness = silent(NOW - 59_999);
        assert_eq!(next_change(&input, &VoterPolicy::default()), None);
        input.candidates.get_mut(&RaftId(2)).unwrap().liveness = silent(NOW - 60_000);
        let next = |s: &mut VoterSelectionInput| {
            let change = next_change(s, &VoterPolicy::default()).unwrap();
            apply(s, &change);
            change
        };
        let raft_node = RaftNode { name: "4".into(), zone: "z".into() };
        assert_eq!(next(&mut input), VoterChange::AddLearner { id: RaftId(4), raft_node });
        let promote = VoterChange::Promote { add: RaftId(4), instead_of: Some(RaftId(2)) };
        assert_eq!(next(&mut input), promote);
        assert_eq!(next_change(&input, &VoterPolicy::default()), None);
    }

    #[test]
    fn a_voter_that_leaves_just_after_the_crash_of_another_takes_no_quorum_along() {
        let mut input = input(&["z"; 3], 3);
        input.lagging.insert(RaftId(2));
        input.candidates.get_mut(&RaftId(3)).unwrap().leaving = true;
        assert_eq!(next_change(&input, &three()), Some(VoterChange::RemoveVoter(RaftId(2))));

        input.candidates.get_mut(&RaftId(1)).unwrap().leaving = true;
        assert_eq!(next_change(&input, &three()), None, "only the crashed voter would stay");
        input.lagging.clear();
        assert_eq!(next_change(&input, &three()), Some(VoterChange::RemoveVoter(RaftId(3))));
    }

    #[test]
    fn a_learner_is_promoted_once_it_has_caught_up() {
        let mut input = input(&["z"; 3], 2);
        input.learners.insert(RaftId(3));
        assert_eq!(next_change(&input, &VoterPolicy::default()), None);
        input.candidates.get_mut(&RaftId(3)).unwrap().caught_up = true;
        let promote = VoterChange::Promote { add: RaftId(3), instead_of: None };
        assert_eq!(next_change(&input, &VoterPolicy::default()), Some(promote));
    }

    #[test]
    fn one_voter_becomes_three_and_never_two() {
        let mut input = input(&["z"; 3], 1);
        for expected in [1, 1, 3] {
            let change = next_change(&input, &VoterPolicy::default()).unwrap();
            apply(&mut input, &change);
            assert_eq!(input.voters.len(), expected, "{change:?}");
        }
        assert_eq!(next_change(&input, &VoterPolicy::default()), None);
    }

    #[test]
    fn a_node_that_lost_its_disk_replaces_its_old_voter() {
        let mut input = input(&["z"; 3], 3);
        let wiped = input.candidates.remove(&RaftId(3)).unwrap();
        input.candidates.insert(RaftId(33), wiped);
        settle(&mut input, &VoterPolicy::default());
        assert_eq!(ids(&input.voters), [1, 2, 33]);
    }

    #[test]
    fn a_leaving_node_hands_over_its_vote() {
        let mut input = input(&["z"; 4], 3);
        input.candidates.get_mut(&RaftId(1)).unwrap().leaving = true;
        settle(&mut input, &VoterPolicy::default());
        assert_eq!(ids(&input.voters), [2, 3, 4]);
    }

    #[test]
    fn two_remaining_nodes_have_one_voter() {
        let mut input = input(&["z"; 2], 2);
        input.voters.insert(RaftId(9));
        let first = next_change(&input, &VoterPolicy::default());
        assert_eq!(first, Some(VoterChange::RemoveVoter(RaftId(9))), "non-members go first");
        settle(&mut input, &VoterPolicy::default());
        assert_eq!(ids(&input.voters), [1], "the leader stays");
    }

    #[test]
    fn a_crashed_voter_is_removed_before_a_leaving_one() {
        for leader in [2, 3].map(RaftId) {
            let mut input = VoterSelectionInput { leader, ..input(&["z"; 3], 3) };
            input.candidates.get_mut(&RaftId(1)).unwrap().liveness =
                Liveness::SilentSince(NOW - 2_000);
            input.candidates.get_mut(&RaftId(3)).unwrap().leaving = true;
            let first = next_change(&input, &VoterPolicy::default());
            assert_eq!(first, Some(VoterChange::RemoveVoter(RaftId(1))), "leader {leader:?}");
            settle(&mut input, &VoterPolicy::default());
            assert_eq!(ids(&input.voters), [2]);
        }
    }

    #[test]
    fn an_interrupted_change_is_completed() {
        let mut interrupted = input(&["z"; 4], 4);
        interrupted.is_joint = true;
        interrupted.candidates.get_mut(&RaftId(2)).unwrap().liveness = Liveness::SilentSince(0);
        let change = next_change(&interrupted, &VoterPolicy::default()).unwrap();
        assert_eq!(change, VoterChange::LeaveJointConfig([1, 3, 4].map(RaftId).into()));
        apply(&mut interrupted, &change);
        assert_eq!(next_change(&interrupted, &VoterPolicy::default()), None);
    }

    fn any_input() -> impl Strategy<Value = VoterSelectionInput> {
        let one =
            (0_u8..3, any::<bool>(), 0..120_000_u64, prop::bool::weighted(0.1), any::<bool>());
        let nodes = prop::collection::vec(one, 1..10);
        let bits = (any::<u16>(), any::<u16>(), any::<bool>());
        (nodes, bits, 0_u64..3).prop_map(|(nodes, (votes, learns, is_joint), non_members)| {
            let mut input = input(&vec!["z"; nodes.len()], 0);
            for (index, (zone, alive, since, leaving, caught_up)) in nodes.into_iter().enumerate() {
                let id = RaftId(index as u64 + 1);
                let candidate = input.candidates.get_mut(&id).unwrap();
                candidate.zone = format!("{zone}").as_str().into();
                let since = NOW - since;
                candidate.liveness =
                    if alive { Liveness::AliveSince(since) } else { Liveness::SilentSince(since) };
                (candidate.leaving, candidate.caught_up) = (leaving, caught_up);
                if votes >> index & 1 == 1 {
                    input.voters.insert(id);
                } else if learns >> index & 1 == 1 {
                    input.learners.insert(id);
                }
            }
            input.voters.extend((0..non_members).map(|number| RaftId(100 + number)));
            if input.voters.is_empty() {
                input.voters.insert(RaftId(1));
                input.learners.remove(&RaftId(1));
            }
            input.is_joint = is_joint;
            input.leader = *input.voters.first().unwrap();
            input
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

        /// From any start, the changes end with the right number of voters, all of them eligible if
        /// enough nodes are alive. No step leaves fewer eligible voters than before, or than are
        /// wanted in the end.
        #[test]
        fn changes_terminate_and_never_reduce_fault_tolerance(
            start in any_input(),
            many in any::<bool>(),
        ) {
            let policy = if many { VoterPolicy::default() } else { three() };
            let mut now = start;
            let mut steps = 0;
            loop {
                let eligible = |s: &VoterSelectionInput| {
                    let selection = VoterSelection { input: s, policy: &policy };
                    s.voters.iter().filter(|id| selection.is_eligible(**id)).count()
                };
                let count = VoterSelection { input: &now, policy: &policy }.count();
                let before = eligible(&now);
                let Some(change) = next_change(&now, &policy) else { break };
                apply(&mut now, &change);
                prop_assert!(eligible(&now) >= before.min(count), "{:?}", change);
                steps += 1;
                prop_assert!(steps < 60, "the changes do not terminate: {:?}", now);
            }
            let selection = VoterSelection { input: &now, policy: &policy };
            let eligible = now.candidates.keys().filter(|id| selection.is_eligible(**id));
            let alive = eligible.filter(|id| selection.alive_since(**id).is_some()).count();
            let waits = now.learners.iter().any(|id| !now.candidates[id].caught_up);
            if alive >= selection.count() && !waits {
                prop_assert_eq!(now.voters.len(), selection.count(), "{:?}", now);
                prop_assert!(now.voters.iter().all(|id| selection.is_eligible(*id)), "{:?}", now);
            }
        }
    }
}
