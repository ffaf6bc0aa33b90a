//! The scenario of an exploration: a small cluster, its membership changes, and the events allowed.

use protocol::{Ack, Copies, MemberName, Placement, View};
use session::Slot;

/// Slots of the explored shard: the slot of the session, and one more.
pub(super) const SLOTS: u16 = 2;

/// A membership change. Hosts are given by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlannedChange {
    /// A process starts on an unused host and joins.
    Join(usize),
    /// The member on that host drains.
    Drain(usize),
    /// The member on that host is removed, unless a slot would be lost.
    Remove(usize),
    /// The number of copies of each session changes.
    Resize(u16),
}

/// How often each kind of event may occur. This makes the number of states finite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct EventBudget {
    /// Writes to the session, at any node.
    pub writes: u8,
    /// Ends of the session.
    pub ends: u8,
    /// Reads, with a token that covers all acknowledged writes.
    pub reads: u8,
    /// Crashes.
    pub crashes: u8,
    /// Messages that are lost.
    pub drops: u8,
    /// Messages that are duplicated.
    pub duplicates: u8,
    /// Steps of slightly more than a second.
    pub seconds: u8,
    /// Steps of more than one comparison interval.
    pub intervals: u8,
}

/// The scenario of an exploration.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Name on the command line.
    pub name: &'static str,
    /// Description in the output.
    pub about: &'static str,
    /// Number of hosts. Host 0 is the first owner of the session, host 1 the second.
    pub hosts: usize,
    /// Hosts that are members at the start.
    pub members: Vec<usize>,
    /// True if the view is fixed by the configuration.
    pub fixed: bool,
    /// Number of copies.
    pub copies: Copies,
    /// Membership changes, in this order, each at any time.
    pub commands: Vec<PlannedChange>,
    /// False if the first write creates the session.
    pub created: bool,
    /// Consistency level of writes.
    pub level: Ack,
    /// The events allowed.
    pub budget: EventBudget,
    /// Maximum number of messages in flight; states with more are skipped.
    pub in_flight_max: usize,
    /// Default for the maximum number of events.
    pub depth: usize,
}

const DEFAULT_BUDGET: EventBudget = EventBudget {
    writes: 2,
    ends: 1,
    reads: 0,
    crashes: 1,
    drops: 2,
    duplicates: 1,
    seconds: 2,
    intervals: 1,
};

impl Plan {
    /// All plans for two or three nodes.
    #[must_use]
    pub fn all(nodes: usize) -> Vec<Self> {
        let fixed = Self {
            name: "fixed",
            about: "the view is fixed, every node owns the session",
            hosts: nodes,
            members: (0..nodes).collect(),
            fixed: true,
            copies: Copies::All,
            commands: Vec::new(),
            created: true,
            level: Ack::One,
            budget: DEFAULT_BUDGET,
            in_flight_max: 6,
            depth: if nodes > 2 { 6 } else { 8 },
        };
        let mut plans = vec![
            Self {
                name: "new",
                about: "the view is fixed, the first write creates the session",
                created: false,
                budget: EventBudget { writes: 3, reads: 1, ends: 0, ..DEFAULT_BUDGET },
                ..fixed.clone()
            },
            Self {
                name: "all",
                about: "the view is fixed, writes wait for every other node",
                level: Ack::All,
                ..fixed.clone()
            },
            fixed.clone(),
        ];
        let changing = fixed.changing();
        plans.extend(changing.iter().map(|(_, plan)| plan.clone()));
        // The same plans with few other events and a larger depth follow a whole transition.
        let budget = EventBudget { writes: 1, crashes: 1, ..EventBudget::default() };
        let depth = if nodes > 2 { 8 } else { 11 };
        plans.extend(changing.map(|(name, plan)| Self { name, budget, depth, ..plan }));
        plans
    }

