//! A login through an OAuth provider, for the site of `docs/use/accounts.md`.

use std::{collections::HashMap, time::Duration};

use anyhow::{Context, bail};
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Router, routing::get, routing::post};
use oauth2::{
    AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointNotSet, EndpointSet,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope, TokenResponse,
    TokenUrl, basic::BasicClient, basic::BasicErrorResponse,
};
use oauth2_reqwest::ReqwestClient;
use replica::{Register, Session};
use sqlx::SqlitePool;

use crate::{error::Result, user::User};

const ATTEMPTS: Register<Vec<(String, PkceCodeVerifier)>> = Register::new("oauth");
type Callback = HashMap<String, String>;

#[derive(Clone)]
struct OAuth {
    client: BasicClient<EndpointSet, EndpointNotSet, EndpointNotSet, EndpointNotSet, EndpointSet>,
    userinfo_url: String,
    http: reqwest::Client,
    db: SqlitePool,
}

#[derive(serde::Deserialize)]
#[serde(untagged)]
enum Account {
    OpenId { sub: String },
    GitHub { id: u64 },
}

pub fn routes(db: SqlitePool) -> anyhow::Result<Router> {
    let Ok(client_id) = variable("OAUTH_CLIENT_ID") else {
        return Ok(Router::new().route("/oauth", post("This site has no provider yet.")));
    };
    let client = BasicClient::new(ClientId::new(client_id))
        .set_client_secret(ClientSecret::new(variable("OAUTH_CLIENT_SECRET")?))
        .set_auth_uri(AuthUrl::new(variable("OAUTH_AUTH_URL")?)?)
        .set_token_uri(TokenUrl::new(variable("OAUTH_TOKEN_URL")?)?)
        .set_redirect_uri(RedirectUrl::new(variable("OAUTH_REDIRECT_URL")?)?);
    let http = reqwest::Client::builder()
        .user_agent(env!("CARGO_PKG_NAME"))
        .redirect(reqwest::redirect::Policy::none()) // codes and tokens go to no other server
        .timeout(Duration::from_secs(10))
        .build()?;
    Ok(Router::new()
        .route("/oauth", post(begin))
        .route("/oauth/callback", get(finish))
        .with_state(OAuth { client, userinfo_url: variable("OAUTH_USERINFO_URL")?, http, db }))
}

async fn begin(State(oauth): State<OAuth>, session: Session) -> Result<Redirect> {
    let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
    let request = oauth.client.authorize_url(CsrfToken::new_random).set_pkce_challenge(challenge);
    let (url, state) = request.add_scope(Scope::new("openid".into())).url();
    let mut attempts = session.get(ATTEMPTS)?.unwrap_or_default();
    attempts.insert(0, (state.into_secret(), verifier));
    attempts.truncate(5);
    session.set(ATTEMPTS, attempts)?;
    Ok(Redirect::to(url.as_str()))
}

async fn finish(
    State(oauth): State<OAuth>,
    session: Session,
    Query(callback): Query<Callback>,
) -> Result<Response> {
    let mut attempts = session.get(ATTEMPTS)?.unwrap_or_default();
    let Some(index) = attempts.iter().position(|(state, _)| Some(state) == callback.get("state"))
    else {
        return Ok(Redirect::to("/login").into_response());
    };
    let (_, verifier) = attempts.remove(index);
    session.set(ATTEMPTS, attempts)?;
    session.save().await?; // the state is used up, even if a later step fails
    let subject = match identify(&oauth, callback, verifier).await {
        Ok(subject) => subject,
        Err(error) => {
            tracing::warn!(error = format!("{error:#}"), "an OAuth login has failed");
            return Ok(Redirect::to("/login").into_response());
        }
    };
    let insert =
        sqlx::query("INSERT INTO users (oauth_subject) VALUES ($1) ON CONFLICT DO NOTHING");
    insert.bind(&subject).execute(&oauth.db).await?;
    let query =
        sqlx::query_as::<_, User>("SELECT id, password_hash FROM users WHERE oauth_subject = $1");
    query.bind(subject).fetch_one(&oauth.db).await?.sign_in(&session, false)
}

async fn identify(
    oauth: &OAuth,
    callback: Callback,
    verifier: PkceCodeVerifier,
) -> anyhow::Result<String> {
    let Some(code) = callback.get("code") else { bail!("the provider says {callback:?}") };
    let exchange = oauth
        .client
        .exchange_code(AuthorizationCode::new(code.clone()))
        .set_pkce_verifier(verifier);
    let token = exchange.request_async(&ReqwestClient::from(oauth.http.clone())).await;
    // GitHub sends errors with status 200.
    if let Err(RequestTokenError::Parse(_, body)) = &token
        && let Ok(error) = serde_json::from_slice::<BasicErrorResponse>(body)
    {
        bail!("the provider says {error}");
    }
    let request = oauth.http.get(&oauth.userinfo_url).bearer_auth(token?.access_token().secret());
    Ok(match request.send().await?.error_for_status()?.json().await? {
        Account::OpenId { sub } => sub,
        Account::GitHub { id } => id.to_string(),
    })
}

fn variable(name: &str) -> anyhow::Result<String> {
    std::env::var(name).with_context(|| format!("set the variable {name}"))
}
