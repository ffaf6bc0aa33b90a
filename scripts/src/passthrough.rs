//! Commands that only start another program of the workspace with the given arguments, and return
//! its status. Those programs have their own help.

use std::ffi::OsString;
use std::process::{Command, ExitCode};

use anyhow::{Result, bail, ensure};

use crate::mutants::MutatedCopy;
use crate::workspace::{Workspace, exit_code, status, target_folder};

/// The arguments of cargo that give both simulators one optimised build, of the [`MutatedCopy`].
pub(crate) const SIMULATORS: &str = "--profile simulate -p protocol-sim -p cluster-sim";

/// Name of the command, its help, and the program that it starts.
type Passthrough = (&'static str, &'static str, Program);

enum Program {
    /// The program of this name in `protocol-sim` or `cluster-sim`.
    Simulator,
    /// The program of `bench`.
    Bench,
    /// The command of this name in `cluster-tests/processes`.
    Processes,
    Script(&'static str),
}

const TABLE: [Passthrough; 17] = [
    (
        "cluster-sim",
        "Whole replicas in simulated time: [SCENARIO] [--mode M] --seeds N | --seed S [--trace] | costs",
        Program::Simulator,
    ),
    (
        "protocol-sim",
        "The pure protocol under random faults: [--mode M] --seeds N | --seed S [--trace] | --coverage",
        Program::Simulator,
    ),
    (
        "mutants",
        "Disables protocol rules one by one; the simulator must detect each",
        Program::Simulator,
    ),
    ("explore", "Every order of events: [--nodes N] [--depth D] [--only PLAN]", Program::Simulator),
    (
        "bench",
        "Speed and memory: gate | record | micro | growth | memory | service | routes | persistence \
         | resp",
        Program::Bench,
    ),
    ("browser", "Tests the demo in the system's browser", Program::Processes),
    (
        "cluster",
        "Faults on real processes: [--scenario NAME] [--mode M] [--quick]",
        Program::Processes,
    ),
    (
        "chaos",
        "Random faults on five nodes, with a report: [--minutes N] [--mode M] [--seed S]",
        Program::Processes,
    ),
    (
        "compose",
        "The same with containers: up [--mode M] | test [--full] [--scenario NAME] | down",
        Program::Processes,
    ),
    (
        "compat",
        "Checks against the latest release: [programs] [interfaces] [files] [recorded] [clusters]",
        Program::Processes,
    ),
    (
        "races",
        "Compares session stores under race conditions; needs redis-server",
        Program::Script("scripts/races.sh"),
    ),
    (
        "recipes",
        "Runs the files of configs/: [nginx] [haproxy] [production] [docker] [sidecar] [install] \
         [kubernetes] [helm] [systemd] [prometheus] [dashboard] [tomcat]",
        Program::Script("scripts/recipes.sh"),
    ),
    (
        "applications",
        "Flask, Django, PHP, Rails and others on the Redis port: [--application NAME] [--mode M]",
        Program::Script("scripts/applications.sh"),
    ),
    (
        "systems",
        "Type-checks the workspace for Linux, macOS and Windows, with the oldest supported Rust",
        Program::Script("scripts/systems.sh"),
    ),
    (
        "platforms",
        "Checks the release for other platforms: [line-ends] [wheels] [arm64]",
        Program::Script("scripts/platforms.sh"),
    ),
    (
        "dist",
        "Builds the static program, its image and its wheel: [--processor NAME] [--out DIR]",
        Program::Script("scripts/dist.sh"),
    ),
    (
        "embed",
        "Runs the code of the README and the guides: [--long | --accounts | --frameworks [SITE]…]",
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
    let Some((name, _, program)) = TABLE.iter().find(|(known, ..)| name == *known) else {
        bail!("no command `{}`; `cargo x --help` lists them", name.to_string_lossy());
    };
    let mut command = match program {
        Program::Simulator => workspace.command(&build_simulator(workspace, name)?, &[]),
        Program::Bench => {
            workspace.command("cargo", &["run", "--release", "-q", "-p", "bench", "--"])
        }
        Program::Script(path) => workspace.command("bash", &[path]),
        Program::Processes => {
            // With an example among the targets, cargo selects the same features as for
            // `cargo test --workspace`, so nothing is compiled twice.
            let targets = "--workspace --bin processes --example counter";
            build(workspace.command("cargo", &["build"]).args(targets.split(' ')))?;
            let mut command = workspace.command(&built("debug/processes")?, &[name]);
            // As `cargo run` sets it.
            command.env("CARGO_MANIFEST_DIR", workspace.root().join("cluster-tests/processes"));
            command
        }
    };
    Ok(exit_code(status(command.args(arguments))?))
}

/// Builds a program of `protocol-sim` or `cluster-sim`, and returns its path.
pub(crate) fn build_simulator(workspace: &Workspace, name: &str) -> Result<String> {
    let copy = MutatedCopy::of(workspace)?;
    build(&mut copy.cargo("build", &format!("{SIMULATORS} --bin {name}")))?;
    built(&format!("simulate/{name}"))
}

fn build(cargo: &mut Command) -> Result<()> {
    ensure!(status(cargo)?.success(), "`cargo build` has failed");
    Ok(())
}

/// The full path of a file in the target folder.
fn built(file: &str) -> Result<String> {
    Ok(target_folder()?.join(file).display().to_string())
}
