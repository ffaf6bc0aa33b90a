//! Polls the status of each node.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::Value;
use tokio::task::JoinSet;

use super::fleet::Fleet;
use super::node::{Node, Phase};
use crate::client;

/// Polling interval: fast enough to look immediate.
const INTERVAL: Duration = Duration::from_millis(200);

/// As long as the nodes wait for each other. A node without optimisation can take over a second on a
/// busy machine, and the demo knows its own kills and pauses without asking.
const TIME_LIMIT: Duration = Duration::from_secs(2);

/// Polls until it is dropped.
pub(super) async fn watch(fleet: &Fleet) {
    fleet.nodes.iter().cloned().map(poll).collect::<JoinSet<()>>().join_all().await;
}

async fn poll(node: Arc<Node>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        node.record_status(fetch_status(&node).await);
    }
}

async fn fetch_status(node: &Node) -> Option<Value> {
    if matches!(node.phase(), Phase::Paused | Phase::Dead) {
        return None;
    }
    let answer = client::get(node.http(), "/status.json", TIME_LIMIT).await.ok()?;
    let is_status = answer.status() == StatusCode::OK;
    is_status.then(|| serde_json::from_slice(answer.body()).ok()).flatten()
}
