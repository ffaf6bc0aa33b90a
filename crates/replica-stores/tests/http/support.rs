//! An application with tower-sessions.

use std::collections::HashMap;

use axum::Router;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::routing::get;
use replica::Replica;
use replica::testing::Browser;
use replica_stores::ReplicaStore;
use tower_sessions::cookie::time::Duration;
use tower_sessions::{Expiry, Session, SessionManagerLayer, session};

/// An application on one node. Its sessions expire after an hour without a change.
pub(crate) fn app(replica: &Replica) -> Router {
    let layer = SessionManagerLayer::new(ReplicaStore::new(replica))
        .with_expiry(Expiry::OnInactivity(Duration::hours(1)));
    Router::new().route("/{action}", get(handle)).layer(layer)
}

async fn handle(
    Path(action): Path<String>,
    Query(query): Query<HashMap<String, String>>,
    session: Session,
) -> Result<String, (StatusCode, String)> {
    let done = act(&action, &query, &session).await;
    done.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

async fn act(
    action: &str,
    query: &HashMap<String, String>,
    session: &Session,
) -> Result<String, session::Error> {
    let name = query.get("name").map_or("", String::as_str);
    match action {
        "set" => session.insert(name, &query["value"]).await?,
        "get" => return Ok(session.get(name).await?.unwrap_or_default()),
        "remove" => drop(session.remove::<String>(name).await?),
        "clear" => session.clear().await,
        "cycle" => session.cycle_id().await?,
        "logout" => session.flush().await?,
        "expire" => {
            let seconds = Duration::seconds(query["seconds"].parse().unwrap());
            session.set_expiry(Some(Expiry::OnInactivity(seconds)));
        }
        "nothing" => {}
        other => panic!("unknown action {other}"),
    }
    Ok(String::new())
}

/// Sends a request that must succeed; returns the body.
pub(crate) async fn ok(browser: &mut Browser, app: &Router, path: &str) -> String {
    let answer = browser.get(app, path).await;
    assert_eq!(answer.status(), StatusCode::OK, "{path}: {}", answer.body());
    answer.into_body()
}
