//! How a background task or thread reports that the node cannot continue.

use tokio::sync::watch;

/// The reason why this node cannot continue, once there is one.
#[derive(Clone, Debug)]
pub(crate) struct Fatal(watch::Sender<Option<String>>);

impl Fatal {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.0.subscribe()
    }

    /// Records the reason. Only the first one is kept.
    pub(crate) fn note(&self, reason: String) {
        self.0.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                tracing::error!("{reason}");
                *first = Some(reason);
            }
            is_first
        });
    }

    /// Wraps a task. If it panics, the node reports that it cannot continue, because it would be
    /// only partly functional.
    pub(crate) fn on_panic<T: Future>(&self, task: T) -> impl Future<Output = T::Output> + use<T> {
        let panic_guard = PanicGuard(self.clone());
        async move {
            let _panic_guard = panic_guard;
            task.await
        }
    }
}

struct PanicGuard(Fatal);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.note("a background task has failed; restart this node".to_owned());
        }
    }
}
