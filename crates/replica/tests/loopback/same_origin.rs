//! Forms that need no token.

use axum::Router;
use replica::SameOriginLayer;
use replica::testing::Browser;

use crate::support::{CROSS_SITE, SAME_ORIGIN, request};

#[tokio::test]
async fn only_own_and_trusted_pages_change_anything() {
    let layer = SameOriginLayer::new().trust("https://app.example");
    let app = Router::new().fallback(async || ()).layer(layer);
    let host = ("host", "shop.example");
    for (method, headers, status) in [
        ("POST", &[SAME_ORIGIN][..], 200),
        ("POST", &[("sec-fetch-site", "none")], 200),
        ("POST", &[host], 200),
        ("POST", &[host, ("origin", "http://shop.example")], 200),
        ("POST", &[CROSS_SITE, ("origin", "https://app.example")], 200),
        ("GET", &[CROSS_SITE], 200),
        ("POST", &[CROSS_SITE, host, ("origin", "http://shop.example")], 403),
        ("POST", &[CROSS_SITE, ("origin", "https://app.example.org")], 403),
        ("DELETE", &[("sec-fetch-site", "same-site")], 403),
        ("POST", &[host, ("origin", "http://shop.example:81")], 403),
        ("POST", &[host, ("origin", "null")], 403),
        ("POST", &[("origin", "null")], 403),
        ("GET", &[host, ("origin", "https://other.example"), ("upgrade", "websocket")], 403),
    ] {
        let answer = Browser::default().send(&app, request(method, "/", headers)).await;
        assert_eq!(answer.status(), status, "{method} {headers:?}");
    }
}

#[test]
fn only_an_origin_can_be_trusted() {
    for wrong in ["", "null", "app.example", "https://app.example/", "https://*.example"] {
        assert!(
            std::panic::catch_unwind(|| SameOriginLayer::new().trust(wrong)).is_err(),
            "{wrong}"
        );
    }
}
