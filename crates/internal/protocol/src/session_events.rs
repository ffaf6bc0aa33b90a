//! Events in the life of sessions, for the application.

use session::{EncodedValue, EndReason, SessionKey, UserName};

/// An event in the life of a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SessionEvent {
    /// The key of the session.
    pub key: SessionKey,
    /// What happened.
    pub change: SessionChange,
    /// `None` if the reporting owner has never had the session.
    pub details: Option<SessionDetails>,
}

/// What an owner knows of the session of an event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SessionDetails {
    /// The signed-in user.
    pub user: Option<UserName>,
    /// The value of the attribute [`NAMESPACE`](session::reserved::NAMESPACE).
    pub namespace: Option<EncodedValue>,
    /// True for the session of a refresh token.
    pub is_refresh_token: bool,
    /// True if it continues another session of the user, who did not sign in again.
    pub is_renewal: bool,
}

/// What happened to a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SessionChange {
    /// It began.
    Created,
    /// It was ended.
    Ended(EndReason),
    /// It was idle for too long, or reached its hard deadline.
    Expired,
}
