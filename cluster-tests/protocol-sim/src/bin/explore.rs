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
    /// Time limit per plan, in seconds. A plan that reaches it fails. Default: none.
    #[arg(long)]
    seconds: Option<u64>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut failed = false;
    let mut has_run = false;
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
            has_run = true;
        }
    }
    if !has_run {
        let names: Vec<_> = Plan::all(2).iter().map(|plan| plan.name).collect();
        eprintln!("No plan has this name. Choose one of: {}.", names.join(", "));
        return ExitCode::FAILURE;
    }
    println!("limits: see each plan's `EventBudget`; at most 6 messages in flight");
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Explores one plan; returns false if it finds a violation, or does not reach its depth.
fn run_plan(plan: &Plan, arguments: &Arguments) -> bool {
    let began = Instant::now();
    let depth = arguments.depth.unwrap_or(plan.depth);
    let bounds = Bounds { depth, convergence_sample: 1_000 };
    let keep_going = || arguments.seconds.is_none_or(|limit| began.elapsed().as_secs() < limit);
    let explored = explore(plan, bounds, &keep_going);
    let seconds = began.elapsed().as_secs_f64();
    let name = plan.name;
    let nodes = plan.hosts;
    let states = explored.states();
    println!("{name:<10} {nodes:>5} {depth:>5} {states:>10} {seconds:>8.1}  {:?}", explored.levels);
    println!(
        "         {}; {:?}; {} with too many messages, {} checked for convergence",
        plan.about, plan.budget, explored.skipped_events, explored.convergence_checks
    );
    if let Some(found) = &explored.found {
        println!("{}", found.violation);
        for line in &found.trace {
            println!("{line}");
        }
    } else if !explored.complete {
        println!("The time limit has ended this plan early. Raise --seconds, or lower --depth.");
    }
    explored.complete
}
