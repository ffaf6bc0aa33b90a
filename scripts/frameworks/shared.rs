//! What the sites have in common. Each site is a block of a page, followed by its file in this folder.

use replica::{Config, Replica, Session};
use tokio::net::TcpListener;

pub type Failure = Box<dyn std::error::Error + Send + Sync>;

pub async fn start() -> Result<(Replica, TcpListener), Failure> {
    tracing_subscriber::fmt().with_env_filter("replica=info").init();
    let replica = Replica::start(Config::from_env()?).await?;
    Ok((replica, TcpListener::bind(std::env::var("ADDRESS")?).await?))
}

/// Fails after `sign_in` for the user `locked`.
pub fn log_in(session: &Session, user: &str) -> replica::Result<()> {
    session.sign_in(user)?;
    if user == "locked" { Err(replica::Error::NotSignedIn) } else { Ok(()) }
}

pub fn greeting(session: &Session) -> String {
    match session.user() {
        Some(user) => format!("Hello, {}.", user.as_str()),
        None => "Hello, guest.".to_owned(),
    }
}

#[derive(serde::Deserialize)]
pub struct Login {
    pub user: String,
}
