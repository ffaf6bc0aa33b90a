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

use super::engine::{Engine, LABEL};
use super::image::{
    BuildFolders, compile_example, copy, copy_installed, copy_with_libraries, path_text,
    write_script,
};
use super::scope::Scope;
use crate::client::Client;
use crate::scenario::{ScenarioReport, ScenarioRun, recipe};
use crate::visitor::{Site, Visitor};
use crate::wait::{IsOver, UNSAVED_TIME, in_background, run_for, wait_for_within};

/// The number of containers in the recipe.
const REPLICAS: usize = 3;

/// Users who sign in at the start, and visit once after each step.
const USERS: usize = 30;

/// Users who visit all the time while the service is scaled.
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

/// The name of a step, the number of containers after it, and its action.
type Step<'a> = (&'a str, usize, &'a dyn Fn() -> Result<()>);

pub(super) fn operate(
    run: &ScenarioRun<'_>,
    engine: &Engine,
    folders: &BuildFolders,
) -> Result<ScenarioReport> {
    let scope = Scope::new(engine);
    let project =
        Project { engine, scope, folder: tempfile::tempdir()?, mode: run.settings.mode.name() };
    run.status.step("building the images");
    let secret = run.program.run(["secret"])?;
    project.create(secret.trim(), folders)?;
    project.compose(&engine.up())?;
    let balancer = project.wait_until_balanced(REPLICAS)?;
    let mut users = Vec::new();
    for number in 0..USERS {
        users.push(Visitor::signed_in(Site::Readme, &format!("user{number}"), balancer)?);
    }
    // After the first step, the volume has more folders than the service has containers.
    let steps: [Step<'_>; 6] = [
        ("scaling to 5 and back", REPLICAS, &|| project.scale_under_load(&[5, REPLICAS])),
        ("a deploy", REPLICAS, &|| project.deploy()),
        ("a deploy that goes from 5 to 3", REPLICAS, &|| project.deploy_fewer()),
        ("a crash of all containers", REPLICAS, &|| project.crash()),
        ("down and up", REPLICAS, &|| project.down_and_up()),
        ("scaling to 2", 2, &|| project.scale_under_load(&[2])),
    ];
    for (name, size, step) in steps {
        run.status.step(name);
        step()
            .and_then(|()| project.check_users(&mut users, size))
            .with_context(|| format!("after {name}:\n{}", project.logs()))?;
    }
    run.status.step("a package with library.toml");
    project.load_configuration(secret.trim())?;
    let mut report = run.new_report();
    report.sessions = USERS as u64;
    report.writes = users.iter().map(|user| user.visits).sum();
    Ok(report)
}

