//! Checks that each mutant with a scenario in the table makes that scenario fail.

use anyhow::{Error, Result, ensure};
use mutation::{CaughtBy, Mutant};

use crate::campaign::{in_own_process, on_all_cores};
use crate::cluster::Mode;
use crate::run::Run;
use crate::scenario::{Scenario, named};

/// A scenario aims at its rules, so it must not need many seeds.
const SEEDS_MAX: u64 = 30;

pub(crate) fn run_all() -> Result<()> {
    let mut jobs = Vec::new();
    for &mutant in Mutant::all().map_err(Error::msg)? {
        if let CaughtBy::Scenario(name) = mutant.caught_by {
            jobs.push((mutant, named(name)));
        }
    }
    let noticed = on_all_cores(jobs, |(mutant, scenario)| is_noticed(mutant, scenario))?;
    let count = noticed.iter().filter(|is_noticed| **is_noticed).count();
    println!("{count} of {} rules noticed", noticed.len());
    ensure!(count == noticed.len(), "a mutant survives");
    Ok(())
}

fn is_noticed(mutant: Mutant, scenario: Scenario) -> Result<bool> {
    for seed in 0..SEEDS_MAX {
        let run = Run { scenario, mode: Mode::PrimaryBackup, seed, without: Some(mutant) };
        let Some(violation) = in_own_process(run)?.violation else { continue };
        let whole = Run { without: None, ..run };
        ensure!(in_own_process(whole)?.violation.is_none(), "{whole} fails with all rules");
        println!("{run}\n    {}", violation.lines().next().unwrap_or_default());
        return Ok(true);
    }
    println!("{} SURVIVES", mutant.name);
    Ok(false)
}
