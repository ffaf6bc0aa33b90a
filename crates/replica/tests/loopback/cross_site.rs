//! Requests without cookies, from other sites and at a first visit.

use axum::Router;
use axum::http::StatusCode;
use replica::testing::Browser;
use replica::{Replica, Session, SessionLayer};

use crate::support::{
    BrowserExt as _, CROSS_SITE, SAME_ORIGIN, THEME, app, follow_strict_link, log_out_on_old_node,
    open, page, request, visited,
};

const STRICT: &str = "session.cookie.same_site = 'strict'";

async fn node(settings: &str) -> (Replica, Router) {
    let node = Replica::local_with(settings).await.unwrap();
    let app = open(app(&node));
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
async fn a_message_of_a_payment_page_signs_nobody_out_and_reaches_a_guest() {
    let (_node, app) = node("").await;
    for (before, user, message) in [("/login?user=ada", "ada", ""), ("/incr", "anonymous", "paid")]
    {
        let mut browser = visited(&app, before).await;
        let callback = request("POST", "/set?k=message&v=paid", &[CROSS_SITE]);
        let answer = Browser::default().send(&app, callback).await;
        assert_eq!(answer.status(), 200);
        browser.store_cookies(&answer);
        assert_eq!(browser.ok(&app, "/whoami").await, user);
        assert_eq!(browser.ok(&app, "/get?k=message").await, message);
    }
}

#[tokio::test]
async fn the_callback_of_an_identity_provider_replaces_the_previous_user_with_a_new_id() {
    let (node, app) = node("").await;
    let callback = async |session: Session| {
        session.renew();
        session.set(THEME, "bob")
    };
    let callback = open(Router::new().fallback(callback).layer(SessionLayer::new(&node)));
    let mut browser = visited(&app, "/login?user=ada").await;
    let answer = Browser::default().send(&callback, request("POST", "/", &[CROSS_SITE])).await;
    browser.store_cookies(&answer);
    assert_eq!(browser.ok(&app, "/get?k=theme").await, "bob");
    assert_eq!(browser.ok(&app, "/whoami").await, "anonymous");
}

#[tokio::test]
async fn with_same_site_none_writes_of_another_site_beside_a_login_sign_nobody_out() {
    let (_node, app) = node("session.cookie = { same_site = 'none', secure = true }").await;
    for method in ["GET", "POST"] {
        let mut browser = visited(&app, "/login?user=ada").await;
        let write = request(method, "/set?k=seen&v=1", &[CROSS_SITE]);
        browser.store_cookies(&Browser::default().send(&app, write).await);
        assert_eq!(browser.ok(&app, "/whoami").await, "ada", "{method}");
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

#[tokio::test]
async fn writes_beside_the_login_after_an_expiry_leave_the_user_signed_in() {
    let (node, app) = node("").await;
    let mut browser = visited(&app, "/login?user=ada").await;
    node.advance_clock(std::time::Duration::from_secs(3_600));
    let late = browser.clone().get(&app, "/incr").await;
    browser.ok(&app, "/login?user=ada").await;
    browser.store_cookies(&late);
    assert_eq!(browser.ok(&app, "/whoami").await, "ada");
}

/// That logout names no session, so the one in `~login` lives on.
#[tokio::test]
async fn a_logout_from_another_site_holds_if_an_old_node_has_served_it() {
    for (settings, keeps_user) in [("", false), ("", true), (STRICT, false), (STRICT, true)] {
        let (node, mut app) = node(settings).await;
        if keeps_user {
            app = app.layer(SessionLayer::new(&node).keep_user_across_sites());
        }
        for message in [true, false] {
            for next in ["/whoami", "/incr", "/form", "/renew"] {
                let mut browser = visited(&app, "/form").await;
                browser.ok(&app, "/login?user=ada").await;
                log_out_on_old_node(&node, &mut browser, message).await;
                let payment = request("POST", "/set?k=paid&v=1", &[CROSS_SITE]);
                let payment = Browser::default().send(&app, payment).await;
                let mut has_paid = browser.clone();
                has_paid.store_cookies(&payment);
                for mut browser in [browser, has_paid] {
                    browser.ok(&app, next).await;
                    assert_ne!(browser.ok(&app, "/whoami").await, "ada", "{message} {next}");
                }
            }
        }
    }
}

/// Over plain HTTP, no header says that a link is on another site.
#[tokio::test]
async fn a_link_that_may_lack_strict_cookies_undoes_no_logout() {
    let (node, app) = node(STRICT).await;
    let mut browser = visited(&app, "/login?user=ada").await;
    log_out_on_old_node(&node, &mut browser, false).await;
    browser.store_cookies(&Browser::default().get(&app, "/incr").await);
    assert_eq!(browser.ok(&app, "/whoami").await, "anonymous");
}

#[tokio::test]
async fn what_a_link_in_a_mail_stores_is_kept_unless_a_user_is_signed_in() {
    let (node, app) = node(STRICT).await;
    let app = app.layer(SessionLayer::new(&node).keep_user_across_sites());
    for (before, code) in [("/whoami", "7"), ("/incr", "7"), ("/login?user=ada", "")] {
        let mut browser = visited(&app, before).await;
        follow_strict_link(&mut browser, &app, "/set?k=code&v=7").await;
        for _ in 0..2 {
            assert_eq!(browser.ok(&app, "/get?k=code").await, code, "{before}");
        }
    }
}

#[tokio::test]
async fn the_forms_behind_two_links_of_another_site_both_work() {
    let (_node, app) = node(STRICT).await;
    for before in ["/whoami", "/incr", "/login?user=ada"] {
        let mut browser = visited(&app, before).await;
        let first = follow_strict_link(&mut browser, &app, "/form").await;
        let second = follow_strict_link(&mut browser, &app, "/form").await;
        for form in [&second, &first, &second] {
            let submit = request("GET", &format!("/submit?csrf={}", form.body()), &[SAME_ORIGIN]);
            assert_eq!(browser.send(&app, submit).await.status(), 200, "{before}");
        }
    }
}

#[tokio::test]
async fn another_site_cannot_fill_the_browser_with_form_cookies() {
    let (_node, app) = node(STRICT).await;
    let mut browser = Browser::default();
    for _ in 0..40 {
        let link = follow_strict_link(&mut browser, &app, "/form").await;
        for cookie in link.headers().get_all("set-cookie").iter().map(|it| it.to_str().unwrap()) {
            assert_eq!(cookie.contains("SameSite=Lax"), cookie.contains("~form"), "{cookie}");
        }
        let post = request("POST", "/form", &[CROSS_SITE]);
        browser.store_cookies(&Browser::default().send(&app, post).await);
    }
    assert_eq!(browser.cookies.keys().filter(|name| name.contains("~form")).count(), 16);
}

/// For programs that keep their user in an attribute. Old nodes read only the session cookie.
#[tokio::test]
async fn a_new_id_for_a_request_of_another_site_replaces_the_session_cookie() {
    let (node, app) = node(STRICT).await;
    let login = page(&node, async |session: Session| {
        session.renew();
        session.set(THEME, "bob")
    });
    let mut browser = visited(&app, "/set?k=theme&v=ada").await;
    follow_strict_link(&mut browser, &login, "/").await;
    browser.cookies.retain(|name, _| !name.contains('~'));
    assert_eq!(browser.ok(&app, "/get?k=theme").await, "bob");
}

/// As an application may do it.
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
