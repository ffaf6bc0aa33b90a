//! A PostgreSQL with its default durability, in a temporary folder.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::ports::free_tcp_ports;
use processes::process::{self, Process};
use tempfile::TempDir;

/// Where Debian installs each version.
const VERSIONS: &str = "/usr/lib/postgresql";

/// Enough for the default pool of ten on the largest cluster of a benchmark.
const CONNECTIONS_MAX: &str = "--max_connections=400";

/// Dropping this kills the server.
pub(crate) struct Postgres {
    pub(crate) address: SocketAddr,
    server: Process,
    _folder: TempDir,
}

impl Postgres {
    /// The folder with the programs of the newest version.
    pub(crate) fn programs() -> Result<PathBuf> {
        let versions = std::fs::read_dir(VERSIONS)?.flatten().map(|it| it.path().join("bin"));
        versions.filter(|folder| folder.join("postgres").exists()).max().context("no PostgreSQL")
    }

    pub(crate) fn start() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        process::run(command("initdb", folder.path())?.args(["--username=postgres", "--no-sync"]))?;
        let address = free_tcp_ports(1)?[0];
        let mut server = command("postgres", folder.path())?;
        server.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
        let server = Process::start(server.args(["-k", "", CONNECTIONS_MAX]))?;
        server.wait_for_error("ready to accept connections")?;
        Ok(Self { address, server, _folder: folder })
    }

    /// Each connection has a process of its own.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        self.server.cpu_time_with_children()
    }
}

/// PostgreSQL refuses to run as root, so it runs as another user of a new namespace.
fn command(program: &str, data: &Path) -> Result<Command> {
    let mut command = Command::new("unshare");
    command.arg("--map-user=1").arg(Postgres::programs()?.join(program)).arg("-D").arg(data);
    command.env("LC_ALL", "C");
    Ok(command)
}