    /// The plans in which members or copies change, otherwise like this one. Each comes with the name
    /// of its deep variant.
    fn changing(&self) -> [(&'static str, Self); 5] {
        use PlannedChange::{Drain, Join, Remove, Resize};
        let all = &self.members[..];
        let others = &self.members[1..];
        let two = crate::copies(2);
        let all_but_one = crate::copies(others.len() as u16);
        let plan = |name, members: &[usize], copies, commands: &[PlannedChange], about| Self {
            name,
            about,
            fixed: false,
            members: members.to_vec(),
            copies,
            commands: commands.to_vec(),
            budget: EventBudget { reads: 1, duplicates: 0, drops: 1, ..DEFAULT_BUDGET },
            ..self.clone()
        };
        let join = plan("join", others, Copies::All, &[Join(0)], "a node joins, all are owners");
        let moved =
            plan("move", others, all_but_one, &[Join(0)], "a node joins and replaces an owner");
        let drain = plan(
            "drain",
            all,
            all_but_one,
            &[Drain(0), Remove(0)],
            "the first owner is drained, then removed",
        );
        let resize = plan(
            "resize",
            all,
            two,
            &[Resize(1), Resize(2)],
            "two copies, then one, then two again",
        );
        let remove = plan("remove", all, two, &[Remove(0)], "the first owner is removed");
        [
            ("join-far", join),
            ("move-far", moved),
            ("drain-far", drain),
            ("resize-far", resize),
            ("remove-far", remove),
        ]
    }

    /// Plans that detect a disabled rule: few events and a large depth.
    #[must_use]
    pub fn targeted() -> Vec<Self> {
        let writes = |writes| EventBudget { writes, ..EventBudget::default() };
        let targeted =
            |nodes, base, budget, depth| Some(Self { budget, depth, ..Self::named(base, nodes)? });
        let plans = [
            targeted(
                2,
                "fixed",
                EventBudget { ends: 1, crashes: 1, duplicates: 1, ..writes(2) },
                5,
            ),
            targeted(3, "fixed", writes(2), 4),
            targeted(2, "drain", writes(1), 12),
            targeted(2, "move", writes(1), 13),
            targeted(2, "resize", EventBudget { reads: 1, ..writes(1) }, 7),
            targeted(3, "join", writes(1), 5),
            targeted(3, "drain", writes(2), 3),
            targeted(3, "move", writes(1), 6),
            targeted(3, "all", EventBudget { seconds: 1, ..writes(1) }, 6),
            targeted(3, "fixed", EventBudget { reads: 1, ..writes(2) }, 5),
            targeted(2, "fixed", EventBudget { reads: 1, crashes: 1, seconds: 1, ..writes(1) }, 7),
            targeted(3, "fixed", writes(3), 6),
        ];
        plans.into_iter().flatten().collect()
    }

    /// Finds a plan by name.
    #[must_use]
    pub fn named(name: &str, nodes: usize) -> Option<Self> {
        Self::all(nodes).into_iter().find(|plan| plan.name == name)
    }
}

/// Names for the hosts, chosen so that their alphabetical order is the order of the session's
/// owners.
pub(super) fn names(hosts: usize) -> Vec<MemberName> {
    let letters: Vec<MemberName> =
        ('a'..='z').map(|letter| letter.to_string().as_str().into()).collect();
    let mut view = View::fixed(letters.clone(), Copies::All);
    for (name, number) in letters.iter().zip(1..) {
        view.started(name, session::Incarnation(number));
    }
    let placement = Placement::new(&view, 0, 1);
    let Some(slot) = Slot::new(0) else { return Vec::new() };
    let mut names: Vec<MemberName> = Vec::new();
    for owner in placement.owners(slot) {
        let Some(name) = view.name_of(owner) else { continue };
        let fits = usize::from(b'z' - name.0.as_bytes()[0]) + names.len() >= hosts;
        if names.last().is_none_or(|last| last < name) && fits {
            names.push(name.clone());
        }
    }
    names.truncate(hosts);
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_host_is_the_first_owner() {
        for hosts in 1..=3 {
            let names = names(hosts);
            assert_eq!(names.len(), hosts);
            let mut view = View::fixed(names.clone(), Copies::All);
            for (name, number) in names.iter().zip(1..) {
                assert!(view.started(name, session::Incarnation(number)));
            }
            let placement = Placement::new(&view, 0, SLOTS);
            let owners: Vec<u64> = placement
                .owners(Slot::new(0).expect("a slot"))
                .map(|incarnation| incarnation.0)
                .collect();
            assert!(owners.into_iter().eq(1..=hosts as u64));
        }
    }
}
