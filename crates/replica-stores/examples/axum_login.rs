//! Users with passwords, with axum-login and tower-sessions. Log in as `ada` with `lovelace`.
//!
//! `cargo run -p replica-stores --example axum_login` runs alone; with `node.toml 127.0.0.1:8080`
//! as arguments, it is a node of a cluster.

mod users;

use axum::http::StatusCode;
use axum::response::{Html, Redirect};
use axum::{Form, Router, routing::get, routing::post};
use axum_login::tower_sessions::{Session, SessionManagerLayer};
use axum_login::{AuthManagerLayerBuilder, AuthUser, AuthnBackend, login_required};
use replica::{Config, Replica};
use replica_stores::ReplicaStore;
use users::{LOGIN_FORM, Login, PASSWORD_HASH};

#[derive(Clone, Debug)]
pub(crate) struct User(pub(crate) String);

impl AuthUser for User {
    type Id = String;

    fn id(&self) -> String {
        self.0.clone()
    }

    fn session_auth_hash(&self) -> &[u8] {
        PASSWORD_HASH.as_bytes() // must be the same on all nodes
    }
}

#[derive(Clone)]
pub(crate) struct Users;

impl AuthnBackend for Users {
    type User = User;
    type Credentials = Login;
    type Error = tokio::task::JoinError;

    async fn authenticate(&self, login: Login) -> Result<Option<User>, Self::Error> {
        tokio::task::spawn_blocking(|| login.verify().map(User)).await
    }

    async fn get_user(&self, name: &String) -> Result<Option<User>, Self::Error> {
        Ok((name == "ada").then(|| User(name.clone())))
    }
}

type AuthSession = axum_login::AuthSession<Users>;

async fn home(auth: AuthSession, session: Session) -> Result<Html<String>, StatusCode> {
    let User(name) = auth.user().await.ok_or(StatusCode::UNAUTHORIZED)?;
    let visits = session.get("visits").await.map_err(unavailable)?.unwrap_or(0) + 1;
    session.insert("visits", visits).await.map_err(unavailable)?;
    Ok(Html(format!(
        "<form method=post action=/logout>Hello, {name}. Visit {visits}. <button>Log \
         out</button></form>"
    )))
}

async fn login(auth: AuthSession, Form(login): Form<Login>) -> Result<Redirect, StatusCode> {
    let user = auth.authenticate(login).await.map_err(unavailable)?;
    let Some(user) = user else { return Ok(Redirect::to("/login")) };
    auth.login(&user).await.map_err(unavailable)?;
    Ok(Redirect::to("/"))
}

async fn logout(auth: AuthSession) -> Result<Redirect, StatusCode> {
    auth.logout().await.map_err(unavailable)?;
    Ok(Redirect::to("/login"))
}

fn unavailable<E>(_: E) -> StatusCode {
    StatusCode::SERVICE_UNAVAILABLE
}

pub(crate) fn app(replica: &Replica) -> Router {
    let store = ReplicaStore::new(replica);
    // If you add `with_signed` or `with_private`, all nodes need the same key.
    let sessions = SessionManagerLayer::new(store.clone());
    Router::new()
        .route("/", get(home))
        .route_layer(login_required!(Users, login_url = "/login"))
        .route("/login", get(Html(LOGIN_FORM)).post(login))
        .route("/logout", post(logout))
        .layer(store.layer(AuthManagerLayerBuilder::new(Users, sessions).build()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_env_filter("info").init();
    let mut args = std::env::args().skip(1);
    let replica = match args.next() {
        Some(file) => Replica::start(Config::load(file)?).await?,
        None => Replica::local().await?,
    };
    let address = args.next().unwrap_or_else(|| "127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("http://{}", listener.local_addr()?);
    Ok(replica.serve(listener, app(&replica)).await?) // until Ctrl-C, then a clean stop
}
