//! The store itself, independent of any session library.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use replica::{
    Ack, CommitError, EndReason, Error, IdPrefix, Replica, Result, Session, SessionHandle,
    SessionId, UserName,
};
use time::OffsetDateTime;

use crate::changes::{self, Data, EXPIRY, Key, SaveHistory};
use crate::request::observe;

/// Deleted sessions that may get a new id in the same request. To change an id, both
/// libraries delete the old session first, and create the new one at the end of the request.
const DELETED_MAX: usize = 4_096;

/// The next request may reach any node, without a token that says what it must have.
const ACK_LEVEL: Ack = Ack::All;

/// A session store for tower-sessions and actix-session that shares the sessions between your
/// instances. Use it in place of your Redis or memory store, and keep your handlers.
///
/// # With tower-sessions
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use axum::{Router, http::StatusCode, routing::get};
/// use replica::Replica;
/// use replica_stores::ReplicaStore;
/// use tower_sessions::{Session, SessionManagerLayer};
///
/// async fn show(session: Session) -> Result<String, StatusCode> {
///     let theme = session.get("theme").await.or(Err(StatusCode::INTERNAL_SERVER_ERROR))?;
///     Ok(theme.unwrap_or_default())
/// }
///
/// async fn choose(session: Session, theme: String) -> Result<(), StatusCode> {
///     session.insert("theme", theme).await.or(Err(StatusCode::INTERNAL_SERVER_ERROR))
/// }
///
/// let replica = Replica::local().await?; // for a cluster: Replica::start
/// let store = ReplicaStore::new(&replica);
/// let app = Router::new()
///     .route("/theme", get(show).post(choose))
///     .layer(store.layer(SessionManagerLayer::new(store.clone())));
///
/// // In a test:
/// let mut browser = replica::testing::Browser::default();
/// browser.post(&app, "/theme", "dark").await;
/// assert_eq!(browser.get(&app, "/theme").await.body(), "dark");
/// # Ok(()) }
/// ```
///
/// With axum-login, pass its `AuthManagerLayer` to `store.layer`.
///
/// # With actix-session
///
/// ```
/// # #[actix_web::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use actix_session::{Session, SessionMiddleware};
/// use actix_web::{App, cookie::Key, test, web};
/// use replica_stores::ReplicaStore;
///
/// async fn choose(session: Session) -> actix_web::Result<&'static str> {
///     session.insert("theme", "dark")?;
///     Ok("saved")
/// }
///
/// # let replica = replica::Replica::local().await?;
/// # let cookie_secret = replica::config::generate_secret();
/// let key = Key::from(cookie_secret.as_bytes()); // 64 bytes, the same on every instance
/// let store = ReplicaStore::new(&replica);
/// let app = App::new()
///     .wrap(SessionMiddleware::new(store.clone(), key))
///     .wrap(store.middleware())
///     .route("/", web::post().to(choose));
///
/// // In a test:
/// let app = test::init_service(app).await;
/// let response = test::TestRequest::post().send_request(&app).await;
/// assert!(response.response().cookies().any(|cookie| cookie.name() == "id"));
/// # Ok(()) }
/// ```
///
/// # Users and entries
///
/// A user of axum-login or actix-identity is also the user of the session here: when memory is
/// short, the session is not among the first to end, and [`Replica::end_all`] signs the user out
/// everywhere. If you keep the user yourself, name the entry with
/// [`with_user_entry`](Self::with_user_entry).
///
/// Each entry is stored on its own, as JSON, so parallel requests that write different entries keep
/// each other's writes. Do not use names that start with `replica.` in your application.
#[derive(Clone, derive_more::Debug)]
#[debug("ReplicaStore {{ replica: {replica:?}, .. }}")] // Session keys must not appear in logs.
pub struct ReplicaStore {
    pub(crate) replica: Replica,
    user_entry: Option<&'static str>,
    pub(crate) has_spare_cookies: bool,
    has_strict_logins: bool,
    has_rolling_sessions: bool,
    /// True once the store has warned that a session ends before its expiry.
    has_reported_early_end: Arc<AtomicBool>,
    /// True once the store has warned that its layer watches another cookie than the library.
    has_reported_cookie_name: Arc<AtomicBool>,
    /// True once the store has warned that the entry of the user holds no id.
    has_reported_user_entry: Arc<AtomicBool>,
    /// The latest sessions that this store has deleted and that had not ended before.
    deleted: Arc<Mutex<VecDeque<Deleted>>>,
    history: Arc<Mutex<SaveHistory>>,
    /// True once the application has deleted a session, as it does at a login.
    has_deleted: Arc<AtomicBool>,
    /// True once the store has found a user, or has warned that it finds none.
    knows_about_users: Arc<AtomicBool>,
}

