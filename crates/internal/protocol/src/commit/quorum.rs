//! Counts acknowledgements: a level must be reached in every layout in force.

use session::{Incarnation, SessionKey};

use crate::ack::{Ack, AckReport};
use crate::cluster::Cluster;
use crate::member_list::PeerNeed;
use crate::membership::Placement;

/// How acknowledgements are counted: by the current view of this node (rule V3).
#[derive(Clone, Copy)]
pub(crate) struct Quorum<'a> {
    pub(crate) placement: &'a Placement,
    /// The coordinator.
    pub(crate) local: Incarnation,
    /// The current epoch. Acknowledgements from a later one do not count yet (rule V2).
    pub(crate) epoch: u64,
    /// True if another owner must have a guarded commit (rule C3).
    pub(crate) needs_witness: bool,
    /// The peers that must have it too.
    pub(crate) witnesses: Option<&'a PeerNeed>,
    /// True if all owners must have it too: this node cannot tell whether one still trusts its copy.
    pub(crate) needs_all: bool,
}

/// Progress of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AckProgress {
    /// The report for the client.
    pub(crate) report: AckReport,
    /// True once every owner that this level can still wait for has acknowledged.
    pub(crate) is_complete: bool,
}

impl<'a> Quorum<'a> {
    pub(crate) fn of(cluster: &'a Cluster) -> Self {
        let Cluster { ref placement, ref view, local, .. } = *cluster;
        Self {
            placement,
            local,
            epoch: view.epoch,
            needs_witness: cluster.needs_witness(),
            witnesses: cluster.witness_need(),
            needs_all: cluster.lacks_peers(),
        }
    }

    /// Progress of a write to `key`. `acks` lists the processes that have it, each with the epoch
    /// of its acknowledgement.
    ///
    /// A level must be reached in each layout in force, because the owners in one of them may be
    /// gone with the next view. Removed owners are not waited for, and count as missing in the
    /// report. Once the level is reached, the report shows the newest layout, because the other
    /// copies will soon be dropped.
    // Rules ack-level (C1), ack-after-adopting (V2), acks-from-owners (V3), write-to-each-layout
    // (V5).
    pub(crate) fn progress(
        &self,
        key: SessionKey,
        level: Ack,
        acks: &[(Incarnation, u64)],
    ) -> AckProgress {
        let acks = acks.iter().filter(|(_, epoch)| *epoch <= self.epoch).map(|(peer, _)| *peer);
        let placement = self.placement;
        let slot = key.slot();
        let mut most_asked = 0;
        let mut least_got = None;
        let mut newest = (0, 0);
        for age in 0..placement.layouts(slot) {
            let is_owner = placement.is_owner_in(age, slot, self.local);
            let asked = level.asked(placement.owner_count(age, slot), is_owner);
            let others =
                placement.owners_in(age, slot).filter(|owner| *owner != self.local).count();
            let has = self.count(age, key, &acks);
            newest = (asked, has.min(asked));
            most_asked = most_asked.max(asked);
            if has < asked.min(others) {
                least_got = Some(least_got.map_or(has, |least: usize| least.min(has)));
            }
        }
        let (asked, has) = least_got.map_or(newest, |least| (most_asked, least));
        let narrow = |count: usize| u16::try_from(count).unwrap_or(u16::MAX);
        let report = AckReport { asked: narrow(asked), got: narrow(has) };
        AckProgress { report, is_complete: least_got.is_none() }
    }

