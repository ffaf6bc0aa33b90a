//! Edits of requests whose response reports a failure.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::FutureExt as _;
use replica::testing::Browser;
use replica::{Replica, Session, SessionLayer};
use tokio::sync::Notify;

use crate::cluster::Cluster;
use crate::support::{
    BrowserExt as _, COUNT, ID, THEME, app, page, set_cookies, until_user_has, visited,
};

/// Statuses that discard all edits.
const DISCARDING: [StatusCode; 4] = [
    StatusCode::REQUEST_TIMEOUT,
    StatusCode::INTERNAL_SERVER_ERROR,
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
];

/// Statuses of refused requests.
const REFUSING: [StatusCode; 4] = [
    StatusCode::BAD_REQUEST,
    StatusCode::UNAUTHORIZED,
    StatusCode::NOT_FOUND,
    StatusCode::UNPROCESSABLE_ENTITY,
];

/// A single route, `/`, that edits the session and responds with a status.
fn answers(cluster: &Cluster, status: StatusCode, edit: fn(&Session)) -> Router {
    let handler = async move |session: Session| {
        edit(&session);
        status
    };
    page(cluster.node(1), handler)
}

/// A browser with count 1, anonymous or signed in.
async fn browser(cluster: &Cluster, user: Option<&str>) -> Browser {
    let mut browser = visited(cluster.app(1), "/incr").await;
    if let Some(user) = user {
        browser.ok(cluster.app(1), &format!("/login?user={user}")).await;
    }
    browser
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_fails_signs_nobody_in() {
    let cluster = Cluster::start().await;
    let sign_in: fn(&Session) = |session| {
        session.add(COUNT, 10).unwrap();
        session.sign_in("ada").unwrap();
        session.set(THEME, "dark").unwrap();
    };
    let renew: fn(&Session) = |session| {
        session.add(COUNT, 10).unwrap();
        session.renew();
        session.set(THEME, "dark").unwrap();
    };
    for status in DISCARDING.into_iter().chain(REFUSING) {
        for edit in [sign_in, renew] {
            let app = answers(&cluster, status, edit);
            let mut browser = browser(&cluster, None).await;
            let id = browser.cookies[ID].clone();
            let answer = browser.get(&app, "/").await;
            assert_eq!((answer.status(), set_cookies(&answer)), (status, 0));
            assert!(!answer.headers().contains_key("replica-ack"), "{status}: nothing was written");
            assert_eq!(browser.cookies[ID], id);
            assert_eq!(browser.ok(cluster.app(2), "/whoami").await, "anonymous", "{status}");
            assert_eq!(browser.ok(cluster.app(2), "/get?k=theme").await, "", "{status}");
            assert_eq!(browser.ok(cluster.app(2), "/count").await, "1", "{status}");
            let anonymous = Browser::default().get(&app, "/").await;
            assert_eq!((anonymous.status(), set_cookies(&anonymous)), (status, 0));
        }
    }
    assert_eq!(cluster.node(1).sessions_of("ada").await.unwrap(), []);
}

/// For example, a counter of failed attempts must be kept.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_edits_are_kept_at_4xx_and_dropped_at_5xx() {
    let cluster = Cluster::start().await;
    let add: fn(&Session) = |session| {
        session.add(COUNT, 10).unwrap();
    };
    let refusing = REFUSING.into_iter().map(|status| (status, "11"));
    for (status, expected) in refusing.chain(DISCARDING.map(|status| (status, "1"))) {
        let mut browser = browser(&cluster, None).await;
        let answer = browser.expect(&answers(&cluster, status, add), "/", status).await;
        assert_eq!(answer.headers().contains_key("replica-ack"), expected == "11", "{status}");
        assert_eq!(browser.ok(cluster.app(2), "/count").await, expected, "{status}");
    }
}

