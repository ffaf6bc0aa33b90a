//! The shortest scenario: one session on all nodes, while the node that served its login is killed.

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Result, ensure};

use super::{Containers, FOUNDERS};
use crate::client::{Client, Response};
use crate::cluster::Nodes as _;
use crate::scenario::{ScenarioReport, ScenarioRun};
use crate::visitor::{Site, Visitor};
use crate::wait::wait_until;

/// Enough connections through the balancer that each node gets some.
const CONNECTIONS: usize = 6;

/// Checks the promises P1, P2, P3 and P7.
pub(super) fn login(
    run: &ScenarioRun<'_>,
    containers: &mut Containers<'_>,
) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let mut user = Visitor::new(Site::Example, "ada").with_keep_alive();
    run.status.step("login on one node, use on all");
    check_ack(&user.expect(containers.http(0), "/login?user=ada&colour=blue", "ok")?)?;
    for node in 0..FOUNDERS {
        use_session(&mut user, containers.http(node))?;
        let health = containers.execute(node, &["health"])?;
        ensure!(health.trim() == "ok", "the health check returned {health}");
    }
    run.status.step("killing the node that served the login");
    let since = Instant::now();
    containers.kill(0)?;
    for node in 1..FOUNDERS {
        use_session(&mut user, containers.http(node))?;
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
        user.close_connections();
        use_session(&mut user, balancer)?;
    }
    run.status.step("restarting the node");
    containers.start_node(0)?;
    containers.wait_for_full_copies()?;
    use_session(&mut user, containers.http(0))?;
    run.status.step("logout");
    let ended = user.cookies().clone();
    check_ack(&user.expect(containers.http(1), "/logout", "ok")?)?;
    for node in 0..FOUNDERS {
        let response = Client::with_jar(ended.clone()).get(containers.http(node), "/count")?;
        ensure!(response.status == 401, "after the logout: {response:?}");
    }
    report.sessions = 1;
    report.writes = user.visits + 2;
    Ok(report)
}

/// Reads an attribute and increments the counter.
fn use_session(user: &mut Visitor, node: SocketAddr) -> Result<()> {
    check_ack(&user.expect(node, "/get?k=colour", "blue")?)?;
    check_ack(&user.visit(node)?)
}

fn check_ack(response: &Response) -> Result<()> {
    let is_complete = response.ack().is_none_or(|(got, asked)| got == asked);
    ensure!(is_complete, "a copy has not acknowledged the write: {response:?}");
    Ok(())
}
