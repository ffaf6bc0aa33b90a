//! Whole replicas under faults, in simulated time: the layer, the shards, the membership task,
//! openraft, quinn and the log, as they ship. [`virtual_os`] gives them threads, clocks, disks and
//! DNS. So `sleep` and `Instant` in this crate are simulated too.
//!
//! ```text
//! campaign           runs many seeds, each in a process of its own
//! mutants            checks that the scenarios notice a missing rule
//! costs              the table of what each story costs the crowd, and its record
//! run                one scenario with one seed, and its trace
//! scenario           stories with a known end
//! storm              the scenario that draws its faults
//! key_storm          the same for the Redis port
//! misconfigurations  the scenario that draws an operator's mistake
//! deployments        the scenario that draws a correct deployment
//! orchestrator       replaces and scales nodes, and sends visitors to them
//! stories            faults that the crowd lives through
//! crowd              browsers behind a balancer that reaches all sides of a split
//! withdrawals        checks which nodes leave that balancer
//! downtime           measures for how long no node is in a balancer
//! users              sessions that are checked after the faults
//! choices            the times, nodes and variants that a seed chooses
//! excuses            known exceptions to a promise, which a campaign counts
//! warnings           what the nodes have logged
//! cluster            starts and ends processes, and waits until they are healthy
//! process            a replica and its service on one machine
//! pages              what browsers open there
//! port_pages         the same for an application on the Redis port
//! port               the Redis port of a process, and its clients
//! name_server        which nodes DNS lists
//! network            datagrams between the machines
//! ```
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod campaign;
mod choices;
mod cluster;
mod costs;
mod crowd;
mod deployments;
mod downtime;
mod excuses;
mod key_races;
mod key_storm;
mod means;
mod misconfigurations;
mod mutants;
mod name_server;
mod network;
mod orchestrator;
mod pages;
mod port;
mod port_pages;
mod process;
mod run;
mod scenario;
mod stories;
mod storm;
mod users;
mod warnings;
mod withdrawals;

use anyhow::Result;
use clap::Parser;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use mutation::Mutant;

use crate::cluster::Mode;
use crate::run::Run;
use crate::scenario::{SCENARIOS, Scenario};

/// Runs whole replicas under faults, in simulated time.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// All of them, if none is named.
    #[arg(value_parser = PossibleValuesParser::new(SCENARIOS.iter().map(|it| it.name))
        .map(|name| scenario::named(&name)))]
    scenarios: Vec<Scenario>,
    /// Only the scenarios that draw their faults, their commands or the times of these.
    #[arg(long, conflicts_with = "scenarios")]
    drawn: bool,
    /// Both, if it is not given.
    #[arg(long)]
    mode: Option<Mode>,
    /// Number of seeds for each scenario and mode.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Repeats one run of one scenario, and prints its faults.
    #[arg(long, requires_all = ["scenarios", "mode"], conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// Also prints the logs of all nodes, with this filter. `request=debug` shows the requests.
    #[arg(long, requires = "seed", num_args = 0..=1, default_missing_value = "info")]
    trace: Option<String>,
    /// Breaks a rule: activates this mutant of cluster-tests/mutation/mutants.toml.
    #[arg(long, value_parser = Mutant::named)]
    without: Option<Mutant>,
    /// Checks that the scenarios catch their mutants.
    #[arg(long, exclusive = true)]
    mutants: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Prints what each fault costs a visitor, and fails if that is worse than recorded.
    Costs(costs::Arguments),
}

/// The program.
///
/// # Errors
/// A run has found a violation.
pub fn main() -> Result<()> {
    let Arguments {
        command,
        mut scenarios,
        drawn,
        mode,
        seeds,
        from,
        seed,
        trace,
        without,
        mutants,
    } = Arguments::parse();
    if let Some(Command::Costs(arguments)) = command {
        return costs::main(arguments);
    }
    if mutants {
        return mutants::run_all();
    }
    if let (Some(seed), Some(mode)) = (seed, mode) {
        anyhow::ensure!(scenarios.len() == 1, "--seed repeats one run; name one scenario");
        return Run { scenario: scenarios[0], mode, seed, without }.simulate(trace.as_deref());
    }
    if scenarios.is_empty() {
        scenarios.extend(SCENARIOS.iter().filter(|scenario| scenario.is_drawn || !drawn));
    }
    let modes = mode.map_or_else(|| Mode::BOTH.to_vec(), |mode| vec![mode]);
    let mut runs = Vec::new();
    for seed in from..from.saturating_add(seeds) {
        for &scenario in &scenarios {
            runs.extend(modes.iter().map(|&mode| Run { scenario, mode, seed, without }));
        }
    }
    campaign::run_all(runs)
}
