//! Collects the warnings and errors that the nodes log.

use std::io;

use parking_lot::Mutex;
use tracing::Subscriber;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, Layer, fmt};

static LINES: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// The lines since the last call.
pub(crate) fn take() -> String {
    String::from_utf8_lossy(&std::mem::take(&mut *LINES.lock())).into_owned()
}

pub(crate) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let lines = fmt::layer().without_time().with_ansi(false).with_writer(|| Collector);
    lines.with_filter(EnvFilter::new("warn"))
}

struct Collector;

impl io::Write for Collector {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LINES.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
