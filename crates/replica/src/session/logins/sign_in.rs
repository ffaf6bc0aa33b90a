//! Sign-in, renewal and sign-out. These methods only plan them; the next commit carries them out.

use std::time::Duration;

use session::Edit;

use crate::error::{OpenError, Result};
use crate::session::Session;
use crate::session::credentials::refresh_token::Validity;
use crate::session::credentials::stamp::StampDigest;
use crate::session::key::{Key as _, Register};
use crate::session::repository::failure::Failure;
use crate::session::repository::time::{Lifetime, TimeLimit};
use crate::session::working_copy::plan::{Attributes, Scope};

/// Set in sessions whose cookies outlive the browser.
const PERSISTENT: Register<bool> = Register::new(session::reserved::PERSISTENT);

/// Chooses how long a login lasts, and gives it a [stamp](Self::stamp). Pass it to
/// [`Session::sign_in_with`].
///
/// By default, a login ends after 30 minutes without use, after 24 hours, or when the browser is
/// closed.
///
/// # Example
///
/// A login with a "stay signed in" checkbox:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let replica = replica::Replica::local().await?;
/// use std::time::Duration;
///
/// use replica::{Session, SignIn};
///
/// const DAY: Duration = Duration::from_secs(24 * 3600);
///
/// /// Call this after you have checked the password.
/// fn finish_login(session: &Session, user: &str, stay: bool) -> replica::Result<()> {
///     let mut options = SignIn::new().idle_timeout(Duration::from_secs(15 * 60));
///     if stay {
///         options = options.remember_rolling(14 * DAY);
///     }
///     session.sign_in_with(user, options)
/// }
/// # use axum::routing::{get, post};
/// # let login = async |session, user: String| finish_login(&session, &user, user == "ada");
/// # let app = axum::Router::new()
/// #     .route("/login", post(login))
/// #     .route("/account", get(async |_: replica::AuthUser| ()))
/// #     .layer(replica::SessionLayer::new(&replica));
/// # let mut ada = replica::testing::Browser::default();
/// # let mut bob = replica::testing::Browser::default();
/// # ada.post(&app, "/login", "ada").await;
/// # bob.post(&app, "/login", "bob").await;
///
/// // In a test, where Ada has ticked the box and Bob has not:
/// replica.advance_clock(7 * DAY);
/// assert_eq!(ada.get(&app, "/account").await.status(), 200);
/// assert_eq!(bob.get(&app, "/account").await.status(), 401);
/// # Ok(()) }
/// ```
///
/// Ada is still signed in, but in a new session without the old attributes, such as a cart. To keep
/// those too, let the session itself last longer: see [`persistent`](Self::persistent).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct SignIn {
    attributes: Option<Attributes>,
    idle: Option<Duration>,
    absolute: Option<Duration>,
    is_persistent: bool,
    remember: Option<Validity>,
    stamp: Option<StampDigest>,
}

impl SignIn {
    /// The configured timeouts, and cookies that last until the browser is closed.
    ///
    /// See the example of [`SignIn`].
    pub const fn new() -> Self {
        Self {
            attributes: None,
            idle: None,
            absolute: None,
            is_persistent: false,
            remember: None,
            stamp: None,
        }
    }

    /// Ties the login to the user's credentials. A *stamp* is any bytes that change with them, such
    /// as the password hash. [`Session::check_stamp`] signs a login out once its stamp is outdated.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # let password_hash = String::from("$argon2id$…");
    /// session.sign_in_with("42", replica::SignIn::new().stamp(&password_hash))?;
    /// # session.save().await?;
    ///
    /// // In each later request, with the hash that your database has then:
    /// session.check_stamp(&password_hash)?;
    /// # Ok(()) }
    /// ```
    ///
    /// The nodes keep only a digest of the stamp. It is quick to compute, so never pass the password
    /// itself. The stamp survives a new id, new timeouts and ["stay signed in"](Self::remember). A
    /// later sign-in does not inherit it, so give each sign-in a stamp.
    pub fn stamp(mut self, stamp: impl AsRef<[u8]>) -> Self {
        self.stamp = Some(StampDigest::new(stamp.as_ref()));
        self
    }

    /// Whether the new session keeps the attributes. By default it does, unless another user was
    /// signed in.
    ///
    /// See the example of [`Session::sign_in_with`].
    pub const fn attributes(mut self, attributes: Attributes) -> Self {
        self.attributes = Some(attributes);
        self
    }

    /// Cookies that outlive the browser. They last as long as the session can. With long
    /// timeouts, this keeps both the login and the attributes; [`remember`](Self::remember) keeps
    /// only the login.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # use std::time::{Duration, SystemTime};
    /// # use replica::SignIn;
    /// let week = Duration::from_secs(7 * 24 * 3600);
    /// let options = SignIn::new().persistent().idle_timeout(week).absolute_timeout(week);
    /// session.sign_in_with("ada", options)?;
    /// session.save().await?;
    /// assert!(session.expires() > Some(SystemTime::now() + week / 2));
    /// # Ok(()) }
    /// ```
    pub const fn persistent(mut self) -> Self {
        self.is_persistent = true;
        self
    }

