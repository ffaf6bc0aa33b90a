//! The results of steps, and the closing table.

use std::fmt::{self, Display};
use std::process::ExitCode;
use std::time::Duration;

/// The exit status if no step has failed, but one could not run. Automake and Meson use it too.
pub(super) const SKIPPED: u8 = 77;

/// A viewer may show only the end of a run, so the summary repeats this much of a failed step.
pub(super) const REPEATED_LINES_MAX: usize = 60;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    /// The check cannot run; this line of its output says why.
    Skipped(String),
    /// With this exit status, unless the supervisor was killed.
    Failed(Option<i32>),
    TimedOut,
}

/// Displays as a row of the closing table.
pub(super) struct StepReport {
    pub(super) name: String,
    pub(super) outcome: Outcome,
    pub(super) elapsed: Duration,
    /// User and system time, with the children. Unknown if the supervisor was killed.
    pub(super) processor_seconds: Option<f64>,
    pub(super) output: String,
}

impl StepReport {
    fn has_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed(_) | Outcome::TimedOut)
    }
}

impl Display for StepReport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = match self.outcome {
            Outcome::Passed => "ok",
            Outcome::Skipped(_) => "skipped",
            Outcome::Failed(Some(status)) => &format!("FAILED ({status})"),
            Outcome::Failed(None) => "FAILED (killed)",
            Outcome::TimedOut => "FAILED (timeout)",
        };
        write!(formatter, "{:<18} {result:<16} {:>5} s", self.name, self.elapsed.as_secs())?;
        if let Some(seconds) = self.processor_seconds {
            write!(formatter, " {seconds:>5.0} processor s")?;
        }
        Ok(())
    }
}

/// The end of each failed step, the table, and the reason for each skipped step.
pub(super) fn summary(reports: &[StepReport]) -> String {
    let mut text = String::new();
    for report in reports.iter().filter(|report| report.has_failed()) {
        let lines: Vec<&str> = report.output.lines().collect();
        let end = lines[lines.len().saturating_sub(REPEATED_LINES_MAX)..].join("\n");
        text += &format!("=== the end of {}\n{end}\n\n", report.name);
    }
    for report in reports {
        text += &format!("{report}\n");
    }
    for report in reports {
        if let Outcome::Skipped(reason) = &report.outcome {
            text += &format!("{reason}\n");
        }
    }
    text
}

pub(super) fn exit_code(reports: &[StepReport]) -> ExitCode {
    if reports.iter().any(StepReport::has_failed) {
        ExitCode::FAILURE
    } else if reports.iter().all(|report| report.outcome == Outcome::Passed) {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(SKIPPED)
    }
}
