//! `cargo x bench`: instructions per call, memory per session, and comparisons with other session
//! stores. `docs/internals/benchmarks.md` explains the figures.

mod callgrind;
mod calls;
mod growth;
mod members;
mod memory;
mod processes;
mod record;
mod requests;
mod stepper;

use std::alloc::System;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// Counts allocated bytes.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Measures speed and memory use.
#[derive(Parser)]
#[command(bin_name = "cargo x bench")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Compares instructions, allocations, datagrams, wake-ups and bytes per session with the
    /// record. Fails if one of them has grown by more than 5 %.
    Gate,
    /// Records these figures.
    Record,
    /// Measures them, without a comparison.
    Micro(bench::Output),
    /// Simulates clusters of growing size: cost of a write, sessions of a node, idle traffic.
    Growth(growth::Settings),
    /// Measures the memory of a stored session.
    Memory {
        /// Number of sessions.
        #[arg(long, default_value_t = memory::SESSIONS)]
        sessions: u32,
    },
    /// Compares the service with the same service on Redis and on Tomcat, under load
    #[command(disable_help_flag = true)]
    Service(processes::Arguments),
    /// Compares ten nodes behind HAProxy, with and without the route cookie, with Redis and Tomcat
    #[command(disable_help_flag = true)]
    Routes(processes::Arguments),
    /// Measures the cost of persistence.dir: requests, disk space, and the time to restore
    #[command(disable_help_flag = true)]
    Persistence(processes::Arguments),
    /// Compares the Redis port with Redis: GET, replicated SET, and a Flask application
    #[command(disable_help_flag = true)]
    Resp(processes::Arguments),
    /// Makes the calls that the other commands measure.
    #[command(hide = true)]
    Calls,
}

fn main() -> Result<ExitCode> {
    match Arguments::parse().command {
        Command::Gate => record::gate(),
        Command::Record => record::write(),
        Command::Micro(output) => record::report(&output).map(|()| ExitCode::SUCCESS),
        Command::Growth(settings) => growth::run(&settings).map(|()| ExitCode::SUCCESS),
        Command::Memory { sessions } => {
            memory::report(sessions);
            Ok(ExitCode::SUCCESS)
        }
        Command::Service(arguments) => processes::run("service", &arguments),
        Command::Routes(arguments) => processes::run("routes", &arguments),
        Command::Persistence(arguments) => processes::run("persistence", &arguments),
        Command::Resp(arguments) => processes::run("resp", &arguments),
        Command::Calls => callgrind::run_all().map(|()| ExitCode::SUCCESS),
    }
}
