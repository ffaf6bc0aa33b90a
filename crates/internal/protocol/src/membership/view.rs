//! The view: the members, and the layouts that assign slots to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};
use session::{Incarnation, Slot};
use smol_str::SmolStr;

use crate::wire_version::{WIRE_VERSION, WIRE_VERSION_MIN};

/// Name of a member, from its certificate; stable across restarts. Writes are identified by
/// [`Incarnation`], not by name.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberName(pub SmolStr);

impl fmt::Debug for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<&str> for MemberName {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

/// A part of the cluster that may fail as a whole, such as a rack or a data centre. The copies of a
/// session are spread over zones. Members without a zone form one together.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Zone(pub SmolStr);

impl From<&str> for Zone {
    fn from(zone: &str) -> Self {
        Self(zone.into())
    }
}

/// Number of copies of each session. Full and partial replication differ only in this number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Copies {
    /// A copy on every member.
    All,
    /// This many copies. The first owner is the primary.
    Count(NonZeroU16),
}

/// A member of a view or of a layout.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// Its name.
    pub name: MemberName,
    /// Its current process; `None` if it has not been heard of yet, under a fixed view.
    pub incarnation: Option<Incarnation>,
    /// Address for the other members, not interpreted here. Empty under a fixed view.
    pub address: SmolStr,
    /// Its zone.
    pub zone: Zone,
    /// Random number of its process, by which a repeated command is recognised.
    pub start: u64,
    /// True while it hands over its data to leave. No new layout includes it.
    pub leaving: bool,
    /// Latest wire version that its process supports.
    pub version: u8,
}

impl Member {
    /// A member that has not been heard of, without a zone.
    #[must_use]
    pub fn without_process(name: MemberName) -> Self {
        let address = SmolStr::default();
        let zone = Zone::default();
        Self {
            name,
            incarnation: None,
            address,
            zone,
            start: 0,
            leaving: false,
            version: WIRE_VERSION,
        }
    }

    /// True if `later` is the same process, and continues the forwarded commits of this member.
    // Rule requests-outlast-removal (V15).
    pub(crate) fn continues_as(&self, later: &Self) -> bool {
        self.name == later.name && self.start == later.start
    }
}

/// Assigns slots to members, with a number of copies. It does not change while it is in force: a
/// removed member leaves its place empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Layout {
    /// Epoch of the view that began it.
    pub epoch: u64,
    /// The configured number of copies of each session when this layout began.
    pub copies: Copies,
    /// The members, sorted by name.
    pub members: Vec<Member>,
}

/// A process that was removed because it did not answer. A crash cannot be told from a network
/// partition, so the process may return with all its data.
// Rule wait-for-absent (V13).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AbsentMember {
    /// Its name. If another process takes the name, this one is gone permanently.
    pub name: MemberName,
    /// Its incarnation as a member.
    pub incarnation: Incarnation,
    /// Its random start number, by which it is recognised when it returns.
    pub start: u64,
}

/// The agreed members and layouts.
///
/// Views with equal generation and epoch are equal (invariant I-VIEW). A view that the
/// configuration fixes has generation 0 and epoch 1. Only the incarnations of its members change: a
/// higher one replaces a lower one of the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct View {
    /// Grows when the cluster is recovered from survivors. Clusters that exist at the same time
    /// differ in it.
    pub generation: u64,
    /// Index of the last log entry that changed the view.
    pub epoch: u64,
    /// The members, sorted by name.
    pub members: Vec<Member>,
    /// Layouts in force, the oldest first: usually one, two during a transition, more if members
    /// are removed meanwhile, none before the first member.
    pub layouts: Vec<Layout>,
    /// Slots that have lost all authoritative owners, with the epoch of the last loss.
    pub losses: BTreeMap<Slot, u64>,
    /// Removed processes that may return with their data, the earliest removal first; at most
    /// [`ABSENT_MAX`](crate::limits::ABSENT_MAX).
    pub absent: Vec<AbsentMember>,
    /// Wire version on which the members have agreed. It never decreases.
    pub protocol: u8,
}

impl View {
    /// A view that the configuration fixes: these names, sorted, at epoch 1. No member has been
    /// heard of yet.
    #[must_use]
    pub fn fixed(names: impl IntoIterator<Item = MemberName>, copies: Copies) -> Self {
        let mut members: Vec<Member> = names.into_iter().map(Member::without_process).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members.dedup_by(|a, b| a.name == b.name);
        let layouts = vec![Layout { epoch: 1, copies, members: members.clone() }];
        let losses = BTreeMap::new();
        let absent = Vec::new();
        let protocol = WIRE_VERSION_MIN;
        Self { generation: 0, epoch: 1, members, layouts, losses, absent, protocol }
    }

