//! Logging to standard error. Only the thread of the [`Queue`] writes there, so a full disk or a pipe
//! that nobody reads never stops the node.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _};
use std::panic::PanicHookInfo;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::Directive;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

use self::queue::Queue;
use crate::Result;
use crate::cli::LogFormat;

/// Default filter if `RUST_LOG` is not set.
const DEFAULT: &str = "info";

static QUEUE: Queue = Queue::new();

/// Starts logging, filtered by `RUST_LOG`. Call [`flush`] before each exit.
pub(super) fn start(format: LogFormat) -> Result<()> {
    let write = move || QUEUE.write_to(io::stderr(), |count| dropped_line(format, count));
    let thread = std::thread::Builder::new().name("replica-log".to_owned());
    thread.spawn(write).map_err(|error| format!("cannot start: {error}"))?;
    std::panic::set_hook(Box::new(print_panic));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter())
        .with_writer(|| &QUEUE)
        .with_ansi(io::stderr().is_terminal());
    match format {
        LogFormat::Text => lines.init(),
        LogFormat::Json => lines.json().init(),
    }
    Ok(())
}

/// Takes the place of `eprint!`, which can block or panic.
pub(super) fn print(text: String) {
    QUEUE.push(text.into_bytes());
}

/// Waits until the lines so far are written, but for less than a second.
pub(super) fn flush() {
    QUEUE.flush();
}

/// Leaves invalid directives out, because `parse_lossy` reports them with `eprintln!`.
fn filter() -> EnvFilter {
    let variable = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default();
    let directives = if variable.is_empty() { DEFAULT } else { &variable };
    let mut valid = Vec::new();
    for directive in directives.split(',').filter(|directive| !directive.is_empty()) {
        match directive.parse::<Directive>() {
            Ok(_) => valid.push(directive),
            Err(error) => print(format!("ignoring `{directive}` in RUST_LOG: {error}\n")),
        }
    }
    EnvFilter::builder().parse_lossy(valid.join(","))
}

fn print_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    print(format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>")));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print(backtrace.to_string());
    }
    // The process may abort next.
    flush();
}

/// This line passes no subscriber, so that neither the filter nor the queue can drop it.
fn dropped_line(format: LogFormat, count: u64) -> String {
    let message = format!(
        "{count} log lines were dropped, because standard error did not take them; check its disk \
         or its reader"
    );
    let target = module_path!();
    let mut time = String::new();
    // A string takes every write.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    match format {
        LogFormat::Text => format!("{time}  WARN {target}: {message}\n"),
        LogFormat::Json => {
            let line = serde_json::json!({
                "timestamp": time,
                "level": "WARN",
                "fields": { "message": message },
                "target": target,
            });
            format!("{line}\n")
        }
    }
}
