//! A small model of Express or Django on the Redis port, with the paths that the crowd opens.
//!
//! It reads its key in each request. A missing key makes the visitor a guest, who gets a new session
//! on a page with a form. After an error of the port, it answers 500 and keeps the cookie.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use test_support::resp::Reply;
use tokio::time::Instant;

use crate::pages::{STRANGER, USER};
use crate::port::{Port, Request};

/// The value of a guest's key. A user's key holds the counter.
const GUEST: &str = "guest";

/// All machines of a run share it.
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

type Result<T> = std::result::Result<T, (StatusCode, String)>;

enum Visitor {
    Stranger,
    Guest { id: String },
    User { id: String, clicks: u64 },
}

pub(crate) fn routes(port: Port) -> Router {
    Router::new()
        .route("/login", get(login))
        .route("/page", get(page))
        .route("/clicks", get(clicks))
        .route("/logout", get(logout))
        .with_state(port)
}

async fn login(State(port): State<Port>, headers: HeaderMap) -> Result<Response> {
    end_session(&port, &headers).await?;
    start_session(&port, "0", USER).await
}

async fn page(
    State(port): State<Port>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Response> {
    let query = query.unwrap_or_default();
    match load(&port, &headers).await? {
        Visitor::Stranger if query.contains("form") => start_session(&port, GUEST, STRANGER).await,
        Visitor::Stranger => Ok(STRANGER.into_response()),
        Visitor::Guest { .. } => Ok(GUEST.into_response()),
        Visitor::User { id, clicks } => {
            if query.contains("write") {
                run(&port, format!("SET sess:{id} {} EX 1800", clicks + 1)).await?;
            }
            Ok(USER.into_response())
        }
    }
}

async fn clicks(State(port): State<Port>, headers: HeaderMap) -> Result<String> {
    match load(&port, &headers).await? {
        Visitor::User { clicks, .. } => Ok(clicks.to_string()),
        Visitor::Stranger | Visitor::Guest { .. } => Ok(STRANGER.to_owned()),
    }
}

async fn logout(State(port): State<Port>, headers: HeaderMap) -> Result<Response> {
    end_session(&port, &headers).await?;
    Ok([(SET_COOKIE, "sid=; Max-Age=0")].into_response())
}

async fn load(port: &Port, headers: &HeaderMap) -> Result<Visitor> {
    let cookie = headers.get(COOKIE).and_then(|cookie| cookie.to_str().ok());
    let Some(id) = cookie.unwrap_or_default().strip_prefix("sid=") else {
        return Ok(Visitor::Stranger);
    };
    let id = id.to_owned();
    let Reply::Bulk(value) = run(port, format!("GET sess:{id}")).await? else {
        return Ok(Visitor::Stranger);
    };
    match String::from_utf8_lossy(&value.0).parse() {
        Ok(clicks) => Ok(Visitor::User { id, clicks }),
        Err(_) => Ok(Visitor::Guest { id }),
    }
}

async fn start_session(port: &Port, value: &str, body: &'static str) -> Result<Response> {
    let id = NEXT_ID.fetch_add(1, Relaxed);
    run(port, format!("SET sess:{id} {value} EX 1800")).await?;
    Ok(([(SET_COOKIE, format!("sid={id}"))], body).into_response())
}

async fn end_session(port: &Port, headers: &HeaderMap) -> Result<()> {
    if let Visitor::Guest { id } | Visitor::User { id, .. } = load(port, headers).await? {
        run(port, format!("DEL sess:{id}")).await?;
    }
    Ok(())
}

async fn run(port: &Port, command: String) -> Result<Reply> {
    match port.clone().send(vec![Request { at: Instant::now(), commands: command }]).await {
        Ok(mut answers) => Ok(answers.remove(0).reply),
        Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
    }
}
