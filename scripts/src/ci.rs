//! `cargo x ci` runs all checks except the tests, `--tests` those that `cargo test` leaves out, and
//! `--long` the long runs. `cargo x fix` applies automatic corrections. A step that cannot run is
//! reported as skipped, and never counts as passed.

use std::env;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::mutants::MutatedCopy;
use crate::passthrough::SIMULATORS;
use crate::tidy;
use crate::workspace::{Workspace, status};

/// The exit status if no step has failed, but one could not run. Automake and Meson use it too.
const SKIPPED: u8 = 77;

/// Result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    Failed,
    /// The step cannot run, for this reason.
    Skipped(&'static str),
}

type Step = fn(&Workspace) -> Result<Outcome>;

pub(crate) const STEPS: &[(&str, Step)] = &[
    ("fmt", |workspace| cargo(workspace, "fmt --all --check")),
    ("clippy", |workspace| cargo(workspace, "clippy --workspace --all-targets -- -D warnings")),
    ("tidy", |workspace| Ok(passed_if(tidy::run(workspace)? == ExitCode::SUCCESS))),
    ("docs", docs),
    ("benchmarks", |workspace| check_comparisons(workspace, "--package=benchmarks")),
    ("shellcheck", shellcheck),
    ("ruff", ruff),
    ("chart", chart),
    ("package", |workspace| package(workspace, "--allow-dirty --no-verify --quiet")),
    ("licences", |workspace| cargo_deny(workspace, "check licenses bans sources")),
    ("advisories", advisories),
];

/// The tests that `cargo test` leaves out, because they are long or need another program.
pub(crate) const TEST_STEPS: &[(&str, Step)] = &[
    ("real-time", |workspace| {
        // Cargo would build the dependencies again for a selection without the simulators.
        let others = "--skip explorer:: --skip flood:: --skip storms:: --skip a_seed_repeats_a_run \
                      --skip a_violation_fails_and_names_its_run";
        cargo(workspace, &format!("test --workspace --tests --no-fail-fast -- --ignored {others}"))
    }),
    ("processes", |workspace| cargo(workspace, "test --workspace --test cluster")),
    ("simulated", |workspace| {
        let tests = "--test simulator --test runs --no-fail-fast -- --ignored --skip five_million";
        let mut test = MutatedCopy::of(workspace)?.cargo("test", &format!("{SIMULATORS} {tests}"));
        Ok(passed_if(status(&mut test)?.success()))
    }),
];

/// The long forms of what `.ci/run` does. Together they take several hours.
pub(crate) const LONG_STEPS: &[(&str, Step)] = &[
    ("package", |workspace| package(workspace, "--allow-dirty")),
    ("floors", floors),
    ("comparisons", |workspace| check_comparisons(workspace, "--workspace")),
    ("sim-fixed", |workspace| cargo(workspace, "x protocol-sim --seeds 10000")),
    ("sim-five", |workspace| cargo(workspace, "x protocol-sim --seeds 1000 --nodes 5")),
    ("sim-all", |workspace| cargo(workspace, "x protocol-sim --seeds 10000 --mode all-to-all")),
    ("sim-backup", |workspace| {
        cargo(workspace, "x protocol-sim --seeds 10000 --mode primary-backup")
    }),
    ("replicas", |workspace| cargo(workspace, "x cluster-sim --seeds 20")),
    ("storms", |workspace| cargo(workspace, "x cluster-sim storm --seeds 2000")),
    ("misconfigurations", |workspace| {
        cargo(workspace, "x cluster-sim misconfigurations --seeds 300")
    }),
    ("deployments", |workspace| cargo(workspace, "x cluster-sim deployments --seeds 300")),
    ("flood", |workspace| {
        cargo(
            workspace,
            "test --release -p protocol-sim --test simulator five_million -- --ignored",
        )
    }),
    ("explore", |workspace| cargo(workspace, "x explore")),
    ("mutants", |workspace| cargo(workspace, "x mutants")),
    ("mutant-tests", |workspace| {
        Ok(passed_if(MutatedCopy::of(workspace)?.tests_catch_their_mutants()?))
    }),
    ("compat", |workspace| cargo(workspace, "x compat --earlier")),
    ("cluster", |workspace| cargo(workspace, "x cluster")),
    ("chaos", |workspace| cargo(workspace, "x chaos --minutes 30")),
    ("redis", |workspace| {
        longer_test(
            workspace,
            "--test program like_redis -- --ignored",
            ("RESP_COMMANDS", "100000"),
        )
    }),
    ("stores", |workspace| {
        longer_test(
            workspace,
            "--test http sequences -- --include-ignored",
            ("STORE_OPERATIONS", "4"),
        )
    }),
    ("recipes", |workspace| cargo(workspace, "x recipes")),
    ("applications", |workspace| cargo(workspace, "x applications")),
    ("systems", |workspace| cargo(workspace, "x systems")),
    ("platforms", |workspace| cargo(workspace, "x platforms")),
    ("compose", |workspace| cargo(workspace, "x compose test --full")),
    ("embed", |workspace| cargo(workspace, "x embed --long")),
];

