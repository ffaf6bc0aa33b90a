//! The session handle: applications read and edit a session through it.
//!
//! A [`Session`] holds a [`WorkingCopy`], in which the handler makes a plan. [`commit`] carries the
//! plan out through the [`Repository`], which asks the driver. The working copy is private to this
//! module: the web layer hands a `Client` to `request`, and gets a `Reply`.
//!
//! From the bottom up; no module imports a later one:
//!
//! | module | job |
//! |---|---|
//! | [`key`] | typed names of attributes |
//! | [`repository`] | reads and commits of one application |
//! | [`users`] | handles, lists and events |
//! | [`credentials`] | refresh tokens and stamps |
//! | [`working_copy`] | what a request has read, plans and has done, as plain data |
//! | [`open`], [`ended`] | gets a session, and waits for its end |
//! | [`attributes`] | plans edits |
//! | [`commit`] | the writes of an edit, a login and a logout |
//! | [`logins`] | plans sign-ins and sign-outs |
//! | `request` | from the cookies that arrive to the cookies that leave |

mod attributes;
pub(crate) mod commit;
pub(crate) mod credentials;
mod ended;
pub(crate) mod key;
pub(crate) mod logins;
mod open;
pub(crate) mod repository;
#[cfg(feature = "axum")]
pub(crate) mod request;
pub(crate) mod users;
pub(crate) mod working_copy;

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use protocol::Ack;
use session::{EndReason, SessionId, UserName};
use tokio::sync::Semaphore;

use crate::error::{Error, Result};
use crate::session::repository::Repository;
use crate::session::repository::namespace::without_namespace;
pub(crate) use crate::session::repository::time::system_time;
use crate::session::users::SessionHandle;
use crate::session::working_copy::WorkingCopy;
use crate::session::working_copy::plan::Scope;

