//! gRPC calls, with responses as tonic makes them.

use axum::Router;
use axum::body::Body;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderName, Response};
use axum::routing::post;
use http_body_util::BodyExt as _;
use replica::testing::Browser;
use replica::{AuthUser, Replica, Session, SessionLayer};

use crate::support::request;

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
    let app = Router::new()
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

#[tokio::test]
async fn refusals_are_grpc_statuses() {
    let node = Replica::local().await.unwrap();
    node.stop().await.unwrap();
    for (path, code, message) in [("/private", "16", "nobody%20is"), ("/unary/0", "14", "again")] {
        let answer = call(&node, path).await;
        let header = |name| answer.headers()[name].to_str().unwrap();
        assert_eq!((answer.status().as_u16(), answer.body().as_str()), (200, ""));
        assert_eq!((header("grpc-status"), header("content-type")), (code, "application/grpc"));
        assert!(header("grpc-message").contains(message), "{answer:?}");
    }
}
