//! A logout from its first write to its last, and the end of a user's other sessions.

use protocol::AckReport;
use session::{EndReason, SessionKey, Time, UserName, VersionVector};

use crate::session::Session;
use crate::session::repository::failure::Failure;
use crate::session::repository::worst_report;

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
        // This begins at once, so it holds even if the next step fails.
        let refresh_tokens_ended = self.end_refresh_tokens(reason);
        let report = self.run_next_action().await?;
        self.end_unknown().await?;
        refresh_tokens_ended.await?;
        self.end_renewal().await?;
        let withheld_device = self.working().found.withheld_device;
        if let Some(device) = withheld_device {
            self.repository().end(device, VersionVector::new(), reason).await?;
        }
        self.working().note_sign_out();
        Ok(report)
    }

    /// Ends the session of this request, and this `device`.
    pub(in crate::session) async fn end(
        &self,
        key: SessionKey,
        context: VersionVector,
        device: Option<SessionKey>,
    ) -> Result<AckReport, Failure> {
        let reason = self.working().plan.end_reason();
        let report = self.repository().end_with_device(key, context, reason, device).await?;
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
        // A logout would end its device, and so refuse the next attempt with the same id.
        self.repository().end_detached(key, seen, EndReason::Forced);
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

    /// For a sign-out with a replaced id: ends the device whose new cookies may be on their way.
    async fn end_renewal(&self) -> Result<(), Failure> {
        let replaced_keys = self.working().replaced_keys();
        for key in replaced_keys {
            self.repository().sign_out_renewal(key).await?;
        }
        Ok(())
    }

    /// Ends the device if another request has replaced this session. That may be a thief's, who could
    /// renew faster than single sessions end.
    #[cfg(feature = "axum")]
    pub(in crate::session) async fn end_device_if_replaced(&self) -> Result<(), Failure> {
        let device = self.working().device();
        if let Some(device) = device
            && self.earlier_end().await == Some(EndReason::Rotated)
        {
            self.repository().force_end(device, None).await?;
        }
        Ok(())
    }

    /// Ends all sessions of the user that began before this one, then any others that are known. If
    /// this one has ended too, ends all.
    // Rule sign-out-everywhere (D8).
    pub(in crate::session) async fn end_others(
        &self,
        user: &UserName,
    ) -> Result<AckReport, Failure> {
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
        let own_device = own.and_then(|_| self.working().device());
        // The clock of another node may have been ahead when they began.
        for (key, data) in repository.load_all_of(user, own.as_slice()).await? {
            let device = Some(data.attributes.device(key)).filter(|it| Some(*it) != own_device);
            let ended = repository.force_end(key, device).await?;
            report = worst_report(report, ended.unwrap_or_default());
        }
        Ok(report)
    }
}
