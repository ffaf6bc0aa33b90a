//! Decides when a node recovers its cluster, or moves to another one.
//!
//! Sessions merge, so a second cluster is only a partition. Nothing here prevents one. Instead,
//! every node moves towards the highest generation, and the larger cluster makes sure that it has
//! the highest. The caller measures the times and carries out the [`ClusterStep`].

use std::collections::{BTreeMap, BTreeSet};

use protocol::limits::{EPOCHS_AHEAD_MAX, index_max};
use protocol::{MemberName, View};
use session::Time;

/// How long a node waits for a leader, or for nodes that start with it, in milliseconds. Several
/// elections fit into this time.
pub const RECOVER_AFTER_MS: u64 = 10_000;

/// How long a leader connects to the members of a higher cluster before it calls that cluster
/// smaller, in milliseconds.
pub(crate) const SUPERSEDE_AFTER_MS: u64 = 3_000;

/// Log entries that a lost majority may have committed. Their indexes may be incarnations, so a new
/// generation skips them.
const UNKNOWN_ENTRIES_MAX: u64 = EPOCHS_AHEAD_MAX;

/// Range of the random part of a generation. Two clusters that start from the same index then use
/// different incarnations, except with a probability of about one in 30,000 per million entries.
const RANDOM_RANGE: u64 = 1 << 36;

/// The generation of a new Raft group, which is also its first log index. `highest` is the highest
/// generation or epoch that this node knows.
// Rule generation-is-unique (G3).
#[must_use]
pub(crate) fn next_generation(highest: u64, random: u64, now: Time) -> u64 {
    let lowest = highest.saturating_add(UNKNOWN_ENTRIES_MAX);
    let room = index_max(now).saturating_sub(lowest) / 2;
    lowest.saturating_add(random % room.clamp(1, RANDOM_RANGE))
}

/// A node that the deciding node reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReachedNode {
    /// The generation of its view; `None` if it knows no cluster.
    pub(crate) generation: Option<u64>,
    /// True if it leads that generation.
    pub(crate) leads: bool,
    /// True if it leads that generation, or reaches the leader.
    pub(crate) has_leader: bool,
    /// True if it is the process that the view of the deciding node lists under its name.
    pub(crate) is_member: bool,
}

/// What a node knows about its cluster and the nodes around it.
#[derive(Clone, Debug)]
pub(crate) struct Surroundings<'a> {
    /// The name of this node.
    pub(crate) name: &'a MemberName,
    /// Its latest view.
    pub(crate) view: Option<&'a View>,
    /// True if it is a member of that view.
    pub(crate) is_member: bool,
    /// True if it leads that generation.
    pub(crate) leads: bool,
    /// How long it has been without a leader, in milliseconds. For a leader: how long it has been
    /// unable to remove a failed member, or has seen a peer ahead of its log.
    pub(crate) stuck_ms: u64,
    /// The other nodes that it reaches.
    pub(crate) reached: BTreeMap<MemberName, ReachedNode>,
    /// The views of other generations that these nodes have sent.
    pub(crate) other_views: Vec<&'a View>,
    /// How long it has seen a higher generation with a leader, in milliseconds.
    pub(crate) outranked_ms: u64,
    /// See [`Observation::quorums`](crate::Observation::quorums).
    pub(crate) quorums: BTreeMap<MemberName, bool>,
}

/// What a node must do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClusterStep {
    /// Nothing.
    Stay,
    /// Found a cluster without members, because none of the known one is left.
    Found,
    /// Continue the view in a new generation, with the members in reach.
    Recover,
    /// Adopt the view of this generation.
    Follow(u64),
}

