//! `cargo x mutants`: disables every rule in turn and counts the seeds until a check fails, with
//! fixed and with agreed views. `cargo x cluster-sim --mutants` has the rules of whole replicas.

use std::process::ExitCode;

use clap::Parser;
use protocol::{Rule, Rules};
use protocol_sim::{Scenario, Views, Violation, name_of};

const STORMS: [Views; 3] = [Views::Fixed, Views::AgreedAll, Views::AgreedBackups];

/// False if another kind of storm is better at noticing the rule, and this one would only take time.
fn suits(storm: Views, rule: Rule) -> bool {
    rule != Rule::OneOwnerCounts || storm == Views::Fixed
}

/// The violation in the run of this seed without the rule, if any.
fn run(storm: Views, rule: Rule, seed: u64) -> Option<Violation> {
    // Only every fourth seed has a limit that refuses sign-ins.
    let seed = if rule == Rule::OneOwnerCounts { 4 * seed + 1 } else { seed };
    protocol_sim::run(&Scenario { rules: Rules::without(rule), ..Scenario::of(storm) }, seed).err()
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

/// The seed and the check that detected a rule.
type Detection = Option<(u64, &'static str)>;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut survivors = 0;
    let mut rules = 0;
    let headers = STORMS.map(|storm| format!("{:<26}", name_of(&storm)));
    println!("{:<18} {}", "rule off", headers.concat());
    for rule in Rule::ALL.into_iter().filter(|rule| !Rule::OF_WHOLE_REPLICAS.contains(rule)) {
        let name = format!("{rule:?}");
        if arguments.only.as_ref().is_some_and(|only| !name.contains(only)) {
            continue;
        }
        rules += 1;
        let (caught, tried) = try_rule(rule, &arguments);
        let cells: Vec<String> = caught
            .iter()
            .zip(STORMS)
            .map(|(caught, storm)| match caught {
                None if !suits(storm, rule) => format!("{:26}", ""),
                Some((seed, check)) => format!("{:>5} {check:<20}", seed + 1),
                None => format!("{:>5} {:<20}", format!(">{tried}"), "-"),
            })
            .collect();
        let survives = caught.iter().all(Option::is_none);
        survivors += u32::from(survives);
        println!("{name:<18} {}{}", cells.join(""), if survives { "SURVIVES" } else { "" });
    }
    println!("{} of {rules} rules noticed", rules - survivors);
    if survivors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the same seeds in each kind of storm until one detects the rule, and at least `each` seeds.
/// Also returns the number of seeds tried.
fn try_rule(rule: Rule, arguments: &Arguments) -> ([Detection; STORMS.len()], u64) {
    let mut caught: [Detection; STORMS.len()] = [None; STORMS.len()];
    for seed in 0..arguments.seeds {
        for (caught, storm) in caught.iter_mut().zip(STORMS) {
            if caught.is_none() && suits(storm, rule) {
                *caught = run(storm, rule, seed).map(|violation| (seed, violation.rule));
            }
        }
        let any = caught.iter().any(Option::is_some);
        let all = caught.iter().zip(STORMS).all(|(it, storm)| it.is_some() || !suits(storm, rule));
        if all || (any && seed + 1 >= arguments.each) {
            return (caught, seed + 1);
        }
    }
    (caught, arguments.seeds)
}
