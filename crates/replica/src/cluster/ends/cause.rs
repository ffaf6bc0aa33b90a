//! What has ended, why and when, in the words of metrics and operator commands.

use protocol::{EndOrigin, SessionEnd};
use serde::{Deserialize, Serialize};
use session::reserved::{EXPIRES_AT, REFRESH_TOKEN, STORE_EXPIRY};
use session::{EndReason, SKEW_MS_MAX, Session, Time};
use strum::{IntoStaticStr, VariantArray};

/// What has ended.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr, VariantArray,
)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub(crate) enum EndKind {
    SignedIn,
    Anonymous,
    RefreshToken,
    /// A key of the Redis port.
    Key,
}

/// Why it has ended. If nodes name different causes for one end, the earlier variant holds: what a
/// person did comes before what happened by itself, and the exact cause before the vague one.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    IntoStaticStr,
    VariantArray,
)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub(crate) enum EndCause {
    Logout,
    TokenReuse,
    Operator,
    Application,
    /// One of the three before. Only the node that has executed the commit knows which.
    Forced,
    Deleted,
    Replaced,
    DeviceLimit,
    Evicted,
    Conflict,
    Expired,
    MaximumAge,
    IdleTimeout,
}

impl EndKind {
    pub(super) fn of(session: &Session) -> Self {
        if session.header.is_record() {
            Self::Key
        } else if session.header.user.is_none() {
            Self::Anonymous
        } else if session.attributes.register(REFRESH_TOKEN).is_some() {
            Self::RefreshToken
        } else {
            Self::SignedIn
        }
    }

    /// The causes that [`EndCause::of`] can return for this kind.
    pub(super) const fn causes(self) -> &'static [EndCause] {
        use EndCause::{
            Application, Conflict, Deleted, DeviceLimit, Evicted, Expired, Forced, IdleTimeout,
            Logout, MaximumAge, Operator, Replaced, TokenReuse,
        };
        match self {
            Self::Key => &[Operator, Deleted, Replaced, Evicted, Expired],
            Self::SignedIn | Self::Anonymous | Self::RefreshToken => &[
                Logout,
                TokenReuse,
                Operator,
                Application,
                Forced,
                Replaced,
                DeviceLimit,
                Evicted,
                Conflict,
                Expired,
                MaximumAge,
                IdleTimeout,
            ],
        }
    }
}

impl EndCause {
    /// The cause, and when it took effect. `None` if the Redis port has only tidied up.
    pub(super) fn of(kind: EndKind, end: &SessionEnd) -> Option<(Self, Time)> {
        match kind {
            EndKind::Key => Self::of_key(end),
            EndKind::SignedIn | EndKind::Anonymous | EndKind::RefreshToken => {
                Some(Self::of_session(end))
            }
        }
    }

    fn of_session(end: &SessionEnd) -> (Self, Time) {
        let Session { header, last_access, .. } = &end.session;
        let (cause, time) = match end.reason {
            None | Some(EndReason::Expired) if end.session.is_idle(header.hard_deadline) => {
                (Self::IdleTimeout, last_access.plus(header.idle_ms))
            }
            None | Some(EndReason::Expired) => (Self::MaximumAge, header.hard_deadline),
            Some(EndReason::Logout) => (Self::Logout, end.time),
            Some(EndReason::Forced) => match end.origin {
                Some(EndOrigin::Application) => (Self::Application, end.time),
                Some(EndOrigin::Operator) => (Self::Operator, end.time),
                Some(EndOrigin::TokenReuse) => (Self::TokenReuse, end.time),
                None => (Self::Forced, end.time),
            },
            Some(EndReason::Rotated) => (Self::Replaced, end.time),
            Some(EndReason::MaxSessions) => (Self::DeviceLimit, end.time),
            Some(EndReason::Evicted) => (Self::Evicted, end.time),
            Some(EndReason::Conflict) => (Self::Conflict, end.time),
        };
        match store_expiry(&end.session) {
            Some(expiry) if expiry <= time => (Self::Expired, expiry),
            Some(_) | None => (cause, time),
        }
    }

    fn of_key(end: &SessionEnd) -> Option<(Self, Time)> {
        let expiry = key_expiry(&end.session);
        Some(match end.reason {
            Some(EndReason::Logout | EndReason::Forced)
                if end.origin == Some(EndOrigin::Operator) =>
            {
                (Self::Operator, end.time)
            }
            Some(EndReason::Logout) => (Self::Deleted, end.time),
            Some(EndReason::Rotated) => (Self::Replaced, end.time),
            Some(EndReason::Evicted) => (Self::Evicted, end.time),
            // The clock of the node that has ended the record may be ahead.
            None | Some(EndReason::Expired) if expiry <= end.time.plus(2 * SKEW_MS_MAX) => {
                (Self::Expired, expiry)
            }
            // The last write has removed the last field or member.
            None | Some(EndReason::Expired) => (Self::Deleted, end.session.version.newest().time()),
            Some(EndReason::Forced | EndReason::MaxSessions | EndReason::Conflict) => return None,
        })
    }
}

/// When a session of `replica-stores` times out. Nodes keep it for longer, but no store loads it.
pub(crate) fn store_expiry(session: &Session) -> Option<Time> {
    let encoded = session.attributes.register(STORE_EXPIRY)?;
    let milliseconds: i64 = serde_json::from_slice(encoded).ok()?;
    Some(Time(milliseconds.try_into().unwrap_or(0)))
}

/// When a record expires, or its life is over.
fn key_expiry(record: &Session) -> Time {
    let deadline = record.header.hard_deadline;
    match record.attributes.register(EXPIRES_AT).and_then(<[u8]>::last_chunk) {
        Some(expiry) => Time(u64::from_be_bytes(*expiry)).min(deadline),
        None => deadline,
    }
}
