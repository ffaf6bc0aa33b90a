//! The load balancer of the demo: one address for all nodes.
//!
//! Like a load balancer of a real cluster, it skips nodes that fail their health checks. It sends a
//! request to another node only if the first one cannot have handled it, or if a repetition is
//! harmless. It also reports what it did.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header,
};

use super::fleet::Fleet;
use super::node::Node;
use crate::client::{self, ClientError};

/// Timeout of a node: longer than the node itself waits for others.
const TIME_LIMIT: Duration =
    replica::limits::OPEN_TIMEOUT.saturating_add(replica::limits::COMMIT_TIMEOUT);

/// The node that the user selects; any other value means round-robin.
pub(super) const CHOICE: HeaderName = HeaderName::from_static("demo-node");

/// The nodes that were skipped, and why.
const SKIPPED: HeaderName = HeaderName::from_static("demo-passed");

/// Hop-by-hop headers, which are not forwarded.
const HOP_HEADERS: [HeaderName; 4] =
    [header::CONNECTION, header::TRANSFER_ENCODING, header::UPGRADE, header::TE];

/// Forwards requests to nodes.
pub(super) struct Balancer {
    fleet: Arc<Fleet>,
    turn: AtomicUsize,
}

impl Balancer {
    pub(super) fn new(fleet: Arc<Fleet>) -> Self {
        Self { fleet, turn: AtomicUsize::new(0) }
    }

    /// Returns the response of the node that served the request, or 502 or 503.
    pub(super) async fn forward(&self, request: Request<Bytes>) -> Response<Bytes> {
        let mut skipped = Vec::new();
        let mut answer = self.try_nodes(request, &mut skipped).await;
        remove_hop_headers(answer.headers_mut());
        if !skipped.is_empty()
            && let Ok(value) = HeaderValue::from_bytes(skipped.join("; ").as_bytes())
        {
            answer.headers_mut().insert(SKIPPED, value);
        }
        answer
    }

    async fn try_nodes(
        &self,
        mut request: Request<Bytes>,
        skipped: &mut Vec<String>,
    ) -> Response<Bytes> {
        let choice = request.headers_mut().remove(CHOICE);
        remove_hop_headers(request.headers_mut());
        let chosen = choice.as_ref().and_then(|choice| choice.to_str().ok());
        for node in self.order(chosen) {
            let name = node.name();
            if let Some(reason) = node.unavailable_reason() {
                skipped.push(format!("{name} {reason}"));
                continue;
            }
            let error = match client::send(node.http(), request.clone(), TIME_LIMIT).await {
                Ok(answer) => return answer,
                Err(error) => error,
            };
            skipped.push(format!("{name} {error}"));
            if !may_retry(request.method(), &error) {
                let text = format!("{name} {error}; the request may have been handled\n");
                return refused(StatusCode::BAD_GATEWAY, text);
            }
        }
        let text = "no node is available: start or resume the nodes\n";
        refused(StatusCode::SERVICE_UNAVAILABLE, text.to_owned())
    }

    /// All nodes, in the order in which to try them.
    fn order(&self, choice: Option<&str>) -> impl Iterator<Item = &Node> {
        let nodes = &self.fleet.nodes;
        let chosen = nodes.iter().position(|node| choice == Some(node.name()));
        let first = chosen.unwrap_or_else(|| self.next_turn());
        (0..nodes.len()).map(move |offset| &*nodes[(first + offset) % nodes.len()])
    }

    /// The next node that can serve. Skipping others here keeps the load even.
    fn next_turn(&self) -> usize {
        let nodes = &self.fleet.nodes;
        for _ in nodes {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed) % nodes.len();
            if nodes[turn].unavailable_reason().is_none() {
                return turn;
            }
        }
        0
    }
}

fn may_retry(method: &Method, error: &ClientError) -> bool {
    error.is_unsent() || *method == Method::GET
}

fn refused(status: StatusCode, text: String) -> Response<Bytes> {
    let mut answer = Response::new(Bytes::from(text));
    *answer.status_mut() = status;
    answer
}

fn remove_hop_headers(headers: &mut HeaderMap) {
    for name in HOP_HEADERS {
        headers.remove(name);
    }
}
