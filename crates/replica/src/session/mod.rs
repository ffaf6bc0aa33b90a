//! The session handle: applications read and edit a session through it.
//!
//! A [`Session`] holds a [`WorkingCopy`], in which the handler makes a [`plan`]. [`commit`] carries
//! the plan out through the [`Repository`], which asks the driver; [`login`] and [`logout`] have the
//! steps that change the id. The working copy is private to this module: the web layer hands a
//! `Client` to `request`, and gets a `Reply`.

mod attributes;
mod commit;
#[cfg(feature = "axum")]
mod csrf;
mod ended;
pub(crate) mod events;
mod example_mark;
mod failure;
pub(crate) mod finish_on_drop;
mod form_key;
mod found;
pub(crate) mod key;
mod login;
mod logout;
pub(crate) mod namespace;
mod new_id;
mod open;
pub(crate) mod plan;
mod refresh_cookie;
pub(crate) mod refresh_token;
mod remember;
mod repeats;
pub(crate) mod repository;
#[cfg(feature = "axum")]
pub(crate) mod request;
#[cfg(feature = "axum")]
mod resume;
mod rotated_ids;
pub(crate) mod sign_in;
mod successor;
pub(crate) mod time;
pub(crate) mod users;
mod working_copy;

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use protocol::Ack;
use session::{EndReason, SessionId, UserName};
use tokio::sync::Semaphore;

use crate::error::{Error, Result};
use crate::session::namespace::without_namespace;
use crate::session::repository::Repository;
pub(crate) use crate::session::time::system_time;
use crate::session::users::SessionHandle;
use crate::session::working_copy::WorkingCopy;

/// The session of one visitor, during one request.
///
/// Each request works on its own copy. Reads see the session as it was opened, plus the edits of
/// this request. All edits are committed together: by the layer after the handler, or by
/// [`save`](Self::save). Clones share the same copy. Only `save` waits for other nodes.
///
/// The first edit creates the session.
#[derive(Clone)]
pub struct Session(Arc<Inner>);

struct Inner {
    repository: Arc<Repository>,
    working: Mutex<WorkingCopy>,
    /// Has one permit, which a commit holds, so that commits run one after another.
    commit_lock: Semaphore,
}

impl Session {
    fn new(repository: &Arc<Repository>, working: WorkingCopy) -> Self {
        let repository = repository.clone();
        Self(Arc::new(Inner {
            repository,
            working: Mutex::new(working),
            commit_lock: Semaphore::new(1),
        }))
    }