/// The steps with these names, or all steps if there is no name.
///
/// # Errors
/// A name is unknown.
pub(crate) fn select<'a>(
    all: &[(&'a str, Step)],
    names: &[String],
) -> Result<Vec<(&'a str, Step)>> {
    let known: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
    let mut chosen = Vec::new();
    for name in names {
        let step = match name.as_str() {
            // The name of this step in release 0.3.0.
            "slips" => "misconfigurations",
            other => other,
        };
        ensure!(known.contains(&step), "no step {name:?}; there are {}", known.join(", "));
        chosen.push(step);
    }
    Ok(all.iter().filter(|(name, _)| chosen.is_empty() || chosen.contains(name)).copied().collect())
}

/// Runs all steps, even after a failure, and prints a table of the results.
///
/// # Errors
/// Returns an error if a standard Rust tool cannot be started.
pub(crate) fn check(workspace: &Workspace, steps: &[(&str, Step)]) -> Result<ExitCode> {
    let mut table = format!("{:<18}{:<13}{:>8}\n", "step", "result", "seconds");
    let mut failed = false;
    let mut skipped = Vec::new();
    for (name, step) in steps {
        println!("--- {name}");
        let started = Instant::now();
        let outcome = step(workspace)?;
        if let Outcome::Skipped(reason) = outcome {
            skipped.push(format!("{name}: {reason}"));
        }
        failed |= outcome == Outcome::Failed;
        table += &row(name, &outcome, started.elapsed());
    }
    print!("\n{table}");
    for line in &skipped {
        println!("skipped {line}");
    }
    if failed {
        Ok(ExitCode::FAILURE)
    } else if skipped.is_empty() {
        Ok(ExitCode::SUCCESS)
    } else {
        Ok(ExitCode::from(SKIPPED))
    }
}

/// Formats the code and applies automatic clippy fixes.
///
/// # Errors
/// Returns an error if cargo cannot be started.
pub(crate) fn fix(workspace: &Workspace) -> Result<ExitCode> {
    let clippy = "clippy --fix --allow-dirty --allow-staged --workspace --all-targets";
    let fixed = cargo(workspace, clippy)?;
    let formatted = cargo(workspace, "fmt --all")?;
    let passed = [fixed, formatted].iter().all(|outcome| *outcome == Outcome::Passed);
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn docs(workspace: &Workspace) -> Result<Outcome> {
    // With an example, the dependencies get the features that clippy has checked.
    let arguments = ["doc", "--workspace", "--no-deps", "--lib", "--example", "counter"];
    let mut command = workspace.command("cargo", &arguments);
    Ok(passed_if(status(command.env("RUSTDOCFLAGS", "-D warnings"))?.success()))
}

fn shellcheck(workspace: &Workspace) -> Result<Outcome> {
    if !workspace.answers("shellcheck", &["--version"]) {
        return Ok(missing("shellcheck is not installed: `apt-get install shellcheck`"));
    }
    let list = ["ls-files", "--cached", "--others", "--exclude-standard", "*.sh", ".ci/run"];
    let scripts = workspace.command("git", &list).output()?;
    ensure!(scripts.status.success(), "cannot list the scripts: this is not a git repository");
    let scripts = String::from_utf8(scripts.stdout)?;
    Ok(passed_if(status(workspace.command("shellcheck", &[]).args(scripts.lines()))?.success()))
}

fn ruff(workspace: &Workspace) -> Result<Outcome> {
    if !workspace.answers("ruff", &["--version"]) {
        return Ok(missing("ruff is not installed: `pip install ruff`"));
    }
    let mut command = workspace.command("ruff", &["check", "--no-cache", "."]);
    Ok(passed_if(status(&mut command)?.success()))
}

fn chart(workspace: &Workspace) -> Result<Outcome> {
    if !workspace.answers("helm", &["version"]) {
        return Ok(missing("Helm is not installed: `micromamba install kubernetes-helm`"));
    }
    Ok(passed_if(status(&mut workspace.command("bash", &["scripts/chart.sh"]))?.success()))
}

fn floors(workspace: &Workspace) -> Result<Outcome> {
    Ok(passed_if(status(&mut workspace.command("bash", &["scripts/floors.sh"]))?.success()))
}

/// Checks the format of the second workspace, and runs clippy on some of its programs, in the target
/// folder of this one.
fn check_comparisons(workspace: &Workspace, packages: &str) -> Result<Outcome> {
    let manifest = "--manifest-path=cluster-tests/comparisons/Cargo.toml";
    if cargo(workspace, &format!("fmt --all --check {manifest}"))? == Outcome::Failed {
        return Ok(Outcome::Failed);
    }
    let target = env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let arguments = ["clippy", "--locked", manifest, packages, "--", "-D", "warnings"];
    let mut clippy = workspace.command("cargo", &arguments);
    Ok(passed_if(status(clippy.env("CARGO_TARGET_DIR", target))?.success()))
}

/// Packs the crates that are published.
fn package(workspace: &Workspace, options: &str) -> Result<Outcome> {
    let rigs = "bench cluster-sim fuzz mutation processes protocol-sim replica-test-support \
                scripts virtual-os";
    let excluded = rigs.replace(' ', " --exclude ");
    cargo(workspace, &format!("package --workspace {options} --exclude {excluded}"))
}

/// An old copy of the database would miss the advisories that matter most.
fn advisories(workspace: &Workspace) -> Result<Outcome> {
    if has_cargo_deny(workspace) && cargo(workspace, "deny fetch db")? == Outcome::Failed {
        return Ok(Outcome::Skipped("cannot download the advisory database; check the network"));
    }
    cargo_deny(workspace, "check advisories")
}

fn has_cargo_deny(workspace: &Workspace) -> bool {
    workspace.answers("cargo", &["deny", "--version"])
}

fn cargo_deny(workspace: &Workspace, arguments: &str) -> Result<Outcome> {
    if has_cargo_deny(workspace) {
        return cargo(workspace, &format!("deny {arguments}"));
    }
    Ok(missing("cargo-deny is not installed: `cargo install --locked cargo-deny`"))
}

/// In continuous integration, a missing tool is a failure.
fn missing(remedy: &'static str) -> Outcome {
    if env::var_os("CI").is_some_and(|value| value == "true") {
        println!("{remedy}");
        return Outcome::Failed;
    }
    Outcome::Skipped(remedy)
}

fn cargo(workspace: &Workspace, arguments: &str) -> Result<Outcome> {
    Ok(passed_if(status(workspace.command("cargo", &[]).args(arguments.split(' ')))?.success()))
}

/// Runs some of the tests with a variable that makes them longer.
fn longer_test(workspace: &Workspace, tests: &str, (name, value): (&str, &str)) -> Result<Outcome> {
    let mut test = workspace.command("cargo", &["test", "--workspace"]);
    Ok(passed_if(status(test.args(tests.split(' ')).env(name, value))?.success()))
}

fn passed_if(passed: bool) -> Outcome {
    if passed { Outcome::Passed } else { Outcome::Failed }
}

fn row(name: &str, outcome: &Outcome, took: Duration) -> String {
    let result = match outcome {
        Outcome::Passed => "ok",
        Outcome::Failed => "FAILED",
        Outcome::Skipped(_) => "skipped",
    };
    format!("{name:<18}{result:<13}{:>8.1}\n", took.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_chosen_by_name_and_a_wrong_name_lists_them() {
        assert_eq!(select(STEPS, &[]).unwrap().len(), STEPS.len());
        let chosen = select(STEPS, &["tidy".to_owned(), "fmt".to_owned()]).unwrap();
        assert_eq!(chosen.iter().map(|(name, _)| *name).collect::<Vec<_>>(), ["fmt", "tidy"]);
        let error = select(STEPS, &["chaos".to_owned()]).unwrap_err().to_string();
        assert!(error.starts_with("no step \"chaos\"; there are fmt, clippy"), "{error}");
    }

    #[test]
    fn a_renamed_step_keeps_its_released_name() {
        let chosen = select(LONG_STEPS, &["slips".to_owned()]).unwrap();
        assert_eq!(chosen.iter().map(|(name, _)| *name).collect::<Vec<_>>(), ["misconfigurations"]);
    }

    #[test]
    fn a_skipped_step_is_no_success_and_hides_no_failure() {
        let workspace = Workspace::locate().unwrap();
        let passed: (&str, Step) = ("a", |_| Ok(Outcome::Passed));
        let skipped: (&str, Step) = ("b", |_| Ok(Outcome::Skipped("no tool")));
        let failed: (&str, Step) = ("c", |_| Ok(Outcome::Failed));
        assert_eq!(check(&workspace, &[passed]).unwrap(), ExitCode::SUCCESS);
        assert_eq!(check(&workspace, &[skipped, passed]).unwrap(), ExitCode::from(SKIPPED));
        assert_eq!(check(&workspace, &[failed, skipped]).unwrap(), ExitCode::FAILURE);
    }

    #[test]
    fn the_table_distinguishes_skipped_from_passed() {
        let row = |outcome| row("docs", &outcome, Duration::from_millis(1_250));
        assert_eq!(row(Outcome::Passed), "docs              ok                1.2\n");
        assert_eq!(row(Outcome::Failed), "docs              FAILED            1.2\n");
        assert_eq!(
            row(Outcome::Skipped("no database")),
            "docs              skipped           1.2\n"
        );
    }
}
