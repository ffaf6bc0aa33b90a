//! Takes the requests of operators, and logs each change once, however many requests it takes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::EndOrigin;
use serde_json::{Value, json};
use tokio::sync::watch;
use transport::Operators;

use super::audit::{Change, PagedChanges};
use super::everybody::PortKeys;
use super::{Answer, KeyRequest, Request, SessionRequest};
use crate::cluster::driver::END_ORIGIN;
use crate::config::describe_copies;
use crate::replica::{Replica, Shared};

/// The answer to a request that cannot be decoded.
const UNKNOWN_REQUEST: &str =
    "this node does not know the command; use the `replica-node` of the node's release";

/// How long one request waits for the sign-out of everybody: well within its deadline.
const OUTCOME_WAIT: Duration = Duration::from_secs(10);

/// The changes that outlast a request.
#[derive(Default)]
struct LongChanges {
    deletions: Arc<PagedChanges>,
    /// The latest sign-out of everybody.
    sign_out: Mutex<Option<SignOut>>,
}

struct SignOut {
    /// The address of its operator.
    from: String,
    /// `None` while it runs.
    answer: watch::Receiver<Option<Answer>>,
}

/// Answers operators until the node stops.
pub(crate) async fn serve(shared: Weak<Shared>, mut operators: Operators) {
    let long_changes = Arc::new(LongChanges::default());
    while let Some(request) = operators.next().await {
        let Some(shared) = shared.upgrade() else { return };
        let long_changes = long_changes.clone();
        tokio::spawn(async move {
            let answer = match serde_json::from_slice::<Request>(&request.bytes) {
                Ok(asked) => {
                    let from = request.from.to_string();
                    answer(Replica::of(shared), asked, &request.operator, &from, &long_changes)
                        .await
                }
                Err(error) => Err(format!("{UNKNOWN_REQUEST} ({error})")),
            };
            let bytes = serde_json::to_vec(&answer).unwrap_or_default();
            request.answer(bytes.into());
        });
    }
}

/// Answers the operators of a node that runs alone, who come through its Redis port.
#[cfg(feature = "keyspace")]
#[derive(Clone)]
pub struct PortOperators {
    replica: Replica,
    long_changes: Arc<LongChanges>,
}

#[cfg(feature = "keyspace")]
impl PortOperators {
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        Self { replica: replica.clone(), long_changes: Arc::default() }
    }

    /// Takes an encoded request, and returns the encoded answer. A client of the port has no
    /// certificate, so it gets no power over the node, only over the keys.
    pub async fn answer(&self, request: &[u8], from: &str) -> Vec<u8> {
        let answer = match serde_json::from_slice::<Request>(request) {
            Ok(
                asked @ (Request::Status
                | Request::Sessions(_)
                | Request::CountEverybody
                | Request::HasPort
                | Request::EndEverybody { .. }
                | Request::AwaitEverybody),
            ) => answer(self.replica.clone(), asked, "redis-port", from, &self.long_changes).await,
            Ok(
                Request::Resize { .. }
                | Request::Drain
                | Request::Remove { .. }
                | Request::Forget { .. }
                | Request::Recover
                | Request::Restore,
            ) => Err("this command needs a cluster, and the node runs alone; to stop the node, \
                      send it SIGTERM"
                .to_owned()),
            Err(_) => Err(UNKNOWN_REQUEST.to_owned()),
        };
        serde_json::to_vec(&answer).unwrap_or_default()
    }
}

async fn answer(
    replica: Replica,
    asked: Request,
    operator: &str,
    from: &str,
    long_changes: &LongChanges,
) -> Answer {
    if asked == Request::AwaitEverybody {
        return long_changes.await_sign_out(from).await;
    }
    let Some((action, detail)) = describe_change(&asked) else {
        return replica.execute(asked).await;
    };
    let is_paged = matches!(asked, Request::Sessions(SessionRequest::Keys(KeyRequest::End(_))));
    let earlier = if is_paged { long_changes.deletions.take(from) } else { None };
    let (mut change, pages) =
        earlier.unwrap_or_else(|| (Change::new(operator, from.to_owned(), action), 0));
    change.detail = detail;
    if let Request::EndEverybody { keys } = asked {
        return long_changes.start_sign_out(replica, keys, from, change);
    }
    let is_for_cluster = !matches!(asked, Request::Sessions(_) | Request::Restore);
    if is_for_cluster {
        change.sessions = replica.shared.driver.count_entries().0 as u64;
    }
    let counted = if asked == Request::Restore { "sessions" } else { "ended" };
    let answer = replica.execute(asked).await;
    if let Ok(done) = &answer {
        change.sessions += done[counted].as_u64().unwrap_or(0);
        if is_paged && !done["cursor"].is_null() {
            long_changes.deletions.keep(from, change, pages + 1);
            return answer;
        }
    }
    let error = match &answer {
        Ok(done)
            if done["acks"].as_u64() < done["acks_asked"].as_u64()
                || done["problems"][0].is_string() =>
        {
            Some("not all nodes have confirmed it")
        }
        Ok(_) => None,
        Err(error) => Some(error.as_str()),
    };
    change.finish(error);
    answer
}

