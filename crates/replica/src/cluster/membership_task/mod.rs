//! The membership task: it makes this process a member of the cluster, keeps it a member, and takes
//! it out again. Requests for sessions never wait for it.
//!
//! ```text
//!  seeds ─► Discovery ─► connections ─► PeerStatuses ─► Healing ─► LocalRaft
//!                                            │                        │
//!                                            └───► KnownCluster ◄─────┘
//!                                                       │ view
//!                                                    Driver ─► shards
//!                                                       │ caught up, unreachable members
//!                                                   Proposals ─► leader
//! ```
//!
//! Each part owns its state and has a file of its own. [`MembershipTask`] passes events to the
//! parts and, after each event, carries out the next steps ([`MembershipTask::advance`]). The rules
//! behind these steps are pure code in the crates `membership` and `protocol`.

mod debounced;
mod departure;
mod discovery;
mod healing;
mod joining;
mod known_cluster;
mod leader;
mod local_raft;
mod member_record;
mod mixed_restore;
mod outsiders;
mod peer_statuses;
mod progress;
mod proposals;
mod raft_rpc;
mod restoring;
mod search;
mod status_broadcast;
mod suspected_members;

use std::sync::Arc;
use std::time::Duration;

use membership::{
    AccessDenied, MembershipMessage, NodeDetails, NodeStatus, ProposeError, RaftNode, RequestSender,
};
use protocol::{Copies, MemberName, MembershipCommand, Zone};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};
use transport::NodeName;

use crate::cluster::driver::{Driver, MembershipEvent, millis};
use crate::cluster::peers::member_name;
use crate::config::{ClusterSection, ReplicationSection};
use crate::persistence::RestoreProgress;
use departure::Departure;
use discovery::Discovery;
use healing::Healing;
use joining::Joining;
use known_cluster::KnownCluster;
use local_raft::LocalRaft;
pub(crate) use member_record::MemberRecord;
use outsiders::Outsiders;
use peer_statuses::{Addition, PeerStatuses};
pub(crate) use progress::Progress;
use progress::ProgressLog;
use proposals::Proposals;
use restoring::Restoring;
use status_broadcast::StatusBroadcast;
use suspected_members::SuspectedMembers;

const TICK: Duration = Duration::from_millis(100);

/// Events that wait for this task. More are dropped: peers repeat their messages, and the next tick
/// notices everything else.
pub(crate) const EVENTS_MAX: usize = 4_096;

/// Commands from within this process that wait for this task.
const COMMANDS_MAX: usize = 64;

const STOPPING: &str = "this node is stopping";

/// This node, as it introduces itself to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct LocalNode {
    pub(crate) name: NodeName,
    /// Where the others reach it.
    pub(crate) address: String,
    pub(crate) zone: Zone,
    /// Random number of this start of the process.
    pub(crate) start: u64,
    pub(crate) replication: ReplicationSection,
}

impl LocalNode {
    fn member_name(&self) -> MemberName {
        member_name(&self.name)
    }

    fn raft_node(&self) -> RaftNode {
        RaftNode { name: self.member_name(), zone: self.zone.clone() }
    }
}

#[derive(Debug)]
enum Command {
    /// Begin to hand over the sessions, but stay a member.
    Drain,
    /// Hand over the sessions and leave the cluster; answered when this node has left.
    Leave(oneshot::Sender<()>),
    Propose(MembershipCommand, oneshot::Sender<Result<u64, ProposeError>>),
    /// Found a new Raft group with the members that this node reaches; answered with their names.
    Recover(oneshot::Sender<Result<Vec<String>, String>>),
    /// Restore the sessions without the missing logs; answered with what was waiting.
    Restore(oneshot::Sender<Result<RestoreProgress, String>>),
    /// All writes are flushed; answered when the process may exit.
    Finish(oneshot::Sender<()>),
    /// End the task; answered when Raft has stopped.
    Stop(oneshot::Sender<()>),
}

