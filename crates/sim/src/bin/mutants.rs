//! `cargo x mutants`: disables every rule in turn and counts the seeds until a check fails, with
//! fixed and with agreed views, with clusters that merge, with full stops, and with named keys.

use std::process::ExitCode;

use clap::Parser;
use protocol::{Rule, Rules};
use sim::{Scenario, Views, Violation, name_of};

/// A kind of storm.
#[derive(Clone, Copy)]
enum Storm {
    OneCluster(Views),
    Merge,
    FullStops,
    Keys,
}

/// Runs of merging clusters that count as one seed. Together they take as long as one other storm.
const MERGES_PER_SEED: u64 = 5;

const STORMS: [Storm; 6] = [
    Storm::OneCluster(Views::Fixed),
    Storm::OneCluster(Views::AgreedAll),
    Storm::OneCluster(Views::AgreedBackups),
    Storm::Merge,
    Storm::FullStops,
    Storm::Keys,
];

/// The rules that the clients of named keys depend on.
const RULES_OF_KEYS: [Rule; 4] = [
    Rule::TombstoneOutlastsExpiry,
    Rule::FirstOwnerCreatesSole,
    Rule::ListConfirmed,
    Rule::LastAckAnswers,
];

/// The rules that matter only with logs on disk.
const RULES_OF_LOGS: [Rule; 9] = [
    Rule::EndsSyncedFirst,
    Rule::ViewsSyncedFirst,
    Rule::OnlyEndsJoin,
    Rule::LeftBehind,
    Rule::AllLogs,
    Rule::LogsExpire,
    Rule::RestoreBarrier,
    Rule::RestoreFails,
    Rule::HandoverSyncedFirst,
];

/// Rules that only one full stop in thousands needs, and where their search begins. If one survives
/// after a change, find its next seed with `--only` and more `--seeds`.
const FIRST_SEEDS: [(Rule, u64); 2] = [(Rule::LeftBehind, 4_700), (Rule::ViewsSyncedFirst, 8_600)];

impl Storm {
    /// False if another kind is better at noticing the rule, and this one would only take time.
    fn suits(self, rule: Rule) -> bool {
        if rule == Rule::IncarnationGivenUp {
            return matches!(self, Self::Merge);
        }
        if rule == Rule::OneOwnerCounts {
            return matches!(self, Self::OneCluster(Views::Fixed));
        }
        matches!(self, Self::FullStops) == RULES_OF_LOGS.contains(&rule)
            && matches!(self, Self::Keys) == RULES_OF_KEYS.contains(&rule)
    }

    fn name(self) -> String {
        match self {
            Self::OneCluster(views) => name_of(&views),
            Self::Merge => "merge".to_owned(),
            Self::FullStops => "full stops".to_owned(),
            Self::Keys => "keys".to_owned(),
        }
    }

    /// The violation in the run of this seed without the rule, if any.
    fn run(self, rule: Rule, seed: u64) -> Option<Violation> {
        let scenario = |views| Scenario { rules: Rules::without(rule), ..Scenario::of(views) };
        // Only every fourth seed has a limit that refuses sign-ins.
        let seed = if rule == Rule::OneOwnerCounts { 4 * seed + 1 } else { seed };
        match self {
            Self::OneCluster(views) => sim::run(&scenario(views), seed).err(),
            Self::Merge => {
                let mut seeds = seed * MERGES_PER_SEED..(seed + 1) * MERGES_PER_SEED;
                seeds.find_map(|seed| sim::merge::run(&scenario(Views::AgreedBackups), seed).err())
            }
            Self::Keys => sim::merge::run_keys(&scenario(Views::AgreedBackups), seed).err(),
            Self::FullStops => {
                let first = FIRST_SEEDS.iter().find(|(it, _)| *it == rule).map_or(0, |it| it.1);
                sim::merge::run_full_stops(&scenario(Views::AgreedBackups), first + seed).err()
            }
        }
    }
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
    let (mut survivors, mut rules) = (0, 0);
    let headers = STORMS.map(|storm| format!("{:<26}", storm.name()));
    println!("{:<18} {}", "rule off", headers.concat());
    for rule in Rule::ALL {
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
                None if !storm.suits(rule) => format!("{:26}", ""),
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
            if caught.is_none() && storm.suits(rule) {
                *caught = storm.run(rule, seed).map(|violation| (seed, violation.rule));
            }
        }
        let any = caught.iter().any(Option::is_some);
        let all = caught.iter().zip(STORMS).all(|(it, storm)| it.is_some() || !storm.suits(rule));
        if all || (any && seed + 1 >= arguments.each) {
            return (caught, seed + 1);
        }
    }
    (caught, arguments.seeds)
}
