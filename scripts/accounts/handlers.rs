//! Handlers that a reader adds to the site of `docs/use/accounts.md`, with its error type.

use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use replica::{Attributes, Session, SignIn};
use sqlx::SqlitePool;

use crate::error::Result;
use crate::user::User;

pub fn routes(db: SqlitePool) -> Router {
    Router::new()
        .route("/form", get(form).post(submit))
        .route("/hash", post(change_hash))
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

async fn change_hash(
    State(db): State<SqlitePool>,
    session: Session,
    mut user: User,
    hash: String,
) -> Result<()> {
    let update = sqlx::query("UPDATE users SET password_hash = $1 WHERE id = $2");
    update.bind(&hash).bind(user.id).execute(&db).await?;
    user.password_hash = hash;
    let options = SignIn::new().remember_rolling(Duration::from_secs(3600));
    Ok(session.sign_in_with(&user.session_name(), options.attributes(Attributes::Keep))?)
}
