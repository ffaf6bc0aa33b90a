//! Decides how this process becomes a member of the cluster, stays one, and leaves. It is a state
//! machine without a clock, randomness, task, lock, socket or file; the module `membership_task`
//! drives it.
//!
//! ```text
//!  inputs ─► Knowledge ─► the parts that decide ─► actions
//!
//!  seeds               what the seeds have answered    healing           found, recover, merge
//!  peer_statuses       what each peer has said         joining           join, catch up
//!  suspected_members   who does not answer             admission         the first requests
//!  known_cluster       the latest snapshots            departure         drain, leave, exit
//!  shard_view          the view of the shards          leader            remove, choose voters
//!  member_record       the members before the start    outsiders         sessions elsewhere
//!  missing_nodes       who should be a member          restore           sessions in logs
//!                                                      discovery         whom to connect with
//!                                                      status_broadcast  what to tell the peers
//!                                                      progress          what to tell operators
//!                                                      rest              when ticks may be rare
//! ```
//!
//! Only [`MembershipMachine`] changes the knowledge. Each part reads it, and owns its own state.

mod admission;
mod debounced;
mod departure;
mod discovery;
mod former_members;
mod healing;
mod inputs;
mod joining;
mod knowledge;
mod known_cluster;
mod leader;
mod member_record;
mod missing_nodes;
mod mixed_restore;
mod new_group;
mod output;
mod outsiders;
mod peer_statuses;
mod progress;
mod proposals;
mod rest;
mod restore;
mod seeds;
mod shard_view;
mod status_broadcast;
mod suspected_members;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use membership::{
    ClusterSnapshot, MembershipMessage, NodeDetails, NodeStatus, ProposeError, RequestSender,
};
use protocol::clusters::{ClusterStep, RECOVER_AFTER_MS};
use protocol::persistence::{ListId, LogReport};
use protocol::{MemberName, next_heartbeat_after};
use session::{Incarnation, Time};

use crate::config::ClusterSection;
use crate::persistence::RestoreProgress;
use admission::Admission;
use departure::{Departure, has_nothing_to_leave};
use discovery::Discovery;
pub(crate) use discovery::Wanted;
use former_members::FormerMembers;
use healing::Healing;
pub(crate) use inputs::{
    Connection, LocalLog, LocalNode, LocalVoter, Observation, ShardStatus, Stage, TICK,
};
use joining::Joining;
use knowledge::Knowledge;
pub(crate) use knowledge::Route;
use known_cluster::is_plausible;
use leader::Leader;
pub(crate) use member_record::{LastCluster, MemberRecord};
use mixed_restore::HiddenVersion;
pub(crate) use new_group::NewGroup;
pub(crate) use output::Action;
use output::Output;
use outsiders::Outsiders;
pub(crate) use peer_statuses::Addition;
pub(crate) use progress::Progress;
use progress::ProgressReporter;
pub(crate) use proposals::ProposalKind;
use proposals::Proposals;
use rest::{REST_AFTER, is_cluster_steady};
use restore::{LogSurroundings, Restore};
pub(crate) use seeds::{Answer, Found, LookupError};
use status_broadcast::{OwnStatus, StatusBroadcast};

/// The membership of this process.
///
/// It has getters, `handle_*` for what has happened, verbs for commands, and `poll_*` for output.
/// Whenever something happens, the caller:
///
/// 1. calls [`observe`](Self::observe), and passes on the event, command or tick;
/// 2. reports its voter: [`handle_voter`](Self::handle_voter) and
///    [`handle_raft_snapshot`](Self::handle_raft_snapshot);
/// 3. calls [`choose_cluster`](Self::choose_cluster);
/// 4. lets its log review the [`log_surroundings`](Self::log_surroundings), and calls
///    [`handle_log_report`](Self::handle_log_report);
/// 5. calls [`advance`](Self::advance), and publishes [`poll_progress`](Self::poll_progress).
///
/// After each of these steps it carries out all that [`poll_action`](Self::poll_action) returns,
/// because the next step depends on the results.
pub(crate) struct MembershipMachine {
    known: Knowledge,
    output: Output,
    healing: Healing,
    former_members: FormerMembers,
    joining: Joining,
    admission: Admission,
    departure: Departure,
    leader: Leader,
    outsiders: Outsiders,
    restore: Restore,
    hidden_version: HiddenVersion,
    discovery: Discovery,
    broadcast: StatusBroadcast,
    progress: ProgressReporter,
    /// When something last happened, other than a tick or the repetition of a status.
    last_news: Duration,
}

