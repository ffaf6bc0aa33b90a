//! Runs the command of one step, with a time limit, and measures it.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context as _, Result};

use super::report::{Outcome, SKIPPED, StepReport};
use crate::workspace::Workspace;

/// Short enough that the output of a step appears without a visible delay.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A row of the table, with the settings of its [job](super::table::Job).
#[derive(Debug)]
pub(super) struct Step<'a> {
    pub(super) name: &'a str,
    pub(super) command: &'a str,
    pub(super) time_max: Duration,
    /// The step runs beside another one, so its output appears at its end.
    pub(super) uses_spare_time: bool,
}

impl Step<'_> {
    /// Prints the output, and keeps it in the folder `logs`.
    ///
    /// # Errors
    /// Bash cannot be started, or the output cannot be written.
    pub(super) fn run(&self, workspace: &Workspace, logs: &Path) -> Result<StepReport> {
        let heading = format!("=== {}: {}", self.name, self.command);
        if !self.uses_spare_time {
            println!("{heading}");
        }
        // A pipe would stay open in a server that the step leaves behind.
        let path = logs.join(format!("{}.log", self.name));
        let log =
            File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
        let mut unprinted = File::open(&path)?;

        let started = Instant::now();
        let mut child =
            self.supervisor(workspace)?.stderr(log).spawn().context("cannot start bash")?;
        let mut has_timed_out = false;
        while child.try_wait()?.is_none() {
            if started.elapsed() >= self.time_max {
                has_timed_out = true;
                drop(child.stdin.take());
            }
            if !self.uses_spare_time {
                print!("{}", read_rest(&mut unprinted)?);
            }
            thread::sleep(POLL_INTERVAL);
        }
        let ended = child.wait_with_output()?;

        let output = read_rest(&mut File::open(&path)?)?;
        let report = StepReport {
            name: self.name.to_owned(),
            outcome: if has_timed_out { Outcome::TimedOut } else { outcome(ended.status, &output) },
            elapsed: started.elapsed(),
            processor_seconds: sum_of_times(&String::from_utf8_lossy(&ended.stdout)),
            output,
        };
        if self.uses_spare_time {
            println!("{heading}\n{}=== {report}", report.output);
        } else {
            println!("{}=== {report}", read_rest(&mut unprinted)?);
        }
        Ok(report)
    }

    fn supervisor(&self, workspace: &Workspace) -> Result<Command> {
        let mut bash = workspace.command("bash", &["-c", include_str!("supervise.sh"), self.name]);
        match self.command.strip_prefix("cargo x ") {
            // Cargo would wait until the build of another step releases the target folder.
            Some(arguments) if self.uses_spare_time => {
                bash.env("CARGO_X", env::current_exe().context("cannot find this program")?);
                bash.env("CARGO_MANIFEST_DIR", workspace.root().join("scripts"));
                bash.arg(format!("\"$CARGO_X\" {arguments}"));
            }
            Some(_) | None => {
                bash.arg(self.command);
            }
        }
        bash.arg(self.uses_spare_time.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        Ok(bash)
    }
}

fn read_rest(log: &mut File) -> Result<String> {
    let mut bytes = Vec::new();
    log.read_to_end(&mut bytes).context("cannot read the output of a step")?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A tool may use the status of a skipped step for an error, so a skip also needs its reason.
fn outcome(status: ExitStatus, output: &str) -> Outcome {
    if status.success() {
        Outcome::Passed
    } else if status.code() == Some(SKIPPED.into())
        && let Some(reason) = output.lines().rfind(|line| line.starts_with("skipped "))
    {
        Outcome::Skipped(reason.to_owned())
    } else {
        Outcome::Failed(status.code())
    }
}

/// The seconds in the output of bash's `times`, which has words such as `1m2.500s`.
fn sum_of_times(times: &str) -> Option<f64> {
    let mut sum = 0.0;
    for time in times.trim().split([' ', '\n']) {
        let (minutes, seconds) = time.strip_suffix('s')?.split_once('m')?;
        sum += 60.0 * minutes.parse::<f64>().ok()? + seconds.parse::<f64>().ok()?;
    }
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_system_times_of_the_shell_and_its_children_add_up() {
        assert_eq!(sum_of_times("0m0.250s 0m0.500s\n12m3.000s 1m0.125s\n"), Some(783.875));
        assert_eq!(sum_of_times(""), None);
    }
}
