//! Forms that need no token.

use axum::Router;
use axum::http::HeaderName;
use axum::routing::any;
use replica::testing::Browser;
use replica::{AuthUser, LoginSession, Replica, SameOriginLayer, Session, SessionLayer};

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

fn routes() -> Router {
    Router::new()
        .route("/session", any(async |_: Session| ()))
        .route("/user", any(async |_: Option<AuthUser>| ()))
        .route("/login", any(async |LoginSession(session): LoginSession| session.sign_in("eve")))
        .route("/plain", any(()))
}

#[tokio::test]
async fn without_the_layer_a_form_of_another_origin_gets_no_session() {
    let log = Log::start();
    let node = Replica::local().await.unwrap();
    let app = routes().layer(SessionLayer::new(&node));
    for (method, headers, status) in [
        ("POST", &[CROSS_SITE][..], 403),
        ("DELETE", &[("sec-fetch-site", "same-site")], 403),
        ("POST", &[SAME_ORIGIN], 200),
        ("POST", &[("sec-fetch-site", "none")], 200),
        ("GET", &[CROSS_SITE], 200),
        // A proxy has changed `Host`.
        ("POST", &[("host", "app:3000"), ("origin", "http://shop.example")], 200),
    ] {
        for (path, status) in
            [("/session", status), ("/user", status), ("/login", status), ("/plain", 200)]
        {
            let mut ada = Browser::signed_in(&node, "ada").await.unwrap();
            let answer = ada.send(&app, request(method, path, headers)).await;
            assert_eq!(answer.status(), status, "{method} {path} {headers:?}");
            if status == 403 {
                assert!(answer.body().contains("SameOriginLayer"), "{}", answer.body());
                assert!(!answer.headers().contains_key("set-cookie"));
            }
        }
    }
    assert_eq!(log.count("SameOriginLayer"), 1);
}

#[tokio::test]
async fn a_trusted_origin_and_a_session_in_a_header_get_the_session() {
    let node = Replica::local().await.unwrap();
    let (sessions, origins) =
        (SessionLayer::new(&node), SameOriginLayer::new().trust("https://app.example"));
    for app in [
        routes().layer(origins.clone()).layer(sessions.clone()),
        routes().layer(sessions.clone()).layer(origins),
        routes().layer(sessions.session_header(HeaderName::from_static("x-session"))),
    ] {
        let form = request("POST", "/login", &[CROSS_SITE, ("origin", "https://app.example")]);
        assert_eq!(Browser::default().send(&app, form).await.status(), 200);
    }
}

#[tokio::test]
async fn a_function_trusts_subdomains_or_a_hidden_origin() {
    let node = Replica::local().await.unwrap();
    let subdomains = SameOriginLayer::new().trust_if(|origin| origin.ends_with(".shop.example"));
    let callback = SameOriginLayer::new().trust_if(|origin| origin == "null");
    let app = routes().layer(subdomains).nest("/callback", routes().layer(callback));
    let app = app.layer(SessionLayer::new(&node));
    for (path, origin, status) in [
        ("/session", "https://a.shop.example", 200),
        ("/session", "https://othershop.example", 403),
        ("/session", "null", 403),
        ("/callback/session", "null", 200),
        ("/callback/session", "https://a.shop.example", 403),
    ] {
        let form = request("POST", path, &[CROSS_SITE, ("origin", origin)]);
        assert_eq!(Browser::default().send(&app, form).await.status(), status, "{path} {origin}");
    }
}
