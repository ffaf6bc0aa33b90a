//! gRPC calls, with responses as tonic makes them.

use axum::Router;
use axum::body::Body;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderName, Response, StatusCode};
use axum::routing::post;
use http_body_util::BodyExt as _;
use replica::testing::Browser;
use replica::{AuthUser, Replica, Session, SessionLayer};

use crate::support::{COUNT, request};

async fn call(node: &Replica, path: &str) -> Response<String> {
    let unary = async |session: Session, Path(code): Path<u16>| {
        session.sign_in("ada").unwrap();
        [("grpc-status", code)]
    };
    let stream = async |session: Session, Path(code): Path<u16>| {
        session.sign_in("ada").unwrap();
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", code.into());
        Body::new(Body::empty().with_trailers(async { Some(Ok(trailers)) }))
    };
    let crash = async |session: Session| {
        session.add(COUNT, 1).unwrap();
        (StatusCode::INTERNAL_SERVER_ERROR, [("grpc-status", 3)])
    };
    let app = Router::new()
        .route("/crash", post(crash))
        .route("/unary/{code}", post(unary))
        .route("/stream/{code}", post(stream))
        .route("/private", post(async |_: AuthUser| ()))
        .layer(SessionLayer::new(node).session_header(HeaderName::from_static("x-session")));
    let call = request("POST", path, &[("content-type", "application/grpc")]);
    Browser::default().send(&app, call).await
}

#[tokio::test]
async fn a_call_that_fails_signs_nobody_in() {
    let node = Replica::local().await.unwrap();
    for code in 1..=16 {
        let answer = call(&node, &format!("/unary/{code}")).await;
        assert!(!answer.headers().contains_key("x-session"), "{code}");
        call(&node, &format!("/stream/{code}")).await;
        assert_eq!(node.sessions_of("ada").await.unwrap(), [], "{code}");
    }
    call(&node, "/unary/0").await;
    call(&node, "/stream/0").await;
    assert_eq!(node.sessions_of("ada").await.unwrap().len(), 2);
}

/// Anybody can send this content type, and nginx's `auth_request` looks only at the HTTP status.
#[tokio::test]
async fn refusals_have_a_grpc_status_and_keep_their_http_status() {
    let node = Replica::local().await.unwrap();
    node.stop().await.unwrap();
    for (path, status, code, message) in
        [("/private", 401, "16", "nobody%20is"), ("/unary/0", 503, "14", "again")]
    {
        let answer = call(&node, path).await;
        let header = |name| answer.headers()[name].to_str().unwrap();
        assert_eq!((answer.status().as_u16(), answer.body().as_str()), (status, ""));
        assert_eq!((header("grpc-status"), header("content-type")), (code, "application/grpc"));
        assert!(header("grpc-message").contains(message), "{answer:?}");
    }
}

#[tokio::test]
async fn a_server_error_commits_nothing_whatever_its_grpc_status() {
    let node = Replica::local().await.unwrap();
    let answer = call(&node, "/crash").await;
    assert!(!answer.headers().contains_key("x-session"), "{answer:?}");
}
