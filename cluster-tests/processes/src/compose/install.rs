//! Installs the files of `cargo x dist` outside of the checkout, as docs/operate/install.md says, and uses a
//! session on each installation.

use std::env::consts::ARCH;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::Value;
use test_support::program::ready_field;

use super::engine::{Engine, LABEL};
use super::image::{BuildFolders, PROFILE, path_text};
use super::scope::Scope;
use crate::client::Client;
use crate::node_program::NodeProgram;
use crate::process::{self, Process};
use crate::resp::{Reply, RespClient};
use crate::scenario::{ScenarioReport, ScenarioRun};

const ARCHIVE: &str = ".tar.gz";
const IMAGE: &str = ".image.tar.gz";
const WHEEL: &str = ".whl";

const PATH_IN_IMAGE: &str = "/usr/local/bin/replica-node";

#[derive(Debug, Args)]
pub struct InstallOptions {
    /// For `install`: test the files that `cargo x dist` has written to this folder, instead of
    /// building them without optimisation
    #[arg(long, value_name = "DIR")]
    artifacts: Option<PathBuf>,
    /// For `install`: also run the static program in this image; can be given more than once
    #[arg(long = "system", value_name = "IMAGE")]
    systems: Vec<String>,
}

pub(super) fn install(
    run: &ScenarioRun<'_>,
    engine: &Engine,
    folders: &BuildFolders,
    options: &InstallOptions,
) -> Result<ScenarioReport> {
    let scope = Scope::new(engine);
    let home = tempfile::tempdir()?;
    let home = home.path();
    let downloads = options.artifacts.clone().unwrap_or_else(|| home.join("downloads"));
    if options.artifacts.is_none() {
        run.status.step("building the files");
        let image = scope.name_of("node");
        let mut dist = folders.script("scripts/dist.sh");
        process::run_build(
            dist.args(["--profile", PROFILE, "--image", &image, "--out"]).arg(&downloads),
        )?;
        // Only the file may bring it back.
        engine.docker(&["image", "rm", &image])?;
    }
    let files = verified_files(&downloads)?;
    let file = |end| {
        let found = files.iter().find(|file| kind(file) == Some(end) && file.contains(ARCH));
        let found = found.with_context(|| format!("no {end} for {ARCH} in {files:?}"));
        found.map(|file| downloads.join(file))
    };

    run.status.step("the archive");
    let program = unpack(&file(ARCHIVE)?, home)?;
    use_program(&program, home).context("the program of the archive")?;

    run.status.step("the wheel");
    use_program(&pip_install(&file(WHEEL)?, home)?, home).context("the program of the wheel")?;

    run.status.step("the image");
    check_only_program(&file(IMAGE)?, home)?;
    let loaded = engine.docker(&["load", "-q", "-i", path_text(&file(IMAGE)?)?])?;
    let image = loaded.trim().strip_prefix("Loaded image: ").context("the image has no name")?;
    use_containers(run, engine, &[image]).context("the image")?;
    drop(scope);

    let mount = format!("{}:{PATH_IN_IMAGE}:ro", path_text(&program)?);
    for system in &options.systems {
        run.status.step(system);
        let arguments = ["-v", &mount, "--entrypoint", PATH_IN_IMAGE, system, "run"];
        use_containers(run, engine, &arguments).with_context(|| format!("in {system}"))?;
    }
    let mut report = run.new_report();
    report.sessions = (files.len() + options.systems.len()) as u64;
    Ok(report)
}

/// The names in `SHA256SUMS`. Fails if a checksum is wrong.
fn verified_files(folder: &Path) -> Result<Vec<String>> {
    let mut check = Command::new("sha256sum");
    check.args(["--check", "--strict", "SHA256SUMS"]).current_dir(folder).env("LC_ALL", "C");
    let lines = process::run(&mut check)?;
    Ok(lines.lines().map(|line| line.trim_end_matches(": OK").to_owned()).collect())
}

fn kind(file: &str) -> Option<&'static str> {
    [IMAGE, ARCHIVE, WHEEL].into_iter().find(|end| file.ends_with(end))
}

/// Returns the path of the program.
fn unpack(archive: &Path, home: &Path) -> Result<PathBuf> {
    let folder = home.join("archive");
    fs::create_dir(&folder)?;
    let mut tar = Command::new("tar");
    process::run(tar.args(["--strip-components=1", "-xf"]).arg(archive).arg("-C").arg(&folder))?;
    let licences = fs::read_to_string(folder.join("LICENSE-THIRD-PARTY"))?;
    ensure!(licences.contains("quinn v"), "the licences of the dependencies are missing");
    Ok(folder.join("replica-node"))
}

