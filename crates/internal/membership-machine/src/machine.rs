//! Passes each input to the parts that it concerns, and runs the parts in their order.

use std::collections::BTreeSet;
use std::time::Duration;

use protocol::persistence::{ListId, LogReport};
use protocol::wire::WIRE_VERSION_MIN;
use protocol::{Census, MemberName, next_heartbeat_after};
use session::{Incarnation, Time};

use crate::admission::Admission;
use crate::census::take_census;
use crate::clusters::{ClusterStep, RECOVER_AFTER_MS};
use crate::departure::{Departure, has_nothing_to_leave};
use crate::discovery::Discovery;
use crate::founding::Founding;
use crate::healing::{Healing, with_new_address, without_members};
use crate::idle::{IDLE_AFTER, is_cluster_steady};
use crate::inputs::{LocalLog, LocalNode, Observation, Settings, ShardStatus, Stage, Stop};
use crate::joining::Joining;
use crate::knowledge::{Knowledge, Route};
use crate::known_cluster::is_plausible;
use crate::leader::Leader;
use crate::message::{ClusterSnapshot, MembershipMessage, NodeStatus, VoterGroup};
use crate::other_clusters::OtherClusters;
use crate::output::{Action, Output};
use crate::progress::{Progress, ProgressReporter};
use crate::proposals::{ProposalKind, Proposals};
use crate::raft::{LocalVoter, ProposeError, RequestSender};
use crate::restore::{LogSurroundings, Restore};
use crate::restore_progress::RestoreProgress;
use crate::seeds::SearchResults;
use crate::share::Share;
use crate::status_broadcast::StatusBroadcast;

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
pub struct MembershipMachine {
    known: Knowledge,
    output: Output,
    founding: Founding,
    healing: Healing,
    joining: Joining,
    admission: Admission,
    departure: Departure,
    leader: Leader,
    other_clusters: OtherClusters,
    restore: Restore,
    discovery: Discovery,
    broadcast: StatusBroadcast,
    progress: ProgressReporter,
    /// When something last happened, other than a tick or the repetition of a status.
    last_news: Duration,
}

impl MembershipMachine {
    /// The machine of a process that has just started.
    pub fn new(local: LocalNode, settings: Settings) -> Self {
        Self {
            known: Knowledge::new(local, settings),
            output: Output::default(),
            founding: Founding::default(),
            healing: Healing::default(),
            joining: Joining::default(),
            admission: Admission::default(),
            departure: Departure::default(),
            leader: Leader::default(),
            other_clusters: OtherClusters::default(),
            restore: Restore::default(),
            discovery: Discovery::default(),
            broadcast: StatusBroadcast::default(),
            progress: ProgressReporter::default(),
            last_news: Duration::ZERO,
        }
    }

    // --- getters ---

    /// This node, as the cluster knows it.
    pub const fn local(&self) -> &LocalNode {
        &self.known.local
    }

    /// How far this process is on the way to its stop.
    pub const fn stage(&self) -> Stage {
        self.known.stage
    }

    /// The latest snapshot of this node's cluster.
    pub const fn snapshot(&self) -> Option<&ClusterSnapshot> {
        self.known.cluster.snapshot()
    }

    /// What the fencing of this node must know.
    pub fn census(&self) -> Census {
        take_census(&self.known, self.progress.expected_nodes(&self.known))
    }

    /// Where a proposal goes; `None` if there is no leader to ask.
    pub fn route(&self) -> Option<Route> {
        self.known.route()
    }

    /// The sender of a request to this node's voter; `None` if it is not connected.
    pub fn request_sender(&self, peer: MemberName) -> Option<RequestSender> {
        self.leader.request_sender(&self.known, peer)
    }

    /// How far the sessions are back from the logs in reach.
    pub const fn restore_progress(&self) -> &RestoreProgress {
        self.restore.progress()
    }

