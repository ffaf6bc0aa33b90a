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

/// Browsers accept a cookie with this prefix only over TLS. A configured name may have it.
const SECURE_PREFIX: &str = "__Secure-";

/// Default suffix for the name of the token cookie.
const TOKEN_SUFFIX: &str = "-token";

/// Suffix for the name of the cookie with the refresh token.
const REFRESH_TOKEN_SUFFIX: &str = "-refresh";

const ROUTE_KEY: &str = "session.cookie.route_name";

pub(super) fn read(checker: &mut Checker<'_>) -> CookieSection {
    let name_key = "session.cookie.name";
    let token_key = "session.cookie.token_name";
    let name = checker.parse(name_key, cookie_name).unwrap_or_else(|| "session".to_owned());
    let own_token_name = checker.parse(token_key, cookie_name);
    let token_name = own_token_name.clone().unwrap_or_else(|| format!("{name}{TOKEN_SUFFIX}"));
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
    let full = |name: &str| if is_bound { with_host_prefix(name) } else { name.to_owned() };
    if full(&token_name) == full(&name) {
        checker.contradict(
            (token_key, &format!("{token_name:?}"), "is the same as"),
            (name_key, &format!("{name:?}"), "is the same as"),
            "give the two cookies different names",
        );
    }
    let former_key = "session.cookie.former_name";
    let mut former_name = checker.parse(former_key, cookie_name);
    // Below another path, the prefixed cookies may belong to the application at "/". There the
    // configuration must claim them, by giving the present name as the former one.
    let claims_prefix = former_name.take_if(|former| !is_bound && *former == name).is_some();
    let had_prefix = claims_prefix || (!is_bound && path == "/");
    for (key, present) in [(name_key, &name), (token_key, &token_name)] {
        if let Some(former) = &former_name
            && full(former) == full(present)
        {
            checker.contradict(
                (former_key, &format!("{former:?}"), "is the same as"),
                (key, &format!("{present:?}"), "is the same as"),
                "give former_name a different name, or remove it",
            );
        }
    }
    let mut section = CookieSection {
        name: full(&name),
        token_name: full(&token_name),
        refresh_token_name: full(&format!("{name}{REFRESH_TOKEN_SUFFIX}")),
        route_name: None,
        domain,
        path,
        secure,
        same_site,
        partitioned,
        former: None,
    };
    if let Some(name) = former_name {
        let token_name = own_token_name.unwrap_or_else(|| format!("{name}{TOKEN_SUFFIX}"));
        section.former = Some(Box::new(CookieSection {
            name: full(&name),
            token_name: full(&token_name),
            refresh_token_name: full(&format!("{name}{REFRESH_TOKEN_SUFFIX}")),
            ..section.clone()
        }));
    } else if had_prefix {
        section.former = Some(Box::new(CookieSection {
            domain: None,
            path: "/".to_owned(),
            secure: true,
            ..section.renamed(with_host_prefix)
        }));
    }
    section.route_name = read_route_name(checker, &section);
    let names = [
        (name_key, Some(&section.name)),
        (token_key, Some(&section.token_name)),
        (ROUTE_KEY, section.route_name.as_ref()),
    ];
    for (key, name) in names {
        if let Some(name) = name.filter(|name| !secure && name.starts_with(SECURE_PREFIX)) {
            checker.contradict(
                (key, &format!("{name:?}"), "conflicts with"),
                ("session.cookie.secure", &false, "conflicts with"),
                "browsers accept such a cookie only with secure = true",
            );
            break;
        }
    }
    section
}

/// `__Host-` demands all that `__Secure-` does, and takes its place.
fn with_host_prefix(name: &str) -> String {
    format!("{HOST_PREFIX}{}", name.strip_prefix(SECURE_PREFIX).unwrap_or(name))
}

/// Under the name of another cookie, the route would replace that cookie and sign users out.
fn read_route_name(checker: &mut Checker<'_>, section: &CookieSection) -> Option<String> {
    checker.parse(ROUTE_KEY, |name| {
        if section.has_cookie(name) {
            return Err(Fault::must_be("a name of its own, such as \"replica_route\""));
        }
        cookie_name(name)
    })
}

impl CookieSection {
    /// True if a present or former cookie with a secret has this name, apart from its prefix.
    fn has_cookie(&self, name: &str) -> bool {
        let names = [&self.name, &self.token_name, &self.refresh_token_name];
        names.iter().any(|own| own.trim_start_matches(HOST_PREFIX) == name)
            || self.former.as_ref().is_some_and(|former| former.has_cookie(name))
    }

    /// What follows the value in `Set-Cookie`: `; HttpOnly; …`.
    pub(crate) fn attributes(&self, same_site: SameSite) -> String {
        let same_site = match same_site {
            SameSite::Lax => "Lax",
            SameSite::Strict => "Strict",
            SameSite::None => "None",
        };
        let mut attributes = format!("; HttpOnly; SameSite={same_site}");
        if self.partitioned {
            attributes += "; Partitioned";
        }
        if self.secure {
            attributes += "; Secure";
        }
        attributes += &format!("; Path={}", self.path);
        if let Some(domain) = &self.domain {
            attributes += &format!("; Domain={domain}");
        }
        attributes
    }

    /// These cookies, and the former ones, under other names.
    pub(crate) fn renamed(&self, rename: impl Fn(&str) -> String + Copy) -> Self {
        Self {
            name: rename(&self.name),
            token_name: rename(&self.token_name),
            refresh_token_name: rename(&self.refresh_token_name),
            route_name: self.route_name.as_deref().map(rename),
            former: self.former.as_ref().map(|former| Box::new(former.renamed(rename))),
            ..self.clone()
        }
    }

    /// The names that these cookies would have if the prefix `__Host-` came or went. They stay the
    /// same where the prefixed names may be those of another application.
    #[cfg(feature = "axum")]
    pub(crate) fn with_other_prefix(&self) -> Self {
        self.renamed(|name| match name.strip_prefix(HOST_PREFIX) {
            Some(rest) => rest.to_owned(),
            None if self.path == "/" => with_host_prefix(name),
            None => name.to_owned(),
        })
    }
}

fn cookie_name(name: &str) -> Result<String, Fault> {
    let bare = name.strip_prefix(SECURE_PREFIX).unwrap_or(name);
    // Browsers ignore the case of these prefixes.
    let lower = bare.to_ascii_lowercase();
    if lower.starts_with("__host-") || lower.starts_with("__secure-") {
        let expected = "a name with no other prefix than \"__Secure-\"; \"__Host-\" is added where \
                        it applies";
        return Err(Fault::must_be(expected));
    }
    // A subset of RFC 6265 that every proxy passes unchanged.
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&bare.len()) && bare.bytes().all(allowed) {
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