/// Returns the path of the program.
fn pip_install(wheel: &Path, home: &Path) -> Result<PathBuf> {
    let environment = home.join("venv");
    process::run(Command::new("python3").args(["-m", "venv"]).arg(&environment))
        .context("cannot create an environment. On Debian: apt-get install python3-venv")?;
    let mut pip = Command::new(environment.join("bin/pip"));
    process::run(pip.args(["install", "--no-index"]).arg(wheel))?;
    Ok(environment.join("bin/replica-node"))
}

fn check_only_program(image: &Path, home: &Path) -> Result<()> {
    let folder = home.join("image");
    fs::create_dir(&folder)?;
    process::run(Command::new("tar").arg("-xf").arg(image).arg("-C").arg(&folder))?;
    let manifest: Value = serde_json::from_slice(&fs::read(folder.join("manifest.json"))?)?;
    let layers = manifest[0]["Layers"].as_array().context("the image has no layers")?;
    let mut files = Vec::new();
    for layer in layers.iter().filter_map(Value::as_str) {
        let paths = process::run(Command::new("tar").arg("-tf").arg(folder.join(layer)))?;
        let paths = paths.lines().filter(|path| !path.ends_with('/'));
        files.extend(paths.map(|path| format!("/{path}")));
    }
    ensure!(files == [PATH_IN_IMAGE], "the image has these files: {files:?}");
    Ok(())
}

/// Runs one node, and uses a session over HTTP and a key over the Redis port.
fn use_program(path: &Path, home: &Path) -> Result<()> {
    let program = NodeProgram::at(path);
    let version = program.run(["--version"])?;
    let expected = format!("replica-node {} ", env!("CARGO_PKG_VERSION"));
    ensure!(version.starts_with(&expected), "the version is {version}");

    let mut command = program.command(["run"]);
    command.current_dir(home).env("REPLICA__APP__CONTRACT", "true");
    for address in ["REPLICA__APP__HTTP", "REPLICA__RESP__LISTEN", "REPLICA__NODE__LISTEN"] {
        command.env(address, "127.0.0.1:0");
    }
    let node = Process::start(&mut command)?;
    let ready = node.wait_for_line("ready ")?;
    let http = ready_field(&ready, "http")?.parse()?;
    use_session(http, http)?;
    let mut redis = RespClient::connect(ready_field(&ready, "resp")?.parse()?)?;
    let replies = [redis.run("SET session:1 ada EX 60")?, redis.run("GET session:1")?];
    ensure!(replies == [Reply::ok(), Reply::bulk("ada")], "the Redis port replied {replies:?}");
    Ok(())
}

/// Runs two nodes that find each other by DNS, and uses a session on both. `image` is the end of the
/// arguments of `docker run`.
fn use_containers(run: &ScenarioRun<'_>, engine: &Engine, image: &[&str]) -> Result<()> {
    let scope = Scope::new(engine);
    engine.docker(&["network", "create", "--label", LABEL, scope.name()])?;
    let nodes = ["n1", "n2"].map(|node| scope.name_of(node));
    let variables = [
        format!("REPLICA__CLUSTER__SECRET={}", run.program.run(["secret"])?.trim()),
        format!("REPLICA__CLUSTER__SEEDS={}", nodes.join(",")),
        format!("REPLICA__REPLICATION__MODE={}", run.settings.mode.name()),
        "REPLICA__CLUSTER__EXPECT=2".to_owned(),
        "REPLICA__PERSISTENCE__ENABLED=false".to_owned(),
        "REPLICA__APP__HTTP=0.0.0.0:8080".to_owned(),
        "REPLICA__APP__CONTRACT=true".to_owned(),
    ];
    for node in &nodes {
        let mut arguments = vec!["run", "-d", "--read-only", "--label", LABEL, "--name", node];
        arguments.extend(["--network", scope.name(), "-p", "127.0.0.1::8080"]);
        arguments.extend(variables.iter().flat_map(|variable| ["-e", variable]));
        engine.docker(&[&arguments, image].concat())?;
    }
    let serving = |node: &str| engine.wait_until_serving(node).with_context(|| engine.logs(node));
    use_session(serving(&nodes[0])?, serving(&nodes[1])?)
}

fn use_session(login: SocketAddr, later: SocketAddr) -> Result<()> {
    let stranger = Client::new().get(later, "/count")?;
    ensure!(stranger.status != 200, "a request without a session got {stranger:?}");
    Client::logged_in(login, "ada")?.get_ok(later, "/count").map(drop)
}
