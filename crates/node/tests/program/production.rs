//! Three nodes from each file of `configs/production`, through the faults that the files are for.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use test_support::client::{Client, Response};
use test_support::ports::{free_tcp_ports, free_udp_ports};
use test_support::process::{Process, Signal};
use test_support::program::node_name;
use test_support::resp::{Reply, RespClient};
use test_support::wait::wait_for_within;

use super::secret::new_secret;
use super::support::{edit, program};

const NODES: [usize; 3] = [0, 1, 2];

/// Longer than `node.drain_timeout`, and than a restore on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// With `cluster.expect = 1`, a node whose seed has a closed port serves alone after 10 s.
const STALL: Duration = Duration::from_secs(15);

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn the_file_for_the_library_signs_nobody_out() {
    live_through_faults(Integration::Library);
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn the_file_for_a_sidecar_signs_nobody_out() {
    live_through_faults(Integration::Sidecar);
}

fn live_through_faults(integration: Integration) {
    let mut site = Site::new(integration);
    site.start(&NODES);
    crash_each_node(&mut site);
    site.stop(&NODES);
    site.start(&NODES);
    roll_out_a_mistyped_seed(&mut site);
    crash_all_nodes(&mut site);
}

fn crash_each_node(site: &mut Site) {
    for node in NODES {
        site.kill(node);
        site.serve_users();
        site.start(&[node]);
    }
}

/// The new process has another address, as a new container has. At its old address, the other nodes
/// would find it through their own seeds.
fn roll_out_a_mistyped_seed(site: &mut Site) {
    let unused = free_udp_ports(2).unwrap();
    site.stop(&[0]);
    site.spawn(0, unused[0], &unused[1..]);
    site.wait_for_health(0, 503, &format!("no answer from {}", unused[1]));
    let began = Instant::now();
    let is_over = || {
        let health = site.health(0)?;
        assert_eq!(health.status, 503, "the rollout would go on: {}", health.body);
        (began.elapsed() > STALL).then_some(())
    };
    wait_for("the rollout has stalled", is_over);
    site.sign_in(1);
    site.visit(&[1, 2]);
    site.stop(&[0]);
    site.start(&[0]);
}

/// The last node goes on, because the ports of the others are closed.
fn crash_all_nodes(site: &mut Site) {
    site.kill(0);
    site.kill(1);
    site.wait_for_members(2, 1);
    site.wait_for_health(2, 200, "ok");
    site.visit(&[2]);
    site.kill(2);
    site.start(&NODES);
}

#[derive(Clone, Copy)]
enum Integration {
    /// The example service of `replica-node` stands for the application.
    Library,
    /// A session is a key on the Redis port.
    Sidecar,
}

/// Three machines with one of the files, and everybody who has signed in there.
struct Site {
    integration: Integration,
    secret: String,
    machines: Vec<Machine>,
    users: Vec<User>,
}

struct Machine {
    // First, so that the process ends before its folder is deleted.
    process: Option<Process>,
    /// Stands for `/var/lib`.
    folder: TempDir,
    quic: SocketAddr,
    http: SocketAddr,
    resp: SocketAddr,
}

struct User {
    name: String,
    browser: Client,
}

impl Site {
    fn new(integration: Integration) -> Self {
        let machine = |_| Machine {
            process: None,
            folder: TempDir::new().unwrap(),
            quic: free_udp_ports(1).unwrap()[0],
            http: free_tcp_ports(1).unwrap()[0],
            resp: free_tcp_ports(1).unwrap()[0],
        };
        let machines = NODES.map(machine).into();
        Self { integration, secret: new_secret(), machines, users: Vec::new() }
    }

    /// Starts a node from the file. Only its addresses, its folders and `node.drain_grace` differ.
    fn spawn(&mut self, node: usize, listen: SocketAddr, seeds: &[SocketAddr]) {
        let machine = &mut self.machines[node];
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../configs/production");
        let file = machine.folder.path().join("node.toml");
        match self.integration {
            Integration::Library => {
                fs::copy(shipped.join("library.toml"), &file).unwrap();
            }
            Integration::Sidecar => {
                fs::copy(shipped.join("sidecar.toml"), &file).unwrap();
                edit(&file, "127.0.0.1:6379", &machine.resp.to_string());
            }
        }
        let seeds: Vec<String> = seeds.iter().map(ToString::to_string).collect();
        edit(&file, r#"["10.0.0.1", "10.0.0.2", "10.0.0.3"]"#, &format!("{seeds:?}"));
        edit(&file, "/var/lib", machine.folder.path().to_str().unwrap());
        let mut command = program(["run", "--config", file.to_str().unwrap()]);
        command.envs([
            ("REPLICA__CLUSTER__SECRET", self.secret.clone()),
            ("REPLICA__NODE__NAME", node_name(node)),
            ("REPLICA__NODE__LISTEN", listen.to_string()),
            ("REPLICA__APP__HTTP", machine.http.to_string()),
            ("REPLICA__NODE__DRAIN_GRACE", "0s".to_owned()),
        ]);
        machine.process = Some(Process::start(&mut command).unwrap());
    }

    /// Starts nodes, waits until the cluster is whole, and lets the users come.
    fn start(&mut self, nodes: &[usize]) {
        let seeds: Vec<SocketAddr> = self.machines.iter().map(|machine| machine.quic).collect();
        for &node in nodes {
            self.spawn(node, seeds[node], &seeds);
        }
        for node in NODES {
            self.wait_for_members(node, NODES.len());
            self.wait_for_health(node, 200, "ok");
        }
        self.serve_users();
    }

    fn kill(&mut self, node: usize) {
        self.machines[node].process.take().unwrap().kill().unwrap();
    }

    /// Sends SIGTERM to the nodes together, and waits until they have ended.
    fn stop(&mut self, nodes: &[usize]) {
        let processes = nodes.iter().map(|&node| self.machines[node].process.take().unwrap());
        let processes: Vec<Process> = processes.collect();
        for process in &processes {
            process.signal(Signal::TERM).unwrap();
        }
        for mut process in processes {
            let status = process.wait_for_exit(TIMEOUT).unwrap();
            assert!(status.success(), "{status}\n{}", process.errors());
        }
    }

    fn health(&self, node: usize) -> Option<Response> {
        Client::new().get(self.machines[node].http, "/health").ok()
    }

    fn wait_for_health(&self, node: usize, status: u16, words: &str) {
        wait_for(&format!("{} answers {status} with {words:?}", node_name(node)), || {
            self.health(node).filter(|it| it.status == status && it.body.contains(words))
        });
    }

    fn wait_for_members(&self, node: usize, count: usize) {
        wait_for(&format!("{} has {count} members", node_name(node)), || {
            let metrics = Client::new().get(self.machines[node].http, "/metrics").ok()?;
            metrics.body.contains(&format!("\nreplica_members {count}\n")).then_some(())
        });
    }

    /// One more user signs in on each running node, and then all users visit all of these nodes.
    fn serve_users(&mut self) {
        let mut running = NODES.to_vec();
        running.retain(|&node| self.machines[node].process.is_some());
        for &node in &running {
            self.sign_in(node);
        }
        self.visit(&running);
    }

    fn sign_in(&mut self, node: usize) {
        let (machine, name) = (&self.machines[node], format!("user{}", self.users.len()));
        let browser = wait_for(&format!("{name} signs in"), || match self.integration {
            Integration::Library => Client::logged_in(machine.http, &name).ok(),
            Integration::Sidecar => {
                let reply = machine.command(&format!("SET {name} session EX 1800"))?;
                (reply == Reply::ok()).then(Client::new)
            }
        });
        self.users.push(User { name, browser });
    }

    /// A user tries again after an error, but no node may take a user for a guest, not even once.
    fn visit(&mut self, nodes: &[usize]) {
        for &node in nodes {
            let machine = &self.machines[node];
            for User { name, browser } in &mut self.users {
                let what = format!("{name} is signed in on {}", node_name(node));
                wait_for(&what, || match self.integration {
                    Integration::Library => {
                        let response = browser.get(machine.http, "/count").ok()?;
                        assert!([200, 503].contains(&response.status), "{what}: {response:?}");
                        (response.status == 200).then_some(())
                    }
                    Integration::Sidecar => {
                        let reply = machine.command(&format!("GET {name}"))?;
                        assert_ne!(reply, Reply::Null, "{what}");
                        (reply == Reply::bulk("session")).then_some(())
                    }
                });
            }
        }
    }
}

impl Machine {
    fn command(&self, line: &str) -> Option<Reply> {
        RespClient::connect(self.resp).ok()?.run(line).ok()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(process) = &self.process
            && std::thread::panicking()
        {
            eprintln!("the log of {}:\n{}", self.quic, process.errors());
        }
    }
}

fn wait_for<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    wait_for_within(what, TIMEOUT, POLL_INTERVAL, poll).unwrap()
}
