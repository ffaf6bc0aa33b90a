//! What a request does with its session when it is committed.

use std::collections::BTreeMap;

use session::{
    Attribute, AttributeName, Edit, SessionId, SessionKey, Time, UserName, VersionVector,
};

use crate::session::sign_in::Lifetime;

/// How this request names its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Id {
    /// By its secret id, as the browser does.
    Secret(SessionId),
    /// By its key, as nodes do: another session of the same user has opened it.
    Key(SessionKey),
}

impl Id {
    pub(crate) fn key(&self) -> SessionKey {
        match self {
            Self::Secret(id) => id.key(),
            Self::Key(key) => *key,
        }
    }

    pub(crate) const fn secret(&self) -> Option<&SessionId> {
        match self {
            Self::Secret(id) => Some(id),
            Self::Key(_) => None,
        }
    }
}

/// What the next commit does with the session, besides writing the edits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Keep the session. If there is none, the first edit creates it.
    Open,
    /// Replace it by a new session of this user.
    SigningIn {
        user: UserName,
        /// True if the request had signed out before. The sign-out stays if the sign-in fails.
        signs_out: bool,
    },
    /// Replace it by a new session with the same user and the same hard deadline.
    Renewing,
    /// End it; or this request has already ended it.
    SignedOut,
}

/// Which uncommitted changes of a request to commit. The others are discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    All,
    /// Only a sign-out.
    #[cfg_attr(not(feature = "axum"), expect(dead_code, reason = "only responses need it"))]
    SignOut,
    #[cfg_attr(not(feature = "axum"), expect(dead_code, reason = "only responses need it"))]
    Nothing,
}

/// The input of one commit. It is moved out of the working copy, which therefore stays unlocked
/// while the commit waits for other nodes.
pub(crate) struct Changes {
    pub(crate) state: State,
    /// The session to write to, replace or end.
    pub(crate) id: Option<Id>,
    pub(crate) context: VersionVector,
    /// The edits to write, or the initial content of a new session.
    pub(crate) edits: Vec<Edit>,
    /// The user of the new session.
    pub(crate) user: Option<UserName>,
    /// True if the new session has the same user as the session that it replaces.
    pub(crate) keeps_user: bool,
    /// The user whose other sessions end too.
    pub(crate) end_others_of: Option<UserName>,
    /// The hard deadline of the new session, if it is inherited.
    pub(crate) deadline: Option<Time>,
    pub(crate) lifetime: Lifetime,
    pub(crate) promised_id: Option<SessionId>,
    /// Edits to restore in the working copy if the commit fails.
    pub(super) uncommitted: Vec<Edit>,
    pub(super) before: BTreeMap<AttributeName, Option<Attribute>>,
}
