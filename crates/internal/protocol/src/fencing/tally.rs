//! Counts which members of a list are on the side of this node.

use std::collections::{BTreeMap, BTreeSet};

use session::Incarnation;
use smol_str::SmolStr;

use crate::member_list::{ListedMember, MemberList, PeerNeed};
use crate::membership::MemberName;

/// The weight of a member. That of the first one is higher by one, which breaks a tie and no more.
const WEIGHT: usize = 2;

/// The processes that may count for a list, and the members that do not run.
pub(super) struct Tally<'a> {
    /// This process comes first.
    pub(super) processes: Vec<Process<'a>>,
    pub(super) ended: BTreeSet<&'a MemberName>,
}

/// This process, another member of its view, or a connected process that has yet to join.
pub(super) struct Process<'a> {
    pub(super) name: &'a MemberName,
    pub(super) address: &'a SmolStr,
    /// `None` unless the shards of this node hear it.
    pub(super) peer: Option<Incarnation>,
    pub(super) is_reached: bool,
    /// The settled list that it has reported. It does not count for an earlier one.
    pub(super) settled: Option<&'a MemberList>,
}

/// How a side stands with one list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Count {
    /// The listed members that the side has.
    pub(super) reached: usize,
    /// The listed members that may run.
    pub(super) counted: usize,
    pub(super) has_quorum: bool,
}

// Rule serve-with-quorum (G14).
impl<'a> Tally<'a> {
    /// The process that counts as this member: by its name, or else by its address.
    pub(super) fn process_of(
        &self,
        list: &MemberList,
        member: &ListedMember,
    ) -> Option<&Process<'a>> {
        let is_successor = |process: &&Process<'_>| {
            !member.address.is_empty()
                && *process.address == member.address
                && !list.contains(process.name)
        };
        let candidates = || self.processes.iter();
        let named = || candidates().filter(|process| *process.name == member.name);
        let reached = named().chain(candidates().filter(is_successor)).find(|it| it.is_reached);
        reached.or_else(|| named().next()).filter(|it| it.settled.is_none_or(|own| own <= list))
    }

    /// The members of the list that may run beyond a cut.
    pub(super) fn silent<'l>(&self, list: &'l MemberList) -> Vec<&'l ListedMember> {
        let is_silent = |member: &&ListedMember| {
            !self.ended.contains(&member.name)
                && !self.process_of(list, member).is_some_and(|process| process.is_reached)
        };
        list.members.iter().filter(is_silent).collect()
    }

    /// Counts the reached processes for which `agrees` is true.
    pub(super) fn count(&self, list: &MemberList, agrees: impl Fn(&Process<'_>) -> bool) -> Count {
        let mut count = Count::default();
        let votes = self.votes(list);
        let mut weight = 0;
        for (process, of_member) in &votes {
            count.counted += 1;
            if process.is_some_and(|process| process.is_reached && agrees(process)) {
                count.reached += 1;
                weight += of_member;
            }
        }
        count.has_quorum = weight >= quorum_weight(votes.len());
        count
    }

    pub(super) fn has_quorum(&self, list: &MemberList) -> bool {
        self.count(list, |_| true).has_quorum
    }

    /// Adds the peers that the shards must hear for a quorum of this list.
    pub(super) fn add_need(&self, list: &MemberList, need: &mut PeerNeed) {
        let votes = self.votes(list);
        let mut missing = quorum_weight(votes.len());
        let mut weights = BTreeMap::new();
        for (process, weight) in votes {
            match process {
                Some(Process { peer: Some(peer), .. }) => _ = weights.insert(*peer, weight),
                Some(Process { is_reached: true, .. }) => missing = missing.saturating_sub(weight),
                Some(_) | None => {}
            }
        }
        need.add(weights.into_iter().collect(), missing);
    }

    /// The members that count, each with its process and its weight.
    fn votes(&self, list: &MemberList) -> Vec<(Option<&Process<'a>>, usize)> {
        let mut votes = Vec::new();
        for member in &list.members {
            let process = self.process_of(list, member);
            if process.is_some_and(|it| it.is_reached) || !self.ended.contains(&member.name) {
                votes.push((process, WEIGHT + usize::from(votes.is_empty())));
            }
        }
        votes
    }
}

/// More than half of the weight of this many members. If no member counts, any side has a quorum.
const fn quorum_weight(members: usize) -> usize {
    if members == 0 { 0 } else { members * WEIGHT / 2 + 1 }
}
