//! Knows the addresses of the other nodes from the views. Decides which nodes to connect with, and
//! where to search for another cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use protocol::{MemberName, View};

use crate::knowledge::Knowledge;
use crate::raft::{RaftId, RaftNode};

/// Addresses of lost members that a node keeps. One that answers is enough for a merge.
const LOST_MAX: usize = 16;

/// What to search besides the seeds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Addresses of members that were removed. They may run another cluster.
    pub absent: BTreeSet<String>,
    /// The same for members that nobody expects back. They are asked in turn.
    pub lost: Vec<String>,
    /// The nodes that need not be asked: this one, and those that it is connected with.
    pub known: BTreeSet<MemberName>,
    /// True if this node is a member. It then resolves names less often.
    pub is_member: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Discovery {
    /// Members, and voters that are no longer members.
    members: BTreeMap<MemberName, String>,
    /// Removed members that may return.
    absent: BTreeMap<MemberName, String>,
    /// Of members that are gone without leaving, the latest first. They may be a cluster by now,
    /// however long ago that was.
    lost: VecDeque<String>,
    /// Of the members that are not leaving.
    staying: BTreeSet<String>,
    /// The last result of [`poll_peers`](Self::poll_peers).
    dialled: BTreeMap<MemberName, String>,
}

impl Discovery {
    pub(crate) fn handle_view(&mut self, view: &View, voters: &BTreeMap<RaftId, RaftNode>) {
        self.absent.extend(self.members.clone());
        self.absent.retain(|name, _| view.absent.iter().any(|it| it.name == *name));
        self.members.retain(|name, _| voters.values().any(|it| it.name == *name));
        self.members.extend(addresses_in(view));

        let staying = view.members.iter().filter(|member| !member.leaving);
        let staying = staying.map(|member| member.address.to_string()).collect();
        for address in std::mem::replace(&mut self.staying, staying) {
            self.lost.push_front(address);
        }
        self.lost.retain(|lost| view.members.iter().all(|member| member.address != *lost));
        self.lost.truncate(LOST_MAX);
    }

    /// The nodes to connect with, if they have changed: the members of this cluster and of the
    /// others in sight, and every node that the search has found.
    // Rule keep-searching (G7).
    pub(crate) fn poll_peers(&mut self, known: &Knowledge) -> Option<BTreeMap<MemberName, String>> {
        let is_connected = |name: &MemberName| known.observed.connections.contains_key(name);
        // To drop a peer from the list ends its connection, and it may be about to join.
        let mut peers = self.dialled.clone();
        peers.retain(|name, _| is_connected(name));
        peers.extend(known.cluster.other_views().flat_map(addresses_in));
        peers.extend(self.members.clone());
        // A member that does not answer at its address may have restarted at another one.
        let found = known.seeds.nodes().filter(|(name, _)| !is_connected(name));
        peers.extend(found.map(|(name, address)| (name.clone(), address.to_string())));
        if peers == self.dialled {
            return None;
        }
        self.dialled.clone_from(&peers);
        Some(peers)
    }

    pub(crate) fn wanted(&self, known: &Knowledge) -> Wanted {
        Wanted {
            absent: self.absent.values().cloned().collect(),
            lost: self.lost.iter().cloned().collect(),
            known: known.observed.connections.keys().chain([&known.local.name]).cloned().collect(),
            is_member: known.is_member(),
        }
    }
}

fn addresses_in(view: &View) -> impl Iterator<Item = (MemberName, String)> {
    let members = view.members.iter().filter(|member| !member.address.is_empty());
    members.map(|member| (member.name.clone(), member.address.to_string()))
}

#[cfg(test)]
mod tests {
    use protocol::{AbsentMember, Copies, Member};
    use session::Incarnation;

    use super::*;
    use crate::seeds::joined;

    /// Tests rule keep-searching (G7).
    #[test]
    fn voters_and_absent_members_keep_their_addresses() {
        let view = |names: &[&str]| {
            let member = |name: &&str| Member {
                address: format!("{name}:1").into(),
                ..Member::without_process((*name).into())
            };
            View { members: names.iter().map(member).collect(), ..View::fixed([], Copies::All) }
        };
        let mut addresses = Discovery::default();
        addresses.handle_view(&view(&["a", "b", "c", "d"]), &BTreeMap::new());
        let absent = vec![AbsentMember { name: "c".into(), incarnation: Incarnation(3), start: 3 }];
        let voter = RaftNode { name: "b".into(), zone: "".into() };
        addresses.handle_view(&View { absent, ..view(&["a"]) }, &[(RaftId(1), voter)].into());
        assert_eq!(joined(addresses.members.values()), "a:1, b:1");
        assert_eq!(joined(addresses.absent.values()), "c:1");
        addresses.handle_view(&view(&["a"]), &BTreeMap::new());
        assert_eq!((addresses.members.len(), addresses.absent.len()), (1, 0));
        assert_eq!(joined(&addresses.lost), "d:1, c:1, b:1");

        let mut leaving = view(&["a", "b"]);
        leaving.members[1].leaving = true;
        addresses.handle_view(&leaving, &BTreeMap::new());
        addresses.handle_view(&view(&["a"]), &BTreeMap::new());
        assert_eq!(joined(&addresses.lost), "d:1, c:1");
        for number in 0..2 * LOST_MAX {
            addresses.handle_view(&view(&[&format!("n{number}")]), &BTreeMap::new());
        }
        assert_eq!(addresses.lost.len(), LOST_MAX);
    }
}