    fn working(&self) -> MutexGuard<'_, WorkingCopy> {
        self.0.working.lock()
    }

    pub(crate) fn repository(&self) -> &Arc<Repository> {
        &self.0.repository
    }

    // --- user ---

    /// The signed-in user; `None` for an anonymous session.
    #[must_use]
    pub fn user(&self) -> Option<UserName> {
        self.working().user().cloned().map(without_namespace)
    }

    /// The signed-in user.
    ///
    /// # Errors
    /// [`Error::NotSignedIn`], which is HTTP 401.
    pub fn require_user(&self) -> Result<UserName> {
        self.user().ok_or(Error::NotSignedIn)
    }

    /// True if a user is signed in.
    #[must_use]
    pub fn is_signed_in(&self) -> bool {
        self.user().is_some()
    }

    /// `user` is the stored name, with its namespace.
    pub(crate) fn belongs_to(&self, user: &UserName) -> bool {
        self.working().user() == Some(user)
    }

    // --- commits ---

    /// This request does not keep the session alive. For pages that poll for updates:
    /// otherwise an open page would keep its visitor signed in forever. Edits count as a use
    /// anyway. Call this before the handler waits for anything: after a second the request has
    /// counted.
    pub fn do_not_prolong(&self) {
        self.working().options.prolongs = false;
    }

    /// Discards all uncommitted changes of this request, including a sign-in or sign-out. Reads
    /// then see the session as it was before.
    pub fn discard(&self) {
        self.working().discard();
    }

    /// Discards what a response with status 500 would discard: all uncommitted changes except
    /// [`sign_out`](Self::sign_out) and [`sign_out_others`](Self::sign_out_others). Call it where a
    /// failure has another status, as in GraphQL.
    pub fn discard_except_sign_out(&self) {
        self.working().limit_to(plan::Scope::Endings);
    }

    /// Sets how many nodes must acknowledge the later commits of this request, instead of
    /// `replication.ack`. With [`Ack::All`], every node serves the new data from then on, even to
    /// clients without a [token](Self::token).
    ///
    /// With `replication.ack_required`, a commit fails only if it misses both this level and the
    /// configured one. [`save`](Self::save) reports whether it has reached a higher level.
    pub fn set_ack_level(&self, level: Ack) {
        self.working().options.ack_level = Some(level);
    }

    // --- properties ---

    /// False before the first commit of a new session, and after the session has ended.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.working().found.exists()
    }

    /// False if no reachable node has the session that the client named. The session then looks
    /// empty, and only [`sign_in`](Self::sign_in) and [`sign_out`](Self::sign_out) can be
    /// committed. Only [`Replica::open_for_login`](crate::Replica::open_for_login) and
    /// `LoginSession` return such a session.
    #[must_use]
    pub fn is_available(&self) -> bool {
        !self.working().found.is_unavailable()
    }

    /// Why the session that the client named has ended; `None` if it has not ended, or no node
    /// knows.
    #[must_use]
    pub fn ended(&self) -> Option<EndReason> {
        self.working().found.ended()
    }

    /// When the session was created; `None` if it does not [exist](Self::exists).
    #[must_use]
    pub fn created(&self) -> Option<SystemTime> {
        let working = self.working();
        working.found.key().map(|_| system_time(working.data.header.created.hlc.time()))
    }

    /// When the session expires if it is not used again; never later than its absolute timeout.
    /// `None` if it does not [exist](Self::exists). It may be served for a little longer.
    ///
    /// In a web request, this is the time that holds after the response: the request counts as a
    /// use unless it has called [`do_not_prolong`](Self::do_not_prolong), and new timeouts apply.
    #[must_use]
    pub fn expires(&self) -> Option<SystemTime> {
        let working = self.working();
        if !working.found.exists() {
            return None;
        }
        if working.awaits_new_id() {
            let next = self.repository().creation(&working.new_session(), None);
            let end = self.repository().now().plus(next.idle_ms.min(next.absolute_ms));
            return Some(system_time(next.deadline.map_or(end, |deadline| deadline.min(end))));
        }
        let header = &working.data.header;
        Some(system_time(working.last_use().plus(header.idle_ms).min(header.hard_deadline)))
    }

    /// The secret session id, for programs without the web layer; `None` if the session does not
    /// [exist](Self::exists). After a sign-in or a renewal, [`save`](Self::save) first: until then
    /// this is the id that ends.
    #[must_use]
    pub fn id(&self) -> Option<SessionId> {
        self.working().found.id().cloned()
    }

    /// Names this session in lists; `None` if it does not [exist](Self::exists).
    ///
    /// After [`sign_in`](Self::sign_in), [`renew`](Self::renew) or a new timeout, this names the
    /// session that the next commit creates. If that commit fails, no session gets this handle.
    #[must_use]
    pub fn handle(&self) -> Option<SessionHandle> {
        let mut working = self.working();
        if !working.awaits_new_id() {
            return working.found.key().map(SessionHandle);
        }
        // A running commit has taken the id of the new session out of the plan.
        if self.0.commit_lock.available_permits() == 0 {
            return None;
        }
        let id = working.next_id(|user| self.repository().generate_id(user));
        Some(SessionHandle(id.key()))
    }

    /// The signed version token. The client must send it with its next request to read its own
    /// writes.
    #[must_use]
    pub fn token(&self) -> Option<String> {
        let working = self.working();
        Some(self.repository().sign(working.found.key()?, &working.version_token()?))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let working = self.working.get_mut();
        if working.done.is_answered && working.is_dirty() {
            self.repository.driver.meters.edits_unsaved.count();
            tracing::error!("edits made after the response are lost: save() them");
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("id", &self.id()).finish_non_exhaustive()
    }
}
