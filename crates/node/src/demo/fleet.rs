//! All nodes of the demo, and their state.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use super::journal::{Event, Journal};
use super::node::{Action, Node, NodeView, Phase};
use super::setup::Setup;

/// Interval for checking whether all nodes have ended.
const END_INTERVAL: Duration = Duration::from_millis(20);

/// The nodes, ordered by number.
pub(super) struct Fleet {
    pub(super) nodes: Vec<Arc<Node>>,
    mode: String,
    journal: Arc<Journal>,
}

/// The state that the page shows, except for the shop.
#[derive(Serialize)]
pub(super) struct FleetView {
    now_ms: u64,
    mode: String,
    nodes: Vec<NodeView>,
    events: Vec<Event>,
}

impl Fleet {
    pub(super) fn start(setup: &Setup) -> std::io::Result<Self> {
        let journal = Arc::new(Journal::new());
        let node = |setup| Node::new(setup, Arc::clone(&journal));
        let nodes: Vec<_> = setup.nodes.iter().cloned().map(node).collect();
        nodes.iter().try_for_each(Node::start)?;
        Ok(Self { nodes, mode: setup.mode.clone(), journal })
    }

    /// The current state, with the events after number `after`.
    pub(super) fn view(&self, after: u64) -> FleetView {
        let nodes = self.nodes.iter().map(|node| node.view()).collect();
        FleetView {
            now_ms: self.journal.now_ms(),
            mode: self.mode.clone(),
            nodes,
            events: self.journal.after(after),
        }
    }

    /// Asks all nodes to end and waits for them. Nodes that are left after `time_limit` are killed.
    pub(super) async fn end(&self, time_limit: Duration) {
        for node in &self.nodes {
            node.end();
        }
        self.wait_until_dead(time_limit).await;
        for node in &self.nodes {
            // This fails for a node that has ended.
            let _ = node.act(Action::Kill);
        }
        self.wait_until_dead(time_limit).await;
    }

    async fn wait_until_dead(&self, time_limit: Duration) {
        let deadline = Instant::now() + time_limit;
        let is_running = |node: &Arc<Node>| node.phase() != Phase::Dead;
        while self.nodes.iter().any(is_running) && Instant::now() < deadline {
            tokio::time::sleep(END_INTERVAL).await;
        }
    }
}