#[tokio::test]
async fn a_refused_request_that_sets_a_timeout_keeps_its_edits() {
    const TIMEOUT: Duration = Duration::from_secs(300);
    let node = Replica::local().await.unwrap();
    for set_timeout in [Session::set_idle_timeout, Session::set_absolute_timeout] {
        let second_factor = page(&node, async move |session: Session| {
            let tries = session.add(COUNT, 1).unwrap();
            set_timeout(&session, TIMEOUT);
            (StatusCode::UNAUTHORIZED, tries.to_string())
        });
        let login = page(&node, async move |session: Session| {
            session.sign_in("ada").unwrap();
            set_timeout(&session, TIMEOUT);
            StatusCode::UNAUTHORIZED
        });
        let mut browser = Browser::default();
        for tries in ["1", "2", "3"] {
            assert_eq!(browser.get(&second_factor, "/").await.body(), tries);
        }
        browser.get(&login, "/").await;
        assert_eq!(browser.ok(&app(&node), "/whoami").await, "anonymous");
        node.advance_clock(2 * TIMEOUT);
        assert_eq!(browser.ok(&app(&node), "/whoami").await, "nobody", "the timeout holds too");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sign_out_is_kept_with_any_status() {
    let cluster = Cluster::start().await;
    let sign_out: fn(&Session) = Session::sign_out;
    let then_sign_in: fn(&Session) = |session| {
        session.sign_out();
        session.sign_in("bob").unwrap();
    };
    let first_sign_in: fn(&Session) = |session| {
        session.sign_in("bob").unwrap();
        session.sign_out();
    };
    for edit in [sign_out, then_sign_in, first_sign_in] {
        for status in DISCARDING.into_iter().chain(REFUSING) {
            let mut browser = browser(&cluster, Some("ada")).await;
            let mut stolen = browser.clone();
            browser.expect(&answers(&cluster, status, edit), "/", status).await;
            assert!(browser.cookies.is_empty(), "{status}");
            let user = stolen.ok(cluster.app(2), "/whoami").await;
            assert_eq!(user, "nobody", "{status}");
        }
    }
    assert_eq!(cluster.node(1).sessions_of("bob").await.unwrap(), []);
}

/// Edits committed by `save` stay, and the browser must learn the session id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saved_edits_stay_with_any_status() {
    let cluster = Cluster::start().await;
    for status in DISCARDING.into_iter().chain(REFUSING) {
        let handler = async move |session: Session| {
            session.sign_in("ada").unwrap();
            session.save().await.unwrap();
            session.add(COUNT, 10).unwrap();
            status
        };
        let app = page(cluster.node(1), handler);
        let mut browser = browser(&cluster, None).await;
        let answer = browser.get(&app, "/").await;
        assert_eq!((answer.status(), set_cookies(&answer)), (status, 5));
        assert!(!answer.headers().contains_key("replica-ack"), "{status}: edits were dropped");
        assert_eq!(browser.ok(cluster.app(2), "/whoami").await, "ada", "{status}");
        assert_eq!(browser.ok(cluster.app(2), "/count").await, "1", "{status}");

        let handler = async move |session: Session| {
            session.sign_out();
            session.save().await.unwrap();
            status
        };
        let app = page(cluster.node(1), handler);
        let answer = browser.get(&app, "/").await;
        assert_eq!((answer.status(), browser.cookies.len()), (status, 0));
    }
}

/// An inner layer that responds with 408 when the handler signals `late`, and drops the handler,
/// like `tower_http::timeout`.
async fn times_out(late: Arc<Notify>, request: Request, next: Next) -> Response {
    tokio::select! {
        biased;
        () = late.notified() => StatusCode::REQUEST_TIMEOUT.into_response(),
        response = next.run(request) => response,
    }
}

/// An inner layer that responds with 500 to a panic, like `tower_http::catch_panic`.
async fn catches_panics(request: Request, next: Next) -> Response {
    match tokio::spawn(next.run(request)).await {
        Ok(response) => response,
        Err(error) => {
            assert!(error.is_panic());
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inner_layer_that_answers_for_the_handler_leaves_nothing_half_done() {
    fn edit(session: &Session) {
        session.add(COUNT, 10).unwrap();
        session.sign_in("ada").unwrap();
    }

    let cluster = Cluster::start().await;
    let late = Arc::new(Notify::new());
    let signal = late.clone();
    let hangs = async move |session: Session| {
        edit(&session);
        signal.notify_one();
        std::future::pending::<()>().await;
    };
    let panics = async |session: Session| -> () {
        edit(&session);
        panic!("simulated handler panic");
    };
    let timeout = from_fn(move |request, next| times_out(late.clone(), request, next));
    let app = Router::new()
        .route("/hang", get(hangs).layer(timeout))
        .route("/panic", get(panics).layer(from_fn(catches_panics)))
        .layer(SessionLayer::new(cluster.node(1)));
    for (path, status) in
        [("/hang", StatusCode::REQUEST_TIMEOUT), ("/panic", StatusCode::INTERNAL_SERVER_ERROR)]
    {
        let mut browser = browser(&cluster, None).await;
        assert_eq!(set_cookies(&browser.expect(&app, path, status).await), 0, "{path}");
        assert_eq!(browser.ok(cluster.app(2), "/whoami").await, "anonymous", "{path}");
        assert_eq!(browser.ok(cluster.app(2), "/count").await, "1", "{path}");
    }
}

/// A timeout interrupts `save`, usually while it waits for acknowledgements. The login still
/// completes, and the browser learns its id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_whose_save_is_cut_off_is_completed() {
    let cluster = Cluster::start().await;
    for user in ["ada", "bob", "eve"] {
        let handler = async move |session: Session| {
            session.sign_in(user).unwrap();
            // The first poll passes the login to the node. There is no second poll.
            session.save().now_or_never();
            StatusCode::REQUEST_TIMEOUT
        };
        let app = page(cluster.node(1), handler);
        let mut browser = browser(&cluster, None).await;
        let mut old = browser.clone();
        browser.get(&app, "/").await;
        assert_eq!(browser.ok(cluster.app(2), "/whoami").await, user);
        assert_eq!(old.ok(cluster.app(2), "/whoami").await, "nobody");
        until_user_has(cluster.node(3), user, 1).await;
    }
}

/// Discarded edits are neither visible nor committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discarding_restores_the_opened_session() {
    let cluster = Cluster::start().await;
    let handler = async |session: Session| {
        let now = || (session.user(), session.get(THEME).unwrap(), session.count(COUNT).unwrap());
        let found = now();
        let edit = || {
            session.add(COUNT, 10).unwrap();
            session.set(THEME, "dark").unwrap();
        };
        edit();
        session.discard();
        assert_eq!(now(), found);
        edit();
        session.sign_in("bob").unwrap();
        session.add(COUNT, 5).unwrap();
        session.discard();
        assert_eq!(now(), found);
        session.sign_out();
        session.discard();
        assert_eq!(now(), found);
        session.add(COUNT, 1).unwrap();
        session.save().await.unwrap();
        session.add(COUNT, 100).unwrap();
        session.discard();
        assert_eq!(session.count(COUNT).unwrap(), found.2 + 1, "saved edits are kept");
    };
    let app = page(cluster.node(1), handler);
    for user in [None, Some("ada")] {
        let mut browser = browser(&cluster, user).await;
        browser.ok(cluster.app(1), "/set?k=theme&v=light").await;
        browser.ok(&app, "/").await;
        assert_eq!(browser.ok(cluster.app(2), "/count").await, "2");
        assert_eq!(browser.ok(cluster.app(2), "/get?k=theme").await, "light");
        let expected = user.unwrap_or("anonymous");
        assert_eq!(browser.ok(cluster.app(2), "/whoami").await, expected);
    }
}
