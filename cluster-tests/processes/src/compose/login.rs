//! The shortest scenario: one session on all nodes, while the node that served its login is killed.

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Result, ensure};

use super::{Containers, FOUNDERS};
use crate::client::Client;
use crate::cluster::Nodes as _;
use crate::scenario::{ScenarioReport, ScenarioRun};
use crate::wait::wait_until;

/// Enough connections through the balancer that each node gets some.
const CONNECTIONS: usize = 6;

/// Checks the promises P1, P2, P3 and P7.
pub(super) fn login(
    run: &ScenarioRun<'_>,
    containers: &mut Containers<'_>,
) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let mut user = User { client: Client::new(), count: 0 };
    run.status.step("login on one node, use on all");
    user.expect(containers.http(0), "/login?user=ada&colour=blue", "ok")?;
    for node in 0..FOUNDERS {
        user.use_session(containers.http(node))?;
        let health = containers.execute(node, &["health"])?;
        ensure!(health.trim() == "ok", "the health check returned {health}");
    }
    run.status.step("killing the node that served the login");
    let since = Instant::now();
    containers.kill(0)?;
    for node in 1..FOUNDERS {
        user.use_session(containers.http(node))?;
    }
    containers.wait_for_full_copies()?;
    report.recovery = since.elapsed();
    run.status.step("the same session through the balancer");
    let balancer = containers.published("balancer")?;
    wait_until("the balancer avoids the killed node", || {
        Client::new().get_ok(balancer, "/health").is_ok()
    })?;
    for _ in 0..CONNECTIONS {
        // The balancer chooses a node for each connection.
        user.client = Client::with_jar(user.client.jar.clone());
        user.use_session(balancer)?;
    }
    run.status.step("restarting the node");
    containers.start_node(0)?;
    containers.wait_for_full_copies()?;
    user.use_session(containers.http(0))?;
    run.status.step("logout");
    let ended = user.client.jar.clone();
    user.expect(containers.http(1), "/logout", "ok")?;
    for node in 0..FOUNDERS {
        let response = Client::with_jar(ended.clone()).get(containers.http(node), "/count")?;
        ensure!(response.status == 401, "after the logout: {response:?}");
    }
    report.sessions = 1;
    report.writes = user.count + 2;
    Ok(report)
}

struct User {
    client: Client,
    count: u64,
}

impl User {
    /// Reads an attribute and increments the counter.
    fn use_session(&mut self, node: SocketAddr) -> Result<()> {
        self.expect(node, "/get?k=colour", "blue")?;
        self.count += 1;
        self.expect(node, "/incr", &self.count.to_string())
    }

    fn expect(&mut self, node: SocketAddr, path: &str, body: &str) -> Result<()> {
        let response = self.client.get_ok(node, path)?;
        ensure!(response.body == body, "{path} returned {response:?}, expected {body}");
        let ack = response.ack();
        ensure!(ack.is_none_or(|(got, asked)| got == asked), "{path} was acknowledged by {ack:?}");
        Ok(())
    }
}
