//! A child process: its output, signals and exit.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use parking_lot::Mutex;
#[cfg(unix)]
pub use rustix::process::Signal;
#[cfg(unix)]
use rustix::process::{Pid, kill_process};

use crate::wait::{TIMEOUT, wait_for, wait_for_within};

/// The last lines of standard error that are kept in memory, and that a failure shows.
pub const ERROR_LINES_MAX: usize = 20_000;
const ERROR_LINES_SHOWN: usize = 200;

/// If this variable names a folder, each process writes its whole standard error to a file there.
const LOG_FOLDER: &str = "CLUSTER_TESTS_LOGS";

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The slowest commands, such as a drain or a rollout, end or give up within ten minutes.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Covers an optimised build from cold, on a busy machine.
const BUILD_TIMEOUT: Duration = Duration::from_secs(3 * 60 * 60);

/// Unit of the times in `/proc`: Linux reports them in hundredths of a second.
const MS_PER_TICK: u64 = 10;

/// A child process. Dropping this kills it.
#[derive(Debug)]
pub struct Process {
    child: Child,
    output: Mutex<Receiver<String>>,
    errors: Arc<Mutex<VecDeque<String>>>,
    panics: Arc<AtomicU64>,
    /// Keeps a log open that nobody reads.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    idle_reader: Option<File>,
}

impl Process {
    pub fn start(command: &mut Command) -> Result<Self> {
        Self::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    /// Both outputs of the process go to `log`.
    #[cfg(target_os = "linux")]
    pub fn start_with_log(
        command: &mut Command,
        log: crate::broken_log::BrokenLog,
    ) -> Result<Self> {
        let (output, reader) = log.open()?;
        let mut process = Self::spawn(command.stdout(output.try_clone()?).stderr(output))?;
        process.idle_reader = reader.map(File::from);
        Ok(process)
    }

    fn spawn(command: &mut Command) -> Result<Self> {
        let mut child = command.stdin(Stdio::piped()).spawn().context("cannot start a process")?;
        let (sender, output) = channel();
        if let Some(stdout) = child.stdout.take() {
            for_each_line(stdout, move |line| drop(sender.send(line)));
        }
        let (errors, panics) = <(Arc<Mutex<VecDeque<String>>>, Arc<AtomicU64>)>::default();
        if let Some(stderr) = child.stderr.take() {
            let (errors, panics) = (Arc::clone(&errors), Arc::clone(&panics));
            let mut log = log_file(child.id())?;
            for_each_line(stderr, move |line| {
                if let Some(file) = &mut log {
                    // A test must not fail because of its log.
                    let _ = writeln!(file, "{line}");
                }
                panics.fetch_add(u64::from(line.contains("panicked at")), Ordering::Relaxed);
                let mut errors = errors.lock();
                if errors.len() == ERROR_LINES_MAX {
                    errors.pop_front();
                }
                errors.push_back(line);
            });
        }
        Ok(Self { child, output: Mutex::new(output), errors, panics, idle_reader: None })
    }

    /// Waits for a line of standard output that contains `text`.
    pub fn wait_for_line(&self, text: &str) -> Result<String> {
        let output = self.output.lock();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let line = output.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let line = line.map_err(|_| anyhow!("no line with {text:?}:\n{}", self.errors()))?;
            if line.contains(text) {
                return Ok(line);
            }
        }
    }

    /// Waits for a line of standard error that contains `text`.
    pub fn wait_for_error(&self, text: &str) -> Result<String> {
        let find = || self.errors.lock().iter().find(|line| line.contains(text)).cloned();
        wait_for(&format!("a line with {text:?}"), find).with_context(|| self.errors())
    }

    pub fn error_lines(&self) -> Vec<String> {
        self.errors.lock().iter().cloned().collect()
    }

    /// The last lines of standard error, for error messages.
    pub fn errors(&self) -> String {
        let lines = self.errors.lock();
        let shown = lines.range(lines.len().saturating_sub(ERROR_LINES_SHOWN)..);
        shown.map(|line| format!("    {line}\n")).collect()
    }

    /// A process with `--end-with-stdin` ends after this.
    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Number of panics, which end a thread and not always the process.
    pub fn panics(&self) -> u64 {
        self.panics.load(Ordering::Relaxed)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    #[cfg(unix)]
    pub fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(Pid::from_child(&self.child), signal).context("the process has ended")
    }