    /// True if the configuration fixes this view.
    #[must_use]
    pub const fn is_fixed(&self) -> bool {
        self.generation == 0
    }

    /// Notes that `name` now runs as `incarnation`. Returns false if nothing changes: of two
    /// processes of one name, the one that started later is the member.
    pub fn started(&mut self, name: &MemberName, incarnation: Incarnation) -> bool {
        let Some(member) = self.members.iter_mut().find(|member| member.name == *name) else {
            return false;
        };
        let is_new = member.incarnation.is_none_or(|held| held < incarnation);
        if is_new {
            member.incarnation = Some(incarnation);
            let members = self.layouts.iter_mut().flat_map(|layout| &mut layout.members);
            members
                .filter(|member| member.name == *name)
                .for_each(|member| member.incarnation = Some(incarnation));
        }
        is_new
    }

    /// True if `incarnation` is the current process of a member.
    #[must_use]
    pub fn contains(&self, incarnation: Incarnation) -> bool {
        self.members.iter().any(|member| member.incarnation == Some(incarnation))
    }

    /// True if `incarnation` is a member that is leaving.
    #[must_use]
    pub fn is_leaving(&self, incarnation: Incarnation) -> bool {
        self.members.iter().any(|member| member.incarnation == Some(incarnation) && member.leaving)
    }

    /// The name of the member that runs as `incarnation`.
    #[must_use]
    pub fn name_of(&self, incarnation: Incarnation) -> Option<&MemberName> {
        self.members
            .iter()
            .find(|member| member.incarnation == Some(incarnation))
            .map(|member| &member.name)
    }

    /// True if a node with the view `other` must adopt this one (rule V1).
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        let fixed = self.is_fixed() && other.is_fixed();
        fixed || (self.generation, self.epoch) > (other.generation, other.epoch)
    }

    /// Members that own nothing in the oldest layout, because they have just joined. Some may have
    /// returned with data that no other member has (rule V13).
    pub(crate) fn newcomers(&self) -> Vec<Incarnation> {
        let Some(oldest) = self.layouts.first().filter(|_| !self.is_fixed()) else {
            return Vec::new();
        };
        let settled: BTreeSet<_> = oldest.members.iter().map(|member| member.incarnation).collect();
        let new = self.members.iter().filter(|member| !settled.contains(&member.incarnation));
        new.filter_map(|member| member.incarnation).collect()
    }

    /// The only layout, if it has exactly the members. Owners then have all that any member brought.
    #[must_use]
    pub fn stable_layout(&self) -> Option<&Layout> {
        let [layout] = self.layouts.as_slice() else { return None };
        let is_same = |(own, listed): (&Member, &Member)| {
            !own.leaving && own.name == listed.name && own.incarnation == listed.incarnation
        };
        let has_members = layout.members.len() == self.members.len()
            && self.members.iter().zip(&layout.members).all(is_same);
        has_members.then_some(layout)
    }

    /// True if a slot has lost all authoritative owners after this epoch.
    #[must_use]
    pub fn has_lost_slots_since(&self, epoch: u64) -> bool {
        self.losses.values().any(|lost_in| *lost_in > epoch)
    }

    /// The next layout, if a transition is under way.
    #[must_use]
    pub fn next_layout(&self) -> Option<&Layout> {
        if self.layouts.len() > 1 { self.layouts.last() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_start_of_a_member_supersedes_the_earlier() {
        let mut view = View::fixed(["b".into(), "a".into(), "b".into()], Copies::All);
        assert_eq!(view.members.len(), 2);
        assert!(view.started(&"b".into(), Incarnation(7)));
        assert!(!view.started(&"b".into(), Incarnation(6)), "an earlier start is ignored");
        assert!(view.started(&"b".into(), Incarnation(8)));
        assert!(view.contains(Incarnation(8)) && !view.contains(Incarnation(7)));
        assert_eq!(view.layouts[0].members, view.members);
        assert!(!view.started(&"x".into(), Incarnation(1)), "an unknown name is ignored");
    }

    /// Tests rule view-epochs (V1).
    #[test]
    fn only_a_later_view_supersedes() {
        let fixed = View::fixed(["a".into()], Copies::All);
        assert!(fixed.supersedes(&fixed), "its processes may have changed");
        let agreed = |generation, epoch| View { generation, epoch, ..fixed.clone() };
        assert!(agreed(1, 7).supersedes(&agreed(1, 6)));
        assert!(agreed(2, 3).supersedes(&agreed(1, 6)));
        for (generation, epoch) in [(1, 6), (1, 5), (0, 1)] {
            assert!(!agreed(generation, epoch).supersedes(&agreed(1, 6)));
        }
    }
}
