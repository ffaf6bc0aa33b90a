//! A standalone node that needs no files.

use std::net::SocketAddr;

use crate::config::Config;
use crate::error::StartError;
use crate::replica::Replica;
use crate::secrets::Secrets;

impl Replica {
    /// Starts a node that runs alone and needs no configuration: for a first try, for development
    /// and for tests.
    ///
    /// See the example of [`Replica`].
    ///
    /// The node keeps its sessions in memory. All settings have their defaults, except that cookies
    /// also work over plain HTTP. It reads no `REPLICA__…` variable, and warns if one is set.
    ///
    /// For a cluster, use [`start`](Self::start); nothing else changes in the program.
    ///
    /// # Errors
    /// The system provides no random numbers or no local UDP port.
    ///
    /// # Panics
    /// Outside of a tokio runtime with time and I/O enabled.
    pub async fn local() -> Result<Self, StartError> {
        Self::local_with("").await
    }

    /// Like [`local`](Self::local), with some [settings](crate::config) in TOML.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let replica = replica::Replica::local_with("session.idle_timeout = '10m'").await?;
    /// assert_eq!(replica.config().session().idle_timeout.as_secs(), 600);
    /// # Ok(()) }
    /// ```
    ///
    /// `cluster`, `tls` and `session.token_keys` do not apply here.
    ///
    /// With `persistence.dir = "sessions"`, sessions survive a restart of the program. The node
    /// keeps its key in that folder, beside the log.
    ///
    /// # Errors
    /// A setting is invalid; otherwise the same as [`local`](Self::local).
    ///
    /// # Panics
    /// Outside of a tokio runtime with time and I/O enabled.
    pub async fn local_with(settings: &str) -> Result<Self, StartError> {
        let member = ("local".to_owned(), SocketAddr::from(([127, 0, 0, 1], 7001)));
        let mut config = Config::local(&[member].into(), settings)?;
        config.note_unread_settings();
        Self::start_alone(config).await
    }

    /// Starts the only member of `config`, with keys that no other process has.
    ///
    /// # Errors
    /// Same as [`local`](Self::local).
    #[doc(hidden)]
    pub async fn start_alone(config: Config) -> Result<Self, StartError> {
        let secrets = Secrets::generate(&config)?.remove(0);
        Self::start_with(config, secrets).await
    }
}
