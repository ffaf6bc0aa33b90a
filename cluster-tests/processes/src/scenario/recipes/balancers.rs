//! Rolling restarts behind real balancers, with their default health checks and our defaults.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::behind::Behind;
use super::{prepare, recipe, routes};
use crate::addresses::NodeAddresses;
use crate::client::Client;
use crate::cluster::{Nodes as _, node_name};
use crate::ports::free_tcp_ports;
use crate::process::Process;
use crate::scenario::load_test::start_founders;
use crate::scenario::{ScenarioReport, ScenarioRun};
use crate::wait::{run_for, wait_until};

pub(super) const NODES: usize = 3;

/// The `session.cookie.route_name` that the recipes expect.
pub const ROUTE_COOKIE: &str = "replica_route";

/// For this time, a restarted node listens, and its seed does not resolve.
const SLOW_START: Duration = Duration::from_secs(4);

/// A balancer and its recipe.
pub(in crate::scenario) struct Program {
    file: &'static str,
    /// The recipe that follows the route cookie.
    routed_file: &'static str,
    /// The word after the address of a server that takes it out.
    pub(super) taken_out: &'static str,
    /// How many servers may receive the same request.
    pub(super) deliveries_max: usize,
    /// The line with its port, and the word before the address there.
    listen: (&'static str, &'static str),
    /// The starts of the lines that make it sticky, which are comments.
    sticky: &'static [&'static str],
    /// A line that would hide a drain that is too short. The round robin run omits it.
    safety_net: Option<&'static str>,
    /// The time between a stop and a start, such that the balancer tries the node while it starts.
    downtime: Duration,
    /// The command that runs a configuration, with a folder for other files.
    command: fn(&Path, &Path) -> Result<Command>,
}

pub(in crate::scenario) const NGINX: Program = Program {
    file: "nginx.conf",
    routed_file: "nginx-routed.conf",
    taken_out: "down",
    // It counts a refused connection and a broken one alike, and must try again after the first.
    deliveries_max: 2,
    listen: ("listen 80", "listen"),
    sticky: &["ip_hash"],
    safety_net: None,
    // It tries again after 10 s.
    downtime: Duration::from_secs(8),
    command: nginx,
};

pub(in crate::scenario) const HAPROXY: Program = Program {
    file: "haproxy.cfg",
    routed_file: "haproxy.cfg",
    taken_out: "disabled",
    deliveries_max: 1,
    listen: ("bind :80", "bind"),
    sticky: &["cookie ", "dynamic-cookie-key "],
    safety_net: Some("option redispatch 1"),
    downtime: Duration::ZERO,
    command: haproxy,
};

/// How a balancer chooses the node of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Balancing {
    RoundRobin,
    Sticky,
    /// By the route cookie, and round robin without one.
    Routed,
}

/// Checks the promise P7.
pub(in crate::scenario) fn rolling_restarts(
    run: &ScenarioRun<'_>,
    program: &Program,
) -> Result<ScenarioReport> {
    let mut report = rolling_restart(run, program, Balancing::RoundRobin)?;
    report.merge(rolling_restart(run, program, Balancing::Routed)?);
    if !run.settings.options.quick {
        report.merge(rolling_restart(run, program, Balancing::Sticky)?);
        check_node_that_never_joins(run)?;
    }
    Ok(report)
}

/// Such a node holds requests only for a while: a client waits longer.
fn check_node_that_never_joins(run: &ScenarioRun<'_>) -> Result<()> {
    let (mut cluster, _) = prepare(run, 1)?;
    cluster.set_variables(0, [("REPLICA__CLUSTER__EXPECT", NODES.to_string())]);
    cluster.spawn(0)?;
    cluster.wait_until_listening(0)?;
    let response = Client::new().get(cluster.http(0), "/login?user=ada")?;
    ensure!(response.status == 503, "a node without a cluster answers {response:?}");
    Ok(())
}