impl Surroundings<'_> {
    /// The next step of this node.
    #[must_use]
    pub(crate) fn decide(&self) -> ClusterStep {
        if self.awaits_moved_member() {
            return ClusterStep::Stay;
        }
        // Rule follow-higher-generation (G4).
        let not_smaller = self.higher_views().filter(|view| self.is_not_smaller(view));
        if let Some(view) = not_smaller.max_by_key(|view| (self.size(view), view.generation)) {
            return ClusterStep::Follow(view.generation);
        }
        if self.view.is_none() {
            return ClusterStep::Stay;
        }
        // Rule larger-cluster-supersedes (G5).
        let supersedes = self.leads
            && self.outranked_ms >= SUPERSEDE_AFTER_MS
            && self.higher_views().next().is_some();
        // Rule recover-without-leader (G2).
        let recovers = self.stuck_ms >= RECOVER_AFTER_MS
            && (self.leads || self.is_first() && !self.has_leader_out_of_reach());
        if !supersedes && !recovers {
            ClusterStep::Stay
        } else if self.is_member {
            ClusterStep::Recover
        } else if !self.is_member && self.may_found_again() {
            ClusterStep::Found
        } else {
            ClusterStep::Stay
        }
    }

    /// The members in reach that have not moved to a higher generation, without this node.
    pub(crate) fn reachable_members(&self) -> impl Iterator<Item = &MemberName> {
        let own = self.generation();
        let stays = move |node: &ReachedNode| node.is_member && node.generation <= own;
        self.reached.iter().filter(move |(_, node)| stays(node)).map(|(name, _)| name)
    }

    /// The side with the quorum counts as the larger one. Its copies must stay authoritative, because
    /// the other side lacks its writes.
    fn is_not_smaller(&self, view: &View) -> bool {
        let mut nodes =
            self.reached.iter().filter(|(_, it)| it.generation == Some(view.generation));
        let theirs = nodes.try_fold(false, |any, (name, _)| Some(any || *self.quorums.get(name)?));
        match (self.quorums.get(self.name), theirs) {
            (Some(own), Some(theirs)) if *own != theirs => theirs,
            _ => self.size(view) >= self.outside(view),
        }
    }

    fn generation(&self) -> Option<u64> {
        self.view.map(|view| view.generation)
    }

    /// True if a member has moved to a higher generation whose view or leader is not known yet. It
    /// may have recovered this cluster a moment ago, and its status arrives first.
    fn awaits_moved_member(&self) -> bool {
        let is_known = |generation| self.higher_views().any(|it| Some(it.generation) == generation);
        let has_moved = |node: &ReachedNode| {
            node.is_member && node.generation > self.generation() && !is_known(node.generation)
        };
        self.stuck_ms < RECOVER_AFTER_MS + SUPERSEDE_AFTER_MS
            && self.reached.values().any(has_moved)
    }

    /// The views of higher generations whose leader is in reach.
    fn higher_views(&self) -> impl Iterator<Item = &View> {
        self.other_views.iter().copied().filter(|view| {
            let generation = Some(view.generation);
            let leads = |node: &ReachedNode| node.leads && node.generation == generation;
            generation > self.generation() && self.reached.values().any(leads)
        })
    }

    /// Counts the nodes in reach that belong to a cluster. Names in a list do not count, so one
    /// stolen certificate is one node.
    fn size(&self, view: &View) -> usize {
        let names = names(view);
        let belongs = |(name, node): &(&MemberName, &ReachedNode)| {
            node.generation == Some(view.generation) || names.contains(name)
        };
        self.reached.iter().filter(belongs).count()
    }

    /// Counts the members of this node's cluster that are in reach and that `view` omits.
    fn outside(&self, view: &View) -> usize {
        let names = names(view);
        let members = self.reachable_members().chain(self.is_member.then_some(self.name));
        members.filter(|name| !names.contains(name)).count()
    }

    /// True if no node of this generation in reach comes before this one: members first, by name.
    fn is_first(&self) -> bool {
        let own = (!self.is_member, self.name);
        self.reached.iter().all(|(name, node)| {
            let is_rival = node.generation == self.generation();
            !is_rival || own < (!node.is_member, name)
        })
    }

    /// True if only the link to the leader is missing. A recovery would take the nodes in between
    /// away from that leader, which would then take them back.
    fn has_leader_out_of_reach(&self) -> bool {
        let is_led = |node: &ReachedNode| node.has_leader && node.generation >= self.generation();
        self.reached.values().any(is_led) && !self.reached.values().any(|node| node.leads)
    }

    /// For a node that knows a cluster, but is not a member and reaches none.
    fn may_found_again(&self) -> bool {
        let leads = |node: &ReachedNode| node.leads;
        // A leader of a lower generation supersedes this one, so a second cluster is not needed.
        !self.reached.values().any(leads)
    }
}

fn names(view: &View) -> BTreeSet<&MemberName> {
    view.members.iter().map(|member| &member.name).collect()
}

#[cfg(test)]
mod tests {
    use protocol::Copies;

    use super::*;

    const NEW: ReachedNode =
        ReachedNode { generation: None, leads: false, has_leader: false, is_member: false };
    const MEMBER: ReachedNode = ReachedNode { generation: Some(5), is_member: true, ..NEW };
    const HIGHER: ReachedNode = ReachedNode { generation: Some(9), ..NEW };
    const HIGHER_LEADER: ReachedNode = ReachedNode { leads: true, has_leader: true, ..HIGHER };
    static NAME: MemberName = MemberName(smol_str::SmolStr::new_static("b"));

    /// Each letter is a member.
    fn view(generation: u64, members: &str) -> View {
        let names = members.chars().map(|name| name.to_string().as_str().into());
        View { generation, ..View::fixed(names, Copies::All) }
    }

