//! Edits of requests whose response reports a failure.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use replica::{Counter, Register, Session, SessionLayer};
use tokio::sync::Notify;

use crate::support::{Browser, Cluster, ID, until_user_has};

const COUNT: Counter = Counter::new("count");
const THEME: Register<String> = Register::new("theme");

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
    Router::new().route("/", get(handler)).layer(SessionLayer::new(&cluster.nodes[0]))
}

/// A browser with count 1, anonymous or signed in.
async fn browser(cluster: &Cluster, user: Option<&str>) -> Browser {
    let mut browser = Browser::default();
    browser.ok(&cluster.apps[0], "/incr").await;
    if let Some(user) = user {
        browser.ok(&cluster.apps[0], &format!("/login?user={user}")).await;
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
            assert_eq!((answer.status, answer.set_cookies()), (status, 0));
            assert!(!answer.headers.contains_key("replica-ack"), "{status}: nothing was written");
            assert_eq!(browser.cookies[ID], id);
            assert_eq!(browser.ok(&cluster.apps[1], "/whoami").await, "anonymous", "{status}");
            assert_eq!(browser.ok(&cluster.apps[1], "/get?k=theme").await, "", "{status}");
            assert_eq!(browser.ok(&cluster.apps[1], "/count").await, "1", "{status}");
            let anonymous = Browser::default().get(&app, "/").await;
            assert_eq!((anonymous.status, anonymous.set_cookies()), (status, 0));
        }
    }
    assert_eq!(cluster.nodes[0].sessions_of("ada").await.unwrap(), []);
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
        let answer = browser.get(&answers(&cluster, status, add), "/").await;
        assert_eq!(answer.status, status);
        assert_eq!(answer.headers.contains_key("replica-ack"), expected == "11", "{status}");
        assert_eq!(browser.ok(&cluster.apps[1], "/count").await, expected, "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sign_out_is_kept_at_4xx_and_dropped_at_5xx() {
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
        for (status, is_signed_out) in
            [(StatusCode::UNAUTHORIZED, true), (StatusCode::SERVICE_UNAVAILABLE, false)]
        {
            let mut browser = browser(&cluster, Some("ada")).await;
            let stolen = browser.clone();
            let answer = browser.get(&answers(&cluster, status, edit), "/").await;
            assert_eq!(answer.status, status);
            assert_eq!(browser.cookies.is_empty(), is_signed_out, "{status}");
            let user = stolen.ask(&cluster.apps[1], "/whoami").await.body;
            assert_eq!(user, if is_signed_out { "nobody" } else { "ada" }, "{status}");
        }
    }
    assert_eq!(cluster.nodes[0].sessions_of("bob").await.unwrap(), []);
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
        let app =
            Router::new().route("/", get(handler)).layer(SessionLayer::new(&cluster.nodes[0]));
        let mut browser = browser(&cluster, None).await;
        let answer = browser.get(&app, "/").await;
        assert_eq!((answer.status, answer.set_cookies()), (status, 2));
        assert!(!answer.headers.contains_key("replica-ack"), "{status}: edits were dropped");
        assert_eq!(browser.ok(&cluster.apps[1], "/whoami").await, "ada", "{status}");
        assert_eq!(browser.ok(&cluster.apps[1], "/count").await, "1", "{status}");

        let handler = async move |session: Session| {
            session.sign_out();
            session.save().await.unwrap();
            status
        };
        let app =
            Router::new().route("/", get(handler)).layer(SessionLayer::new(&cluster.nodes[0]));
        let answer = browser.get(&app, "/").await;
        assert_eq!((answer.status, browser.cookies.len()), (status, 0));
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
async fn an_inner_timeout_leaves_nothing_half_done() {
    let cluster = Cluster::start().await;
    let late = Arc::new(Notify::new());
    let handler = {
        let late = late.clone();
        async move |session: Session| {
            session.add(COUNT, 10).unwrap();
            session.sign_in("ada").unwrap();
            late.notify_one();
            std::future::pending::<()>().await;
        }
    };
    let app = Router::new()
        .route("/", get(handler))
        .layer(from_fn(move |request: Request, next: Next| times_out(late.clone(), request, next)))
        .layer(SessionLayer::new(&cluster.nodes[0]));
    let mut browser = browser(&cluster, None).await;
    let answer = browser.get(&app, "/").await;
    assert_eq!((answer.status, answer.set_cookies()), (StatusCode::REQUEST_TIMEOUT, 0));
    assert_eq!(browser.ok(&cluster.apps[1], "/whoami").await, "anonymous");
    assert_eq!(browser.ok(&cluster.apps[1], "/count").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inner_layer_that_catches_a_panic_leaves_nothing_half_done() {
    let cluster = Cluster::start().await;
    let handler = async |session: Session| -> () {
        session.add(COUNT, 10).unwrap();
        session.sign_in("ada").unwrap();
        panic!("simulated handler panic");
    };
    let app = Router::new()
        .route("/", get(handler))
        .layer(from_fn(catches_panics))
        .layer(SessionLayer::new(&cluster.nodes[0]));
    let mut browser = browser(&cluster, None).await;
    let answer = browser.get(&app, "/").await;
    assert_eq!((answer.status, answer.set_cookies()), (StatusCode::INTERNAL_SERVER_ERROR, 0));
    assert_eq!(browser.ok(&cluster.apps[1], "/whoami").await, "anonymous");
    assert_eq!(browser.ok(&cluster.apps[1], "/count").await, "1");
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
            let mut save = Box::pin(session.save());
            std::future::poll_fn(|context| {
                let _ = save.as_mut().poll(context);
                std::task::Poll::Ready(())
            })
            .await;
            StatusCode::REQUEST_TIMEOUT
        };
        let app =
            Router::new().route("/", get(handler)).layer(SessionLayer::new(&cluster.nodes[0]));
        let mut browser = browser(&cluster, None).await;
        let old = browser.clone();
        browser.get(&app, "/").await;
        assert_eq!(browser.ok(&cluster.apps[1], "/whoami").await, user);
        assert_eq!(old.ask(&cluster.apps[1], "/whoami").await.body, "nobody");
        until_user_has(&cluster.nodes[2], user, 1).await;
    }
}

/// Discarded edits are neither visible nor committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discarding_restores_the_opened_session() {
    let cluster = Cluster::start().await;
    let handler = async |session: Session| {
        let found = (session.user(), session.get(THEME).unwrap(), session.count(COUNT).unwrap());
        let now = || (session.user(), session.get(THEME).unwrap(), session.count(COUNT).unwrap());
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
    let app = Router::new().route("/", get(handler)).layer(SessionLayer::new(&cluster.nodes[0]));
    for user in [None, Some("ada")] {
        let mut browser = browser(&cluster, user).await;
        browser.ok(&cluster.apps[0], "/set?k=theme&v=light").await;
        browser.ok(&app, "/").await;
        assert_eq!(browser.ok(&cluster.apps[1], "/count").await, "2");
        assert_eq!(browser.ok(&cluster.apps[1], "/get?k=theme").await, "light");
        let expected = user.unwrap_or("anonymous");
        assert_eq!(browser.ok(&cluster.apps[1], "/whoami").await, expected);
    }
}
