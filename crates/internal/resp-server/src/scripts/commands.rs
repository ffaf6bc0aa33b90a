//! Runs the commands of one script.

use keyspace::{Batch, KeyspaceError};
use replica::Replica;
use resp::{Command, ConnectionCommand, KeyspaceCommand, Reply, Request};

use super::{Limit, ScriptError};
use crate::execute::{self, Outcome};
use crate::info;
use crate::limits::SCRIPT_COMMANDS_MAX;
use crate::refusals::Refusal;
use crate::server::Shared;

/// What a script has done so far.
pub(super) struct Commands<'a> {
    shared: &'a Shared,
    batch: Batch<Replica>,
    database: u8,
    count: usize,
    /// True if the port has refused a command that Redis would have run.
    has_met_refusal: bool,
    /// What the script may have changed, while keys move.
    changes: Vec<Vec<u8>>,
}

impl<'a> Commands<'a> {
    pub(super) fn new(shared: &'a Shared, batch: Batch<Replica>, database: u8) -> Self {
        Self { shared, batch, database, count: 0, has_met_refusal: false, changes: Vec::new() }
    }

    /// Returns the reply for the script, which may be an error that it can catch. Fails if the
    /// script must stop.
    pub(super) async fn run(&mut self, request: Request) -> Outcome {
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
            Err(_) if self.batch.keys().has_stored() => Err(ScriptError::Interrupted.into()),
            Err(_) => Err(KeyspaceError::NotReady.into()),
        }
    }

    /// Ends the script, and returns its reply. The writes of a script that fails as it would on Redis
    /// are all stored. If the port has cut it short, none is: a key may still lack its expiry.
    pub(super) async fn finish(self, outcome: Outcome) -> Outcome {
        let is_cut_short = match &outcome {
            Ok(Reply::Error(_)) | Err(Refusal::Script(ScriptError::Failed(_))) => {
                self.has_met_refusal
            }
            Ok(_) => false,
            Err(_) => true,
        };
        if is_cut_short {
            self.batch.discard();
        } else {
            self.batch.finish(true).await;
        }
        if let Some(migration) = &self.shared.migration {
            // A move copies the keys anew once they have changed, also those that are not declared.
            self.batch.store();
            // The reply reports a failure.
            let _ = self.batch.keys().confirm(None).await;
            migration.note_local_changes(self.changes);
        }
        outcome
    }

    async fn execute(&self, command: Command) -> Outcome {
        if is_forbidden(&command) {
            return Err(ScriptError::ForbiddenCommand.into());
        }
        match command {
            // All but `TIME` are forbidden.
            Command::Connection(_) => Ok(info::time()),
            Command::Key(..) | Command::Keyspace(_) => {
                execute::run(self.shared, self.batch.keys(), self.database, command).await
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
