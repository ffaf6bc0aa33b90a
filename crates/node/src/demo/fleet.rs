//! All nodes of the demo, and their state.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use super::journal::{Event, Journal};
use super::process::{Phase, Process, ProcessView};
use super::setup::Setup;

/// Interval for checking whether all nodes have ended.
const END_INTERVAL: Duration = Duration::from_millis(20);

/// The nodes, ordered by number.
pub(super) struct Fleet {
    nodes: Vec<Node>,
    journal: Arc<Journal>,
}

/// A node and its latest status.
pub(super) struct Node {
    pub(super) process: Arc<Process>,
    last_status: Mutex<LastStatus>,
}

#[derive(Default)]
struct LastStatus {
    /// Whether it answered the last request.
    answers: bool,
    /// The last response to `/status.json`.
    status: Option<Value>,
}

/// The state that the page shows, except for the shop.
#[derive(Serialize)]
pub(super) struct FleetView {
    now_ms: u64,
    nodes: Vec<NodeView>,
    events: Vec<Event>,
}

/// The state of a node as the page shows it.
#[derive(Serialize)]
struct NodeView {
    name: String,
    #[serde(flatten)]
    process: ProcessView,
    answers: bool,
    status: Option<Value>,
}

impl Fleet {
    pub(super) fn start(setup: &Setup) -> std::io::Result<Self> {
        let journal = Arc::new(Journal::new());
        let mut nodes = Vec::new();
        for setup in &setup.nodes {
            let process = Process::new(setup.clone(), Arc::clone(&journal));
            process.start()?;
            nodes.push(Node { process, last_status: Mutex::default() });
        }
        Ok(Self { nodes, journal })
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub(super) fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.process.name() == name)
    }

    /// The current state, with the events after number `after`.
    pub(super) fn view(&self, after: u64) -> FleetView {
        let nodes = self.nodes.iter().map(Node::view).collect();
        FleetView { now_ms: self.journal.now_ms(), nodes, events: self.journal.after(after) }
    }

    /// Asks all nodes to end and waits for them. Nodes that are left after `time_limit` are killed
    /// with this program.
    pub(super) async fn end(&self, time_limit: Duration) {
        for node in &self.nodes {
            node.process.end();
        }
        let deadline = Instant::now() + time_limit;
        let is_running = |node: &Node| node.process.view().phase != Phase::Dead;
        while self.nodes.iter().any(is_running) && Instant::now() < deadline {
            tokio::time::sleep(END_INTERVAL).await;
        }
    }
}

impl Node {
    /// Stores the response to the last status request; `None` if there was none.
    pub(super) fn record_status(&self, status: Option<Value>) {
        let mut last_status = self.last_status.lock();
        let answers = status.is_some();
        last_status.answers = answers;
        if let Some(status) = status {
            last_status.status = Some(status);
        }
    }

    fn view(&self) -> NodeView {
        let last_status = self.last_status.lock();
        NodeView {
            name: self.process.name().to_owned(),
            process: self.process.view(),
            answers: last_status.answers,
            status: last_status.status.clone(),
        }
    }

    /// Why the node cannot serve requests; `None` if it can.
    pub(super) fn unavailable_reason(&self) -> Option<&'static str> {
        match self.process.view().phase {
            Phase::Up if self.last_status.lock().answers => None,
            Phase::Up => Some("does not answer"),
            Phase::Starting => Some("is starting"),
            Phase::Paused => Some("is paused"),
            Phase::Ending => Some("is stopping"),
            Phase::Dead => Some("is dead"),
        }
    }
}
