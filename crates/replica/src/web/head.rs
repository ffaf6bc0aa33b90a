//! The headers of a request that this crate reads, and what they say about where it comes from.

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method};

use crate::session::request::Initiator;

/// The first value of each header. One pass finds all of them, which is quicker than a search for
/// each.
#[derive(Default)]
pub(super) struct Head<'r> {
    is_method_safe: bool,
    /// True for a WebSocket over HTTP/2.
    is_connect: bool,
    authority: Option<&'r Authority>,
    pub(super) accept: Option<&'r HeaderValue>,
    pub(super) content_type: Option<&'r HeaderValue>,
    pub(super) fetch_destination: Option<&'r HeaderValue>,
    /// Browsers send it only over TLS and to the local machine. Scripts cannot set it.
    pub(super) fetch_site: Option<&'r HeaderValue>,
    forwarded: Option<&'r HeaderValue>,
    pub(super) forwarded_host: Option<&'r HeaderValue>,
    forwarded_protocol: Option<&'r HeaderValue>,
    host: Option<&'r HeaderValue>,
    pub(super) origin: Option<&'r HeaderValue>,
    pub(super) referer: Option<&'r HeaderValue>,
    upgrade: Option<&'r HeaderValue>,
    /// Browsers send it when they load a page.
    pub(super) upgrade_insecure: Option<&'r HeaderValue>,
}

impl<'r> Head<'r> {
    pub(super) fn of<B>(request: &'r Request<B>) -> Self {
        let mut head = Self {
            is_method_safe: request.method().is_safe(),
            is_connect: request.method() == Method::CONNECT,
            authority: request.uri().authority(),
            ..Self::default()
        };
        for (name, value) in request.headers() {
            let field = match name.as_str() {
                "accept" => &mut head.accept,
                "content-type" => &mut head.content_type,
                "forwarded" => &mut head.forwarded,
                "host" => &mut head.host,
                "origin" => &mut head.origin,
                "referer" => &mut head.referer,
                "sec-fetch-dest" => &mut head.fetch_destination,
                "sec-fetch-site" => &mut head.fetch_site,
                "upgrade" => &mut head.upgrade,
                "upgrade-insecure-requests" => &mut head.upgrade_insecure,
                "x-forwarded-host" => &mut head.forwarded_host,
                "x-forwarded-proto" => &mut head.forwarded_protocol,
                _ => continue,
            };
            field.get_or_insert(value);
        }
        head
    }

    pub(super) fn initiator(&self) -> Initiator {
        if let Some(site) = self.fetch_site {
            return match site.as_bytes() {
                b"none" => Initiator::Unknown,
                b"same-origin" => Initiator::SameOrigin,
                b"same-site" => Initiator::SameSite,
                _ => Initiator::CrossSite,
            };
        }
        if self.origin.is_none() {
            return Initiator::Unknown;
        }
        let origin = text(self.origin).and_then(|origin| origin.split_once("://"));
        match origin.zip(self.host()) {
            Some(((_, origin), host)) if origin.eq_ignore_ascii_case(host) => Initiator::SameOrigin,
            _ => Initiator::CrossSite,
        }
    }

    /// Over plain HTTP, a browser still names the origin of a post, and marks the load of a page.
    pub(super) const fn is_from_browser(&self) -> bool {
        self.fetch_site.is_some() || self.origin.is_some() || self.upgrade_insecure.is_some()
    }

    /// True if the client is sure to follow a redirect with its present cookies. A program may not,
    /// and a WebSocket does not.
    pub(super) const fn follows_redirects(&self) -> bool {
        self.fetch_site.is_some() && self.upgrade.is_none() && !self.is_connect
    }

    pub(super) fn has_other_origin(&self) -> bool {
        matches!(self.initiator(), Initiator::SameSite | Initiator::CrossSite)
    }

    /// True if the browser says that a page of another origin wants to change something. No proxy can
    /// make this true by mistake, as it could with `Origin` and `Host`.
    pub(super) fn may_be_forged(&self) -> bool {
        !self.is_method_safe && matches!(text(self.fetch_site), Some("cross-site" | "same-site"))
    }

    /// The host and port to which the request was sent, as the last proxy has left them.
    pub(super) fn host(&self) -> Option<&'r str> {
        self.authority.map(Authority::as_str).or_else(|| text(self.host))
    }

    /// True if a proxy or a browser shows that a client on another machine uses no TLS. A request
    /// without such headers may have come over TLS that ends in this process.
    pub(super) fn is_plain_http(&self) -> bool {
        self.fetch_site.is_none()
            && self.shows_plain_http()
            && text(self.host).is_some_and(|host| !is_loopback(host))
    }

    fn shows_plain_http(&self) -> bool {
        if let Some(protocol) = text(self.forwarded_protocol) {
            return !protocol.starts_with("https");
        }
        if let Some(forwarded) = text(self.forwarded)
            && let Some((_, protocol)) = forwarded.to_ascii_lowercase().split_once("proto=")
        {
            return !protocol.trim_start_matches('"').starts_with("https");
        }
        let page = text(self.origin).or_else(|| text(self.referer));
        match page.and_then(|page| page.split_once("://")) {
            Some((scheme, rest)) if rest.split('/').next() == text(self.host) => scheme == "http",
            // A browser loads a page. Over TLS, it would have sent `Sec-Fetch-Site`.
            _ => self.upgrade_insecure.is_some(),
        }
    }
}

pub(super) fn text(header: Option<&HeaderValue>) -> Option<&str> {
    header?.to_str().ok()
}

fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or(rest),
        None => host.split(':').next().unwrap_or(host),
    };
    let address = name.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
    address || name == "localhost" || name.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_http_to_another_machine_looks_plain() {
        let is_plain = |pairs: &[(&str, &str)]| {
            let header =
                |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
            let mut request = Request::new(());
            *request.headers_mut() = pairs.iter().map(header).collect();
            Head::of(&request).is_plain_http()
        };
        let page = ("upgrade-insecure-requests", "1");
        for local in ["localhost:8080", "127.0.0.1:1", "[::1]:80", "[::1]", "a.localhost"] {
            assert!(!is_plain(&[("host", local), page]), "{local}");
        }
        let remote = ("host", "shop.example");
        assert!(!is_plain(&[remote]));
        for plain in [page, ("x-forwarded-proto", "http"), ("origin", "http://shop.example")] {
            assert!(is_plain(&[remote, plain]), "{plain:?}");
        }
        for tls in [
            ("x-forwarded-proto", "https"),
            ("forwarded", "for=1.2.3.4;Proto=https"),
            ("sec-fetch-site", "none"),
            ("referer", "https://shop.example/cart"),
        ] {
            assert!(!is_plain(&[remote, page, tls]), "{tls:?}");
        }
    }
}
