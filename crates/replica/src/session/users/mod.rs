//! How an application sees the sessions of a user: handles and summaries.

pub(crate) mod events;

use std::fmt;
use std::str::FromStr;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{AckReport, UserSession};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use session::SessionKey;

use crate::session::key::{Codec as _, Json};
use crate::session::repository::time::system_time;

/// Names a session without giving access to it. A page may contain it, for example in a form that
/// signs out another device; serde reads and writes it as text. A device gets another handle with
/// each new session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionHandle(pub(crate) SessionKey);

impl fmt::Display for SessionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.0.0))
    }
}

impl fmt::Debug for SessionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionHandle({:?})", self.0)
    }
}

impl FromStr for SessionHandle {
    type Err = ParseHandleError;

    fn from_str(text: &str) -> Result<Self, ParseHandleError> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        let key = bytes.map(SessionKey).filter(|key| !key.is_user());
        key.map(Self).ok_or(ParseHandleError)
    }
}

impl Serialize for SessionHandle {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for SessionHandle {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// The text is not a [`SessionHandle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid session handle: expected 22 base64url characters")]
pub struct ParseHandleError;

/// One session of a user, for display to the user or an operator. serde writes its times as in
/// RFC 3339.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SessionSummary {
    /// Names the session in [`Replica::end_one`](crate::Replica::end_one) and
    /// [`Replica::open_one`](crate::Replica::open_one). Equal to
    /// [`Session::handle`](crate::Session::handle) for the current session.
    pub handle: SessionHandle,
    /// When the user signed in on this device. Neither a renewal nor "stay signed in" resets it.
    #[serde(with = "humantime_serde")]
    pub created: SystemTime,
    /// When a request last used the session, accurate to a twentieth of the idle timeout.
    #[serde(with = "humantime_serde")]
    pub last_access: SystemTime,
    /// The label from [`Session::set_label`](crate::Session::set_label).
    pub label: Option<String>,
}

impl From<UserSession> for SessionSummary {
    fn from(session: UserSession) -> Self {
        Self {
            handle: SessionHandle(session.key),
            created: system_time(session.created.hlc.time()),
            last_access: system_time(session.last_access),
            label: session.label.and_then(|label| Json::decode(label.bytes()).ok()),
        }
    }
}

/// Result of [`Replica::end_all`](crate::Replica::end_all).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EndedAll {
    /// Number of ended sessions, as known to the queried node.
    pub ended: usize,
    /// The acknowledgements.
    pub report: AckReport,
}

#[cfg(test)]
mod tests {
    use session::UserName;

    use super::*;

    #[test]
    fn a_handle_survives_a_form() {
        let handle = SessionHandle(SessionKey([100; SessionKey::BYTES]));
        assert_eq!(handle.to_string().parse(), Ok(handle));
        let user = SessionHandle(UserName::new("ada").unwrap().key()).to_string();
        for wrong in ["", "x", &handle.to_string()[1..], "Ä", &user] {
            assert_eq!(wrong.parse::<SessionHandle>(), Err(ParseHandleError), "{wrong}");
        }
    }
}
