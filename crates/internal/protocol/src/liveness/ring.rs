//! Which members exchange heartbeats, in a cluster too large for all of them to do so.
//!
//! The members form a ring, and each exchanges heartbeats with its neighbours on the ring. Every
//! member computes the ring from the view alone, so neighbours always agree. With one zone, a join
//! or a removal changes only the neighbours of the members around it. With several zones, other
//! members may also get a new neighbour at the far end.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use crate::membership::{Member, MemberName, View};

/// The members with which `own` exchanges heartbeats: the nearest on the ring, `per_side` on either
/// side. `None` if these are all members.
// Rule suspect-silent-peers (D1).
#[must_use]
pub fn neighbours(view: &View, own: &MemberName, per_side: usize) -> Option<BTreeSet<MemberName>> {
    if view.members.len() <= 2 * per_side + 1 {
        return None;
    }
    let ring = ring(&view.members);
    let Some(at) = ring.iter().position(|name| *name == own) else {
        return Some(BTreeSet::new());
    };
    let positions = (1..=per_side).flat_map(|step| [at + step, at + ring.len() - step]);
    Some(positions.map(|position| ring[position % ring.len()].clone()).collect())
}

/// The names in ring order. They are sorted by hash, so that members of one rack are not adjacent.
/// Members of a zone are spread evenly, so that several zones notice a silent member, unless most
/// members are in one zone (rule D5; then the leader asks).
fn ring(members: &[Member]) -> Vec<&MemberName> {
    let mut hashed: Vec<_> = members
        .iter()
        .map(|member| (&member.zone, xxh3_64(member.name.0.as_bytes()), &member.name))
        .collect();
    hashed.sort_unstable();
    let mut placed: Vec<(u64, u64, &MemberName)> = Vec::with_capacity(hashed.len());
    for zone in hashed.chunk_by(|a, b| a.0 == b.0) {
        let zone_size = zone.len() as u64;
        let position = |rank: u64| (2 * rank + 1) * u64::from(u32::MAX) / (2 * zone_size);
        placed
            .extend((0..).zip(zone).map(|(rank, (_, hash, name))| (position(rank), *hash, *name)));
    }
    placed.sort_unstable();
    placed.into_iter().map(|(.., name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Copies;

    fn view(members: usize, zone_of: impl Fn(usize) -> usize) -> View {
        let names = (0..members).map(|index| format!("n{index:03}").as_str().into());
        let mut view = View::fixed(names, Copies::All);
        for (index, member) in view.members.iter_mut().enumerate() {
            member.zone = format!("z{}", zone_of(index)).as_str().into();
        }
        view
    }

    fn names(view: &View) -> Vec<MemberName> {
        view.members.iter().map(|member| member.name.clone()).collect()
    }

    fn near(view: &View, own: &MemberName, per_side: usize) -> BTreeSet<MemberName> {
        neighbours(view, own, per_side).unwrap()
    }

    #[test]
    fn all_members_of_a_small_cluster_are_neighbours() {
        for members in [0, 1, 2, 16, 17] {
            assert_eq!(neighbours(&view(members, |_| 0), &"n000".into(), 8), None);
        }
        assert_eq!(near(&view(18, |_| 0), &"unknown".into(), 8), BTreeSet::new());
    }

    #[test]
    fn neighbours_in_a_large_cluster_are_mutual() {
        for (members, per_side) in [(18, 8), (19, 8), (200, 8), (7, 1), (7, 2)] {
            let view = view(members, |index| index % 3);
            for own in names(&view) {
                let watched = near(&view, &own, per_side);
                assert_eq!(watched.len(), 2 * per_side, "{own} of {members}");
                assert!(!watched.contains(&own));
                for other in watched {
                    assert!(near(&view, &other, per_side).contains(&own), "{own} and {other}");
                }
            }
        }
    }

    /// Tests rule remove-confirmed-failures (D5): members in two zones watch each member, if each
    /// zone has at least an eighth of all.
    #[test]
    fn neighbours_span_several_zones() {
        let view = view(100, |index| usize::from(index < 13));
        for own in names(&view) {
            let watched = near(&view, &own, 8);
            let zones: BTreeSet<_> = (view.members.iter())
                .filter(|member| watched.contains(&member.name))
                .map(|member| &member.zone)
                .collect();
            assert_eq!(zones.len(), 2, "{own}");
        }
    }

    #[test]
    fn a_removal_in_one_zone_changes_only_nearby_members() {
        let before = view(50, |_| 0);
        let gone = names(&before)[20].clone();
        let mut after = before.clone();
        after.members.retain(|member| member.name != gone);
        let around = near(&before, &gone, 8);
        for own in names(&after) {
            let same = near(&before, &own, 8) == near(&after, &own, 8);
            assert_eq!(same, !around.contains(&own), "{own}");
        }
    }
}
