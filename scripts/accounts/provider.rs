//! An OAuth provider on loopback, at the addresses of the variables `OAUTH_…`. It checks the client
//! and PKCE. It accepts a code any number of times, so only the site can refuse a repeated callback.

use std::collections::HashMap;
use std::sync::Once;

use axum::extract::{Form, Query};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use oauth2::{PkceCodeChallenge, PkceCodeVerifier};
use reqwest::Url;

/// The client `site` with the secret `secret`.
const CLIENT: &str = "Basic c2l0ZTpzZWNyZXQ=";

type Fields = HashMap<String, String>;
type Answer = Json<HashMap<&'static str, String>>;

/// Starts the provider for all tests of this process.
pub fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        let url = Url::parse(&std::env::var("OAUTH_AUTH_URL").unwrap()).unwrap();
        let listener = std::net::TcpListener::bind(url.authority()).unwrap();
        listener.set_nonblocking(true).unwrap();
        std::thread::spawn(|| serve(listener));
    });
}

#[tokio::main(flavor = "current_thread")]
async fn serve(listener: std::net::TcpListener) {
    let routes = Router::new()
        .route("/authorize", get(authorize))
        .route("/token", post(token))
        .route("/userinfo", get(userinfo));
    axum::serve(tokio::net::TcpListener::from_std(listener).unwrap(), routes).await.unwrap();
}

/// The test adds `person` to the query, instead of a login at the provider.
async fn authorize(Query(query): Query<Fields>) -> Redirect {
    let code = format!("{}.{}", query["person"], query["code_challenge"]);
    Redirect::to(&format!("{}?code={code}&state={}", query["redirect_uri"], query["state"]))
}

async fn token(headers: HeaderMap, Form(form): Form<Fields>) -> (StatusCode, Answer) {
    if form["code"] == "wrong-secret" {
        // GitHub answers a wrong client secret like this.
        return (StatusCode::OK, Json([("error", "incorrect_client_credentials".into())].into()));
    }
    let (person, challenge) = form["code"].split_once('.').unwrap_or_default();
    let verifier = PkceCodeVerifier::new(form["code_verifier"].clone());
    if headers["authorization"] != CLIENT
        || PkceCodeChallenge::from_code_verifier_sha256(&verifier).as_str() != challenge
    {
        return (StatusCode::BAD_REQUEST, Json([("error", "invalid_grant".into())].into()));
    }
    let token = [("access_token", person.into()), ("token_type", "bearer".into())];
    (StatusCode::OK, Json(token.into()))
}

/// Like GitHub, it demands a `User-Agent`, and gives a person who is a number an `id` and no `sub`.
async fn userinfo(headers: HeaderMap) -> Response {
    if !headers.contains_key("user-agent") {
        return StatusCode::FORBIDDEN.into_response();
    }
    let person = headers["authorization"].to_str().unwrap().strip_prefix("Bearer ").unwrap();
    match person.parse::<u64>() {
        Ok(id) => Json(HashMap::from([("id", id)])).into_response(),
        Err(_) => Json(HashMap::from([("sub", person), ("id", "another")])).into_response(),
    }
}
