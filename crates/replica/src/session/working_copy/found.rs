//! What a request has read: which session it has, and at which version.

use protocol::UnavailableReason;
use session::{EndReason, SessionId, SessionKey, VersionToken, VersionVector};

/// What a request knows about its session, apart from the content.
#[derive(Default)]
pub(in crate::session) struct Found {
    pub(in crate::session) presence: Presence,
    /// Why the session, or the refresh token that would start it, cannot be read. It then looks
    /// empty and can only be replaced or ended (rule D7).
    pub(in crate::session) unavailable: Option<UnavailableReason>,
    /// The session that the client named and no node knows, with its version token. It may live in
    /// another cluster, so it is remembered even after this request has created a session.
    pub(in crate::session) unknown: Option<Box<(SessionKey, Option<VersionToken>)>>,
    /// The device of the last signed-in session that the request has read or created.
    pub(in crate::session) device: Option<SessionKey>,
    /// The device of a login that the browser has, and has withheld from this request.
    pub(in crate::session) withheld_device: Option<SessionKey>,
    /// True if the reload before a renewal has found the session ended.
    pub(in crate::session) has_ended: bool,
    /// The version at which the request read the session.
    pub(in crate::session) context: VersionVector,
    /// The versions that the client has seen, including this request (rule K1).
    pub(in crate::session) seen: VersionVector,
    /// The version token that the client holds for this session.
    pub(in crate::session) version_token: Option<VersionToken>,
}

/// Whether the request has a session.
pub(in crate::session) enum Presence {
    Exists {
        key: SessionKey,
        /// The secret id behind `key`; `None` if the session was opened by its handle.
        id: Option<SessionId>,
    },
    /// Before the first commit, and after the session has ended.
    Absent {
        /// Why the session that the client named has ended.
        ended: Option<EndReason>,
        /// The id that the client named, if a sign-in or a renewal has replaced it.
        replaced_id: Option<SessionId>,
    },
}

impl Default for Presence {
    fn default() -> Self {
        Self::Absent { ended: None, replaced_id: None }
    }
}

impl Found {
    pub(in crate::session) const fn is_unavailable(&self) -> bool {
        self.unavailable.is_some()
    }

    pub(in crate::session) fn exists(&self) -> bool {
        self.key().is_some()
    }

    pub(in crate::session) fn key(&self) -> Option<SessionKey> {
        match self.presence {
            Presence::Exists { key, .. } => Some(key),
            Presence::Absent { .. } => None,
        }
    }

    pub(in crate::session) fn id(&self) -> Option<&SessionId> {
        match &self.presence {
            Presence::Exists { id, .. } => id.as_ref(),
            Presence::Absent { .. } => None,
        }
    }

    pub(in crate::session) fn ended(&self) -> Option<EndReason> {
        match self.presence {
            Presence::Exists { .. } => None,
            Presence::Absent { ended, .. } => ended,
        }
    }

    pub(in crate::session) fn replaced_id(&self) -> Option<&SessionId> {
        match &self.presence {
            Presence::Exists { .. } => None,
            Presence::Absent { replaced_id, .. } => replaced_id.as_ref(),
        }
    }
}
