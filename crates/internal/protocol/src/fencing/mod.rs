//! Decides whether this process serves while it cannot reach all members.
//!
//! ```text
//!  the view, whom it reaches, closed ports, the seeds ─► side ─► tally ─► voting ─┐
//!  the lists of its peers ───────────────────────────────┘         seeds ───┘     ├─► Fencing
//!  the version tokens of its visitors ─► proofs ──────────────────────────────────┘
//! ```
//!
//! A node with clients without tokens serves only with a quorum of the list of members. Any node
//! withdraws on proof of a higher side, unless it has the quorum that such a node needs.

mod proofs;
mod seeds;
mod side;
mod tally;
#[cfg(test)]
mod tests;
mod voting;

use std::collections::{BTreeMap, BTreeSet};

use session::{Incarnation, Time};

use self::proofs::Reach;
pub use self::proofs::Withdrawal;
pub use self::seeds::SeedListing;
pub use self::side::Census;
pub(crate) use self::side::Contacts;
use self::side::{Link, Side, Surroundings};
use self::voting::{SHORTAGE_MS_MAX, Voting};
use crate::limits::{STALLED_MS, index_max};
use crate::member_list::{ListReport, ListStanding, ListState, ListedMember, MemberList, PeerNeed};
use crate::membership::{MemberName, View};
use crate::unavailable::UnavailableReason;

/// What a node does without enough members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FencingPolicy {
    /// It serves, whomever it reaches: `withdraw_when_split = false`.
    Serve,
    /// It withdraws on proof, and also without a quorum if it has clients without tokens.
    Withdraw,
    /// It withdraws without a majority of all nodes, running or not: `"refuse"`.
    Refuse,
}

/// The part of a [`Standing`](crate::Standing) that withdraws it.
///
/// Call [`review`](crate::Standing::review) after each `handle_*`.
#[derive(Debug)]
pub struct Fencing {
    policy: FencingPolicy,
    has_clients_without_tokens: bool,
    around: Surroundings,
    voting: Voting,
    /// The visitors' proofs of another side.
    pub proofs: Withdrawal,
    /// With [`FencingPolicy::Refuse`]: since when this member has had no majority.
    minority_since: Option<Time>,
    has_had_majority: bool,
    /// The epoch and the reached members of the last review; `None` after another input.
    reviewed: Option<(u64, BTreeSet<Incarnation>)>,
    last_review: Time,
    /// The peers that have the present [`report`](Self::report).
    informed: BTreeSet<MemberName>,
    report: ListReport,
    silent: Vec<ListedMember>,
    holds_list: bool,
    peer_need: PeerNeed,
    reason: Option<UnavailableReason>,
}

impl Fencing {
    /// The process of the node `name`. It begins with a fixed `view`, or else with the list of its
    /// session log.
    #[must_use]
    pub fn new(
        name: MemberName,
        policy: FencingPolicy,
        view: &View,
        logged: Option<ListState>,
    ) -> Self {
        let voting = if view.members.is_empty() {
            Voting::new(logged, ListStanding::Stopped)
        } else {
            // Any of them may have a Redis port, until it says otherwise.
            let mut list = MemberList::of_names(0, view.members.iter().map(|it| it.name.clone()));
            list.members.iter_mut().for_each(|member| member.needs_quorum = true);
            Voting::new(Some(list.into()), ListStanding::Held)
        };
        Self {
            policy,
            has_clients_without_tokens: false,
            around: Surroundings { name, ..Surroundings::default() },
            voting,
            proofs: Withdrawal::default(),
            minority_since: None,
            has_had_majority: false,
            reviewed: None,
            last_review: Time(0),
            informed: BTreeSet::new(),
            report: ListReport::default(),
            silent: Vec::new(),
            holds_list: false,
            peer_need: PeerNeed::default(),
            reason: None,
        }
    }

    // --- getters, as of the last review ---

