//! Dynamic voting: agrees on the list of the members that count, and says whether this side has a
//! quorum of it.
//!
//! ```text
//!  settled L ──► settled L, proposed M ──────────────────────────────────────► settled M
//!        the oldest member    a side needs a quorum of both     a quorum of each has reported M
//!        with a quorum
//! ```
//!
//! Every process tells its state to all peers. So a side that has a quorum of L includes a process
//! that knows of M, unless M has never settled.

use session::Time;

use super::seeds::SeedWatch;
use super::side::{Link, Side};
use super::tally::{Count, Process};
use crate::member_list::{ListReport, ListStanding, ListState, ListedMember, MemberList, PeerNeed};
use crate::unavailable::UnavailableReason;

/// A node withdraws after this many milliseconds with too few peers. Links come up one after another
/// when it joins, a broken one is replaced sooner, and so is a closed port found.
pub(super) const SHORTAGE_MS_MAX: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Voting {
    pub(super) state: Option<ListState>,
    pub(super) standing: ListStanding,
    /// Why this member has had no quorum for too long, if it has not.
    pub(super) lack: Option<UnavailableReason>,
    pub(super) lacking_since: Option<Time>,
    seed_watch: SeedWatch,
}

impl Voting {
    pub(super) fn new(state: Option<ListState>, standing: ListStanding) -> Self {
        Self { state, standing, ..Self::default() }
    }

    /// True if a listed member serves only with a quorum. Otherwise the list only follows the view.
    pub(super) fn is_binding(&self) -> bool {
        self.state.as_ref().is_some_and(ListState::is_binding)
    }

    /// True if only a new input can change anything.
    pub(super) fn is_at_rest(&self) -> bool {
        self.standing == ListStanding::Held && self.lacking_since.is_none()
    }

    /// Takes all steps that are possible now.
    pub(super) fn review(&mut self, side: &Side<'_>, now: Time) {
        self.learn_from_peers(side);
        if side.contacts.own.is_none() {
            if self.standing == ListStanding::Held {
                self.standing = ListStanding::Lacking;
            }
            self.lacking_since = None;
            return;
        }
        // Rule log-keeps-list (G17): the list of a stopped cluster only decides who may found one.
        if self.standing == ListStanding::Stopped {
            let is_awaited = |name| side.around.links.get(name) == Some(&Link::Awaited);
            if side.reached_members().iter().any(|member| is_awaited(&member.name)) {
                return;
            }
            self.seize(side, Vec::new());
        }
        self.watch_seeds(side, now);
        self.judge(side, now);
        if self.lacking_since.is_none() {
            self.settle(side);
            self.propose(side);
            self.settle(side);
        } else if self.lack.is_some()
            && !self.is_binding()
            && !self.lists_node_with_need(side)
            && side.is_first_that(ListStanding::Lacking)
        {
            self.seize(side, Vec::new());
            self.judge(side, now);
        }
    }

    /// True if this node has begun to need a quorum, and the list has yet to say so.
    fn lists_node_with_need(&self, side: &Side<'_>) -> bool {
        let around = side.around;
        around.needs_quorum && self.state.iter().any(|state| state.settled.contains(&around.name))
    }

    /// Makes the members in reach the list, without a quorum.
    // Rule regain-quorum (G16).
    pub(super) fn seize(&mut self, side: &Side<'_>, yields_to: Vec<ListedMember>) {
        let mut members = Vec::new();
        for member in side.reached_members() {
            let mut listed = self.state.iter().flat_map(ListState::members);
            members.push(side.entry(member, listed.find(|it| it.name == member.name)));
        }
        let settled = MemberList { number: side.next_number(self.state.as_ref()), members };
        self.state = Some(ListState { settled, proposed: Vec::new(), yields_to });
        self.standing = ListStanding::Held;
    }

    /// The listed members that may run beyond a cut, and those to which this side yields.
    pub(super) fn silent(&self, side: &Side<'_>) -> Vec<&ListedMember> {
        let Some(state) = &self.state else { return Vec::new() };
        let mut silent = Vec::from_iter(state.lists().flat_map(|list| side.tally.silent(list)));
        silent.extend(rivals(state, side));
        silent.sort_by_key(|member| &member.name);
        silent.dedup_by_key(|member| &member.name);
        silent
    }

    // Rules serve-with-quorum (G14), confirm-with-witness (C3).
    pub(super) fn peer_need(&self, side: &Side<'_>) -> PeerNeed {
        let mut need = PeerNeed::default();
        match &self.state {
            Some(state) if rivals(state, side).next().is_none() => {
                state.lists().for_each(|list| side.tally.add_need(list, &mut need));
            }
            Some(_) | None => need.add(Vec::new(), 1),
        }
        need
    }

    /// Takes the latest list in sight, and the changes of it. A side with a quorum keeps its list if
    /// it would have none of the later one: that comes from another cluster.
    // Rule list-changes-in-two-steps (G15).
    fn learn_from_peers(&mut self, side: &Side<'_>) {
        let around = side.around;
        let is_running =
            around.has_peer_that(ListStanding::Held) || around.has_peer_that(ListStanding::Lacking);
        if is_running && self.standing == ListStanding::Stopped {
            self.standing = ListStanding::Lacking;
            self.state.take_if(|state| !state.is_binding());
        }
        // A logged view may be that of a side without a quorum, so it counts only while all start.
        let counts = |report: &&ListReport| {
            report.standing != ListStanding::Stopped
                || self.standing == ListStanding::Stopped
                || report.state.as_ref().is_some_and(ListState::is_binding)
        };
        let states = || around.reports().filter(counts).filter_map(|report| report.state.as_ref());
        for offered in states() {
            let Some(own) = &mut self.state else {
                self.state = Some(offered.clone());
                continue;
            };
            if offered.settled <= own.settled
                || self.standing == ListStanding::Held && side.holds(own) && !side.holds(offered)
            {
                continue;
            }
            let earlier = std::mem::replace(own, offered.clone());
            // The author of a later proposal may count on this process.
            if earlier.proposed.contains(&own.settled) {
                add_proposals(own, &earlier.proposed);
            }
        }
        let Some(own) = &mut self.state else { return };
        for offered in states() {
            if offered.settled == own.settled {
                add_proposals(own, &offered.proposed);
            }
        }
    }

