//! Logging to standard error. Only the thread of `tracing_appender` writes there, so a full disk or
//! a pipe that nobody reads never stops the node.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;

use crate::cli::LogFormat;

/// This many lines outlast the restart of a log collector. Further ones are dropped.
const QUEUED_LINES_MAX: usize = 20_000;

/// How long an output that is stuck delays an exit.
const FINISH_TIMEOUT: Duration = Duration::from_millis(800);

static WORKER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Dropping it calls [`finish`], also in a panic.
pub(super) struct Log(NonBlocking);

impl Log {
    /// Starts logging, filtered by `RUST_LOG`.
    pub(super) fn start(format: LogFormat) -> Self {
        let queue = NonBlockingBuilder::default().buffered_lines_limit(QUEUED_LINES_MAX);
        let (queue, worker) = queue.thread_name("replica-log").finish(io::stderr());
        *WORKER.lock() = Some(worker);
        print_panics(queue.clone());
        // `from_env_lossy` would report a mistake with `eprintln!`.
        let filters = EnvFilter::builder().with_default_directive(LevelFilter::INFO.into());
        let filter = filters.from_env().unwrap_or_else(|error| {
            print(&queue, &format!("ignoring RUST_LOG: {error}\n"));
            filters.parse_lossy("")
        });
        let lines = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(queue.clone())
            .with_ansi(io::stderr().is_terminal());
        match format {
            LogFormat::Text => lines.init(),
            LogFormat::Json => lines.json().init(),
        }
        Self(queue)
    }

    /// Takes the place of `eprint!`, which can block or panic.
    pub(super) fn print(&self, text: &str) {
        print(&self.0, text);
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        finish();
    }
}

/// Writes the lines so far, and ends the log. Call it before `process::exit`.
pub(super) fn finish() {
    // A second caller waits here for the first.
    let mut slot = WORKER.lock();
    let worker = slot.take();
    let (running, ended) = mpsc::channel::<()>();
    // If the queue is full, the guard prints to standard output, which may be stuck too.
    let _ = std::thread::Builder::new().spawn(move || drop((worker, running)));
    let _ = ended.recv_timeout(FINISH_TIMEOUT);
}

fn print(queue: &NonBlocking, text: &str) {
    // A full queue drops the text without an error.
    let _ = queue.clone().write_all(text.as_bytes());
}

fn print_panics(queue: NonBlocking) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        print(&queue, &format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            print(&queue, &backtrace.to_string());
        }
    }));
}
