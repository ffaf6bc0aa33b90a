//! Caching headers of pages that depend on a session.

use std::time::Duration;

use axum::Router;
use axum::http::header::{CACHE_CONTROL, VARY};
use axum::http::{Response, StatusCode};

use axum::response::Html;
use axum::routing::get;
use replica::testing::Browser;
use replica::{Error, Replica, Session, SessionLayer};

use crate::cluster::Cluster;
use crate::support::{COUNT, app, page, request, set_cookies, visited};

fn cached_by(answer: &Response<String>) -> (Vec<&str>, Vec<&str>) {
    let all = |name| answer.headers().get_all(name).iter().map(|value| value.to_str().unwrap());
    (all(CACHE_CONTROL).collect(), all(VARY).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_of_a_session_is_for_its_browser_only() {
    let cluster = Cluster::start().await;
    let read = async |session: Session| session.count(COUNT).unwrap().to_string();
    let maybe = async |session: Option<Session>| session.is_some().to_string();
    let own = async |session: Session| {
        let headers = [(CACHE_CONTROL, "public, max-age=60"), (VARY, "Accept")];
        (headers, session.count(COUNT).unwrap().to_string())
    };
    let write = async |session: Session| {
        ([(CACHE_CONTROL, "public, max-age=60")], session.add(COUNT, 1).unwrap().to_string())
    };
    let caught = async |session: Result<Session, Error>| session.is_ok().to_string();
    let app = Router::new()
        .route("/read", get(read))
        .route("/maybe", get(maybe))
        .route("/own", get(own))
        .route("/write", get(write))
        .route("/caught", get(caught))
        .route("/refused", get(async |_: Session| StatusCode::NOT_FOUND))
        .route("/public", get(async || "for everybody"))
        .layer(SessionLayer::new(cluster.node(1)));
    let mut browser = Browser::default();
    let written = browser.get(&app, "/write").await;
    assert_eq!((written.status(), set_cookies(&written)), (StatusCode::OK, 3));
    assert_eq!(cached_by(&written), (vec!["no-store"], vec!["Cookie"]));
    for mut visitor in [browser, Browser::default()] {
        for path in ["/read", "/maybe", "/refused", "/caught"] {
            let answer = visitor.get(&app, path).await;
            assert_eq!(cached_by(&answer), (vec!["private"], vec!["Cookie"]), "{path}");
        }
        let own = visitor.get(&app, "/own").await;
        assert_eq!(cached_by(&own), (vec!["public, max-age=60"], vec!["Accept", "Cookie"]));
        let public = visitor.get(&app, "/public").await;
        assert_eq!(cached_by(&public), (vec![], vec![]), "it does not depend on the session");
    }
}

/// A page that depends on whether a session can be opened also depends on the cookies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_without_a_session_is_not_cached() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/incr").await;
    cluster.node(1).stop().await.unwrap();
    let caught = async |session: Result<Session, Error>| session.is_ok().to_string();
    let app = page(cluster.node(1), caught);
    let answer = browser.get(&app, "/").await;
    assert_eq!((answer.status(), answer.body().as_str()), (StatusCode::OK, "false"));
    assert_eq!(cached_by(&answer), (vec!["private"], vec!["Cookie"]));
}

/// With `Vary: Cookie`, each new cookie voids what the browser has cached.
#[tokio::test]
async fn reading_changes_the_cookies_once_in_half_the_idle_timeout() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let mut browser = visited(&app, "/login?user=ada").await;
    let mut changes = 0;
    for _ in 0..30 {
        node.advance_clock(Duration::from_secs(120));
        let answer = browser.get(&app, "/whoami").await;
        assert_eq!(answer.body(), "ada");
        changes += set_cookies(&answer);
    }
    assert_eq!(changes, 3, "in an hour");
}

#[tokio::test]
async fn a_browser_keeps_no_page_of_a_user_unless_the_application_wants_it() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let mut browser = visited(&app, "/login?user=ada").await;
    assert_eq!(cached_by(&browser.get(&app, "/whoami").await).0, ["no-store"]);
    let own = page(&node, async |_: Session| [(CACHE_CONTROL, "private, max-age=60")]);
    assert_eq!(cached_by(&browser.get(&own, "/").await).0, ["private, max-age=60"]);
    let logout = browser.get(&app, "/logout").await;
    assert_eq!(logout.headers()["clear-site-data"], r#""prefetchCache", "prerenderCache""#);
    let own = page(&node, async |session: Session| {
        session.sign_out();
        [("clear-site-data", "")]
    });
    assert_eq!(browser.get(&own, "/").await.headers()["clear-site-data"], "");
}

#[tokio::test]
async fn a_browser_with_a_session_keeps_no_page_that_a_script_may_fill() {
    let node = Replica::local().await.unwrap();
    let ada = Browser::signed_in(&node, "ada").await.unwrap();
    let cached = async || ([(CACHE_CONTROL, "max-age=60")], Html(""));
    for (mut browser, app, expected) in [
        (ada.clone(), page(&node, async || Html("")), vec!["no-store"]),
        (ada.clone(), page(&node, cached), vec!["max-age=60"]),
        (ada, page(&node, async || "text"), vec![]),
        (Browser::default(), page(&node, async || Html("")), vec![]),
    ] {
        let answer = browser.send(&app, request("GET", "/", &[("accept", "text/html")])).await;
        assert_eq!(cached_by(&answer), (expected, vec![]));
    }
}
