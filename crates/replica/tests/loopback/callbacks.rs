//! Posts of identity providers and payment pages. They bring only the cookie of the device.

use std::time::Duration;

use axum::Router;
use axum::http::{Response, StatusCode};
use axum::routing::{get, post};
use replica::testing::Browser;
use replica::{EndReason, Messages, Replica, Session, SessionLayer};

use crate::support::{BrowserExt as _, CROSS_SITE, THEME, app, open, request, visited};

const DEVICE: &str = "__Host-session~device";
const NOTICES: Messages<String> = Messages::new("notices");
const LOGINS: [&str; 2] = ["/login?user=ada", "/remember"];

fn site(node: &Replica) -> Router {
    let result = async |session: Session| {
        session.renew();
        session.set(THEME, "result")
    };
    let notices = async |session: Session| session.take_all(NOTICES).map(|all| all.join(","));
    let fails = async |session: Session| session.take_all(NOTICES).map(|_| StatusCode::BAD_GATEWAY);
    let refuses = async |session: Session| session.sign_in("bob").map(|()| StatusCode::FORBIDDEN);
    let routes = Router::new()
        .route("/saml/ada", post(async |session: Session| session.sign_in("ada")))
        .route("/saml/bob", post(async |session: Session| session.sign_in("bob")))
        .route("/saml/refused", post(refuses))
        .route("/saml/result", post(result))
        .route("/saml/renew", post(async |session: Session| session.renew()))
        .route("/saml/logout", post(async |session: Session| session.sign_out()))
        .route("/paid", post(async |session: Session| session.push(NOTICES, "paid")))
        .route("/notices", get(notices))
        .route("/fails", get(fails));
    open(routes.layer(SessionLayer::new(node)).merge(app(node)))
}

async fn node(settings: &str) -> (Replica, Router) {
    let settings = format!("session.cookie.secure = true\n{settings}");
    let node = Replica::local_with(&settings).await.unwrap();
    let app = site(&node);
    (node, app)
}

/// The response to a post from another site into a `destination`, such as a frame.
async fn post_into(
    destination: &str,
    browser: &Browser,
    app: &Router,
    path: &str,
) -> Response<String> {
    let mut sent = browser.clone();
    sent.cookies.retain(|name, _| name.ends_with("~device"));
    sent.send(app, request("POST", path, &[CROSS_SITE, ("sec-fetch-dest", destination)])).await
}

async fn call_back(browser: &mut Browser, app: &Router, path: &str) {
    let answer = post_into("document", browser, app, path).await;
    assert_eq!(answer.status(), 200, "{path}: {}", answer.body());
    browser.store_cookies(&answer);
}

#[tokio::test]
async fn a_callback_ends_the_login_that_it_replaces() {
    for login in LOGINS {
        for (path, user, reason) in [
            ("/saml/bob", "bob", EndReason::Rotated),
            ("/saml/result", "anonymous", EndReason::Rotated),
            ("/saml/renew", "anonymous", EndReason::Rotated),
            ("/saml/logout", "nobody", EndReason::Logout),
        ] {
            let (node, app) = node("").await;
            let mut browser = visited(&app, login).await;
            let id = browser.cookies["__Host-session"].parse().unwrap();
            let open_tab = node.open(id, None).await.unwrap();
            call_back(&mut browser, &app, path).await;
            assert_eq!(node.sessions_of("ada").await.unwrap(), [], "{login} {path}");
            assert_eq!(open_tab.until_ended().await, Some(reason));
            assert!(!browser.cookies.contains_key("__Host-session-refresh"), "{login} {path}");
            assert_eq!(browser.ok(&app, "/whoami").await, user, "{login} {path}");
            assert_eq!(browser.ok(&app, "/get?k=theme").await == "result", path == "/saml/result");
            browser.ok(&app, "/logout").await;
            assert!(browser.cookies.is_empty(), "{browser:?}");
        }
    }
}

#[tokio::test]
async fn a_callback_ends_stay_signed_in_after_the_session_has_expired() {
    let (node, app) = node("").await;
    let mut browser = visited(&app, "/remember").await;
    browser.ok(&app, "/renew").await;
    node.advance_clock(Duration::from_secs(3_600));
    call_back(&mut browser, &app, "/saml/bob").await;
    assert_eq!(node.sessions_of("ada").await.unwrap(), []);
}

#[tokio::test]
async fn the_result_of_a_callback_reaches_a_guest_even_without_the_cookie_of_the_device() {
    let node = Replica::local().await.unwrap();
    let app = site(&node);
    let mut browser = visited(&app, "/remember").await;
    assert!(!browser.cookies.keys().any(|name| name.ends_with("~device")), "it needs Secure");
    // The session of an earlier payment must not hide the result.
    call_back(&mut browser, &app, "/paid").await;
    call_back(&mut browser, &app, "/saml/result").await;
    assert_eq!(browser.ok(&app, "/whoami").await, "anonymous");
    assert_eq!(browser.ok(&app, "/get?k=theme").await, "result");
}

