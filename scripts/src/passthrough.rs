//! Commands that only start another program of the workspace with the given arguments, and return
//! its status. Those programs have their own help.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};

use crate::workspace::{Workspace, exit_code, status};

/// Name of the command, its help, and the program that it starts.
type Passthrough = (&'static str, &'static str, Program);

enum Program {
    /// A program of `sim` with a feature, which may be empty.
    Sim(&'static str, &'static str),
    /// The program of `cluster-sim`.
    ClusterSim,
    /// The program of `bench`.
    Bench,
    /// The command of this name in `cluster-tests/processes`.
    ClusterTests,
    Script(&'static str),
}

const TABLE: [Passthrough; 16] = [
    (
        "simulate",
        "Whole replicas in simulated time: [SCENARIO] [--mode M] --seeds N | --seed S [--trace]",
        Program::ClusterSim,
    ),
    (
        "sim",
        "Simulator: [--mode M] --seeds N | --seed S [--trace] | --coverage",
        Program::Sim("sim", ""),
    ),
    (
        "mutants",
        "Disables protocol rules one by one; the simulator must detect each",
        Program::Sim("mutants", "mutants"),
    ),
    (
        "explore",
        "Every order of events: [--nodes N] [--depth D] [--only PLAN]",
        Program::Sim("explore", ""),
    ),
    (
        "bench",
        "Speed and memory: gate | record | micro | memory | service | cluster | scale | growth | resp",
        Program::Bench,
    ),
    ("browser", "Tests the demo in the system's browser", Program::ClusterTests),
    (
        "cluster",
        "Faults on real processes: [--scenario NAME] [--mode M] [--quick]",
        Program::ClusterTests,
    ),
    (
        "chaos",
        "Random faults on five nodes, with a report: [--minutes N] [--mode M] [--seed S]",
        Program::ClusterTests,
    ),
    (
        "compose",
        "The same with containers: up [--mode M] | test [--full] [--scenario NAME] | down",
        Program::ClusterTests,
    ),
    (
        "compat",
        "Checks against the releases: [programs] [interfaces] [files] [clusters] [--earlier]",
        Program::ClusterTests,
    ),
    (
        "races",
        "Compares session stores under race conditions; needs redis-server",
        Program::Script("scripts/races.sh"),
    ),
    (
        "recipes",
        "Runs the files of configs/: [nginx] [haproxy] [docker] [sidecar] [install] [kubernetes] \
         [systemd] [prometheus]",
        Program::Script("scripts/recipes.sh"),
    ),
    (
        "applications",
        "Flask, Django, PHP, Rails and others on the Redis port: [--application NAME] [--mode M]",
        Program::Script("scripts/applications.sh"),
    ),
    (
        "systems",
        "Type-checks the published crates for macOS and Windows",
        Program::Script("scripts/systems.sh"),
    ),
    (
        "dist",
        "Builds the static program, its image and its wheel: [--profile NAME] [--out DIR]",
        Program::Script("scripts/dist.sh"),
    ),
    (
        "embed",
        "Runs the commands and programs of the README and the guide: [--long]",
        Program::Script("scripts/embed.sh"),
    ),
];

/// The part of the help that clap does not generate.
pub(crate) fn help() -> String {
    let lines = TABLE.iter().map(|(name, about, _)| format!("  {name:<14}{about}"));
    format!("Programs of the workspace (add --help):\n{}", lines.collect::<Vec<_>>().join("\n"))
}

/// Runs the program named by `words[0]` with the remaining arguments.
pub(crate) fn run(workspace: &Workspace, words: &[OsString]) -> Result<ExitCode> {
    let Some((name, arguments)) = words.split_first() else {
        bail!("no command given");
    };
    let Some((_, _, program)) = TABLE.iter().find(|(known, ..)| name == known) else {
        bail!("no command `{}`; `cargo x --help` lists them", name.to_string_lossy());
    };
    let mut command = match program {
        Program::Sim(program, feature) => {
            let run =
                ["run", "--release", "-q", "-p", "replica-sim", "--features", feature, "--bin"];
            workspace.command("cargo", &[&run[..], &[program, "--"]].concat())
        }
        Program::ClusterSim => {
            let run = ["run", "--profile", "simulate", "-q", "-p", "cluster-sim", "--"];
            workspace.command("cargo", &run)
        }
        Program::Bench => {
            workspace.command("cargo", &["run", "--release", "-q", "-p", "bench", "--"])
        }
        Program::Script(path) => workspace.command("bash", &[path]),
        Program::ClusterTests => {
            let mut command = workspace.command(&build(workspace, "cluster-tests")?, &[]);
            command.arg(name);
            // As `cargo run` sets it.
            command.env("CARGO_MANIFEST_DIR", workspace.root().join("cluster-tests/processes"));
            command
        }
    };
    Ok(exit_code(status(command.args(arguments))?))
}

/// Builds a program of the workspace in the profile of the tests, and returns its path. With an
/// example among the targets, cargo selects the same features as for `cargo test --workspace`, so
/// nothing is compiled twice.
fn build(workspace: &Workspace, program: &str) -> Result<String> {
    let targets = ["build", "--workspace", "--bin", program, "--example", "counter"];
    let built = status(&mut workspace.command("cargo", &targets))?;
    ensure!(built.success(), "cannot build {program}");
    let this = std::env::current_exe().context("cannot find the folder of the built programs")?;
    Ok(this.with_file_name(program).display().to_string())
}
