//! The units in `configs/systemd`: their commands, variables and folders, without systemd.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use processes::client::Client;
use processes::node_program::NodeProgram;
use processes::ports::{free_tcp_ports, free_udp_ports};
use processes::process::{self, Process};
use processes::resp::{Reply, RespClient};
use processes::wait::{TIMEOUT, UNSAVED_TIME, run_for, wait_until};
use replica::config::generate_secret;
use rustix::process::Signal;
use tempfile::TempDir;
use test_support::program::build_examples;

const LIBRARY_UNIT: &str = include_str!("../../../../configs/systemd/my-service.service");
const SIDECAR_UNIT: &str = include_str!("../../../../configs/systemd/replica-node.service");

/// Machines with a unit, by default that for the program of the README. Each machine is a seed.
struct Machines {
    unit: &'static str,
    program: NodeProgram,
    /// What the user puts before the arguments of the unit.
    first_arguments: &'static [&'static str],
    /// Replace the ports of a configuration file.
    variables: Vec<(&'static str, String)>,
    secret: String,
    /// Stands for `/etc`.
    settings: TempDir,
    /// Each stands for `/var/lib`.
    states: Vec<TempDir>,
    http: Vec<SocketAddr>,
    quic: Vec<String>,
}

impl Machines {
    fn new(count: usize) -> Self {
        let program = NodeProgram::at(build_examples(&["counter"]).unwrap().join("counter"));
        Self::with(LIBRARY_UNIT, program, count)
    }

    fn with(unit: &'static str, program: NodeProgram, count: usize) -> Self {
        let machines = Self {
            unit,
            program,
            first_arguments: &[],
            variables: Vec::new(),
            secret: generate_secret(),
            settings: TempDir::new().unwrap(),
            states: (0..count).map(|_| TempDir::new().unwrap()).collect(),
            http: free_tcp_ports(count).unwrap(),
            quic: free_udp_ports(count).unwrap().iter().map(ToString::to_string).collect(),
        };
        std::fs::create_dir(machines.configuration_directory()).unwrap();
        for (machine, state) in machines.states.iter().enumerate() {
            // For a dynamic user, the directory is a link.
            let private = state.path().join("private");
            std::fs::create_dir(&private).unwrap();
            std::os::unix::fs::symlink(private, machines.state_directory(machine)).unwrap();
        }
        machines
    }

    fn values(&self, key: &str) -> impl Iterator<Item = &'static str> {
        self.unit.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
    }

    fn configuration_directory(&self) -> PathBuf {
        self.settings.path().join(self.values("ConfigurationDirectory").next().unwrap())
    }

    fn state_directory(&self, machine: usize) -> PathBuf {
        self.states[machine].path().join(self.values("StateDirectory").next().unwrap())
    }

    fn node_folder(&self, machine: usize) -> PathBuf {
        self.state_directory(machine).read_dir().unwrap().next().unwrap().unwrap().path()
    }

    fn copy_node_folder(&self, from: usize, to: usize) {
        let paths = [self.node_folder(from), self.state_directory(to)];
        process::run(Command::new("cp").arg("-a").args(paths)).unwrap();
    }

    fn start(&self, machine: usize) -> Process {
        let http = self.http[machine].to_string();
        let line = self.values("ExecStart").next().unwrap().replace("0.0.0.0:8080", &http);
        let mut command = self.program.command(self.first_arguments);
        command.args(line.split(' ').skip(1));
        let folder = self.values("WorkingDirectory").next().unwrap_or("/");
        command.current_dir(folder.replace("%E", self.settings.path().to_str().unwrap()));
        for variable in self.values("Environment") {
            let (name, value) = variable.split_once('=').unwrap();
            command.env(name, value.replace("%S", self.states[machine].path().to_str().unwrap()));
        }
        command.envs([
            ("REPLICA__CLUSTER__SECRET", self.secret.as_str()),
            ("REPLICA__CLUSTER__SEEDS", &self.quic.join(",")),
            ("REPLICA__NODE__LISTEN", &self.quic[machine]),
            ("REPLICA__NODE__DRAIN_GRACE", "0s"),
        ]);
        command.envs(self.variables.clone());
        Process::start(&mut command).unwrap()
    }

    fn start_all(&self) -> Vec<Process> {
        let processes = (0..self.http.len()).map(|machine| self.start(machine)).collect();
        for machine in 0..self.http.len() {
            self.wait_until_healthy(machine);
        }
        processes
    }

    fn wait_until_healthy(&self, machine: usize) {
        self.wait_for_health(machine, |health| health.trim() == "ok");
    }

    fn wait_for_health(&self, machine: usize, condition: impl Fn(&str) -> bool) {
        let health = || Client::new().get(self.http[machine], "/health");
        wait_until("/health is as expected", || health().is_ok_and(|it| condition(&it.body)))
            .unwrap_or_else(|error| panic!("{error}: {:?}", health()));
    }

    /// Waits until `/health` and the log blame the folder of the node.
    fn wait_for_remedy(&self, machine: usize, process: &Process) {
        let words = format!("{:?}. If that folder was copied", self.node_folder(machine));
        self.wait_for_health(machine, |it| it.contains(&words) && !it.contains("certificate"));
        process.wait_for_line(&words).unwrap();
    }

    fn sign_in(&self) -> Client {
        let mut client = Client::new();
        assert_eq!(client.post(self.http[0], "/login", "ada").unwrap().status, 200);
        client
    }

    fn assert_signed_in(&self, client: &Client) {
        for &http in &self.http {
            let page = Client::with_jar(client.jar.clone()).get_ok(http, "/").unwrap().body;
            assert!(page.starts_with("Hello, ada."), "{page}");
        }
    }
}

