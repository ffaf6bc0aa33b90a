//! One node of the demo: its process across restarts, its status, and the actions on it.

use std::net::SocketAddr;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::process::{Child, ChildStdin, Command};

use super::journal::Journal;
use super::setup::{NodeSetup, VARIABLES};
use super::system::{self, Signal};
use crate::print_line;

/// Maximum length of a stored log line, in characters.
const LINE_CHARS_MAX: usize = 300;

/// State of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    /// Started, but not ready yet.
    Starting,
    /// Ready.
    Up,
    /// Stopped by a signal; it can be resumed.
    Paused,
    /// Asked to end.
    Ending,
    /// There is no process.
    #[default]
    Dead,
}

/// An action of the user on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Kill,
    Pause,
    Resume,
    Restart,
}

/// A node and its process.
pub(super) struct Node {
    setup: NodeSetup,
    journal: Arc<Journal>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// `None` if there is no process.
    pid: Option<u32>,
    /// The process ends when this is closed.
    stdin: Option<ChildStdin>,
    /// Restart the process once it has ended.
    start_again: bool,
    /// The last line on its standard error.
    last_line: String,
    /// Whether it answered the last request for its status.
    answers: bool,
    /// The last response to `/status.json`.
    status: Option<Value>,
}

/// The state of a node as the page shows it.
#[derive(Serialize)]
pub(super) struct NodeView {
    name: String,
    phase: Phase,
    pid: Option<u32>,
    answers: bool,
    status: Option<Value>,
}

impl Node {
    pub(super) fn new(setup: NodeSetup, journal: Arc<Journal>) -> Arc<Self> {
        Arc::new(Self { setup, journal, state: Mutex::default() })
    }

    pub(super) fn name(&self) -> &str {
        self.setup.name.as_str()
    }

    pub(super) fn http(&self) -> SocketAddr {
        self.setup.http
    }

    pub(super) fn phase(&self) -> Phase {
        self.state.lock().phase
    }

    pub(super) fn view(&self) -> NodeView {
        let State { phase, pid, answers, ref status, .. } = *self.state.lock();
        NodeView { name: self.name().to_owned(), phase, pid, answers, status: status.clone() }
    }

    /// Stores the response to the last status request; `None` if there was none.
    pub(super) fn record_status(&self, status: Option<Value>) {
        let mut state = self.state.lock();
        state.answers = status.is_some();
        state.status = status.or_else(|| state.status.take());
    }

