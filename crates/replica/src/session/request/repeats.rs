//! Counts in a cookie how often a browser has repeated its requests with a replaced id. Each may reach
//! another node, and no node knows when the id was replaced.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{Carrier, ClientSession, CookieKind, SetCookie};
use crate::limits::{REPEAT_COOKIE_AGE, REPEAT_MS, REPEATS_MAX};

impl ClientSession {
    /// If the browser is about to get the cookies that replace those of this request, and may repeat
    /// it once more: the cookie that counts this.
    pub(crate) fn next_repeat(&self) -> Option<SetCookie> {
        let working = self.session.working();
        if !working.is_just_replaced()
            || working.done.is_answered
            || self.client.carrier != Carrier::Cookies
        {
            return None;
        }
        let is_fresh = |key: &_| self.session.repository().replaced_for_ms(*key) < REPEAT_MS;
        let replaced = working.replaced_keys().into_iter().find(is_fresh)?;
        // The count of an earlier id must not apply to this one.
        let name = URL_SAFE_NO_PAD.encode(replaced.0);
        let sent = self.client.cookies.repeats.as_ref().and_then(|it| it.split_once('.'));
        let sent = sent.filter(|(sent_name, _)| *sent_name == name);
        let count: usize = sent.and_then(|(_, count)| count.parse().ok()).unwrap_or(0);
        (count < REPEATS_MAX).then(|| SetCookie {
            kind: CookieKind::Repeats,
            value: format!("{name}.{}", count + 1),
            max_age: Some(REPEAT_COOKIE_AGE),
        })
    }
}