    /// Why this process has withdrawn, if it has.
    #[must_use]
    pub const fn reason(&self) -> Option<UnavailableReason> {
        self.reason
    }

    /// True while the first majority or quorum of this process may just be on its way.
    #[must_use]
    pub fn is_starting(&self, now: Time) -> bool {
        let is_brief = |since| now.since(since) < SHORTAGE_MS_MAX;
        !self.has_had_majority && self.minority_since.is_some_and(is_brief)
    }

    /// True while it reaches too few members, whether it has withdrawn yet or not.
    pub(crate) const fn is_short_of_peers(&self) -> bool {
        self.voting.lacking_since.is_some() || self.minority_since.is_some()
    }

    /// The members that the shards must hear; `None` unless there are clients without tokens.
    pub(crate) fn peer_need(&self) -> Option<&PeerNeed> {
        self.has_clients_without_tokens.then_some(&self.peer_need)
    }

    /// True if it matters which distant members answer.
    pub(crate) fn counts_members(&self) -> bool {
        self.has_clients_without_tokens
            || self.policy == FencingPolicy::Refuse
            || self.needs_quorum()
    }

    /// What the version token of a session must say about this node.
    #[must_use]
    pub fn side_for_tokens(&self, now: Time) -> Option<session::Side> {
        self.proofs.side_for_tokens(now)
    }

    /// What the peers must know. The session log keeps its state.
    #[must_use]
    pub const fn report(&self) -> &ListReport {
        &self.report
    }

    /// True if this node, a connected one or a listed one serves only with a quorum.
    #[must_use]
    pub fn needs_quorum(&self) -> bool {
        self.is_quorum_needed_in_reach()
            || match self.voting.standing {
                ListStanding::Stopped => self.has_needed_quorum(),
                ListStanding::Lacking | ListStanding::Held => self.voting.is_binding(),
            }
    }

    /// True if the last process of this node needed a quorum. An application may create its store
    /// only after the start, when the node could have founded a cluster already.
    fn has_needed_quorum(&self) -> bool {
        let mut listed = self.voting.state.iter().flat_map(ListState::members);
        self.policy == FencingPolicy::Withdraw
            && listed.any(|member| member.name == self.around.name && member.needs_quorum)
    }

    /// The same, without the listed members that are out of reach.
    #[must_use]
    pub fn is_quorum_needed_in_reach(&self) -> bool {
        self.around.needs_quorum || self.around.reports().any(|report| report.needs_quorum)
    }

    /// True if the processes in reach are a quorum of the list, whether they are members or not.
    #[must_use]
    pub const fn holds_list(&self) -> bool {
        self.holds_list
    }

    /// Whether this process and each connected one has a quorum, if its list is that of a running
    /// cluster in which a member needs one.
    #[must_use]
    pub fn quorums(&self) -> BTreeMap<MemberName, bool> {
        let around = &self.around;
        let peers = around.links.keys().filter_map(|name| Some((name, around.report_of(name)?)));
        let mut quorums = BTreeMap::new();
        for (name, report) in peers.chain([(&around.name, &self.report)]) {
            let is_binding = report.state.as_ref().is_some_and(ListState::is_binding);
            if is_binding && report.standing != ListStanding::Stopped {
                quorums.insert(name.clone(), report.standing == ListStanding::Held);
            }
        }
        quorums
    }

    /// The listed members that may run beyond a cut.
    #[must_use]
    pub fn silent(&self) -> &[ListedMember] {
        &self.silent
    }

    /// The listed members whose ports should be probed: the silent ones, and those whose closed port
    /// counts only until before `recheck_at`.
    pub fn ports_to_probe(&self, recheck_at: Time) -> impl Iterator<Item = &ListedMember> {
        let state = self.voting.state.as_ref().filter(|_| self.needs_quorum());
        state.into_iter().flat_map(|it| it.members().chain(&it.yields_to)).filter(move |member| {
            match self.around.ended.get(&member.name) {
                Some(until) => *until <= recheck_at,
                None => self.silent.contains(member),
            }
        })
    }

