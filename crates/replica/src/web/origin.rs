//! What the headers of a browser say about where a request comes from.

use axum::extract::Request;
use axum::http::header::{FORWARDED, HOST, ORIGIN, REFERER, UPGRADE_INSECURE_REQUESTS};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName};

use crate::session::request::Initiator;

/// Browsers send it only over TLS and to the local machine. Scripts cannot set it.
pub(super) static SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

impl Initiator {
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        let headers = request.headers();
        if let Some(site) = headers.get(&SEC_FETCH_SITE) {
            return match site.as_bytes() {
                b"none" => Self::Unknown,
                b"same-origin" => Self::SameOrigin,
                b"same-site" => Self::SameSite,
                _ => Self::CrossSite,
            };
        }
        let Some(origin) = headers.get(ORIGIN) else { return Self::Unknown };
        let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        match origin.zip(host_of(request)) {
            Some(((_, origin), host)) if origin.eq_ignore_ascii_case(host) => Self::SameOrigin,
            _ => Self::CrossSite,
        }
    }

    pub(super) fn is_other_origin(self) -> bool {
        matches!(self, Self::SameSite | Self::CrossSite)
    }
}

/// True if the browser says that a page of another origin wants to change something. No proxy can
/// make this true by mistake, as it could with `Origin` and `Host`.
pub(super) fn may_be_forged<B>(request: &Request<B>) -> bool {
    !request.method().is_safe()
        && matches!(text(request.headers(), &SEC_FETCH_SITE), Some("cross-site" | "same-site"))
}

/// The host and port to which a request was sent, as the last proxy has left them.
pub(super) fn host_of<B>(request: &Request<B>) -> Option<&str> {
    request.uri().authority().map(Authority::as_str).or_else(|| text(request.headers(), &HOST))
}

/// True if a proxy or a browser shows that a client on another machine uses no TLS. A request
/// without such headers may have come over TLS that ends in this process.
pub(super) fn is_plain_http(headers: &HeaderMap) -> bool {
    if headers.contains_key(&SEC_FETCH_SITE) {
        return false;
    }
    let Some(host) = text(headers, &HOST).filter(|host| !is_loopback(host)) else { return false };
    if let Some(protocol) = text(headers, &FORWARDED_PROTO) {
        return !protocol.starts_with("https");
    }
    if let Some(forwarded) = text(headers, &FORWARDED)
        && let Some((_, protocol)) = forwarded.to_ascii_lowercase().split_once("proto=")
    {
        return !protocol.trim_start_matches('"').starts_with("https");
    }
    let page = text(headers, &ORIGIN).or_else(|| text(headers, &REFERER));
    match page.and_then(|page| page.split_once("://")) {
        Some((scheme, rest)) if rest.split('/').next() == Some(host) => scheme == "http",
        // A browser loads a page. Over TLS, it would have sent `Sec-Fetch-Site`.
        _ => headers.contains_key(UPGRADE_INSECURE_REQUESTS),
    }
}

pub(super) fn text<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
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
            is_plain_http(&pairs.iter().map(header).collect())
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
