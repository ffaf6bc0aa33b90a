//! What the store has seen during one request. The traits of the libraries pass no request, so the
//! layers learn it through the task.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use replica::{Replica, SessionHandle, SessionId};

use crate::ReplicaStore;

/// A request that ends sooner does not prolong its session, and costs no further read.
const SLOW_REQUEST: Duration = Duration::from_millis(100);

/// How far ahead a slow request keeps the expiry of its session. It may outlast the request by that.
const LEASE: Duration = Duration::from_secs(4);

tokio::task_local! {
    static OBSERVED: Arc<Mutex<Observed>>;
}

/// The calls of the library to the store, as far as a layer needs them.
#[derive(Clone, Default)]
pub(crate) struct Observed {
    /// True if the library has found an id in the cookie, and has asked the store for its session.
    pub(crate) has_looked_up: bool,
    /// The live session that the request has loaded.
    pub(crate) loaded: Option<SessionId>,
    /// The session that the request has deleted last.
    pub(crate) deleted: Option<SessionId>,
    /// The session of the cookie, if another request has deleted it, perhaps to change its id.
    pub(crate) deleted_elsewhere: Option<SessionId>,
    /// True if the loaded session had ended when the request saved it.
    pub(crate) is_outlived: bool,
    /// True if the request has signed in or out, or asked for a new id.
    pub(crate) changes_id: bool,
    /// True if the request has created or saved a session.
    pub(crate) has_written: bool,
    /// The session that the request has created last.
    pub(crate) created: Option<SessionId>,
    /// The user of the loaded session.
    pub(crate) loaded_user: Option<String>,
    /// The user of the record that the request has stored last.
    pub(crate) saved_user: Option<String>,
    /// True if the request has deleted its session, and found its user already signed out.
    pub(crate) has_lost_user: bool,
    /// The session after the last call to the store, if a user is signed in there.
    pub(crate) signed_in: Option<SessionHandle>,
    /// The session in which the request has signed in a user whom it had not loaded or saved.
    pub(crate) login: Option<SessionId>,
    /// True if the request has failed after its login. The browser must not get that cookie.
    pub(crate) is_login_undone: bool,
    /// True if the handler has certainly flushed or purged its session.
    pub(crate) is_logout: bool,
    /// True once the library has begun to save or delete a session.
    pub(crate) is_storing: bool,
    /// The session whose logout the library has passed to the store, until that is stored.
    pub(crate) pending_logout: Option<SessionId>,
    /// The cookie of the layer that watches the request.
    cookie_name: &'static str,
}

impl Observed {
    /// True if the cookie leads to no session. A parallel login may be sending another one.
    pub(crate) const fn is_stale(&self) -> bool {
        self.loaded.is_none() || self.is_outlived
    }
}

/// Records something for the layer of the present request; `None` if there is no layer.
pub(crate) fn observe<T>(note: impl FnOnce(&mut Observed) -> T) -> Option<T> {
    OBSERVED.try_with(|observed| note(&mut observed.lock())).ok()
}

/// True if a layer watches the present request.
pub(crate) fn has_layer() -> bool {
    observe(|_| ()).is_some()
}

/// A request that a layer watches.
#[derive(Clone, Default)]
pub(crate) struct Request(Arc<Mutex<Observed>>);

/// Whether a request keeps its session alive while it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// A GET or the like. Otherwise a page that polls would keep its visitor signed in forever.
    Read,
    /// A request that may be an upload.
    Write,
}

impl Request {
    /// A request that arrives at the layer for this cookie.
    pub(crate) fn new(cookie_name: &'static str) -> Self {
        if observe(|outer| outer.cookie_name == cookie_name) == Some(true) {
            tracing::error!(
                "two session layers around one handler use the cookie {cookie_name:?}, so logins \
                 can be lost: remove the inner one, or give it another cookie name"
            );
        }
        Self(Arc::new(Mutex::new(Observed { cookie_name, ..Observed::default() })))
    }

    /// The present request; without a layer, one that nobody watches.
    #[cfg(feature = "tower-sessions")]
    pub(crate) fn current() -> Self {
        OBSERVED.try_with(|observed| Self(observed.clone())).unwrap_or_default()
    }

    /// Runs work that belongs to this request, also in another task.
    pub(crate) fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        OBSERVED.scope(self.0.clone(), work)
    }

    /// Runs the library and the handler.
    pub(crate) async fn run<T>(
        &self,
        store: &ReplicaStore,
        activity: Activity,
        response: impl Future<Output = T>,
    ) -> T {
        let guard = LogoutOnDrop { store, request: self };
        let response = tokio::select! {
            biased;
            response = self.scope(Replica::watch_end_all(response)) => response,
            never = self.keep_alive(store), if activity == Activity::Write => match never {},
        };
        if let Some(logout) = guard.pending_logout() {
            Box::pin(logout).await;
        }
        response
    }

    /// The response reports a failure. If the library has stored a login nevertheless, ends it.
    pub(crate) async fn undo_login(&self, store: &ReplicaStore) {
        let Some(id) = self.0.lock().login.take() else { return };
        Box::pin(self.scope(store.delete_after_failure(id))).await;
        self.0.lock().is_login_undone = true;
    }

    pub(crate) fn observed(&self) -> Observed {
        self.0.lock().clone()
    }

    async fn keep_alive(&self, store: &ReplicaStore) -> Infallible {
        let mut pause = SLOW_REQUEST;
        loop {
            tokio::time::sleep(pause).await;
            let Some(id) = self.observed().loaded else { continue };
            // After an error, try again. The request reports one that lasts when it saves.
            let left = Box::pin(store.prolong(id, LEASE)).await.unwrap_or(LEASE);
            pause = (left / 2).clamp(SLOW_REQUEST, LEASE / 2);
        }
    }
}

/// Keeps a logout if the store refuses its record, or the request is cancelled while it is stored.
struct LogoutOnDrop<'r> {
    store: &'r ReplicaStore,
    request: &'r Request,
}

impl LogoutOnDrop<'_> {
    fn pending_logout(&self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let id = self.request.0.lock().pending_logout.take()?;
        let store = self.store.clone();
        Some(self.request.scope(async move { store.delete_after_failure(id).await }))
    }
}

impl Drop for LogoutOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(logout) = self.pending_logout() {
            self.store.replica.spawn(logout);
        }
    }
}