/// Sends commands to the membership task and reads its progress.
#[derive(Debug)]
pub(crate) struct MembershipHandle {
    commands: mpsc::Sender<Command>,
    progress: watch::Receiver<Progress>,
}

impl MembershipHandle {
    /// Returns the handle and the task, which the caller spawns.
    pub(crate) fn new(
        driver: &Arc<Driver>,
        local: LocalNode,
        config: &ClusterSection,
        record: MemberRecord,
        events: mpsc::Receiver<MembershipEvent>,
    ) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let (sender, progress) = watch::channel(Progress::default());
        let task = MembershipTask {
            raft: LocalRaft::new(driver),
            discovery: Discovery::start(
                &driver.endpoint,
                &local.name,
                &config.seeds,
                record.released_peers(),
            ),
            driver: driver.clone(),
            local,
            config: config.clone(),
            started: Instant::now(),
            progress: sender,
            log: ProgressLog::default(),
            known: KnownCluster::default(),
            peers: PeerStatuses::default(),
            broadcast: StatusBroadcast::default(),
            suspected: SuspectedMembers::default(),
            proposals: Proposals::default(),
            joining: Joining::default(),
            departure: Departure::default(),
            healing: Healing::default(),
            outsiders: Outsiders::default(),
            restoring: Restoring::default(),
            record,
            last_unanimous: None,
            hidden_version: None,
        };
        (Self { commands, progress }, task.run(events, received))
    }

    pub(crate) fn progress(&self) -> Progress {
        self.progress.borrow().clone()
    }

    /// True if a restore needs a log that is not there.
    pub(crate) fn lacks_logs(&self) -> bool {
        !self.progress.borrow().restore.missing.is_empty()
    }

    /// Begins to hand over the sessions of this node. It still serves them.
    pub(crate) async fn drain(&self) {
        // If the task has ended, there is nothing to hand over.
        let _ = self.commands.send(Command::Drain).await;
    }

    /// Hands over the sessions of this node, and returns when it has left the cluster.
    pub(crate) async fn leave(&self) {
        self.send(Command::Leave).await;
    }

    /// Tells the members that stop with this node that they have all its writes.
    pub(crate) async fn finish(&self) {
        self.send(Command::Finish).await;
    }

    /// Ends the task.
    pub(crate) async fn stop(&self) {
        self.send(Command::Stop).await;
    }

    /// `None` if the task has ended.
    async fn send<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (done, is_done) = oneshot::channel();
        self.commands.send(command(done)).await.ok()?;
        is_done.await.ok()
    }

    /// Founds a new Raft group with the members that this node reaches, at once and even if they
    /// are a minority. Returns their names.
    pub(crate) async fn recover(&self) -> Result<Vec<String>, String> {
        self.send(Command::Recover).await.ok_or(STOPPING)?
    }

    /// Restores the sessions that are set aside, without the missing logs. Returns what was waiting.
    pub(crate) async fn restore(&self) -> Result<RestoreProgress, String> {
        self.send(Command::Restore).await.ok_or(STOPPING)?
    }

    /// Proposes a change of the membership to the leader.
    pub(crate) async fn propose(&self, command: MembershipCommand) -> Result<u64, ProposeError> {
        if self.commands.is_closed() {
            return Err(ProposeError::NoLeader);
        }
        self.send(|done| Command::Propose(command, done))
            .await
            .unwrap_or(Err(ProposeError::Unknown))
    }
}

struct MembershipTask {
    driver: Arc<Driver>,
    local: LocalNode,
    config: ClusterSection,
    started: Instant,
    progress: watch::Sender<Progress>,
    log: ProgressLog,
    known: KnownCluster,
    raft: LocalRaft,
    discovery: Discovery,
    peers: PeerStatuses,
    broadcast: StatusBroadcast,
    suspected: SuspectedMembers,
    proposals: Proposals,
    joining: Joining,
    departure: Departure,
    healing: Healing,
    outsiders: Outsiders,
    restoring: Restoring,
    record: MemberRecord,
    /// The number of copies that all members last had in their configurations.
    last_unanimous: Option<Copies>,
    /// The wire version that a founder would have chosen if this node had not hidden its details.
    hidden_version: Option<u8>,
}

