//! The names and attributes of the cookies: reads `Cookie` and writes `Set-Cookie`.

use std::time::Duration;

use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use memchr::memchr;
use smallvec::SmallVec;

use crate::config::{CookieSection, SameSite};
use crate::session::request::{CookieKind, SetCookie};

// What the spare cookies append to the name of the session cookie. No configured name and no
// namespace contains `~`.
const LOGIN: &str = "~login";
const ANONYMOUS: &str = "~anonymous";
const GUEST: &str = "~guest";
const DEVICE: &str = "~device";
const REPEATS: &str = "~repeats";
const FORM: &str = "~form-";

/// The `Cookie` headers of a request. They are parsed when a handler asks for the session.
#[derive(Debug)]
pub(super) struct Cookies(SmallVec<HeaderValue, 1>);

impl Cookies {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let mut cookies = SmallVec::new();
        for header in headers.get_all(COOKIE) {
            cookies.push(header.clone());
        }
        Self(cookies)
    }

    /// Reads `ID.TOKEN` or `ID.TOKEN;REFRESH` from a custom header, as if the parts were cookies.
    pub(super) fn of_header(
        headers: &HeaderMap,
        name: &HeaderName,
        section: &CookieSection,
    ) -> Self {
        let mut cookies = SmallVec::new();
        let value = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let mut parts = value.split(';');
        if let Some((id, token)) = parts.next().and_then(|session| session.split_once('.')) {
            let mut text = format!("{}={id}; {}={token}", section.name, section.token_name);
            if let Some(refresh_token) = parts.next() {
                text += &format!("; {}={refresh_token}", section.refresh_token_name);
            }
            cookies.extend(HeaderValue::try_from(text));
        }
        Self(cookies)
    }

    /// The name and the value of each cookie, in the order of the browser.
    ///
    /// Both are bytes, because cookies of other programs may contain any bytes. Nothing is copied,
    /// so the server's limit for headers is sufficient.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().flat_map(|header| pairs(header.as_bytes())).filter_map(|pair| {
            let (name, rest) = pair.split_at(memchr(b'=', pair)?);
            Some((name.trim_ascii(), rest[1..].trim_ascii()))
        })
    }

    /// The values of all cookies with this name.
    pub(super) fn values<'c>(&'c self, name: &'c str) -> impl Iterator<Item = &'c [u8]> {
        self.iter().filter(|(sent, _)| *sent == name.as_bytes()).map(|(_, value)| value)
    }
}

/// Like `split`, but several times as fast. Sites have kilobytes of other cookies.
fn pairs(mut header: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let pair = header.split_off(..memchr(b';', header).unwrap_or(header.len()))?;
        (header.split_off_first().is_some() || !pair.is_empty()).then_some(pair)
    })
}

/// Which of the cookies of `section` has this name.
pub(super) fn kind_of(name: &[u8], section: &CookieSection) -> Option<CookieKind> {
    if name == section.token_name.as_bytes() {
        return Some(CookieKind::VersionToken);
    }
    if name == section.refresh_token_name.as_bytes() {
        return Some(CookieKind::RefreshToken);
    }
    let suffix = name.strip_prefix(section.name.as_bytes())?;
    if suffix.is_empty() {
        Some(CookieKind::Id)
    } else if suffix == LOGIN.as_bytes() {
        Some(CookieKind::Login)
    } else if suffix == ANONYMOUS.as_bytes() {
        Some(CookieKind::Anonymous)
    } else if suffix == GUEST.as_bytes() {
        Some(CookieKind::Guest)
    } else if suffix == DEVICE.as_bytes() {
        Some(CookieKind::Device)
    } else if suffix == REPEATS.as_bytes() {
        Some(CookieKind::Repeats)
    } else {
        let end = str::from_utf8(suffix.strip_prefix(FORM.as_bytes())?).ok()?;
        // A response may repeat the name.
        end.bytes().all(|byte| byte.is_ascii_graphic()).then(|| CookieKind::Form(end.to_owned()))
    }
}

/// Sets and deletes cookies with the configured names and attributes.
#[derive(Clone)]
pub(super) struct CookieWriter {
    section: CookieSection,
    /// What follows the value: `; HttpOnly; …`.
    attributes: String,
    /// Links of other sites must bring the form cookies, or nothing would limit their number.
    form_attributes: String,
    /// Posts of other sites must bring the cookie of the device.
    device_attributes: String,
}

impl CookieWriter {
    pub(super) fn new(section: &CookieSection) -> Self {
        let for_forms = match section.same_site {
            SameSite::Lax | SameSite::Strict => SameSite::Lax,
            SameSite::None => SameSite::None,
        };
        Self {
            section: section.clone(),
            attributes: section.attributes(section.same_site),
            form_attributes: section.attributes(for_forms),
            device_attributes: section.attributes(SameSite::None),
        }
    }

    pub(super) fn write(&self, cookie: &SetCookie, headers: &mut HeaderMap) {
        let SetCookie { kind, value, max_age } = cookie;
        let Self { section, attributes, form_attributes, device_attributes } = self;
        let (name, suffix, attributes) = match kind {
            CookieKind::Id => (&section.name, "", attributes),
            CookieKind::VersionToken => (&section.token_name, "", attributes),
            CookieKind::RefreshToken => (&section.refresh_token_name, "", attributes),
            CookieKind::Login => (&section.name, LOGIN, attributes),
            CookieKind::Anonymous => (&section.name, ANONYMOUS, attributes),
            CookieKind::Guest => (&section.name, GUEST, attributes),
            CookieKind::Device => (&section.name, DEVICE, device_attributes),
            CookieKind::Repeats => (&section.name, REPEATS, attributes),
            CookieKind::Form(end) => (&[&section.name, FORM].concat(), &**end, form_attributes),
        };
        let max_age = if value.is_empty() { Some(Duration::ZERO) } else { *max_age };
        let max_age = max_age.map(|age| format!("; Max-Age={}", age.as_secs())).unwrap_or_default();
        headers
            .append(SET_COOKIE, secret([name, suffix, "=", value, attributes, &max_age].concat()));
    }
}

/// Returns a header value that logs do not show.
pub(super) fn secret(text: String) -> HeaderValue {
    let mut value = HeaderValue::try_from(text)
        .expect("names, paths and domains are checked, and values are base64url or DNS labels");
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