    // --- inputs ---

    /// From now on, this node has clients whose requests do not say what they have seen.
    pub fn handle_clients_without_tokens(&mut self) {
        self.has_clients_without_tokens = true;
        self.around.needs_quorum = self.policy == FencingPolicy::Withdraw;
        self.reviewed = None;
    }

    /// Returns true if the census is news.
    pub fn handle_census(&mut self, census: Census) -> bool {
        let is_news = self.around.census != census;
        if is_news {
            self.around.census = census;
            self.reviewed = None;
        }
        is_news
    }

    /// A link has come up. `has_lists` is true if the wire version of the peer has them.
    pub fn handle_up(&mut self, peer: MemberName, has_lists: bool) {
        self.informed.remove(&peer);
        self.around.links.insert(peer, if has_lists { Link::Awaited } else { Link::WithoutLists });
        self.reviewed = None;
    }

    /// A link has ended.
    pub fn handle_down(&mut self, peer: &MemberName) {
        self.informed.remove(peer);
        self.around.links.remove(peer);
        self.reviewed = None;
    }

    /// A connected peer has sent its report. A forged number must leave room for later lists.
    pub fn handle_report(&mut self, peer: &MemberName, report: ListReport, now: Time) {
        let is_plausible =
            report.state.as_ref().is_none_or(|it| it.latest().number <= index_max(now));
        if let Some(link) = self.around.links.get_mut(peer).filter(|_| is_plausible) {
            *link = Link::Reported(report);
            self.reviewed = None;
        }
    }

    /// This node does not run, and does not count `until` then or its return.
    pub fn handle_ended(&mut self, node: MemberName, until: Time) {
        if node != self.around.name {
            let known = self.around.ended.entry(node).or_default();
            *known = until.max(*known);
            self.reviewed = None;
        }
    }

    /// A process of this node is a member, and has just got a link.
    pub(crate) fn handle_running(&mut self, node: &MemberName) {
        self.around.ended.remove(node);
        self.reviewed = None;
    }

    /// An operator says that all members out of reach are gone.
    // Rule regain-quorum (G16).
    pub(crate) fn handle_others_gone(&mut self, contacts: Contacts<'_>, now: Time) {
        if contacts.own.is_some() {
            self.voting.seize(&Side::of(&self.around, contacts, now), Vec::new());
        } else {
            self.voting.standing = ListStanding::Stopped;
        }
        self.proofs.handle_others_gone(now);
        self.reviewed = None;
    }

    /// Decides anew.
    pub(crate) fn review(&mut self, contacts: Contacts<'_>, now: Time) {
        self.leave_out_stall(now);
        let Contacts { view, own, reached } = contacts;
        let is_known = |(epoch, members): &(u64, _)| *epoch == view.epoch && members == reached;
        let is_at_rest = self.voting.is_at_rest() && self.around.ended.is_empty();
        if !is_at_rest || !self.reviewed.as_ref().is_some_and(is_known) {
            self.review_list(contacts, now);
            self.reviewed = Some((view.epoch, reached.clone()));
        }
        if own.is_some() {
            self.reason = match self.policy {
                FencingPolicy::Serve => None,
                FencingPolicy::Withdraw => self.review_split(contacts, now),
                FencingPolicy::Refuse => self.review_majority(contacts, now),
            };
        }
    }

    // --- output ---

    /// Calls `send` for each peer that lacks the present report. It returns false to be called again.
    pub fn send_reports(&mut self, mut send: impl FnMut(&MemberName, &ListReport) -> bool) {
        for (peer, link) in &self.around.links {
            if !matches!(link, Link::WithoutLists)
                && !self.informed.contains(peer)
                && send(peer, &self.report)
            {
                self.informed.insert(peer.clone());
            }
        }
    }