impl MembershipTask {
    async fn run(
        mut self,
        mut events: mpsc::Receiver<MembershipEvent>,
        mut commands: mpsc::Receiver<Command>,
    ) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first status must have the report.
        self.advance_restore();
        loop {
            tokio::select! {
                event = events.recv() => {
                    let Some(event) = event else { return };
                    if !self.handle_event(event) {
                        continue;
                    }
                }
                command = commands.recv() => match command {
                    Some(Command::Drain) => self.departure.begin(),
                    Some(Command::Leave(done)) => self.departure.request(done),
                    Some(Command::Propose(command, done)) => {
                        let proposed = self.propose_to_leader(command);
                        tokio::spawn(async move { done.send(proposed.await) });
                    }
                    Some(Command::Recover(done)) => _ = done.send(self.recover_by_hand().await),
                    Some(Command::Restore(done)) => _ = done.send(self.give_up_missing_logs()),
                    Some(Command::Finish(done)) => self.departure.finish(done),
                    Some(Command::Stop(done)) => {
                        self.raft.stop().await;
                        let _ = done.send(());
                        return;
                    }
                    None => return,
                },
                () = self.discovery.next() => {}
                Some((kind, result)) = self.proposals.next() => {
                    self.handle_proposed(kind, &result);
                }
                () = self.raft.view_changed() => {}
                _ = ticks.tick() => self.handle_tick(),
            }
            self.advance().await;
        }
    }

    /// Carries out every step that is possible now.
    async fn advance(&mut self) {
        self.raft.refresh();
        self.adopt_logged_snapshot().await;
        self.heal().await;
        self.pass_view_on();
        self.end_doubt();
        self.advance_restore();
        self.admit_requests();
        if let (Some(voter), Some(snapshot)) = (self.raft.voter(), self.known.snapshot()) {
            // A voter that was replaced while it was away learns of it in no other way.
            voter.observe(snapshot);
        }
        self.request_newer_snapshots();
        self.advance_member();
        self.correct_wire_version();
        self.discovery.connect(&self.driver, self.known.other_views());
        self.broadcast_status();
        self.send_lists();
        self.advance_finish();
        self.publish_progress();
    }

    fn handle_tick(&mut self) {
        self.raft.refresh();
        let unreachable = self.driver.unreachable_members();
        self.suspected.update(self.known.view(), unreachable, Instant::now());
        self.disconnect_silent_peers();
        self.lead();
        self.tick_healing();
        self.peers.forget_silent(self.known.view());
    }

    fn now_ms(&self) -> u64 {
        millis(self.started.elapsed())
    }

    /// False if the event cannot make a new step possible.
    fn handle_event(&mut self, event: MembershipEvent) -> bool {
        match event {
            MembershipEvent::Connected(peer) => {
                self.restoring.handle_connected(&member_name(&peer));
                self.send_status(&peer, self.own_status());
            }
            MembershipEvent::Disconnected(peer) => {
                self.raft.rpc.handle_disconnected(&peer);
                self.peers.handle_disconnected(&peer);
            }
            MembershipEvent::Changed => {}
            MembershipEvent::Message(peer, bytes, _permit) => {
                if let Some(message) = MembershipMessage::from_bytes(&bytes) {
                    return self.handle_message(&peer, message);
                }
                self.driver.meters.frames_undecodable.count();
                self.driver.endpoint.disconnect(&peer, "cannot decode a membership message");
            }
        }
        true
    }

    fn handle_message(&mut self, peer: &NodeName, message: MembershipMessage) -> bool {
        match message {
            MembershipMessage::NodeStatus(status) => {
                self.handle_status(peer, status, None, Addition::None);
            }
            MembershipMessage::DetailedStatus(status, details) => {
                self.handle_status(peer, status, Some(details), Addition::None);
            }
            MembershipMessage::StatusWithLog(status, details, offer) => {
                self.handle_status(peer, status, Some(details), Addition::ReleasedLog(offer.log));
            }
            MembershipMessage::StatusWithReport(status, details, report) => {
                self.handle_status(peer, status, Some(details), Addition::Report(*report));
            }
            MembershipMessage::ProcessList(list) => {
                if let Some(log) = &self.driver.log {
                    log.handle_list(member_name(peer), *list);
                }
            }
            MembershipMessage::ClusterSnapshot(snapshot) => self.handle_snapshot(peer, *snapshot),
            MembershipMessage::SnapshotRequest => {
                if let Some(snapshot) = self.known.snapshot() {
                    let snapshot = Box::new(snapshot.clone());
                    let answer = MembershipMessage::ClusterSnapshot(snapshot);
                    self.driver.tell_time(peer);
                    self.driver.send_message(peer, &answer);
                }
                return false;
            }
            MembershipMessage::Request { number, request } => {
                self.handle_raft_request(peer, number, request);
                return false;
            }
            MembershipMessage::Response { number, answer } => {
                self.raft.rpc.handle_answer(peer, number, answer);
                return false;
            }
        }
        true
    }

    fn handle_status(
        &mut self,
        peer: &NodeName,
        status: NodeStatus,
        details: Option<NodeDetails>,
        addition: Addition,
    ) {
        if matches!(addition, Addition::None) {
            self.take_released_log(&member_name(peer));
        }
        if status.leads && status.seen.map(|seen| seen.group) == self.known.group() {
            // The next leader needs to know it.
            self.last_unanimous = details.and_then(|it| it.last_unanimous).or(self.last_unanimous);
        }
        if let Some(incarnation) = self.driver.peers.incarnation_of(peer) {
            let now_ms = self.now_ms();
            self.suspected.reports.handle_report(incarnation, status.suspects.clone(), now_ms);
        }
        self.peers.handle_status(peer, status, details, addition, Instant::now());
    }

    /// Passes a request of a peer to the voter of this node.
    fn handle_raft_request(&self, peer: &NodeName, number: u64, request: Vec<u8>) {
        // The connection belongs to one process of that name: while the member answers, no other
        // process gets here.
        let Some(start) = self.driver.start_number_of(peer) else { return };
        let name = member_name(peer);
        let process = if self.is_quarantined(&name, start) {
            Err(AccessDenied::Quarantined)
        } else {
            Ok(start)
        };
        self.raft.handle_request(peer, RequestSender { name, process }, number, request);
    }

    /// True if a process of that name may not join yet, because its member has just failed. A
    /// process that returns with its sessions, or with a log of them, may join at once.
    // Rules flapping-quarantine (D6), return-with-data (V11).
    fn is_quarantined(&self, name: &MemberName, start: u64) -> bool {
        let mut absent = self.known.view().into_iter().flat_map(|view| &view.absent);
        let returns = absent.any(|absent| absent.name == *name && absent.start == start)
            || self.peers.details(name).is_some_and(|details| details.may_hold_sessions)
            || self.peers.log_report(name).is_some_and(|log| log.restoring.is_some());
        !returns && self.suspected.reports.wait_to_join(name, self.now_ms()).is_some()
    }

    fn disconnect_silent_peers(&mut self) {
        let mut peers = self.driver.connected_peers();
        if self.driver.is_member() {
            // Members notice each other's failure by heartbeats.
            peers.retain(|peer| self.driver.peers.incarnation_of(peer).is_none());
        }
        for peer in self.peers.tick_without_heartbeats(peers) {
            self.driver.endpoint.disconnect(&peer, "it sends nothing");
        }
    }
}
