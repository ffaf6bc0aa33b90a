//! Runs a recipe of `configs/sidecar` as a user does, and restarts and replaces its containers.
//!
//! The application is the web server of BusyBox, which passes each request to its session store with
//! `redis-cli`. Requests come from a container in the place of the balancer.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::engine::Engine;
use super::image::{BuildFolders, copy, copy_installed, path_text, write_script};
use super::node_dockerfile;
use super::scope::Scope;
use crate::scenario::{ScenarioReport, ScenarioRun, recipe};
use crate::wait::{UNSAVED_TIME, run_for, wait_for_within};

const TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const INSTANCES: [&str; 6] = ["node1", "node2", "node3", "app1", "app2", "app3"];

/// The user and the group of the application. The node has another user.
const APP_USER: u32 = 33;

/// The query is a command, with `+` between its words.
const PAGE: &str = r#"#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
IFS=+
exec redis-cli $STORE $QUERY_STRING 2>&1
"#;

/// What the comment of a recipe tells its user.
pub(super) struct Recipe {
    file: &'static str,
    /// Arguments of `redis-cli`, with `+` between them.
    store: &'static str,
    /// The hosts at which the balancer finds the applications.
    applications: [&'static str; 3],
    /// The same for `/health`.
    nodes: [&'static str; 3],
    /// Services besides applications and nodes.
    pods: &'static [&'static str],
}

pub(super) const SOCKET: Recipe = Recipe {
    file: "sidecar/socket.yaml",
    store: "-s+/run/replica/resp.sock",
    applications: ["app1", "app2", "app3"],
    nodes: ["node1", "node2", "node3"],
    pods: &[],
};

pub(super) const TCP: Recipe = Recipe {
    file: "sidecar/tcp.yaml",
    store: "-h+127.0.0.1+-p+6379",
    applications: ["pod1", "pod2", "pod3"],
    nodes: ["pod1", "pod2", "pod3"],
    pods: &["pod1", "pod2", "pod3"],
};

/// A user's folder with the recipe, and its containers.
struct Project<'p> {
    engine: &'p Engine,
    scope: Scope<'p>,
    recipe: &'p Recipe,
    folder: TempDir,
}

pub(super) fn restart(
    run: &ScenarioRun<'_>,
    engine: &Engine,
    folders: &BuildFolders,
    recipe: &Recipe,
) -> Result<ScenarioReport> {
    let project =
        Project { engine, scope: Scope::new(engine), recipe, folder: tempfile::tempdir()? };
    run.status.step("building the images");
    project.create(run, folders)?;
    run.status.step("starting the containers");
    project.compose(&engine.up())?;
    let steps: [(&str, &dyn Fn() -> Result<()>); 8] = [
        ("the start", &|| Ok(())),
        ("a restart of an application", &|| project.kill_and_start("app1")),
        ("a restart of a node", &|| project.kill_and_start("node1")),
        ("the exit of an application", &|| project.end("app2", &["busybox", "kill", "1"])),
        ("the exit of a node", &|| project.end("node2", &["replica-node", "drain"])),
        ("a deploy", &|| project.deploy()),
        ("a crash of all applications and nodes", &|| project.crash()),
        ("down and up", &|| project.down_and_up()),
    ];
    let mut sessions = Vec::new();
    for (name, step) in steps {
        run.status.step(name);
        step()
            .and_then(|()| project.check_sessions(&mut sessions))
            .with_context(|| format!("after {name}:\n{}", project.logs()))?;
    }
    let mut report = run.new_report();
    report.sessions = sessions.len() as u64;
    report.writes = report.sessions;
    Ok(report)
}