/// The action and the detail for the log; `None` if the request changes nothing.
fn describe_change(request: &Request) -> Option<(&'static str, Option<String>)> {
    Some(match request {
        Request::Status | Request::CountEverybody | Request::HasPort | Request::AwaitEverybody => {
            return None;
        }
        Request::Resize { copies } => ("mode", Some(describe_copies(*copies))),
        Request::Drain => ("drain", None),
        Request::Remove { name, accept_loss } => {
            let flag = if *accept_loss { " --accept-loss" } else { "" };
            ("remove-member", Some(format!("{name}{flag}")))
        }
        Request::Forget { address } => ("forget-node", Some(address.clone())),
        Request::Recover => ("recover", None),
        Request::Restore => ("restore", None),
        Request::EndEverybody { keys: PortKeys::Delete } => ("end-everybody", None),
        Request::EndEverybody { keys: PortKeys::Keep } => {
            ("end-everybody", Some("--keep-keys".to_owned()))
        }
        Request::Sessions(request) => match request {
            SessionRequest::End { handle: Some(_), namespace, .. } => {
                ("end-session", namespace.clone())
            }
            SessionRequest::End { handle: None, namespace, .. } => ("end-user", namespace.clone()),
            SessionRequest::Keys(KeyRequest::EndOne { .. }) => ("end-key", None),
            SessionRequest::Keys(KeyRequest::End(_)) => ("end-keys", None),
            SessionRequest::Keys(KeyRequest::List(_))
            | SessionRequest::List { .. }
            | SessionRequest::Count
            | SessionRequest::Explain { .. }
            | SessionRequest::EndedOfUser { .. }
            | SessionRequest::EndedByName { .. }
            | SessionRequest::Inspect { .. } => return None,
        },
    })
}

impl LongChanges {
    /// The sign-out goes on if its operator leaves.
    fn start_sign_out(
        &self,
        replica: Replica,
        keys: PortKeys,
        from: &str,
        mut change: Change,
    ) -> Answer {
        let mut latest = self.sign_out.lock();
        // The task holds the sender until it ends.
        if latest.as_ref().is_some_and(|latest| latest.answer.has_changed().is_ok()) {
            let error = "an earlier command is still signing everybody out; run it again soon";
            change.finish(Some(error));
            return Err(error.to_owned());
        }
        let (sender, answer) = watch::channel(None);
        *latest = Some(SignOut { from: from.to_owned(), answer });
        tokio::spawn(async move {
            let outcome = END_ORIGIN.scope(EndOrigin::Operator, replica.end_everybody(keys)).await;
            let error = match &outcome {
                Ok(done) => {
                    change.sessions = done.ended;
                    change.keys = Some(done.deleted_keys);
                    Some(done.problems.join("; ")).filter(|problems| !problems.is_empty())
                }
                Err(error) => Some(error.clone()),
            };
            change.finish(error.as_deref());
            sender.send_replace(Some(outcome.map(|done| json!(done))));
        });
        Ok(Value::Null)
    }

    async fn await_sign_out(&self, from: &str) -> Answer {
        const UNKNOWN: &str = "it is not known whether everybody was signed out; run it again";
        let mut answer = match &*self.sign_out.lock() {
            Some(latest) if latest.from == from => latest.answer.clone(),
            Some(_) | None => return Err(UNKNOWN.to_owned()),
        };
        match tokio::time::timeout(OUTCOME_WAIT, answer.wait_for(Option::is_some)).await {
            Ok(Ok(answer)) => answer.clone().unwrap_or(Ok(Value::Null)),
            Ok(Err(_)) => Err(UNKNOWN.to_owned()),
            Err(_) => Ok(Value::Null),
        }
    }
}
