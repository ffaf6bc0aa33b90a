//! Keeps caches from showing a page to another user, or after the logout.

use crate::request::Observed;

/// The headers to append to a response. `has` tells which ones the application has set.
///
/// The libraries do not show whether a handler has read its session, so every response to a request
/// with a session counts as personal.
pub(crate) fn headers(
    observed: &Observed,
    has: impl Fn(&str) -> bool,
) -> Vec<(&'static str, &'static str)> {
    // Also without a session: a cached redirect to the login page must not reach users.
    let mut headers = vec![("vary", "Cookie")];
    // Never `private`: a middleware further out may set `no-store` only if the header is absent.
    if (observed.loaded.is_some() || observed.has_written) && !has("cache-control") {
        headers.push(("cache-control", "no-store"));
    }
    let has_signed_out =
        (observed.is_logout || observed.loaded_user.is_some()) && observed.signed_in.is_none();
    if has_signed_out && !has("clear-site-data") {
        // Chromium keeps these pages in spite of `no-store`. `"cache"` can stall it for seconds.
        headers.push(("clear-site-data", r#""prefetchCache", "prerenderCache""#));
    }
    headers
}

/// True if the application's own `Cache-Control` lets a shared cache store the response. That must
/// not happen to a session cookie.
pub(crate) fn is_shared(cache_control: Option<&[u8]>) -> bool {
    cache_control.is_some_and(|value| {
        let mut directives = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        !directives.any(|it| it == b"private" || it == b"no-store")
    })
}
