//! The settings of this program in the `[app]` section.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};

use replica::Config;
use replica::config::{ConfigError, Program, app_for_operator};
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, Unexpected};
use tokio::net::TcpListener;

use super::source::Source;

/// Default port of `app.http`.
pub(crate) const HTTP_PORT: u16 = 8080;

/// The same for a node with a Redis port. Its application often has 8080.
const SIDECAR_HTTP_PORT: u16 = 7001;

/// The keys of `replica-node` in `[app]`, as written.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Keys {
    #[serde(deserialize_with = "address")]
    http: Option<SocketAddr>,
    contract: bool,
    example: Option<bool>,
}

/// The settings of the HTTP port.
pub(super) struct App {
    /// Port 0 means any free port.
    pub(super) http: SocketAddr,
    /// Serve the plain endpoints, which have no password, beyond loopback, beside a Redis port, and
    /// for the sessions of embedding applications.
    pub(super) contract: bool,
    /// Serve those endpoints at all. By default, only `contract` asks for them.
    pub(super) example: bool,
    /// Nobody has chosen the address, and no visitor needs it.
    pub(super) may_move: bool,
}

impl App {
    pub(super) fn read(config: &Config) -> Result<Self, ConfigError> {
        let Keys { http, contract, example } = config.app()?;
        let is_sidecar = config.resp().listen.is_some();
        Ok(Self {
            http: http.unwrap_or_else(|| default_http(is_sidecar)),
            contract,
            example: example.unwrap_or(contract),
            may_move: is_sidecar && http.is_none(),
        })
    }

    /// Where a running node serves `/health`. `None` if the node may have a file that is not known.
    pub(super) fn find_http(source: Source<'_>) -> Result<Option<SocketAddr>, ConfigError> {
        let (Keys { http, .. }, is_sidecar) = app_for_operator(source.file)?;
        let has_default = is_sidecar || source.file.is_some();
        Ok(http.or_else(|| has_default.then(|| default_http(is_sidecar))))
    }

    pub(super) async fn listen(&self) -> std::io::Result<TcpListener> {
        match TcpListener::bind(self.http).await {
            Err(error) if self.may_move && error.kind() == ErrorKind::AddrInUse => {
                let http = self.http;
                tracing::warn!("TCP {http} is in use, so /health gets a free port; set app.http");
                TcpListener::bind((http.ip(), 0)).await
            }
            bound => bound,
        }
    }

    /// The message for an address on which this machine cannot listen.
    pub(super) fn cannot_listen(&self, source: Source<'_>, error: &std::io::Error) -> String {
        format!(
            "{source}: app.http = \"{}\": {error}; choose another address or port, or stop the \
             program that uses it",
            self.http
        )
    }

    /// What the library must know about this program.
    pub(super) fn program(&self, config: &Config) -> Program {
        if !self.is_open(config) {
            Program::NodeWithoutVisitors
        } else if self.contract {
            Program::OtherNode
        } else {
            Program::PlainNode
        }
    }

    /// True if the node serves the example, not only probes and metrics.
    pub(super) fn is_open(&self, config: &Config) -> bool {
        let is_sidecar = config.resp().listen.is_some();
        self.example && (self.contract || (self.http.ip().is_loopback() && !is_sidecar))
    }
}

pub(super) fn default_http(is_sidecar: bool) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, if is_sidecar { SIDECAR_HTTP_PORT } else { HTTP_PORT }).into()
}

fn address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    let expected = "an IP address and a port, such as \"127.0.0.1:8080\" or \"[::1]:8080\"";
    let text = String::deserialize(deserializer).ok();
    let address = text.as_deref().and_then(replica::config::local_address);
    let invalid = || D::Error::invalid_value(Unexpected::Other("another value"), &expected);
    address.map(Some).ok_or_else(invalid)
}