fn stop(process: &mut Process) {
    process.signal(Signal::TERM).unwrap();
    let status = process.wait_for_exit(TIMEOUT).unwrap();
    assert!(status.success(), "{status}\n{}", process.errors());
}

#[test]
fn the_command_of_the_unit_keeps_sessions_in_its_state_directory() {
    let machines = Machines::new(1);
    let mut processes = machines.start_all();
    let ada = machines.sign_in();
    stop(&mut processes[0]);
    assert!(machines.node_folder(0).is_dir());

    let _processes = machines.start_all();
    machines.assert_signed_in(&ada);
}

/// The example passes its first argument to `Config::load`.
#[test]
fn a_service_under_the_unit_loads_the_file_for_production() {
    let machines = Machines {
        program: NodeProgram::at(build_examples(&["devices"]).unwrap().join("devices")),
        first_arguments: &["library.toml"],
        ..Machines::new(1)
    };
    let file = include_str!("../../../../configs/production/library.toml");
    std::fs::write(machines.configuration_directory().join("library.toml"), file).unwrap();
    let _processes = machines.start_all();
    assert!(machines.node_folder(0).is_dir(), "the unit's persistence.dir overrides the file's");
}

#[test]
fn a_sidecar_under_its_unit_loads_the_file_for_production_and_keeps_its_keys() {
    let mut machines = Machines::with(SIDECAR_UNIT, crate::program(), 1);
    let port = free_tcp_ports(1).unwrap()[0];
    machines.variables = vec![
        ("REPLICA__APP__HTTP", machines.http[0].to_string()),
        ("REPLICA__RESP__LISTEN", port.to_string()),
    ];
    let file = include_str!("../../../../configs/production/sidecar.toml");
    std::fs::write(machines.configuration_directory().join("sidecar.toml"), file).unwrap();
    let run = |command| RespClient::connect(port).unwrap().run(command).unwrap();
    let mut processes = machines.start_all();
    assert_eq!(run("SET greeting hello EX 600"), Reply::ok());
    stop(&mut processes[0]);
    assert!(machines.node_folder(0).is_dir(), "the unit's persistence.dir overrides the file's");

    let _processes = machines.start_all();
    assert_eq!(run("GET greeting"), Reply::bulk("hello"));
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn users_stay_signed_in_over_a_deploy_and_a_crash_of_all_machines() {
    let machines = Machines::new(3);
    let mut processes = machines.start_all();
    let ada = machines.sign_in();
    for (machine, process) in processes.iter_mut().enumerate() {
        stop(process);
        *process = machines.start(machine);
        machines.wait_until_healthy(machine);
    }
    machines.assert_signed_in(&ada);

    run_for(UNSAVED_TIME);
    for process in &mut processes {
        process.kill().unwrap();
    }
    let _processes = machines.start_all();
    machines.assert_signed_in(&ada);
}

#[test]
fn machines_from_one_image_name_the_copied_folder_and_serve_without_it() {
    let machines = Machines::new(2);
    let mut template = machines.start(0);
    // The program prints its address before it listens for signals, and answers only afterwards.
    machines.wait_for_health(0, |_| true);
    stop(&mut template);
    machines.copy_node_folder(0, 1);

    let mut processes = [machines.start(0), machines.start(1)];
    for (machine, process) in processes.iter().enumerate() {
        machines.wait_for_remedy(machine, process);
    }
    for (machine, process) in processes.iter_mut().enumerate() {
        stop(process);
        std::fs::remove_dir_all(machines.node_folder(machine)).unwrap();
    }
    let _processes = machines.start_all();
    machines.assert_signed_in(&machines.sign_in());
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_node_that_its_clone_locks_out_names_the_copied_folder_and_returns() {
    const ORIGINAL: usize = 1;
    const CLONE: usize = 2;
    let machines = Machines::new(3);
    let _other = machines.start(0);
    let mut original = machines.start(ORIGINAL);
    machines.wait_for_health(ORIGINAL, |health| health.starts_with("ok"));
    let ada = machines.sign_in();
    stop(&mut original);
    machines.copy_node_folder(ORIGINAL, CLONE);
    let mut clone = machines.start(CLONE);
    machines.wait_for_health(CLONE, |health| health.starts_with("ok"));

    let original = machines.start(ORIGINAL);
    let logged = original.wait_for_line("another process uses this node's name").unwrap();
    let folder = format!("{:?}", machines.node_folder(ORIGINAL));
    assert!(logged.contains(&folder), "{logged}");
    machines.wait_for_health(ORIGINAL, |it| it.starts_with("unhealthy") && it.contains(&folder));

    stop(&mut clone);
    std::fs::remove_dir_all(machines.node_folder(CLONE)).unwrap();
    let _clone = machines.start(CLONE);
    machines.wait_until_healthy(ORIGINAL);
    machines.wait_until_healthy(CLONE);
    machines.assert_signed_in(&ada);
}
