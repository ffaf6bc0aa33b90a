//! `drain`: stops a node unless that loses sessions, or only says whether a stop is safe.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use replica::RiskKind;
use replica::operate::{Request, read_answer};
use serde_json::Value;
use transport::{DownReason, OperatorError, RequestRejection};

use super::{Operator, POLL_INTERVAL, ask, items, run, text};
use crate::cli::DrainArgs;
use crate::{Result, print_line};

/// How long a drain waits for an earlier change of the members: the default `node.drain_timeout`.
const TRANSITION_WAIT: Duration = Duration::from_secs(60);

/// `drain`
pub(crate) fn drain(args: &DrainArgs) -> Result<ExitCode> {
    run(Operator::connect(&args.operate), async |operator| {
        let node = operator.node();
        let status = ask(operator, &Request::Status).await?;
        if args.check {
            return check(&status, args.operate.json);
        }
        let status = if args.accept_loss { status } else { await_shares(operator, status).await? };
        let plan = match loss(&status) {
            Some(loss) if !args.accept_loss => {
                return Err(
                    format!("{node} keeps running, because {loss}, or add --accept-loss").into()
                );
            }
            Some(_) => "it exits, and data that no other node can take is lost",
            None if has_successor(&status) => {
                "it hands over its data, leaves the cluster and exits"
            }
            None => "it exits, and no other member takes over",
        };
        ask(operator, &Request::Drain).await?;
        print_line(&format!("{node} is draining: {plan}"));
        // Another member may fail or leave meanwhile.
        let last = last_status(operator, status).await?;
        if let Some(loss) = loss(&last)
            && !args.accept_loss
        {
            return Err(format!("{node} has stopped, but data may be lost: {loss}").into());
        }
        print_line(&format!("{node} has stopped"));
        Ok(ExitCode::SUCCESS)
    })
}

fn check(status: &Value, is_json: bool) -> Result<ExitCode> {
    let node = text(&status["name"]);
    let risks = items(&status["stop_risks"]);
    if is_json {
        print_line(&status["stop_risks"].to_string());
    } else if risks.is_empty() {
        print_line(&format!("it is safe to stop {node}"));
    } else {
        for risk in risks {
            print_line(&format!("it is not safe to stop {node}: {}", text(&risk["message"])));
        }
    }
    Ok(if risks.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// In `primary-backup`, a node knows whether the others have room only while no sessions move.
async fn await_shares(operator: &Operator, mut status: Value) -> Result<Value> {
    let began = Instant::now();
    while status["is_in_transition"] == true
        && !status["backups"].is_null()
        && status["state"] != "draining"
    {
        if began.elapsed() > TRANSITION_WAIT {
            return Err(format!(
                "{} keeps running, because sessions are still moving and the others may lack room: \
                 try again later, or add --accept-loss",
                operator.node()
            )
            .into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        status = ask(operator, &Request::Status).await?;
    }
    Ok(status)
}

/// Asks for the status until the node closes its connections.
async fn last_status(operator: &Operator, mut status: Value) -> Result<Value> {
    loop {
        match operator.request(&Request::Status).await {
            // A node that closes its links answers with an error.
            Ok(answer) => status = read_answer(&answer).unwrap_or(status),
            Err(error) if error.downcast_ref().is_some_and(is_silence) => {
                return Err(format!("it is not known whether the drain has ended: {error}").into());
            }
            Err(_) => return Ok(status),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// True if the node has not closed the connection: it was killed, or is cut off.
fn is_silence(error: &OperatorError) -> bool {
    if let OperatorError::Lost { reason_text, .. } = error {
        return *reason_text == DownReason::Silent.to_string();
    }
    matches!(error, OperatorError::Unanswered { why: RequestRejection::Late, .. })
}

/// Why a stop loses data. A drain waits for a cluster that is only unsettled.
fn loss(status: &Value) -> Option<String> {
    let risks = items(&status["stop_risks"]);
    let risk = risks.iter().find(|risk| risk["kind"] != RiskKind::Unsettled.label())?;
    Some(text(&risk["message"]))
}

fn has_successor(status: &Value) -> bool {
    items(&status["peers"]).iter().any(|peer| peer["reachable"] == true)
}