    /// The node b, which is a member of `view` if it has one.
    fn node<'a>(view: Option<&'a View>, reached: &[(&str, ReachedNode)]) -> Surroundings<'a> {
        Surroundings {
            name: &NAME,
            view,
            is_member: view.is_some(),
            leads: false,
            stuck_ms: 0,
            reached: reached.iter().map(|(name, node)| ((*name).into(), *node)).collect(),
            other_views: Vec::new(),
            outranked_ms: 0,
            quorums: BTreeMap::new(),
        }
    }

    /// The first step other than `Stay`, and after how many seconds.
    fn first_step(node: &Surroundings<'_>) -> Option<(ClusterStep, u64)> {
        (0..200).find_map(|seconds| {
            let (stuck_ms, outranked_ms) = (seconds * 1_000, seconds * 1_000);
            let step = Surroundings { stuck_ms, outranked_ms, ..node.clone() }.decide();
            (step != ClusterStep::Stay).then_some((step, seconds))
        })
    }

    /// Tests rule recover-without-leader (G2).
    #[test]
    fn the_first_member_in_reach_recovers() {
        let view = view(5, "abcd");
        let step = |reached: &[_]| first_step(&node(Some(&view), reached));
        assert_eq!(step(&[("c", MEMBER)]), Some((ClusterStep::Recover, 10)));
        assert_eq!(step(&[("a", MEMBER)]), None);
        let has_just_recovered = ReachedNode { is_member: true, ..HIGHER };
        assert_eq!(step(&[("a", has_just_recovered)]), Some((ClusterStep::Recover, 13)));
        let restarted = ReachedNode { is_member: false, ..MEMBER };
        assert_eq!(step(&[("a", restarted)]), Some((ClusterStep::Recover, 10)));
        let leader = Surroundings { leads: true, ..node(Some(&view), &[("a", MEMBER)]) };
        assert_eq!(first_step(&leader), Some((ClusterStep::Recover, 10)));
        let removed = |reached| Surroundings { is_member: false, ..node(Some(&view), reached) };
        assert_eq!(first_step(&removed(&[("c", MEMBER)])), None);
        assert_eq!(first_step(&removed(&[])), Some((ClusterStep::Found, 10)));
    }

    /// Tests rule recover-without-leader (G2).
    #[test]
    fn a_cut_link_to_the_leader_starts_no_generation() {
        let view = view(5, "abc");
        let member = node(Some(&view), &[("c", ReachedNode { has_leader: true, ..MEMBER })]);
        assert_eq!(first_step(&member), None);
        assert_eq!(first_step(&Surroundings { is_member: false, ..member }), None);
    }

    /// Tests rules follow-higher-generation (G4), larger-cluster-supersedes (G5).
    #[test]
    fn the_smaller_cluster_moves() {
        let own = view(5, "bc");
        let step = |members: &str, reached: &[_]| {
            let other = view(9, members);
            let node = node(Some(&own), reached);
            first_step(&Surroundings { leads: true, other_views: vec![&other], ..node })
        };
        let follows = Some((ClusterStep::Follow(9), 0));
        let supersedes = Some((ClusterStep::Recover, 3));
        assert_eq!(step("xy", &[("c", MEMBER), ("x", HIGHER_LEADER), ("y", HIGHER)]), follows);
        assert_eq!(step("x", &[("c", MEMBER), ("x", HIGHER_LEADER)]), supersedes);
        assert_eq!(step("uvwx", &[("c", MEMBER), ("x", HIGHER_LEADER)]), supersedes, "only names");
        assert_eq!(step("bc", &[("c", HIGHER_LEADER)]), follows, "c has recovered");
        let without_leader = step("xy", &[("x", HIGHER), ("y", HIGHER)]);
        assert_eq!(without_leader, Some((ClusterStep::Recover, 10)));
    }

    /// Tests rules follow-higher-generation (G4), serve-with-quorum (G14).
    #[test]
    fn the_cluster_without_a_quorum_moves() {
        let step = |own: &str, has_quorum: bool| {
            let (own, other) = (view(5, own), view(9, "x"));
            let node = node(Some(&own), &[("c", MEMBER), ("x", HIGHER_LEADER)]);
            let quorums = [(node.name.clone(), has_quorum), ("x".into(), !has_quorum)].into();
            first_step(&Surroundings { leads: true, other_views: vec![&other], quorums, ..node })
        };
        assert_eq!(step("b", true), Some((ClusterStep::Recover, 3)));
        assert_eq!(step("bc", false), Some((ClusterStep::Follow(9), 0)));
    }

    /// Tests rule generation-is-unique (G3).
    #[test]
    fn a_higher_generation_always_exists() {
        let now = Time(1_800_000_000_000);
        assert_eq!(next_generation(7, 3, now), 7 + UNKNOWN_ENTRIES_MAX + 3);
        assert!(next_generation(0, u64::MAX, now) < UNKNOWN_ENTRIES_MAX + RANDOM_RANGE);
        let later = now.plus(RECOVER_AFTER_MS);
        for random in [0, 1 << 35, u64::MAX] {
            let generation = next_generation(index_max(now), random, later);
            assert!(index_max(now) < generation && generation < index_max(later));
        }
    }

    /// Tests rule generation-is-unique (G3).
    #[test]
    fn the_largest_index_is_an_incarnation_with_editions() {
        let largest = session::Incarnation(index_max(Time(u64::MAX)));
        assert_eq!(largest.edition(1).process(), largest);
    }
}
