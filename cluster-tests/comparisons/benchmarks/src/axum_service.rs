//! The endpoints of `replica-node` in axum, with sessions of tower-sessions in Redis, in PostgreSQL
//! or in our store, or without sessions.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use axum::Router;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use replica::Replica;
use replica_stores::ReplicaStore;
use serde::Deserialize;
use tower_sessions::cookie::time::Duration;
use tower_sessions::session::Error;
use tower_sessions::{Expiry, Session, SessionManagerLayer, SessionStore};
use tower_sessions_redis_store::RedisStore;
use tower_sessions_redis_store::fred::prelude::{
    ClientLike as _, Config, ConnectionConfig, Pool, TcpConfig,
};
use tower_sessions_sqlx_store::PostgresStore;
use tower_sessions_sqlx_store::sqlx::PgPool;

/// Connections of a node to Redis. The client sends many requests at once on each.
const CONNECTIONS: usize = 4;

/// The same as in `replica-node`.
const IDLE_TIMEOUT: Duration = Duration::minutes(30);

const USER: &str = "user";
const COUNT: &str = "count";

#[derive(Deserialize)]
struct Key {
    k: String,
}

#[derive(Deserialize)]
struct KeyValue {
    k: String,
    v: String,
}

/// Serves until standard input is closed.
#[tokio::main]
pub(crate) async fn run(
    redis: Option<SocketAddr>,
    postgres: Option<SocketAddr>,
    is_sliding: bool,
    has_store: bool,
) -> Result<()> {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(0);
    });
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let ready = format!("ready http={}", listener.local_addr()?);
    if has_store {
        println!("{ready}");
        let replica = Replica::start(replica::Config::from_env()?).await?;
        let memory =
            Router::new().route("/mem", get(::service::mem_with_node)).with_state(replica.clone());
        return Ok(replica.serve(listener, memory.merge(with_store(&replica))).await?);
    }
    let memory = Router::new().route("/mem", get(::service::mem));
    let app = match (redis, postgres) {
        (Some(redis), _) => with_sessions(redis_store(redis).await?, is_sliding),
        (None, Some(postgres)) => with_sessions(postgres_store(postgres).await?, is_sliding),
        (None, None) => without_sessions(),
    };
    // Two nodes must not create the table at once.
    println!("{ready}");
    axum::serve(listener, memory.merge(app).route("/health", get(async || "ok"))).await?;
    Ok(())
}

/// As `docs/use/migrate.md` sets it up.
fn with_store(replica: &Replica) -> Router {
    let store = ReplicaStore::new(replica).with_user_entry(USER);
    let sessions =
        SessionManagerLayer::new(store.clone()).with_expiry(Expiry::OnInactivity(IDLE_TIMEOUT));
    session_routes().layer(store.layer(sessions))
}

async fn redis_store(address: SocketAddr) -> Result<RedisStore<Pool>> {
    let config = Config::from_url(&format!("redis://{address}"))?;
    let tcp = TcpConfig { nodelay: Some(true), ..TcpConfig::default() };
    let connection = ConnectionConfig { tcp, ..ConnectionConfig::default() };
    let pool = Pool::new(config, None, Some(connection), None, CONNECTIONS)?;
    pool.init().await?;
    Ok(RedisStore::new(pool))
}

/// As the documentation of that store sets it up.
async fn postgres_store(address: SocketAddr) -> Result<PostgresStore> {
    let store =
        PostgresStore::new(PgPool::connect(&format!("postgres://postgres@{address}")).await?);
    store.migrate().await?;
    Ok(store)
}

fn with_sessions(store: impl SessionStore + Clone, is_sliding: bool) -> Router {
    let sessions = SessionManagerLayer::new(store)
        .with_expiry(Expiry::OnInactivity(IDLE_TIMEOUT))
        .with_always_save(is_sliding);
    session_routes().layer(sessions)
}

fn session_routes() -> Router {
    Router::new()
        .route("/login", get(login))
        .route("/set", get(set))
        .route("/get", get(value))
        .route("/incr", get(incr))
        .route("/count", get(count))
        .route("/logout", get(logout))
}

/// Why a request fails.
enum Failure {
    NoSession,
    Store(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self {
            Self::NoSession => (StatusCode::UNAUTHORIZED, "no session").into_response(),
            Self::Store(error) => {
                (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response()
            }
        }
    }
}

async fn login(
    session: Session,
    Query(pairs): Query<Vec<(String, String)>>,
) -> Result<&'static str, Failure> {
    if session.id().is_some() {
        session.cycle_id().await?;
    }
    for (name, value) in pairs {
        session.insert(&name, value).await?;
    }
    Ok("ok")
}

async fn ensure_exists(session: &Session) -> Result<(), Failure> {
    // This loads the session, and forgets an id that the store does not know.
    session.get_value(USER).await?;
    session.id().map(|_| ()).ok_or(Failure::NoSession)
}

async fn set(session: Session, Query(pair): Query<KeyValue>) -> Result<&'static str, Failure> {
    ensure_exists(&session).await?;
    session.insert(&pair.k, pair.v).await?;
    Ok("ok")
}

async fn value(session: Session, Query(Key { k }): Query<Key>) -> Result<Response, Failure> {
    ensure_exists(&session).await?;
    let value = session.get::<String>(&k).await?;
    let not_set = || (StatusCode::NOT_FOUND, "not set").into_response();
    Ok(value.map_or_else(not_set, IntoResponse::into_response))
}

async fn counter(session: &Session) -> Result<u64, Failure> {
    ensure_exists(session).await?;
    Ok(session.get(COUNT).await?.unwrap_or_default())
}

async fn incr(session: Session) -> Result<String, Failure> {
    let count = counter(&session).await? + 1;
    session.insert(COUNT, count).await?;
    Ok(count.to_string())
}

async fn count(session: Session) -> Result<String, Failure> {
    Ok(counter(&session).await?.to_string())
}

async fn logout(session: Session) -> Result<&'static str, Failure> {
    ensure_exists(&session).await?;
    session.flush().await?;
    Ok("ok")
}

/// The same routes and parameters, but nothing is stored.
fn without_sessions() -> Router {
    Router::new()
        .route("/login", get(async |Query(_): Query<Vec<(String, String)>>| "ok"))
        .route("/set", get(async |Query(KeyValue { .. }): Query<KeyValue>| "ok"))
        .route("/get", get(async |Query(Key { k }): Query<Key>| k))
        .route("/incr", get(async || 1.to_string()))
        .route("/count", get(async || 1.to_string()))
        .route("/logout", get(async || "ok"))
}
