//! `cargo x protocol-sim --coverage`: counts the seeds that reach each situation.

use std::process::ExitCode;

use protocol_sim::{CoveragePoint, Scenario, Views};

/// With this many seeds, every situation must occur.
const FULL_COVERAGE_SEEDS: u64 = 10_000;

/// Runs seeds and counts those that reach each situation. An unreached situation is a failure if
/// there were enough seeds.
pub(crate) fn run(scenario: &Scenario, seeds: std::ops::Range<u64>) -> ExitCode {
    let count = seeds.end - seeds.start;
    let mut hits = vec![0_u64; CoveragePoint::ALL.len()];
    let mut violations = 0_u64;
    for seed in seeds {
        match protocol_sim::run(scenario, seed) {
            Ok(report) => {
                for (hits, point) in hits.iter_mut().zip(CoveragePoint::ALL) {
                    *hits += u64::from(report.coverage.has(*point));
                }
            }
            Err(violation) => {
                violations += 1;
                println!("seed {seed}: {violation}");
            }
        }
    }
    let mut missed = 0;
    for (hits, point) in hits.iter().zip(CoveragePoint::ALL) {
        let required = scenario.views != Views::Fixed || !point.needs_agreed_views();
        let note = if *hits == 0 && required { "  NEVER" } else { "" };
        missed += u64::from(*hits == 0 && required);
        println!("{hits:>8}  {}{note}", point.text());
    }
    println!("seeds {count} violations {violations} points {} missed {missed}", hits.len());
    let is_incomplete = missed > 0 && count >= FULL_COVERAGE_SEEDS;
    if violations == 0 && !is_incomplete { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
