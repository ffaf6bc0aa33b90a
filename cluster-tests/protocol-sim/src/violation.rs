//! What a failed check reports.

use std::fmt;

/// A violated promise.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The invariant or rule.
    pub rule: &'static str,
    /// What happened. The run of a storm adds the time and the trace.
    pub detail: String,
}

impl Violation {
    pub(crate) fn new(rule: &'static str, detail: impl Into<String>) -> Self {
        Self { rule, detail: detail.into() }
    }

    /// A violation by a host. `what` continues a sentence that begins with the name of the host.
    pub(crate) fn by(host: usize, rule: &'static str, what: impl fmt::Display) -> Self {
        Self::new(rule, format!("n{} {what}", host + 1))
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.detail)
    }
}
