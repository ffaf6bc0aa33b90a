//! Runs `configs/docker` as a user does, with the program of the README.
//!
//! No image can be pulled, so the base images are made from the programs of this machine. Their
//! `cargo` only copies the program that the tests have built.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use super::engine::Engine;
use super::image::{
    BuildFolders, compile_example, copy, copy_installed, copy_with_libraries, path_text,
    write_script,
};
use super::scope::Scope;
use crate::client::Client;
use crate::scenario::{ScenarioReport, ScenarioRun, recipe};
use crate::wait::{IsOver, in_background, wait_for_within};

const SIZES: [usize; 3] = [3, 5, 2];

const VISITORS: usize = 4;

const THINK_TIME: Duration = Duration::from_millis(20);

const TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

const CARGO: &str = r#"#!/bin/sh
test "$*" = "build --release --locked" -a -f Cargo.toml -a ! -f .env &&
    mkdir -p target/release && cp /my-service target/release/
"#;

/// Lets `cargo x compose down` find everything.
const OVERRIDE: &str = r#"
services:
  app:
    labels: {replica.compose: "yes"}
    environment: [REPLICA__REPLICATION__MODE]
  balancer:
    labels: {replica.compose: "yes"}
networks:
  default:
    labels: {replica.compose: "yes"}
"#;

/// A user's package with the files of the recipe.
struct Project<'e> {
    engine: &'e Engine,
    scope: Scope<'e>,
    folder: TempDir,
    mode: &'static str,
}

pub(super) fn scale_under_load(
    run: &ScenarioRun<'_>,
    engine: &Engine,
    folders: &BuildFolders,
) -> Result<ScenarioReport> {
    let scope = Scope::new(engine);
    let project =
        Project { engine, scope, folder: tempfile::tempdir()?, mode: run.settings.mode.name() };
    run.status.step("building the images");
    project.create(run.program.run(["secret"])?.trim(), folders)?;
    project.scale(SIZES[0])?;
    let balancer = engine.published(project.compose(&["ps", "-q", "balancer"])?.trim())?;
    project.wait_until_balanced(balancer, SIZES[0])?;
    let (visits, scaled) = in_background(
        VISITORS,
        |number, is_over| visit(balancer, &format!("u{number}"), is_over),
        || {
            SIZES[1..].iter().try_for_each(|&size| {
                run.status.step(&format!("scaling to {size}"));
                project.scale(size)?;
                project.wait_until_balanced(balancer, size)
            })
        },
    );
    scaled?;
    let mut report = run.new_report();
    report.sessions = VISITORS as u64;
    report.writes = visits.into_iter().sum::<Result<u64>>().with_context(|| project.logs())?;
    Ok(report)
}

/// Signs in, and checks that every visit is counted once. Returns their number.
fn visit(balancer: SocketAddr, user: &str, is_over: IsOver<'_>) -> Result<u64> {
    let mut client = Client::new();
    let response = client.post(balancer, "/login", user)?;
    ensure!(response.status == 200, "{response:?}");
    let mut visits = 0;
    while !is_over() {
        visits += 1;
        let page = client.get_ok(balancer, "/")?.body;
        ensure!(page.starts_with(&format!("Hello, {user}. Visit {visits},")), "{visits}: {page}");
        std::thread::sleep(THINK_TIME);
    }
    Ok(visits)
}

impl Project<'_> {
    fn create(&self, secret: &str, folders: &BuildFolders) -> Result<()> {
        let package = self.folder.path();
        for file in fs::read_dir(recipe("docker"))? {
            let file = file?;
            copy(&file.path(), &package.join(file.file_name()))?;
        }
        fs::write(package.join("Cargo.toml"), "")?;
        fs::write(package.join(".env"), format!("REPLICA_SECRET={secret}\n"))?;
        fs::write(package.join("override.yaml"), OVERRIDE)?;

        let context = tempfile::tempdir()?;
        let root = context.path().join("root");
        let service = compile_example(folders, "counter")?;
        copy_installed(&["sh", "cp", "mkdir", "haproxy"], &root)?;
        copy_with_libraries(&service, &root, "my-service")?;
        // Only the image for the build gets the program.
        let tools = context.path().join("tools");
        write_script(&tools.join("bin/cargo"), CARGO)?;
        fs::rename(root.join("my-service"), tools.join("my-service"))?;
        let stages = "FROM scratch AS run\nLABEL replica.compose=yes\nCOPY root /\n\
                      FROM run AS build\nCOPY tools /\n";
        fs::write(context.path().join("Dockerfile"), stages)?;
        for stage in ["run", "build"] {
            let (image, context) = (self.image(stage), path_text(context.path())?);
            self.engine.docker(&["build", "-q", "--target", stage, "-t", &image, context])?;
        }
        Ok(())
    }

    fn image(&self, stage: &str) -> String {
        self.scope.name_of(&format!("base:{stage}"))
    }

    fn scale(&self, size: usize) -> Result<()> {
        self.compose(&["up", "-d", "--scale", &format!("app={size}")]).map(drop)
    }

    /// Waits until the latest requests went to exactly this many containers, and succeeded.
    fn wait_until_balanced(&self, balancer: SocketAddr, size: usize) -> Result<()> {
        let container = self.compose(&["ps", "-q", "balancer"])?;
        let requests = 4 * size;
        let poll = || {
            (0..requests)
                .try_for_each(|_| Client::new().get_ok(balancer, "/health").map(drop))
                .ok()?;
            let tail = format!("--tail={requests}");
            let log = self.engine.docker(&["logs", &tail, container.trim()]).ok()?;
            let servers = log.split(' ').filter(|word| word.starts_with("nodes/app"));
            (servers.collect::<BTreeSet<_>>().len() == size).then_some(())
        };
        wait_for_within(&format!("{size} containers serve"), TIMEOUT, POLL_INTERVAL, poll)
            .with_context(|| self.logs())
    }

    fn compose(&self, args: &[&str]) -> Result<String> {
        let [file, labels] =
            ["compose.yaml", "override.yaml"].map(|it| self.folder.path().join(it));
        let project = ["-p", self.scope.name(), "-f", path_text(&file)?, "-f", path_text(&labels)?];
        let variables = [
            ("BUILD_IMAGE", self.image("build")),
            ("RUN_IMAGE", self.image("run")),
            ("BALANCER_IMAGE", self.image("run")),
            ("LISTEN", "127.0.0.1:".to_owned()),
            ("REPLICA__REPLICATION__MODE", self.mode.to_owned()),
        ];
        self.engine.compose(&[&project, args].concat(), &variables)
    }

    fn logs(&self) -> String {
        self.compose(&["logs", "--no-color", "--tail", "40"]).unwrap_or_default()
    }
}
