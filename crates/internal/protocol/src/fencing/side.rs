//! What this process knows of the nodes around it at one moment, and which list would fit them.

use std::collections::{BTreeMap, BTreeSet};

use session::{Incarnation, Time};
use smol_str::SmolStr;

use super::seeds::SeedListing;
use super::tally::{Process, Tally};
use crate::member_list::{ListReport, ListStanding, ListState, ListedMember, MemberList};
use crate::membership::{Member, MemberName, View};

/// What the membership machine has found out. Fixed members have the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// The members, the missing nodes and the unanswered seeds (rule G12).
    pub expected: usize,
    /// With `"refuse"`, a node must reach more than half of this number.
    pub size: usize,
    /// The nodes that run a new process, which has yet to join.
    pub starting: BTreeSet<MemberName>,
    /// The address that this node advertises.
    pub own_address: SmolStr,
    /// What the seeds list.
    pub seeds: SeedListing,
}

/// A connected process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Link {
    /// Its wire version has no lists, so it takes no part in a change.
    WithoutLists,
    /// Its first report is on the way. It does not count yet, because it may know a later list.
    Awaited,
    Reported(ListReport),
}

/// The view of the shards, and whom they reach.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contacts<'a> {
    pub(crate) view: &'a View,
    /// This process, if it is a member.
    pub(crate) own: Option<Incarnation>,
    /// The members that answer, and this one.
    pub(crate) reached: &'a BTreeSet<Incarnation>,
}

/// The inputs that outlast a review.
#[derive(Debug, Default)]
pub(super) struct Surroundings {
    pub(super) name: MemberName,
    pub(super) needs_quorum: bool,
    pub(super) census: Census,
    pub(super) links: BTreeMap<MemberName, Link>,
    /// The nodes that are known not to run, and until when that knowledge counts.
    pub(super) ended: BTreeMap<MemberName, Time>,
}

/// The side of this process.
pub(super) struct Side<'a> {
    pub(super) around: &'a Surroundings,
    pub(super) contacts: Contacts<'a>,
    pub(super) tally: Tally<'a>,
}

impl Surroundings {
    pub(super) fn reports(&self) -> impl Iterator<Item = &ListReport> {
        self.links.keys().filter_map(|name| self.report_of(name))
    }

    pub(super) fn report_of(&self, name: &MemberName) -> Option<&ListReport> {
        match self.links.get(name)? {
            Link::Reported(report) => Some(report),
            Link::WithoutLists | Link::Awaited => None,
        }
    }

    pub(super) fn state_of(&self, name: &MemberName) -> Option<&ListState> {
        self.report_of(name)?.state.as_ref()
    }

    pub(super) fn has_peer_that(&self, standing: ListStanding) -> bool {
        self.reports().any(|report| report.standing == standing)
    }

    pub(super) fn has_ended(&self, name: &MemberName, now: Time) -> bool {
        self.ended.get(name).is_some_and(|until| now < *until)
    }
}

impl<'a> Side<'a> {
    // Rule serve-with-quorum (G14).
    pub(super) fn of(around: &'a Surroundings, contacts: Contacts<'a>, now: Time) -> Self {
        static UNKNOWN: SmolStr = SmolStr::new_static("");
        let Surroundings { name, census, links, .. } = around;
        let ended: BTreeSet<_> =
            around.ended.keys().filter(|name| around.has_ended(name, now)).collect();
        let settled = |name| around.state_of(name).map(|state| &state.settled);
        let address = &census.own_address;
        let mut processes =
            vec![Process { name, address, peer: None, is_reached: true, settled: None }];
        for Member { name, address, incarnation, .. } in &contacts.view.members {
            if contacts.own.is_some() && *incarnation != contacts.own {
                let is_reached = incarnation.is_some_and(|it| contacts.reached.contains(&it))
                    && links.get(name) != Some(&Link::Awaited)
                    && !ended.contains(name);
                let peer = *incarnation;
                processes.push(Process { name, address, peer, is_reached, settled: settled(name) });
            }
        }
        // A member of another cluster has writes that this side lacks, so it counts after the merge.
        for (name, link) in links {
            if *link != Link::Awaited && (contacts.own.is_none() || census.starting.contains(name))
            {
                processes.push(Process {
                    name,
                    address: around.report_of(name).map_or(&UNKNOWN, |report| &report.address),
                    peer: None,
                    is_reached: true,
                    settled: settled(name),
                });
            }
        }
        Self { around, contacts, tally: Tally { processes, ended } }
    }

