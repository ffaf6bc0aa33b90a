//! A browser repeats a request whose id was replaced on its way (promise P5).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::extract::Request;
use axum::http::Response;
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::any;
use futures_util::future::join_all;
use replica::testing::Browser;
use replica::{AuthUser, Error, LoginSession, Replica, Session, SessionLayer};

use crate::cluster::{Cluster, Members};
use crate::support::{BrowserExt as _, COUNT, SAME_ORIGIN, app, request, visited};

/// Guests are sent to the login page, by an inner layer if `is_nested`.
fn account(node: &Replica, is_nested: bool) -> Router {
    let sessions =
        SessionLayer::new(node).on_error(|_, _, _| Redirect::to("/login").into_response());
    let home = async |user: Option<AuthUser>| user.map(|it| it.0.to_string()).unwrap_or_default();
    let routes = Router::new()
        .route("/password", any(async |_: LoginSession| Error::NotSignedIn))
        .route("/home", any(home))
        .fallback(async |AuthUser(user): AuthUser| user.to_string())
        .layer(sessions);
    if is_nested { routes.layer(SessionLayer::new(node)) } else { routes }
}

async fn send(browser: &mut Browser, app: &Router, method: &str, path: &str) -> Response<String> {
    browser.send(app, request(method, path, &[SAME_ORIGIN])).await
}

/// A signed-in browser that lacks the response of a renewal.
async fn outdated(app: &Router) -> Browser {
    let browser = visited(app, "/login?user=ada").await;
    browser.clone().ok(app, "/renew").await;
    browser
}

#[tokio::test]
async fn a_request_with_an_id_that_was_just_replaced_is_repeated_at_the_same_url() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    for (start, change) in [("/login?user=ada", "/renew"), ("/incr", "/remember")] {
        for (method, path, is_nested) in [
            ("GET", "/home", false),
            ("DELETE", "/cart/items/17?signature=a/b", true),
            ("GET", "//other.example", false),
        ] {
            let account = account(&node, is_nested);
            let mut browser = visited(&app, start).await;
            let mut slow = browser.clone();
            browser.ok(&app, change).await;
            let answer = send(&mut slow, &account, method, path).await;
            assert_eq!(answer.status(), 307, "{answer:?}");
            assert_eq!(answer.headers()["location"], "#");
            assert_eq!(answer.headers()["cache-control"], "no-store");
            browser.store_cookies(&answer);
            assert_eq!(send(&mut browser, &account, method, path).await.body(), "ada");
        }
    }
}

#[tokio::test]
async fn a_post_is_repeated_only_if_its_handler_has_not_run() {
    let node = Replica::local().await.unwrap();
    let orders = Arc::new(AtomicUsize::new(0));
    let (first, second) = (orders.clone(), orders.clone());
    let order = async move |session: Session| {
        first.fetch_add(1, Ordering::Relaxed);
        session.add(COUNT, 1).map(drop)
    };
    let ignores_error = async move |request: Request| {
        let extensions = request.into_parts().0.extensions;
        let _ = Session::from_extensions(&extensions).await;
        second.fetch_add(1, Ordering::Relaxed);
    };
    let shop = Router::new().route("/order", any(order)).route("/ignore", any(ignores_error));
    let shop = shop.layer(SessionLayer::new(&node));
    for (path, status, count) in [("/order", 307, 0), ("/ignore", 200, 1)] {
        let answer = send(&mut outdated(&app(&node)).await, &shop, "POST", path).await;
        assert_eq!((answer.status().as_u16(), orders.load(Ordering::Relaxed)), (status, count));
    }
}

#[tokio::test]
async fn of_120_requests_just_after_a_renewal_each_runs_once_and_none_as_a_guest() {
    const REQUESTS: usize = 120;
    let cluster = Cluster::in_step(Members::Fixed, 3, "").await;
    for method in ["GET", "POST"] {
        let runs = Arc::new(AtomicUsize::new(0));
        let counted = runs.clone();
        let order = async move |user: Option<AuthUser>, session: Session| {
            counted.fetch_add(1, Ordering::Relaxed);
            session.add(COUNT, 1).map(|_| user.map(|it| it.0.to_string()).unwrap_or_default())
        };
        let routes = Router::new().route("/", any(order));
        let shops = cluster.nodes().map(|node| routes.clone().layer(SessionLayer::new(node)));
        let shops = &Vec::from_iter(shops);
        let mut browser = visited(cluster.app(1), "/login?user=ada").await;
        let slow = browser.clone();
        browser.ok(cluster.app(1), "/renew").await;
        let send_all = |browser: Browser| {
            join_all((0..REQUESTS).map(move |number| {
                let mut browser = browser.clone();
                async move { send(&mut browser, &shops[number % shops.len()], method, "/").await }
            }))
        };
        for answer in send_all(slow).await {
            assert_eq!(answer.status(), 307, "{method}: {answer:?}");
            browser.store_cookies(&answer);
        }
        for answer in send_all(browser).await {
            assert_eq!((answer.status().as_u16(), answer.body().as_str()), (200, "ada"));
        }
        assert_eq!(runs.load(Ordering::Relaxed), REQUESTS, "{method}");
    }
}

/// Each request reaches a node that has not seen the old id yet.
#[tokio::test]
async fn bound_repeats_max() {
    let cluster = Cluster::in_step(Members::Fixed, 4, "").await;
    let mut browser = outdated(cluster.app(1)).await;
    let mut without_count = browser.clone();
    for (node, status) in cluster.nodes().zip([307, 307, 307, 303]) {
        assert_eq!(send(&mut browser, &account(node, false), "GET", "/").await.status(), status);
    }
    let first = account(cluster.node(1), false);
    // The first node has known the id for three pauses.
    assert_eq!(send(&mut without_count, &first, "GET", "/").await.status(), 303);
    // The count belongs to one id.
    browser.ok(cluster.app(1), "/login?user=ada").await;
    browser.clone().ok(cluster.app(1), "/renew").await;
    assert_eq!(send(&mut browser, &first, "GET", "/").await.status(), 307);
}

#[tokio::test]
async fn a_login_a_program_a_websocket_and_a_session_that_has_ended_are_not_repeated() {
    let node = Replica::local().await.unwrap();
    let (app, account) = (app(&node), account(&node, false));
    for (path, headers) in [
        ("/password", &[SAME_ORIGIN][..]),
        ("/", &[]),
        ("/", &[SAME_ORIGIN, ("upgrade", "websocket")]),
    ] {
        let answer = outdated(&app).await.send(&account, request("GET", path, headers)).await;
        assert_eq!(answer.status(), 303, "{path} {headers:?}");
    }
    let mut browser = visited(&app, "/login?user=ada").await;
    browser.clone().ok(&app, "/logout").await;
    assert_eq!(send(&mut browser, &account, "GET", "/").await.status(), 303);
}
