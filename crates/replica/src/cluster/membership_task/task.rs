//! The loop around the [`MembershipMachine`]: it gathers the inputs and carries out the actions.

use std::sync::Arc;

use membership::RaftStore;
use membership_machine::{
    Action, Answer, ClusterSnapshot, LocalLog, LocalNode, MembershipMachine, MembershipMessage,
    NewGroup, Observation, ObservedConnection, Progress, ProposalKind, ProposeError, RaftNode,
    RestoreProgress, SearchResults, Settings, ShardStatus, Stage, Stop, StopCause, TICK,
};
use protocol::{MemberName, MembershipCommand};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use transport::{NodeName, PeerAddress};

use super::local_raft::LocalRaft;
use super::search::Search;
use crate::cluster::driver::{Driver, MembershipEvent};
use crate::cluster::keyed_tasks::KeyedTasks;
use crate::cluster::peers::{member_name, name_in_use};
use crate::config::{Config, shared};
use crate::limits::{COMMIT_TIMEOUT, FIRST_JOIN_TIMEOUT};
use crate::machine::own_address_towards;

#[derive(Debug)]
pub(super) enum Command {
    /// Begin to hand over the sessions, but stay a member.
    Drain(StopCause),
    /// Hand over the sessions and leave the cluster; answered when this node has left.
    Leave(oneshot::Sender<()>),
    Propose(MembershipCommand, oneshot::Sender<Result<u64, ProposeError>>),
    /// Found a new Raft group with the members that this node reaches; answered with their names.
    Recover(oneshot::Sender<Result<Vec<String>, String>>),
    /// Restore the sessions without the missing logs; answered with what was waiting.
    Restore(oneshot::Sender<Result<RestoreProgress, String>>),
    /// Miss the node at this address no longer; answered with false if it was not missed.
    Forget(String, oneshot::Sender<bool>),
    /// All writes are flushed; answered when the process may exit.
    Finish(oneshot::Sender<()>),
    /// End the task; answered when Raft has stopped.
    Stop(oneshot::Sender<()>),
}

/// What wakes the task.
enum Input {
    Event(MembershipEvent),
    Command(Command),
    Found(SearchResults),
    Proposed(ProposalKind, Result<(), ProposeError>),
    Tick,
}

/// What the loop does after an input.
enum Next {
    /// The input was news. It ends an idle period.
    Advance,
    /// The same after a tick, or a status that says nothing new.
    AdvanceAsUsual,
    /// The input has made no new step possible.
    Wait,
    Stop,
}

pub(super) struct MembershipTask {
    machine: MembershipMachine,
    driver: Arc<Driver>,
    started: Instant,
    ticks: Interval,
    /// True while the next tick is put off until the next heartbeats.
    is_idling: bool,
    progress: watch::Sender<Progress>,
    raft: LocalRaft,
    search: Search,
    proposals: KeyedTasks<ProposalKind, Result<(), ProposeError>>,
    /// The callers that wait until this node has left.
    leaving: Vec<oneshot::Sender<()>>,
    /// The callers that wait until this process may exit.
    finishing: Vec<oneshot::Sender<()>>,
}

