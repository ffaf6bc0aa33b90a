//! The members that stop without a handover, and keep their share of the sessions in their logs.
//!
//! Such a member stays in the view for a while, so no session moves. It names itself in
//! [`NodeStatus::needed`](crate::NodeStatus::needed), and all nodes repeat that. So a later leader
//! knows it too.
// Rule keep-share-without-room (M4).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::Member;
use session::Incarnation;

use crate::known_cluster::KnownCluster;
use crate::peer_statuses::PeerStatuses;

/// The cluster waits this long for such a member: ten minutes for the stops of the others to begin,
/// and two for the last of them to end. Its sessions lack a copy meanwhile.
pub(crate) const SHARE_AWAITED_FOR: Duration = Duration::from_mins(12);

#[derive(Default)]
pub(crate) struct KeptShares {
    /// The end of the wait for each of these members. None of them is leaving.
    awaited_until: BTreeMap<Incarnation, Duration>,
    awaited: BTreeSet<Incarnation>,
}

impl KeptShares {
    /// True if that member keeps its share, whether it still runs or not.
    pub(crate) fn contains(&self, member: &Member) -> bool {
        member.incarnation.is_some_and(|it| self.awaited_until.contains_key(&it))
    }

    /// The members that must stay in the view although they are silent, as of the last review.
    pub(crate) const fn awaited(&self) -> &BTreeSet<Incarnation> {
        &self.awaited
    }

    /// Takes the news of the peers. `own` is this member, if it keeps its share.
    pub(crate) fn review(
        &mut self,
        cluster: &KnownCluster,
        peers: &PeerStatuses,
        own: Option<Incarnation>,
        now: Duration,
    ) {
        let Some(view) = cluster.view() else { return };
        let statuses = view.members.iter().filter_map(|member| peers.status(&member.name));
        // In another view, a needed member may be one that is leaving.
        let statuses = statuses.filter(|status| status.seen == cluster.version());
        for member in statuses.flat_map(|status| &status.needed).chain(&own) {
            self.awaited_until.entry(*member).or_insert(now + SHARE_AWAITED_FOR);
        }
        self.awaited_until.retain(|member, _| view.contains(*member) && !view.is_leaving(*member));

        let staying = view.members.iter().filter(|it| !it.leaving && !self.contains(it)).count();
        let are_replaced = view.layouts.first().is_some_and(|it| staying >= it.members.len());
        self.awaited.clear();
        for (member, until) in &self.awaited_until {
            if now < *until && !are_replaced {
                self.awaited.insert(*member);
            }
        }
    }

    /// An operator says that the silent members are gone.
    pub(crate) fn give_up(&mut self) {
        self.awaited_until.values_mut().for_each(|until| *until = Duration::ZERO);
        self.awaited.clear();
    }
}
