//! A logout from its first write to its last, and the end of a user's other sessions.

use protocol::AckReport;
use session::{EndReason, SessionKey, Time, UserName, VersionVector};

use crate::session::Session;
use crate::session::failure::Failure;
use crate::session::login_time;
use crate::session::repository::worst_report;
use crate::session::successor::Successor;

impl Session {
    /// Ends the session, and all that could sign the visitor in again.
    pub(super) async fn log_out(&self) -> Result<Option<AckReport>, Failure> {
        let reason = self.working().plan.end_reason();
        if reason == EndReason::Forced
            && self.working().plan.end_others_of.is_none()
            && let Some(earlier) = self.earlier_end().await
        {
            // The browser may have newer cookies, from a change of the stamp or a new login. If
            // their session has a wrong stamp too, its own check ends it.
            self.working().give_way(earlier, self.repository().now());
            return Ok(None);
        }
        self.working().done.has_signed_out = true;
        let key = self.signed_in_key().filter(|_| reason == EndReason::Logout);
        let signed_in_at = login_time::of(&self.working().data);
        // This begins at once, so it holds even if the next step fails.
        let refresh_tokens_ended = self.end_refresh_tokens(reason);
        let report = self.run_next_action().await?;
        self.end_unknown().await?;
        refresh_tokens_ended.await?;
        self.end_renewal().await?;
        if let Some(key) = key {
            self.repository().sign_out_parallel_renewal(key, signed_in_at).await?;
        }
        self.working().note_sign_out();
        Ok(report)
    }

    /// Ends the session of this request.
    pub(super) async fn end(
        &self,
        key: SessionKey,
        context: VersionVector,
    ) -> Result<AckReport, Failure> {
        let reason = self.working().plan.end_reason();
        let report = self.repository().end(key, context, reason).await?;
        self.working().note_end(None);
        Ok(report.unwrap_or_default())
    }

    /// Why the signed-in session has ended since this request opened it, if it has.
    async fn earlier_end(&self) -> Option<EndReason> {
        Some(self.repository().driver.tombstone(self.signed_in_key()?).await?.reason)
    }

    fn signed_in_key(&self) -> Option<SessionKey> {
        let working = self.working();
        working.stored_user()?;
        working.found.key()
    }

    /// Starts to end the session of a login whose response has failed after its headers.
    #[cfg(feature = "axum")]
    pub(crate) fn undo_login(&self) {
        let working = self.working();
        let Some(key) = working.found.key() else { return };
        let seen = working.found.seen.clone();
        drop(working);
        self.repository().end_detached(key, seen, EndReason::Logout);
    }

    /// Ends the session that the client named, although no node knew it: another cluster may.
    // Rule logout-outlasts-merge (D13).
    pub(super) async fn end_unknown(&self) -> Result<(), Failure> {
        let Some((key, version_token)) = self.working().found.unknown.as_deref().cloned() else {
            return Ok(());
        };
        let seen = version_token.unwrap_or_default().version;
        self.repository().end(key, seen, EndReason::Logout).await?;
        self.working().found.unknown = None;
        Ok(())
    }

    /// For a sign-out with a replaced id: ends the session whose cookies may still be on their way,
    /// unless it began with a sign-in. Otherwise a planted id could sign its victim out.
    async fn end_renewal(&self) -> Result<(), Failure> {
        let replaced_keys = self.working().replaced_keys();
        for key in replaced_keys {
            self.repository().sign_out_successor(key, Successor::is_renewal).await?;
        }
        Ok(())
    }

    /// Ends all sessions of the user that began before this one, then any others that are known. If
    /// this one has ended too, ends all.
    // Rule sign-out-everywhere (D8).
    pub(super) async fn end_others(&self, user: &UserName) -> Result<AckReport, Failure> {
        let (own, time) = {
            let working = self.working();
            let own = working.found.key().filter(|_| working.stored_user() == Some(user));
            (own, own.map_or(Time(u64::MAX), |_| working.data.header.created.hlc.time()))
        };
        let repository = self.repository();
        if own.is_some() {
            repository.refuse_if_withdrawn()?;
        }
        let mut report = repository.end_before(user, time).await?;
        // The clock of another node may have been ahead when they began.
        for session in repository.list(user.key()).await? {
            if Some(session.key) != own {
                let ended = repository.force_end(session.key).await?;
                report = worst_report(report, ended.unwrap_or_default());
            }
        }
        Ok(report)
    }
}
