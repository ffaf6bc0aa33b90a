//! Registration, login, logout and password changes, for the site of `docs/use/accounts.md`.

use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use axum::extract::{Form, State};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Router, http::StatusCode};
use replica::{LoginSession, Session};
use sqlx::SqlitePool;
use tokio::task::spawn_blocking;

use crate::{error::Result, user::User};

const LOGIN_FORM: &str = "<form method=post action=/login>
    <input name=name placeholder=Name> <input name=password type=password placeholder=Password minlength=8>
    <label><input name=stay type=checkbox value=true> Stay signed in</label>
    <button>Log in</button> <button formaction=/register>Register</button></form>
    <form method=post action=/oauth><button>Log in with the provider</button></form>";
const CHANGE_FORM: &str = "<form method=post><input name=old type=password placeholder=Old>
    <input name=new type=password placeholder=New minlength=8> <button>Change</button></form>";

#[derive(serde::Deserialize)]
struct Login {
    name: String,
    password: String,
    #[serde(default)]
    stay: bool,
}

#[derive(serde::Deserialize)]
struct Change {
    old: String,
    new: String,
}

pub fn routes(db: SqlitePool) -> Router {
    Router::new()
        .route("/register", post(register))
        .route("/login", get(Html(LOGIN_FORM)).post(log_in))
        .route("/password", get(Html(CHANGE_FORM)).post(change))
        .route("/logout", post(log_out))
        .with_state(db)
}

async fn register(
    State(db): State<SqlitePool>,
    LoginSession(session): LoginSession,
    Form(Login { name, password, stay }): Form<Login>,
) -> Result<Response> {
    if name.is_empty() || password.chars().count() < 8 {
        return refuse(
            StatusCode::BAD_REQUEST,
            "The name is empty or the password too short.",
            LOGIN_FORM,
        );
    }
    let query = sqlx::query_as::<_, User>(
        "INSERT INTO users (name, password_hash) VALUES ($1, $2) ON CONFLICT DO NOTHING RETURNING id, password_hash",
    );
    // With `fetch_optional`, SQLite would return the row before it has committed.
    match query.bind(name).bind(hash(password).await?).fetch_all(&db).await?.first() {
        Some(user) => user.sign_in(&session, stay),
        None => refuse(StatusCode::CONFLICT, "This name is taken.", LOGIN_FORM),
    }
}

async fn log_in(
    State(db): State<SqlitePool>,
    LoginSession(session): LoginSession,
    Form(Login { name, password, stay }): Form<Login>,
) -> Result<Response> {
    let query = sqlx::query_as::<_, User>("SELECT id, password_hash FROM users WHERE name = $1");
    match query.bind(name).fetch_optional(&db).await? {
        Some(user) if verify(&user, password.clone()).await? => {
            return user.sign_in(&session, stay);
        }
        Some(_) => {}
        None => drop(hash(password).await?), // as slow as for a known name
    }
    refuse(StatusCode::UNAUTHORIZED, "The name or the password is wrong.", LOGIN_FORM)
}

async fn change(
    State(db): State<SqlitePool>,
    session: Session,
    user: User,
    Form(Change { old, new }): Form<Change>,
) -> Result<Response> {
    if new.chars().count() < 8 || !verify(&user, old).await? {
        return refuse(
            StatusCode::BAD_REQUEST,
            "The old password is wrong or the new one too short.",
            CHANGE_FORM,
        );
    }
    let hash = hash(new).await?;
    session.change_stamp(&hash);
    session.save().await?; // before the row, or another tab could sign this device out
    let update =
        sqlx::query("UPDATE users SET password_hash = $1 WHERE id = $2 AND password_hash = $3");
    if update.bind(hash).bind(user.id).bind(user.password_hash).execute(&db).await?.rows_affected()
        == 0
    {
        return refuse(
            StatusCode::CONFLICT,
            "Another request has changed the password first.",
            LOGIN_FORM,
        );
    }
    Ok(Redirect::to("/account").into_response())
}

async fn log_out(LoginSession(session): LoginSession) -> Redirect {
    session.sign_out();
    Redirect::to("/")
}

async fn hash(password: String) -> Result<String> {
    Ok(spawn_blocking(move || Argon2::default().hash_password(password.as_bytes()))
        .await??
        .to_string())
}

async fn verify(user: &User, password: String) -> Result<bool> {
    let hash = user.password_hash.clone();
    Ok(spawn_blocking(move || {
        Argon2::default().verify_password(password.as_bytes(), hash.as_str())
    })
    .await?
    .is_ok())
}

fn refuse(status: StatusCode, reason: &'static str, form: &str) -> Result<Response> {
    Ok((status, Html(format!("<p>{reason}</p>{form}"))).into_response())
}