/// A session that this store has deleted.
struct Deleted {
    key: Key,
    id: SessionId,
    user: Option<UserName>,
    created: SystemTime,
    /// Hashes of the names of its last entries.
    names: Vec<u64>,
}

impl ReplicaStore {
    /// A store on this node. Clones share it.
    ///
    /// Create it before you await [`Replica::ready`]. Otherwise the node may bootstrap a cluster
    /// without a quorum.
    ///
    /// See the example of [`ReplicaStore`].
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        replica.serve_without_tokens();
        Self {
            replica: replica.clone(),
            user_entry: None,
            has_spare_cookies: false,
            has_strict_logins: false,
            has_rolling_sessions: !replica.config().session().is_absolute_timeout_set,
            has_reported_early_end: Arc::default(),
            has_reported_cookie_name: Arc::default(),
            has_reported_user_entry: Arc::default(),
            deleted: Arc::default(),
            history: Arc::default(),
            has_deleted: Arc::default(),
            knows_about_users: Arc::default(),
        }
    }

    /// Names the entry in which your application keeps the id of the signed-in user, as a string or
    /// a number. [`Replica::end_all`] then finds the user's sessions.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// let store = replica_stores::ReplicaStore::new(&replica).with_user_entry("user_id");
    /// # let session = tower_sessions::Session::new(None, std::sync::Arc::new(store), None);
    ///
    /// // In your login handler, after you have checked the password:
    /// session.insert("user_id", 42).await?;
    /// # session.save().await?;
    ///
    /// // Later, on any node:
    /// assert_eq!(replica.end_all("42").await?.ended, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// A login gets a new session id. With tower-sessions that needs `ReplicaStore::layer`, or
    /// `cycle_id` after you have written the entry; the store logs an error without both.
    ///
    /// If the entry holds a struct, the login works, but [`Replica::end_all`] does not find the user
    /// by a field of it, and the store warns once. Keep the id in an entry of its own.
    ///
    /// The entry of axum-login needs no name here, whatever its `with_data_key`. That of
    /// actix-identity does if you change its `id_key`.
    #[must_use]
    pub fn with_user_entry(mut self, name: &'static str) -> Self {
        self.user_entry = Some(name);
        self
    }

    /// Keeps a user signed in when a request arrives without the session cookie, and starts a
    /// second session.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// let store = replica_stores::ReplicaStore::new(&replica).with_spare_cookies();
    /// # Ok(()) }
    /// ```
    ///
    /// A browser omits the cookie when another site, such as a payment page, posts a form to yours.
    /// It also has none yet when a script sends a request during a new visitor's login. If the
    /// handler then writes to the session, the new cookie normally overwrites the user's cookie.
    /// With this option, the user stays signed in, and the second session is lost instead.
    ///
    /// The store's layer or middleware uses two more cookies for this: `id.fallback` holds an
    /// anonymous session, and `id.user` shows that a user is signed in.
    ///
    /// Turn it on only if all of these hold:
    ///
    /// - The store [knows your users](Self::with_user_entry), or you change the id at every login.
    /// - No other site posts to a logout handler that calls `flush` or `clear`, and then `insert`.
    ///   That looks like a second session, so the user would stay signed in.
    /// - Every route and service that reads the cookie has the store's layer or middleware.
    #[must_use]
    pub const fn with_spare_cookies(mut self) -> Self {
        self.has_spare_cookies = true;
        self
    }

    /// Lets the layer of this store undo a login at any 4xx, as it does at a 5xx, a 408 or a gRPC
    /// error. The session from before the login ends too.
    ///
    /// Leave it off if a login may come with such a status: a 401 that asks for a second factor, or
    /// an automatic login before a 404. With tower-sessions, you can `save` those logins instead.
    #[must_use]
    pub const fn with_strict_logins(mut self) -> Self {
        self.has_strict_logins = true;
        self
    }

    /// Lets a new session live as long as your library moves its expiry, even if
    /// `session.absolute_timeout` is set. Without that setting, this is the default. With it, a
    /// session otherwise ends at that age or at its first expiry, whichever is later.
    #[must_use]
    pub const fn with_rolling_sessions(mut self) -> Self {
        self.has_rolling_sessions = true;
        self
    }

    /// Creates a session and returns its id. `generate_id` returns a random id that begins with the
    /// given bytes.
    pub(crate) async fn create_session(
        &self,
        data: &mut Data,
        expiry: OffsetDateTime,
        generate_id: impl FnOnce(IdPrefix) -> SessionId,
    ) -> Result<SessionId> {
        self.replica.warn_without_drain();
        observe(|request| request.is_storing = true);
        // If the session that the request replaces had ended before, perhaps by a logout, only the
        // changes of this request outlive it.
        let origin = changes::origin(data);
        let old = origin.and_then(|key| self.take_deleted(key));
        let remaining = old.as_ref().map_or(&[][..], |old| &old.names);
        let entries = changes::inherited(data, remaining, &self.history);
        let user = self.user_of(&entries);
        // After `clear`, the loaded user looks like a change, and would outlive a parallel logout.
        if observe(|it| it.has_lost_user && it.loaded_user == user) == Some(true)
            && user.is_some()
            && !Replica::has_called_end_all()
        {
            return Err(CommitError::Gone(None).into());
        }
        // Without its origin, the record was flushed: a logout, and then perhaps a message.
        if origin.is_none() && observe(|it| it.deleted == it.deleted_elsewhere) == Some(true) {
            self.finish_logout().await;
        }
        let lifetime = (expiry - OffsetDateTime::now_utc()).try_into().unwrap_or_default();
        if user.is_none() && self.has_deleted.load(Ordering::Relaxed) {
            self.warn_about_unknown_users();
        }
        let session = self.replica.new_session_with(user.as_deref(), lifetime, generate_id)?;
        if self.has_rolling_sessions {
            session.make_rolling();
        }
        let renewed = old.filter(|old| old.user == session.user());
        let continued = renewed.as_ref().filter(|old| old.user.is_some());
        if let Some(old) = &continued {
            session.continue_from(old.id.clone());
        }
        session.set(EXPIRY, milliseconds(expiry))?;
        for (name, value) in &entries {
            session.set(changes::register(name)?, value)?;
        }
        session.set_ack_level(ACK_LEVEL);
        session.save().await?;
        if let Some(old) = &continued {
            self.check_successor(&session, &old.id).await?;
        }
        // Between the deletion and the creation there was no session for an operator to end.
        if let Some(old) = &renewed
            && self.replica.has_ended_everybody_since(&old.id, old.created).await
        {
            session.sign_out();
            session.save().await?;
            return Err(CommitError::Gone(None).into());
        }
        let id = session.id().ok_or(CommitError::Gone(None))?;
        *data = entries;
        changes::mark_as_loaded(data, &id, &mut self.history.lock());
        observe(|request| {
            request.has_written = true;
            request.created = Some(id.clone());
            request.changes_id |= user.is_some();
            request.signed_in = session.handle().filter(|_| user.is_some());
            let is_new = user != request.loaded_user && user != request.saved_user;
            request.login = (user.is_some() && is_new).then(|| id.clone());
            request.saved_user = user;
        });
        Ok(id)
    }

    /// Writes what the request has changed; without data, only the expiry.
    ///
    /// Fails if the session has ended. Both libraries then send no cookie, which could replace the
    /// cookie of a new login. That is not needed if no change is lost and a layer holds the cookie
    /// back, or if the request has cleared the session, as a logout.
    pub(crate) async fn save_session(
        &self,
        id: SessionId,
        data: Option<&Data>,
        expiry: OffsetDateTime,
    ) -> Result<()> {
        let loaded_user = observe(|request| request.loaded_user.clone()).flatten();
        let signs_out = data.is_some_and(|data| self.signs_out(data, loaded_user.as_deref()));
        observe(|request| {
            request.is_storing = true;
            request.pending_logout = signs_out.then(|| id.clone());
        });
        let written = self.write(id.clone(), data, expiry).await;
        if written.as_ref().is_err_and(|error| !is_gone(error)) {
            return written;
        }
        observe(|request| {
            request.pending_logout = None;
            request.has_written |= written.is_ok();
            request.signed_in.take_if(|_| signs_out);
            request.saved_user = data.filter(|_| written.is_ok()).and_then(|it| self.user_of(it));
        });
        if written.is_ok() {
            return written;
        }
        if data.is_some_and(|data| self.is_cleared(data))
            && self.replica.open_for_login(id.clone(), None).await.ended()
                == Some(EndReason::Logout)
        {
            self.end_successor(&id).await;
        }
        let has_layer = observe(|request| request.is_outlived = true).is_some();
        let loses_nothing = data.is_none_or(|data| changes::changes_nothing(data, &self.history));
        if (has_layer && loses_nothing) || data.is_some_and(Data::is_empty) {
            Ok(())
        } else {
            written
        }
    }

    async fn write(
        &self,
        id: SessionId,
        data: Option<&Data>,
        expiry: OffsetDateTime,
    ) -> Result<()> {
        let session = self.replica.open(id, None).await?;
        if expiry_of(&session)?.is_none() {
            return Err(CommitError::Gone(None).into());
        }
        let saved = data.map(|data| changes::apply(&session, data, &self.history)).transpose()?;
        if session.get(EXPIRY)? != Some(milliseconds(expiry)) {
            session.set(EXPIRY, milliseconds(expiry))?;
        }
        let user = data.and_then(|data| self.user_of(data));
        if user.is_some_and(|user| session.user().is_none_or(|known| known.as_str() != user)) {
            tracing::error!(
                "a user has signed in without a new session id, so end_all cannot sign this user \
                 out: with tower-sessions, use ReplicaStore::layer or call cycle_id at each login"
            );
        }
        session.set_ack_level(ACK_LEVEL);
        session.save().await?;
        self.history.lock().extend(saved.unwrap_or_default());
        self.warn_of_early_end(&session, expiry);
        Ok(())
    }

    /// Warns once if a session gets less than half of the time that the application has asked for.
    /// The libraries move the expiry at every write, so a small difference is no mistake.
    fn warn_of_early_end(&self, session: &Session, expiry: OffsetDateTime) {
        let Some(end) = session.expires().map(OffsetDateTime::from) else { return };
        let is_early = expiry > end && expiry - end > end - OffsetDateTime::now_utc();
        if is_early && !self.has_reported_early_end.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "a session will end long before the expiry that the application has set: to keep \
                 active users signed in, unset session.absolute_timeout or use \
                 ReplicaStore::with_rolling_sessions; to give a session a longer expiry than its \
                 first one, also change its id"
            );
        }
    }

    /// Moves the expiry of a live session to `lease` from now, if less than half of that is left.
    /// Returns the time that is left.
    pub(crate) async fn prolong(&self, id: SessionId, lease: Duration) -> Result<Duration> {
        let session = self.replica.open(id, None).await?;
        let expiry = expiry_of(&session)?.ok_or(CommitError::Gone(None))?;
        let now = OffsetDateTime::now_utc();
        let left: Duration = (expiry - now).try_into().unwrap_or_default();
        if left >= lease / 2 {
            return Ok(left);
        }
        // An expiry that the application sets meanwhile wins.
        session.update_if(EXPIRY, |_| milliseconds(now + lease))?;
        session.set_ack_level(ACK_LEVEL);
        session.save().await?;
        Ok(lease)
    }

    /// Returns a session that exists and has not expired.
    pub(crate) async fn load_session(
        &self,
        id: SessionId,
    ) -> Result<Option<(Data, OffsetDateTime)>> {
        self.replica.warn_without_drain();
        observe(|request| request.has_looked_up = true);
        let session = self.replica.open(id.clone(), None).await?;
        let Some(expiry) = expiry_of(&session)? else {
            note_if_deleted_elsewhere(&session, &id);
            // This request may be a logout, which the libraries pass on only for a loaded session.
            if !session.exists() && session.ended().is_none() && self.replica.lacks_logs() {
                session.sign_out();
                session.save().await?;
            }
            return Ok(None);
        };
        let mut data = changes::entries(&session)?;
        changes::mark_as_loaded(&mut data, &id, &mut self.history.lock());
        observe(|request| {
            request.loaded = Some(id);
            request.loaded_user = self.user_of(&data);
            request.signed_in = session.handle().filter(|_| request.loaded_user.is_some());
        });
        Ok(Some((data, expiry)))
    }

    /// True if this session is alive, and has a user.
    pub(crate) async fn is_signed_in(&self, handle: SessionHandle) -> Result<bool> {
        let Some(session) = self.replica.open_by_handle(handle).await? else { return Ok(false) };
        Ok(expiry_of(&session)?.is_some() && self.stored_user(&session)?.is_some())
    }

    /// Ends a session on all nodes.
    pub(crate) async fn delete_session(&self, id: SessionId) -> Result<()> {
        let key = id.key().0;
        observe(|request| {
            request.is_storing = true;
            request.pending_logout = Some(id.clone());
        });
        let session = self.replica.open_for_login(id.clone(), None).await;
        // The `save` below completes even if the request is cancelled.
        observe(|request| {
            request.pending_logout = None;
            request.has_lost_user |= request.signed_in.is_some()
                && session.is_available()
                && self.stored_user(&session).is_ok_and(|user| user.is_none());
        });
        self.has_deleted.store(true, Ordering::Relaxed);
        self.knows_about_users.fetch_or(session.is_signed_in(), Ordering::Relaxed);
        note_if_deleted_elsewhere(&session, &id);
        let live = session.created().filter(|_| session.exists()).map(|created| Deleted {
            created,
            key,
            id: id.clone(),
            user: session.user(),
            names: changes::name_hashes(&session),
        });
        // The libraries change an id by deleting it first. A node that has withdrawn would carry that
        // out, and then refuse the new session.
        if self.replica.is_withdrawn() {
            return Err(CommitError::Unavailable.into());
        }
        session.sign_out();
        session.save().await?;
        self.take_deleted(key);
        if let Some(live) = live {
            let mut deleted = self.deleted.lock();
            if deleted.len() >= DELETED_MAX {
                deleted.pop_front();
            }
            deleted.push_back(live);
        }
        observe(|request| {
            request.deleted = Some(id);
            request.signed_in = None;
            request.changes_id = true;
        });
        Ok(())
    }

    /// Ends the session of a request that has signed in or out, and then failed.
    pub(crate) async fn delete_after_failure(&self, id: SessionId) {
        if let Err(error) = self.delete_session(id).await {
            tracing::error!(%error, "a request has failed, and its session could not be ended");
        }
    }

    /// What a session was when this store deleted it.
    fn take_deleted(&self, key: Key) -> Option<Deleted> {
        let mut deleted = self.deleted.lock();
        let index = deleted.iter().rposition(|known| known.key == key)?;
        deleted.remove(index)
    }

    /// The user who is signed in.
    pub(crate) fn user_of(&self, data: &Data) -> Option<String> {
        let user = crate::user::user_of(data, self.user_entry)?;
        self.knows_about_users.store(true, Ordering::Relaxed);
        if !user.is_id && !self.has_reported_user_entry.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "the entry of the user holds neither a number nor a string of up to 255 bytes, so \
                 end_all with a plain id signs nobody out: keep the id in an entry of its own, and \
                 name that entry with ReplicaStore::with_user_entry"
            );
        }
        Some(user.name)
    }

    /// The user in the entries. Unlike [`Session::user`], it is gone after a logout by `clear`.
    pub(crate) fn stored_user(&self, session: &Session) -> Result<Option<String>> {
        Ok(self.user_of(&changes::entries(session)?))
    }

    /// True if a login must not outlive a response with this HTTP status.
    pub(crate) const fn undoes_login_at(&self, status: u16) -> bool {
        matches!(status, 408 | 500..) || (self.has_strict_logins && status >= 400)
    }

    /// True if the request has put another user into this record. A session cannot change its user.
    pub(crate) fn signs_in(&self, data: &Data) -> bool {
        let user = self.user_of(data);
        user.is_some() && user != changes::loaded_data(data).and_then(|loaded| self.user_of(loaded))
    }

    /// True if this record [is cleared](Self::is_cleared), and has not got its user back.
    pub(crate) fn signs_out(&self, data: &Data, loaded_user: Option<&str>) -> bool {
        self.is_cleared(data)
            && (loaded_user.is_none() || self.user_of(data).as_deref() != loaded_user)
    }

    /// True if the request has cleared this record, or removed its user.
    pub(crate) fn is_cleared(&self, data: &Data) -> bool {
        changes::loaded_data(data)
            .is_none_or(|loaded| self.user_of(loaded).is_some() && self.user_of(data).is_none())
    }

    pub(crate) fn warn_about_cookie_name(&self, name: &str) {
        if !self.has_reported_cookie_name.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "the session cookie is not named {name:?}, so a late request can sign its user out: \
                 pass the name to with_cookie_name of ReplicaStore::layer or ReplicaStore::middleware"
            );
        }
    }

    fn warn_about_unknown_users(&self) {
        if !self.knows_about_users.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "the store finds no user in the sessions of this application, so end_all signs \
                 nobody out: name the entry of the user with ReplicaStore::with_user_entry"
            );
        }
    }
}

fn note_if_deleted_elsewhere(session: &Session, id: &SessionId) {
    observe(|request| {
        if session.ended() == Some(EndReason::Logout) && request.deleted.as_ref() != Some(id) {
            request.deleted_elsewhere = Some(id.clone());
        }
    });
}

/// True if the session has ended or expired.
pub(crate) fn is_gone(error: &Error) -> bool {
    matches!(error, Error::Commit(CommitError::Gone(_)))
}

/// `None` if the session has ended or expired.
fn expiry_of(session: &Session) -> Result<Option<OffsetDateTime>> {
    let expiry = session.get(EXPIRY)?.and_then(date);
    Ok(expiry.filter(|date| *date > OffsetDateTime::now_utc()))
}

fn milliseconds(date: OffsetDateTime) -> i64 {
    i64::try_from(date.unix_timestamp_nanos() / 1_000_000).unwrap_or(i64::MAX)
}

fn date(milliseconds: i64) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(milliseconds) * 1_000_000).ok()
}
