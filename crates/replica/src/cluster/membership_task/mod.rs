//! The membership task: it makes this process a member of the cluster, keeps it a member, and takes
//! it out again. Requests for sessions never wait for it.
//!
//! It decides nothing. It tells the state machine of `membership-machine` what has happened, and
//! carries out the actions that the machine returns.
//!
//! ```text
//!  MembershipHandle ─ commands ─► MembershipTask ◄─► MembershipMachine
//!                                       ▲
//!            ┌──────────────┬───────────┴──┐
//!         Driver         LocalRaft       Search
//!   shards, peers, log    RaftRpc         seeds
//! ```

mod local_raft;
mod raft_rpc;
mod search;
mod task;

use std::sync::Arc;

use membership_machine::{LocalNode, Progress, ProposeError, RestoreProgress, StopCause};
use protocol::MembershipCommand;
use tokio::sync::{mpsc, oneshot, watch};

use crate::cluster::driver::{Driver, MembershipEvent};
use crate::config::Config;
use task::{Command, MembershipTask};

/// Events that wait for this task. More are dropped: peers repeat their messages, and the next tick
/// notices everything else.
pub(crate) const EVENTS_MAX: usize = 4_096;

/// Commands from within this process that wait for this task.
const COMMANDS_MAX: usize = 64;

const STOPPING: &str = "this node is stopping";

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
        config: &Config,
        events: mpsc::Receiver<MembershipEvent>,
    ) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let (sender, progress) = watch::channel(Progress::default());
        let task = MembershipTask::new(driver, local, config, sender);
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
    pub(crate) async fn drain(&self, cause: StopCause) {
        // If the task has ended, there is nothing to hand over.
        let _ = self.commands.send(Command::Drain(cause)).await;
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

    /// Misses the node at this address no longer. Returns false if it was not missed.
    pub(crate) async fn forget(&self, address: String) -> Result<bool, String> {
        Ok(self.send(|done| Command::Forget(address, done)).await.ok_or(STOPPING)?)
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