impl MembershipMachine {
    pub(crate) fn new(local: LocalNode, config: ClusterSection, record: MemberRecord) -> Self {
        Self {
            known: Knowledge::new(local, config, record),
            output: Output::default(),
            healing: Healing::default(),
            former_members: FormerMembers::default(),
            joining: Joining::default(),
            admission: Admission::default(),
            departure: Departure::default(),
            leader: Leader::default(),
            outsiders: Outsiders::default(),
            restore: Restore::default(),
            hidden_version: HiddenVersion::default(),
            discovery: Discovery::default(),
            broadcast: StatusBroadcast::default(),
            progress: ProgressReporter::default(),
            last_news: Duration::ZERO,
        }
    }

    // --- getters ---

    pub(crate) const fn local(&self) -> &LocalNode {
        &self.known.local
    }

    pub(crate) const fn stage(&self) -> Stage {
        self.known.stage
    }

    /// The latest snapshot of this node's cluster.
    pub(crate) const fn snapshot(&self) -> Option<&ClusterSnapshot> {
        self.known.cluster.snapshot()
    }

    /// Where a proposal goes; `None` if there is no leader to ask.
    pub(crate) fn route(&self) -> Option<Route> {
        self.known.route()
    }

    /// The sender of a request to this node's voter; `None` if it is not connected.
    pub(crate) fn request_sender(&self, peer: MemberName) -> Option<RequestSender> {
        self.leader.request_sender(&self.known, peer)
    }

    pub(crate) const fn restore_progress(&self) -> &RestoreProgress {
        self.restore.progress()
    }

