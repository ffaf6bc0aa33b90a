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
//! Where the library would remove a malformed cookie, `id.hidden=|OLD` hides that cookie from the
//! library instead. Under the name of the fallback, a late response would wipe a new session.
//!
//! With [`ReplicaStore::with_spare_cookies`], the same holds for the first requests of a browser's
//! pages, with an empty `OLD`.
//!
//! A request of another site may lack cookies that its browser has. So a login then also sets `id.user`,
//! which such requests do bring. It holds the handle of the session, which gives no access. While
//! that session has a user, their new sessions go into the fallback too (decision 038).

use replica::SessionHandle;

use crate::ReplicaStore;
use crate::request::Observed;

/// The name of the session cookie in both libraries.
pub(crate) const DEFAULT_NAME: &str = "id";

/// Both libraries encode their values, so none contains this.
const SEPARATOR: char = '|';

/// A longer value is no id of this store, even if it is encrypted and percent-encoded. A fallback
/// that names such a value could exceed the 4096 bytes that browsers accept.
const VALUE_BYTES_MAX: usize = 1_024;

/// Who has sent a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// It does not say, and may know no other cookie than the session cookie.
    Program,
    /// A page of this site. The request has all cookies of its browser.
    OwnPage,
    /// A browser that comes from elsewhere. `SameSite` may withhold its cookies.
    Elsewhere,
}

impl Sender {
    /// `header` returns the value of a header of the request.
    pub(crate) fn of<'h>(header: impl Fn(&str) -> Option<&'h str>) -> Self {
        let host_of = |origin: &'h str| origin.split_once("://").map(|(_, host)| host);
        match (header("sec-fetch-site"), header("origin").map(host_of)) {
            (None, None) => Self::Program,
            (Some("same-origin" | "same-site"), _) => Self::OwnPage,
            (None, Some(host)) if host.is_some() && host == header("host") => Self::OwnPage,
            _ => Self::Elsewhere,
        }
    }
}

/// The session cookies of one request.
pub(crate) struct SessionCookies {
    name: &'static str,
    fallback_name: String,
    hidden_name: String,
    user_name: String,
    sender: Sender,
    has_spare_cookies: bool,
    /// The value of the session cookie.
    sent: Option<String>,
    /// True if the request has a fallback, whether it counts or not.
    has_fallback: bool,
    /// The same for `id.hidden`.
    has_hidden: bool,
    /// The value of `id.user`.
    user: Option<SessionHandle>,
    /// True if the browser has a signed-in session that the request lacks.
    has_withheld_user: bool,
    /// The `Cookie` header for the library, if the fallback or `id.hidden` counts.
    pub(crate) replaced_header: Option<String>,
}

