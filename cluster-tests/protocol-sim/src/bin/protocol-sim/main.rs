//! `cargo x protocol-sim`: runs many seeds, or reproduces one.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a program, which has a clock"
)]

mod coverage;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use protocol_sim::{FaultKind, Scenario, Views};

/// Runs the simulated cluster.
#[derive(Parser)]
struct Arguments {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Runs this one seed only.
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// Prints all events; for a single seed.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Number of nodes, at most seven. Default: three, or three to seven with a membership log.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// Repeats a request only after a barrier, as nodes do over QUIC.
    #[arg(long)]
    barriers: bool,
    /// Fixed membership, or a membership log with copies on all members or on some of them.
    #[arg(long, value_enum, default_value_t = Views::Fixed)]
    mode: Views,
    /// Counts the seeds that reach each required situation.
    #[arg(long, conflicts_with = "seed")]
    coverage: bool,
    /// Kinds of faults, separated by commas. Default: all.
    #[arg(long, value_delimiter = ',')]
    faults: Option<Vec<FaultKind>>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut scenario = Scenario { trace: arguments.trace, ..Scenario::of(arguments.mode) };
    scenario.barriers = arguments.barriers;
    if let Some(nodes) = arguments.nodes {
        scenario.nodes = usize::from(nodes);
    }
    if let Some(faults) = arguments.faults {
        scenario.faults = faults;
    }
    let (from, seeds) = arguments.seed.map_or((arguments.from, arguments.seeds), |s| (s, 1));
    if arguments.coverage {
        return coverage::run(&scenario, from..from + seeds);
    }
    let begun = Instant::now();
    let mut violations = 0u64;
    let mut ticks = 0u64;
    let stdout = std::io::stdout();
    for seed in from..from + seeds {
        let mut out = stdout.lock();
        match protocol_sim::run(&scenario, seed) {
            Ok(report) => {
                ticks += report.ticks;
                for line in report.trace {
                    let _ = writeln!(out, "{line}");
                }
            }
            Err(violation) => {
                violations += 1;
                let _ = writeln!(out, "seed {seed}: {violation}");
                let _ = writeln!(out, "reproduce: {}", scenario.command(seed));
            }
        }
    }
    let seconds = begun.elapsed().as_secs_f64();
    println!("seeds {seeds} violations {violations} ticks {ticks} seconds {seconds:.1}");
    if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
