//! Sign-in options, and later changes to the timeouts.

use std::time::Duration;

use session::ABSOLUTE_TIMEOUT_MS_MAX;

use crate::cluster::driver::millis;
use crate::session::Session;
use crate::session::key::Register;

/// Set in sessions whose cookies outlive the browser.
pub(crate) const PERSISTENT: Register<bool> = Register::new("replica.persistent");

/// Whether a new session keeps the attributes when its visitor signs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attributes {
    /// Keep all attributes (Spring Security calls this `migrateSession`).
    Keep,
    /// Start empty (`newSession`).
    Clear,
}

/// Options for [`Session::sign_in_with`](crate::Session::sign_in_with).
///
/// ```
/// # use std::time::Duration;
/// # fn login(session: &replica::Session) -> replica::Result<()> {
/// use replica::SignIn;
///
/// let week = Duration::from_secs(7 * 24 * 3600);
/// session.sign_in_with("ada", SignIn::new().persistent().idle_timeout(week).absolute_timeout(week))
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct SignIn {
    pub(crate) attributes: Option<Attributes>,
    pub(crate) lifetime: Lifetime,
    pub(crate) is_persistent: bool,
    pub(crate) remember_ms: Option<u64>,
}

/// The timeouts of a new session in milliseconds; `None` for the configured ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lifetime {
    pub(crate) idle_ms: Option<u64>,
    pub(crate) absolute_ms: Option<u64>,
}

impl SignIn {
    /// The configured timeouts, and cookies that last until the browser is closed.
    pub const fn new() -> Self {
        let lifetime = Lifetime { idle_ms: None, absolute_ms: None };
        Self { attributes: None, lifetime, is_persistent: false, remember_ms: None }
    }

    /// Whether the new session keeps the attributes. By default it does, unless another user was
    /// signed in.
    pub const fn attributes(mut self, attributes: Attributes) -> Self {
        self.attributes = Some(attributes);
        self
    }

    /// Cookies that outlive the browser. They last as long as the session can. For "stay signed
    /// in", use [`remember`](Self::remember).
    pub const fn persistent(mut self) -> Self {
        self.is_persistent = true;
        self
    }

    /// "Stay signed in on this device", for at most 30 days: when the session has expired or the
    /// browser was closed, [`SessionLayer`](crate::SessionLayer) signs the visitor in again. The
    /// browser gets a cookie with a [refresh token](crate::Replica::refresh). A sign-out ends it,
    /// on this device or on another one.
    ///
    /// The new session starts without the attributes of the old one. Ask for the password again
    /// before a sensitive action.
    pub fn remember(mut self, time: Duration) -> Self {
        self.remember_ms = Some(clamp_timeout_ms(time));
        self
    }

    /// The session ends if it is not used for this time, at most 30 days.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.lifetime.idle_ms = Some(clamp_timeout_ms(timeout));
        self
    }

    /// The session ends at this age, at most 30 days.
    pub fn absolute_timeout(mut self, timeout: Duration) -> Self {
        self.lifetime.absolute_ms = Some(clamp_timeout_ms(timeout));
        self
    }
}

impl Session {
    /// From now on the session ends if it is not used for this time, at most 30 days.
    ///
    /// The timeouts of a session never change, because its end is remembered only until its
    /// deadline. So this [renews](Self::renew) the session: it gets a fresh id, and keeps its user
    /// and attributes.
    pub fn set_idle_timeout(&self, timeout: Duration) {
        let mut working = self.working();
        working.renew();
        working.lifetime.idle_ms = Some(clamp_timeout_ms(timeout));
    }

    /// The session ends after this time from now, at most 30 days. Like
    /// [`set_idle_timeout`](Self::set_idle_timeout), this renews the session.
    pub fn set_absolute_timeout(&self, timeout: Duration) {
        let mut working = self.working();
        working.renew();
        working.lifetime.absolute_ms = Some(clamp_timeout_ms(timeout));
    }
}

impl From<Attributes> for SignIn {
    fn from(attributes: Attributes) -> Self {
        Self::new().attributes(attributes)
    }
}

pub(crate) fn clamp_timeout_ms(timeout: Duration) -> u64 {
    millis(timeout).clamp(1_000, ABSOLUTE_TIMEOUT_MS_MAX)
}
