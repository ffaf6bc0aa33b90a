//! actix-web with actix-session and its Redis store.

use actix_session::storage::RedisSessionStore;
use actix_session::{Session, SessionMiddleware};
use actix_web::cookie::Key;
use actix_web::web::{Query, get};
use actix_web::{App, HttpServer, Result};

use crate::{ACCOUNT, Account, Gate, describe};

pub(crate) async fn serve(http: &str, redis: &str) -> anyhow::Result<()> {
    let store = RedisSessionStore::new(redis).await?;
    let app = move || {
        // All instances need the same key.
        let sessions = SessionMiddleware::builder(store.clone(), Key::from(&[7; 64]));
        App::new()
            .route("/browse", get().to(browse))
            .route("/login", get().to(login))
            .route("/me", get().to(me))
            .route("/visit", get().to(visit))
            .route("/slow", get().to(slow))
            .route("/logout", get().to(logout))
            .wrap(sessions.cookie_secure(false).build())
    };
    Ok(HttpServer::new(app).workers(1).bind(http)?.run().await?)
}

async fn browse(session: Session) -> Result<&'static str> {
    session.insert("cart", "book")?;
    Ok("ok")
}

async fn login(session: Session, Query(account): Query<Account>) -> Result<String> {
    session.renew();
    session.insert(ACCOUNT, account)?;
    me(session).await
}

async fn me(session: Session) -> Result<String> {
    Ok(describe(session.get(ACCOUNT)?))
}

async fn visit(session: Session) -> Result<String> {
    if let Some(mut account) = session.get::<Account>(ACCOUNT)? {
        account.visits += 1;
        session.insert(ACCOUNT, account)?;
    }
    me(session).await
}

async fn slow(session: Session, Query(gate): Query<Gate>) -> Result<String> {
    gate.pass().await?;
    visit(session).await
}

async fn logout(session: Session) -> &'static str {
    session.purge();
    "ok"
}