impl SessionCookies {
    /// Reads the values of the `Cookie` headers.
    pub(crate) fn new<'h>(
        store: &ReplicaStore,
        name: &'static str,
        sender: Sender,
        headers: impl Iterator<Item = &'h [u8]>,
    ) -> Self {
        let headers = headers.filter_map(|header| str::from_utf8(header).ok());
        let cookies: Vec<_> = headers.flat_map(|header| header.split(';')).map(str::trim).collect();
        let find = |name| cookies.iter().find_map(|cookie| value_of(cookie, name));
        let fallback_name = format!("{name}.fallback");
        let hidden_name = format!("{name}.hidden");
        let user_name = format!("{name}.user");
        let sent = find(name);
        let fallback = find(&fallback_name).and_then(|value| value.split_once(SEPARATOR));
        let hidden = find(&hidden_name).and_then(|value| value.strip_prefix(SEPARATOR));
        let replaced_header = match fallback {
            Some((new, old)) if sent.is_none() || sent == Some(old) => {
                Some(with_value(&cookies, name, new))
            }
            _ if sent.is_some() && sent == hidden => Some(with_value(&cookies, name, "")),
            _ => None,
        };
        Self {
            name,
            sender,
            has_spare_cookies: store.has_spare_cookies,
            sent: sent.map(str::to_owned),
            has_fallback: fallback.is_some(),
            has_hidden: hidden.is_some(),
            user: find(&user_name).and_then(|handle| handle.parse().ok()),
            has_withheld_user: false,
            fallback_name,
            hidden_name,
            user_name,
            replaced_header,
        }
    }

    fn may_be_withheld(&self) -> bool {
        self.sender == Sender::Elsewhere && self.sent.is_none() && self.replaced_header.is_none()
    }

    /// Finds out whether the new session of the request would sign a user out.
    pub(crate) async fn look_for_withheld_user(
        &mut self,
        store: &ReplicaStore,
        observed: &Observed,
    ) {
        let is_anonymous_start = observed.has_written && !observed.changes_id;
        if let Some(handle) = self.user.filter(|_| is_anonymous_start && self.may_be_withheld()) {
            // A node that does not answer is no reason to sign anybody out.
            self.has_withheld_user = Box::pin(store.is_signed_in(handle)).await.unwrap_or(true);
        }
    }

    /// Warns if the library has used another cookie than this one. `headers` are the `Set-Cookie`
    /// values of its response.
    pub(crate) fn check_name<'h>(
        &self,
        store: &ReplicaStore,
        headers: impl Iterator<Item = &'h [u8]>,
        observed: &Observed,
    ) {
        let was_sent = self.sent.is_some() || self.replaced_header.is_some();
        let mut headers = headers.peekable();
        let reads_other = observed.has_looked_up && observed.created.is_none() && !was_sent;
        let sets_other =
            observed.created.is_some() && headers.peek().is_some() && !self.are_among(headers);
        if reads_other || sets_other {
            store.warn_about_cookie_name(self.name);
        }
    }

    /// True if one of these `Set-Cookie` values is for the session cookie, or stands in for it.
    pub(crate) fn are_among<'h>(&self, headers: impl Iterator<Item = &'h [u8]>) -> bool {
        let mut names = headers.filter_map(|header| header.split(|byte| *byte == b'=').next());
        let own = [self.name, &self.fallback_name, &self.hidden_name].map(str::as_bytes);
        names.any(|name| own.contains(&name))
    }

    /// The `Set-Cookie` values to send instead of `headers`; `None` if they stay as they are.
    pub(crate) fn rewrite<'h>(
        &self,
        headers: impl Iterator<Item = &'h [u8]>,
        observed: &Observed,
    ) -> Option<Vec<Vec<u8>>> {
        let mut rewritten = Vec::new();
        let mut own = None;
        for header in headers {
            match str::from_utf8(header).ok().and_then(|header| value_of(header, self.name)) {
                Some(value) => own = Some(value),
                None => rewritten.push(header.to_vec()),
            }
        }
        let own = own?;
        if !observed.is_login_undone {
            rewritten.extend(self.replace(own, observed).into_iter().map(String::into_bytes));
        }
        Some(rewritten)
    }

    /// The cookies to set instead of the library's. `own` is its value with the attributes.
    fn replace(&self, own: &str, observed: &Observed) -> Vec<String> {
        let Self { name, fallback_name, hidden_name, user_name, .. } = self;
        let (new, attributes) = own.split_at(own.find(';').unwrap_or(own.len()));
        let may_be_late = observed.is_stale() || self.replaced_header.is_some();
        let may_get_user = self.sender == Sender::OwnPage || self.has_withheld_user;
        let first = (self.has_spare_cookies && may_get_user).then_some("");
        // The handler itself deletes the cookie of its session.
        let is_removal = new.is_empty() && !observed.is_stale();
        let old = self.sent.as_deref().or(first);
        let old = old.filter(|old| !is_removal && old.len() <= VALUE_BYTES_MAX);
        if let Some(old) = old.filter(|_| may_be_late && !observed.changes_id) {
            let is_malformed = new.is_empty() && !old.is_empty() && !observed.has_looked_up;
            if is_malformed {
                let attributes = without(&without(attributes, "Max-Age"), "Expires");
                return vec![format!("{hidden_name}={SEPARATOR}{old}{attributes}")];
            }
            let fallback = format!("{fallback_name}={new}{SEPARATOR}{old}{attributes}");
            return Vec::from_iter(observed.has_written.then_some(fallback));
        }
        let mut cookies = vec![format!("{name}={own}")];
        if self.has_fallback || self.may_be_withheld() {
            cookies.push(removal(fallback_name, attributes));
        }
        if self.has_hidden {
            cookies.push(removal(hidden_name, attributes));
        }
        match observed
            .signed_in
            .filter(|_| self.has_spare_cookies && self.sender != Sender::Program)
        {
            Some(handle) => {
                cookies.push(format!("{user_name}={handle}{}", for_all_sites(attributes)));
            }
            None if self.user.is_some() => cookies.push(removal(user_name, attributes)),
            None => {}
        }
        cookies
    }
}

/// A `Cookie` header in which the cookie `name` has this value. An empty value leaves the cookie out.
fn with_value(cookies: &[&str], name: &str, value: &str) -> String {
    let own = format!("{name}={value}");
    let mut kept = Vec::new();
    if !value.is_empty() {
        kept.push(own.as_str());
    }
    kept.extend(cookies.iter().filter(|cookie| value_of(cookie, name).is_none()));
    kept.join("; ")
}

fn removal(name: &str, attributes: &str) -> String {
    format!("{name}={}; Max-Age=0", without(attributes, "Max-Age"))
}

/// Browsers accept `SameSite=None` only with `Secure`. Their own default is the next best.
fn for_all_sites(attributes: &str) -> String {
    let is_secure = attributes.split(';').any(|it| it.trim() == "Secure");
    without(attributes, "SameSite") + if is_secure { "; SameSite=None" } else { "" }
}

fn without(attributes: &str, name: &str) -> String {
    let kept = attributes.split(';').filter(|it| value_of(it.trim(), name).is_none());
    kept.collect::<Vec<_>>().join(";")
}

fn value_of<'c>(cookie: &'c str, name: &str) -> Option<&'c str> {
    cookie.strip_prefix(name)?.strip_prefix('=')
}
