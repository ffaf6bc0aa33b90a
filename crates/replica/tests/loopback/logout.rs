//! A logout is never undone (promise P3).

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::COOKIE;
use axum::http::{HeaderName, StatusCode};
use axum::routing::get;
use replica::testing::Browser;
use replica::{Replica, Session, SessionLayer};

use crate::support::{
    BrowserExt as _, COUNT, THEME, app, page, set_cookies, until_user_has, visited,
};

const HOUR: Duration = Duration::from_secs(3_600);

async fn node() -> (Replica, Router) {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    (node, app)
}

async fn logout_with_message(session: Session) -> replica::Result<String> {
    session.sign_out();
    session.set(THEME, "bye")?;
    Ok(session.csrf_token())
}

#[tokio::test]
async fn what_follows_a_logout_goes_to_a_new_anonymous_session() {
    let (node, app) = node().await;
    let saves_first = async |session: Session| {
        session.sign_out();
        session.save().await?;
        session.discard();
        session.set(THEME, "bye")?;
        Ok::<_, replica::Error>(session.csrf_token())
    };
    for logout in [page(&node, logout_with_message), page(&node, saves_first)] {
        let mut browser = visited(&app, "/remember").await;
        browser.ok(&app, "/incr").await;
        let mut stolen = browser.clone();
        let csrf = browser.ok(&logout, "/").await;
        assert_eq!(browser.ok(&app, "/whoami").await, "anonymous");
        assert_eq!(browser.ok(&app, "/get?k=theme").await, "bye");
        assert_eq!(browser.ok(&app, "/count").await, "0");
        browser.ok(&app, &format!("/submit?csrf={csrf}")).await;
        assert_eq!(stolen.ok(&app, "/whoami").await, "nobody");
    }
}

#[tokio::test]
async fn a_logout_in_a_header_holds_with_a_message_and_with_an_error() {
    const HEADER: HeaderName = HeaderName::from_static("x-session");
    let (node, _) = node().await;
    let fails = async |session: Session| {
        session.sign_out();
        StatusCode::INTERNAL_SERVER_ERROR
    };
    let app = Router::new()
        .route("/login", get(async |session: Session| session.sign_in("ada")))
        .route("/message", get(logout_with_message))
        .route("/fail", get(fails))
        .layer(SessionLayer::new(&node).session_header(HEADER));
    let ask = async |path: &str, value: &str| {
        let request = Request::get(path).header(HEADER, value).body(Body::empty()).unwrap();
        let answer = Browser::default().send(&app, request).await;
        answer.headers()[HEADER].to_str().unwrap().to_owned()
    };
    for (path, has_session) in [("/message", true), ("/fail", false)] {
        let value = ask(path, &ask("/login", "").await).await;
        assert_eq!(!value.is_empty(), has_session, "{path}");
        assert_eq!(node.sessions_of("ada").await.unwrap(), [], "{path}");
    }
}

#[tokio::test]
async fn a_logout_holds_although_there_is_no_response() {
    let (node, app) = node().await;
    let panics = async |session: Session| -> () {
        session.sign_out();
        panic!("simulated handler panic");
    };
    let mut browser = visited(&app, "/remember").await;
    assert!(browser.spawn(&page(&node, panics), "/").await.unwrap_err().is_panic());
    assert_eq!(browser.ok(&app, "/whoami").await, "nobody");
}

#[tokio::test]
async fn a_logout_holds_although_the_sign_in_after_it_is_refused() {
    let limit = "session.max_per_user = 1\nsession.at_max = 'refuse'";
    let node = Replica::local_with(limit).await.unwrap();
    let app = app(&node);
    visited(&app, "/login?user=bob").await;
    let switch = async |session: Session| {
        session.sign_out();
        session.sign_in("bob")
    };
    let mut browser = visited(&app, "/remember").await;
    browser.expect(&page(&node, switch), "/", StatusCode::CONFLICT).await;
    assert_eq!(browser.cookies.len(), 0);
    assert_eq!(node.sessions_of("ada").await.unwrap(), []);
}

#[tokio::test]
async fn the_other_devices_are_signed_out_although_the_request_fails() {
    let (node, app) = node().await;
    for status in [StatusCode::BAD_REQUEST, StatusCode::INTERNAL_SERVER_ERROR] {
        let fails = async move |session: Session| {
            session.add(COUNT, 1).unwrap();
            session.sign_out_others();
            status
        };
        let mut other = visited(&app, "/remember").await;
        let mut browser = visited(&app, "/remember").await;
        browser.expect(&page(&node, fails), "/", status).await;
        assert_eq!(other.ok(&app, "/whoami").await, "nobody", "{status}");
        assert_eq!(browser.ok(&app, "/whoami").await, "ada", "{status}");
        assert_eq!(browser.ok(&app, "/count").await, "0", "{status}");
    }
}

