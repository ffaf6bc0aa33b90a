//! Hands the commands of clients to the crate `migration`, which knows who has the keys, and turns
//! its failures into the errors of the port.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use migration::{Call, CallError, Migration, Needs, PortScripts};
use resp::{Reply, Script};

use crate::refusals::{Effect, Refusal};
use crate::scripts::{ScriptError, check_arguments, needs_of, runs_without_lua};
use crate::server::Shared;
use crate::transactions::Part;

/// Runs a command on the side that has the keys. `local` is the work that runs it in the cluster.
pub(crate) fn route(
    shared: Arc<Shared>,
    migration: Arc<Migration>,
    call: Call,
    part: Option<Part>,
    local: BoxFuture<'static, Reply>,
) -> BoxFuture<'static, Reply> {
    async move {
        let run = async {
            migration.wait_for_side().await?;
            // Before `run`: the holder of a turn may wait there for a cutover, which would wait for
            // this command.
            if let Some(part) = &part {
                Box::pin(part.hold_turns()).await;
            }
            migration.run(&*shared, &call, local).await
        };
        let refusal = match run.await {
            Ok(reply) => return reply,
            Err(CallError::UnknownScript) => return Reply::error(&ScriptError::Unknown),
            Err(CallError::Flush) => Refusal::FlushDuringMove,
            Err(CallError::NotRun(reason)) => Refusal::Upstream(Effect::Nothing, reason),
            Err(CallError::Unanswered(reason)) => unanswered(&call, reason),
        };
        shared.metrics.refuse(&refusal)
    }
    .boxed()
}

/// Refuses a command if the setting of this port contradicts that of the others.
pub(crate) fn guard(
    shared: Arc<Shared>,
    work: BoxFuture<'static, Reply>,
) -> BoxFuture<'static, Reply> {
    async move {
        let outcome = shared.agreement.guard(work).await;
        outcome.unwrap_or_else(|risk| shared.metrics.refuse(&Refusal::WrongSide(risk)))
    }
    .boxed()
}

/// The error if Redis may have run the command.
fn unanswered(call: &Call, reason: String) -> Refusal {
    if call.command.script().is_some() {
        let reason = format!("the script may or may not have run: {reason}");
        return Refusal::Upstream(Effect::Addition, reason);
    }
    if call.adds() {
        let reason = format!("the addition may or may not count: {reason}");
        return Refusal::Upstream(Effect::Addition, reason);
    }
    let is_read = call.command.changed_names().is_empty();
    Refusal::Upstream(if is_read { Effect::Nothing } else { Effect::Write }, reason)
}

impl PortScripts for Shared {
    async fn find(&self, digest: &str) -> keyspace::Result<Option<Bytes>> {
        self.scripts.texts.find(&self.keyspace, digest).await
    }

    async fn store(&self, text: &Bytes) {
        self.scripts.texts.store(&self.keyspace, text).await;
    }

    async fn needs(&self, text: &Bytes) -> Option<Needs> {
        needs_of(self, text).await.ok()
    }

    fn check_arguments(&self, script: &Script, needs: &mut Needs) {
        check_arguments(needs, script);
    }

    fn runs_without_lua(&self, script: &Script) -> bool {
        runs_without_lua(script)
    }
}
