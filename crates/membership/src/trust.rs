//! Decides from which nodes a node accepts a cluster snapshot. Pure. Decision 027.
//!
//! Snapshots are not signed, and a node cannot undo one. So a node trusts as few senders as
//! possible, but enough that it always learns the latest snapshot.

use std::collections::BTreeMap;

use protocol::{MemberName, View};

use crate::message::ClusterSnapshot;
use crate::raft_types::{RaftGroup, RaftId, RaftNode};

/// The voters that one entry of a Raft log sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterConfig {
    /// The Raft group of the log.
    pub group: RaftGroup,
    /// Index of the entry.
    pub index: u64,
    /// The voters; during a change, both the old and the new ones.
    pub voters: BTreeMap<RaftId, RaftNode>,
}

/// What a reachable node reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReachableNode {
    /// The id of its Raft directory.
    pub raft_id: Option<RaftId>,
    /// The Raft group of its latest snapshot.
    pub group: Option<RaftGroup>,
    /// True if it is the leader of that group.
    pub leads: bool,
}

/// The facts by which a node accepts or refuses a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotTrust<'a> {
    /// The name of this node.
    pub local: MemberName,
    /// Its latest snapshot.
    pub known: Option<&'a ClusterSnapshot>,
    /// The latest voters in its Raft log. They may be newer than the snapshot.
    pub logged: Option<VoterConfig>,
    /// The nodes that it reaches, including itself.
    pub reachable: BTreeMap<MemberName, ReachableNode>,
    /// True if [`is_cut_off`](Self::is_cut_off) has held for longer than a start, a pause or an
    /// overload lasts. An attacker can cause those, or wait for them.
    pub is_cut_off_for_long: bool,
}

impl SnapshotTrust<'_> {
    /// True if this node accepts a snapshot of the group `offered` from `sender`.
    // Rule voters-decide (V14).
    #[must_use]
    pub fn accepts(&self, sender: &MemberName, offered: RaftGroup) -> bool {
        let Some((group, voters)) = self.latest_voters() else { return true };
        if self.is_cut_off_for_long && self.is_cut_off() {
            // All voters may have been replaced, or an operator may have recovered the cluster.
            return !self.is_sole_voter(voters)
                || offered.generation > group.generation && self.is_or_was_member(sender);
        }
        // A change of the voters needs a quorum of the old ones, so one of these knows of it.
        let is_voter = voters.values().any(|voter| voter.name == *sender);
        if voters.values().any(|voter| self.leads(&voter.name, group)) {
            return is_voter && self.leads(sender, group) && offered == group;
        }
        is_voter
    }

    /// True if the voters that this node knows cannot tell it the latest snapshot.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        let Some((group, voters)) = self.latest_voters() else { return true };
        if self.is_sole_voter(voters) {
            // It always leads, and no other voter can tell it of a recovery.
            return !self.reaches_member_of_own_generation();
        }
        !voters.values().any(|voter| self.leads(&voter.name, group)) && !self.reaches_quorum(voters)
    }

    fn latest_voters(&self) -> Option<(RaftGroup, &BTreeMap<RaftId, RaftNode>)> {
        let logged = self.logged.iter().map(|it| (it.group, it.index, &it.voters));
        let known = self.known.map(|it| (it.group, it.voters_index, &it.voters));
        let latest = logged.chain(known).max_by_key(|(group, index, _)| (group.generation, *index));
        latest.map(|(group, _, voters)| (group, voters))
    }

    fn leads(&self, name: &MemberName, group: RaftGroup) -> bool {
        self.reachable.get(name).is_some_and(|node| node.leads && node.group == Some(group))
    }

    fn is_sole_voter(&self, voters: &BTreeMap<RaftId, RaftNode>) -> bool {
        voters.values().all(|voter| voter.name == self.local) && self.reaches_quorum(voters)
    }

    /// Counts Raft ids and not names: a node that lost its disk is no longer the same voter.
    fn reaches_quorum(&self, voters: &BTreeMap<RaftId, RaftNode>) -> bool {
        let reachable = voters.iter().filter(|(id, voter)| {
            self.reachable.get(&voter.name).is_some_and(|node| node.raft_id == Some(**id))
        });
        2 * reachable.count() > voters.len()
    }

    fn reaches_member_of_own_generation(&self) -> bool {
        let Some(known) = self.known else { return false };
        let is_later = |group: RaftGroup| group.generation > known.group.generation;
        let others = known.view.members.iter().filter(|member| member.name != self.local);
        let mut reachable = others.filter_map(|member| self.reachable.get(&member.name));
        reachable.any(|node| !node.group.is_some_and(is_later))
    }

    fn is_or_was_member(&self, name: &MemberName) -> bool {
        let Some(View { members, absent, .. }) = self.known.map(|known| &known.view) else {
            return false;
        };
        members.iter().any(|it| it.name == *name) || absent.iter().any(|it| it.name == *name)
    }
}

/// Tests rule voters-decide (V14). Each letter is a node: a is the local one, r is a removed
/// member, and x is unknown.
#[cfg(test)]
mod tests {
    use protocol::{AbsentMember, Copies};
    use session::Incarnation;

    use super::*;

