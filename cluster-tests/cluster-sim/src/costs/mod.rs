//! The table of what each fault costs a visitor. It fails if a figure is worse than its record.

mod figures;
mod record;
mod table;

use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};

use self::figures::Figures;
use self::record::Record;
use self::table::Cell;
use crate::campaign::on_all_cores;
use crate::run::simulate;

/// A record is the mean of this many runs.
const RECORDED_RUNS: u64 = 4;

/// A figure that looks worse is measured again, as the mean of this many runs. Small figures vary
/// much from run to run.
const REPEATED_RUNS: u64 = 8;

/// Begins the line in which a single run prints its figures.
const FIGURES: &str = "figures";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Only these stories, or one story on one site, such as `cut-alb` or `cut-alb/port`.
    names: Vec<String>,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Accepts the figures: writes costs.txt and the page of the manual.
    #[arg(long)]
    record: bool,
    /// Repeats one run of one story on one site, and prints its faults.
    #[arg(long, requires = "names", conflicts_with_all = ["from", "record"])]
    seed: Option<u64>,
    /// Also prints the logs of all nodes, with this filter. `request=debug` shows the requests.
    #[arg(long, requires = "seed", num_args = 0..=1, default_missing_value = "info")]
    trace: Option<String>,
}

pub(crate) fn main(arguments: Arguments) -> Result<()> {
    let Arguments { names, from, record, seed, trace } = arguments;
    let cells = select(&names)?;
    if let Some(seed) = seed {
        let [cell] = cells[..] else { bail!("--seed repeats one run; name it as STORY/SITE") };
        return run_here(cell, seed, trace.as_deref());
    }
    let mut recorded = Record::read()?;
    if record {
        recorded.0.extend(measure(&cells, from, RECORDED_RUNS)?.0);
        print!("{}", recorded.table());
        return recorded.write();
    }
    recorded.check_page()?;
    let first = measure(&cells, from, 1)?;
    print!("{}", first.table());
    let mut suspects = Vec::new();
    for &cell in &cells {
        if !worse_figures(cell, &first, &recorded)?.is_empty() {
            suspects.push(cell);
        }
    }
    let fresh = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    if !suspects.is_empty() {
        println!("repeating {} runs from seed {fresh}, because they look worse", suspects.len());
    }
    let repeated = measure(&suspects, fresh, REPEATED_RUNS)?;
    let mut worse = 0;
    for cell in suspects {
        for line in worse_figures(cell, &repeated, &recorded)? {
            println!("{}: {line}", cell.name());
            worse += 1;
        }
    }
    println!("runs {} worse figures {worse}", cells.len());
    ensure!(
        worse == 0,
        "visitors fare worse than recorded. To accept that, run with --record, say why in the \
         commit, and name it in the changelog"
    );
    Ok(())
}

fn select(names: &[String]) -> Result<Vec<Cell>> {
    let is_named = |cell: &Cell, name: &String| *name == cell.row.name || *name == cell.name();
    let mut cells = Cell::all();
    for name in names {
        let is_known = cells.iter().any(|cell| is_named(cell, name));
        ensure!(is_known, "no run is named {name:?}; cluster-sim/costs.txt lists them");
    }
    cells.retain(|cell| names.is_empty() || names.iter().any(|name| is_named(cell, name)));
    Ok(cells)
}

fn worse_figures(cell: Cell, measured: &Record, recorded: &Record) -> Result<Vec<String>> {
    let name = cell.name();
    let record = recorded.0.get(&name);
    let record = record.with_context(|| format!("{name} has no record; run with --record"))?;
    Ok(measured.0[&name].worse_than(*record))
}

/// The means of `count` runs of each cell. Fails if any run breaks a promise, or does not heal.
fn measure(cells: &[Cell], from: u64, count: u64) -> Result<Record> {
    let mut jobs = Vec::new();
    for &cell in cells {
        jobs.extend((from..from.saturating_add(count)).map(|seed| (cell, seed)));
    }
    let results =
        on_all_cores(jobs, |(cell, seed)| Ok((cell.name(), in_own_process(cell, seed)?)))?;
    let violations = results.iter().filter(|(_, figures)| figures.is_none()).count();
    ensure!(violations == 0, "{violations} runs have found a violation");
    let mut means = Record::default();
    for cell in cells {
        let name = cell.name();
        let runs = results.iter().filter(|(other, _)| *other == name).filter_map(|(_, it)| *it);
        let mean = Figures::mean(&Vec::from_iter(runs));
        means.0.insert(name, mean);
    }
    Ok(means)
}

/// After a violation, prints it with the command that repeats it, and returns `None`.
fn in_own_process(cell: Cell, seed: u64) -> Result<Option<Figures>> {
    let arguments = format!("costs {} --seed {seed}", cell.name());
    let mut command = Command::new("/proc/self/exe");
    let output = command.env("RUST_LIB_BACKTRACE", "0").args(arguments.split(' ')).output()?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        println!("cargo x cluster-sim {arguments} --trace\n{}: {}\n", output.status, error.trim());
        return Ok(None);
    }
    let printed = String::from_utf8_lossy(&output.stdout);
    let line = printed.lines().find_map(|line| line.strip_prefix(FIGURES));
    Ok(Some(line.with_context(|| format!("`{arguments}` prints no figures"))?.parse()?))
}

fn run_here(Cell { row, column }: Cell, seed: u64, trace: Option<&str>) -> Result<()> {
    simulate(column.mode, seed, trace, |cluster| {
        cluster.set_site(column.site);
        let report = (row.tell)(cluster)?;
        println!("{FIGURES}{}", Figures::of(&report));
        report.check_promises()
    })
}