    /// "Stay signed in on this device", for at most 30 days: when the session has expired or the
    /// browser was closed, `SessionLayer` signs the visitor in again. The client gets a
    /// [refresh token](crate::Replica::refresh), in a cookie or in its session header. A sign-out ends it, on this device or on
    /// another one.
    ///
    /// See the example of [`SignIn`].
    ///
    /// The new session starts without the attributes of the old one. Ask for the password again
    /// before a sensitive action, and then call [`Session::renew`]: another sign-in would end
    /// "stay signed in".
    pub fn remember(mut self, time: Duration) -> Self {
        self.remember = Some(Validity::Fixed(time));
        self
    }

    /// Like [`remember`](Self::remember), but each use of the session starts the time again. The
    /// visitor stays signed in until they stay away for longer than `pause`, at most 30 days.
    ///
    /// See the example of [`SignIn`].
    pub fn remember_rolling(mut self, pause: Duration) -> Self {
        self.remember = Some(Validity::Rolling(pause));
        self
    }

    /// The session ends if it is not used for this time, at most 30 days. It still ends at its
    /// [absolute timeout](Self::absolute_timeout); a warning says so if that is shorter.
    ///
    /// See the example of [`SignIn`].
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle = Some(timeout);
        self
    }

    /// The session ends at this age, at most 30 days.
    ///
    /// See the example of [`persistent`](Self::persistent).
    pub fn absolute_timeout(mut self, timeout: Duration) -> Self {
        self.absolute = Some(timeout);
        self
    }
}

impl Session {
    /// Signs the visitor in. Call it after you have checked the password, with a name that never
    /// passes to another user, such as the user's key in your database.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const CART: replica::Set<u64> = replica::Set::new("cart");
    ///
    /// session.insert(CART, 4711)?; // as a guest
    /// # session.save().await?;
    /// session.sign_in("ada")?;
    /// # session.save().await?;
    /// assert_eq!(session.require_user()?.as_str(), "ada");
    /// assert_eq!(session.items(CART)?, [4711]);
    /// # Ok(()) }
    /// ```
    ///
    /// A login handler gets its session from the extractor `LoginSession`.
    ///
    /// A new session with a fresh id replaces this one, and the old id is refused from then on.
    /// That prevents session fixation. The absolute timeout starts again.
    ///
    /// The new session keeps the attributes if the visitor was anonymous or the same user. If
    /// another user was signed in, it starts empty, without the earlier edits of this request. Use
    /// [`sign_in_with`](Self::sign_in_with) to choose yourself.
    ///
    /// **A sign-in ends "stay signed in", even for the same user,** and drops the stamp and the
    /// timeouts of the earlier login. If you only ask for the password again before a sensitive
    /// action, call [`renew`](Self::renew) instead.
    ///
    /// If this session ends elsewhere before the commit, the commit fails with
    /// [`CommitError::Gone`](crate::CommitError::Gone), HTTP 410, and the visitor is not signed in.
    /// The same holds if the response has an error status (see `SessionLayer`). But if another
    /// sign-in has replaced it, as after a double click, both succeed and count as one device.
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes.
    pub fn sign_in(&self, user: &str) -> Result<()> {
        self.sign_in_with(user, SignIn::new())
    }

    /// Like [`sign_in`](Self::sign_in), with options: "stay signed in", a stamp, other timeouts,
    /// and whether the new session keeps the attributes. [`SignIn`] has them all. They replace the
    /// options of an earlier login.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// use replica::{Attributes, Set, SignIn};
    ///
    /// const CART: Set<u64> = Set::new("cart");
    ///
    /// session.insert(CART, 4711)?;
    /// session.sign_in_with("ada", SignIn::new().attributes(Attributes::Clear))?;
    /// assert!(session.items(CART)?.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// To change the timeouts later, use [`set_idle_timeout`](Self::set_idle_timeout) and
    /// [`set_absolute_timeout`](Self::set_absolute_timeout).
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes; the attributes are to be kept, but the
    /// session is not [available](Self::is_available); or they leave no room for the options.
    pub fn sign_in_with(&self, user: &str, options: impl Into<SignIn>) -> Result<()> {
        let options = options.into();
        if options.attributes == Some(Attributes::Keep) && !self.is_available() {
            return Err(OpenError::Unavailable.into());
        }
        let user = self.repository().user_name(user)?;
        let lifetime = Lifetime {
            idle_ms: options.idle.map(|timeout| self.timeout_ms(timeout)),
            absolute_ms: options.absolute.map(|timeout| self.timeout_ms(timeout)),
        };
        self.working().sign_in(user.clone(), options.attributes, lifetime);
        // If the session has room for only one of the two, the login needs its stamp more.
        let stamped = self.working().set_stamp(options.stamp);
        self.plan_refresh_token(&user, options.remember, lifetime);
        self.working().set_sign_in_time(options.remember.map(|_| self.repository().now()));
        stamped?;
        if options.is_persistent {
            self.set_reserved(PERSISTENT, true)
        } else if self.is_persistent() {
            Ok(self.working().edit(Edit::Remove(PERSISTENT.into_name()))?)
        } else {
            Ok(())
        }
    }