    const GROUP: RaftGroup = RaftGroup { generation: 1, founder: RaftId(7) };
    const RECOVERED: RaftGroup = RaftGroup { generation: 2, founder: RaftId(1) };
    const ALL_PEERS: &str = "bcdrx";

    fn name(node: char) -> MemberName {
        node.to_string().as_str().into()
    }

    fn config(voters: &str, index: u64) -> VoterConfig {
        let voter = |it: char| (RaftId(it.into()), RaftNode { name: name(it), zone: "".into() });
        VoterConfig { group: GROUP, index, voters: voters.chars().map(voter).collect() }
    }

    fn snapshot(members: &str, voters: &str) -> ClusterSnapshot {
        let absent = vec![AbsentMember { name: name('r'), incarnation: Incarnation(1), start: 1 }];
        let view = View { absent, ..View::fixed(members.chars().map(name), Copies::All) };
        ClusterSnapshot { group: GROUP, view, voters: config(voters, 5).voters, voters_index: 5 }
    }

    fn reaching<'a>(nodes: &str, known: &'a ClusterSnapshot) -> SnapshotTrust<'a> {
        let node = |it: char| {
            let raft_id = Some(RaftId(it.into()));
            (name(it), ReachableNode { raft_id, group: Some(GROUP), leads: false })
        };
        SnapshotTrust {
            local: name('a'),
            known: Some(known),
            logged: None,
            reachable: nodes.chars().map(node).collect(),
            is_cut_off_for_long: true,
        }
    }

    impl SnapshotTrust<'_> {
        fn node(&mut self, node: char) -> &mut ReachableNode {
            self.reachable.get_mut(&name(node)).unwrap()
        }

        /// The trusted senders of the same generation, and of a later one.
        fn senders(&self) -> [String; 2] {
            [GROUP, RECOVERED].map(|group| {
                ALL_PEERS.chars().filter(|sender| self.accepts(&name(*sender), group)).collect()
            })
        }
    }

    #[test]
    fn a_node_accepts_fewer_senders_the_more_voters_it_reaches() {
        let known = snapshot("abcd", "abc");
        assert_eq!(reaching("adrx", &known).senders(), [ALL_PEERS; 2]);
        let mut trust = reaching("abdrx", &known);
        assert_eq!(trust.senders(), ["bc"; 2]);
        trust.node('b').leads = true;
        assert_eq!(trust.senders(), ["b", ""]);
    }

    #[test]
    fn a_node_that_has_just_lost_its_voters_still_accepts_only_them() {
        let known = snapshot("abcd", "abc");
        let trust = SnapshotTrust { is_cut_off_for_long: false, ..reaching("adrx", &known) };
        assert!(trust.is_cut_off());
        assert_eq!(trust.senders(), ["bc"; 2]);
    }

    #[test]
    fn only_a_voter_of_the_same_group_counts_as_the_leader() {
        let known = snapshot("abcd", "abc");
        let mut trust = reaching("abcd", &known);
        trust.node('d').leads = true;
        *trust.node('b') = ReachableNode { raft_id: None, group: Some(RECOVERED), leads: true };
        assert_eq!(trust.senders(), ["bc"; 2]);
        trust.node('a').leads = true;
        assert_eq!(trust.senders(), [""; 2]);
    }

    #[test]
    fn voters_that_lost_their_disks_do_not_prevent_a_recovery() {
        let known = snapshot("abcd", "abc");
        let mut trust = reaching("abcd", &known);
        trust.node('b').raft_id = Some(RaftId(1));
        trust.node('c').raft_id = None;
        assert!(trust.accepts(&name('d'), RECOVERED));
    }

    #[test]
    fn a_restarted_voter_waits_for_the_voters_in_its_log() {
        let unused = snapshot("", "");
        let mut trust =
            SnapshotTrust { known: None, is_cut_off_for_long: false, ..reaching("ax", &unused) };
        assert_eq!(trust.senders(), [ALL_PEERS; 2], "a new node knows no voters");
        trust.logged = Some(config("abc", 5));
        assert_eq!(trust.senders(), ["bc"; 2]);
        trust.is_cut_off_for_long = true;
        assert_eq!(trust.senders(), [ALL_PEERS; 2]);
    }

    /// The leader may crash before it reports that a change of the voters is committed. Then only
    /// new voters may have the snapshot that a lagging voter needs to take part in an election.
    #[test]
    fn newer_voters_in_the_log_replace_those_of_the_snapshot() {
        let known = snapshot("abcde", "abc");
        let mut trust = reaching("abd", &known);
        trust.logged = Some(config("abcde", 6));
        assert_eq!(trust.senders(), ["bcd"; 2]);
        trust.logged = Some(config("abr", 4));
        assert_eq!(trust.senders(), ["bc"; 2]);
    }

    #[test]
    fn a_sole_voter_accepts_a_recovery_once_no_member_is_left_in_its_generation() {
        let known = snapshot("abc", "a");
        let mut trust = reaching("abrx", &known);
        trust.node('a').leads = true;
        trust.node('r').group = Some(RECOVERED);
        assert_eq!(trust.senders(), [""; 2]);
        trust.node('b').group = Some(RECOVERED);
        assert_eq!(trust.senders(), ["", "bcr"]);
        trust.is_cut_off_for_long = false;
        assert_eq!(trust.senders(), [""; 2], "c may be about to connect");
    }
}