    /// Stops the process with SIGSTOP, and waits until all threads have stopped. Otherwise a thread
    /// could still answer a peer.
    #[cfg(target_os = "linux")]
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        let threads = self.proc("task");
        crate::wait::wait_until("all threads have stopped", || {
            let threads = std::fs::read_dir(&threads).into_iter().flatten().flatten();
            threads.map(|thread| thread.path().join("stat")).all(|stat| is_stopped(&stat))
        })
    }

    /// Kills the process with SIGKILL and waits until it is gone.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Waits until the process exits.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Result<ExitStatus> {
        let poll = || self.child.try_wait().transpose();
        let status = wait_for_within("the process ends", timeout, POLL_INTERVAL, poll);
        Ok(status.with_context(|| self.errors())??)
    }

    /// Limits the size of files that the process writes; `None` removes the limit. A write beyond
    /// it fails, and raises SIGXFSZ.
    #[cfg(target_os = "linux")]
    pub fn limit_file_size(&self, bytes_max: Option<u64>) -> Result<()> {
        use rustix::process::{Resource, Rlimit, getrlimit, prlimit};
        let maximum = getrlimit(Resource::Fsize).maximum;
        let limit = Rlimit { current: bytes_max.or(maximum), maximum };
        prlimit(Some(Pid::from_child(&self.child)), Resource::Fsize, limit)?;
        Ok(())
    }

    /// Processor time of all threads so far, in user and kernel mode.
    pub fn cpu_time(&self) -> Result<Duration> {
        let stat = std::fs::read_to_string(self.proc("stat"))?;
        let ticks = cpu_ticks(&stat).context("/proc/PID/stat has no times")?;
        Ok(Duration::from_millis(ticks * MS_PER_TICK))
    }

    /// The same with its children, running or ended.
    pub fn cpu_time_with_children(&self) -> Result<Duration> {
        let id = u64::from(self.id());
        let mut ticks = 0;
        for entry in std::fs::read_dir("/proc")? {
            // Not each entry is a process, and a process may end meanwhile.
            let Ok(stat) = std::fs::read_to_string(entry?.path().join("stat")) else { continue };
            if stat.starts_with(&format!("{id} ")) || stat_field(&stat, 4) == Some(id) {
                ticks += (14..=17).filter_map(|field| stat_field(&stat, field)).sum::<u64>();
            }
        }
        Ok(Duration::from_millis(ticks * MS_PER_TICK))
    }

    pub fn resident_bytes(&self) -> Result<u64> {
        self.status_bytes("VmRSS:")
    }

    /// The most that [`resident_bytes`](Self::resident_bytes) has been since the start.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, label: &str) -> Result<u64> {
        let status = std::fs::read_to_string(self.proc("status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix(label));
        let kib = line.and_then(|line| line.trim().strip_suffix(" kB"));
        let kib = kib.with_context(|| format!("/proc/PID/status has no {label}"))?;
        let kib: u64 = kib.trim().parse()?;
        Ok(kib * 1024)
    }

    fn proc(&self, file: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{file}", self.child.id()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.kill();
    }
}

/// Runs a command to its end and returns its output. Fails unless its exit status is 0.
pub fn run(command: &mut Command) -> Result<String> {
    run_within(command, COMMAND_TIMEOUT)
}

/// Like [`run`], for a command without input that compiles or installs programs.
pub fn run_build(command: &mut Command) -> Result<String> {
    run_within(command.stdin(Stdio::null()), BUILD_TIMEOUT)
}

/// Runs a command to its end, whatever its exit status.
pub fn output(command: &mut Command) -> Result<Output> {
    output_within(command, COMMAND_TIMEOUT)
}

fn run_within(command: &mut Command, timeout: Duration) -> Result<String> {
    let output = output_within(command, timeout)?;
    let (status, errors) = (output.status, String::from_utf8_lossy(&output.stderr));
    ensure!(status.success(), "{command:?} ended with {status}: {}", errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn output_within(command: &mut Command, timeout: Duration) -> Result<Output> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
    let stdout = read_to_end(child.stdout.take().expect("it is piped"));
    let stderr = read_to_end(child.stderr.take().expect("it is piped"));
    let poll = || {
        let is_read = stdout.is_finished() && stderr.is_finished();
        if is_read { child.try_wait().transpose() } else { None }
    };
    let status = wait_for_within(&format!("{command:?} ends"), timeout, POLL_INTERVAL, poll);
    if status.is_err() {
        child.kill()?;
        child.wait()?;
    }
    Ok(Output {
        status: status??,
        stdout: stdout.join().expect("reading does not panic")?,
        stderr: stderr.join().expect("reading does not panic")?,
    })
}

fn read_to_end(mut stream: impl Read + Send + 'static) -> JoinHandle<std::io::Result<Vec<u8>>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes)?;
        Ok(bytes)
    })
}

fn log_file(id: u32) -> Result<Option<File>> {
    let Some(folder) = std::env::var_os(LOG_FOLDER).map(PathBuf::from) else { return Ok(None) };
    let file = File::create(folder.join(format!("{id}.log")));
    file.map(Some).with_context(|| format!("{LOG_FOLDER}: cannot write to {}", folder.display()))
}

fn for_each_line(stream: impl Read + Send + 'static, handle: impl FnMut(String) + Send + 'static) {
    std::thread::spawn(move || {
        BufReader::new(stream).lines().map_while(Result::ok).for_each(handle);
    });
}

/// The sum of the fields `utime` and `stime`.
fn cpu_ticks(stat: &str) -> Option<u64> {
    Some(stat_field(stat, 14)? + stat_field(stat, 15)?)
}

/// A field by its number in proc(5): 4 is the parent, 14 and 15 are the times of the process, and 16
/// and 17 those of its ended children. The name in parentheses is field 2, and may contain spaces.
fn stat_field(stat: &str, number: usize) -> Option<u64> {
    stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse().ok()
}

/// True if the thread with this `stat` file has stopped, or has ended.
#[cfg(target_os = "linux")]
fn is_stopped(stat: &std::path::Path) -> bool {
    let Ok(text) = std::fs::read_to_string(stat) else { return true };
    text.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('T'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn a_command_that_does_not_end_in_time_is_named() {
        let error = run_within(Command::new("sleep").arg("600"), Duration::ZERO).unwrap_err();
        assert_eq!(error.to_string(), r#"timed out after 0ns: "sleep" "600" ends"#);
        let more_than_a_pipe = run(Command::new("seq").arg("100000")).unwrap();
        assert_eq!(more_than_a_pipe.lines().count(), 100_000);
    }

    #[test]
    fn cpu_times_follow_a_name_with_any_characters() {
        let stat = "7 (a) b c) S 1 7 7 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 4 0 9000 1 2";
        assert_eq!(cpu_ticks(stat), Some(300));
        assert_eq!(cpu_ticks("7 (a) S 1 7"), None);
    }
}
