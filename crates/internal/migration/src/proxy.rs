//! Runs a client's command on the side that has the keys.

use std::slice;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use keyspace::Key;
use redis::{Cmd, Pipeline, Value};
use resp::{Command, KeyCommand, KeyspaceCommand, Protocol, Reply, Request, Score};
use tokio::time::timeout;

use crate::ledger::Ledger;
use crate::summary::Group;
use crate::upstream::{ANSWER_TIMEOUT, is_from_replica};
use crate::{Migration, PortScripts, Side, scripts};

/// A command for keys, as the client has sent it and as it was understood.
pub struct Call {
    /// The database that the client has selected.
    pub database: u8,
    /// The protocol in which the client expects the reply.
    pub protocol: Protocol,
    /// What Redis gets.
    pub request: Request,
    /// What the request means.
    pub command: Command,
}

/// Why a [`Call`] has no reply.
#[derive(Debug, PartialEq, Eq)]
pub enum CallError {
    /// The command has run on neither side, for this reason.
    NotRun(String),
    /// Redis has not answered, for this reason. It may have run the command.
    Unanswered(String),
    /// `FLUSHDB` is refused until the keys have moved.
    Flush,
    /// The client must send the text of its script.
    UnknownScript,
}

impl Migration {
    /// Waits until this node knows who has the keys. Call it before [`run`](Self::run).
    ///
    /// # Errors
    /// A side has not been asked in time.
    pub async fn wait_for_side(&self) -> Result<(), CallError> {
        if !self.knows_side() {
            let known = timeout(ANSWER_TIMEOUT, self.wait_until(Self::knows_side)).await;
            let reason = "this node does not know yet who has the keys; try again";
            known.map_err(|_| CallError::NotRun(reason.to_owned()))?;
        }
        Ok(())
    }

    /// Runs a command on the side that has the keys. `local` is the work that runs it in the cluster.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn run(
        &self,
        port: &impl PortScripts,
        call: &Call,
        local: BoxFuture<'static, Reply>,
    ) -> Result<Reply, CallError> {
        let _running = self.gate.read().await;
        for name in call.names() {
            self.usage.lock().add(Group::of(call.database, name));
        }
        if matches!(call.command, Command::Keyspace(KeyspaceCommand::Clear))
            && (self.side() == Side::Redis || self.state().is_moving)
        {
            return Err(CallError::Flush);
        }
        if self.side() == Side::Redis {
            if let Some(reply) = Box::pin(run_in_redis(port, self, call)).await? {
                return Ok(reply);
            }
        } else if self.state().is_in_doubt {
            return Err(CallError::NotRun(format!(
                "{} has stopped answering at the end of a move, and may have the keys now",
                self.upstream.name()
            )));
        }
        let reply = local.await;
        self.note_local_changes(changes(call.database, &call.command));
        Ok(reply)
    }
}

/// The keys that a command may change, as a move notes them. One too many only costs a copy.
pub fn changes(database: u8, command: &Command) -> Vec<Vec<u8>> {
    command.changed_names().into_iter().map(|name| scripts::change(database, name)).collect()
}

/// `None` if the cluster must answer, as when it has the keys now, or the name is final and deleted.
async fn run_in_redis(
    port: &impl PortScripts,
    migration: &Migration,
    call: &Call,
) -> Result<Option<Reply>, CallError> {
    let key = |name| Key { database: call.database, name };
    // A client must send each script that the nodes lack, also if Redis knows the script.
    if matches!(call.command, Command::Keyspace(KeyspaceCommand::ScriptExists(_))) {
        return Ok(None);
    }
    if let Some(script) = call.command.script()
        && migration.rehearsal.asks_for_text(port, script).await
    {
        return Err(CallError::UnknownScript);
    }
    // The markers of `resp.final` stay in the cluster. A logout must not fail for lack of one.
    let deleted = call.deleted_names();
    for name in deleted {
        let _ = migration.keyspace.block_writes_if_final(key(name)).await;
    }
    let guarded = match &call.command {
        Command::Key(name, _) if deleted.is_empty() => Some(key(name)),
        Command::Key(..) | Command::Keyspace(_) | Command::Connection(_) => None,
    };
    let is_write_blocked = async || match guarded {
        Some(key) => migration.keyspace.is_write_blocked(key).await == Ok(true),
        None => false,
    };
    if is_write_blocked().await {
        return Ok(None);
    }
    let reply = forward(migration, call, command_for_redis(port, call).await).await?;
    if let Some(reply) = &reply {
        migration.rehearsal.note(port, &call.command, reply).await;
    }
    if let Some(key) = guarded
        && !call.command.changed_names().is_empty()
        && is_write_blocked().await
    {
        // The write may have arrived just after the deletion.
        forward(migration, call, redis::cmd("DEL").arg(key.name).take()).await?;
    }
    if let (Some(old_name), Some(Reply::Status("OK") | Reply::Integer(1))) =
        (call.renamed_name(), &reply)
    {
        let _ = migration.keyspace.block_writes_if_final(key(old_name)).await;
    }
    Ok(reply)
}

