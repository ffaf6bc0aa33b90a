//! Runs Lua scripts. Scripts that share a key run one at a time in the whole cluster. Their
//! commands are the usual ones, and their writes are stored when the script ends.
//!
//! ```text
//! texts        the scripts that `EVALSHA` can name
//! commands     runs the commands of one script, and stores its writes
//! workers      the threads on which Lua runs, so that it delays no other client
//! interpreter  one Lua state with its limits; sandbox.lua says what a script can reach
//! values       converts between values of Lua and replies
//! json         the library `cjson`
//! patterns     bounds the time of Lua's pattern matching
//! needs        what a script needs and the port lacks, by its source; for a move in
//! known        three scripts that are better off without Lua
//! ```

mod commands;
mod interpreter;
mod json;
mod known;
mod needs;
mod patterns;
mod source;
mod texts;
mod values;
mod workers;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use keyspace::{Batch, Key};
use replica::Replica;
use replica::keyspace::Keyspace;
use resp::Script;
use tokio::time::Instant;

use self::commands::Port;
use self::interpreter::Interpreter;
pub(crate) use self::known::runs_without_lua;
pub(crate) use self::needs::{check_arguments, lacking_global, needs_of};
use self::texts::Texts;
use self::workers::Workers;
use crate::execute::Outcome;
use crate::limits::{
    SCRIPT_COMMANDS_MAX, SCRIPT_COMPUTE_TIME_MAX, SCRIPT_INSTRUCTIONS_MAX, SCRIPT_MEMORY_BYTES_MAX,
};
use crate::server::Shared;

/// What the scripts of all connections share.
#[derive(Default)]
pub(crate) struct Scripts {
    pub(crate) texts: Texts,
    workers: Workers,
}

/// Why a script has no result. `Display` gives the reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScriptError {
    /// Symfony compares the whole text.
    #[error("NOSCRIPT No matching script. Please use EVAL.")]
    Unknown,
    /// The message of Lua, which may quote the script and its arguments.
    #[error("ERR Error running script: {0}")]
    Failed(String),
    #[error("ERR the script was stopped: {0}")]
    Limit(#[from] Limit),
    #[error("ERR This Redis command is not allowed from script")]
    ForbiddenCommand,
    #[error("LOADING this node has no free thread for the script; try again")]
    Busy,
    /// Clients do not repeat a command after `ERR`.
    #[error("ERR a node did not answer during the script, which may have taken effect in part")]
    Interrupted,
}

/// A limit that a script has reached.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Limit {
    #[error("it may run {SCRIPT_INSTRUCTIONS_MAX} instructions")]
    Instructions,
    #[error("it may compute for {SCRIPT_COMPUTE_TIME_MAX:?}")]
    Time,
    #[error("it may use {SCRIPT_MEMORY_BYTES_MAX} bytes of memory")]
    Memory,
    #[error("it may send {SCRIPT_COMMANDS_MAX} commands")]
    Commands,
    #[error("its reply or one of its commands is too large, or nested too deeply")]
    Size,
    #[error("a pattern could take too long for a string of this length")]
    Pattern,
}

/// `EVAL` and `EVALSHA`. The future is boxed because it contains those of all other commands.
pub(crate) fn run<'a>(
    shared: &'a Arc<Shared>,
    keys: &'a Keyspace,
    database: u8,
    script: Script,
) -> BoxFuture<'a, Outcome> {
    async move {
        if let Some(reply) = known::run(keys, database, &script).await? {
            return Ok(reply);
        }
        // One time for the turns and the thread. A client that has given up sends the script again.
        let until = Instant::now() + shared.replica.config().resp().wait_max;
        let named: Vec<Key<'_>> = script.keys.iter().map(|name| Key { database, name }).collect();
        let batch = keys.begin_batch(&named).await?;
        interpret(shared, database, script, batch, until).await
    }
    .boxed()
}

/// `SCRIPT LOAD`
pub(crate) async fn load(shared: &Shared, text: Bytes) -> Outcome {
    let worker = shared.scripts.workers.take(shared.replica.config().resp().wait_max).await?;
    let source = text.clone();
    worker.run(move |interpreter| interpreter.check_syntax(&source)).await??;
    Ok(shared.scripts.texts.store(&shared.keyspace, &text).await.into_bytes().into())
}

async fn interpret(
    shared: &Arc<Shared>,
    database: u8,
    mut script: Script,
    batch: Batch<Replica>,
    until: Instant,
) -> Outcome {
    let Scripts { texts, workers } = &shared.scripts;
    let prepare = async {
        let text = match script.text.take() {
            Some(text) => {
                texts.remember(&script.digest, &text);
                text
            }
            None => {
                texts.find(&shared.keyspace, &script.digest).await?.ok_or(ScriptError::Unknown)?
            }
        };
        Ok((text, workers.take(until.saturating_duration_since(Instant::now())).await?))
    };
    let (text, worker) = match prepare.await {
        Ok(prepared) => prepared,
        Err(refusal) => {
            // It has not begun, so the transaction around it goes on.
            batch.finish(false).await;
            return Err(refusal);
        }
    };
    let (port, _waiting) = Port::new(shared.clone(), &batch, database);
    // Its client may have given up while it was in the queue.
    let run = move |lua: &mut Interpreter| {
        (Instant::now() <= until).then(|| lua.run(&text, &script, port))
    };
    let Some((port, result)) = worker.run(run).await? else {
        batch.finish(false).await;
        return Err(ScriptError::Busy.into());
    };
    port.finish(batch, result.map_err(Into::into)).await
}
