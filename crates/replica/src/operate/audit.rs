//! The log line that each change by an operator leaves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// An operator asks for the next page at once, and is disconnected after this time without a request.
const NEXT_PAGE_WAIT: Duration = Duration::from_secs(60);

/// One change by an operator. Dropping it writes its line, so an interrupted change has one too.
#[derive(Debug)]
pub struct Change {
    operator: String,
    from: String,
    action: &'static str,
    /// The arguments of the command. They name no user, session or key.
    pub detail: Option<String>,
    /// The sessions or keys that it concerns.
    pub sessions: u64,
    /// The keys of the Redis port, if it concerns them besides sessions.
    pub keys: Option<u64>,
    error: Option<String>,
}

impl Change {
    /// A change that begins. `from` is the address of the operator.
    #[must_use]
    pub fn new(operator: &str, from: String, action: &'static str) -> Self {
        let error = Some("it was interrupted".to_owned());
        let operator = operator.to_owned();
        Self { operator, from, action, detail: None, sessions: 0, keys: None, error }
    }

    /// Writes the line. `error` says why the change has failed, or is incomplete.
    pub fn finish(mut self, error: Option<&str>) {
        self.error = error.map(str::to_owned);
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        tracing::warn!(
            target: "replica::audit",
            operator = self.operator.as_str(),
            from = self.from.as_str(),
            action = self.action,
            detail = self.detail.as_deref(),
            sessions = self.sessions,
            keys = self.keys,
            outcome = if self.error.is_some() { "failed" } else { "ok" },
            error = self.error.as_deref(),
            "change by an operator"
        );
    }
}

/// The changes that take one request for each page, by the address of their operator, each with
/// its number of pages so far.
#[derive(Default)]
pub(super) struct PagedChanges(Mutex<BTreeMap<String, (Change, u64)>>);

impl PagedChanges {
    /// Takes the change whose next page the operator asks for, and its number of pages so far.
    pub(super) fn take(&self, from: &str) -> Option<(Change, u64)> {
        self.0.lock().remove(from)
    }

    /// Keeps a change until its next page. If the operator asks for none, it was interrupted.
    pub(super) fn keep(self: &Arc<Self>, from: &str, change: Change, pages: u64) {
        let from = from.to_owned();
        self.0.lock().insert(from.clone(), (change, pages));
        let changes = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(NEXT_PAGE_WAIT).await;
            if let Some(changes) = changes.upgrade() {
                changes.0.lock().retain(|other, (_, count)| (other, *count) != (&from, pages));
            }
        });
    }
}
