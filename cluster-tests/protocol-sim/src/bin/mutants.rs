//! `cargo x mutants`: activates each mutant in turn and counts the seeds until a check fails, with
//! fixed and with agreed views. `cargo x cluster-sim --mutants` has the rules of whole replicas.

use std::process::ExitCode;

use clap::Parser;
use mutation::{CaughtBy, Mutant};
use protocol_sim::explore::{Bounds, Plan, explore};
use protocol_sim::{Scenario, Views, Violation, name_of};

const STORMS: [Views; 3] = [Views::Fixed, Views::AgreedAll, Views::AgreedBackups];

/// The mutants that the explorer must catch too, with the check and the number of events.
const EXPLORED: [(&str, &str, usize); 6] = [
    ("DirtyUntilAck", "B1", 1),
    ("GoneAfterEnd", "I-TERM", 2),
    ("FirstAddition", "I-COV", 3),
    ("BaseCheck", "I-COV", 4),
    ("LossGate", "V8", 2),
    ("Seal", "I-NF", 2),
];

/// False if another kind of storm is better at noticing the rule, and this one would only take time.
fn suits(storm: Views, mutant: Mutant) -> bool {
    mutant.name != "OneOwnerCounts" || storm == Views::Fixed
}

/// The violation in the run of this seed without the rule, if any.
fn run(storm: Views, mutant: Mutant, seed: u64) -> Option<Violation> {
    // Only every fourth seed has a limit that refuses sign-ins.
    let seed = if mutant.name == "OneOwnerCounts" { 4 * seed + 1 } else { seed };
    mutant.activate();
    protocol_sim::run(&Scenario::of(storm), seed).err()
}

/// Checks that the simulator detects every disabled rule.
#[derive(Parser)]
struct Arguments {
    /// Maximum number of seeds per rule.
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// Minimum number of seeds for every kind of storm, even if another kind has already detected
    /// the rule.
    #[arg(long, default_value_t = 100)]
    each: u64,
    /// Runs only the rules whose name contains this text.
    #[arg(long)]
    only: Option<String>,
}

impl Arguments {
    fn selects(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| name.contains(only))
    }
}

/// The seed and the check that detected a rule.
type Detection = Option<(u64, &'static str)>;

fn main() -> Result<ExitCode, String> {
    let arguments = Arguments::parse();
    let failures = run_explorer(&arguments)? + run_storms(&arguments)?;
    Ok(if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the number of mutants that the explorer does not catch as expected.
fn run_explorer(arguments: &Arguments) -> Result<u32, String> {
    let mut failures = 0;
    for (name, check, events) in EXPLORED {
        if !arguments.selects(name) {
            continue;
        }
        Mutant::named(name)?.activate();
        let found = first_explored_violation();
        if found == Some((check, events)) {
            println!("{name:<22} the explorer finds {check} at depth {events}");
        } else {
            println!("{name:<22} FAILED: expected {check} at depth {events}, found {found:?}");
            failures += 1;
        }
    }
    Ok(failures)
}

/// Explores the plans in order. Returns the first check that fails, and the number of events.
fn first_explored_violation() -> Option<(&'static str, usize)> {
    for plan in Plan::targeted() {
        let bounds = Bounds { depth: plan.depth.min(5), convergence_sample: 50 };
        let explored = explore(&plan, bounds, &|| true);
        if let Some(found) = explored.found {
            return Some((found.violation.rule, explored.levels.len() - 1));
        }
    }
    None
}

/// Returns the number of mutants that survive.
fn run_storms(arguments: &Arguments) -> Result<u32, String> {
    let mut survivors = 0;
    let mut rules = 0;
    let headers = STORMS.map(|storm| format!("{:<26}", name_of(&storm)));
    println!("{:<22} {}", "rule off", headers.concat());
    for &mutant in Mutant::all()? {
        let name = mutant.name;
        if mutant.caught_by != CaughtBy::Storms || !arguments.selects(name) {
            continue;
        }
        rules += 1;
        let (caught, tried) = try_mutant(mutant, arguments);
        let cells: Vec<String> = caught
            .iter()
            .zip(STORMS)
            .map(|(caught, storm)| match caught {
                None if !suits(storm, mutant) => format!("{:26}", ""),
                Some((seed, check)) => format!("{:>5} {check:<20}", seed + 1),
                None => format!("{:>5} {:<20}", format!(">{tried}"), "-"),
            })
            .collect();
        let survives = caught.iter().all(Option::is_none);
        survivors += u32::from(survives);
        println!("{name:<22} {}{}", cells.join(""), if survives { "SURVIVES" } else { "" });
    }
    if rules == 0 {
        return Err("--only matches no mutant of the storms; leave it out to see them".to_owned());
    }
    println!("{} of {rules} rules noticed", rules - survivors);
    Ok(survivors)
}

/// Runs the same seeds in each kind of storm until one detects the rule, and at least `each` seeds.
/// Also returns the number of seeds tried.
fn try_mutant(mutant: Mutant, arguments: &Arguments) -> ([Detection; STORMS.len()], u64) {
    let mut caught: [Detection; STORMS.len()] = [None; STORMS.len()];
    for seed in 0..arguments.seeds {
        for (caught, storm) in caught.iter_mut().zip(STORMS) {
            if caught.is_none() && suits(storm, mutant) {
                *caught = run(storm, mutant, seed).map(|violation| (seed, violation.rule));
            }
        }
        let any = caught.iter().any(Option::is_some);
        let all =
            caught.iter().zip(STORMS).all(|(it, storm)| it.is_some() || !suits(storm, mutant));
        if all || (any && seed + 1 >= arguments.each) {
            return (caught, seed + 1);
        }
    }
    (caught, arguments.seeds)
}
