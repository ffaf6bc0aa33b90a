//! What the web layer gets back: all that the response must say about the session.

use std::time::{Duration, SystemTime};

use protocol::AckReport;
use session::{SessionId, SessionKey};

use super::{Carrier, ClientSession, CookieKind};
use crate::error::CommitError;
use crate::session::credentials::refresh_cookie::CookieChange;
use crate::session::credentials::refresh_token::RefreshToken;
use crate::session::repository::time::system_time;
use crate::session::working_copy::{ClientChanges, WorkingCopy};

/// The result of a request for its client.
#[derive(Default)]
pub(crate) struct Reply {
    /// Why the last commit has failed. The cookies count nevertheless.
    pub(crate) error: Option<CommitError>,
    pub(crate) cookies: Vec<SetCookie>,
    /// True if the cookies also change under their former names.
    pub(crate) updates_former: bool,
    /// The new value of the session header; empty if the client must forget its value.
    pub(crate) header: Option<String>,
    /// The acknowledgements, if all changes of the request were written.
    pub(crate) report: Option<AckReport>,
    pub(crate) has_user: bool,
    /// True if the last commit was a sign-in.
    pub(crate) has_signed_in: bool,
    pub(crate) has_signed_out: bool,
}

/// A change to one cookie of the browser.
pub(crate) struct SetCookie {
    pub(crate) kind: CookieKind,
    /// An empty value deletes the cookie.
    pub(crate) value: String,
    /// `None` if the cookie lasts until the browser is closed.
    pub(crate) max_age: Option<Duration>,
}

impl SetCookie {
    /// Spare cookies describe the other cookies of their own set, so only their deletion is copied.
    pub(crate) const fn applies_to_former(&self) -> bool {
        match self.kind {
            CookieKind::Id | CookieKind::VersionToken | CookieKind::RefreshToken => true,
            CookieKind::Login | CookieKind::Anonymous | CookieKind::Guest | CookieKind::Device => {
                self.value.is_empty()
            }
            CookieKind::Repeats | CookieKind::Form(_) => false,
        }
    }
}

impl Reply {
    pub(super) fn set(&mut self, kind: CookieKind, value: String, max_age: Option<Duration>) {
        self.cookies.push(SetCookie { kind, value, max_age });
    }

    pub(super) fn delete(&mut self, kind: CookieKind) {
        self.set(kind, String::new(), None);
    }

    pub(super) fn cookie(&self, kind: &CookieKind) -> Option<&SetCookie> {
        self.cookies.iter().find(|cookie| cookie.kind == *kind)
    }
}

/// The session whose node the route cookie must name.
pub(crate) struct RouteTarget {
    /// `None` if the browser has no session.
    pub(crate) session: Option<SessionKey>,
    pub(crate) max_age: Option<Duration>,
}

impl ClientSession {
    /// `None` if the client has no cookies, or may have a session that this request does not know.
    pub(crate) fn route_target(&self) -> Option<RouteTarget> {
        if self.client.carrier == Carrier::Header {
            return None;
        }
        let repository = self.session.repository();
        let working = self.session.working();
        let is_uncertain = working.found.is_unavailable()
            || working.is_just_replaced()
            || self.client.spare_cookies(repository).is_guest(&working);
        if is_uncertain && !working.done.has_signed_out {
            return None;
        }
        let max_age = working.cookie_age(repository.now());
        Some(RouteTarget { session: working.found.key(), max_age })
    }

    /// `error` is that of the last commit.
    pub(super) fn reply(&self, error: Option<CommitError>) -> Reply {
        let repository = self.session.repository();
        let now = repository.now();
        let mut working = self.session.working();
        working.note_answer(error.as_ref());
        let ClientChanges { id, version_token, refresh_token, has_form, report } =
            working.take_changes(error.as_ref(), now);
        let mut reply = Reply {
            error,
            report,
            has_user: working.user().is_some(),
            has_signed_out: working.done.has_signed_out,
            ..Reply::default()
        };
        let id = new_value(&id, SessionId::to_cookie);
        // A new id always has a new version token.
        let version_token =
            new_value(&version_token, |(key, new)| repository.sign_with_side(*key, new, now));
        if self.client.carrier == Carrier::Header {
            // The response that has just replaced the id brings the next value.
            let changes_refresh_token =
                refresh_token != CookieChange::Keep && !working.is_just_replaced();
            if id.is_some() || version_token.is_some() || changes_refresh_token {
                reply.header =
                    Some(self.header_value(&working, version_token.as_deref(), refresh_token));
            }
            return reply;
        }
        match refresh_token {
            CookieChange::Keep => {}
            CookieChange::Set((refresh_token, expires)) => {
                let max_age = expires.duration_since(system_time(now)).ok();
                reply.set(CookieKind::RefreshToken, refresh_token.secret(), max_age);
            }
            CookieChange::Delete => reply.delete(CookieKind::RefreshToken),
        }
        reply.updates_former = self.client.updates_former(repository, reply.has_signed_out);
        let spare = self.client.spare_cookies(repository);
        match (id, version_token) {
            (Some(id), Some(version_token)) if spare.is_guest(&working) => {
                reply.set(CookieKind::Guest, [id, version_token].join("."), None);
            }
            (Some(id), version_token) => {
                // It would sign the previous user in again.
                if spare.replaces_withheld(&working)
                    && reply.cookie(&CookieKind::RefreshToken).is_none()
                {
                    reply.delete(CookieKind::RefreshToken);
                }
                let max_age = working.cookie_age(now);
                reply.set(CookieKind::Id, id.clone(), max_age);
                if let Some(version_token) = &version_token {
                    reply.set(CookieKind::VersionToken, version_token.clone(), max_age);
                }
                spare.follow(
                    &working,
                    &id,
                    &version_token.unwrap_or_default(),
                    max_age,
                    &mut reply,
                );
            }
            (None, Some(version_token)) => {
                reply.set(CookieKind::VersionToken, version_token, working.cookie_age(now));
            }
            (None, None) => {}
        }
        // Otherwise each request would look for it.
        if self.guest.as_ref().is_some_and(|guest| !guest.exists())
            && reply.cookie(&CookieKind::Guest).is_none()
        {
            reply.delete(CookieKind::Guest);
        }
        if has_form {
            spare.keep_form(&working, &mut reply);
        }
        reply
    }

    /// `ID.TOKEN`, then `;REFRESH` if the client stays signed in. Empty without a session.
    fn header_value(
        &self,
        working: &WorkingCopy,
        new_version_token: Option<&str>,
        refresh_token: CookieChange<(RefreshToken, SystemTime)>,
    ) -> String {
        let Some(id) = working.found.id() else { return String::new() };
        let sent = &self.client.cookies;
        let version_token =
            new_version_token.or_else(|| sent.version_tokens.first().map(|it| &**it));
        let session = [&id.to_cookie(), version_token.unwrap_or_default()].join(".");
        let refresh_token = match refresh_token {
            CookieChange::Keep => sent.refresh_tokens.first().cloned(),
            CookieChange::Set((token, _)) => Some(token.secret()),
            CookieChange::Delete => None,
        };
        match refresh_token {
            Some(refresh_token) => format!("{session};{refresh_token}"),
            None => session,
        }
    }
}

/// The new value of a cookie: `None` if the client has it, empty if it must forget its value.
fn new_value<T>(change: &CookieChange<T>, encode: impl FnOnce(&T) -> String) -> Option<String> {
    match change {
        CookieChange::Keep => None,
        CookieChange::Set(value) => Some(encode(value)),
        CookieChange::Delete => Some(String::new()),
    }
}
