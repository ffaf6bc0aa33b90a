//! `cargo x explore`: tries every order of events in small clusters, up to a depth.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a program, which has a clock"
)]

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use protocol_sim::explore::{Bounds, Plan, explore};

/// Explores small clusters exhaustively.
#[derive(Parser)]
struct Arguments {
    /// Number of nodes, 2 or 3. Default: both.
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=3))]
    nodes: Option<u8>,
    /// Maximum number of events. Default: set by each plan.
    #[arg(long)]
    depth: Option<usize>,
    /// Runs only the plan with this name.
    #[arg(long)]
    only: Option<String>,
    /// Time limit per plan, in seconds.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut failed = false;
    println!(
        "{:<10} {:>5} {:>5} {:>10} {:>8}  states per level",
        "plan", "nodes", "depth", "states", "seconds"
    );
    for nodes in [2, 3] {
        if arguments.nodes.is_some_and(|only| usize::from(only) != nodes) {
            continue;
        }
        for plan in Plan::all(nodes) {
            if arguments.only.as_ref().is_some_and(|only| *only != plan.name) {
                continue;
            }
            failed |= !run_plan(&plan, &arguments);
        }
    }
    println!("limits: see each plan's `EventBudget`; at most 6 messages in flight");
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Explores one plan; returns false if it finds a violation.
fn run_plan(plan: &Plan, arguments: &Arguments) -> bool {
    let began = Instant::now();
    let depth = arguments.depth.unwrap_or(plan.depth);
    let bounds = Bounds { depth, convergence_sample: 1_000 };
    let keep_going = || began.elapsed().as_secs() < arguments.seconds;
    let explored = explore(plan, bounds, &keep_going);
    let seconds = began.elapsed().as_secs_f64();
    let name = plan.name;
    let nodes = plan.hosts;
    let states = explored.states();
    let end = if explored.complete { "" } else { " (time limit reached)" };
    println!(
        "{name:<10} {nodes:>5} {depth:>5} {states:>10} {seconds:>8.1}  {:?}{end}",
        explored.levels
    );
    println!(
        "         {}; {:?}; {} with too many messages, {} checked for convergence",
        plan.about, plan.budget, explored.skipped_events, explored.convergence_checks
    );
    let Some(found) = &explored.found else { return true };
    println!("{}", found.violation);
    for line in &found.trace {
        println!("{line}");
    }
    false
}