    /// How many other owners in the layout `age` are among `acks`.
    fn count(
        &self,
        age: usize,
        key: SessionKey,
        acks: &(impl Iterator<Item = Incarnation> + Clone),
    ) -> usize {
        let owners = self.placement.owners_in(age, key.slot());
        owners.filter(|owner| *owner != self.local && acks.clone().any(|it| it == *owner)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{agreed, key};

    const LEVELS: [Ack; 4] = [Ack::Local, Ack::One, Ack::Quorum, Ack::All];

    /// What process 1 reports in epoch 7 for each level, as (asked, got). The processes of each
    /// layout own the slot, `gone` were removed, and `acks` have the write.
    fn reports(layouts: &[&[u64]], gone: &[u64], acks: &[(u64, u64)]) -> [(u16, u16); 4] {
        progress_by_level(layouts, gone, acks)
            .map(|progress| (progress.report.asked, progress.report.got))
    }

    fn progress_by_level(
        layouts: &[&[u64]],
        gone: &[u64],
        acks: &[(u64, u64)],
    ) -> [AckProgress; 4] {
        let mut view = agreed(7, layouts);
        view.members.retain(|member| !gone.contains(&member.start));
        let placement = Placement::new(&view, 0, 1);
        let quorum = Quorum {
            placement: &placement,
            local: Incarnation(1),
            epoch: 7,
            needs_witness: false,
            witnesses: None,
            needs_all: false,
        };
        let acks: Vec<(Incarnation, u64)> = acks
            .iter()
            .map(|(incarnation, ack_epoch)| (Incarnation(*incarnation), *ack_epoch))
            .collect();
        LEVELS.map(|level| quorum.progress(key(0, 0), level, &acks))
    }

    /// Tests rules ack-level (C1) and write-to-each-layout (V5): every level must be reached in
    /// each layout in force.
    #[test]
    fn a_level_has_to_hold_in_each_layout() {
        let during: &[&[u64]] = &[&[1, 2, 3], &[3, 4, 5]];
        for (layouts, acks, expected) in [
            // One layout, as under a fixed view.
            (&[&[1, 2, 3][..]][..], vec![], [(0, 0), (1, 0), (1, 0), (2, 0)]),
            (&[&[1, 2, 3]], vec![2], [(0, 0), (1, 1), (1, 1), (2, 1)]),
            (&[&[1, 2, 3]], vec![2, 3], [(0, 0), (1, 1), (1, 1), (2, 2)]),
            (&[&[1]], vec![], [(0, 0), (0, 0), (0, 0), (0, 0)]),
            // A transition in which the coordinator leaves: it is not an owner in the next layout.
            (during, vec![], [(0, 0), (1, 0), (2, 0), (3, 0)]),
            (during, vec![2], [(0, 0), (1, 0), (2, 0), (3, 0)]),
            (during, vec![3], [(0, 0), (1, 1), (2, 1), (3, 1)]),
            (during, vec![2, 4], [(0, 0), (1, 1), (2, 1), (3, 1)]),
            (during, vec![2, 4, 5], [(0, 0), (1, 1), (2, 2), (3, 1)]),
            (during, vec![3, 4], [(0, 0), (1, 1), (2, 2), (3, 1)]),
            (during, vec![2, 3, 4, 5], [(0, 0), (1, 1), (2, 2), (3, 3)]),
            // Three layouts: the middle one counts too.
            (&[&[1, 2], &[3], &[4]], vec![2, 4], [(0, 0), (1, 0), (1, 0), (1, 0)]),
            (&[&[1, 2], &[3], &[4]], vec![2, 3, 4], [(0, 0), (1, 1), (1, 1), (1, 1)]),
            // The only owner in the oldest layout: it has no other owner to wait for.
            (&[&[1], &[1, 2]], vec![], [(0, 0), (1, 0), (1, 0), (1, 0)]),
            (&[&[1], &[1, 2]], vec![2], [(0, 0), (1, 1), (1, 1), (1, 1)]),
        ] {
            let got_now: Vec<(u64, u64)> =
                acks.iter().map(|incarnation| (*incarnation, 7)).collect();
            assert_eq!(reports(layouts, &[], &got_now), expected, "{layouts:?} {acks:?}");
        }
    }

    /// Tests rules ack-level (C1) and write-to-each-layout (V5): the copy of a removed owner does
    /// not count. It is not waited for, and the report shows it as missing unless an owner in
    /// another layout makes up for it.
    #[test]
    fn an_owner_that_was_removed_is_missing_and_not_waited_for() {
        let (one, during): (&[&[u64]], &[&[u64]]) = (&[&[1, 2, 3]], &[&[1, 2, 3], &[1, 4]]);
        for (layouts, gone, acks, expected, over) in [
            (one, vec![3], vec![], [(0, 0), (1, 0), (1, 0), (2, 0)], [true, false, false, false]),
            (one, vec![3], vec![2], [(0, 0), (1, 1), (1, 1), (2, 1)], [true; 4]),
            (one, vec![3], vec![2, 3], [(0, 0), (1, 1), (1, 1), (2, 1)], [true; 4]),
            (one, vec![2, 3], vec![2, 3], [(0, 0), (1, 0), (1, 0), (2, 0)], [true; 4]),
            (
                during,
                vec![2, 3],
                vec![],
                [(0, 0), (1, 0), (1, 0), (2, 0)],
                [true, false, false, false],
            ),
            (during, vec![2, 3], vec![4], [(0, 0), (1, 1), (1, 1), (1, 1)], [true; 4]),
        ] {
            let acks: Vec<(u64, u64)> = acks.iter().map(|incarnation| (*incarnation, 7)).collect();
            assert_eq!(reports(layouts, &gone, &acks), expected, "without {gone:?}: {acks:?}");
            let ends =
                progress_by_level(layouts, &gone, &acks).map(|progress| progress.is_complete);
            assert_eq!(ends, over, "without {gone:?}: {acks:?}");
        }
    }

    /// Tests rule acks-from-owners (V3): a coordinator that is no longer an owner counts the
    /// acknowledgements of all owners.
    #[test]
    fn a_non_owner_coordinator_counts_all_owners() {
        let (none, some, all) = (vec![], vec![(2, 7)], vec![(2, 7), (3, 7)]);
        for (acks, expected) in [
            (none, [(0, 0), (1, 0), (2, 0), (2, 0)]),
            (some, [(0, 0), (1, 1), (2, 1), (2, 1)]),
            (all, [(0, 0), (1, 1), (2, 2), (2, 2)]),
        ] {
            assert_eq!(reports(&[&[2, 3]], &[], &acks), expected, "{acks:?}");
        }
    }

    /// Tests rules ack-after-adopting (V2) and I-ACK: acknowledgements from a later epoch, from a
    /// process that is not an owner, from this process itself, and repeated ones do not count.
    #[test]
    fn only_acks_from_distinct_other_owners_count() {
        for (acks, counts) in [
            (vec![(2, 7)], 1),
            (vec![(2, 1)], 1),
            (vec![(2, 8)], 0),
            (vec![(2, 8), (3, 7)], 1),
            (vec![(9, 7)], 0),
            (vec![(1, 7)], 0),
            (vec![(2, 7), (2, 7), (2, 6)], 1),
        ] {
            let [local, _, _, all] = reports(&[&[1, 2, 3]], &[], &acks);
            assert_eq!((local, all), ((0, 0), (2, counts)), "{acks:?}");
        }
    }
}