fn rolling_restart(
    run: &ScenarioRun<'_>,
    program: &Program,
    balancing: Balancing,
) -> Result<ScenarioReport> {
    let (mut cluster, dns) = prepare(run, 2 * NODES)?;
    let ports = free_tcp_ports(1 + NODES)?;
    let (listen, backends) = (ports[0], &ports[1..]);
    // A restarted node keeps its HTTP address. Its UDP address is new, or the others would find it.
    let front = NodeAddresses::unknown(2 * NODES);
    for node in 0..2 * NODES {
        cluster.set_variables(node, [("REPLICA__APP__HTTP", backends[node % NODES].to_string())]);
        front.set(node, listen);
        if balancing == Balancing::Routed {
            let name = ("REPLICA__NODE__NAME", node_name(node % NODES));
            let route = ("REPLICA__SESSION__COOKIE__ROUTE_NAME", ROUTE_COOKIE.to_owned());
            cluster.set_variables(node, [name, route]);
        }
    }
    dns.publish(&cluster, &Vec::from_iter(0..NODES), Duration::ZERO)?;
    start_founders(&mut cluster, NODES)?;
    cluster.wait_for_full_copies()?;

    let configuration = program.configuration(balancing, listen, backends)?;
    let balancer = program.start(&configuration, listen, &cluster.path(""))?;
    check_balancing(listen, balancing)?;
    let mut visitors = None;
    if balancing == Balancing::Routed {
        visitors = Some(routes::Visitors::sign_in(listen)?);
    }

    let mut nodes = Behind { cluster, front };
    let mut report = run.under_load(&mut nodes, None, |test| {
        for node in 0..NODES {
            test.stop(node)?;
            run_for(program.downtime);
            dns.publish(&test.cluster.cluster, &[], Duration::ZERO)?;
            let since = Instant::now();
            dns.publish(&test.cluster.cluster, &test.cluster.running(), SLOW_START)?;
            test.start(NODES + node)?;
            ensure!(since.elapsed() >= SLOW_START, "the start was not slow");
        }
        test.note(format!("{balancing:?}: {} requests", test.requests()));
        test.wait_for_full_copies(Instant::now())
    })?;
    if let Some(visitors) = visitors
        && let Err(error) = visitors.check_with_crash(&mut nodes.cluster)
    {
        report.fail(format!("{error:#}"));
    }
    if !report.has_passed() {
        report.fail(format!("the log of the balancer ({balancing:?}):\n{}", balancer.errors()));
    }
    Ok(report)
}

/// Checks which nodes answer one visitor.
fn check_balancing(balancer: SocketAddr, balancing: Balancing) -> Result<()> {
    let mut client = Client::logged_in(balancer, "ada")?;
    let mut names = BTreeSet::new();
    for _ in 0..2 * NODES {
        names.extend(client.get_ok(balancer, "/count")?.header("replica-node").map(str::to_owned));
    }
    let expected = match balancing {
        Balancing::RoundRobin => NODES,
        Balancing::Sticky | Balancing::Routed => 1,
    };
    ensure!(names.len() == expected, "{balancing:?}, but one visitor was served by {names:?}");
    Ok(())
}

/// Runs `configs/haproxy.cfg` in front of three or more servers, which it calls `n1`, `n2` and so on.
pub fn start_haproxy(
    balancing: Balancing,
    backends: &[SocketAddr],
) -> Result<(Process, SocketAddr)> {
    let listen = free_tcp_ports(1)?[0];
    let mut configuration = HAPROXY.configuration(balancing, listen, &backends[..NODES])?;
    for (node, http) in backends.iter().enumerate().skip(NODES) {
        configuration += &format!("    server {} {http} check\n", node_name(node));
    }
    let folder = tempfile::tempdir()?;
    Ok((HAPROXY.start(&configuration, listen, folder.path())?, listen))
}

impl Program {
    pub(super) fn start(
        &self,
        configuration: &str,
        listen: SocketAddr,
        folder: &Path,
    ) -> Result<Process> {
        let file = folder.join(self.file);
        std::fs::write(&file, configuration)?;
        let balancer = Process::start(&mut (self.command)(&file, folder)?)
            .context("`cargo x recipes` installs the balancers")?;
        wait_until("the balancer listens", || TcpStream::connect(listen).is_ok())
            .with_context(|| balancer.errors())?;
        Ok(balancer)
    }

    /// The recipe, with the addresses of this test.
    pub(super) fn configuration(
        &self,
        balancing: Balancing,
        listen: SocketAddr,
        backends: &[SocketAddr],
    ) -> Result<String> {
        let (line, keyword) = self.listen;
        let mut edits = vec![(line.to_owned(), format!("{keyword} {listen}"))];
        for (node, http) in backends.iter().enumerate() {
            edits.push((format!("10.0.0.{}:8080", node + 1), http.to_string()));
        }
        match balancing {
            Balancing::RoundRobin => {
                edits.extend(self.safety_net.map(|line| (line.to_owned(), String::new())));
            }
            Balancing::Routed => {}
            Balancing::Sticky => {
                edits.extend(self.sticky.iter().map(|&line| (format!("#{line}"), line.to_owned())));
            }
        }
        let file = if balancing == Balancing::Routed { self.routed_file } else { self.file };
        let mut text = std::fs::read_to_string(recipe(file))?;
        for (old, new) in edits {
            ensure!(text.contains(&old), "{file} lacks {old:?}");
            text = text.replace(&old, &new);
        }
        Ok(text)
    }
}

/// One process, so that nothing survives when it is killed.
pub(super) fn nginx(site: &Path, folder: &Path) -> Result<Command> {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|kind| format!("{kind}_temp_path {kind};")).concat();
    let main = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}\n\
         http {{ access_log off; {temporary} include {site:?}; }}"
    );
    std::fs::write(folder.join("main.conf"), main)?;
    let mut command = Command::new("nginx");
    command.args(["-e", "stderr", "-c", "main.conf", "-p"]).arg(folder);
    Ok(command)
}

fn haproxy(file: &Path, _: &Path) -> Result<Command> {
    let mut command = Command::new("haproxy");
    command.args(["-db", "-n", "1000", "-f"]).arg(file);
    Ok(command)
}
