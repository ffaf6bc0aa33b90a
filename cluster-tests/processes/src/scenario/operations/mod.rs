//! Ordinary events in the life of a cluster. After each one the cluster must heal by itself: all
//! nodes are healthy members of one cluster, everybody can sign in, sessions that a running process
//! held are still there, and no logout is undone.

mod deploys;
mod failures;
mod partitions;
mod trial;
mod visitors;

use std::time::Instant;

use anyhow::Result;
use clap::{Args, ValueEnum};

use super::{ScenarioReport, ScenarioRun};
use crate::cluster::Credentials;
use trial::Trial;

// The comments of the fields are the help of `cargo x cluster`.
#[derive(Debug, Clone, Args)]
pub(super) struct Selection {
    /// Run only this event of `operations`; can be given more than once
    #[arg(long = "row", value_name = "EVENT")]
    rows: Vec<Row>,
    /// Run `operations` only with this kind of credentials
    #[arg(long)]
    credentials: Option<Credentials>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Row {
    /// All nodes stop, and start with the other mode
    ModeAfterFullStop,
    /// All three nodes stop, and two start again
    TwoReturn,
    /// All three nodes stop, and two start with empty disks
    EmptyDisks,
    /// Two of three nodes die, and empty ones replace them
    TwoReplaced,
    /// The only voter of two nodes dies, and an empty node replaces it
    VoterReplaced,
    /// The leader dies while another node reboots
    RebootAndCrash,
    /// The node without seeds returns with an empty disk
    FirstNodeEmpty,
    /// Two of four nodes die, then one is drained
    TwoOfFourDie,
    /// One node without a volume starts behind a DNS name, then two more
    NoVolume,
    /// The leader stops as soon as the node before it has restarted, --stops times
    RollingStops,
    /// A node with a slow disk is killed while it joins
    SlowDiskCrash,
    /// Two halves each recover, then meet
    TwoHalves,
    /// Two groups each found a cluster, then meet
    TwoGroups,
    /// A rolling deploy changes the mode
    RollingMode,
    /// A firewall separates a new node from all seeds
    SilentSeeds,
    /// With `without_majority = "refuse"`, a minority accepts no write, even after a restart
    Refuse,
    /// Three deploys replace the secret
    Rotation,
}

impl Row {
    const QUICK: [Self; 2] = [Self::ModeAfterFullStop, Self::FirstNodeEmpty];

    fn run(self, trial: &mut Trial<'_>) -> Result<()> {
        match self {
            Self::ModeAfterFullStop => deploys::mode_after_full_stop(trial),
            Self::TwoReturn => deploys::two_return(trial),
            Self::EmptyDisks => deploys::empty_disks(trial),
            Self::TwoReplaced => failures::two_replaced(trial),
            Self::VoterReplaced => failures::voter_replaced(trial),
            Self::RebootAndCrash => failures::reboot_and_crash(trial),
            Self::FirstNodeEmpty => failures::first_node_empty(trial),
            Self::TwoOfFourDie => failures::two_of_four_die(trial),
            Self::NoVolume => deploys::no_volume(trial),
            Self::RollingStops => deploys::rolling_stops(trial),
            Self::SlowDiskCrash => failures::slow_disk_crash(trial),
            Self::TwoHalves => partitions::two_halves(trial),
            Self::TwoGroups => partitions::two_groups(trial),
            Self::RollingMode => deploys::rolling_mode(trial),
            Self::SilentSeeds => partitions::silent_seeds(trial),
            Self::Refuse => partitions::refuse(trial),
            Self::Rotation => deploys::rotation(trial),
        }
    }
}

pub(super) fn operations(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let options = &run.settings.options;
    let rows = match options.selection.rows.as_slice() {
        [] if options.quick => &Row::QUICK,
        [] => Row::value_variants(),
        chosen => chosen,
    };
    let kinds = match &options.selection.credentials {
        Some(chosen) => std::slice::from_ref(chosen),
        None if options.quick => &[Credentials::Secret],
        None => Credentials::value_variants(),
    };
    let mut report = run.new_report();
    for &row in rows {
        for &kind in
            kinds.iter().filter(|kind| row != Row::Rotation || **kind == Credentials::Secret)
        {
            report.merge(run_row(run, row, kind));
        }
    }
    Ok(report)
}

fn run_row(run: &ScenarioRun<'_>, row: Row, credentials: Credentials) -> ScenarioReport {
    let title = format!("--row {} --credentials {}", name(&row), name(&credentials));
    run.status.step(&title);
    let since = Instant::now();
    let mut trial = Trial::new(run, credentials);
    let result = row.run(&mut trial);
    let mut report = trial.finish(result);
    let verdict = if report.has_passed() { "passed" } else { "FAILED" };
    let outcome = format!(
        "{title} --mode {}: {verdict} after {:.0} s, healed within {:.1} s",
        run.settings.mode.name(),
        since.elapsed().as_secs_f64(),
        report.recovery.as_secs_f64()
    );
    run.status.step(&outcome);
    report.notes = vec![outcome];
    report.problems.iter_mut().for_each(|problem| *problem = format!("{title}: {problem}"));
    report
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}
