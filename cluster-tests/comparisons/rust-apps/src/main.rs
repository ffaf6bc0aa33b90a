//! Two applications with the Redis stores of Rust's session libraries. The argument chooses one.

mod actix_app;
mod tower_app;

use std::env::{args, var};

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

/// The key of [`Account`] in a session.
const ACCOUNT: &str = "account";

/// Also the query of `/login`.
#[derive(Serialize, Deserialize)]
struct Account {
    user: String,
    #[serde(default)]
    visits: u64,
}

fn describe(account: Option<Account>) -> String {
    account.map_or_else(|| "nobody".to_owned(), |it| format!("{} {}", it.user, it.visits))
}

fn main() -> Result<()> {
    let http = format!("{}:{}", var("HTTP_HOST")?, var("HTTP_PORT")?);
    let redis = format!("redis://{}:{}", var("REDIS_HOST")?, var("REDIS_PORT")?);
    let system = actix_web::rt::System::new();
    match args().nth(1).as_deref() {
        Some("actix-session") => system.block_on(actix_app::serve(&http, &redis)),
        Some("tower-sessions") => system.block_on(tower_app::serve(&http, &redis)),
        _ => bail!("usage: rust-apps actix-session | tower-sessions"),
    }
}