    /// Frees this side if the seeds have dropped the members that it lacks.
    // Rule regain-quorum (G16).
    fn watch_seeds(&mut self, side: &Side<'_>, now: Time) {
        let Some(state) = &self.state else { return };
        let seeds = &side.around.census.seeds;
        let silent = Vec::from_iter(state.lists().flat_map(|list| side.tally.silent(list)));
        let is_silent = |member: &ListedMember| silent.iter().any(|it| it.name == member.name);
        self.seed_watch.observe(seeds, state.members().map(|it| (it, !is_silent(it))));
        let lacked = if side.holds(state) { &[][..] } else { &silent };
        if !self.seed_watch.have_dropped(seeds, lacked, now) {
            return;
        }
        // Seeds that list only ready nodes may have freed other sides at the same moment.
        let mut yields_to = Vec::new();
        if !seeds.list_this_node {
            let may_run = |member: &&ListedMember| !side.tally.ended.contains(&member.name);
            let members = state.settled.members.iter().filter(may_run);
            yields_to.extend(members.take_while(|member| is_silent(member)).cloned());
        }
        self.seize(side, yields_to);
    }

    // Rule serve-with-quorum (G14).
    fn judge(&mut self, side: &Side<'_>, now: Time) {
        let lack = self.find_lack(side);
        self.lacking_since = lack.map(|_| self.lacking_since.unwrap_or(now));
        let has_lasted = self.lacking_since.is_some_and(|it| now.since(it) >= SHORTAGE_MS_MAX);
        // A member that joins a side with a quorum may not have all links yet.
        let may_be_brief = self.lack.is_none()
            && (self.standing == ListStanding::Held
                || side.around.has_peer_that(ListStanding::Held));
        self.lack = lack.filter(|_| has_lasted || !may_be_brief);
        if lack.is_none() {
            self.standing = ListStanding::Held;
        } else if self.lack.is_some() {
            self.standing = ListStanding::Lacking;
        }
    }

    fn find_lack(&self, side: &Side<'_>) -> Option<UnavailableReason> {
        let Some(state) = &self.state else {
            return Some(UnavailableReason::NoQuorum { reached: 0, counted: 0 });
        };
        for list in state.lists() {
            let Count { reached, counted, has_quorum } = side.tally.count(list, |_| true);
            if !has_quorum {
                return Some(UnavailableReason::NoQuorum { reached, counted });
            }
        }
        rivals(state, side).next().map(|_| UnavailableReason::Yielding)
    }

    /// The first step of a change.
    // Rule list-changes-in-two-steps (G15).
    fn propose(&mut self, side: &Side<'_>) {
        let number = side.next_number(self.state.as_ref());
        let Some(state) = &mut self.state else { return };
        if !state.proposed.is_empty() || !side.is_first_that(ListStanding::Held) {
            return;
        }
        let next = MemberList { number, members: side.next_members(&state.settled) };
        // A member with the later list of another cluster counts only once this one is later still.
        let is_outranked = side.reached_members().iter().any(|member| {
            side.around.state_of(&member.name).is_some_and(|it| it.settled > state.settled)
        });
        if (next.members != state.settled.members || is_outranked) && side.tally.has_quorum(&next) {
            state.proposed.push(next);
        }
    }

    /// The second step: once a quorum of each earlier list knows the latest one, no side can serve
    /// without a quorum of that.
    // Rule list-changes-in-two-steps (G15).
    fn settle(&mut self, side: &Side<'_>) {
        let Some(state) = &mut self.state else { return };
        let Some((latest, earlier)) = state.proposed.split_last() else { return };
        let around = side.around;
        let knows_latest = |process: &Process<'_>| {
            *process.name == around.name
                || around.links.get(process.name) == Some(&Link::WithoutLists)
                || around.state_of(process.name).is_some_and(|it| it.proposed.contains(latest))
        };
        let is_replaced = |list: &MemberList| side.tally.count(list, knows_latest).has_quorum;
        if is_replaced(&state.settled) && earlier.iter().all(is_replaced) {
            state.settled = latest.clone();
            state.proposed.clear();
            let members = &state.settled.members;
            state.yields_to.retain(|rival| {
                !members.iter().any(|it| it.name == rival.name || it.address == rival.address)
            });
        }
    }
}

fn add_proposals(state: &mut ListState, lists: &[MemberList]) {
    for list in lists.iter().filter(|list| **list > state.settled) {
        if let Err(position) = state.proposed.binary_search(list) {
            state.proposed.insert(position, list.clone());
        }
    }
}

/// The members that a freed side yields to now: they are silent, and the seeds list them again.
// Rule regain-quorum (G16).
fn rivals<'s>(state: &'s ListState, side: &Side<'_>) -> impl Iterator<Item = &'s ListedMember> {
    state.yields_to.iter().filter(|member| {
        let is_reached = |process: &Process<'_>| {
            process.is_reached
                && (*process.name == member.name || *process.address == member.address)
        };
        side.around.census.seeds.lists(member)
            && !side.tally.ended.contains(&member.name)
            && !side.tally.processes.iter().any(is_reached)
    })
}
