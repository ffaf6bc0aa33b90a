//! Bodies that are produced after the headers have left.

use std::io;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, VARY};
use axum::http::{HeaderName, StatusCode};
use axum::routing::get;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use replica::testing::Browser;
use replica::{Replica, Session, SessionLayer};
use tower::ServiceExt as _;

use crate::log::Log;
use crate::support::{
    BrowserExt as _, THEME, app, page, reopen, request, signed_in, streamed, until_user_has,
    user_of, visited,
};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_body_is_personal_only_if_it_can_ask_for_the_session() {
    let node = Replica::local().await.unwrap();
    let mut ada = Browser::signed_in(&node, "ada").await.unwrap();
    let personal = page(&node, async |request: Request| streamed(request, user_of));
    let answer = ada.get(&personal, "/").await;
    assert_eq!(answer.body(), "ada");
    assert_eq!([&answer.headers()[CACHE_CONTROL], &answer.headers()[VARY]], ["no-store", "Cookie"]);
    let file = async |_: Request| Body::from_stream(stream::iter([io::Result::Ok("file")]));
    let answer = ada.get(&page(&node, file), "/").await;
    assert!(!answer.headers().contains_key(CACHE_CONTROL) && !answer.headers().contains_key(VARY));
}

/// Otherwise a page that polls such a route would keep its user signed in.
#[tokio::test]
async fn a_body_that_merely_keeps_its_request_prolongs_no_session() {
    let node = Replica::local().await.unwrap();
    let mut ada = Browser::signed_in(&node, "ada").await.unwrap();
    let app = page(&node, async |request: Request| {
        Body::from_stream(stream::once(async move { io::Result::Ok(request.uri().to_string()) }))
    });
    for _ in 0..2 {
        node.advance_clock(20 * MINUTE);
        ada.ok(&app, "/").await;
    }
    assert_eq!(node.sessions_of("ada").await.unwrap(), []);
}

/// Routes whose handlers leave the session to the body.
fn streamed_pages() -> Router {
    let polls = async |request: Request| {
        let extensions = request.into_parts().0.extensions;
        let rest = stream::once(async move {
            let session = Session::from_extensions(&extensions).await.unwrap();
            drop(extensions);
            tokio::task::yield_now().await;
            session.do_not_prolong();
            io::Result::Ok("rest")
        });
        Body::from_stream(stream::iter([Ok("head")]).chain(rest))
    };
    let keeps = async |request: Request| {
        Body::from_stream(stream::once(async move { io::Result::Ok(request.uri().to_string()) }))
    };
    let events = async |request: Request| {
        ([(CONTENT_TYPE, "text/event-stream")], streamed(request, user_of))
    };
    let upgrades =
        async |request: Request| (StatusCode::SWITCHING_PROTOCOLS, streamed(request, user_of));
    Router::new()
        .route("/takes", get(async |request: Request| streamed(request, user_of)))
        .route("/keeps", get(keeps))
        .route("/polls", get(polls))
        .route("/events", get(events))
        .route("/upgrades", get(upgrades))
}

#[tokio::test]
async fn a_streamed_page_keeps_its_user_signed_in_as_a_handler_does() {
    let node = Replica::local().await.unwrap();
    let default = SessionLayer::new(&node);
    let prolonging = default.clone().prolong_on_every_request();
    let nested = streamed_pages().layer(prolonging.clone()).layer(default.clone());
    for (layers, app, expected) in [
        ("default", streamed_pages().layer(default), &["/takes"][..]),
        ("prolonging", streamed_pages().layer(prolonging), &["/takes", "/keeps"]),
        ("nested", nested, &["/takes", "/keeps", "/events", "/upgrades"]),
    ] {
        let mut prolonging_paths = Vec::new();
        for path in ["/takes", "/keeps", "/polls", "/events", "/upgrades"] {
            let session = signed_in(&node, "ada").await;
            let mut browser = Browser::with_session(&session);
            for _ in 0..4 {
                node.advance_clock(20 * MINUTE);
                browser.get(&app, path).await;
            }
            if reopen(&node, &session).await.is_signed_in() {
                prolonging_paths.push(path);
            }
        }
        assert_eq!(prolonging_paths, expected, "{layers}");
    }
}

