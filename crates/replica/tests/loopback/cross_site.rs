//! Requests without cookies, from other sites and at a first visit.

use axum::Router;
use axum::http::StatusCode;
use replica::Replica;
use replica::testing::Browser;

use crate::support::{BrowserExt as _, CROSS_SITE, SAME_ORIGIN, app, request, visited};

async fn node(settings: &str) -> (Replica, Router) {
    let node = Replica::local_with(settings).await.unwrap();
    let app = app(&node);
    (node, app)
}

#[tokio::test]
async fn a_request_of_another_site_displaces_no_session_and_its_form_works() {
    for (same_site, method, header) in [
        ("lax", "POST", CROSS_SITE),
        ("lax", "POST", ("origin", "https://pay.example")),
        ("strict", "GET", CROSS_SITE),
    ] {
        let (_node, app) = node(&format!("session.cookie.same_site = '{same_site}'")).await;
        for (before, user, cart) in [
            ("/login?user=ada&cart=book", "ada", "book"),
            ("/set?k=cart&v=book", "anonymous", "book"),
            ("/whoami", "anonymous", ""),
        ] {
            let mut browser = visited(&app, before).await;
            let form = Browser::default().send(&app, request(method, "/form", &[header])).await;
            browser.store_cookies(&form);
            assert_eq!(browser.ok(&app, "/whoami").await, user, "{header:?} {before}");
            assert_eq!(browser.ok(&app, "/get?k=cart").await, cart, "{header:?} {before}");
            let submit = request("GET", &format!("/submit?csrf={}", form.body()), &[SAME_ORIGIN]);
            assert_eq!(browser.send(&app, submit).await.status(), 200, "{header:?} {before}");
        }
    }
}

#[tokio::test]
async fn a_logout_without_cookies_deletes_all_of_them() {
    let (_node, app) = node("").await;
    let mut browser = visited(&app, "/remember").await;
    for path in ["/form", "/logout"] {
        let answer = Browser::default().send(&app, request("POST", path, &[CROSS_SITE])).await;
        browser.store_cookies(&answer);
    }
    assert!(browser.cookies.is_empty(), "{browser:?}");
}

#[tokio::test]
async fn writes_beside_the_login_of_a_first_visit_leave_the_user_signed_in_until_the_logout() {
    let (node, app) = node("").await;
    let mut browser = visited(&app, "/login?user=ada").await;
    let signed_in = browser.clone();
    browser.store_cookies(&Browser::default().get(&app, "/incr").await);
    let mut displaced = browser.clone();
    assert_eq!(browser.ok(&app, "/whoami").await, "ada");
    assert_eq!(browser.cookies, signed_in.cookies);
    displaced.ok(&app, "/logout").await;
    assert_eq!(node.sessions_of("ada").await.unwrap(), []);
}

/// As an application may do it, or a node of the previous release.
#[tokio::test]
async fn deleting_the_session_cookie_signs_the_browser_out() {
    let (_node, app) = node("").await;
    let mut browser = visited(&app, "/login?user=ada").await;
    browser.cookies.remove("session").unwrap();
    assert_eq!(browser.ok(&app, "/whoami").await, "nobody");
    browser.ok(&app, "/incr").await;
    assert_eq!(browser.ok(&app, "/whoami").await, "anonymous");
}

#[tokio::test]
async fn the_forms_of_sixteen_tabs_of_a_first_visit_work_until_the_login() {
    let (_node, app) = node("").await;
    let mut browser = Browser::default();
    let mut forms = Vec::new();
    for _ in 0..16 {
        let form = Browser::default().get(&app, "/form").await;
        browser.store_cookies(&form);
        forms.push(format!("/submit?csrf={}", form.body()));
    }
    for form in &forms {
        browser.ok(&app, form).await;
    }
    browser.ok(&app, "/login?user=ada").await;
    for form in &forms {
        assert_eq!(browser.send(&app, request("GET", form, &[SAME_ORIGIN])).await.status(), 403);
    }
}

#[tokio::test]
async fn planted_spare_cookies_forge_no_form_and_replace_no_user() {
    let (_node, app) = node("").await;
    let mut eve = visited(&app, "/login?user=eve").await;
    for header in [SAME_ORIGIN, CROSS_SITE] {
        let form = Browser::default().send(&app, request("POST", "/form", &[header])).await;
        eve.store_cookies(&form);
        eve.cookies.retain(|name, _| name.contains('~'));
        let mut ada = visited(&app, "/login?user=ada").await;
        ada.cookies.extend(eve.cookies.clone());
        let path = format!("/submit?csrf={}", form.body());
        ada.expect(&app, &path, StatusCode::FORBIDDEN).await;
        let forged = request("GET", &path, &[("sec-fetch-site", "same-site")]);
        assert_eq!(ada.send(&app, forged).await.status(), 403);
        assert_eq!(ada.ok(&app, "/whoami").await, "ada");
    }
}
