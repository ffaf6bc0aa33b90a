//! Member lists of the largest generation that a node accepts. A valid certificate is full trust, so
//! nodes may follow them. None may outlive the revocation of that certificate.

use std::collections::BTreeMap;

use membership_machine::{ClusterSnapshot, MembershipMessage, RaftGroup, RaftNode};
use protocol::limits::index_max;
use protocol::{Member, MemberName, View};
use serde_json::Value;
use session::Incarnation;

use super::attack::now;
use super::membership_messages::{FORGED_VOTER, announce, frame};
use crate::cluster::{Cluster, Nodes as _};

/// A member without a certificate or a process.
const GHOST: &str = "ghost";

/// How a forged list differs from the real one. In each, the attacker is the only voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForgedList {
    /// It has a member that does not exist.
    WithGhost,
    /// It has other processes under the names of the members, so that no node is a member.
    OtherProcesses,
    /// It says that all members are leaving.
    AllLeaving,
    /// It demands a wire version that no node speaks.
    UnknownVersion,
    /// It has no members. Nodes do not follow it, because their own cluster is larger.
    Empty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forgery {
    list: ForgedList,
    generation: u64,
}

impl Forgery {
    pub fn of_largest_generation(list: ForgedList) -> Self {
        Self { list, generation: index_max(now()) }
    }

    /// Whether the status of a node shows the forged Raft group.
    pub fn is_followed(&self, status: &Value) -> bool {
        let prefix = format!("{}.", self.generation);
        status["group"].as_str().is_some_and(|group| group.starts_with(&prefix))
    }

    /// Whether exactly the running nodes are one healthy cluster above the forged generation, and
    /// only they vote.
    pub fn is_overcome(&self, cluster: &Cluster) -> bool {
        let is_above = |status: &Value| status["generation"].as_u64() > Some(self.generation);
        cluster.is_one_cluster() && cluster.all(is_above)
    }

    /// The next message of the attacker `name`. It first requests the real snapshot.
    pub(super) fn message(
        &self,
        name: &MemberName,
        known: Option<&ClusterSnapshot>,
        number: u64,
    ) -> Vec<u8> {
        match known {
            Some(known) => announce(self.snapshot(name, &known.view), number),
            None => frame(&MembershipMessage::SnapshotRequest),
        }
    }

    fn snapshot(&self, name: &MemberName, real: &View) -> ClusterSnapshot {
        let generation = self.generation;
        let mut view = View { generation, epoch: generation, ..real.clone() };
        match self.list {
            ForgedList::WithGhost => add_ghost(&mut view),
            ForgedList::OtherProcesses => replace_processes(&mut view),
            ForgedList::AllLeaving => view.members.iter_mut().for_each(|it| it.leaving = true),
            ForgedList::UnknownVersion => view.protocol = u8::MAX,
            ForgedList::Empty => {
                view.members.clear();
                view.layouts.iter_mut().for_each(|layout| layout.members.clear());
            }
        }
        let voter = RaftNode { name: name.clone(), zone: "".into() };
        ClusterSnapshot {
            group: RaftGroup { generation, founder: FORGED_VOTER },
            view,
            voters: BTreeMap::from([(FORGED_VOTER, voter)]),
            voters_index: generation,
        }
    }
}

/// The ghost has the address of a member, so that nodes connect only to each other.
fn add_ghost(view: &mut View) {
    view.members.retain(|member| member.name.0 != GHOST);
    let Some(model) = view.members.first().cloned() else { return };
    let incarnation = Some(Incarnation(view.epoch));
    view.members.push(Member { name: GHOST.into(), incarnation, ..model });
    view.members.sort_by(|a, b| a.name.cmp(&b.name));
}

fn replace_processes(view: &mut View) {
    for (member, number) in view.members.iter_mut().zip(0..) {
        member.incarnation = Some(Incarnation(view.epoch - number));
        member.start = number;
    }
    for layout in &mut view.layouts {
        layout.members.clone_from(&view.members);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hostile::membership_messages::snapshot;

    /// Otherwise nodes would refuse the list for its form.
    #[test]
    fn forged_lists_are_well_formed() {
        use ForgedList::{AllLeaving, Empty, OtherProcesses, UnknownVersion, WithGhost};
        for list in [WithGhost, OtherProcesses, AllLeaving, UnknownVersion, Empty] {
            let forgery = Forgery::of_largest_generation(list);
            assert!(forgery.snapshot(&"d".into(), &snapshot().view).is_well_formed(), "{list:?}");
        }
    }
}
