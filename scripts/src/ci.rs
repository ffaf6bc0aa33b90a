//! `cargo x ci`: chooses jobs and steps from the [table], and runs them all, even after a failure.

mod report;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod runner_tests;
mod step;
mod table;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use std::{fs, panic, thread};

use anyhow::{Context as _, Result, ensure};

use self::report::StepReport;
use self::step::Step;
use self::table::JOBS;
use crate::workspace::{Workspace, target_folder};

#[derive(clap::Args)]
#[command(after_help = help())]
pub(crate) struct Arguments {
    /// Jobs or steps.
    #[arg(default_value = "lint")]
    names: Vec<String>,
    /// Leaves out this job or step.
    #[arg(long, value_name = "NAME")]
    skip: Vec<String>,
    /// Prints the name and the command of each step, and runs nothing.
    #[arg(long)]
    list: bool,
}

/// Ends with a table of the results.
///
/// # Errors
/// A name is unknown, or a step cannot be started.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<ExitCode> {
    let steps = select(&arguments.names, &arguments.skip)?;
    if arguments.list {
        for step in &steps {
            println!("{:<18} {}", step.name, step.command);
        }
        return Ok(ExitCode::SUCCESS);
    }
    let logs = target_folder()?.join("ci");
    fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
    let reports = run_steps(workspace, &steps, &logs)?;
    print!("\n{}", report::summary(&reports));
    Ok(report::exit_code(&reports))
}

fn help() -> String {
    let mut text = "Jobs and their steps:".to_owned();
    for job in JOBS {
        let steps: Vec<&str> = job.steps.iter().map(|(name, _)| *name).collect();
        text += &format!("\n  {:<10}{}", job.name, steps.join(" "));
    }
    text
}

/// The names of all jobs and steps.
fn known_names() -> Vec<&'static str> {
    let steps = JOBS.iter().flat_map(|job| job.steps).map(|(name, _)| *name);
    JOBS.iter().map(|job| job.name).chain(steps).collect()
}

/// The steps in the order of the table.
fn select(names: &[String], skip: &[String]) -> Result<Vec<Step<'static>>> {
    for name in names.iter().chain(skip) {
        ensure!(known_names().contains(&name.as_str()), "no job or step {name:?}. {}", help());
    }
    let mut steps = Vec::new();
    for job in JOBS {
        for (name, command) in job.steps {
            let is_chosen = names.iter().any(|chosen| chosen == name || chosen == job.name);
            let is_skipped = skip.iter().any(|skipped| skipped == name || skipped == job.name);
            if is_chosen && !is_skipped {
                let time_max = Duration::from_secs(60 * job.step_minutes_max);
                steps.push(Step { name, command, time_max, uses_spare_time: job.uses_spare_time });
            }
        }
    }
    ensure!(!steps.is_empty(), "--skip leaves no step to run");
    // Without other steps, these need not give way or hold their output back.
    if steps.iter().all(|step| step.uses_spare_time) {
        for step in &mut steps {
            step.uses_spare_time = false;
        }
    }
    Ok(steps)
}

/// Real processes have timeouts, so only the steps that use spare time run beside the others.
fn run_steps(workspace: &Workspace, steps: &[Step<'_>], logs: &Path) -> Result<Vec<StepReport>> {
    let (spare, others): (Vec<_>, Vec<_>) = steps.iter().partition(|step| step.uses_spare_time);
    thread::scope(|scope| {
        let spare = scope.spawn(|| run_in_order(workspace, &spare, logs));
        let mut reports = run_in_order(workspace, &others, logs)?;
        reports.extend(spare.join().unwrap_or_else(|cause| panic::resume_unwind(cause))?);
        Ok(reports)
    })
}

fn run_in_order(
    workspace: &Workspace,
    steps: &[&Step<'_>],
    logs: &Path,
) -> Result<Vec<StepReport>> {
    steps.iter().map(|step| step.run(workspace, logs)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn chosen(names: &str, skip: &str) -> Result<Vec<&'static str>> {
        Ok(select(&words(names), &words(skip))?.iter().map(|step| step.name).collect())
    }

    #[test]
    fn each_job_and_each_step_can_be_chosen_alone() {
        for job in JOBS {
            assert_eq!(chosen(job.name, "").unwrap().len(), job.steps.len(), "{}", job.name);
            for (name, _) in job.steps {
                assert_eq!(chosen(name, "").unwrap(), [*name]);
            }
        }
    }

    #[test]
    fn steps_run_once_and_in_the_order_of_the_table() {
        assert_eq!(chosen("tidy fmt docs tidy chaos", "docs system").unwrap(), ["fmt", "tidy"]);
    }

    #[test]
    fn a_wrong_name_or_an_empty_choice_is_no_success() {
        let error = chosen("lints", "").unwrap_err().to_string();
        assert!(error.contains("\"lints\"") && error.contains("fmt clippy"), "{error}");
        assert!(chosen("lint", "lints").is_err());
        assert!(chosen("fmt", "lint").is_err());
    }

    #[test]
    fn the_simulators_give_way_only_to_other_steps() {
        assert!(select(&words("storms chaos"), &[]).unwrap()[0].uses_spare_time);
        assert!(!select(&words("storms"), &[]).unwrap()[0].uses_spare_time);
    }
}
