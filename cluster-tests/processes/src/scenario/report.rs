//! The results of scenarios, as a table.

use std::process::ExitCode;
use std::time::Duration;

use super::Mode;
use crate::check::{ViolationKind, check};
use crate::cluster::node_names;
use crate::history::{FaultPeriod, History, Op};

/// Violations that are printed in full. The others are only counted.
const VIOLATIONS_SHOWN: usize = 20;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ScenarioReport {
    scenario: String,
    mode: Mode,
    /// Sessions that were created.
    pub sessions: u64,
    /// Fully acknowledged writes.
    pub writes: u64,
    /// Acknowledged sessions and increments that are gone.
    pub lost: u64,
    /// Wrong results: older than the client had seen, never written, or of an ended session.
    pub stale: u64,
    /// Requests that failed without a fault that excuses it.
    pub failed: u64,
    /// Requests on a node when it was killed or hung.
    pub in_flight: u64,
    /// Requests refused with 503 by nodes that could not reach all others.
    pub refused: u64,
    /// The longest time from a fault or change until all owners had full copies.
    pub recovery: Duration,
    pub notes: Vec<String>,
    /// Everything that was wrong.
    pub problems: Vec<String>,
}

impl ScenarioReport {
    pub(super) fn new(scenario: String, mode: Mode) -> Self {
        Self { scenario, mode, ..Self::default() }
    }

    /// Checks a history and adds the result.
    pub(crate) fn add_history(&mut self, history: &History) {
        for call in history.calls().filter(|call| call.outcome.is_certain()) {
            self.sessions += u64::from(matches!(call.op, Op::Login { .. }));
            self.writes += u64::from(call.op.is_write());
        }
        let findings = check(history);
        for found in &findings.violations {
            let count = match found.kind {
                ViolationKind::LostSession | ViolationKind::LostIncrements => &mut self.lost,
                ViolationKind::StaleRead
                | ViolationKind::PhantomValue
                | ViolationKind::Resurrection
                | ViolationKind::Disagreement => &mut self.stale,
                ViolationKind::UnexpectedError => &mut self.failed,
            };
            *count += found.amount;
        }
        self.in_flight += findings.failed_in_flight;
        self.refused += findings.refused_while_disrupted;
        let shown = findings.violations.iter().take(VIOLATIONS_SHOWN);
        self.problems.extend(shown.map(|found| found.explain(history)));
        if findings.violations.len() > VIOLATIONS_SHOWN {
            let others = findings.violations.len() - VIOLATIONS_SHOWN;
            self.problems.push(format!("and {others} more violations"));
        }
        if !self.problems.is_empty() {
            self.add_periods(&history.downtimes, "down");
            self.add_periods(&history.disruptions, "disrupted");
        }
    }

    /// Adds the times of faults, which help to understand the problems.
    fn add_periods(&mut self, periods: &[FaultPeriod], what: &str) {
        self.problems.extend(periods.iter().map(|FaultPeriod { nodes, from, until }| {
            let until = match *until {
                Duration::MAX => "the end".to_owned(),
                until => format!("{} ms", until.as_millis()),
            };
            format!("{what} from {} ms to {until}: {}", from.as_millis(), node_names(nodes))
        }));
    }

    /// Adds the results of the same scenario on another cluster.
    pub(super) fn merge(&mut self, other: Self) {
        self.sessions += other.sessions;
        self.writes += other.writes;
        self.lost += other.lost;
        self.stale += other.stale;
        self.failed += other.failed;
        self.in_flight += other.in_flight;
        self.refused += other.refused;
        self.recovery = self.recovery.max(other.recovery);
        self.notes.extend(other.notes);
        self.problems.extend(other.problems);
    }

    pub(crate) fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    pub(crate) fn fail(&mut self, problem: impl Into<String>) {
        self.problems.push(problem.into());
    }

    pub const fn has_passed(&self) -> bool {
        self.lost == 0 && self.stale == 0 && self.failed == 0 && self.problems.is_empty()
    }

    fn print(&self) {
        println!(
            "{:<16}{:<16}{:>9}{:>9}{:>6}{:>7}{:>8}{:>11}{:>9}{:>9.1}{}",
            self.scenario,
            self.mode.name(),
            self.sessions,
            self.writes,
            self.lost,
            self.stale,
            self.failed,
            self.in_flight,
            self.refused,
            self.recovery.as_secs_f64(),
            if self.has_passed() { "" } else { "  FAILED" },
        );
    }
}

/// Prints the reports as a table, with their notes and problems. Returns the exit status.
pub fn print_table(reports: &[ScenarioReport]) -> ExitCode {
    println!(
        "scenario        mode             sessions   writes  lost  stale  failed  in flight  \
         refused  seconds"
    );
    reports.iter().for_each(ScenarioReport::print);
    for report in reports {
        report.notes.iter().for_each(|note| println!("{}: {note}", report.scenario));
    }
    for ScenarioReport { scenario, mode, problems, .. } in reports {
        problems.iter().for_each(|problem| eprintln!("{scenario} {}: {problem}", mode.name()));
    }
    let has_passed = reports.iter().all(ScenarioReport::has_passed);
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