    /// Why the node cannot serve requests; `None` if it can.
    pub(super) fn unavailable_reason(&self) -> Option<&'static str> {
        let state = self.state.lock();
        match state.phase {
            Phase::Up if state.answers => None,
            Phase::Up => Some("does not answer"),
            Phase::Starting => Some("is starting"),
            Phase::Paused => Some("is paused"),
            Phase::Ending => Some("is stopping"),
            Phase::Dead => Some("is dead"),
        }
    }

    /// Starts the process if there is none. A task follows it until it ends.
    pub(super) fn start(self: &Arc<Self>) -> std::io::Result<()> {
        let mut state = self.state.lock();
        if state.pid.is_some() {
            return Ok(());
        }
        let mut child = self.command()?.spawn()?;
        state.pid = child.id();
        state.phase = Phase::Starting;
        state.stdin = child.stdin.take();
        state.start_again = false;
        state.last_line.clear();
        drop(state);
        tokio::spawn(Arc::clone(self).follow(child));
        Ok(())
    }

    fn command(&self) -> std::io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("run").arg("--config").arg(&self.setup.config).arg("--end-with-stdin");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(VARIABLES) {
                command.env_remove(name);
            }
        }
        command.envs(&self.setup.variables).env("RUST_LOG", "warn");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // In a process group of its own, so that Ctrl-C reaches only the demo, which ends its nodes
        // in order. If the demo is killed, the standard input of the nodes closes. The system wakes
        // a paused node, because its group is then orphaned.
        system::use_own_group(command.kill_on_drop(true));
        Ok(command)
    }

    /// Executes an action of the user. Returns what was done, or why not.
    pub(super) fn act(self: &Arc<Self>, action: Action) -> Result<&'static str, &'static str> {
        let mut state = self.state.lock();
        let Some(pid) = state.pid else {
            drop(state);
            return match action {
                Action::Restart => {
                    self.journal.add(self.name(), "started again");
                    self.start().map(|()| "started again").map_err(|_| "it cannot be started")
                }
                Action::Kill | Action::Pause | Action::Resume => Err("no process is running"),
            };
        };
        let (signals, message): (&[Signal], _) = match (action, state.phase) {
            (Action::Kill, _) => (&[Signal::Kill], "killed (SIGKILL)"),
            (Action::Pause, _) if !system::CAN_PAUSE => return Err("this system cannot pause it"),
            (Action::Pause, Phase::Up) => (&[Signal::Pause], "paused (SIGSTOP)"),
            (Action::Pause, _) => return Err("it is not running"),
            (Action::Resume, Phase::Paused) => (&[Signal::Resume], "resumed (SIGCONT)"),
            (Action::Resume, _) => return Err("it is not paused"),
            (Action::Restart, Phase::Ending) => return Err("it is stopping"),
            (Action::Restart, _) => {
                state.start_again = true;
                (&[Signal::Resume, Signal::Terminate], "restarting (SIGTERM)")
            }
        };
        // Log the action before its consequences.
        self.journal.add(self.name(), message);
        for signal in signals {
            system::send(*signal, pid, &mut state.stdin).map_err(|_| "the process has ended")?;
        }
        state.phase = match action {
            Action::Kill | Action::Restart => Phase::Ending,
            Action::Pause => Phase::Paused,
            Action::Resume => Phase::Up,
        };
        Ok(message)
    }

    /// Kills the process, if there is one, and starts another.
    pub(super) fn kill_and_start(self: &Arc<Self>) -> Result<&'static str, &'static str> {
        self.state.lock().start_again = true;
        self.act(Action::Kill).or_else(|_| self.act(Action::Restart))
    }

    /// Asks the process to end, without a restart.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.start_again = false;
        if let Some(pid) = state.pid {
            state.phase = Phase::Ending;
            for signal in [Signal::Resume, Signal::Terminate] {
                // The process may have ended already.
                let _ = system::send(signal, pid, &mut state.stdin);
            }
        }
    }

    async fn follow(self: Arc<Self>, mut child: Child) {
        let started = Instant::now();
        let lines = (child.stdout.take(), child.stderr.take());
        let (status, (), ()) = tokio::join!(
            child.wait(),
            read_lines(lines.0, |line| self.handle_line(line, started)),
            read_lines(lines.1, |line| self.handle_log_line(line))
        );
        let start_again = self.handle_end(status.ok());
        if start_again && let Err(error) = self.start() {
            self.journal.add(self.name(), format!("cannot be restarted: {error}"));
        }
    }

    fn handle_line(&self, line: &str, started: Instant) {
        if !line.starts_with("ready ") {
            return;
        }
        let mut state = self.state.lock();
        if state.phase == Phase::Starting {
            state.phase = Phase::Up;
        }
        drop(state);
        self.journal.add(self.name(), format!("ready after {} ms", started.elapsed().as_millis()));
    }

    fn handle_log_line(&self, line: &str) {
        self.state.lock().last_line = line.chars().take(LINE_CHARS_MAX).collect();
    }

    /// Returns true if the process must be restarted.
    fn handle_end(&self, status: Option<ExitStatus>) -> bool {
        let mut state = self.state.lock();
        let was_asked = state.phase == Phase::Ending;
        state.phase = Phase::Dead;
        state.pid = None;
        state.stdin = None;
        let start_again = std::mem::take(&mut state.start_again);
        let last_line = state.last_line.clone();
        drop(state);
        let how = status.map_or_else(|| "ended".to_owned(), |status| format!("ended: {status}"));
        let why = if was_asked || last_line.is_empty() {
            String::new()
        } else {
            format!("; {last_line}")
        };
        let text = how + &why;
        if !was_asked {
            print_line(&format!("{} {text}", self.name()));
        }
        self.journal.add(self.name(), text);
        start_again
    }
}

async fn read_lines(stream: Option<impl AsyncRead + Unpin>, handle: impl Fn(&str)) {
    let Some(stream) = stream else { return };
    let mut lines = BufReader::new(stream).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        handle(&line);
    }
}