    /// `is_idle` says whether the other members have all writes of this process.
    pub fn log_surroundings(&self, is_idle: impl FnOnce() -> bool) -> LogSurroundings<'_> {
        LogSurroundings::of(&self.known, self.departure.is_finishing().then(is_idle))
    }

    /// Ask this after [`advance`](Self::advance). Returns the time of sessions until which the
    /// machine needs no tick, unless there is [news](Self::handle_news).
    // Rule idle-nodes-skip-ticks (D18).
    pub fn idle_until(&self) -> Option<Time> {
        let may_idle = self.known.now() >= self.last_news + IDLE_AFTER
            && self.healing.stuck_ms() == 0
            && *self.restore.progress() == RestoreProgress::default()
            && is_cluster_steady(&self.known);
        may_idle.then(|| next_heartbeat_after(self.known.observed.session_time))
    }

    /// True if that peer has said the same in its last status.
    pub fn knows_status(&self, peer: &MemberName, status: &NodeStatus) -> bool {
        self.known.peers.status(peer) == Some(status)
    }

    // --- what has happened ---

    /// The last input was neither a tick nor the repetition of a status.
    pub const fn handle_news(&mut self) {
        self.last_news = self.known.now();
    }

    /// Takes the present time and connections. The time never goes back.
    pub fn observe(&mut self, observed: Observation) {
        self.known.peers.handle_time(observed.now);
        self.output.proposals.handle_time(observed.now);
        self.known.observed = observed;
    }

    /// A [`TICK`](crate::TICK) has passed. `expired_absent` is an absent process whose time to return is over.
    pub fn handle_tick(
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
        self.founding.handle_tick(known);
        self.healing.handle_tick(known);
        let return_within = known.settings.return_within;
        known.missing.handle_tick(
            &known.seeds,
            known.cluster.members(),
            return_within,
            known.observed.now,
        );
        self.output.push(Action::NoteLackOfMembers(known.missing.has_failed_member()));
        self.await_other_clusters();
        self.known.peers.forget_silent(self.known.cluster.members());
    }

    /// A link with a peer has come up.
    pub fn handle_connected(&mut self, peer: MemberName, shards: &ShardStatus) {
        self.restore.handle_connected(&peer);
        let message = MembershipMessage::Status(Box::new(self.own_status(shards)));
        self.output.push(Action::Send(peer, message));
    }

    /// The link with a peer has ended.
    pub fn handle_disconnected(&mut self, peer: &MemberName) {
        self.known.peers.handle_disconnected(peer);
    }

    /// The status of a peer, which has an `incarnation` if it is a member.
    pub fn handle_status(
        &mut self,
        peer: MemberName,
        incarnation: Option<Incarnation>,
        status: NodeStatus,
    ) {
        self.leader.handle_status(&self.known, incarnation, &status);
        // Nodes may have left before this process started.
        if status.leads && incarnation.is_some() && status.planned_size > 0 {
            let members = self.known.cluster.members().len();
            self.known.planned_size.lower_to(status.planned_size, members);
        }
        self.known.peers.handle_status(peer, status, self.known.observed.now);
    }

    /// A peer has sent a snapshot, of this node's cluster or of another one.
    pub fn handle_snapshot(&mut self, peer: &MemberName, snapshot: ClusterSnapshot) {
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

    /// The search has new results.
    pub fn handle_found(&mut self, found: SearchResults) {
        self.known.seeds.handle_found(found, &self.known.local.address);
    }

    /// The first answer of a seed or of another machine shows the address of this node. A member that
    /// shares a cluster already, with nodes on its own machine, joins again with its data (rule G6).
    pub fn handle_address(&mut self, address: String) {
        let known = &mut self.known;
        known.local.is_address_guessed = false;
        if known.local.address == address {
            return;
        }
        tracing::info!("this node advertises {address} from now on");
        if let Some(view) = known.cluster.view()
            && view.members.len() == 1
            && known.can_continue_view()
        {
            self.output.push(Action::FoundGroup(Box::new(with_new_address(known, view, &address))));
        }
        known.local.address = address;
    }

    /// The state of this node's voter; `None` while it has none.
    pub fn handle_voter(&mut self, voter: Option<LocalVoter>) {
        self.known.voter = voter;
    }

    /// The Raft log of this node's voter yields a newer snapshot. A forged log may go beyond every
    /// generation that other nodes accept; the voter is then replaced by an empty one.
    pub fn handle_raft_snapshot(&mut self, snapshot: ClusterSnapshot) {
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
    pub fn handle_founded(&mut self, snapshot: Option<ClusterSnapshot>) {
        match snapshot {
            Some(snapshot) => self.adopt(snapshot),
            None => self.stay(),
        }
    }

    /// The known view is on the disk, so the shards may have it.
    // Rule views-synced-first (J3).
    pub fn handle_view_logged(&mut self) {
        let Some(view) = self.known.cluster.view().cloned() else { return };
        self.await_other_clusters();
        if !self.known.shard_view.would_adopt(&view) {
            self.known.shard_view.keep();
            return;
        }
        self.output.push(Action::PassViewOn(view.clone()));
        let incarnation = self.known.listed_incarnation();
        self.known.shard_view.replace(view, incarnation);
    }

    /// A proposal has ended.
    pub fn handle_proposed(&mut self, kind: ProposalKind, result: &Result<(), ProposeError>) {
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
            | ProposalKind::ExpireAbsent => {}
        }
        self.output.proposals.handle_result(kind, result, self.known.now());
    }

    /// The report of this node's log of sessions; `None` if it has none.
    pub fn handle_log_report(&mut self, report: Option<LogReport>) {
        self.known.writes_log = report.as_ref().is_some_and(|report| report.is_written);
        let unrestored = self.restore.handle_report(&self.known, report);
        self.output.push(Action::ExpectSessions(unrestored));
    }

    /// A list of processes has left for a peer.
    pub fn handle_list_sent(&mut self, peer: MemberName, list: ListId) {
        self.restore.handle_list_sent(peer, list, self.known.now());
    }

    // --- commands ---

    /// Begins to hand over the sessions, unless it keeps them, but stays a member.
    pub fn drain(&mut self, stop: Stop) {
        self.departure.handle_stop(stop);
        self.known.stage = self.known.stage.max(Stage::Draining);
    }

    /// Hands over the sessions and leaves the cluster, until [`Action::ReportLeft`].
    pub const fn leave(&mut self) {
        self.known.stage = Stage::Leaving;
    }

    /// All writes are flushed. The process may exit at [`Action::ReportFinished`].
    pub const fn finish(&mut self) {
        self.departure.finish(self.known.now());
    }

    /// An operator says that the node at this address is gone. Returns false unless
    /// [`Progress::remembered`] has the address.
    pub fn forget(&mut self, address: String) -> bool {
        let is_remembered = self.known.missing.remembered().contains_key(&address);
        if is_remembered {
            self.known.missing.forget(&address);
            self.known.seeds.dismiss(address);
            let Knowledge { planned_size, cluster, .. } = &mut self.known;
            planned_size.lower_to(planned_size.get().saturating_sub(1), cluster.members().len());
        }
        is_remembered
    }

    /// Recovers for an operator, even with a minority. Returns the names of the members, or why a
    /// recovery is the wrong step. `unreachable` may have grown since the last tick.
    pub fn force_recovery(
        &mut self,
        unreachable: BTreeSet<Incarnation>,
    ) -> Result<Vec<String>, String> {
        let known = &mut self.known;
        known.suspected.update(known.cluster.members(), unreachable, known.observed.now);
        if let Some(refusal) = self.restore.recovery_refusal(&self.known) {
            return Err(refusal);
        }
        self.known.kept_shares.give_up();
        Ok(self.recover())
    }

    /// The recovery for an operator has taken effect. No node that is missing now counts against this
    /// one any more, although [`Progress::missing`] still names it.
    // Rule serve-with-quorum (G14).
    pub fn give_up_missing_nodes(&mut self) {
        self.known.missing.give_up();
        self.known.planned_size.lower_to(0, self.known.cluster.members().len());
    }

    /// Founds, recovers or merges if one of them is due, and otherwise brings the voter and the
    /// shards up to the known snapshot. `is_name_in_use` says whether the other nodes refuse this
    /// process, because another one has its name.
    pub fn choose_cluster(&mut self, is_name_in_use: impl Fn() -> bool) {
        let known = &self.known;
        let mut step = self.healing.decide(known, self.leader.blocked_ms(known), &is_name_in_use);
        if step == ClusterStep::Stay && known.cluster.view().is_none() {
            let has_sessions = self.restore.report().is_some_and(|log| log.sessions > 0);
            if self.founding.review(known, has_sessions, is_name_in_use()) {
                step = ClusterStep::Found;
            }
        }
        match step {
            ClusterStep::Stay => self.stay(),
            ClusterStep::Follow(generation) => self.follow(generation),
            ClusterStep::Found => self.found(),
            ClusterStep::Recover => _ = self.recover(),
        }
    }

    /// Takes every step that is possible within the chosen cluster.
    pub fn advance(&mut self, shards: &ShardStatus, log: Option<LocalLog>) {
        self.review_shares();
        self.other_clusters.end_wait(&self.known, &mut self.output);
        self.admission.advance(&self.known, self.restore.holds_requests(), &mut self.output);
        self.request_snapshots();
        let own_status = self.own_status(shards);
        let Self { known, output, .. } = self;
        let stuck_ms = self.healing.stuck_ms();
        if has_nothing_to_leave(known, shards) {
            output.push(Action::ReportLeft);
        } else {
            self.joining.advance(known, shards, output);
            self.departure.advance(known, shards, stuck_ms, output);
        }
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

    /// The next thing to do.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.output.poll()
    }

    /// The progress for health and status; logs what is new in it. `certificate_problem` says why
    /// the other nodes refuse this one, if they do.
    pub fn poll_progress(&mut self, certificate_problem: impl Fn() -> Option<String>) -> Progress {
        self.progress.report(
            &self.known,
            &self.joining,
            self.founding.obstacle(),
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
            known.planned_size.handle_view(before, &snapshot.view);
            self.output.push(Action::NoteLackOfMembers(known.missing.has_failed_member()));
        }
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
        let group = without_members(&self.known);
        self.founding.handle_founding(&self.known);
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
        self.output.push(Action::StartVoter(snapshot.group));
        self.adopt(snapshot);
    }

    /// The choice of this node depends on the news of its peers, and is news itself.
    fn review_shares(&mut self) {
        let review = |known: &mut Knowledge, own| {
            let Knowledge { kept_shares, cluster, peers, suspected, observed, .. } = known;
            kept_shares.review(cluster, peers, suspected.get(), own, observed.now);
        };
        review(&mut self.known, None);
        if self.departure.choose_share(&self.known) == Some(Share::Keep) {
            let own = self.known.listed_incarnation();
            review(&mut self.known, own);
        }
        // The log has a view before the shards do.
        let Knowledge { kept_shares, cluster, shard_view, .. } = &mut self.known;
        if let Some(view) = cluster.view().filter(|_| shard_view.is_current())
            && let Some(spare) = kept_shares.take_removed_spare(view)
        {
            self.output.push(Action::GiveUpLogs(spare));
        }
    }

    fn request_snapshots(&mut self) {
        let leads = self.known.leads();
        let Knowledge { cluster, peers, observed, .. } = &mut self.known;
        for peer in cluster.poll_requests(peers, leads, observed.now) {
            self.output.push(Action::Send(peer, MembershipMessage::SnapshotRequest));
        }
    }

    fn await_other_clusters(&mut self) {
        self.other_clusters.extend_wait(
            &self.known,
            self.founding.awaits_seeds(),
            &mut self.output,
        );
    }

    fn own_status(&self, shards: &ShardStatus) -> NodeStatus {
        let known = &self.known;
        NodeStatus {
            voter: known.voter.as_ref().map(|it| (it.status.raft_id, VoterGroup::Joined(it.group))),
            seen: known.cluster.version(),
            suspects: known.suspected.get().clone(),
            leads: known.leads(),
            configured: known.settings.configured,
            last_unanimous: self.leader.last_unanimous(),
            founding_version: WIRE_VERSION_MIN,
            agrees_to_founding: true,
            is_member: known.can_continue_view(),
            may_hold_sessions: known.is_member() || shards.has_sessions_to_return,
            planned_size: known.planned_size.get(),
            is_stopping: known.is_stopping(),
            has_founded_without_all_seeds: self.founding.awaits_seeds(),
            has_leader: known.has_leader(),
            needed: &shards.needed_leavers | known.kept_shares.awaited(),
            log: self.restore.report().cloned(),
        }
    }
}