    // --- internals ---

    /// The time in which this process has not run does not count towards a shortage of peers. Their
    /// heartbeats may be waiting in its socket.
    // Rule serve-with-quorum (G14).
    fn leave_out_stall(&mut self, now: Time) {
        let gap_ms = now.since(std::mem::replace(&mut self.last_review, now));
        if gap_ms > STALLED_MS {
            for since in self.voting.lacking_since.iter_mut().chain(&mut self.minority_since) {
                *since = since.plus(gap_ms);
            }
        }
    }

    fn review_list(&mut self, contacts: Contacts<'_>, now: Time) {
        let side = Side::of(&self.around, contacts, now);
        self.voting.review(&side, now);
        self.silent = self.voting.silent(&side).into_iter().cloned().collect();
        self.holds_list = self.voting.state.as_ref().is_some_and(|state| side.holds(state));
        self.peer_need = match self.policy {
            _ if contacts.own.is_none() => std::mem::take(&mut self.peer_need),
            FencingPolicy::Serve => PeerNeed::default(),
            FencingPolicy::Withdraw => self.voting.peer_need(&side),
            FencingPolicy::Refuse => {
                let members = contacts.view.members.iter().filter_map(|it| it.incarnation);
                let peers = members.filter(|member| Some(*member) != contacts.own);
                PeerNeed::any_of(peers, self.cluster_size(contacts.view) / 2)
            }
        };
        let report = ListReport {
            state: self.voting.state.clone(),
            standing: self.voting.standing,
            address: self.around.census.own_address.clone(),
            needs_quorum: self.around.needs_quorum,
        };
        if report != self.report {
            self.report = report;
            self.informed.clear();
        }
        // An ended member must not return to the list while its link is still up.
        let state = self.voting.state.as_ref();
        self.around.ended.retain(|name, until| {
            let mut listed = state.iter().flat_map(|it| it.members().chain(&it.yields_to));
            let is_known =
                listed.any(|it| it.name == *name) || self.around.links.contains_key(name);
            now < *until && is_known
        });
    }

    // Rules withdraw-on-proof (G13), serve-with-quorum (G14).
    fn review_split(&mut self, contacts: Contacts<'_>, now: Time) -> Option<UnavailableReason> {
        let reached = contacts.reached.len();
        let mut expected = self.around.census.expected.max(contacts.view.members.len());
        // If some nodes go by the list, the side that has its quorum is the majority for all nodes.
        let is_binding = self.around.needs_quorum || self.voting.is_binding();
        if is_binding && self.holds_list && self.voting.lack.is_none() {
            expected = expected.min(2 * reached - 1);
        } else if is_binding && self.voting.lack.is_some() {
            expected = expected.max(2 * reached + 1);
        }
        self.proofs.handle_tick(Reach { processes: contacts.reached.clone(), expected }, now);
        let has_proof = self.proofs.is_withdrawn() && !(is_binding && self.voting.lack.is_none());
        let lack = self.voting.lack.filter(|_| self.around.needs_quorum);
        lack.or_else(|| has_proof.then_some(UnavailableReason::Withdrawn))
    }

    /// A new process does not serve before it has had a majority.
    // Rule serve-with-quorum (G14).
    fn review_majority(&mut self, contacts: Contacts<'_>, now: Time) -> Option<UnavailableReason> {
        let reached = contacts.reached.len();
        let members = self.cluster_size(contacts.view);
        if 2 * reached > members {
            self.has_had_majority = true;
            self.minority_since = None;
            return None;
        }
        let since = *self.minority_since.get_or_insert(now);
        let refuses = !self.has_had_majority || now.since(since) >= SHORTAGE_MS_MAX;
        refuses.then_some(UnavailableReason::NoMajority { reached, members })
    }

    fn cluster_size(&self, view: &View) -> usize {
        view.members.len().max(self.around.census.size)
    }
}
