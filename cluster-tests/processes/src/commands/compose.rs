//! Starts nodes as containers, or runs scenarios on them.
//!
//! `cargo x compose test --full`

use std::process::ExitCode;
use std::thread::JoinHandle;

use anyhow::Result;
use clap::{Args, Parser, Subcommand, ValueEnum as _};
use processes::cluster::{Nodes as _, node_name};
use processes::compose::{
    BuildFolders, ContainerScenario, Containers, Engine, InstallOptions, build_image,
    project_prefix,
};
use processes::node_program::NodeProgram;
use processes::scenario::{Mode, Options, ScenarioRun, Settings, StatusLine, print_table};
use tokio::signal::unix::{SignalKind, signal};

/// Compose project for containers that outlive this program.
const PROJECT: &str = "replica";

/// Exit status after SIGINT, as in shells.
const INTERRUPTED: i32 = 130;

/// Runs nodes as containers with cluster-tests/compose.yaml. Needs a container engine and Compose,
/// and no registry: the image is built from this source.
#[derive(Parser)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Start nodes and a balancer, and print their addresses
    Up(UpArgs),
    /// Run scenarios on containers. The exit status is 1 if anything is lost or stale, or a request
    /// fails that must not fail
    Test(TestArgs),
    /// Remove everything that `up` and `test` created, including volumes
    Down,
}

#[derive(Args)]
struct UpArgs {
    /// The replication mode
    #[arg(long, default_value = "all-to-all")]
    mode: Mode,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: u8,
}

#[derive(Args)]
struct TestArgs {
    /// Run all scenarios, not only `login`, `scale` and `down-up`
    #[arg(long, conflicts_with = "scenarios")]
    full: bool,
    /// Run only this scenario; can be given more than once
    #[arg(long = "scenario", value_name = "NAME")]
    scenarios: Vec<ContainerScenario>,
    /// Run only in this mode
    #[arg(long)]
    mode: Option<Mode>,
    #[command(flatten)]
    install: InstallOptions,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let engine = Engine::find()?;
    let folders = BuildFolders::find()?;
    match &arguments.command {
        Task::Up(args) => up(&engine, &folders, args),
        Task::Test(args) => test(&engine, &folders, args),
        Task::Down => {
            let removed = engine.remove("")?;
            if folders.all_output().exists() {
                std::fs::remove_dir_all(folders.all_output())?;
            }
            println!("{removed} containers, networks and volumes removed");
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn up(engine: &Engine, folders: &BuildFolders, args: &UpArgs) -> Result<ExitCode> {
    let (program, status) = (NodeProgram::this()?, StatusLine::default());
    status.during("building the image", || build_image(engine, folders))?;
    let mut containers = Containers::new(engine, folders, &program, args.mode, Some(PROJECT))?;
    status.during("starting the containers", || {
        containers.create(usize::from(args.nodes), &["balancer"])
    })?;
    println!("balancer  http://{}", containers.published("balancer")?);
    for node in containers.running() {
        println!("{:<10}http://{}", node_name(node), containers.http(node));
    }
    println!("`cargo x compose down` removes everything");
    Ok(ExitCode::SUCCESS)
}

fn test(engine: &Engine, folders: &BuildFolders, args: &TestArgs) -> Result<ExitCode> {
    let removal = remove_when_interrupted(engine, folders)?;
    let status = run_scenarios(engine, folders, args);
    if engine.is_interrupted() {
        // The other thread ends the process after the removal.
        let _ = removal.join();
    }
    status
}

fn run_scenarios(engine: &Engine, folders: &BuildFolders, args: &TestArgs) -> Result<ExitCode> {
    let (program, status) = (&NodeProgram::this()?, &StatusLine::default());
    let scenarios = match args.scenarios.as_slice() {
        [] if args.full => ContainerScenario::value_variants(),
        [] => &[ContainerScenario::Login, ContainerScenario::Scale, ContainerScenario::DownUp],
        chosen => chosen,
    };
    if scenarios.iter().any(|scenario| scenario.needs_test_image()) {
        status.during("building the image", || build_image(engine, folders))?;
    }
    let mut reports = Vec::new();
    for scenario in scenarios {
        let modes = match args.mode {
            Some(only) => vec![only],
            None if scenario.depends_on_mode() => vec![Mode::AllToAll, Mode::PrimaryBackup],
            None => vec![Mode::AllToAll],
        };
        for mode in modes {
            let settings = &Settings::new(mode, &Options::default());
            let run = ScenarioRun { name: scenario.name(), program, settings, status };
            reports.push(run.report(|run| scenario.run(run, engine, folders, &args.install)));
        }
    }
    println!("{}", engine.versions);
    Ok(print_table(&reports))
}

/// Removes all containers of this process after SIGINT or SIGTERM. They would continue without it.
fn remove_when_interrupted(engine: &Engine, folders: &BuildFolders) -> Result<JoinHandle<()>> {
    let (engine, output) = (engine.clone(), folders.all_output());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut interrupt, mut terminate) = {
        let _context = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    Ok(std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
        });
        let prefix = project_prefix();
        let removed = engine.interrupt(&prefix);
        for folder in std::fs::read_dir(output).into_iter().flatten().flatten() {
            if folder.file_name().to_string_lossy().starts_with(&prefix) {
                // `down` removes the rest.
                let _ = std::fs::remove_dir_all(folder.path());
            }
        }
        match removed {
            Ok(removed) => eprintln!("{removed} containers, networks and volumes removed"),
            Err(error) => eprintln!("{error:#}\n`cargo x compose down` removes the rest"),
        }
        std::process::exit(INTERRUPTED);
    }))
}
