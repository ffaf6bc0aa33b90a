//! Keeps a request with a dead cookie, or with none, from replacing the cookie of a parallel login.
//!
//! The server cannot tell whether the browser is about to get that login's cookie, or has lost the
//! response. So a new session of such a request goes into a second cookie, the *fallback*. It names
//! the old cookie, and counts only as long as the browser has no other one.
//!
//! ```text
//! Set-Cookie: id.fallback=NEW|OLD
//! ```
//!
//! The same holds for the first requests of a browser, with an empty `OLD`. A form of another site
//! lacks even a fallback that is in use. Its new session therefore goes into `id.guest`,
//! which counts only without the other two.

use crate::request::{Activity, Observed};

/// The name of the session cookie in both libraries.
pub(crate) const DEFAULT_NAME: &str = "id";

/// Both libraries encode their values, so none contains this.
const SEPARATOR: char = '|';

/// Who has sent a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// It may know no other cookie than the session cookie.
    Program,
    Browser,
    /// A form of another site: `SameSite` withholds the cookies.
    CrossSiteForm,
}

impl Sender {
    /// `header` returns the value of a header of the request.
    pub(crate) fn of<'h>(activity: Activity, header: impl Fn(&str) -> Option<&'h str>) -> Self {
        let is_cross_site = match (header("sec-fetch-site"), header("origin")) {
            (Some(site), _) => site == "cross-site",
            (None, Some(origin)) => {
                origin.split_once("://").map(|(_, host)| host) != header("host")
            }
            (None, None) if header("referer").is_some() => false,
            (None, None) if header("accept").is_some_and(|it| it.contains("text/html")) => false,
            (None, None) => return Self::Program,
        };
        if is_cross_site && activity == Activity::Write {
            Self::CrossSiteForm
        } else {
            Self::Browser
        }
    }
}

/// The session cookies of one request.
pub(crate) struct SessionCookies {
    name: &'static str,
    fallback_name: String,
    guest_name: String,
    sender: Sender,
    /// The value of the session cookie.
    sent: Option<String>,
    /// True if the request has a fallback, whether it counts or not.
    has_fallback: bool,
    has_guest: bool,
    /// The `Cookie` header for the library, if the fallback or the guest counts.
    pub(crate) replaced_header: Option<String>,
}

impl SessionCookies {
    /// Reads the values of the `Cookie` headers.
    pub(crate) fn new<'h>(
        name: &'static str,
        sender: Sender,
        headers: impl Iterator<Item = &'h [u8]>,
    ) -> Self {
        let headers = headers.filter_map(|header| str::from_utf8(header).ok());
        let cookies: Vec<_> = headers.flat_map(|header| header.split(';')).map(str::trim).collect();
        let find = |name| cookies.iter().find_map(|cookie| value_of(cookie, name));
        let fallback_name = format!("{name}.fallback");
        let guest_name = format!("{name}.guest");
        let sent = find(name);
        let guest = find(&guest_name);
        let fallback = find(&fallback_name).and_then(|value| value.split_once(SEPARATOR));
        let counting = fallback.filter(|(_, old)| sent.is_none_or(|sent| sent == *old));
        let counting = counting.map(|(new, _)| new).or_else(|| guest.filter(|_| sent.is_none()));
        let replaced_header = counting.map(|new| {
            let others = cookies.iter().filter(|cookie| value_of(cookie, name).is_none());
            others.fold(format!("{name}={new}"), |header, cookie| format!("{header}; {cookie}"))
        });
        Self {
            name,
            sender,
            sent: sent.map(str::to_owned),
            has_fallback: fallback.is_some(),
            has_guest: guest.is_some(),
            fallback_name,
            guest_name,
            replaced_header,
        }
    }

    /// True for a form of another site that has come without the cookies.
    pub(crate) fn are_withheld(&self) -> bool {
        self.sender == Sender::CrossSiteForm
            && self.sent.is_none()
            && self.replaced_header.is_none()
    }

    /// The `Set-Cookie` values to send instead of `headers`; `None` if they stay as they are.
    pub(crate) fn rewrite<'h>(
        &self,
        headers: impl Iterator<Item = &'h [u8]>,
        observed: &Observed,
    ) -> Option<Vec<Vec<u8>>> {
        let may_be_late = observed.is_stale() || self.replaced_header.is_some();
        let old = self.sent.as_deref().or_else(|| (self.sender != Sender::Program).then_some(""));
        let old = old.filter(|_| may_be_late && !observed.changes_id);
        let deletes_unseen = observed.is_logout && self.are_withheld();
        let has_others = self.has_fallback || self.has_guest || deletes_unseen;
        if old.is_none() && !has_others && !observed.is_login_undone {
            return None;
        }
        let mut rewritten = Vec::new();
        let mut own = None;
        for header in headers {
            match str::from_utf8(header).ok().and_then(|header| value_of(header, self.name)) {
                Some(value) => own = Some(value),
                None => rewritten.push(header.to_vec()),
            }
        }
        let own = own.filter(|_| !observed.is_login_undone);
        let Some(own) = own.or_else(|| deletes_unseen.then(|| self.default_removal())) else {
            return Some(rewritten);
        };
        let (new, attributes) = own.split_at(own.find(';').unwrap_or(own.len()));
        let Self { name, fallback_name: fallback, guest_name: guest, .. } = self;
        match old {
            Some(_) if !observed.has_written => return Some(rewritten),
            Some(_) if self.are_withheld() => {
                rewritten.push(format!("{guest}={own}").into());
            }
            Some(old) => {
                rewritten.push(format!("{fallback}={new}{SEPARATOR}{old}{attributes}").into())
            }
            None => {
                rewritten.push(format!("{name}={own}").into());
                if self.has_fallback || deletes_unseen {
                    rewritten.push(removal(fallback, attributes));
                }
            }
        }
        if self.has_guest || deletes_unseen {
            rewritten.push(removal(guest, attributes));
        }
        Some(rewritten)
    }

    /// The libraries delete only a cookie that they have seen, and do not show its attributes.
    fn default_removal(&self) -> &'static str {
        if self.name.starts_with("__Host-") || self.name.starts_with("__Secure-") {
            "; Path=/; Secure; Max-Age=0"
        } else {
            "; Path=/; Max-Age=0"
        }
    }
}

fn removal(name: &str, attributes: &str) -> Vec<u8> {
    let kept = attributes.split(';').filter(|it| value_of(it.trim(), "Max-Age").is_none());
    format!("{name}={}; Max-Age=0", kept.collect::<Vec<_>>().join(";")).into()
}

fn value_of<'c>(cookie: &'c str, name: &str) -> Option<&'c str> {
    cookie.strip_prefix(name)?.strip_prefix('=')
}
