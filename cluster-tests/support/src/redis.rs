//! A `redis-server` on a free port, which keeps nothing on disk.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::ports::free_tcp_ports;
use crate::process::Process;
use crate::resp::RespClient;
use crate::wait::wait_for;

/// Dropping it kills the server.
pub struct Redis {
    pub address: SocketAddr,
    pub process: Process,
}

impl Redis {
    pub fn is_installed() -> bool {
        Command::new("redis-server").arg("--version").output().is_ok()
    }

    /// `options` are further arguments, such as `--requirepass`.
    pub fn start(options: &[&str]) -> Result<Self> {
        Self::start_at(free_tcp_ports(1)?[0], options)
    }

    pub fn start_at(address: SocketAddr, options: &[&str]) -> Result<Self> {
        let mut command = Command::new("redis-server");
        command.args(["--bind", &address.ip().to_string(), "--port", &address.port().to_string()]);
        command.args(["--save", "", "--protected-mode", "no"]).args(options);
        let process = Process::start(&mut command).context("install redis-server")?;
        wait_for("Redis listens", || TcpStream::connect(address).ok())?;
        Ok(Self { address, process })
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    pub fn client(&self) -> Result<RespClient> {
        RespClient::connect(self.address)
    }
}