fn browse(balancer: SocketAddr, number: usize, is_over: IsOver<'_>) -> Result<()> {
    let name = format!("visitor{number}");
    let mut user = Visitor::signed_in(Site::Readme, &name, balancer)?.with_keep_alive();
    while !is_over() {
        user.visit(balancer)?;
        std::thread::sleep(THINK_TIME);
    }
    Ok(())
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
        copy_with_libraries(&compile_example(folders, "devices")?, &root, "devices")?;
        // Only the image for the build gets the program.
        let tools = context.path().join("tools");
        write_script(&tools.join("bin/cargo"), CARGO)?;
        fs::create_dir_all(tools.join("etc/ssl/certs"))?;
        fs::write(tools.join("etc/ssl/certs/ca-certificates.crt"), "")?;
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

    /// The example `devices` passes its first argument to `Config::load`.
    fn load_configuration(&self, secret: &str) -> Result<()> {
        let package = self.folder.path();
        copy(&recipe("production/library.toml"), &package.join("library.toml"))?;
        let name = self.scope.name_of("configured");
        let build = format!("--build-arg=BUILD_IMAGE={}", self.image("build"));
        let run = format!("--build-arg=RUN_IMAGE={}", self.image("run"));
        self.engine.docker(&["build", "-q", &build, &run, "-t", &name, path_text(package)?])?;

        let secret = format!("--env=REPLICA__CLUSTER__SECRET={secret}");
        let mut arguments = vec!["run", "-d", "--label", LABEL, "--name", &name, &secret];
        arguments.extend(["--env=REPLICA__CLUSTER__SEEDS=127.0.0.1", "--publish=127.0.0.1::8080"]);
        arguments.extend(["--entrypoint=/devices", &name, "library.toml", "0.0.0.0:8080"]);
        self.engine.docker(&arguments)?;
        self.engine.wait_until_serving(&name).with_context(|| self.engine.logs(&name))?;
        // Only the file names this folder.
        let has_log = "test -s /var/lib/sessions/*/sessions.log";
        self.engine.docker(&["exec", &name, "sh", "-c", has_log]).map(drop)
    }

    /// No request may fail.
    fn scale_under_load(&self, sizes: &[usize]) -> Result<()> {
        let balancer = self.wait_until_balanced(REPLICAS)?;
        let (visitors, scaled) = in_background(
            VISITORS,
            |number, is_over| browse(balancer, number, is_over),
            || sizes.iter().try_for_each(|&size| self.scale(size)),
        );
        scaled?;
        visitors.into_iter().collect()
    }

    fn scale(&self, size: usize) -> Result<()> {
        self.write_replicas(size)?;
        self.compose(&["up", "-d", "--no-recreate"])?;
        self.wait_until_balanced(size).map(drop)
    }

    fn write_replicas(&self, size: usize) -> Result<()> {
        let file = fs::read_to_string(recipe("docker/compose.yaml"))?
            .replace(&format!("replicas: {REPLICAS}"), &format!("replicas: {size}"));
        Ok(fs::write(self.folder.path().join("compose.yaml"), file)?)
    }

    fn deploy_fewer(&self) -> Result<()> {
        self.scale(5)?;
        self.write_replicas(REPLICAS)?;
        self.deploy()
    }

    fn deploy(&self) -> Result<()> {
        let dockerfile = self.folder.path().join("Dockerfile");
        fs::write(&dockerfile, fs::read_to_string(&dockerfile)? + "ENV VERSION=$VERSION+\n")?;
        let old = self.compose(&["ps", "-q", "app"])?;
        self.compose(&[&self.engine.up()[..], &["--build"]].concat())?;
        let new = self.compose(&["ps", "-q", "app"])?;
        ensure!(!new.lines().any(|id| old.contains(id)), "an old container still runs");
        Ok(())
    }

    fn crash(&self) -> Result<()> {
        run_for(UNSAVED_TIME);
        let containers = self.compose(&["ps", "-q", "app"])?;
        self.engine.kill_and_start(&containers.lines().collect::<Vec<_>>())
    }

    fn down_and_up(&self) -> Result<()> {
        self.compose(&["down"])?;
        self.compose(&self.engine.up()).map(drop)
    }

    fn check_users(&self, users: &mut [Visitor], size: usize) -> Result<()> {
        let balancer = self.wait_until_balanced(size)?;
        for user in users {
            user.visit(balancer)?;
        }
        Ok(())
    }

    /// Waits until the latest requests went to exactly this many containers, which report no risk.
    /// Returns the address of the balancer.
    fn wait_until_balanced(&self, size: usize) -> Result<SocketAddr> {
        let container = self.compose(&["ps", "-q", "balancer"])?;
        let balancer = self.engine.published(container.trim())?;
        let requests = 4 * size;
        let poll = || {
            for _ in 0..requests {
                if Client::new().get_ok(balancer, "/health").ok()?.body.trim() != "ok" {
                    return None;
                }
            }
            let tail = format!("--tail={requests}");
            let log = self.engine.docker(&["logs", &tail, container.trim()]).ok()?;
            let servers = log.split(' ').filter(|word| word.starts_with("nodes/app"));
            (servers.collect::<BTreeSet<_>>().len() == size).then_some(balancer)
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
