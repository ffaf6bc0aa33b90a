//! The session handle: applications read and edit a session through it.

mod adapter;
mod attributes;
pub(crate) mod commit;
mod ended;
pub(crate) mod events;
pub(crate) mod finish_on_drop;
pub(crate) mod form_key;
pub(crate) mod key;
pub(crate) mod namespace;
pub(crate) mod new_id;
pub(crate) mod refresh_token;
pub(crate) mod remember;
mod repeats;
pub(crate) mod rotated_ids;
pub(crate) mod sign_in;
mod successor;
pub(crate) mod users;
pub(crate) mod working_copy;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use protocol::Ack;
use session::{Edit, EndReason, SessionId, Time, UserName};

use crate::cluster::driver::Driver;
use crate::error::{Error, OpenError, Result};
use crate::replica::Replica;
use crate::session::key::Key as _;
use crate::session::namespace::without_namespace;
use crate::session::sign_in::{Attributes, PERSISTENT, SignIn};
use crate::session::working_copy::{Keep, WorkingCopy};

/// The session of one visitor, during one request.
///
/// Each request works on its own copy. Reads see the session as it was opened, plus the edits of
/// this request. All edits are committed together: by the layer after the handler, or by
/// [`save`](Self::save). Clones share the same copy. Only `save` waits for other nodes.
///
/// The first edit creates the session.
#[derive(Clone)]
pub struct Session(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) replica: Replica,
    working: Mutex<WorkingCopy>,
    /// Held during a commit, so that commits run one after another.
    commit_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Session {
    pub(crate) fn new(replica: Replica, working: WorkingCopy) -> Self {
        let (working, commit_lock) = (Mutex::new(working), Arc::default());
        Self(Arc::new(Inner { replica, working, commit_lock }))
    }

    pub(crate) fn working(&self) -> MutexGuard<'_, WorkingCopy> {
        self.0.working.lock()
    }

    fn driver(&self) -> &Arc<Driver> {
        &self.0.replica.shared.driver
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

    /// Signs the visitor in. A new session with a fresh id replaces this one, and the old id is
    /// refused from then on (promise P5). The absolute timeout starts again.
    ///
    /// The new session keeps the attributes if the visitor was anonymous or the same user. If
    /// another user was signed in, it starts empty, without the earlier edits of this request. Use
    /// [`sign_in_with`](Self::sign_in_with) to choose yourself.
    ///
    /// If this session ends elsewhere before the commit, the commit fails with
    /// [`CommitError::Gone`](crate::CommitError::Gone), HTTP 410, and the visitor is not signed in.
    /// The same holds if the response has an error status (see `SessionLayer`). But if another
    /// sign-in has replaced it, as after a double click, this one succeeds, and replaces the
    /// session that the other one gave the same user.
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes; 128 until the cluster speaks wire version
    /// 5.
    pub fn sign_in(&self, user: &str) -> Result<()> {
        self.sign_in_with(user, SignIn::new())
    }

    /// Like [`sign_in`](Self::sign_in), with [`SignIn`] options: other timeouts, cookies that
    /// outlive the browser, and whether the new session keeps the attributes. To change the
    /// timeouts later, use [`set_idle_timeout`](Self::set_idle_timeout) and
    /// [`set_absolute_timeout`](Self::set_absolute_timeout).
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes; or the attributes are to be kept, but the
    /// session is not [available](Self::is_available).
    pub fn sign_in_with(&self, user: &str, options: impl Into<SignIn>) -> Result<()> {
        let options = options.into();
        if options.attributes == Some(Attributes::Keep) && !self.is_available() {
            return Err(OpenError::Unavailable.into());
        }
        let user = self.0.replica.user_name(user)?;
        self.working().sign_in(user.clone(), options);
        self.plan_refresh_token(&user, options);
        if options.is_persistent {
            self.set_reserved(PERSISTENT, true)
        } else if self.is_persistent() {
            Ok(self.working().edit(Edit::Remove(PERSISTENT.into_name()))?)
        } else {
            Ok(())
        }
    }

    fn is_persistent(&self) -> bool {
        self.get(PERSISTENT).is_ok_and(|value| value == Some(true))
    }

    /// How long the cookies of this session last; `None` if until the browser is closed.
    #[cfg(feature = "axum")]
    pub(crate) fn cookie_age(&self) -> Option<Duration> {
        let now = self.driver().clock.cluster_time();
        let left_ms = self.working().data.header.hard_deadline.since(now);
        self.is_persistent().then(|| Duration::from_millis(left_ms))
    }

    /// Gives the session a fresh id and keeps its user, attributes and absolute timeout. Call it
    /// after a privilege change. As with [`sign_in`](Self::sign_in), a session that ends elsewhere
    /// before the commit stays ended.
    pub fn renew(&self) {
        self.working().renew();
    }

    /// Ends all other sessions of the user, including sessions that this node does not know yet.
    /// This one gets a fresh id, as with [`renew`](Self::renew). Call it after a password change.
    /// It does nothing unless a user is signed in.
    pub fn sign_out_others(&self) {
        self.working().sign_out_others();
        self.sign_out_if_answered();
    }

    /// Signs the visitor out. The session and its content are deleted on all nodes and never come
    /// back (promise P3). The browser's cookies are cleared, even if no node knows the session.
    ///
    /// It holds whatever the status of the response, after a panic, and in a streamed body. Later
    /// edits, such as a message for the next page, go to a new anonymous session.
    pub fn sign_out(&self) {
        self.working().sign_out();
        self.sign_out_if_answered();
    }

    /// After the response the layer commits nothing, but a sign-out must hold without `save`.
    fn sign_out_if_answered(&self) {
        let working = self.working();
        // A session that was opened by its handle has no id, and belongs to no response.
        if !working.is_answered || (working.key.is_some() && working.id.is_none()) {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let signs_out = working.signs_out();
        let others_of = working.end_others_of.clone();
        drop(working);
        let session = self.clone();
        runtime.spawn(async move {
            let ended = match others_of {
                _ if signs_out => session.commit(Keep::SignOut).await.map(drop),
                Some(user) => session.end_others(&user).await.map(drop),
                None => Ok(()),
            };
            if let Err(error) = ended {
                tracing::error!("a sign-out after the response has failed: {error}");
            }
        });
    }

    /// This request does not keep the session alive. For pages that poll for updates:
    /// otherwise an open page would keep its visitor signed in forever. Edits count as a use
    /// anyway. Call this before the handler waits for anything: after a second the request has
    /// counted.
    pub fn do_not_prolong(&self) {
        self.working().prolongs = false;
    }

    /// Discards all uncommitted changes of this request, including a sign-in or sign-out. Reads
    /// then see the session as it was before.
    pub fn discard(&self) {
        self.working().discard();
    }

    /// Sets how many nodes must acknowledge the later commits of this request, instead of
    /// `replication.ack`. With [`Ack::All`], every node serves the new data from then on, even to
    /// clients without a [token](Self::token).
    ///
    /// With `replication.ack_required`, a commit fails only if it misses both this level and the
    /// configured one. [`save`](Self::save) reports whether it has reached a higher level.
    pub fn set_ack_level(&self, level: Ack) {
        self.working().ack_level = Some(level);
    }

    // --- properties ---

    /// False before the first commit of a new session, and after the session has ended.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.working().key.is_some()
    }

    /// False if no reachable node has the session that the client named. The session then looks
    /// empty, and only [`sign_in`](Self::sign_in) and [`sign_out`](Self::sign_out) can be
    /// committed. Only [`Replica::open_for_login`](crate::Replica::open_for_login) and
    /// `LoginSession` return such a session.
    #[must_use]
    pub fn is_available(&self) -> bool {
        !self.working().is_unavailable
    }

    /// Why the session that the client named has ended; `None` if it has not ended, or no node
    /// knows.
    #[must_use]
    pub fn ended(&self) -> Option<EndReason> {
        self.working().ended
    }

    /// When the session was created; `None` if it does not [exist](Self::exists).
    #[must_use]
    pub fn created(&self) -> Option<SystemTime> {
        let working = self.working();
        working.key.map(|_| system_time(working.data.header.created.hlc.time()))
    }

    /// When the session expires if it is not used again; never later than its absolute timeout.
    /// `None` if it does not [exist](Self::exists). It may be served for a little longer.
    #[must_use]
    pub fn expires(&self) -> Option<SystemTime> {
        let working = self.working();
        let data = &working.data;
        let idle = data.last_access.plus(data.header.idle_ms);
        working.key.map(|_| system_time(idle.min(data.header.hard_deadline)))
    }

    /// The secret session id, for programs without the web layer; `None` if the session does not
    /// [exist](Self::exists).
    #[must_use]
    pub fn id(&self) -> Option<SessionId> {
        self.working().id.clone()
    }

    /// The signed version token. The client must send it with its next request to read its own
    /// writes.
    #[must_use]
    pub fn token(&self) -> Option<String> {
        let working = self.working();

        Some(self.0.replica.shared.keys.read().sign(working.key?, &working.token()?))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let working = self.working.get_mut();
        if working.is_answered && working.is_dirty() {
            self.replica.shared.driver.meters.edits_unsaved.count();
            tracing::error!("edits made after the response are lost: save() them");
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("id", &self.id()).finish_non_exhaustive()
    }
}

pub(crate) fn system_time(time: Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(time.0)
}
