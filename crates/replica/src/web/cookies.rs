//! The cookies: session id, version token, refresh token.

use std::time::Duration;

use axum::http::header::{CACHE_CONTROL, COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use cookie::{Cookie, SameSite as Same};
use memchr::memchr;

use crate::config::{CookieSection, SameSite};

/// The `Cookie` headers of a request. They are parsed when a handler asks for the session.
#[derive(Debug)]
pub(super) struct Cookies(Vec<HeaderValue>);

impl Cookies {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        Self(headers.get_all(COOKIE).iter().cloned().collect())
    }

    /// Reads `ID.TOKEN` from a custom header, as if both were cookies.
    pub(super) fn of_header(
        headers: &HeaderMap,
        name: &HeaderName,
        section: &CookieSection,
    ) -> Self {
        let parts = headers.get(name).and_then(|value| value.to_str().ok()?.split_once('.'));
        let cookies = parts
            .map(|(id, token)| format!("{}={id}; {}={token}", section.name, section.token_name));
        Self(cookies.and_then(|text| HeaderValue::try_from(text).ok()).into_iter().collect())
    }

    /// The values of all cookies with this name, in the order of the browser: the closest path
    /// first.
    ///
    /// Values are bytes, because cookies of other programs may contain any bytes. Nothing is
    /// copied, so the server's limit for headers is sufficient.
    pub(super) fn values<'c>(&'c self, name: &'c str) -> impl Iterator<Item = &'c [u8]> {
        self.0.iter().flat_map(|header| pairs(header.as_bytes())).filter_map(move |pair| {
            let rest = pair.trim_ascii_start().strip_prefix(name.as_bytes())?;
            Some(rest.trim_ascii_start().strip_prefix(b"=")?.trim_ascii())
        })
    }

    /// The names and values of all cookies whose names begin with `prefix`.
    pub(super) fn with_prefix<'c>(
        &'c self,
        prefix: &'c str,
    ) -> impl Iterator<Item = (&'c str, &'c str)> {
        let all = self.0.iter().flat_map(|header| pairs(header.as_bytes())).map(<[u8]>::trim_ascii);
        all.filter(|pair| pair.starts_with(prefix.as_bytes()))
            .filter_map(|pair| str::from_utf8(pair).ok()?.split_once('='))
    }
}

/// Like `split`, but several times as fast. Sites have kilobytes of other cookies.
fn pairs(mut header: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let pair = header.split_off(..memchr(b';', header).unwrap_or(header.len()))?;
        (header.split_off_first().is_some() || !pair.is_empty()).then_some(pair)
    })
}

/// Sets and deletes cookies with the configured attributes.
#[derive(Clone)]
pub(super) struct CookieWriter {
    /// What follows the value: `; HttpOnly; …`.
    attributes: String,
}

impl CookieWriter {
    pub(super) fn new(section: &CookieSection) -> Self {
        let mut cookie = Cookie::build(("", ""))
            .path(section.path.as_str())
            .http_only(true)
            .secure(section.secure)
            .partitioned(section.partitioned)
            .same_site(match section.same_site {
                SameSite::Lax => Same::Lax,
                SameSite::Strict => Same::Strict,
                SameSite::None => Same::None,
            })
            .build();
        if let Some(domain) = &section.domain {
            cookie.set_domain(domain.as_str());
        }
        Self { attributes: cookie.to_string().trim_start_matches('=').to_owned() }
    }

    /// Sets a cookie that lasts for `max_age`, or until the browser is closed. An empty value
    /// deletes the cookie. No cache may store the response then.
    pub(super) fn set(
        &self,
        headers: &mut HeaderMap,
        name: &str,
        value: &str,
        max_age: Option<Duration>,
    ) {
        let max_age = if value.is_empty() { Some(Duration::ZERO) } else { max_age };
        let max_age = max_age.map(|age| format!("; Max-Age={}", age.as_secs())).unwrap_or_default();
        headers.append(SET_COOKIE, secret([name, "=", value, &self.attributes, &max_age].concat()));
        headers.insert(CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
    }

    pub(super) fn delete(&self, headers: &mut HeaderMap, name: &str) {
        self.set(headers, name, "", None);
    }
}

/// Returns a header value that logs do not show.
pub(super) fn secret(text: String) -> HeaderValue {
    let mut value = HeaderValue::try_from(text)
        .expect("names, paths and domains are checked, and values are base64url");
    value.set_sensitive(true);
    value
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn values(headers: &[&[u8]]) -> Vec<Vec<u8>> {
        let headers = headers.iter().map(|bytes| HeaderValue::from_bytes(bytes).unwrap());
        let cookies = Cookies(headers.collect());
        cookies.values("id").map(<[u8]>::to_vec).collect()
    }

    #[test]
    fn all_values_of_a_name_are_found_in_order() {
        let found = values(&[b"id=1; lang=\xfc;id = 2 ;ID=3; xid=4; id", b"id=; id=a=b", b""]);
        assert_eq!(found, [&b"1"[..], b"2", b"", b"a=b"]);
    }

    /// Any bytes that a header can contain: all except control characters.
    fn foreign() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![0x20u8..0x7f, 0x80u8..=0xff, Just(b'='), Just(b';'), Just(b'"')];
        prop::collection::vec(byte, 0..40)
            .prop_filter("ours", |bytes| !bytes.windows(2).any(|two| two == b"id"))
    }

    proptest! {
        #[test]
        fn foreign_cookies_do_not_hide_ours(before in foreign(), after in foreign()) {
            let header = [&before[..], b"id=1", &after[..]].join(&b"; "[..]);
            prop_assert_eq!(values(&[&header]), [b"1".to_vec()]);
        }
    }
}
