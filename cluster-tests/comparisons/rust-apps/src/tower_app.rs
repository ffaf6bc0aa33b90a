//! axum with tower-sessions and its Redis store.

use std::fmt::Display;
use std::time::Duration;

use axum::Router;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::routing::get;
use tower_sessions::{Session, SessionManagerLayer};
use tower_sessions_redis_store::RedisStore;
use tower_sessions_redis_store::fred::prelude::{
    ClientLike as _, Config, PerformanceConfig, Pool, ReconnectPolicy,
};

use crate::{ACCOUNT, Account, Gate, describe};

type Answer = Result<String, (StatusCode, String)>;

pub(crate) async fn serve(http: &str, redis: &str) -> anyhow::Result<()> {
    // By default, fred never connects again, and its commands wait without a limit.
    let reconnect = ReconnectPolicy::new_constant(0, 500);
    let timeout = PerformanceConfig {
        default_command_timeout: Duration::from_secs(50),
        ..Default::default()
    };
    let pool = Pool::new(Config::from_url(redis)?, Some(timeout), None, Some(reconnect), 2)?;
    pool.init().await?;
    let app = Router::new()
        .route("/browse", get(browse))
        .route("/login", get(login))
        .route("/me", get(me))
        .route("/visit", get(visit))
        .route("/slow", get(slow))
        .route("/logout", get(logout))
        .layer(SessionManagerLayer::new(RedisStore::new(pool)).with_secure(false));
    Ok(axum::serve(tokio::net::TcpListener::bind(http).await?, app).await?)
}

fn failed(error: impl Display) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

async fn browse(session: Session) -> Answer {
    session.insert("cart", "book").await.map_err(failed)?;
    Ok("ok".to_owned())
}

async fn login(session: Session, Query(account): Query<Account>) -> Answer {
    session.cycle_id().await.map_err(failed)?;
    session.insert(ACCOUNT, account).await.map_err(failed)?;
    me(session).await
}

async fn me(session: Session) -> Answer {
    Ok(describe(session.get(ACCOUNT).await.map_err(failed)?))
}

async fn visit(session: Session) -> Answer {
    if let Some(mut account) = session.get::<Account>(ACCOUNT).await.map_err(failed)? {
        account.visits += 1;
        session.insert(ACCOUNT, account).await.map_err(failed)?;
    }
    me(session).await
}

async fn slow(session: Session, Query(gate): Query<Gate>) -> Answer {
    // The session is loaded at its first use.
    me(session.clone()).await?;
    gate.pass().await.map_err(failed)?;
    visit(session).await
}

async fn logout(session: Session) -> Answer {
    session.flush().await.map_err(failed)?;
    Ok("ok".to_owned())
}
