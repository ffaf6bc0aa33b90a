//! Handlers that a reader adds to the site of `docs/use/accounts.md`, with its error type.

use anyhow::Context as _;
use argon2::{Argon2, PasswordHasher, PasswordVerifier};
use axum::Router;
use axum::extract::{Path, State};
use axum::response::Response;
use axum::response::sse::{Event, Sse};
use axum::routing::{get, post};
use futures_util::{Stream, stream};
use replica::{AuthUser, LoginSession, Register, Session};
use sqlx::SqlitePool;

use crate::error::Result;
use crate::user::User;

/// The attribute that the guide's `admin` checks.
const ROLE: Register<String> = Register::new("role");

/// The id and the stamp of a user who has given the password, and owes the second factor.
const FIRST_STEP: Register<(i64, String)> = Register::new("first-step");

/// The user as whom an admin acts.
const ACTING_AS: Register<i64> = Register::new("acting-as");

pub fn routes(db: SqlitePool) -> Router {
    Router::new()
        .route("/form", get(form).post(submit))
        .route("/greeting", get(greeting))
        .route("/promote", post(promote))
        .route("/events", get(events))
        .route("/reset/{id}", post(reset_by_link))
        .route("/login-without-stamp", post(log_in_without_stamp))
        .route("/first-step/{id}", post(first_step))
        .route("/second-step", post(second_step))
        .route("/act-as/{id}", post(act_as))
        .route("/acting", get(acting).post(stop_acting))
        .fallback(form)
        .with_state(db)
}

async fn form(session: Session) -> Result<String> {
    session.require_user()?;
    Ok(session.csrf_token())
}

async fn submit(session: Session, token: String) -> Result<()> {
    session.check_csrf(&token).context("cannot accept the form")?;
    Ok(())
}

async fn greeting(user: Option<AuthUser>) -> &'static str {
    if user.is_some() { "user" } else { "guest" }
}

async fn promote(session: Session) -> Result<()> {
    Ok(session.set(ROLE, "admin")?)
}

async fn events(_: User) -> Sse<impl Stream<Item = std::io::Result<Event>>> {
    Sse::new(stream::pending())
}

/// A real link has a secret token instead of the id.
async fn reset_by_link(
    State(db): State<SqlitePool>,
    LoginSession(session): LoginSession,
    Path(id): Path<i64>,
    password: String,
) -> Result<Response> {
    let password_hash = Argon2::default().hash_password(password.as_bytes())?.to_string();
    let update = sqlx::query("UPDATE users SET password_hash = $1 WHERE id = $2");
    update.bind(&password_hash).bind(id).execute(&db).await?;
    let response = User { id, password_hash }.sign_in(&session, true)?;
    session.sign_out_others();
    Ok(response)
}

async fn log_in_without_stamp(LoginSession(session): LoginSession) -> Result<()> {
    Ok(session.sign_in("1")?)
}

async fn first_step(
    State(db): State<SqlitePool>,
    session: Session,
    Path(id): Path<i64>,
    password: String,
) -> Result<()> {
    let query = sqlx::query_scalar("SELECT password_hash FROM users WHERE id = $1");
    let hash: String = query.bind(id).fetch_one(&db).await?;
    Argon2::default().verify_password(password.as_bytes(), hash.as_str())?;
    Ok(session.set(FIRST_STEP, (id, hash))?)
}

/// A real site checks a code here.
async fn second_step(session: Session) -> Result<Response> {
    let (id, password_hash) = session.take(FIRST_STEP)?.context("the first step is missing")?;
    User { id, password_hash }.sign_in(&session, true)
}

/// A real site checks the role here.
async fn act_as(_: User, session: Session, Path(id): Path<i64>) -> Result<()> {
    Ok(session.set(ACTING_AS, id)?)
}

async fn acting(admin: User, session: Session) -> Result<String> {
    Ok(session.get(ACTING_AS)?.unwrap_or(admin.id).to_string())
}

async fn stop_acting(_: User, session: Session) -> Result<()> {
    session.take(ACTING_AS)?;
    Ok(())
}
