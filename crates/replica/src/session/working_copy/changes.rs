//! What the response must tell the client, as plain data.

use std::mem::take;
use std::time::{Duration, SystemTime};

use protocol::AckReport;
use session::reserved::PERSISTENT;
use session::{SessionId, SessionKey, Time, VersionToken};

use super::WorkingCopy;
use crate::error::CommitError;
use crate::session::credentials::refresh_cookie::CookieChange;
use crate::session::credentials::refresh_token::RefreshToken;

/// What changes in the client.
#[derive(Default)]
pub(crate) struct ClientChanges {
    pub(crate) id: CookieChange<SessionId>,
    /// A new version token comes with the key for which it is to be signed.
    pub(crate) version_token: CookieChange<(SessionKey, VersionToken)>,
    /// A new refresh token comes with the time when it expires.
    pub(crate) refresh_token: CookieChange<(RefreshToken, SystemTime)>,
    /// True if the response may contain a form that must stay valid.
    pub(crate) has_form: bool,
    pub(crate) report: Option<AckReport>,
}

impl WorkingCopy {
    /// Records that the last commit of the request is over. After an error nothing is retried.
    pub(crate) fn note_answer(&mut self, error: Option<&CommitError>) {
        self.done.is_answered = true;
        if error.is_some() {
            let signs_out = self.plan.step.signs_out();
            self.discard();
            if signs_out {
                // The session may live on, but not in this browser.
                self.note_end(self.found.replaced_id().cloned());
            }
        }
    }

    /// The browser does not learn of a session that another cookie than its id has led to.
    pub(crate) fn withhold_cookies(&mut self) {
        self.done.is_client_id_stale = false;
        self.found.version_token = self.version_token();
    }

    /// Takes out what the response says; `error` is that of the last commit. A save before a failed
    /// commit stays valid, so the client must learn a new id even then.
    pub(crate) fn take_changes(&mut self, error: Option<&CommitError>, now: Time) -> ClientChanges {
        let refresh_token = match take(&mut self.refresh_cookie.change) {
            // The browser may have a refresh token that this request lacks.
            CookieChange::Keep if self.done.has_signed_out => CookieChange::Delete,
            change @ (CookieChange::Keep | CookieChange::Set(_) | CookieChange::Delete) => change,
        };
        let is_stale = take(&mut self.done.is_client_id_stale);
        // The session has ended elsewhere; the browser may already have a newer cookie.
        if matches!(error, Some(CommitError::Gone(_))) && !is_stale {
            return ClientChanges { refresh_token, ..ClientChanges::default() };
        }
        let id = match self.found.id() {
            _ if !is_stale => CookieChange::Keep,
            Some(id) => CookieChange::Set(id.clone()),
            None => CookieChange::Delete,
        };
        let version_token = match (self.found.key(), self.new_version_token(now)) {
            (Some(key), Some(version_token)) => CookieChange::Set((key, version_token)),
            (None, _) if is_stale => CookieChange::Delete,
            _ => CookieChange::Keep,
        };
        let report = self.done.report.filter(|_| error.is_none());
        ClientChanges { id, version_token, refresh_token, has_form: self.forms.has_form, report }
    }

    /// How long the cookies of this session last; `None` if until the browser is closed.
    pub(crate) fn cookie_age(&self, now: Time) -> Option<Duration> {
        let is_persistent = self.data.attributes.register(PERSISTENT) == Some(b"true");
        is_persistent.then(|| Duration::from_millis(self.data.header.hard_deadline.since(now)))
    }

    /// The version token that the client must get; `None` if its own will do. With `Vary: Cookie`,
    /// a new cookie voids the browser's cache. So a use that writes nothing changes it only when
    /// the old one promises less than half of the idle timeout.
    // Rule token-is-version (K1).
    fn new_version_token(&self, now: Time) -> Option<VersionToken> {
        let new = self.version_token()?;
        let needed = new.may_expire.min(now.plus(self.data.header.idle_ms / 2));
        let will_do = |own: &VersionToken| own.version == new.version && own.may_expire >= needed;
        (!self.found.version_token.as_ref().is_some_and(will_do)).then_some(new)
    }
}
