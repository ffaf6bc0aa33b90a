//! Keeps a request with a dead cookie from replacing the cookie of a parallel login.
//!
//! The server cannot tell whether the browser is about to get that login's cookie, or has lost the
//! response. So a new session of such a request goes into a second cookie, the *fallback*. It names
//! the old cookie, and counts only as long as the browser has no other one.
//!
//! ```text
//! Set-Cookie: id.fallback=NEW|OLD
//! ```

use crate::request::Observed;

/// The name of the session cookie in both libraries.
pub(crate) const DEFAULT_NAME: &str = "id";

/// Both libraries encode their values, so none contains this.
const SEPARATOR: char = '|';

/// The session cookies of one request.
pub(crate) struct SessionCookies {
    name: &'static str,
    fallback_name: String,
    /// The value of the session cookie.
    sent: Option<String>,
    /// True if the request has a fallback, whether it counts or not.
    has_fallback: bool,
    /// The `Cookie` header for the library, if the fallback counts.
    pub(crate) replaced_header: Option<String>,
}

impl SessionCookies {
    /// Reads the values of the `Cookie` headers.
    pub(crate) fn new<'h>(name: &'static str, headers: impl Iterator<Item = &'h [u8]>) -> Self {
        let headers = headers.filter_map(|header| str::from_utf8(header).ok());
        let cookies: Vec<_> = headers.flat_map(|header| header.split(';')).map(str::trim).collect();
        let find = |name| cookies.iter().find_map(|cookie| value_of(cookie, name));
        let fallback_name = format!("{name}.fallback");
        let sent = find(name);
        let fallback = find(&fallback_name).and_then(|value| value.split_once(SEPARATOR));
        let counting = fallback.filter(|(_, old)| sent.is_none_or(|sent| sent == *old));
        let replaced_header = counting.map(|(new, _)| {
            let others = cookies.iter().filter(|cookie| value_of(cookie, name).is_none());
            others.fold(format!("{name}={new}"), |header, cookie| format!("{header}; {cookie}"))
        });
        let has_fallback = fallback.is_some();
        Self { name, fallback_name, sent: sent.map(str::to_owned), has_fallback, replaced_header }
    }

    /// The `Set-Cookie` values to send instead of `headers`; `None` if they stay as they are.
    pub(crate) fn rewrite<'h>(
        &self,
        headers: impl Iterator<Item = &'h [u8]>,
        observed: &Observed,
    ) -> Option<Vec<Vec<u8>>> {
        let may_be_late = observed.is_stale() || self.replaced_header.is_some();
        let old = self.sent.as_ref().filter(|_| may_be_late && !observed.changes_id);
        if old.is_none() && !self.has_fallback {
            return None;
        }
        let fallback = &self.fallback_name;
        let mut rewritten = Vec::new();
        for header in headers {
            let own = str::from_utf8(header).ok().and_then(|header| value_of(header, self.name));
            let Some(own) = own else {
                rewritten.push(header.to_vec());
                continue;
            };
            let (new, attributes) = own.split_at(own.find(';').unwrap_or(own.len()));
            match old {
                Some(old) if observed.has_written => {
                    rewritten.push(format!("{fallback}={new}{SEPARATOR}{old}{attributes}").into());
                }
                Some(_) => {}
                None => {
                    rewritten.push(header.to_vec());
                    rewritten.push(self.removal_of_fallback(attributes).into());
                }
            }
        }
        Some(rewritten)
    }

    fn removal_of_fallback(&self, attributes: &str) -> String {
        let kept = attributes.split(';').filter(|it| value_of(it.trim(), "Max-Age").is_none());
        format!("{}={}; Max-Age=0", self.fallback_name, kept.collect::<Vec<_>>().join(";"))
    }
}

fn value_of<'c>(cookie: &'c str, name: &str) -> Option<&'c str> {
    cookie.strip_prefix(name)?.strip_prefix('=')
}
