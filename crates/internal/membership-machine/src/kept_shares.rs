//! The members that stop without a handover, and keep their share of the sessions in their logs.
//!
//! Such a member stays in the view for a while, so no session moves. It names itself in
//! [`NodeStatus::needed`](crate::NodeStatus::needed), and all nodes repeat that. So a later leader
//! knows it too.
// Rule keep-share-without-room (M4).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::persistence::Processes;
use protocol::{Member, View};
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
    /// One of them, which has passed all its writes on while all other members stayed. No restore needs
    /// its log, so it may be gone for good.
    spare: Option<Member>,
}

impl KeptShares {
    /// True if that member keeps its share, whether it still runs or not.
    pub(crate) fn contains(&self, member: &Member) -> bool {
        member.incarnation.is_some_and(|it| self.awaited_until.contains_key(&it))
    }

    /// True if the cluster waits no longer for this member, which has kept its share.
    pub(crate) fn is_given_up(&self, member: Incarnation) -> bool {
        self.awaited_until.contains_key(&member) && !self.awaited.contains(&member)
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
        suspected: &BTreeSet<Incarnation>,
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
        let count_before = self.awaited_until.len();
        self.awaited_until.retain(|member, _| view.contains(*member) && !view.is_leaving(*member));
        if let Some(member) = self.find_spare(view, peers, suspected) {
            self.spare = Some(member.clone());
        }
        let staying = view.members.iter().filter(|it| !it.leaving && !self.contains(it)).count();
        let are_replaced = view.layouts.first().is_some_and(|it| staying >= it.members.len());
        // The cluster does not stop, and the members that have returned need an end of the transition.
        let is_last_away = count_before > 1
            && self.awaited_until.len() == 1
            && self.spare.as_ref().is_some_and(|spare| self.contains(spare));
        if are_replaced || is_last_away {
            self.give_up();
        }
        self.awaited.clear();
        for (member, until) in &self.awaited_until {
            if now < *until {
                self.awaited.insert(*member);
            }
        }
    }

    /// The spare member, once it has been removed from this view.
    pub(crate) fn take_removed_spare(&mut self, view: &View) -> Option<Processes> {
        let is_gone = |spare: &mut Member| view.members.iter().all(|it| it.start != spare.start);
        self.spare.take_if(is_gone).map(|spare| [(spare.start, spare.name)].into())
    }

    fn find_spare<'v>(
        &self,
        view: &'v View,
        peers: &PeerStatuses,
        suspected: &BTreeSet<Incarnation>,
    ) -> Option<&'v Member> {
        let keeper = view.members.iter().find(|member| self.contains(member))?;
        let do_all_others_stay = self.awaited_until.len() == 1
            && view.members.iter().all(|member| !member.leaving)
            && suspected.iter().all(|process| Some(*process) == keeper.incarnation);
        // A later process of that node is not stopping, or has settled this one already.
        let status = peers.status(&keeper.name).filter(|status| status.is_stopping)?;
        (do_all_others_stay && status.log.as_ref()?.has_copies).then_some(keeper)
    }

    /// Waits no longer for the members that keep their share now.
    pub(crate) fn give_up(&mut self) {
        self.awaited_until.values_mut().for_each(|until| *until = Duration::ZERO);
        self.awaited.clear();
    }
}