impl MembershipTask {
    pub(super) fn new(
        driver: &Arc<Driver>,
        local: LocalNode,
        config: &Config,
        progress: watch::Sender<Progress>,
    ) -> Self {
        let settings = settings(config);
        let search = Search::start(driver.endpoint.clone(), settings.seeds.clone());
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            machine: MembershipMachine::new(local, settings),
            driver: driver.clone(),
            started: Instant::now(),
            ticks,
            is_idling: false,
            progress,
            raft: LocalRaft::new(driver),
            search,
            proposals: KeyedTasks::default(),
            leaving: Vec::new(),
            finishing: Vec::new(),
        }
    }

    pub(super) async fn run(
        mut self,
        mut events: mpsc::Receiver<MembershipEvent>,
        mut commands: mpsc::Receiver<Command>,
    ) {
        // The first report of the list must have the address.
        self.driver.handle_census(self.machine.census());
        // The first status must have the report.
        self.review_log().await;
        loop {
            let input = tokio::select! {
                event = events.recv() => event.map(Input::Event),
                command = commands.recv() => command.map(Input::Command),
                found = self.search.next() => Some(Input::Found(found)),
                Some((kind, result)) = self.proposals.next() => {
                    // A proposal that has panicked may have reached the leader before.
                    Some(Input::Proposed(kind, result.unwrap_or(Err(ProposeError::Unknown))))
                }
                () = self.raft.view_changed() => Some(Input::Event(MembershipEvent::Changed)),
                _ = self.ticks.tick() => Some(Input::Tick),
            };
            let Some(input) = input else { return };
            self.observe();
            match self.handle_input(input).await {
                Next::Advance => {
                    self.machine.handle_news();
                    if self.is_idling {
                        self.ticks.reset_immediately();
                    }
                    self.advance().await;
                }
                Next::AdvanceAsUsual => self.advance().await,
                Next::Wait => {}
                Next::Stop => return,
            }
        }
    }

    /// Takes the machine through the steps that follow each input.
    async fn advance(&mut self) {
        self.carry_out_actions().await;

        self.machine.handle_voter(self.raft.state());
        let version = self.machine.snapshot().map(ClusterSnapshot::version);
        if let Some(snapshot) = self.raft.snapshot_after(version) {
            self.machine.handle_raft_snapshot(snapshot);
            self.carry_out_actions().await;
        }

        let endpoint = &self.driver.endpoint;
        self.machine.choose_cluster(|| name_in_use(&endpoint.status()).is_some());
        self.carry_out_actions().await;
        if let Some(snapshot) = self.machine.snapshot() {
            self.raft.observe(snapshot);
        }

        self.review_log().await;

        let log = self.driver.log.as_ref();
        let log = log.map(|log| LocalLog { list: log.list_id(), is_redundant: log.is_redundant() });
        self.machine.advance(&self.shard_status(), log);
        self.carry_out_actions().await;

        let progress = self.machine.poll_progress(|| {
            let problem = self.driver.endpoint.certificate_problem();
            problem.filter(|it| it.prevents_links()).map(|it| it.to_string())
        });
        self.progress.send_replace(progress);
        self.driver.handle_census(self.machine.census());

        // Rule idle-nodes-skip-ticks (D18).
        let idle_until = self.machine.idle_until();
        self.is_idling = idle_until.is_some();
        if let Some(end) = idle_until {
            self.ticks.reset_at(self.driver.clock.instant_of(end));
        }
    }

    // --- inputs ---

    fn observe(&mut self) {
        let peers = &self.driver.peers;
        let cluster = peers.cluster();
        let connections = cluster.connections.iter().map(|(name, connected)| {
            let exchanges_heartbeats = self.driver.standing().liveness.is_neighbour(name);
            let connection = ObservedConnection {
                start: connected.announced.0,
                is_member: connected.incarnation.is_some(),
                exchanges_heartbeats,
                memory: self.driver.memory_of(name),
            };
            (name.clone(), connection)
        });
        let fencing = self.driver.fencing();
        let needs_quorum = fencing.needs_quorum();
        let holds_list = fencing.holds_list();
        let quorums = fencing.quorums();
        drop(fencing);
        self.machine.observe(Observation {
            now: self.started.elapsed(),
            session_time: self.driver.clock.now(),
            connections: connections.collect(),
            memory: self.driver.own_memory(),
            are_voters_disputed: self.driver.is_disputed(shared::VOTERS),
            needs_quorum,
            holds_list,
            quorums,
        });
    }

    fn shard_status(&self) -> ShardStatus {
        let driver = &self.driver;
        let members = self.machine.snapshot().into_iter().flat_map(|it| &it.view.members);
        let leavers = members.filter(|member| member.leaving).filter_map(|it| it.incarnation);
        ShardStatus {
            synced_epochs: driver.synced_epochs(),
            needed_leavers: leavers.filter(|member| driver.depends_on(*member)).collect(),
            has_handed_over: self.machine.stage() == Stage::Leaving && driver.has_handed_over(),
            has_data_to_return: driver.has_data_to_return(),
            has_sessions_to_return: driver.has_sessions_to_return(),
        }
    }

    async fn review_log(&mut self) {
        let report = self.driver.log.as_ref().and_then(|_| {
            let around = self.machine.log_surroundings(|| self.driver.is_idle());
            self.driver.review_log(around.peers, around.has_view, around.has_copies)
        });
        self.machine.handle_log_report(report);
        self.carry_out_actions().await;
    }

    async fn handle_input(&mut self, input: Input) -> Next {
        match input {
            Input::Command(command) => return self.handle_command(command).await,
            Input::Event(MembershipEvent::Message(peer, bytes, _permit)) => {
                return self.handle_message(&peer, &bytes);
            }
            Input::Event(MembershipEvent::Connected(peer)) => {
                self.correct_address();
                self.machine.handle_connected(member_name(&peer), &self.shard_status());
            }
            Input::Event(MembershipEvent::Disconnected(peer)) => {
                self.raft.rpc.handle_disconnected(&peer);
                self.machine.handle_disconnected(&member_name(&peer));
            }
            Input::Event(MembershipEvent::Changed) => {}
            Input::Found(found) => {
                self.correct_address();
                self.machine.handle_found(found);
            }
            Input::Proposed(kind, result) => self.machine.handle_proposed(kind, &result),
            Input::Tick => {
                self.machine.handle_voter(self.raft.state());
                let unreachable = self.driver.unreachable_members();
                self.machine.handle_tick(unreachable, self.driver.expired_absent());
                return Next::AdvanceAsUsual;
            }
        }
        Next::Advance
    }

    /// Replaces a guessed address, once a seed or a peer answers.
    fn correct_address(&mut self) {
        if !self.machine.local().is_address_guessed {
            return;
        }
        let endpoint = &self.driver.endpoint;
        let found = self.search.results();
        let mut answering = Vec::from_iter(endpoint.status().iter().filter_map(|link| link.remote));
        for (address, answer) in &found.answers {
            if matches!(answer, Answer::Node(_)) {
                answering.push(*address);
            }
        }
        let seeds = Vec::from_iter(found.resolved.values().flatten().copied());
        if let Some(address) = own_address_towards(endpoint.local_addr(), &answering, &seeds) {
            self.machine.handle_address(address);
        }
    }

    /// An answer fails only if the caller has given up.
    async fn handle_command(&mut self, command: Command) -> Next {
        match command {
            Command::Drain(cause) => self.drain(cause),
            Command::Leave(done) => {
                self.leaving.push(done);
                self.drain(StopCause::Shutdown);
                self.machine.leave();
            }
            Command::Finish(done) => {
                self.finishing.push(done);
                self.machine.finish();
            }
            Command::Propose(command, done) => {
                let proposed = self.raft.propose(self.machine.route(), command);
                tokio::spawn(async move { done.send(proposed.await) });
            }
            Command::Recover(done) => {
                let members = self.machine.force_recovery(self.driver.unreachable_members());
                self.carry_out_actions().await;
                if members.is_ok() {
                    self.machine.give_up_missing_nodes();
                    self.driver.note_others_gone();
                }
                let _ = done.send(members);
            }
            Command::Restore(done) => _ = done.send(self.give_up_missing_logs()),
            Command::Forget(address, done) => {
                let is_forgotten = self.machine.forget(address);
                if self.machine.census().expected <= self.driver.peers.cluster().view.members.len()
                {
                    self.driver.fencing().proofs.handle_others_gone(self.driver.clock.now());
                }
                let _ = done.send(is_forgotten);
            }
            Command::Stop(done) => {
                self.raft.stop().await;
                let _ = done.send(());
                return Next::Stop;
            }
        }
        Next::Advance
    }

    /// Only the first call counts.
    fn drain(&mut self, cause: StopCause) {
        if self.machine.stage() == Stage::Serving {
            let lasting_bytes = self.driver.log.as_ref().and_then(|_| self.driver.lasting_bytes());
            self.machine.drain(Stop { cause, lasting_bytes });
        }
    }

    /// Restores the sessions without the logs that are missing. Returns what was waiting.
    fn give_up_missing_logs(&self) -> Result<RestoreProgress, String> {
        let log = self.driver.log.as_ref().ok_or("it has no persistence.dir; ask another node")?;
        let progress = self.machine.restore_progress();
        log.give_up(&progress.missing, self.driver.clock.cluster_time());
        Ok(progress.clone())
    }

    fn handle_message(&mut self, peer: &NodeName, bytes: &[u8]) -> Next {
        let Some(message) = membership::decode_message(bytes) else {
            self.driver.meters.frames_undecodable.count();
            self.driver.endpoint.disconnect(peer, "cannot decode a membership message");
            return Next::Advance;
        };
        let name = member_name(peer);
        let status = match message {
            MembershipMessage::Status(status) => *status,
            MembershipMessage::Retired0(never)
            | MembershipMessage::Retired5(never)
            | MembershipMessage::Retired6(never) => match never {},
            MembershipMessage::ClusterSnapshot(snapshot) => {
                self.machine.handle_snapshot(&name, *snapshot);
                return Next::Advance;
            }
            MembershipMessage::ProcessList(list) => {
                if let Some(log) = &self.driver.log {
                    log.handle_list(name, *list);
                }
                return Next::Advance;
            }
            MembershipMessage::SnapshotRequest => {
                if let Some(snapshot) = self.machine.snapshot() {
                    let answer = MembershipMessage::ClusterSnapshot(Box::new(snapshot.clone()));
                    self.driver.tell_time(peer);
                    self.driver.send_message(peer, &answer);
                }
                return Next::Wait;
            }
            MembershipMessage::Request { number, request } => {
                if let Some(sender) = self.machine.request_sender(name) {
                    self.raft.handle_request(peer, sender, number, request);
                }
                return Next::Wait;
            }
            MembershipMessage::Response { number, answer } => {
                self.raft.rpc.handle_answer(peer, number, answer);
                return Next::Wait;
            }
        };
        let incarnation = self.driver.peers.incarnation_of(peer);
        let is_known = self.machine.knows_status(&name, &status);
        self.machine.handle_status(name, incarnation, status);
        match (is_known, self.is_idling) {
            (false, _) => Next::Advance,
            (true, false) => Next::AdvanceAsUsual,
            (true, true) => Next::Wait,
        }
    }

    // --- actions ---

    async fn carry_out_actions(&mut self) {
        while let Some(action) = self.machine.poll_action() {
            self.carry_out(action).await;
        }
    }

    async fn carry_out(&mut self, action: Action) {
        let driver = &self.driver;
        match action {
            Action::Send(peer, message) => _ = self.send(&peer, &message),
            Action::Disconnect(peer) => {
                if let Some(peer) = node_name(&peer) {
                    driver.endpoint.disconnect(&peer, "it sends nothing");
                }
            }
            Action::Dial(peers) => {
                let peer = |(name, address)| Some(PeerAddress { name: node_name(&name)?, address });
                driver.endpoint.set_peers(peers.into_iter().filter_map(peer).collect());
            }
            Action::Search(wanted) => self.search.set_wanted(wanted),
            Action::Probe(suspects) => driver.probe(&suspects),

            Action::StartVoter(group) => self.replace_voter(Some(RaftStore::empty(group))).await,
            Action::FoundGroup(group) => self.found_group(*group).await,
            Action::StopVoter => self.replace_voter(None).await,
            Action::Propose(kind, command) => {
                let proposed = self.raft.propose(self.machine.route(), command);
                self.proposals.start(kind, async move { proposed.await.map(drop) });
            }
            Action::ChangeVoters(change) => {
                self.proposals.start(ProposalKind::ChangeVoters, self.raft.change_voters(change));
            }
            Action::CancelProposals => self.proposals = KeyedTasks::default(),

            Action::LogView(view) => {
                let now = driver.clock.cluster_time();
                if driver.log.as_ref().is_none_or(|log| log.prepare_for(&view, now)) {
                    self.machine.handle_view_logged();
                }
            }
            Action::PassViewOn(view) => {
                driver.hold_requests(true);
                driver.handle_census(self.machine.census());
                driver.handle_view(&view);
                // The view says which of the connected processes are members.
                self.observe();
            }
            Action::AdmitRequests => driver.hold_requests(false),
            Action::ExpectOtherCluster(time) => driver.expect_other_cluster(time),
            Action::ExpectSessions(unrestored) => driver.expect_sessions(unrestored),
            Action::GiveUpLogs(processes) => {
                let now = driver.clock.cluster_time();
                driver.log.iter().for_each(|log| log.give_up(&processes, now));
            }
            Action::NoteLackOfMembers(lacks) => driver.note_lack_of_members(lacks),

            Action::SendList(peer, id) => {
                if let Some(list) = driver.log.as_ref().and_then(|log| log.list())
                    && self.send(&peer, &MembershipMessage::ProcessList(Box::new(list)))
                {
                    self.machine.handle_list_sent(peer, id);
                }
            }
            Action::CountRefusedSnapshot => driver.meters.cluster_snapshots_refused.count(),

            Action::ReportLeft => self.leaving.drain(..).for_each(|done| _ = done.send(())),
            Action::ReportFinished => self.finishing.drain(..).for_each(|done| _ = done.send(())),
        }
    }

    /// Returns false if the message was dropped.
    fn send(&self, peer: &MemberName, message: &MembershipMessage) -> bool {
        node_name(peer).is_some_and(|peer| self.driver.send_message(&peer, message))
    }

    async fn found_group(&mut self, group: NewGroup) {
        let local = self.machine.local();
        let founder = RaftNode { name: local.name.clone(), zone: local.zone.clone() };
        // The start number is random too, and differs between nodes.
        let random = getrandom::u64().unwrap_or(local.start);
        let logged_epoch = self.driver.log.as_ref().and_then(|log| log.epoch());
        let state = group.into_state(logged_epoch, random, self.driver.clock.now());
        self.replace_voter(Some(RaftStore::founding(founder, state))).await;
        self.machine.handle_founded(self.raft.snapshot_after(None));
    }

    async fn replace_voter(&mut self, store: Option<RaftStore>) {
        match store {
            Some(store) => self.raft.start(store).await,
            None => self.raft.stop().await,
        }
        self.observe();
        self.machine.handle_voter(self.raft.state());
    }
}

fn settings(config: &Config) -> Settings {
    let cluster = config.cluster();
    Settings {
        seeds: cluster.seeds.iter().map(ToString::to_string).collect(),
        expect: cluster.expect,
        is_expect_set: cluster.is_expect_set,
        voters: cluster.voters,
        voter_replace_after: cluster.voter_replace_after,
        return_within: cluster.return_within,
        configured: config.replication().copies,
        ack_required: config.replication().ack_required,
        commit_timeout: COMMIT_TIMEOUT,
        first_join_timeout: FIRST_JOIN_TIMEOUT,
    }
}

/// `None` for a name that no node can have. Only a forged view lists one.
fn node_name(name: &MemberName) -> Option<NodeName> {
    name.0.parse().ok()
}
