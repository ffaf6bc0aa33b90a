//! Test support: the program, and the folders of a cluster.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use test_support::ports::free_udp_ports;
use test_support::process::{self, Process};
use test_support::program::{NodeProgram, WITH_EXAMPLE, ready_field};
use test_support::wait::TIMEOUT;

const PROGRAM: &str = env!("CARGO_BIN_EXE_replica-node");

/// The example site stands for the application in these tests.
pub fn program<I: AsRef<OsStr>>(args: impl IntoIterator<Item = I>) -> Command {
    let mut command = NodeProgram::at(PROGRAM).command(args);
    command.envs([WITH_EXAMPLE]);
    command
}

/// Runs a command that must succeed, and returns its output.
pub fn run_ok<I: AsRef<OsStr>>(args: impl IntoIterator<Item = I>) -> String {
    process::run(&mut program(args)).unwrap()
}

/// Runs a command that must fail with status 1 and one line on standard error.
pub fn refused(command: &mut Command) -> String {
    let output = process::output(command).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");
    assert!(errors.starts_with("error: "), "{errors}");
    for word in ["panicked", "backtrace"] {
        assert!(!errors.contains(word), "{errors}");
    }
    errors
}

/// The folders of a cluster, written by `cert`: `ca`, `n1`, `n2` ….
pub struct Cluster {
    folder: TempDir,
}

impl Cluster {
    pub fn new(nodes: usize) -> Self {
        Self::with(nodes, &[])
    }

    /// With a fixed set of members.
    pub fn fixed(nodes: usize) -> Self {
        Self::with(nodes, &["--fixed"])
    }

    /// With more arguments of `cert node`.
    pub fn with(nodes: usize, more: &[&str]) -> Self {
        let (folder, addresses) = (tempfile::tempdir().unwrap(), free_udp_ports(nodes).unwrap());
        let options =
            |_| ["--http=127.0.0.1:0"].iter().chain(more).map(|&arg| arg.into()).collect();
        let program = NodeProgram::at(PROGRAM);
        program.create_certificates(folder.path(), "test", &addresses, nodes, options).unwrap();
        Self { folder }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn config(&self, node: &str) -> PathBuf {
        self.path(node).join("node.toml")
    }

    /// The `run` command of a node, with a drain that does not wait for load balancers.
    pub fn node(&self, node: &str) -> Command {
        let mut command = program(["run", "--config", self.config(node).to_str().unwrap()]);
        command.env("REPLICA__NODE__DRAIN_GRACE", "0s");
        command
    }
}

/// Replaces text in a file.
pub fn edit(path: &Path, from: &str, to: &str) {
    let text = std::fs::read_to_string(path).unwrap();
    assert!(text.contains(from), "{from} in {text}");
    std::fs::write(path, text.replace(from, to)).unwrap();
}

/// Starts a node and returns it with its HTTP address once it is ready.
pub fn start(command: &mut Command) -> (Process, SocketAddr) {
    let node = Process::start(command).unwrap();
    let http = wait_until_ready(&node);
    (node, http)
}

/// Returns the HTTP address of the node.
pub fn wait_until_ready(node: &Process) -> SocketAddr {
    ready_field(&node.wait_for_line("ready ").unwrap(), "http").unwrap().parse().unwrap()
}

/// Waits for the end of a process. Returns `None` if a signal has ended it.
pub fn exit_code(process: &mut Process) -> Option<i32> {
    process.wait_for_exit(TIMEOUT).unwrap().code()
}
