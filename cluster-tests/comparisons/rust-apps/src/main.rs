//! Two applications with the Redis stores of Rust's session libraries. The argument chooses one.

mod actix_app;
mod tower_app;

use std::env::{args, var};

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

/// The key of [`Account`] in a session.
const ACCOUNT: &str = "account";

/// Also the query of `/login`.
#[derive(Serialize, Deserialize)]
struct Account {
    user: String,
    #[serde(default)]
    visits: u64,
}

/// The query of `/slow`.
#[derive(Deserialize)]
struct Gate {
    gate: u16,
}

impl Gate {
    /// Waits until the test closes the connection to this port.
    async fn pass(&self) -> std::io::Result<()> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.gate)).await?;
        stream.read(&mut [0]).await.map(drop)
    }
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
