//! An API with JWT: a short access token, verified without a session, and a refresh token that can
//! be revoked. Run `cargo run --example jwt`, then:
//!
//! ```text
//! curl -d user=ada localhost:8080/login              gives an access and a refresh token
//! curl -H "Authorization: Bearer ACCESS" localhost:8080/me
//! curl -d token=REFRESH localhost:8080/refresh       gives two new ones
//! curl -d token=REFRESH localhost:8080/logout        ends both, on all nodes
//! ```
//!
//! With `node.toml 127.0.0.1:8080` as arguments, it is a node of a cluster: any node accepts the
//! tokens of the others. Passwords are in the example `login`.

use std::time::{Duration, SystemTime};

use axum::extract::{Form, FromRequestParts, State};
use axum::http::{StatusCode, header::AUTHORIZATION, request::Parts};
use axum::{Json, Router, routing::get, routing::post};
use jsonwebtoken::{DecodingKey, EncodingKey, Header, Validation, decode, encode};
use replica::{Config, RefreshToken, Replica};
use serde::{Deserialize, Serialize};

/// The longest time that a stolen access token can be used.
const ACCESS: Duration = Duration::from_secs(5 * 60);

const REFRESH: Duration = Duration::from_secs(30 * 24 * 3_600);

#[derive(Serialize, Deserialize)]
struct Claims {
    sub: String,
    /// Names the refresh token, which can be revoked.
    sid: String,
    iat: u64,
    exp: u64,
}

#[derive(Serialize)]
struct Tokens {
    access: String,
    refresh: String,
}

#[derive(Deserialize)]
struct Login {
    user: String,
}

#[derive(Deserialize)]
struct Refresh {
    token: String,
}

fn tokens(replica: &Replica, user: &str, token: &RefreshToken) -> Result<Json<Tokens>, StatusCode> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let (iat, exp) = (now.as_secs(), (now + ACCESS).as_secs());
    let claims = Claims { sub: user.to_owned(), sid: token.handle().to_string(), iat, exp };
    let access = EncodingKey::from_secret(&replica.derive_key("jwt"))
        .and_then(|key| encode(&Header::default(), &claims, &key))
        .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    Ok(Json(Tokens { access, refresh: token.secret() }))
}

/// The user of a request with a valid access token.
struct User(String);

impl FromRequestParts<Replica> for User {
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut Parts, replica: &Replica) -> Result<Self, StatusCode> {
        let header = parts.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = header.and_then(|text| text.strip_prefix("Bearer ")).unwrap_or_default();
        let refused = StatusCode::UNAUTHORIZED;
        let Claims { sub, sid, iat, .. } = DecodingKey::from_secret(&replica.derive_key("jwt"))
            .and_then(|key| decode(token, &key, &Validation::default()))
            .map_err(|_| refused)?
            .claims;
        let issued = SystemTime::UNIX_EPOCH + Duration::from_secs(iat);
        let session = sid.parse().map_err(|_| refused)?;
        match replica.is_signed_out(&sub, session, issued).await {
            Ok(false) => Ok(Self(sub)),
            Ok(true) => Err(refused),
            Err(_) => Err(StatusCode::SERVICE_UNAVAILABLE),
        }
    }
}

async fn login(
    State(replica): State<Replica>,
    Form(login): Form<Login>,
) -> Result<Json<Tokens>, StatusCode> {
    let token = replica.create_refresh_token(&login.user, REFRESH, "API client").await;
    tokens(&replica, &login.user, &token.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?)
}

async fn refresh(
    State(replica): State<Replica>,
    Form(refresh): Form<Refresh>,
) -> Result<Json<Tokens>, axum::response::Response> {
    use axum::response::IntoResponse;
    let refreshed = replica.refresh(&refresh.token).await.map_err(IntoResponse::into_response)?;
    tokens(&replica, refreshed.user.as_str(), &refreshed.token).map_err(IntoResponse::into_response)
}

async fn logout(
    State(replica): State<Replica>,
    Form(refresh): Form<Refresh>,
) -> replica::Result<()> {
    replica.end_refresh_token(&refresh.token).await
}

async fn me(User(user): User) -> String {
    user
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1).collect::<Vec<_>>();
    let address = args.pop().unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let replica = match args.pop() {
        Some(file) => Replica::start(Config::load(file)?).await?,
        None => Replica::local().await?,
    };
    let app = Router::new()
        .route("/login", post(login))
        .route("/refresh", post(refresh))
        .route("/logout", post(logout))
        .route("/me", get(me))
        .with_state(replica.clone());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("http://{}", listener.local_addr()?);
    Ok(replica.serve(listener, app).await?)
}
