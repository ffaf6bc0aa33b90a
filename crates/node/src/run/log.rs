//! Logging to standard error.

use std::io::{self, IsTerminal as _};

use tracing_subscriber::EnvFilter;

use crate::cli::LogFormat;

/// Default filter if `RUST_LOG` is not set.
const DEFAULT: &str = "info";

/// Starts logging, filtered by `RUST_LOG`.
pub(super) fn start(format: LogFormat) {
    let directives =
        std::env::var(EnvFilter::DEFAULT_ENV).ok().filter(|directives| !directives.is_empty());
    let filter = EnvFilter::builder().parse_lossy(directives.as_deref().unwrap_or(DEFAULT));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    match format {
        LogFormat::Text => lines.init(),
        LogFormat::Json => lines.json().init(),
    }
}
