//! Benchmarks of real clusters, compared with Redis, PostgreSQL and Tomcat. `cargo x bench` starts them.

mod axum_service;
mod crowd;
mod load;
mod persistence;
mod postgres;
mod relay;
mod resp;
mod routes;
mod servers;
mod service;

use std::net::SocketAddr;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use processes::node_program::main_or_node;

#[derive(Parser)]
#[command(bin_name = "cargo x bench")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Service(service::Settings),
    Routes(routes::Settings),
    Persistence(persistence::Settings),
    Resp(resp::Settings),
    /// Runs one node of the services that use tower-sessions, or no sessions.
    #[command(hide = true)]
    AxumService {
        /// Stores sessions in this Redis.
        #[arg(long)]
        redis: Option<SocketAddr>,
        /// Stores sessions in this PostgreSQL.
        #[arg(long, conflicts_with = "redis")]
        postgres: Option<SocketAddr>,
        /// Saves the session after each request, so that a read also extends its life.
        #[arg(long)]
        sliding: bool,
        /// Stores sessions in an embedded node, which the environment configures.
        #[arg(long, conflicts_with_all = ["redis", "postgres", "sliding"])]
        store: bool,
    },
    /// Starts a node with these settings, and says when its sessions are back.
    #[command(hide = true)]
    Restore {
        settings: String,
    },
}

fn main() -> ExitCode {
    main_or_node(|| run(Arguments::parse().command))
}

fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Service(settings) => service::run(&settings)?,
        Command::Routes(settings) => routes::run(&settings)?,
        Command::Persistence(settings) => persistence::run(&settings)?,
        Command::Resp(settings) => resp::run(&settings)?,
        Command::AxumService { redis, postgres, sliding, store } => {
            axum_service::run(redis, postgres, sliding, store)?;
        }
        Command::Restore { settings } => persistence::restore(&settings)?,
    }
    Ok(ExitCode::SUCCESS)
}