#[tokio::test]
async fn a_slow_body_counts_once_while_it_streams() {
    let node = Replica::local().await.unwrap();
    let (taken, of_body) = std::sync::mpsc::channel();
    let app = page(&node, async move |request: Request| {
        let user = streamed(request, move |session| {
            taken.send(session.clone()).unwrap();
            user_of(session)
        });
        Body::from_stream(user.into_data_stream().chain(stream::pending()))
    });
    let session = signed_in(&node, "ada").await;
    let cookie =
        format!("{}={}", node.config().session().cookie.name, session.id().unwrap().to_cookie());
    // The stored expiry may be a millisecond later than that of the new session.
    let expires = reopen(&node, &session).await.expires();
    node.advance_clock(20 * MINUTE);
    let answer = app.oneshot(request("GET", "/", &[("cookie", &cookie)])).await.unwrap();
    let mut body = answer.into_body().into_data_stream();
    assert_eq!(body.next().await.unwrap().unwrap(), "ada");
    let counted = async {
        while reopen(&node, &session).await.expires() == expires {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(MINUTE, counted).await.expect("the use is recorded");
    node.advance_clock(20 * MINUTE);
    of_body.recv().unwrap().save().await.unwrap();
    drop(body);
    assert!(reopen(&node, &session).await.is_signed_in());
    node.advance_clock(20 * MINUTE);
    assert!(!reopen(&node, &session).await.is_signed_in(), "the body has counted again");
}

#[tokio::test]
async fn a_body_is_personal_in_the_header_form_too() {
    let node = Replica::local().await.unwrap();
    let app = Router::new()
        .route("/login", get(async |session: Session| session.sign_in("ada")))
        .route("/", get(async |request: Request| streamed(request, user_of)))
        .layer(SessionLayer::new(&node).session_header(HeaderName::from_static("x-session")));
    let login = Browser::default().get(&app, "/login").await;
    let header = ("x-session", login.headers()["x-session"].to_str().unwrap());
    let answer = Browser::default().send(&app, request("GET", "/", &[header])).await;
    assert_eq!(answer.body(), "ada");
    assert_eq!(answer.headers()[CACHE_CONTROL], "no-store");
    assert_eq!(answer.headers()[VARY], "x-session");
}

#[tokio::test]
async fn an_edit_in_a_body_is_an_error() {
    let node = Replica::local().await.unwrap();
    let log = Log::start();
    let edit = |session: &Session| format!("{:?}", session.set(THEME, "dark"));
    let app = page(&node, async move |request: Request| streamed(request, edit));
    assert!(Browser::default().ok(&app, "/").await.contains("the response is already sent"));
    Browser::signed_in(&node, "ada").await.unwrap().ok(&app, "/").await;
    assert_eq!(log.count("edits made after the response are lost"), 1);
}

#[tokio::test]
async fn a_sign_out_in_a_body_holds() {
    let node = Replica::local().await.unwrap();
    Browser::signed_in(&node, "ada").await.unwrap();
    let mut ada = Browser::signed_in(&node, "ada").await.unwrap();
    for (end, left) in [(Session::sign_out_others as fn(&Session), 1), (Session::sign_out, 0)] {
        let body = move |session: &Session| {
            end(session);
            String::new()
        };
        ada.ok(&page(&node, async move |request: Request| streamed(request, body)), "/").await;
        until_user_has(&node, "ada", left).await;
    }
}

#[tokio::test]
async fn a_sign_out_in_a_body_holds_with_the_id_from_before_a_renewal() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let body = |session: &Session| {
        session.sign_out();
        String::new()
    };
    let logout = page(&node, async move |request: Request| streamed(request, body));
    for login in ["/login?user=ada", "/remember"] {
        let mut old = visited(&app, login).await;
        let mut renewed = old.clone();
        renewed.ok(&app, "/renew").await;
        old.ok(&logout, "/").await;
        until_user_has(&node, "ada", 0).await;
        assert_eq!(renewed.ok(&app, "/whoami").await, "nobody", "{login}");
    }
}

#[tokio::test]
async fn nested_layers_in_the_header_form_share_a_session_and_report_an_edit_in_a_body() {
    let node = Replica::local().await.unwrap();
    let log = Log::start();
    let layer = SessionLayer::new(&node).session_header(HeaderName::from_static("x-session"));
    let outer =
        async |session: Session, request: Request| session.set(THEME, "light").map(|()| request);
    let edit = |session: &Session| {
        session.set(THEME, "dark").unwrap();
        user_of(session)
    };
    let app = Router::new()
        .route("/login", get(async |session: Session| session.sign_in("ada")))
        .route("/", get(async move |request: Request| streamed(request, edit)))
        .layer(layer.clone())
        .layer(axum::middleware::map_request(outer))
        .layer(layer);
    let login = Browser::default().get(&app, "/login").await;
    let header = ("x-session", login.headers()["x-session"].to_str().unwrap());
    let answer = Browser::default().send(&app, request("GET", "/", &[header])).await;
    assert_eq!(answer.body(), "ada");
    assert_eq!(log.count("edits made after the response are lost"), 1);
}

#[tokio::test]
async fn an_event_stream_is_not_buffered_and_ends_with_the_drain_under_any_server() {
    fn events() -> impl axum::response::IntoResponse {
        let none = Body::from_stream(stream::pending::<io::Result<String>>());
        ([(CONTENT_TYPE, "text/event-stream")], none)
    }
    let node = Replica::local().await.unwrap();
    let mut bodies = Vec::new();
    for app in [page(&node, async || events()), page(&node, async |_: Session| events())] {
        let answer = app.oneshot(request("GET", "/", &[])).await.unwrap();
        assert_eq!(answer.headers()["x-accel-buffering"], "no");
        bodies.push(Box::pin(to_bytes(answer.into_body(), 0)));
    }
    assert!(bodies.iter_mut().all(|body| body.now_or_never().is_none()));
    node.drain_on(async {}).await;
    assert!(bodies.iter_mut().all(|body| body.now_or_never().is_some()));
}