#[tokio::test]
async fn further_callbacks_of_one_browser_displace_no_other_device() {
    for at_max in ["end-oldest", "refuse"] {
        let (node, app) =
            node(&format!("session.max_per_user = 2\nsession.at_max = '{at_max}'")).await;
        let mut phone = visited(&app, LOGINS[0]).await;
        let mut laptop = Browser::default();
        call_back(&mut laptop, &app, "/saml/ada").await;
        for pause in [0, 120] {
            node.advance_clock(Duration::from_secs(5));
            // Its response is lost.
            post_into("document", &laptop, &app, "/saml/ada").await;
            node.advance_clock(Duration::from_secs(pause));
            call_back(&mut laptop, &app, "/saml/ada").await;
            assert_eq!(laptop.ok(&app, "/whoami").await, "ada");
            assert_eq!(phone.ok(&app, "/whoami").await, "ada", "{at_max} {pause}");
        }
        laptop.ok(&app, "/logout").await;
        assert_eq!(node.status().signed_in, 1);
    }
}

#[tokio::test]
async fn a_frame_a_script_and_a_refused_callback_sign_nobody_out() {
    let (_node, app) = node("").await;
    let mut browser = visited(&app, "/remember").await;
    for destination in ["iframe", "empty"] {
        for path in ["/saml/bob", "/saml/result", "/saml/logout"] {
            // The browser ignores the cookies of these responses.
            post_into(destination, &browser, &app, path).await;
        }
    }
    browser.store_cookies(&post_into("document", &browser, &app, "/saml/refused").await);
    assert_eq!(browser.ok(&app, "/whoami").await, "ada");
}

#[tokio::test]
async fn the_cookie_of_a_device_opens_no_session_and_counts_only_where_it_was_signed() {
    let (node, app) = node("").await;
    let mut browser = Browser::default();
    let login = browser.get(&app, "/remember").await;
    let cookies = login.headers().get_all("set-cookie");
    for cookie in cookies.iter().map(|cookie| cookie.to_str().unwrap()) {
        assert_eq!(cookie.contains("SameSite=None"), cookie.starts_with(DEVICE), "{cookie}");
        assert!(cookie.contains("Max-Age") || !cookie.starts_with(DEVICE), "{cookie}");
    }
    let value = browser.cookies[DEVICE].clone();
    let mut other = Browser::default();
    other.cookies.insert(DEVICE.to_owned(), value.clone());
    assert_eq!(other.ok(&app, "/whoami").await, "nobody");

    let (device, _) = value.split_once('.').unwrap();
    let own = visited(&app, "/login?user=eve").await;
    let (_, signature) = own.cookies[DEVICE].split_once('.').unwrap();
    other.cookies.insert(DEVICE.to_owned(), format!("{device}.{signature}"));
    call_back(&mut other, &app, "/saml/bob").await;

    let tenant = node.tenant("acme").unwrap();
    let mut other = Browser::default();
    other.cookies.insert(format!("{}~device", tenant.cookie().name), value);
    call_back(&mut other, &site(&tenant), "/saml/bob").await;
    assert_eq!(node.sessions_of("ada").await.unwrap().len(), 1);
}

#[tokio::test]
async fn the_next_page_shows_the_message_of_a_payment_page_once() {
    let (node, app) = node("").await;
    for (start, user) in [(LOGINS[0], "ada"), ("/incr", "anonymous")] {
        let mut browser = visited(&app, start).await;
        call_back(&mut browser, &app, "/paid").await;
        browser.expect(&app, "/fails", StatusCode::BAD_GATEWAY).await;
        assert_eq!(browser.ok(&app, "/whoami").await, user);
        assert_eq!(browser.ok(&app, "/notices").await, "paid", "{user}");
        assert_eq!(browser.ok(&app, "/notices").await, "", "{user}");
        for _ in 0..2 {
            node.advance_clock(Duration::from_secs(20 * 60));
            assert_eq!(browser.ok(&app, "/whoami").await, user);
        }
        assert!(!browser.cookies.contains_key("__Host-session~guest"), "{user}");
    }
}

#[tokio::test]
async fn the_message_of_a_payment_page_outlasts_a_renewal_but_no_change_of_the_user() {
    let (_node, app) = node("").await;
    for (next, notices) in [("/renew", "paid"), ("/login?user=bob", "")] {
        let mut browser = visited(&app, LOGINS[0]).await;
        call_back(&mut browser, &app, "/paid").await;
        browser.ok(&app, next).await;
        assert_eq!(browser.ok(&app, "/notices").await, notices, "{next}");
    }
}