    pub(super) fn holds(&self, state: &ListState) -> bool {
        state.lists().all(|list| self.tally.has_quorum(list))
    }

    /// The members that answer and this one, the oldest first.
    pub(super) fn reached_members(&self) -> Vec<&'a Member> {
        let is_reached = |member: &&Member| {
            member.incarnation.is_some_and(|it| self.contacts.reached.contains(&it))
                && !self.tally.ended.contains(&member.name)
        };
        let mut members = Vec::from_iter(self.contacts.view.members.iter().filter(is_reached));
        members.sort_by_key(|member| member.incarnation);
        members
    }

    /// True unless an older member in reach reports this standing, and so acts instead.
    pub(super) fn is_first_that(&self, standing: ListStanding) -> bool {
        let members = self.reached_members();
        let mut older = members.iter().take_while(|it| it.incarnation != self.contacts.own);
        !older.any(|it| self.around.report_of(&it.name).is_some_and(|it| it.standing == standing))
    }

    /// A number above those of all lists in sight.
    pub(super) fn next_number(&self, own: Option<&ListState>) -> u64 {
        let states = self.around.reports().filter_map(|report| report.state.as_ref()).chain(own);
        states.map(|state| state.latest().number).max().unwrap_or(0).saturating_add(1)
    }

    /// The members that should follow `list`: those of the view that stay and run. While all members
    /// leave, none is dropped, because they may start again.
    // Rule list-changes-in-two-steps (G15).
    pub(super) fn next_members(&self, list: &MemberList) -> Vec<ListedMember> {
        let view = self.contacts.view;
        let reached = self.reached_members();
        let do_all_leave = reached.iter().all(|member| member.leaving);
        let mut members = Vec::new();
        for listed in &list.members {
            let name = self.tally.process_of(list, listed).map_or(&listed.name, |it| it.name);
            let member = view.members.iter().find(|member| member.name == *name);
            match member {
                Some(member) if reached.contains(&member) => {
                    if do_all_leave || !member.leaving {
                        members.push(self.entry(member, Some(listed)));
                    }
                }
                _ if do_all_leave => members.push(listed.clone()),
                // Fixed members never leave the view.
                Some(member) if !member.leaving && !view.is_fixed() => {
                    if !self.tally.ended.contains(name) {
                        members.push(listed.clone());
                    }
                }
                Some(_) | None => {}
            }
        }
        for member in reached {
            let is_new = members.iter().all(|listed| listed.name != member.name);
            if is_new && (do_all_leave || !member.leaving) {
                members.push(self.entry(member, None));
            }
        }
        members
    }

    /// The entry of a reached member, which continues `earlier`.
    pub(super) fn entry(&self, member: &Member, earlier: Option<&ListedMember>) -> ListedMember {
        let around = self.around;
        let needs_quorum = match around.report_of(&member.name) {
            _ if member.name == around.name => around.needs_quorum,
            Some(report) => report.needs_quorum,
            None => earlier.is_some_and(|earlier| earlier.needs_quorum),
        };
        let mut entry = ListedMember {
            name: member.name.clone(),
            address: member.address.clone(),
            needs_quorum,
            was_seed: earlier.is_some_and(|earlier| earlier.was_seed),
        };
        entry.was_seed |= around.census.seeds.lists(&entry);
        entry
    }
}
