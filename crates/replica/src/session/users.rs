//! All sessions of one user: list them, edit or end one of them, end them all.

use std::fmt;
use std::str::FromStr;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::limits::LABEL_BYTES_MAX;
use protocol::{Ack, AckReport, Commit, CommitOutcome, LABEL, Lifecycle, OpenOutcome, UserSession};
use session::{EndReason, SessionKey, Time, UserName, VersionVector};

use crate::error::{CommitError, OpenError, Result};
use crate::replica::Replica;
use crate::session::adapter::HAS_CALLED_END_ALL;
use crate::session::commit::{into_receipt, worst_report};
use crate::session::key::{Codec as _, Json, Register};
use crate::session::working_copy::WorkingCopy;
use crate::session::{Session, system_time};

/// Maximum length of a label. JSON makes it up to six times as many bytes, which a list accepts.
const LABEL_CHARACTERS_MAX: usize = 160;

const _: () = assert!(6 * LABEL_CHARACTERS_MAX < LABEL_BYTES_MAX);

/// Names a session without giving access to it. A page may contain it, for example in a form that
/// signs out another device.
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

/// The text is not a [`SessionHandle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid session handle: expected 22 base64url characters")]
pub struct ParseHandleError;

/// One session of a user, for display to the user or an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionSummary {
    /// Names the session in [`Replica::end_one`] and [`Replica::open_one`]. Equal to
    /// [`Session::handle`] for the current session.
    pub handle: SessionHandle,
    /// When the user signed in.
    pub created: SystemTime,
    /// When a request last used the session, accurate to a twentieth of the idle timeout.
    pub last_access: SystemTime,
    /// The label from [`Session::set_label`].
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

/// Result of [`Replica::end_all`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EndedAll {
    /// Number of ended sessions, as known to the queried node.
    pub ended: usize,
    /// The acknowledgements.
    pub report: AckReport,
}

impl Session {
    /// Describes the client, for the list of the user's sessions: "Firefox on Linux". Only the
    /// first 160 characters are kept. A new session after a login keeps the label.
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub fn set_label(&self, label: &str) -> Result<()> {
        let label: String = label.chars().take(LABEL_CHARACTERS_MAX).collect();
        self.set_reserved(Register::<String>::new(LABEL), label)
    }

    /// Names this session in lists; `None` if it does not [exist](Self::exists).
    #[must_use]
    pub fn handle(&self) -> Option<SessionHandle> {
        self.working().key.map(SessionHandle)
    }

    /// Ends all sessions of the user that began before this one, then any others that are known. If
    /// this one has ended too, ends all.
    // Rule sign-out-everywhere (D8).
    pub(crate) async fn end_others(&self, user: &UserName) -> Result<AckReport, CommitError> {
        let (own, time) = {
            let working = self.working();
            let header = &working.data.header;
            let own = working.key.filter(|_| header.user.as_ref() == Some(user));
            (own, own.map_or(Time(u64::MAX), |_| header.created.hlc.time()))
        };
        let replica = &self.0.replica;
        let mut report = replica.end_before(user, time).await?;
        // The clock of another node may have been ahead when they began.
        for session in replica.list(user).await? {
            if Some(session.key) != own {
                report =
                    worst_report(report, replica.end_key(session.key).await?.unwrap_or_default());
            }
        }
        Ok(report)
    }
}

impl Replica {
    /// The live sessions of a user on all nodes, latest first, at most 1,000.
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes, or
    /// [`CommitError::Unavailable`]: no node that knows the sessions answers.
    pub async fn sessions_of(&self, user: &str) -> Result<Vec<SessionSummary>> {
        let sessions = self.list(&self.user_name(user)?).await?;
        Ok(sessions.into_iter().map(SessionSummary::from).collect())
    }

