//! The command line.

mod balancer;
mod browser;
mod chaos;
mod cluster;
mod compat;
mod compose;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

#[derive(Parser)]
#[command(bin_name = "cargo x")]
enum Command {
    Balancer(balancer::Arguments),
    /// Tests the demo and the session layer in the system's browser
    Browser,
    Chaos(chaos::Arguments),
    Cluster(cluster::Arguments),
    Compat(compat::Arguments),
    Compose(compose::Arguments),
}

pub(crate) fn run() -> Result<ExitCode> {
    match Command::parse() {
        Command::Balancer(arguments) => balancer::run(arguments),
        Command::Browser => browser::run(),
        Command::Chaos(arguments) => chaos::run(&arguments),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Compat(arguments) => compat::run(&arguments),
        Command::Compose(arguments) => compose::run(&arguments),
    }
}
