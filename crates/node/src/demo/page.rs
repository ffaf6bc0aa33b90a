//! The page of the demo: one document without external resources.

use axum::http::header;
use axum::response::{Html, IntoResponse as _, Response};

use super::token::Token;

const DOCUMENT: &str = include_str!("page/index.html");
const STYLE: &str = include_str!("page/style.css");
const PICTURE: &str = include_str!("page/picture.js");
const SCRIPT: &str = include_str!("page/script.js");

/// The page with its token.
pub(super) fn page(token: &Token) -> Response {
    // The token is hexadecimal and new at each start, so it is safe as a nonce and in an attribute.
    let token = token.text();
    let document = DOCUMENT
        .replace("{{token}}", token)
        .replace("/*{{style}}*/", STYLE)
        .replace("/*{{picture}}*/", PICTURE)
        .replace("/*{{script}}*/", SCRIPT);
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{token}'; style-src 'nonce-{token}'; \
         connect-src 'self'; img-src data:; form-action 'self'; base-uri 'none'; \
         frame-ancestors 'none'"
    );
    let headers = [
        (header::CONTENT_SECURITY_POLICY, policy.as_str()),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, Html(document)).into_response()
}
