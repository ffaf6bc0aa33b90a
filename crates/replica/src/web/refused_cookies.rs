//! Finds out that a client will not keep the cookies of a response. Its user would be signed out
//! without any error.

use super::head::{Head, text};
use crate::config::{CookieSection, SameSite};
use crate::session::request::Reply;

/// Why the client of a request does not keep cookies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CookieRefusal {
    PlainHttp,
    OtherDomain,
    /// A script or a frame of another site has sent the request.
    OtherSite,
}

impl CookieRefusal {
    pub(super) fn of(head: &Head<'_>, section: &CookieSection) -> Option<Self> {
        if section.secure && head.is_plain_http() {
            Some(Self::PlainHttp)
        } else if section.domain.as_ref().is_some_and(|domain| is_outside(head, domain)) {
            Some(Self::OtherDomain)
        } else if section.same_site != SameSite::None && is_embedded_elsewhere(head) {
            Some(Self::OtherSite)
        } else {
            None
        }
    }

    /// True if the application would miss what the client drops of this reply.
    pub(super) fn affects(self, reply: &Reply) -> bool {
        match self {
            Self::PlainHttp | Self::OtherDomain => !reply.cookies.is_empty(),
            // Any site can embed a page that starts an anonymous session.
            Self::OtherSite => reply.has_signed_in,
        }
    }

    pub(super) const fn warning(self) -> &'static str {
        match self {
            Self::PlainHttp => {
                "a Secure cookie was sent over plain HTTP, and browsers will drop it: make the \
                 reverse proxy send X-Forwarded-Proto: https, or set session.cookie.secure = false"
            }
            Self::OtherDomain => {
                "a cookie was sent to a host outside of its domain, and browsers will drop it: \
                 correct session.cookie.domain, or make the reverse proxy pass Host on"
            }
            Self::OtherSite => {
                "a script or a frame of another site has signed a user in, and browsers will drop \
                 the cookie: serve both from one site, or set session.cookie.same_site = \"none\""
            }
        }
    }
}

/// True if a browser has asked a host that is neither `domain` nor one of its subdomains.
fn is_outside(head: &Head<'_>, domain: &str) -> bool {
    if head.fetch_site.is_none() && head.upgrade_insecure.is_none() {
        return false;
    }
    let Some(hosts) = text(head.forwarded_host).or_else(|| head.host()) else {
        return false;
    };
    // Each proxy may append a host, and the first one may have a port.
    let host = hosts.split([',', ':']).next().unwrap_or(hosts);
    let mut labels = host.trim_end_matches('.').rsplit('.');
    !domain.rsplit('.').all(|label| labels.next().is_some_and(|it| it.eq_ignore_ascii_case(label)))
}

/// True for a request of another site that loads no page into a tab.
fn is_embedded_elsewhere(head: &Head<'_>) -> bool {
    head.fetch_site.is_some_and(|site| site == "cross-site")
        && head.fetch_destination.is_some_and(|destination| destination != "document")
}