/// Reads and edits the session of a visitor. Take it as an argument of your handler.
///
/// # Example
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use axum::{Router, routing::get};
/// use replica::{Register, Replica, Session, SessionLayer};
///
/// const THEME: Register<String> = Register::new("theme");
///
/// async fn show(session: Session) -> replica::Result<String> {
///     Ok(session.get(THEME)?.unwrap_or_else(|| "light".into()))
/// }
///
/// async fn choose(session: Session, theme: String) -> replica::Result<()> {
///     session.set(THEME, theme)
/// }
///
/// let replica = Replica::local().await?;
/// let app = Router::new()
///     .route("/theme", get(show).post(choose))
///     .layer(SessionLayer::new(&replica));
///
/// // In a test:
/// let mut browser = replica::testing::Browser::default();
/// assert_eq!(browser.get(&app, "/theme").await.body(), "light");
/// browser.post(&app, "/theme", "dark").await;
/// assert_eq!(browser.get(&app, "/theme").await.body(), "dark");
/// # Ok(()) }
/// ```
///
/// # Methods by task
///
/// A session holds a user, and named values that are called *attributes*.
///
/// | to | call |
/// |---|---|
/// | keep one value in a [`Register`](crate::Register) | [`get`](Self::get), [`set`](Self::set), [`take`](Self::take), [`update`](Self::update) |
/// | count with a [`Counter`](crate::Counter) | [`count`](Self::count), [`add`](Self::add), [`reset`](Self::reset) |
/// | collect values in a [`Set`](crate::Set) | [`items`](Self::items), [`contains`](Self::contains), [`insert`](Self::insert), [`withdraw`](Self::withdraw) |
/// | leave [`Messages`](crate::Messages) for the next page | [`push`](Self::push), [`take_all`](Self::take_all) |
/// | delete any attribute | [`remove`](Self::remove) |
/// | sign in and out | [`sign_in`](Self::sign_in), [`sign_in_with`](Self::sign_in_with), [`sign_out`](Self::sign_out), [`sign_out_others`](Self::sign_out_others) |
/// | see who is signed in | [`user`](Self::user), [`require_user`](Self::require_user), [`signed_in_at`](Self::signed_in_at) |
/// | end logins when a password changes | [`SignIn::stamp`](crate::SignIn::stamp), [`check_stamp`](Self::check_stamp), [`change_stamp`](Self::change_stamp) |
/// | store or drop the edits now | [`save`](Self::save), [`discard`](Self::discard) |
///
/// # When edits are stored
///
/// Each request works on its own copy, so reads and edits need no `await`. Reads see the session as
/// it was opened, plus the edits of this request. Clones share the same copy.
///
/// After the handler, `SessionLayer` *commits* the edits: it stores them all at once, unless the
/// request has failed. So a handler need not call [`save`](Self::save). Code outside of a request
/// must call it, as some of the examples below do.
///
/// The first edit creates the session and its cookies. Until then, a visitor uses no memory.
///
/// # When nodes are down
///
/// If all nodes with the session are unreachable, the response is 503 and the handler does not
/// run. Login and logout handlers take `LoginSession` instead, which works even then.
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
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// fn greeting(session: &replica::Session) -> String {
    ///     match session.user() {
    ///         Some(user) => format!("Hello, {}.", user.as_str()),
    ///         None => "Hello, guest.".to_owned(),
    ///     }
    /// }
    ///
    /// assert_eq!(greeting(&session), "Hello, guest.");
    /// session.sign_in("ada")?;
    /// assert_eq!(greeting(&session), "Hello, ada.");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn user(&self) -> Option<UserName> {
        self.working().user().cloned().map(without_namespace)
    }

    /// Returns the signed-in user, for a handler that refuses anonymous visitors.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// assert!(matches!(session.require_user(), Err(replica::Error::NotSignedIn)));
    ///
    /// session.sign_in("ada")?;
    /// assert_eq!(session.require_user()?.as_str(), "ada");
    /// # Ok(()) }
    /// ```
    ///
    /// The name is the one that you gave to [`sign_in`](Self::sign_in). This method does not check
    /// that the account still exists in your database, or that its [stamp](Self::check_stamp) is
    /// unchanged.
    ///
    /// # Errors
    /// [`Error::NotSignedIn`], which is HTTP 401.
    pub fn require_user(&self) -> Result<UserName> {
        self.user().ok_or(Error::NotSignedIn)
    }

    /// True if a user is signed in.
    ///
    /// See the example of [`sign_out`](Self::sign_out).
    #[must_use]
    pub fn is_signed_in(&self) -> bool {
        self.user().is_some()
    }

    /// `user` is the stored name, with its namespace.
    pub(crate) fn belongs_to(&self, user: &UserName) -> bool {
        self.working().user() == Some(user)
    }

    // --- commits ---

    /// Keeps this request from resetting the idle timeout. Call it in routes that a page polls, or
    /// an open tab would keep its visitor signed in.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # use std::time::Duration;
    /// # use axum::{Router, routing::get};
    /// # use replica::{Session, SessionLayer, testing::Browser};
    /// async fn inbox(session: Session) -> replica::Result<String> {
    ///     session.do_not_prolong();
    ///     Ok(format!("No mail for {}.", session.require_user()?.as_str()))
    /// }
    ///
    /// // In a test, with the default idle timeout of 30 minutes:
    /// # let app = Router::new().route("/inbox", get(inbox)).layer(SessionLayer::new(&replica));
    /// let mut ada = Browser::signed_in(&replica, "ada").await?;
    /// for status in [200, 401] {
    ///     replica.advance_clock(Duration::from_secs(20 * 60));
    ///     assert_eq!(ada.get(&app, "/inbox").await.status(), status);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// Edits count as a use anyway. Call this before the handler waits for anything: after a second
    /// the request has counted.
    pub fn do_not_prolong(&self) {
        self.working().options.prolongs = false;
    }

    /// Discards all uncommitted changes of this request, including a sign-in or sign-out. Reads
    /// then see the session as it was before. A failed [`check_stamp`](Self::check_stamp) holds.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const STEP: replica::Register<u8> = replica::Register::new("step");
    ///
    /// session.set(STEP, 1)?;
    /// session.save().await?;
    /// session.set(STEP, 2)?;
    /// session.discard();
    /// assert_eq!(session.get(STEP)?, Some(1));
    /// # Ok(()) }
    /// ```
    pub fn discard(&self) {
        let mut working = self.working();
        let is_outdated = working.plan.is_outdated && working.plan.step.signs_out();
        working.discard();
        if is_outdated {
            working.sign_out_outdated();
        }
    }

    /// Discards what a response with status 500 would discard: all uncommitted changes except
    /// [`sign_out`](Self::sign_out), [`sign_out_others`](Self::sign_out_others) and
    /// [`change_stamp`](Self::change_stamp). Call it where a failure has another status, as in
    /// GraphQL.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// session.sign_in("ada")?;
    /// session.discard_except_sign_out(); // a later step of the request has failed
    /// assert!(!session.is_signed_in());
    /// # Ok(()) }
    /// ```
    pub fn discard_except_sign_out(&self) {
        self.working().limit_to(Scope::Endings);
    }

    /// Sets how many nodes must acknowledge the later commits of this request, instead of
    /// `replication.ack`. With [`Ack::All`], every node serves the new data from then on, even to
    /// clients without a [token](Self::token).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use replica::{Ack, Register};
    ///
    /// const ORDER: Register<u64> = Register::new("order");
    ///
    /// let nodes = replica::testing::cluster::<3>().await?;
    /// let session = nodes[0].new_session();
    /// session.set_ack_level(Ack::All);
    /// session.set(ORDER, 17)?;
    /// let report = session.save().await?;
    /// assert_eq!(report.asked, 2); // both other nodes
    /// println!("{} of them have confirmed the order in time", report.got);
    /// # Ok(()) }
    /// ```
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
    /// knows. After a timeout it is [`EndReason::Expired`], for a guest too, if the client has sent
    /// the session's [token](Self::token). It is `None` again once the client has a new session, as
    /// after "stay signed in".
    #[must_use]
    pub fn ended(&self) -> Option<EndReason> {
        self.working().found.ended()
    }

    /// When the session got its present id; `None` if it does not [exist](Self::exists).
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
    ///
    /// See the example of [`Replica::open`](crate::Replica::open).
    #[must_use]
    pub fn id(&self) -> Option<SessionId> {
        self.working().found.id().cloned()
    }

    /// Names this session in lists; `None` if it does not [exist](Self::exists).
    ///
    /// See the example of [`Replica::sessions_of`](crate::Replica::sessions_of).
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
    ///
    /// See the example of [`Replica::open`](crate::Replica::open).
    #[must_use]
    pub fn token(&self) -> Option<String> {
        let working = self.working();
        let repository = self.repository();
        let version_token = working.version_token()?;
        Some(repository.sign_with_side(working.found.key()?, &version_token, repository.now()))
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
