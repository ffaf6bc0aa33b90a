//! Captures the warnings and the spans of this crate on the thread of a test.

use tempfile::NamedTempFile;
use tracing::subscriber::{DefaultGuard, set_default};
use tracing::{Dispatch, Level, Metadata};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::layer::SubscriberExt as _;

/// Captures until it is dropped. A span is logged when it closes.
pub(crate) struct Log {
    file: NamedTempFile,
    _until: DefaultGuard,
    /// With a single subscriber, tracing lets another thread decide that nobody wants a line.
    _second: Dispatch,
}

impl Log {
    pub(crate) fn start() -> Self {
        let file = NamedTempFile::new().unwrap();
        let lines = tracing_subscriber::fmt::layer().with_writer(file.reopen().unwrap());
        let lines = lines.with_ansi(false).with_target(false).with_span_events(FmtSpan::CLOSE);
        let is_wanted = |it: &Metadata<'_>| {
            *it.level() <= Level::WARN || it.is_span() && it.target().starts_with("replica::")
        };
        let subscriber = tracing_subscriber::registry().with(filter_fn(is_wanted)).with(lines);
        let second = Dispatch::new(tracing_subscriber::registry());
        Self { file, _until: set_default(subscriber), _second: second }
    }

    /// How often `part` occurs in the log.
    pub(crate) fn count(&self, part: &str) -> usize {
        std::fs::read_to_string(&self.file).unwrap().matches(part).count()
    }
}
