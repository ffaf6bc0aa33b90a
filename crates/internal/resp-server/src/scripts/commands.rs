//! Runs the commands of one script.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyspace::{Batch, Expiry, Key, KeyspaceError, RecordId};
use replica::Replica;
use resp::{Command, ConnectionCommand, ExpireIf, KeyCommand, KeyspaceCommand, Reply, Request};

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
    may_have_written: bool,
    /// True if the port has refused a command that Redis would have run.
    has_met_refusal: bool,
    /// What the script may have changed, while keys move.
    changes: Vec<Vec<u8>>,
    /// The records of the strings that the script has read and not changed since. Its `DEL` and `EXPIRE`
    /// concern only these records: a lock may expire after the check of its token, and change hands.
    read_records: BTreeMap<Bytes, RecordId>,
}

impl<'a> Commands<'a> {
    pub(super) fn new(shared: &'a Shared, batch: Batch<Replica>, database: u8) -> Self {
        Self {
            shared,
            batch,
            database,
            count: 0,
            may_have_written: false,
            has_met_refusal: false,
            changes: Vec::new(),
            read_records: BTreeMap::new(),
        }
    }

    /// Returns the reply for the script, which may be an error that it can catch. Fails if the
    /// script must stop.
    pub(super) async fn run(&mut self, request: Request) -> Outcome {
        self.count += 1;
        if self.count > SCRIPT_COMMANDS_MAX {
            return Err(ScriptError::Limit(Limit::Commands).into());
        }
        // After a write it goes on, because half a script does more harm than two at once.
        if !self.batch.keep_turns().await && !self.may_have_written {
            return Err(KeyspaceError::NotReady.into());
        }
        self.batch.keep_new_keys().await.map_err(|_| ScriptError::Interrupted)?;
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
        let changed: Vec<Bytes> = command.changed_names().into_iter().cloned().collect();
        let changes = migration::changes(self.database, &command);
        self.may_have_written |= matches!(command, Command::Keyspace(KeyspaceCommand::Publish(..)));
        let outcome = self.execute(command).await;
        if let Some(migration) = &self.shared.migration {
            // A script may change keys that it has not declared.
            migration.note_local_changes(changes.clone());
            self.changes.extend(changes);
        }
        for name in &changed {
            self.read_records.remove(name);
        }
        // A command for one key has written nothing if the state of that key was not known.
        let is_unknown = matches!(outcome, Err(Refusal::Keyspace(KeyspaceError::NotReady)));
        self.may_have_written |= changed.len() > usize::from(is_unknown);
        self.has_met_refusal |= matches!(
            outcome,
            Err(Refusal::Keyspace(KeyspaceError::Full | KeyspaceError::TooLarge(_)))
        );
        match outcome {
            Ok(reply) => Ok(reply),
            Err(refusal) if !refusal.is_unavailable() => Ok(metrics.refuse(&refusal)),
            Err(_) if self.may_have_written => Err(ScriptError::Interrupted.into()),
            Err(_) => Err(KeyspaceError::NotReady.into()),
        }
    }

    /// Ends the script, and returns its reply. The writes of a script that fails as it would on Redis
    /// all stay. If the port has cut it short, a key may still lack its expiry, and is removed.
    pub(super) async fn finish(self, mut outcome: Outcome) -> Outcome {
        let is_cut_short = match &outcome {
            Ok(Reply::Error(_)) | Err(Refusal::Script(ScriptError::Failed(_))) => {
                self.has_met_refusal
            }
            Ok(_) => false,
            Err(_) => true,
        };
        if is_cut_short {
            self.batch.abort().await;
        } else if self.batch.finish().await.is_err() {
            outcome = Err(ScriptError::Interrupted.into());
        }
        if let Some(migration) = &self.shared.migration {
            // A move may have copied a key with its provisional expiry.
            migration.note_local_changes(self.changes);
        }
        outcome
    }

    async fn execute(&mut self, command: Command) -> Outcome {
        if is_forbidden(&command) {
            return Err(ScriptError::ForbiddenCommand.into());
        }
        match command {
            Command::Key(name, command) => self.execute_for_key(name, command).await,
            // All but `TIME` are forbidden.
            Command::Connection(_) => Ok(info::time()),
            // Some locks check their token in this way.
            Command::Keyspace(KeyspaceCommand::Get(mut names)) if names.len() == 1 => {
                match self.execute_for_key(names.remove(0), KeyCommand::Get).await {
                    Err(Refusal::Keyspace(KeyspaceError::WrongType)) => {
                        Ok(Reply::Array(vec![Reply::Null]))
                    }
                    value => Ok(Reply::Array(vec![value?])),
                }
            }
            Command::Keyspace(_) => {
                execute::run(self.shared, self.batch.keys(), self.database, command).await
            }
        }
    }

    async fn execute_for_key(&mut self, name: Bytes, command: KeyCommand) -> Outcome {
        let key = Key { database: self.database, name: &name };
        let keys = self.batch.keys();
        match (command, self.read_records.get(&name)) {
            (KeyCommand::Get, _) => {
                let Some((value, id)) = keys.get_with_record_id(key).await? else {
                    return Ok(Reply::Null);
                };
                self.read_records.insert(name, id);
                Ok(value.into())
            }
            (KeyCommand::Delete, Some(id)) => {
                Ok(keys.expire_if_same_record(key, *id, Expiry::InMs(0)).await?.into())
            }
            (KeyCommand::Expire(to, only), Some(id)) if only == ExpireIf::default() => {
                Ok(keys.expire_if_same_record(key, *id, execute::expiry(to)).await?.into())
            }
            (command, _) => execute::run_for_key(self.shared, keys, key, command).await,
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