impl Project<'_> {
    fn create(&self, run: &ScenarioRun<'_>, folders: &BuildFolders) -> Result<()> {
        let node = node_dockerfile::build(self.engine, &self.scope, folders)?;
        let context = tempfile::tempdir()?;
        let root = context.path().join("root");
        copy_installed(&["busybox", "redis-cli", "sh", "sleep"], &root)?;
        write_script(&root.join("www/cgi-bin/store"), PAGE)?;
        let lines = format!(
            "USER {APP_USER}:{APP_USER}\nENV STORE={}\n\
             CMD [\"busybox\", \"httpd\", \"-f\", \"-p\", \"8080\", \"-h\", \"/www\"]",
            self.recipe.store
        );
        let app = self.scope.build_image("app", context.path(), &lines)?;

        let pod = self.scope.name_of("pod");
        self.engine.docker(&["tag", &app, &pod])?;

        let secret = run.program.run(["secret"])?;
        let variables = format!(
            "REPLICA_SECRET={}\nNODE_IMAGE={node}\nAPP_IMAGE={app}\nAPP_GROUP={APP_USER}\n\
             POD_IMAGE={pod}\n",
            secret.trim()
        );
        let folder = self.folder.path();
        fs::write(folder.join(".env"), variables)?;
        copy(&recipe(self.recipe.file), &folder.join("compose.yaml"))?;
        let additions = self.additions(&pod, run.settings.mode.name());
        Ok(fs::write(folder.join("override.yaml"), additions.to_string())?)
    }

    /// What the test adds to the recipe. The labels let `cargo x compose down` find the containers.
    fn additions(&self, image: &str, mode: &str) -> Value {
        let labelled = json!({"labels": {"replica.compose": "yes"}});
        let mut file = json!({"networks": {"default": labelled}});
        let services = &mut file["services"];
        for service in [&INSTANCES[..], &["client"], self.recipe.pods].concat() {
            services[service] = labelled.clone();
            services[service]["container_name"] = json!(self.scope.name_of(service));
        }
        for app in ["app1", "app2", "app3", "client"] {
            // As process 1, the web server would ignore SIGTERM.
            services[app]["init"] = json!(true);
        }
        for node in ["node1", "node2", "node3"] {
            services[node]["environment"] =
                json!({"REPLICA__REPLICATION__MODE": mode, "REPLICA__NODE__DRAIN_GRACE": "0s"});
        }
        services["client"]["image"] = json!(image);
        file
    }

    fn kill_and_start(&self, service: &str) -> Result<()> {
        self.engine.kill_and_start(&[&self.scope.name_of(service)])
    }

    /// Gives the applications and the nodes new images.
    fn deploy(&self) -> Result<()> {
        let path = self.folder.path().join(".env");
        let mut variables = fs::read_to_string(&path)?;
        for part in ["app", "node"] {
            let image = self.scope.name_of(part);
            let next = format!("{image}:2");
            self.engine.docker(&["tag", &image, &next])?;
            variables = variables.replace(&image, &next);
        }
        fs::write(path, variables)?;
        let old = self.instances()?;
        self.compose(&["up", "-d"])?;
        ensure!(
            !self.instances()?.lines().any(|id| old.contains(id)),
            "an old container still runs"
        );
        Ok(())
    }

    fn crash(&self) -> Result<()> {
        run_for(UNSAVED_TIME);
        self.engine.kill_and_start(&self.instances()?.lines().collect::<Vec<_>>())
    }

    fn down_and_up(&self) -> Result<()> {
        self.compose(&["down"])?;
        self.compose(&["up", "-d"]).map(drop)
    }

    /// The ids of the containers of [`INSTANCES`], one on each line.
    fn instances(&self) -> Result<String> {
        self.compose(&[&["ps", "-q"], &INSTANCES[..]].concat())
    }

    /// Makes a container exit by itself, and waits until the engine has started it again.
    fn end(&self, service: &str, command: &[&str]) -> Result<()> {
        let container = self.scope.name_of(service);
        // The command may end with its container.
        let output = self.engine.docker(&[&["exec", &container], command].concat());
        let inspect = ["inspect", "--format", "{{.RestartCount}} {{.State.Status}}", &container];
        let poll = || (self.engine.docker(&inspect).ok()?.trim() == "1 running").then_some(());
        wait_for_within(&format!("{service} runs again"), TIMEOUT, POLL_INTERVAL, poll)
            .with_context(|| format!("{command:?} returned {output:?}"))
    }

    /// Stores a new session through each application, and reads all sessions through each.
    fn check_sessions(&self, sessions: &mut Vec<String>) -> Result<()> {
        self.wait_until_serving()?;
        for application in self.recipe.applications {
            let session = format!("session{}", sessions.len());
            let reply = self.ask(application, &format!("set+{session}+{session}+ex+3600"))?;
            ensure!(reply == "OK", "{application} cannot store a session: {reply}");
            sessions.push(session);
        }
        for application in self.recipe.applications {
            let reply = self.ask(application, &format!("mget+{}", sessions.join("+")))?;
            ensure!(reply == sessions.join("\n"), "{application} finds only {reply:?}");
        }
        Ok(())
    }

    fn wait_until_serving(&self) -> Result<()> {
        let wait_for = |what: &str, expected: &str, ask: &dyn Fn() -> Result<String>| {
            let poll = || ask().is_ok_and(|reply| reply == expected).then_some(());
            wait_for_within(what, TIMEOUT, POLL_INTERVAL, poll)
                .with_context(|| format!("the last reply is {:?}", ask()))
        };
        for node in self.recipe.nodes {
            let health = format!("http://{node}:7001/health");
            wait_for(&format!("{health} is ok"), "ok", &|| self.get(&health))?;
        }
        for application in self.recipe.applications {
            let what = format!("{application} reaches its store");
            wait_for(&what, "PONG", &|| self.ask(application, "ping"))?;
        }
        Ok(())
    }

    fn ask(&self, application: &str, command: &str) -> Result<String> {
        self.get(&format!("http://{application}:8080/cgi-bin/store?{command}"))
    }

    fn get(&self, url: &str) -> Result<String> {
        let client = self.scope.name_of("client");
        let body = self.engine.docker(&["exec", &client, "busybox", "wget", "-qO-", url])?;
        Ok(body.trim().to_owned())
    }

    fn compose(&self, args: &[&str]) -> Result<String> {
        let file = self.folder.path().join("compose.yaml");
        let additions = self.folder.path().join("override.yaml");
        let files = ["-f", path_text(&file)?, "-f", path_text(&additions)?];
        self.engine.compose(&[&["-p", self.scope.name()], &files[..], args].concat(), &[])
    }

    fn logs(&self) -> String {
        self.compose(&["logs", "--no-color", "--tail", "40"]).unwrap_or_default()
    }
}
