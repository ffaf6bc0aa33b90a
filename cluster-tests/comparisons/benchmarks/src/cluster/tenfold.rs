//! What a session costs when sessions have ten times the usual size and number.

use anyhow::{Context as _, Result};
use processes::cluster::Nodes as _;
use processes::node_program::NodeProgram;
use processes::scenario::Mode;
use serde::Serialize;

use crate::load::{Crowd, Load};
use crate::servers::Servers;

/// The usual number of sessions.
pub(super) const SESSIONS: usize = 10_000;

/// Of all nodes together.
#[derive(Debug, Serialize)]
pub(super) struct Cost {
    pub(super) login_us: f64,
    /// Half of the requests write.
    pub(super) request_us: f64,
    pub(super) session_bytes: f64,
}

/// The usual cost, and the cost at ten times the size and number.
pub(super) fn measure(mode: Mode, load: Load) -> Result<[Cost; 2]> {
    let cost = |scale: usize| {
        let servers = Servers::replica(&NodeProgram::this()?, mode, 0)?;
        let sessions = scale * SESSIONS;
        let memory = servers.memory_bytes()?;
        let before = servers.cpu_time()?;
        let crowd = Crowd::sign_in(&servers, load, sessions, scale)?;
        servers.cluster().context("no cluster")?.wait_until_converged()?;
        anyhow::Ok(Cost {
            login_us: (servers.cpu_time()? - before).as_secs_f64() * 1e6 / sessions as f64,
            session_bytes: (servers.memory_bytes()? as f64 - memory as f64) / sessions as f64,
            request_us: 1e6 / crowd.visit(&servers, load)?.per_cpu_second(),
        })
    };
    Ok([cost(1)?, cost(10)?])
}
