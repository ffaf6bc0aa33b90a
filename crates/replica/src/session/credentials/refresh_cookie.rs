//! The cookie with the refresh token: what the browser has sent, and what it gets back.

use std::mem::take;
use std::time::SystemTime;

use session::{EndReason, SessionKey};

use crate::session::credentials::refresh_token::RefreshToken;

/// The refresh token of a browser, during one request.
#[derive(Default)]
pub(crate) struct RefreshCookie {
    pub(in crate::session) sent: Sent,
    /// A refresh token that the browser sent and no node accepts. It may yet return from a log.
    pub(in crate::session) refused: Option<RefreshToken>,
    /// The session that the refresh token started before this request.
    #[cfg(feature = "axum")]
    pub(crate) earlier_id: Option<session::SessionId>,
    /// A new refresh token comes with the time when it expires.
    pub(crate) change: CookieChange<(RefreshToken, SystemTime)>,
}

/// The refresh token that the browser has sent.
#[derive(Default)]
#[cfg_attr(not(feature = "axum"), allow(dead_code, reason = "only browsers send one"))]
pub(in crate::session) enum Sent {
    /// None, or one that is invalid or has long ended.
    #[default]
    Nothing,
    Valid(RefreshToken),
    /// It has signed the visitor in, and the response must bring its successor.
    Used(RefreshToken),
    /// Another request has just replaced the refresh token with this key.
    Replaced(SessionKey),
}

/// What a response does with a cookie.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum CookieChange<T> {
    #[default]
    Keep,
    Set(T),
    Delete,
}

impl RefreshCookie {
    /// The key of the refresh token that was sent, unless that is invalid or has long ended.
    pub(crate) fn key(&self) -> Option<SessionKey> {
        self.valid().map(RefreshToken::key).or_else(|| self.replaced())
    }

    pub(in crate::session) fn valid(&self) -> Option<&RefreshToken> {
        match &self.sent {
            Sent::Valid(token) | Sent::Used(token) => Some(token),
            Sent::Nothing | Sent::Replaced(_) => None,
        }
    }

    pub(in crate::session) fn replaced(&self) -> Option<SessionKey> {
        match self.sent {
            Sent::Replaced(key) => Some(key),
            Sent::Nothing | Sent::Valid(_) | Sent::Used(_) => None,
        }
    }

    /// The visitor signs out, or signs in without the cookie. Returns the refresh tokens that must
    /// end, including one that the browser has not received yet.
    #[must_use]
    pub(in crate::session) fn delete(&mut self, reason: EndReason) -> Vec<RefreshToken> {
        if self.key().is_none() && self.refused.is_none() && self.change == CookieChange::Keep {
            return Vec::new();
        }
        let mut ending = Vec::new();
        match take(&mut self.sent) {
            Sent::Valid(token) | Sent::Used(token) => ending.push(token),
            sent @ (Sent::Nothing | Sent::Replaced(_)) => self.sent = sent,
        }
        if let CookieChange::Set((token, _)) = take(&mut self.change) {
            ending.push(token);
        }
        ending.extend(self.refused.take().filter(|_| reason != EndReason::Rotated));
        self.change = CookieChange::Delete;
        ending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(letter: &str) -> RefreshToken {
        format!("{0}A.{0}A.version", letter.repeat(21)).parse().unwrap()
    }

    #[test]
    fn a_sign_out_ends_every_refresh_token_and_a_sign_in_spares_a_refused_one() {
        let all = ["b", "c", "d"].map(token);
        for (reason, ending) in [(EndReason::Logout, &all[..]), (EndReason::Rotated, &all[..2])] {
            let mut cookie = RefreshCookie {
                sent: Sent::Used(token("b")),
                change: CookieChange::Set((token("c"), SystemTime::UNIX_EPOCH)),
                refused: Some(token("d")),
                earlier_id: None,
            };
            assert_eq!(cookie.delete(reason), ending);
            assert_eq!((cookie.key(), cookie.change), (None, CookieChange::Delete));
        }
    }

    #[test]
    fn only_a_cookie_that_exists_is_deleted() {
        let mut cookie = RefreshCookie::default();
        assert_eq!(cookie.delete(EndReason::Rotated), []);
        assert_eq!(cookie.change, CookieChange::Keep);
        let key = token("b").key();
        cookie.sent = Sent::Replaced(key);
        assert_eq!(cookie.delete(EndReason::Rotated), []);
        assert_eq!((cookie.key(), cookie.change), (Some(key), CookieChange::Delete));
    }
}