/// Some clients load their scripts only at their start. So the cluster keeps each loaded script for
/// the time after a move, and a Redis that may lack it gets its text.
async fn command_for_redis(port: &impl PortScripts, call: &Call) -> Cmd {
    if let Command::Keyspace(KeyspaceCommand::ScriptLoad(text)) = &call.command {
        port.store(text).await;
    }
    if let Some(script) = call.command.script()
        && script.text.is_none()
        && let Ok(Some(text)) = port.find(&script.digest).await
    {
        return redis::cmd("EVAL").arg(&text[..]).arg(&call.arguments()[2..]).take();
    }
    call.to_redis()
}

/// `None` if the keys had moved before the command. Its effect in Redis no longer matters then.
async fn forward(
    migration: &Migration,
    call: &Call,
    command: Cmd,
) -> Result<Option<Reply>, CallError> {
    let sent = send(migration, call, command).await;
    let mut was_too_late = false;
    if let Ok((_, phase)) = sent {
        migration.handle_phase(phase);
        was_too_late = Side::in_phase(phase) == Side::Cluster;
        if was_too_late {
            add_to_ledger(migration, call, phase).await;
        }
    }
    // An addition that ran before the move was copied, and must not run again.
    let may_repeat = was_too_late || !call.adds();
    if migration.side() == Side::Cluster && may_repeat {
        return Ok(None);
    }
    sent.map(|(value, _)| Some(reply(value))).map_err(CallError::Unanswered)
}

/// Returns the reply of Redis, and the phase after the command. This is no transaction, because a
/// full Redis refuses even reads and deletions in one.
async fn send(migration: &Migration, call: &Call, command: Cmd) -> Result<(Value, u64), String> {
    let redis = &migration.upstream;
    let mut commands = Pipeline::new();
    if call.adds() {
        commands.add_command(scripts::note(&redis.prefix, &[]));
    }
    let position = commands.len();
    commands
        .add_command(command)
        .add_command(scripts::note(&redis.prefix, &changes(call.database, &call.command)));
    let mut replies = redis.send(call.database, call.protocol, &commands, ANSWER_TIMEOUT).await?;
    if replies.get(position).is_some_and(is_from_replica) {
        // This opens a new connection, which reaches the new primary.
        replies = redis.send(call.database, call.protocol, &commands, ANSWER_TIMEOUT).await?;
    }
    let phase = redis.parse(replies.pop().unwrap_or_default())?;
    let value = replies.pop().unwrap_or_default();
    if let Some(before) = replies.pop()
        && redis.parse::<u64>(before)? != phase
    {
        return Err("the keys have moved at the same moment".to_owned());
    }
    Ok((value, phase))
}

/// A late write has left a key in Redis, which a move back must delete if its session has ended.
async fn add_to_ledger(migration: &Migration, call: &Call, phase: u64) {
    let mut written = Ledger::default();
    for name in call.command.changed_names() {
        written.insert(call.database, name);
    }
    if !written.is_empty() {
        let extend = scripts::extend_ledger(&migration.upstream.prefix, phase, &written);
        // The command must not fail for a Redis that it no longer needs.
        let _ = migration.upstream.ask::<()>(0, extend, ANSWER_TIMEOUT).await;
    }
}

impl Call {
    fn to_redis(&self) -> Cmd {
        Cmd::new().arg(self.arguments()).take()
    }

    fn arguments(&self) -> Vec<&[u8]> {
        self.request.arguments().iter().map(AsRef::as_ref).collect()
    }

    /// The names that the command reads or changes.
    fn names(&self) -> Vec<&Bytes> {
        match &self.command {
            Command::Key(name, _) => vec![name],
            Command::Keyspace(KeyspaceCommand::Get(names) | KeyspaceCommand::Exists(names)) => {
                names.iter().collect()
            }
            Command::Keyspace(_) | Command::Connection(_) => self.command.changed_names(),
        }
    }

    /// True for a command that must not run twice.
    pub fn adds(&self) -> bool {
        self.command.adds() || self.command.script().is_some()
    }

