//! Forms that need no token.

use axum::Router;
use replica::SameOriginLayer;
use replica::testing::Browser;

use crate::log::Log;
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

#[tokio::test]
async fn each_cause_of_a_refusal_is_logged_once_with_its_remedy() {
    let log = Log::start();
    let app = Router::new().fallback(async || ()).layer(SameOriginLayer::new());
    let long = "x".repeat(5_000);
    for (headers, remedy) in [
        (&[("host", "app:3000"), ("origin", "http://shop.example")][..], "proxy_set_header Host"),
        (&[("origin", "null")], "Referrer-Policy"),
        (&[("sec-fetch-site", "same-site")], "If that page is yours"),
        (&[CROSS_SITE, ("origin", &long)], "If that site is yours"),
    ] {
        for _ in 0..2 {
            Browser::default().send(&app, request("POST", "/", headers)).await;
            assert_eq!(log.count(remedy), 1, "{remedy}");
        }
    }
    assert_eq!(log.count(r#"Origin: "http://shop.example", Host: "app:3000""#), 1);
    assert_eq!(log.count(&long[..101]), 0);
}
