//! Runs the commands of one script. They run on its thread, because waking another thread costs more
//! than most commands do.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use keyspace::{Batch, KeyspaceError};
use replica::Replica;
use replica::keyspace::Keyspace;
use resp::{Command, ConnectionCommand, KeyspaceCommand, Reply, Request};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::workers::Thread;
use super::{Limit, ScriptError};
use crate::execute::{self, Outcome};
use crate::info;
use crate::limits::SCRIPT_COMMANDS_MAX;
use crate::refusals::Refusal;
use crate::server::Shared;

/// How a script on its thread runs commands.
pub(super) struct Port {
    commands: Commands,
    runtime: Handle,
    /// Closes when nobody waits for the script any more.
    caller: oneshot::Sender<()>,
    /// Why the script had to stop.
    refusal: Option<Refusal>,
}

/// What a script has done so far.
struct Commands {
    shared: Arc<Shared>,
    keys: Keyspace,
    database: u8,
    count: usize,
    /// True if the port has refused a command that Redis would have run.
    has_met_refusal: bool,
    /// What the script may have changed, while keys move.
    changes: Vec<Vec<u8>>,
}

impl Port {
    /// Dropping the receiver stops the script at its present or next command.
    pub(super) fn new(
        shared: Arc<Shared>,
        batch: &Batch<Replica>,
        database: u8,
    ) -> (Self, oneshot::Receiver<()>) {
        let (keys, changes) = (batch.keys().clone(), Vec::new());
        let commands =
            Commands { shared, keys, database, count: 0, has_met_refusal: false, changes };
        let (caller, receiver) = oneshot::channel();
        (Self { commands, runtime: Handle::current(), caller, refusal: None }, receiver)
    }

    /// Blocks until the command has its reply. `None` if the script must stop.
    pub(super) fn call(&mut self, request: Request, thread: &Thread) -> Option<Reply> {
        // It is polled only if the command has to wait.
        let pass_queue_on = poll_fn(|_| {
            thread.pass_queue_on();
            Poll::Pending
        });
        let outcome = self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.caller.closed() => Err(ScriptError::Interrupted.into()),
                outcome = self.commands.run(request) => outcome,
                never = pass_queue_on => never,
            }
        });
        outcome.map_err(|refusal| self.refusal = Some(refusal)).ok()
    }

    /// Ends the script, and returns its reply. The writes of a script that fails as it would on Redis
    /// are all stored. If the port has cut it short, none is: a key may still lack its expiry.
    pub(super) async fn finish(self, batch: Batch<Replica>, result: Outcome) -> Outcome {
        let Commands { shared, has_met_refusal, changes, .. } = self.commands;
        let outcome = self.refusal.map_or(result, Err);
        let is_cut_short = match &outcome {
            Ok(Reply::Error(_)) | Err(Refusal::Script(ScriptError::Failed(_))) => has_met_refusal,
            Ok(_) => false,
            Err(_) => true,
        };
        if is_cut_short {
            batch.discard();
        } else {
            batch.finish(true).await;
        }
        if let Some(migration) = &shared.migration {
            // A move copies the keys anew once they have changed, also those that are not declared.
            batch.store();
            // The reply reports a failure.
            let _ = batch.keys().confirm(None).await;
            migration.note_local_changes(changes);
        }
        outcome
    }
}

impl Commands {
    /// Returns the reply for the script, which may be an error that it can catch. Fails if the
    /// script must stop.
    async fn run(&mut self, request: Request) -> Outcome {
        self.count += 1;
        if self.count > SCRIPT_COMMANDS_MAX {
            return Err(ScriptError::Limit(Limit::Commands).into());
        }
        let metrics = &self.shared.metrics;
        let command = match Command::parse(request) {
            Ok(command) => command,
            Err(error) => {
                if let Some(name) = error.missing_command() {
                    metrics.count_unknown_command(name);
                    self.has_met_refusal = true;
                }
                return Ok(metrics.refuse(&error.into()));
            }
        };
        if self.shared.migration.is_some() {
            self.changes.extend(migration::changes(self.database, &command));
        }
        let outcome = self.execute(command).await;
        self.has_met_refusal |= matches!(
            outcome,
            Err(Refusal::Keyspace(KeyspaceError::Full | KeyspaceError::TooLarge(_)))
        );
        match outcome {
            Ok(reply) => Ok(reply),
            Err(refusal) if !refusal.is_unavailable() => Ok(metrics.refuse(&refusal)),
            Err(_) if self.keys.has_stored() => Err(ScriptError::Interrupted.into()),
            Err(_) => Err(KeyspaceError::NotReady.into()),
        }
    }

    async fn execute(&self, command: Command) -> Outcome {
        if is_forbidden(&command) {
            return Err(ScriptError::ForbiddenCommand.into());
        }
        match command {
            // All but `TIME` are forbidden.
            Command::Connection(_) => Ok(info::time()),
            Command::Key(..) | Command::Keyspace(_) => {
                execute::run(&self.shared, &self.keys, self.database, command).await
            }
        }
    }
}

/// True for a command of the port that no script may send.
pub(super) fn is_forbidden(command: &Command) -> bool {
    match command {
        Command::Connection(command) => *command != ConnectionCommand::Time,
        Command::Keyspace(KeyspaceCommand::Clear) => true,
        Command::Key(..) | Command::Keyspace(_) => command.concerns_scripts(),
    }
}