    fn deleted_names(&self) -> &[Bytes] {
        match &self.command {
            Command::Key(name, KeyCommand::Delete | KeyCommand::GetAndDelete) => {
                slice::from_ref(name)
            }
            Command::Keyspace(KeyspaceCommand::Delete(names)) => names,
            Command::Key(..) | Command::Keyspace(_) | Command::Connection(_) => &[],
        }
    }

    fn renamed_name(&self) -> Option<&Bytes> {
        use KeyspaceCommand::{Rename, RenameIfAbsent};
        match &self.command {
            Command::Keyspace(Rename(name, target) | RenameIfAbsent(name, target)) => {
                (name != target).then_some(name)
            }
            Command::Key(..) | Command::Keyspace(_) | Command::Connection(_) => None,
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "no command of the port has another reply")]
fn reply(value: Value) -> Reply {
    let list = |values: Vec<Value>| values.into_iter().map(reply).collect();
    match value {
        Value::Nil => Reply::Null,
        Value::Okay => Reply::OK,
        Value::Int(number) => Reply::Integer(number),
        Value::Double(number) => Reply::Score(Score(number)),
        Value::BulkString(bytes) => bytes.into(),
        Value::SimpleString(text) => Reply::StatusText(text),
        Value::Array(values) => Reply::Array(list(values)),
        Value::Set(values) => Reply::Set(list(values)),
        Value::Map(pairs) => {
            Reply::Map(pairs.into_iter().map(|(name, value)| (reply(name), reply(value))).collect())
        }
        Value::ServerError(error) => {
            Reply::error(&format!("{} {}", error.code(), error.details().unwrap_or_default()))
        }
        _ => Reply::error(&"ERR the Redis has sent a kind of reply that the port cannot pass on"),
    }
}

#[cfg(test)]
mod tests {
    use resp::RequestParser;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::Upstream;
    use crate::tests::local_migration;

    /// Forwards a command to a Redis that has these phases before and after it, and answers 7 only
    /// after this node has learned that the keys have moved in.
    async fn forward_with_late_reply(
        name: &str,
        [mut phase, after]: [u64; 2],
    ) -> Result<Option<Reply>, CallError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let upstream = Upstream::new("resp.move_from", &url, Side::Redis).unwrap();
        let migration = Box::pin(local_migration(upstream)).await;
        let redis = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut parser = RequestParser::default();
            loop {
                let byte = [stream.read_u8().await.unwrap()];
                let Some(request) = parser.parse(&mut &byte[..], 1 << 20).unwrap() else {
                    continue;
                };
                let reply = if request.arguments()[0] == name {
                    migration.handle_phase(1);
                    phase = after;
                    ":7\r\n".to_owned()
                } else if request.arguments()[0] == "EVAL" {
                    format!(":{phase}\r\n")
                } else {
                    "+OK\r\n".to_owned()
                };
                stream.write_all(reply.as_bytes()).await.unwrap();
            }
        };
        let arguments: &[&str] = if name == "EVALSHA" { &["digest", "1", "key"] } else { &["key"] };
        let bytes = redis::cmd(name).arg(arguments).get_packed_command();
        let request = RequestParser::default().parse(&mut &bytes[..], 1 << 20).unwrap().unwrap();
        let command = Command::parse(request.clone()).unwrap();
        let call = Call { database: 0, protocol: Protocol::Resp2, request, command };
        tokio::select! {
            outcome = forward(&migration, &call, call.to_redis()) => outcome,
            never = redis => never,
        }
    }

    #[tokio::test]
    async fn an_addition_runs_again_in_the_cluster_only_if_the_move_has_not_copied_it() {
        assert!(forward_with_late_reply("INCR", [0, 0]).await == Ok(Some(Reply::Integer(7))));
        assert!(forward_with_late_reply("INCR", [1, 1]).await == Ok(None));
        assert!(forward_with_late_reply("INCR", [0, 1]).await.is_err());
        assert!(forward_with_late_reply("DEL", [0, 0]).await == Ok(None));
    }

    #[tokio::test]
    async fn a_script_runs_again_in_the_cluster_only_if_the_move_has_not_copied_it() {
        assert!(forward_with_late_reply("EVALSHA", [0, 0]).await == Ok(Some(Reply::Integer(7))));
        assert!(forward_with_late_reply("EVALSHA", [1, 1]).await == Ok(None));
        assert!(forward_with_late_reply("EVALSHA", [0, 1]).await.is_err());
    }
}