#[tokio::test]
async fn a_logout_form_that_outlasts_its_session_signs_out_and_a_forged_one_changes_nothing() {
    let (node, app) = node().await;
    let mut browser = visited(&app, "/remember").await;
    let csrf = browser.ok(&app, "/form").await;
    for _ in 0..2 {
        node.advance_clock(HOUR);
        let refused = browser.expect(&app, "/submit?csrf=x", StatusCode::FORBIDDEN).await;
        assert_eq!(set_cookies(&refused), 0);
        node.advance_clock(HOUR);
        assert_eq!(browser.ok(&app, "/whoami").await, "ada");
    }
    node.advance_clock(HOUR);
    let logout =
        async move |session: Session| session.check_csrf(&csrf).inspect(|()| session.sign_out());
    let mut stolen = browser.clone();
    browser.ok(&page(&node, logout), "/").await;
    assert_eq!(browser.cookies.len(), 0);
    assert_eq!(stolen.ok(&app, "/whoami").await, "nobody");
}

/// The handler needs its session before it can check the form, so the refresh token has started one.
#[tokio::test]
async fn refused_forms_of_a_remembered_visitor_add_no_device_and_use_up_no_token() {
    let node = Replica::local_with("session.max_per_user = 2").await.unwrap();
    let app = app(&node);
    let mut other_device = visited(&app, "/login?user=ada").await;
    let mut browser = visited(&app, "/remember").await;
    browser.cookies.retain(|name, _| name.ends_with("-refresh"));
    for _ in 0..3 {
        node.advance_clock(Duration::from_secs(61));
        let refused = browser.expect(&app, "/submit?csrf=x", StatusCode::FORBIDDEN).await;
        assert_eq!(set_cookies(&refused), 0);
    }
    let sessions = node.sessions_of("ada").await.unwrap().len();
    assert_eq!(browser.ok(&app, "/whoami").await, "ada");
    assert!(node.sessions_of("ada").await.unwrap().len() <= sessions, "it continues that session");
    assert_eq!(other_device.ok(&app, "/whoami").await, "ada");
    until_user_has(&node, "ada", 2).await;
}

#[tokio::test]
async fn a_logout_that_no_node_takes_still_clears_the_browser() {
    let (node, app) = node().await;
    let mut browser = visited(&app, "/remember").await;
    node.stop().await.unwrap();
    browser.expect(&app, "/logout", StatusCode::SERVICE_UNAVAILABLE).await;
    assert_eq!(browser.cookies.len(), 0);
}

/// Cookies of another path or domain stay in the browser.
#[tokio::test]
async fn a_logout_ends_what_each_of_its_cookies_names() {
    let (node, app) = node().await;
    let browsers = [
        visited(&app, "/login?user=bob").await,
        visited(&app, "/login?user=ada").await,
        visited(&app, "/remember").await,
        visited(&app, "/remember").await,
    ];
    let mut request = Request::get("/logout");
    for (number, browser) in browsers.iter().enumerate() {
        let is_sent = |name: &String| number < 2 || name.ends_with("-refresh");
        for (name, value) in browser.cookies.iter().filter(|(name, _)| is_sent(name)) {
            request = request.header(COOKIE, format!("{name}={value}"));
        }
    }
    Browser::default().send(&app, request.body(Body::empty()).unwrap()).await;
    for user in ["ada", "bob"] {
        assert_eq!(node.sessions_of(user).await.unwrap(), [], "{user}");
    }
}

#[tokio::test]
async fn a_late_response_with_a_new_id_does_not_undo_a_logout() {
    let (_node, app) = node().await;
    for login in ["/login?user=ada", "/remember"] {
        for renewal in ["/renew", "/logout-others"] {
            let mut browser = visited(&app, login).await;
            let late = browser.clone().get(&app, renewal).await;
            browser.ok(&app, "/logout").await;
            browser.store_cookies(&late);
            assert_eq!(browser.ok(&app, "/whoami").await, "nobody", "{login} {renewal}");
        }
    }
}

/// A page whose handler lets `browser` renew its session on `app`, and then calls `then`.
fn overtaken(node: &Replica, app: &Router, browser: &Browser, then: fn(&Session)) -> Router {
    let (app, browser) = (app.clone(), browser.clone());
    let handler = move |session: Session| async move {
        browser.clone().ok(&app, "/renew").await;
        then(&session);
    };
    Router::new().route("/", get(handler)).layer(SessionLayer::new(node))
}

#[tokio::test]
async fn a_logout_ends_a_session_that_was_renewed_while_its_handler_ran() {
    let (node, app) = node().await;
    let mut browser = visited(&app, "/login?user=ada").await;
    let logout = overtaken(&node, &app, &browser, Session::sign_out);
    browser.ok(&logout, "/").await;
    assert_eq!(node.status().signed_in, 0);
}

#[tokio::test]
async fn other_devices_are_signed_out_even_if_this_one_gets_no_new_id() {
    let (node, app) = node().await;
    let mut other = visited(&app, "/login?user=ada").await;
    let mut browser = visited(&app, "/login?user=ada").await;
    let page = overtaken(&node, &app, &browser, Session::sign_out_others);
    assert_eq!(browser.get(&page, "/").await.status(), StatusCode::GONE);
    assert_eq!(other.ok(&app, "/whoami").await, "nobody");
}