    /// Ends all sessions of a user, on all nodes. This includes sessions that no reachable node has
    /// heard of yet: they end as soon as they appear. The user can sign in again at once, but not
    /// in a request whose own session has ended with the others: use [`Session::sign_out_others`]
    /// there.
    ///
    /// # Errors
    /// As for [`sessions_of`](Self::sessions_of). If the error is [`CommitError::Unknown`], the
    /// sessions may have ended. In any case, you can call it again.
    pub async fn end_all(&self, user: &str) -> Result<EndedAll> {
        let user = self.user_name(user)?;
        let _ = HAS_CALLED_END_ALL.try_with(|has_called| has_called.set(true));
        let ended = self.list(&user).await.map_or(0, |sessions| sessions.len());
        let report = self.end_before(&user, Time(u64::MAX)).await?;
        Ok(EndedAll { ended, report })
    }

    /// Ends one session of a user, on all nodes; false if the user has no such session.
    ///
    /// # Errors
    /// As for [`end_all`](Self::end_all).
    pub async fn end_one(&self, user: &str, session: SessionHandle) -> Result<bool> {
        // Not the list, which hides a refresh token behind the session that it has just started.
        let is_known = self.open_one(user, session).await?.is_some();
        if is_known {
            return Ok(self.end_key(session.0).await?.is_some());
        }
        // Rule unrestored-is-not-absent (J7). Only the key says whose session that may be.
        if self.shared.driver.may_restore_sessions()
            && session.0.prefix() == self.user_name(user)?.key().prefix()
            && self.shared.driver.open(session.0, None).await == OpenOutcome::NotFound
        {
            self.end_key(session.0).await?;
        }
        Ok(false)
    }

    /// Opens another session of a user, for example to change a role in it at once. `None` if the
    /// user has no such session. Call [`Session::save`] after the edits, which count as a use of
    /// the session. It cannot be signed in or renewed, because its browser could not learn the new
    /// id.
    ///
    /// # Errors
    /// As for [`sessions_of`](Self::sessions_of), and [`OpenError::Unavailable`].
    pub async fn open_one(&self, user: &str, session: SessionHandle) -> Result<Option<Session>> {
        let user = self.user_name(user)?;
        let session = self.open_by_handle(session).await?;
        Ok(session.filter(|session| session.working().user() == Some(&user)))
    }

    /// Like [`open_one`](Self::open_one), whoever the user is. For adapters, which must not show the
    /// session to a client: a handle is no secret.
    ///
    /// # Errors
    /// No node with the session answers.
    #[doc(hidden)]
    pub async fn open_by_handle(
        &self,
        SessionHandle(key): SessionHandle,
    ) -> Result<Option<Session>> {
        match self.load(key, None).await {
            OpenOutcome::Session { session, .. } => {
                let mut working = WorkingCopy::new(*session, self.config().session().limits);
                working.key = Some(key);
                // No response can give its browser another id. Its next request may reach any node,
                // and must find the edits there.
                (working.is_answered, working.ack_level) = (true, Some(Ack::All));
                Ok(Some(Session::new(self.clone(), working)))
            }
            OpenOutcome::Ended(_) | OpenOutcome::NotFound => Ok(None),
            OpenOutcome::Unavailable => Err(OpenError::Unavailable.into()),
        }
    }

    pub(crate) async fn list(&self, user: &UserName) -> Result<Vec<UserSession>, CommitError> {
        let outcome = self.ask_owner(user, Lifecycle::List).await;
        if let CommitOutcome::Sessions(sessions) = outcome {
            return Ok(sessions);
        }
        Err(into_receipt(outcome).err().unwrap_or(CommitError::Unknown))
    }

    async fn end_before(&self, user: &UserName, time: Time) -> Result<AckReport, CommitError> {
        Ok(into_receipt(self.ask_owner(user, Lifecycle::EndAll(time)).await)?.report)
    }

    /// Ends a session; `None` if it has already ended.
    pub(crate) async fn end_key(&self, key: SessionKey) -> Result<Option<AckReport>, CommitError> {
        self.end(key, VersionVector::new(), EndReason::Forced).await
    }

    async fn ask_owner(&self, user: &UserName, lifecycle: Lifecycle) -> CommitOutcome {
        let (key, context, edits, level) = (user.key(), VersionVector::new(), Vec::new(), Ack::All);
        self.shared.driver.commit(Commit { key, lifecycle, context, edits, level }).await
    }
}

#[cfg(test)]
mod tests {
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
