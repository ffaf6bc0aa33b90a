//! The settings of this program in the `[app]` section.

use std::net::{Ipv4Addr, SocketAddr};

use serde::Deserialize;
use serde::de::{Deserializer, Error as _, Unexpected};

use super::source::Source;

/// Default port of `app.http`.
pub(crate) const HTTP_PORT: u16 = 8080;

/// The keys of `replica-node` in `[app]`.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct App {
    /// HTTP address; port 0 means any free port.
    #[serde(deserialize_with = "address")]
    pub(super) http: SocketAddr,
    /// Serve the plain endpoints, which have no password, beyond loopback as well.
    pub(super) contract: bool,
}

impl Default for App {
    fn default() -> Self {
        Self { http: (Ipv4Addr::LOCALHOST, HTTP_PORT).into(), contract: false }
    }
}

impl App {
    /// The message for an address on which this machine cannot listen.
    pub(super) fn cannot_listen(&self, source: Source<'_>, error: &std::io::Error) -> String {
        format!(
            "{source}: app.http = \"{}\": {error}; choose another address or port, or stop the \
             program that uses it",
            self.http
        )
    }

    /// True if all routes are served, not only `/health`.
    pub(super) fn is_open(&self) -> bool {
        self.contract || self.http.ip().is_loopback()
    }
}

fn address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    let expected = "an IP address and a port, such as \"127.0.0.1:8080\" or \"[::1]:8080\"";
    let text = String::deserialize(deserializer).ok();
    let address = text.as_deref().and_then(replica::config::local_address);
    address.ok_or_else(|| D::Error::invalid_value(Unexpected::Other("another value"), &expected))
}
