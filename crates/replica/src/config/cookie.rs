//! Reads `session.cookie`: names, scope, and the prefix that browsers enforce.

use std::net::IpAddr;

use super::check::Checker;
use super::error::Fault;
use super::section::{CookieSection, SameSite};

/// Longest cookie name, in bytes, without the prefix.
const NAME_BYTES_MAX: usize = 64;

/// Longest path and longest domain, in bytes.
const SCOPE_BYTES_MAX: usize = 255;

/// Browsers accept a cookie with this prefix only over TLS, from its own host and for all paths. So
/// no other host of the same domain can plant one.
pub(super) const HOST_PREFIX: &str = "__Host-";

/// Default suffix for the name of the token cookie.
const TOKEN_SUFFIX: &str = "-token";

/// Suffix for the name of the cookie with the refresh token.
const REFRESH_TOKEN_SUFFIX: &str = "-refresh";

pub(super) fn read(checker: &mut Checker<'_>) -> CookieSection {
    let name_key = "session.cookie.name";
    let token_key = "session.cookie.token_name";
    let name = checker.parse(name_key, cookie_name).unwrap_or_else(|| "session".to_owned());
    let token_name = checker.parse(token_key, cookie_name);
    let token_name = token_name.unwrap_or_else(|| format!("{name}{TOKEN_SUFFIX}"));
    if token_name == name {
        checker.contradict(
            (token_key, &format!("{name:?}"), "is the same as"),
            (name_key, &format!("{name:?}"), "is the same as"),
            "give the two cookies different names",
        );
    }
    let path = checker.parse("session.cookie.path", path).unwrap_or_else(|| "/".to_owned());
    let domain = checker.parse("session.cookie.domain", domain);
    let secure = checker.get("session.cookie.secure").unwrap_or(true);
    let same_site = checker.get("session.cookie.same_site").unwrap_or(SameSite::Lax);
    if same_site == SameSite::None && !secure {
        checker.contradict(
            ("session.cookie.same_site", &"\"none\"", "conflicts with"),
            ("session.cookie.secure", &false, "conflicts with"),
            "browsers accept such a cookie only with secure = true",
        );
    }
    let partitioned = checker.get("session.cookie.partitioned").unwrap_or(false);
    if partitioned && !secure {
        checker.contradict(
            ("session.cookie.partitioned", &true, "conflicts with"),
            ("session.cookie.secure", &false, "conflicts with"),
            "browsers accept such a cookie only with secure = true",
        );
    }
    let host_prefix = checker.get("session.cookie.host_prefix").unwrap_or(true);
    let is_bound = host_prefix && secure && path == "/" && domain.is_none();
    let prefix = if is_bound { HOST_PREFIX } else { "" };
    CookieSection {
        name: format!("{prefix}{name}"),
        token_name: format!("{prefix}{token_name}"),
        refresh_token_name: format!("{prefix}{name}{REFRESH_TOKEN_SUFFIX}"),
        domain,
        path,
        secure,
        same_site,
        partitioned,
    }
}

fn cookie_name(name: &str) -> Result<String, Fault> {
    // Browsers ignore the case of these prefixes.
    let lower = name.to_ascii_lowercase();
    if lower.starts_with("__host-") || lower.starts_with("__secure-") {
        let expected = "a name without a prefix; \"__Host-\" is added where it applies";
        return Err(Fault::must_be(expected));
    }
    // A subset of RFC 6265 that every proxy passes unchanged.
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed) {
        return Ok(name.to_owned());
    }
    Err(Fault::must_be("1 to 64 letters, digits, hyphens and underscores, such as \"session\""))
}

fn path(path: &str) -> Result<String, Fault> {
    let allowed = |byte: u8| byte.is_ascii_graphic() && byte != b';';
    if path.starts_with('/') && path.len() <= SCOPE_BYTES_MAX && path.bytes().all(allowed) {
        return Ok(path.to_owned());
    }
    Err(Fault::must_be("a path that begins with \"/\", without spaces or \";\""))
}

fn domain(domain: &str) -> Result<String, Fault> {
    let domain = domain.strip_suffix('.').unwrap_or(domain);
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let is_name = domain.split('.').all(|label| !label.is_empty() && label.bytes().all(allowed));
    if is_name && domain.len() <= SCOPE_BYTES_MAX && domain.parse::<IpAddr>().is_err() {
        return Ok(domain.to_owned());
    }
    Err(Fault::must_be("a DNS name without a leading dot, such as \"example.com\""))
}
