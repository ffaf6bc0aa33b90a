//! Runs many seeds on all cores, each in a process of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use rustix::thread::{CpuSet, sched_getaffinity};

use crate::excuses::EXCUSED;
use crate::means::{self, Figure};
use crate::run::{Run, pin_to};

/// The end of a run.
pub(crate) struct Outcome {
    pub(crate) violation: Option<String>,
    excuses: BTreeSet<String>,
    figures: Vec<Figure>,
    simulated_s: f64,
    processor_s: f64,
}

/// Prints each violation with the command that repeats it, then the sums.
pub(crate) fn run_all(runs: Vec<Run>) -> Result<()> {
    let program = std::env::args().next().unwrap_or_default();
    let outcomes = on_all_cores(runs, |run| {
        let outcome = in_own_process(run)?;
        if let Some(violation) = &outcome.violation {
            println!("{program} {run} --trace\n{violation}\n");
        }
        Ok(outcome)
    })?;
    let mut runs_by_excuse = BTreeMap::<_, usize>::new();
    for excuse in outcomes.iter().flat_map(|outcome| &outcome.excuses) {
        *runs_by_excuse.entry(excuse).or_default() += 1;
    }
    for (excuse, count) in runs_by_excuse {
        println!("excused in {count} runs: {excuse}");
    }
    let violations = outcomes.iter().filter(|outcome| outcome.violation.is_some()).count();
    let simulated_s: f64 = outcomes.iter().map(|outcome| outcome.simulated_s).sum();
    let processor_s: f64 = outcomes.iter().map(|outcome| outcome.processor_s).sum();
    println!(
        "runs {} violations {violations} simulated {simulated_s:.0} s, {:.0} per processor second",
        outcomes.len(),
        simulated_s / processor_s
    );
    ensure!(violations == 0, "{violations} runs have found a violation");
    means::check(outcomes.iter().flat_map(|outcome| &outcome.figures))
}

pub(crate) fn in_own_process(run: Run) -> Result<Outcome> {
    // This path stays valid if the program is built again meanwhile.
    let output = Command::new("/proc/self/exe")
        .env("RUST_LIB_BACKTRACE", "0")
        .args(run.to_string().split(' '))
        .output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let times = printed.lines().find(|line| line.starts_with("simulated ")).unwrap_or_default();
    let mut times = times.split(' ').filter_map(|word| word.parse().ok());
    let error = String::from_utf8_lossy(&output.stderr);
    let error = if error.is_empty() { output.status.to_string() } else { error.trim().to_owned() };
    let excuses = printed.lines().filter_map(|line| line.strip_prefix(EXCUSED));
    Ok(Outcome {
        violation: (!output.status.success()).then_some(error),
        excuses: excuses.map(str::to_owned).collect(),
        figures: printed.lines().filter_map(Figure::parse).collect(),
        simulated_s: times.next().unwrap_or_default(),
        processor_s: times.next().unwrap_or_default(),
    })
}

/// Returns the results in any order.
pub(crate) fn on_all_cores<J: Send, T: Send>(
    jobs: Vec<J>,
    work: impl Fn(J) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let jobs = Mutex::new(jobs.into_iter());
    let work_on = |core| -> Result<Vec<T>> {
        pin_to(core)?;
        std::iter::from_fn(|| jobs.lock().next()).map(&work).collect()
    };
    let allowed = sched_getaffinity(None)?;
    std::thread::scope(|scope| {
        let cores = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core));
        let threads: Vec<_> = cores.map(|core| scope.spawn(move || work_on(core))).collect();
        let mut results = Vec::new();
        for thread in threads {
            results.extend(thread.join().expect("a job does not panic")?);
        }
        Ok(results)
    })
}