    /// `is_idle` says whether the other members have all writes of this process.
    pub(crate) fn log_surroundings(&self, is_idle: impl FnOnce() -> bool) -> LogSurroundings<'_> {
        LogSurroundings::of(&self.known, self.departure.is_finishing().then(is_idle))
    }

    /// Ask this after [`advance`](Self::advance). Returns the time of sessions until which the
    /// machine needs no tick, unless there is [news](Self::handle_news).
    // Rule idle-nodes-rest (D18).
    pub(crate) fn rest_until(&self) -> Option<Time> {
        let may_rest = self.known.now() >= self.last_news + REST_AFTER
            && self.healing.stuck_ms() == 0
            && *self.restore.progress() == RestoreProgress::default()
            && is_cluster_steady(&self.known);
        may_rest.then(|| next_heartbeat_after(self.known.observed.session_time))
    }

    /// True if that peer has said the same in its last status.
    pub(crate) fn knows_status(
        &self,
        peer: &MemberName,
        status: &NodeStatus,
        details: Option<NodeDetails>,
        addition: &Addition,
    ) -> bool {
        self.known.peers.get(peer).is_some_and(|it| it.is_repeated_by(status, details, addition))
    }

    // --- what has happened ---

    /// The last input was neither a tick nor the repetition of a status.
    pub(crate) const fn handle_news(&mut self) {
        self.last_news = self.known.now();
    }

    /// Takes the present time and connections. The time never goes back.
    pub(crate) fn observe(&mut self, observed: Observation) {
        self.known.peers.handle_time(observed.now);
        self.output.proposals.handle_time(observed.now);
        self.known.observed = observed;
    }

    /// A [`TICK`] has passed. `expired_absent` is an absent process whose time to return is over.
    pub(crate) fn handle_tick(
        &mut self,
        unreachable: BTreeSet<Incarnation>,
        expired_absent: Option<Incarnation>,
    ) {
        let known = &mut self.known;
        known.suspected.update(known.cluster.members(), unreachable, known.observed.now);
        // Members notice each other's failure by heartbeats.
        let mut unwatched = known.observed.connections.clone();
        unwatched.retain(|_, peer| !(known.is_member() && peer.is_member));
        for peer in known.peers.tick_without_heartbeats(unwatched.into_keys().collect()) {
            self.output.push(Action::Disconnect(peer));
        }
        self.leader.handle_tick(known, expired_absent, &mut self.output);
        self.healing.handle_tick(known);
        if let Some(view) = known.cluster.view() {
            known.missing.handle_tick(&known.seeds, view, known.observed.now);
            self.output.push(Action::NoteLackOfMembers(known.missing.has_failed_member()));
        }
        self.doubt_missing_sessions();
        self.known.peers.forget_silent(self.known.cluster.members());
    }

    pub(crate) fn handle_connected(&mut self, peer: MemberName, shards: &ShardStatus) {
        self.restore.handle_connected(&peer);
        let message = self.own_status(shards).message_for(&self.known, &peer);
        self.output.push(Action::Send(peer, message));
    }

    pub(crate) fn handle_disconnected(&mut self, peer: &MemberName) {
        self.known.peers.handle_disconnected(peer);
    }

    /// The status of a peer, which has an `incarnation` if it is a member.
    pub(crate) fn handle_status(
        &mut self,
        peer: MemberName,
        incarnation: Option<Incarnation>,
        status: NodeStatus,
        details: Option<NodeDetails>,
        addition: Addition,
    ) {
        self.leader.handle_status(&self.known, incarnation, &status, details);
        self.known.peers.handle_status(peer, status, details, addition, self.known.observed.now);
    }

    /// A peer has sent a snapshot, of this node's cluster or of another one.
    pub(crate) fn handle_snapshot(&mut self, peer: &MemberName, snapshot: ClusterSnapshot) {
        let known = &mut self.known;
        if !known.cluster.lacks(snapshot.version()) {
            return;
        }
        if !snapshot.is_well_formed()
            || !known.is_plausible(snapshot.version())
            || !known.cluster.accepts(peer, snapshot.group, &known.peers, known.leads())
        {
            self.output.push(Action::CountRefusedSnapshot);
        } else if known.cluster.generation() == Some(snapshot.group.generation) {
            self.adopt(snapshot);
        } else {
            known.cluster.insert_other(snapshot);
        }
    }

    pub(crate) fn handle_found(&mut self, found: Found) {
        self.known.seeds.handle_found(found);
    }

    /// The state of this node's voter; `None` while it has none.
    pub(crate) fn handle_voter(&mut self, voter: Option<LocalVoter>) {
        self.known.voter = voter;
    }

    /// The Raft log of this node's voter yields a newer snapshot. A forged log may go beyond every
    /// generation that other nodes accept; the voter is then replaced by an empty one.
    pub(crate) fn handle_raft_snapshot(&mut self, snapshot: ClusterSnapshot) {
        // This node's own generation may be a little ahead of the bound.
        let later = self.known.observed.session_time.plus(RECOVER_AFTER_MS);
        if is_plausible(snapshot.version(), later) {
            self.adopt(snapshot);
        } else {
            self.output.push(Action::CountRefusedSnapshot);
            self.output.push(Action::StopVoter);
        }
    }

    /// The first snapshot of the group that this node has founded; `None` if its voter has failed.
    pub(crate) fn handle_founded(&mut self, snapshot: Option<ClusterSnapshot>) {
        match snapshot {
            Some(snapshot) => self.adopt(snapshot),
            None => self.stay(),
        }
    }

    /// The known view is on the disk, so the shards may have it.
    // Rule views-synced-first (J3).
    pub(crate) fn handle_view_logged(&mut self) {
        let Some(view) = self.known.cluster.view().cloned() else { return };
        self.doubt_missing_sessions();
        if !self.known.shard_view.would_adopt(&view) {
            self.known.shard_view.keep();
            return;
        }
        self.output.push(Action::PassViewOn(view.clone()));
        let incarnation = self.known.listed_incarnation();
        if incarnation.is_some() && self.former_members.are_replaced_by(view.members.len()) {
            self.former_members.set(&self.known, 0, &mut self.output);
            if let Some(last) = self.known.record.update(&view) {
                self.output.push(Action::Record(last));
            }
        }
        self.known.shard_view.replace(view, incarnation);
    }

    pub(crate) fn handle_proposed(
        &mut self,
        kind: ProposalKind,
        result: &Result<(), ProposeError>,
    ) {
        match kind {
            ProposalKind::Join => self.joining.handle_join_result(result),
            ProposalKind::Synced(epoch) => self.joining.handle_synced_result(epoch, result),
            ProposalKind::Drain => self.departure.handle_drain_result(),
            ProposalKind::Remove(member) => {
                self.leader.handle_remove_result(&self.known, member, result);
            }
            ProposalKind::Leave
            | ProposalKind::ChangeVoters
            | ProposalKind::Resize
            | ProposalKind::ExpireAbsent
            | ProposalKind::SetProtocol => {}
        }
        self.output.proposals.handle_result(kind, result, self.known.now());
    }

    /// The report of this node's log of sessions; `None` if it has none.
    pub(crate) fn handle_log_report(&mut self, report: Option<LogReport>) {
        let unrestored = self.restore.handle_report(&self.known, report);
        self.output.push(Action::ExpectSessions(unrestored));
    }

    pub(crate) fn handle_list_sent(&mut self, peer: MemberName, list: ListId) {
        self.restore.handle_list_sent(peer, list, self.known.now());
    }

    // --- commands ---

    /// Begins to hand over the sessions, but stays a member.
    pub(crate) fn drain(&mut self) {
        self.known.stage = self.known.stage.max(Stage::Draining);
    }

    /// Hands over the sessions and leaves the cluster, until [`Action::ReportLeft`].
    pub(crate) const fn leave(&mut self) {
        self.known.stage = Stage::Leaving;
    }

    /// All writes are flushed. The process may exit at [`Action::ReportFinished`].
    pub(crate) const fn finish(&mut self) {
        self.departure.finish(self.known.now());
    }

    /// Recovers for an operator, even with a minority. Returns the names of the members, or why a
    /// recovery is the wrong step. `unreachable` may have grown since the last tick.
    pub(crate) fn force_recovery(
        &mut self,
        unreachable: BTreeSet<Incarnation>,
    ) -> Result<Vec<String>, String> {
        let known = &mut self.known;
        known.suspected.update(known.cluster.members(), unreachable, known.observed.now);
        if let Some(refusal) = self.restore.recovery_refusal(&self.known) {
            return Err(refusal);
        }
        self.former_members.set(&self.known, 0, &mut self.output);
        Ok(self.recover())
    }

    /// Founds, recovers or merges if one of them is due, and otherwise brings the voter and the
    /// shards up to the known snapshot. `is_name_in_use` says whether the other nodes refuse this
    /// process, because another one has its name.
    pub(crate) fn choose_cluster(&mut self, is_name_in_use: impl Fn() -> bool) {
        let known = &self.known;
        let has_sessions = self.restore.report().is_some_and(|log| log.sessions > 0);
        self.healing.review_seeds(known, has_sessions);
        match self.healing.decide(known, self.leader.blocked_ms(known), is_name_in_use) {
            ClusterStep::Stay => self.stay(),
            ClusterStep::Follow(generation) => self.follow(generation),
            ClusterStep::Found => {
                let count = known.record.size().unwrap_or(known.config.expect);
                self.former_members.raise(known, count, &mut self.output);
                self.found();
            }
            ClusterStep::Recover => {
                let members = known.cluster.members().len();
                let in_reach = 1 + known.reached_nodes().len();
                self.former_members.raise(known, members, &mut self.output);
                // Survivors with different views may recover at once, and share the restarted
                // nodes. Only one of them can get most of all nodes.
                if 2 * self.recover().len() <= members {
                    self.former_members.raise(&self.known, in_reach, &mut self.output);
                }
            }
        }
    }

    /// Takes every step that is possible within the chosen cluster.
    pub(crate) fn advance(&mut self, shards: &ShardStatus, log: Option<LocalLog>) {
        self.outsiders.end_doubt(&self.known, &mut self.output);
        self.admission.advance(&self.known, self.restore.holds_requests(), &mut self.output);
        self.request_snapshots();
        let own_status = self.own_status(shards);
        let Self { known, output, .. } = self;
        let stuck_ms = self.healing.stuck_ms();
        if has_nothing_to_leave(known, shards, stuck_ms) {
            output.push(Action::ReportLeft);
        } else {
            self.joining.advance(known, shards, output);
            self.departure.advance(known, shards, stuck_ms, output);
        }
        self.hidden_version.advance(known, output);
        if let Some(peers) = self.discovery.poll_peers(known) {
            output.push(Action::Dial(peers));
        }
        output.push(Action::Search(self.discovery.wanted(known)));
        self.broadcast.advance(known, own_status, output);
        if let Some(list) = log.and_then(|log| log.list) {
            self.restore.send_lists(known, list, output);
        }
        if self.departure.may_exit(known, log) {
            output.push(Action::ReportFinished);
        }
    }

    // --- output ---

    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.output.poll()
    }

    /// The progress for health and status; logs what is new in it. `certificate_problem` says why
    /// the other nodes refuse this one, if they do.
    pub(crate) fn poll_progress(
        &mut self,
        certificate_problem: impl Fn() -> Option<String>,
    ) -> Progress {
        self.progress.report(
            &self.known,
            &self.joining,
            self.healing.obstacle(),
            &self.restore,
            certificate_problem,
        )
    }

    // --- internals ---

    /// Makes a snapshot the known one, if it is newer, and tells the parts what follows from it.
    fn adopt(&mut self, snapshot: ClusterSnapshot) {
        let known = &mut self.known;
        if known.cluster.version() >= Some(snapshot.version()) {
            return;
        }
        if known.cluster.group() != Some(snapshot.group) {
            // What was proposed to the previous group says nothing about the next one.
            self.output.proposals = Proposals::default();
            self.output.push(Action::CancelProposals);
            self.joining.handle_new_group();
            self.healing.handle_new_group();
        }
        self.leader.handle_view(&snapshot.view, known.now());
        self.discovery.handle_view(&snapshot.view, &snapshot.voters);
        if let Some(before) = known.cluster.view() {
            known.missing.handle_view(
                &known.local.name,
                before,
                &snapshot.view,
                known.observed.now,
            );
            self.output.push(Action::NoteLackOfMembers(known.missing.has_failed_member()));
        }
        known.seeds.forget_remembered();
        known.shard_view.handle_newer_snapshot();
        let was_listed = known.listed_incarnation().is_some();
        known.cluster.replace(snapshot);
        if was_listed && known.listed_incarnation().is_none() {
            self.healing.handle_removal();
        }
        self.log_view();
    }

    /// Asks for the known view to be logged, if the shards lack it and may have it.
    fn log_view(&mut self) {
        if let Some(view) = self.known.cluster.view()
            && !self.known.shard_view.is_current()
            && self.known.retired_incarnation().is_none()
        {
            self.output.push(Action::LogView(view.clone()));
        }
    }

    fn stay(&mut self) {
        self.restart_outdated_voter();
        self.log_view();
    }

    fn restart_outdated_voter(&mut self) {
        let Some(group) = self.known.cluster.group() else { return };
        let running = self.known.voter.as_ref().filter(|voter| voter.status.raft.is_some());
        if running.is_none_or(|voter| voter.group < group) {
            self.output.push(Action::StartVoter(group));
        }
    }

    fn found(&mut self) {
        let group = self.healing.found(&self.known);
        self.leader.handle_founding(&self.known);
        self.output.push(Action::FoundGroup(Box::new(group)));
    }

    /// Returns the names of the members. A node that is not a member founds a cluster.
    fn recover(&mut self) -> Vec<String> {
        let Some(view) = self.known.cluster.view().filter(|_| self.known.can_continue_view())
        else {
            self.found();
            return vec![self.known.local.name.to_string()];
        };
        let (group, names) = self.healing.recover(&self.known, view);
        self.output.push(Action::FoundGroup(Box::new(group)));
        names
    }

    // Rule follow-higher-generation (G4).
    fn follow(&mut self, generation: u64) {
        let Some(snapshot) = self.known.cluster.take_other(generation) else { return };
        if self.known.shard_view.has_been_member() {
            tracing::info!("the cluster has formed anew; this node follows with its sessions");
        }
        let peers = &self.known.peers;
        let leader = peers.leaders(snapshot.group).find_map(|name| peers.details(name));
        let count = leader.map_or(0, |details| details.former_members);
        self.former_members.set(&self.known, count, &mut self.output);
        self.output.push(Action::StartVoter(snapshot.group));
        self.adopt(snapshot);
    }

    fn request_snapshots(&mut self) {
        let leads = self.known.leads();
        let Knowledge { cluster, peers, observed, .. } = &mut self.known;
        for peer in cluster.poll_requests(peers, leads, observed.now) {
            self.output.push(Action::Send(peer, MembershipMessage::SnapshotRequest));
        }
    }

    fn doubt_missing_sessions(&mut self) {
        let has_founded_blindly = self.healing.has_founded_blindly(self.known.now());
        self.outsiders.doubt(&self.known, has_founded_blindly, &mut self.output);
    }

    fn own_status(&self, shards: &ShardStatus) -> OwnStatus {
        let known = &self.known;
        let details = NodeDetails {
            configured: known.local.replication.configured(),
            last_unanimous: self.leader.last_unanimous(),
            founding_version: known.record.founding_version(),
            has_founding_majority: known.has_founding_majority(),
            is_member: known.can_continue_view(),
            may_hold_sessions: known.is_member() || shards.has_sessions_to_return,
            former_members: self.former_members.count(),
            is_stopping: known.is_stopping(),
            has_founded_blindly: self.healing.has_founded_blindly(known.now()),
            has_leader: known.has_leader(),
        };
        OwnStatus::new(known, details, shards, self.restore.report())
    }
}
