//! Polls the status of each node.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::Value;
use tokio::task::JoinSet;

use super::fleet::{Fleet, Node};
use super::process::Phase;
use crate::client;

/// Polling interval: fast enough to look immediate.
const INTERVAL: Duration = Duration::from_millis(200);

/// A healthy node on the same machine answers about a hundred times faster.
const TIME_LIMIT: Duration = Duration::from_millis(500);

/// Polls until it is dropped.
pub(super) async fn watch(fleet: Arc<Fleet>) {
    let mut tasks = JoinSet::new();
    for index in 0..fleet.nodes().len() {
        let fleet = Arc::clone(&fleet);
        tasks.spawn(async move {
            let mut ticks = tokio::time::interval(INTERVAL);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            while let Some(node) = fleet.nodes().get(index) {
                ticks.tick().await;
                let status = fetch_status(node).await;
                node.record_status(status);
            }
        });
    }
    while tasks.join_next().await.is_some() {}
}

async fn fetch_status(node: &Node) -> Option<Value> {
    if matches!(node.process.view().phase, Phase::Paused | Phase::Dead) {
        return None;
    }
    let answer = client::get(node.process.http(), "/status.json", TIME_LIMIT).await.ok()?;
    let is_status = answer.status() == StatusCode::OK;
    is_status.then(|| serde_json::from_slice(answer.body()).ok()).flatten()
}
