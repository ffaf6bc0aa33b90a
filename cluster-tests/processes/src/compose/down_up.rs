//! `docker compose down` and `up`: the containers are new, and their volumes have the sessions.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::{Containers, FOUNDERS};
use crate::client::Client;
use crate::cluster::Nodes as _;
use crate::scenario::{ScenarioReport, ScenarioRun};

/// Enough that each pair of nodes owns some of them. Every third one signs out.
const VISITORS: usize = 30;

/// Checks promise P15.
pub(super) fn down_up(
    run: &ScenarioRun<'_>,
    containers: &mut Containers<'_>,
) -> Result<ScenarioReport> {
    let mut visitors = Vec::new();
    for number in 0..VISITORS {
        let node = containers.http(number % FOUNDERS);
        let mut client = Client::logged_in(node, &format!("user{number}"))?;
        client.get_ok(node, "/incr")?;
        let (jar, signs_out) = (client.jar.clone(), number.is_multiple_of(3));
        if signs_out {
            client.get_ok(node, "/logout")?;
        }
        visitors.push((jar, signs_out));
    }
    run.status.step("down");
    containers.remove_containers()?;
    run.status.step("up");
    let (mut report, since) = (run.new_report(), Instant::now());
    containers.create(FOUNDERS, &[])?;
    report.recovery = since.elapsed();
    for (jar, has_signed_out) in visitors {
        for node in 0..FOUNDERS {
            let response = Client::with_jar(jar.clone()).get(containers.http(node), "/count")?;
            let is_right =
                if has_signed_out { response.status == 401 } else { response.body == "1" };
            ensure!(is_right, "signed out: {has_signed_out}; {response:?}\n{}", containers.logs());
        }
        report.sessions += 1;
        report.writes += 2;
    }
    Ok(report)
}
