//! Nodes get the memory that `docs/operate/sizing.md` advises. They are filled with sessions, and
//! other nodes with keys of the Redis port. Then one node crashes and returns. Nothing may be
//! evicted or refused, and no process may outgrow its container.

use std::net::SocketAddr;

use anyhow::{Result, ensure};

use super::leave_redis::for_each_key;
use super::load_test::start_founders;
use super::untouched_sessions::UntouchedSessions;
use super::{Mode, ScenarioReport, ScenarioRun, Settings};
use crate::cluster::{Cluster, Nodes as _, Setup, node_name};
use crate::ports::free_tcp_ports;
use crate::resp::{Reply, encode};

/// What the rule allows for a copy, besides its values.
const COPY_EXTRA_BYTES: usize = 400;

/// The container's limit for each byte of the copies on its node.
const CONTAINER_FACTOR: f64 = 2.5;

/// The smallest container that the rule advises.
const CONTAINER_BYTES_MIN: u64 = 256_000_000;

/// The lowest `limits.memory` that a node accepts.
const LIMIT_BYTES_MIN: u64 = 16 << 20;

/// The node that crashes.
const VICTIM: usize = 1;

pub(super) fn memory_rule(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    fill_with_sessions(run, &mut report)?;
    fill_with_keys(run, &mut report)?;
    Ok(report)
}

fn fill_with_sessions(run: &ScenarioRun<'_>, report: &mut ScenarioReport) -> Result<()> {
    let (mut cluster, _) = start(run)?;
    let count = run.settings.sessions;
    let value_bytes = run.settings.options.value_bytes;
    let sessions = UntouchedSessions::create_with_values(&cluster, count, value_bytes, run.status)?;
    let worst = crash_and_return(run, &mut cluster)?;
    run.status.step("reading the sessions");
    sessions.check(&cluster, report);
    report.note(worst.and_now(&cluster)?.check("sessions", run.settings)?);
    Ok(())
}

fn fill_with_keys(run: &ScenarioRun<'_>, report: &mut ScenarioReport) -> Result<()> {
    let (mut cluster, ports) = start(run)?;
    let count = run.settings.sessions;
    let value_bytes = run.settings.options.value_bytes;
    let name = |key: usize| format!("session:{key:032}");
    let value = |key: usize| format!("{key:0value_bytes$}");
    run.status.step(&format!("writing {count} keys"));
    let set = |key| encode(["SET", &name(key), &value(key), "EX", "86400"]);
    for_each_key(ports[0], count, set, |_| Reply::ok())?;
    let worst = crash_and_return(run, &mut cluster)?;
    run.status.step("reading the keys");
    let get = |key| encode(["GET", &name(key)]);
    for_each_key(ports[VICTIM], count, get, |key| Reply::bulk(value(key)))?;
    report.note(worst.and_now(&cluster)?.check("keys", run.settings)?);
    Ok(())
}

const fn node_count(mode: Mode) -> usize {
    match mode {
        Mode::AllToAll => 3,
        Mode::PrimaryBackup => 10,
    }
}

/// `limits.memory` in a container that follows the rule. For few sessions the rule gives more.
fn limit_bytes(settings: &Settings) -> u64 {
    let remaining = node_count(settings.mode) - 1;
    let mean = settings.mode.copies(remaining, settings.backups) as f64 / remaining as f64;
    let share = (mean + mean.sqrt() / 4.0).min(1.0);
    let all_bytes = settings.sessions * (settings.options.value_bytes + COPY_EXTRA_BYTES);
    let container_bytes = CONTAINER_FACTOR * share * all_bytes as f64;
    LIMIT_BYTES_MIN.max(container_bytes as u64 / 2)
}

/// Nodes with a log, and the addresses of their Redis ports.
fn start(run: &ScenarioRun<'_>) -> Result<(Cluster, Vec<SocketAddr>)> {
    let nodes = node_count(run.settings.mode);
    let limit = limit_bytes(run.settings).to_string();
    let variables = &[("REPLICA__LIMITS__MEMORY", &*limit), ("REPLICA__APP__CONTRACT", "true")];
    let mut cluster = run.prepare(nodes, Setup { variables, ..Setup::default() })?;
    let ports = free_tcp_ports(nodes)?;
    for (node, port) in ports.iter().enumerate() {
        let log = cluster.path("logs").display().to_string();
        let listen = ("REPLICA__RESP__LISTEN", port.to_string());
        cluster.set_variables(node, [listen, ("REPLICA__PERSISTENCE__DIR", log)]);
    }
    start_founders(&mut cluster, nodes)?;
    Ok((cluster, ports))
}

fn crash_and_return(run: &ScenarioRun<'_>, cluster: &mut Cluster) -> Result<Usage> {
    cluster.wait_until_converged()?;
    let worst = Usage::default().and_now(cluster)?;
    run.status.step("a node crashes, and the others take its copies over");
    cluster.kill(VICTIM)?;
    cluster.wait_for_full_copies()?;
    let worst = worst.and_now(cluster)?;
    run.status.step("the node returns");
    cluster.start_node(VICTIM)?;
    cluster.wait_for_full_copies()?;
    Ok(worst)
}

/// The highest figures of any node so far.
#[derive(Clone, Copy, Default)]
struct Usage {
    /// What counts towards `limits.memory`.
    counted_bytes: u64,
    copy_bytes: u64,
    process_bytes: u64,
}

impl Usage {
    /// Fails if a node has evicted a session, or has no room for a new one in some shard.
    fn and_now(mut self, cluster: &Cluster) -> Result<Self> {
        for node in cluster.running() {
            let name = node_name(node);
            let evicted = cluster.counter(node, "counters.evicted")?;
            ensure!(evicted == 0, "{name} has evicted {evicted} sessions");
            let health = cluster.status(node)?["health"].to_string();
            ensure!(!health.contains("limits.memory"), "{name} says {health}");
            let bytes = cluster.counter(node, "bytes")?;
            let copies = cluster.counter(node, "sessions")?;
            let process_bytes = cluster.process(node)?.peak_resident_bytes()?;
            self.counted_bytes = self.counted_bytes.max(bytes);
            self.copy_bytes = self.copy_bytes.max(bytes / copies.max(1));
            self.process_bytes = self.process_bytes.max(process_bytes);
        }
        Ok(self)
    }

    /// Returns a line for the report. Fails if a container would have killed a process.
    fn check(self, what: &str, settings: &Settings) -> Result<String> {
        let limit_bytes = limit_bytes(settings);
        let container_bytes = CONTAINER_BYTES_MIN.max(2 * limit_bytes);
        let line = format!(
            "{} {what} on {} nodes: a copy counts {} bytes; the fullest node uses {} % of \
             limits.memory = {} MB; the largest process takes {} MB of a container of {} MB",
            settings.sessions,
            node_count(settings.mode),
            self.copy_bytes,
            100 * self.counted_bytes / limit_bytes,
            limit_bytes / 1_000_000,
            self.process_bytes / 1_000_000,
            container_bytes / 1_000_000,
        );
        ensure!(self.process_bytes <= container_bytes, "{line}");
        Ok(line)
    }
}
