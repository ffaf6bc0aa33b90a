//! Keeps the cookies of tenants that share a host from outgrowing the limit of a proxy.
//!
//! `__Host-` allows no path, so each request brings the cookies of all those tenants. Beyond 8 kB a
//! proxy would refuse every request, also the logout.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use futures_util::future::join_all;

use super::cookies::{self, CookieWriter, Cookies};
use crate::limits::{
    COOKIE_BYTES_MAX, OTHER_TENANTS_MIN, OTHER_TENANTS_READ_MAX, TENANT_COOKIES_DELETED_MAX,
};
use crate::replica::Replica;
use crate::session::repository::namespace::Namespace;
use crate::session::request::{CookieKind, SentCookies, SetCookie};

/// The cookies that a request has for another tenant than its own.
struct OtherTenant {
    replica: Replica,
    sent: SentCookies,
    kinds: Vec<CookieKind>,
    bytes: usize,
}

/// If the browser would have too many cookies after this response, signs it out of the tenants that
/// it has used least recently.
pub(super) async fn make_room(own: &Replica, cookies: &Cookies, response: &mut HeaderMap) {
    let mut bytes = bytes_after(cookies, response);
    if bytes <= COOKIE_BYTES_MAX {
        return;
    }
    let tenants = other_tenants(own, cookies);
    let uses = join_all(tenants.iter().map(|it| it.sent.last_use(&it.replica.repository))).await;
    let mut tenants = Vec::from_iter(uses.into_iter().zip(tenants));
    tenants.sort_by_key(|(last_use, _)| *last_use);
    tenants.truncate(tenants.len().saturating_sub(OTHER_TENANTS_MIN));
    let mut deleted = 0;
    for (_, tenant) in tenants {
        let is_response_full =
            deleted > 0 && deleted + tenant.kinds.len() > TENANT_COOKIES_DELETED_MAX;
        if bytes <= COOKIE_BYTES_MAX || is_response_full {
            break;
        }
        bytes = bytes.saturating_sub(tenant.bytes);
        deleted += tenant.kinds.len();
        // Without its cookies, the login would count as a device that nobody can sign out.
        tenant.sent.sign_out(&tenant.replica.repository).await;
        let writer = CookieWriter::new(tenant.replica.cookie());
        for kind in tenant.kinds {
            writer.write(&SetCookie { kind, value: String::new(), max_age: None }, response);
        }
    }
}

/// The size of the header `Cookie` once the browser has stored the cookies of the response.
fn bytes_after(cookies: &Cookies, response: &HeaderMap) -> usize {
    let mut bytes = cookies.iter().map(|(name, value)| pair_bytes(name, value)).sum();
    for cookie in response.get_all(SET_COOKIE) {
        let pair = cookie.to_str().ok().and_then(|text| text.split(';').next()?.split_once('='));
        if let Some((name, value)) = pair
            && !value.is_empty()
            && cookies.values(name).next().is_none()
        {
            bytes += pair_bytes(name.as_bytes(), value.as_bytes());
        }
    }
    bytes
}

const fn pair_bytes(name: &[u8], value: &[u8]) -> usize {
    name.len() + "=".len() + value.len() + "; ".len()
}

fn other_tenants(own: &Replica, cookies: &Cookies) -> Vec<OtherTenant> {
    let mut tenants = BTreeMap::new();
    for (name, value) in cookies.iter() {
        let Some(namespace) = tenant_in(name).filter(|it| it.name() != own.namespace_name()) else {
            continue;
        };
        if tenants.len() == OTHER_TENANTS_READ_MAX && !tenants.contains_key(&namespace) {
            continue;
        }
        let tenant = tenants.entry(namespace.clone()).or_insert_with(|| OtherTenant {
            replica: own.with_namespace(namespace),
            sent: SentCookies::default(),
            kinds: Vec::new(),
            bytes: 0,
        });
        if let Some(kind) = cookies::kind_of(name, tenant.replica.cookie()) {
            tenant.sent.add(kind.clone(), value);
            tenant.kinds.push(kind);
            tenant.bytes += pair_bytes(name, value);
        }
    }
    tenants.into_values().filter(|tenant| !tenant.kinds.is_empty()).collect()
}

/// The namespace in the name of a tenant's cookie, such as `session.+acme~login`.
fn tenant_in(cookie_name: &[u8]) -> Option<Namespace> {
    let (_, rest) = str::from_utf8(cookie_name).ok()?.split_once('.')?;
    let name = rest.split('~').next().filter(|name| name.starts_with('+'))?;
    Namespace::parse(name).ok()
}
