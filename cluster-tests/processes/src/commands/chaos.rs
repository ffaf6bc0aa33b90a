//! Injects random faults into five real nodes under load, and writes a report.
//!
//! `cargo x chaos --minutes 30 --mode primary-backup --seed 7`

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser;
use processes::chaos::{self, ChaosRun, ChaosSettings, PartitionLength, Summary};
use processes::cluster::Credentials;
use processes::node_program::NodeProgram;
use processes::scenario::{Mode, StatusLine};
use serde_json::json;

/// Kills, pauses, restarts, drains and cuts off real nodes under load, over a bad network; ends most
/// or all of them, wipes their disks and renames them. The exit status is 1 if a write is lost that
/// a running node held, an answer is stale, an ended session returns, or a request fails that must
/// not fail. Writes a report, a plot, and all faults as JSON.
#[derive(Parser)]
pub(super) struct Arguments {
    /// How long to inject faults, in minutes
    #[arg(long, default_value_t = 2.0)]
    minutes: f64,
    /// Run only in this mode
    #[arg(long)]
    mode: Option<Mode>,
    /// How nodes prove that they belong to the cluster
    #[arg(long, default_value = "files")]
    credentials: Credentials,
    /// Seed for faults and requests; random by default
    #[arg(long)]
    seed: Option<u64>,
    /// Concurrent clients
    #[arg(long, value_name = "N", default_value_t = 12)]
    clients: usize,
    /// Pause of each client between two requests, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 30)]
    think_time: u64,
    /// Cut off up to two nodes until they are removed, with clients on both sides
    #[arg(long)]
    long_partitions: bool,
    /// Folder for the reports
    #[arg(long, value_name = "FOLDER", default_value = "target/chaos")]
    out: PathBuf,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let (program, status) = (NodeProgram::this()?, StatusLine::default());
    let seed = arguments.seed.unwrap_or_else(|| fastrand::u64(..1 << 32));
    let mut has_passed = true;
    for mode in [Mode::AllToAll, Mode::PrimaryBackup] {
        if arguments.mode.is_some_and(|only| only != mode) {
            continue;
        }
        let settings = ChaosSettings {
            mode,
            credentials: arguments.credentials,
            length: Duration::try_from_secs_f64(arguments.minutes * 60.0).context("--minutes")?,
            seed,
            clients: arguments.clients,
            think_time: Duration::from_millis(arguments.think_time),
            partitions: match arguments.long_partitions {
                true => PartitionLength::UntilRemoval,
                false => PartitionLength::Short,
            },
        };
        println!("chaos, {}, {} minutes, seed {seed}", mode.name(), arguments.minutes);
        let run = status.during("chaos", || chaos::run(&program, &settings, &status))?;
        let summary = Summary::new(&run);
        has_passed &= summary.has_passed();
        write_report(arguments, &run, &summary)?;
    }
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn write_report(arguments: &Arguments, run: &ChaosRun, summary: &Summary) -> Result<()> {
    std::fs::create_dir_all(&arguments.out)?;
    let (mode, seed, faults) = (run.settings.mode.name(), run.settings.seed, &run.faults);
    let name = format!("chaos-{mode}");
    let file = |extension: &str| arguments.out.join(format!("{name}.{extension}"));
    let report = chaos::markdown(run, summary, &format!("{name}.svg"));
    let json = json!({ "mode": mode, "seed": seed, "summary": summary, "faults": faults });
    std::fs::write(file("md"), &report)?;
    std::fs::write(file("json"), format!("{json:#}\n"))?;
    std::fs::write(file("svg"), chaos::plot(run, summary)?)?;
    println!("{report}\nwritten to {}", file("md").display());
    Ok(())
}
