//! The cost of a cluster by its size, in the simulator.

mod plot;

use anyhow::Result;
use bench::{Output, Progress, Results};
use clap::Args;
use protocol::Copies;
use protocol_sim::growth::{Figures, Plan, Rate, measure};
use serde_json::{Value, json};

/// Measures clusters of growing size: cost per write, memory per node, and traffic of an idle node.
#[derive(Args)]
pub(crate) struct Settings {
    /// Numbers of members, separated by commas; at most 1,000, which take 13 GB of memory.
    #[arg(long, value_delimiter = ',', default_value = "3,5,10,25,50,100,200")]
    #[arg(value_parser = clap::value_parser!(u16).range(2..=1_000))]
    members: Vec<u16>,
    /// Largest cluster that is measured with a copy on every member: this takes time and memory.
    #[arg(long, default_value_t = 50)]
    all_up_to: u16,
    /// Largest cluster that is measured with two backups as well as with one.
    #[arg(long, default_value_t = 200)]
    two_backups_up_to: u16,
    /// The same seed gives the same results.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    output: Output,
}

/// Measurements that differ only in cluster size.
struct Series {
    name: &'static str,
    figures: Vec<Figures>,
}

pub(crate) fn run(settings: &Settings) -> Result<()> {
    let kinds = [
        ("all-to-all", Copies::All, settings.all_up_to),
        ("2 backups", protocol_sim::copies(3), settings.two_backups_up_to),
        ("1 backup", protocol_sim::copies(2), u16::MAX),
    ];
    let sizes = |max: u16| settings.members.iter().filter(move |members| **members <= max);
    let progress = Progress::new(kinds.iter().map(|(.., max)| sizes(*max).count()).sum());
    // One after another, because a large cluster takes gigabytes.
    let all = kinds.map(|(name, copies, max)| {
        let figures = sizes(max).map(|members| {
            progress.step(&format!("{name}, {members} members"));
            measure(&Plan::new(usize::from(*members), copies), settings.seed)
        });
        Series { name, figures: figures.collect() }
    });
    progress.finish();
    let rows = || all.iter().flat_map(|series| series.figures.iter().map(|it| (series.name, it)));
    let markdown = HEAD.to_owned() + &rows().map(markdown).collect::<String>();
    let results = Results { markdown, json: rows().map(to_json).collect(), svg: plot::svg(&all)? };
    settings.output.write("growth", &results)
}

const HEAD: &str = "| copies | members | sessions of a node | most | a write, routed | any node \
                    | heartbeats/s | comparisons/s | failed requests |\n\
                    |---|---|---|---|---|---|---|---|---|\n";

fn markdown((name, figures): (&str, &Figures)) -> String {
    let Figures { members, held, refused, .. } = figures;
    let rates = [figures.sticky, figures.any_node, figures.idle_heartbeats, figures.idle_repair];
    let rates = rates.map(|rate| format!("{:.1} ({:.0} B)", rate.messages, rate.bytes)).join(" | ");
    let mean = held.sessions_mean;
    let max = held.sessions_max;
    format!("| {name} | {members} | {mean:.0} | {max} | {rates} | {refused} |\n")
}

fn to_json((name, figures): (&str, &Figures)) -> Value {
    let rate = |rate: Rate| json!({ "frames": rate.messages, "bytes": rate.bytes });
    let held = figures.held;
    json!({
        "copies": name,
        "members": figures.members,
        "writes": figures.writes,
        "failed": figures.refused,
        "sessions_per_node": { "mean": held.sessions_mean, "max": held.sessions_max },
        "bytes_per_node": { "mean": held.bytes_mean, "max": held.bytes_max },
        "per_write": { "sticky": rate(figures.sticky), "any_node": rate(figures.any_node) },
        "per_idle_second": {
            "heartbeats": rate(figures.idle_heartbeats),
            "comparisons": rate(figures.idle_repair),
        },
    })
}
