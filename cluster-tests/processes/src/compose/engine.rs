//! Runs `docker` and Compose. Every command has a time limit.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};

use crate::client::Client;
use crate::process;
use crate::wait::wait_for_within;

/// Label of everything that `compose.yaml` creates, so that `down` finds it.
pub(super) const LABEL: &str = "replica.compose=yes";

/// Time limit of a command. Stopping a node takes as long as its drain.
const TIMEOUT_S: &str = "180";

/// Pause between two searches for containers that an interrupted command may still create.
const REMOVE_INTERVAL: Duration = Duration::from_millis(500);

const START_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const HTTP_PORT: &str = "8080";

/// Both ways to start Compose. The first one may be of any version.
const COMPOSE_COMMANDS: [&[&str]; 2] = [&["docker-compose"], &["docker", "compose"]];

/// From now on, only commands that clean up run.
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

static RUNNING_COMMANDS: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug, Clone)]
pub struct Engine {
    compose: &'static [&'static str],
    is_compose_1: bool,
    pub versions: String,
}

impl Engine {
    /// Fails if the engine or Compose does not work. The error says how to install it.
    pub fn find() -> Result<Self> {
        run(&["docker", "--version"], &[])
            .context("cannot find `docker`. On Debian: apt-get install docker.io docker-compose")?;
        let server = run(&["docker", "version", "--format", "{{.Server.Version}}"], &[]).context(
            "the container engine does not answer. Start it (systemctl start docker), or join its \
             group (usermod -aG docker USER)",
        )?;
        let found = COMPOSE_COMMANDS.into_iter().find_map(|compose| {
            let version = run(&[compose, &["version", "--short"]].concat(), &[]);
            Some((compose, version.ok()?))
        });
        let (compose, version) = found.context(
            "cannot find `docker-compose` or `docker compose`. On Debian: apt-get install \
             docker-compose",
        )?;
        let versions = format!("engine {}, Compose {}", server.trim(), version.trim());
        Ok(Self { compose, is_compose_1: version.starts_with("1."), versions })
    }

    /// Runs a `docker` command and returns its output.
    pub(super) fn docker(&self, args: &[&str]) -> Result<String> {
        run(&[&["docker"], args].concat(), &[])
    }

    /// Runs a Compose command, with variables for `compose.yaml`.
    pub(super) fn compose(&self, args: &[&str], variables: &[(&str, String)]) -> Result<String> {
        run(&[self.compose, args].concat(), variables)
    }

    /// The arguments of Compose that start a project. Version 1 cannot wait for the containers.
    pub(super) const fn up(&self) -> [&'static str; 2] {
        ["up", if self.is_compose_1 { "-d" } else { "--wait" }]
    }

    /// Kills containers at the same time, and starts them again.
    pub(super) fn kill_and_start(&self, containers: &[&str]) -> Result<()> {
        for command in ["kill", "wait", "start"] {
            self.docker(&[&[command], containers].concat())?;
        }
        Ok(())
    }

    /// The HTTP address of a container on this machine. It changes with each start.
    pub(super) fn published(&self, container: &str) -> Result<SocketAddr> {
        let output = self.docker(&["port", container, HTTP_PORT])?;
        let address = output.lines().next().unwrap_or_default();
        address
            .trim()
            .parse()
            .with_context(|| format!("{container} has no published port: {output}"))
    }

    /// Waits until the `/health` of a running container is 200, and returns its address.
    pub(super) fn wait_until_serving(&self, container: &str) -> Result<SocketAddr> {
        let http = self.published(container)?;
        let mut client = Client::new().with_timeout(Duration::from_secs(3));
        let poll = || client.get_ok(http, "/health").is_ok().then_some(http);
        wait_for_within(&format!("{container} serves"), START_TIMEOUT, POLL_INTERVAL, poll)
    }

    /// The last lines that a container has written to standard error, for error messages.
    pub(super) fn logs(&self, container: &str) -> String {
        let script = r#"docker logs --tail 40 "$0" 2>&1"#;
        run(&["sh", "-c", script, container], &[]).unwrap_or_default()
    }

    /// Blocks new commands, waits for running ones, and removes everything with `name` in its name.
    pub fn interrupt(&self, name: &str) -> Result<usize> {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
        let (mut removed, mut empty_searches) = (0, 0);
        while empty_searches < 2 || RUNNING_COMMANDS.load(Ordering::Relaxed) > 0 {
            std::thread::sleep(REMOVE_INTERVAL);
            // An error means that another process may be removing the same: search again.
            let count = self.remove(name).unwrap_or(1);
            removed += count;
            empty_searches = if count == 0 { empty_searches + 1 } else { 0 };
        }
        Ok(removed)
    }

    pub fn is_interrupted(&self) -> bool {
        IS_INTERRUPTED.load(Ordering::Relaxed)
    }

    /// Removes our containers, networks and volumes whose name contains `name`. Returns a count.
    pub fn remove(&self, name: &str) -> Result<usize> {
        let (label, name) = (format!("label={LABEL}"), format!("name={name}"));
        let kinds: [(&[&str], &[&str]); 3] = [
            (&["ps", "-aq"], &["rm", "-f", "-v"]),
            (&["network", "ls", "-q"], &["network", "rm"]),
            (&["volume", "ls", "-q"], &["volume", "rm"]),
        ];
        let mut removed = 0;
        for (list, remove) in kinds {
            let filter = ["--filter", &label, "--filter", &name];
            let found = execute(&[&["docker"], list, &filter].concat(), &[])?;
            let found: Vec<&str> = found.split_whitespace().collect();
            if !found.is_empty() {
                execute(&[&["docker"], remove, &found].concat(), &[])?;
            }
            removed += found.len();
        }
        Ok(removed)
    }

    /// Removes earlier builds of the image, which have lost their name.
    pub(super) fn remove_old_images(&self) -> Result<()> {
        self.docker(&["image", "prune", "-f", "--filter", &format!("label={LABEL}")]).map(drop)
    }
}

fn run(command: &[&str], variables: &[(&str, String)]) -> Result<String> {
    RUNNING_COMMANDS.fetch_add(1, Ordering::Relaxed);
    let result = match IS_INTERRUPTED.load(Ordering::Relaxed) {
        true => Err(anyhow!("interrupted")),
        false => execute(command, variables),
    };
    RUNNING_COMMANDS.fetch_sub(1, Ordering::Relaxed);
    result
}

fn execute(args: &[&str], variables: &[(&str, String)]) -> Result<String> {
    let mut command = Command::new("timeout");
    command.args(["--foreground", TIMEOUT_S]).args(args).stdin(Stdio::null());
    process::run_build(command.envs(variables.iter().cloned()))
}
