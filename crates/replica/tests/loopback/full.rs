//! What users and operators see when memory for sessions is full.

use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::IntoResponse;
use replica::{CommitError, Error, Health, Register, Replica, Session, SignIn};

use crate::cluster::Cluster;
use crate::support::{reopen, signed_in, until};

const CART: Register<String> = Register::new("cart");

/// Tests rule memory-pressure (M1): a session that would exceed the limit is unchanged, its user
/// can sign out, and another user can sign in.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; `cargo x ci test` runs it"]
async fn a_full_node_says_so_and_loses_nothing() {
    let cluster = Cluster::start_with("limits.memory = \"16MiB\"").await;
    let node = cluster.node(1);
    assert_eq!(node.health(), Health::Ready);
    let mut sessions: Vec<Session> = Vec::new();
    for number in 0..200 {
        let session = node.new_session();
        session.sign_in(&format!("u{number}")).unwrap();
        session.set(CART, "one book").unwrap();
        session.save().await.unwrap();
        sessions.push(session);
    }
    let mut refused = Vec::new();
    for session in &sessions {
        session.set(CART, "x".repeat(200_000)).unwrap();
        if let Err(error) = session.save().await {
            refused.push((session, error));
        }
    }
    let grown = sessions.len() - refused.len();
    assert!((16..84).contains(&grown), "{grown} sessions of 200 kB in 16 MiB");
    let (session, error) = refused.pop().unwrap();
    assert!(matches!(error, Error::Commit(CommitError::Full)), "{error}");
    let response = error.into_response();
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(response.headers().contains_key(RETRY_AFTER));
    session.discard();
    let again = reopen(node, session).await;
    assert_eq!(again.get(CART).unwrap().as_deref(), Some("one book"));
    again.sign_out();
    again.save().await.unwrap();
    signed_in(node, "bob").await;
}

/// Tests rule memory-pressure (M1): `/health` names the remedy while a node is full, and only then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; `cargo x ci test` runs it"]
async fn a_full_node_tells_its_operator() {
    let cluster = Cluster::start_with("limits.memory = \"16MiB\"").await;
    let node = cluster.node(1);
    let mut sessions: Vec<Session> = Vec::new();
    let is_full =
        || matches!(node.health(), Health::Degraded { reason } if reason.contains("limits.memory"));
    // Small sessions fill the rest of each shard.
    while !is_full() {
        let session = node.new_session();
        session.sign_in(&format!("u{}", sessions.len())).unwrap();
        session.set(CART, "x".repeat(20_000)).unwrap();
        if session.save().await.is_ok() {
            sessions.push(session);
        }
        assert!(sessions.len() < 900, "18 MB fit into 16 MiB");
    }
    for session in &sessions {
        session.sign_out();
        session.save().await.unwrap();
    }
    until("there is room again", || node.health() == Health::Ready).await;
}

/// The old refresh token ends with the other sessions. It must not take the new session with it.
#[tokio::test]
async fn a_repeated_sign_out_of_others_keeps_this_session() {
    let node = Replica::local_with("limits.memory = \"16MiB\"").await.unwrap();
    let large = |options: SignIn| {
        let session = node.new_session();
        session.sign_in_with("ada", options).unwrap();
        session.set(CART, "x".repeat(200_000)).unwrap();
        session
    };
    let own = large(SignIn::new().remember(Duration::from_secs(3_600)));
    own.save().await.unwrap();
    let other = large(SignIn::new());
    other.save().await.unwrap();
    while large(SignIn::new()).save().await.is_ok() {}
    own.sign_out_others();
    assert!(matches!(own.save().await, Err(Error::Commit(CommitError::Full))));
    other.sign_out();
    other.save().await.unwrap();
    own.save().await.unwrap();
    let left = node.sessions_of("ada").await.unwrap();
    assert_eq!(left.iter().map(|it| Some(it.handle)).collect::<Vec<_>>(), [own.handle()]);
}