    fn timeout_ms(&self, timeout: Duration) -> u64 {
        self.repository().clamp_ms(timeout, TimeLimit::Timeout)
    }

    fn is_persistent(&self) -> bool {
        self.get(PERSISTENT).is_ok_and(|value| value == Some(true))
    }

    /// Gives the session a fresh id and keeps its user, attributes, stamp, absolute timeout and
    /// "stay signed in". Call it after a privilege change, or after you have asked for the password
    /// again.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # session.sign_in("ada")?;
    /// # session.save().await?;
    /// let old_id = session.id();
    /// session.renew();
    /// session.save().await?; // in a handler, the layer does this
    /// assert_ne!(session.id(), old_id);
    /// assert!(session.is_signed_in());
    /// # Ok(()) }
    /// ```
    ///
    /// As with [`sign_in`](Self::sign_in), a session that ends elsewhere before the commit stays
    /// ended. So of parallel renewals, one succeeds, and the others get 410.
    pub fn renew(&self) {
        self.working().renew();
    }

    /// Signs the user out on all other devices. For a password change on a site with stamps, call
    /// [`change_stamp`](Self::change_stamp) instead.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # session.sign_in("ada")?;
    /// # session.save().await?;
    /// # replica::testing::Browser::signed_in(&replica, "ada").await?;
    /// assert_eq!(replica.sessions_of("ada").await?.len(), 2);
    /// session.sign_out_others();
    /// session.save().await?; // in a handler, the layer does this
    /// assert_eq!(replica.sessions_of("ada").await?.len(), 1);
    /// # Ok(()) }
    /// ```
    ///
    /// It also ends sessions that this node does not know yet. This session gets a fresh id, as
    /// with [`renew`](Self::renew). It does nothing unless a user is signed in.
    pub fn sign_out_others(&self) {
        self.working().sign_out_others();
        self.sign_out_if_answered();
    }

    /// Signs the visitor out, and deletes the session with all its attributes.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # session.sign_in("ada")?;
    /// # session.save().await?;
    /// assert!(session.is_signed_in());
    /// session.sign_out();
    /// assert!(!session.is_signed_in());
    /// # Ok(()) }
    /// ```
    ///
    /// A logout handler gets its session from the extractor `LoginSession`.
    ///
    /// The session ends on all nodes, with every other id that a renewal or a double click has given
    /// this device, and a slower request cannot bring it back. The browser's
    /// cookies are cleared, even if no node knows the session.
    ///
    /// It holds whatever the status of the response, after a panic, and in a streamed body. Later
    /// edits, such as a message for the next page, go to a new anonymous session.
    pub fn sign_out(&self) {
        self.working().sign_out();
        self.sign_out_if_answered();
    }

    /// After the response the layer commits nothing, but a sign-out must hold without `save`.
    pub(super) fn sign_out_if_answered(&self) {
        let working = self.working();
        // A session that was opened by its handle has no id, and belongs to no response.
        if !working.done.is_answered || (working.found.exists() && working.found.id().is_none()) {
            return;
        }
        let signs_out = working.plan.step.signs_out();
        let others_of = working.plan.end_others_of.clone();
        drop(working);
        let session = self.clone();
        self.repository().spawner.spawn(async move {
            let ended = match others_of {
                _ if signs_out => session.commit(Scope::Endings).await.map(drop),
                Some(user) => session.end_others(&user).await.map(drop),
                None => Ok(()),
            };
            if let Err(Failure { error, .. }) = ended {
                tracing::error!("a sign-out after the response has failed: {error}");
            }
        });
    }

    /// From now on the session ends if it is not used for this time, at most 30 days.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # use std::time::{Duration, SystemTime};
    /// # session.sign_in("ada")?;
    /// # session.save().await?;
    /// let minute = Duration::from_secs(60);
    /// session.set_idle_timeout(5 * minute);
    /// session.set_absolute_timeout(60 * minute);
    /// assert!(session.expires().is_some_and(|end| end < SystemTime::now() + 6 * minute));
    /// # Ok(()) }
    /// ```
    ///
    /// The timeouts of a session never change, because its end is remembered only until its
    /// deadline. So the session gets a fresh id, and keeps its user and attributes. Unlike after
    /// [`renew`](Self::renew), a response with a status such as 401 still commits the edits.
    ///
    /// A later [`sign_in`](Self::sign_in) chooses the timeouts anew.
    pub fn set_idle_timeout(&self, timeout: Duration) {
        self.working().next_lifetime().idle_ms = Some(self.timeout_ms(timeout));
    }

    /// The session ends after this time from now, at most 30 days. Like
    /// [`set_idle_timeout`](Self::set_idle_timeout), this gives the session a fresh id.
    ///
    /// See the example of [`set_idle_timeout`](Self::set_idle_timeout).
    pub fn set_absolute_timeout(&self, timeout: Duration) {
        self.working().next_lifetime().absolute_ms = Some(self.timeout_ms(timeout));
    }
}

impl From<Attributes> for SignIn {
    fn from(attributes: Attributes) -> Self {
        Self::new().attributes(attributes)
    }
}
