//! The client for operators: a connection to one node, with requests and answers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use quinn::{ClientConfig, Connection, ConnectionError, Side};
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::counters::Refusal;
use crate::endpoint::identify::{dial, with_timeout};
use crate::error::{AttemptError, TlsError, peer_reason_text, refusal_of_alert};
use crate::event::{Close, DownReason};
use crate::limits::{
    CLOSE_WAIT_MAX, Limits, OPERATOR_ADDRESSES_MAX, OPERATOR_ANSWER_BYTES_MAX,
    OPERATOR_REQUEST_BYTES_MAX,
};
use crate::link::joined;
use crate::name::{ClusterName, NodeName};
use crate::operators::WELCOME;
use crate::operators::exchange::{self, ExchangeError, RequestRejection};
use crate::tls;
use crate::tls::identity::OperatorIdentity;

/// Why an operator gets no answer. Each message is one line that names the node or address, the
/// problem and the remedy.
#[derive(Debug, Error)]
pub enum OperatorError {
    /// The address cannot be resolved.
    #[error("cannot resolve {address:?}: {source}; use host:port, for example 127.0.0.1:7001")]
    Resolve {
        /// The given address.
        address: String,
        /// The system error.
        source: io::Error,
    },
    /// No UDP socket could be opened.
    #[error("cannot open a UDP socket for {address}: {source}; use another address")]
    Socket {
        /// The address.
        address: SocketAddr,
        /// The system error.
        source: io::Error,
    },
    /// TLS rejects the operator's own certificate.
    #[error("TLS rejects this certificate: {0}; reissue it with `cert operator`")]
    Tls(#[from] TlsError),
    /// No node answers there, or UDP is blocked.
    #[error("no answer from {address} on UDP: start the node there, or correct the address")]
    NoAnswer {
        /// The address.
        address: SocketAddr,
    },
    /// The process there is not a node of this cluster.
    #[error(
        "{address} is not a node of this cluster: {refusal}; correct the address, or \
         use the certificates of its cluster"
    )]
    NotANode {
        /// The address.
        address: SocketAddr,
        /// The reason.
        refusal: Refusal,
    },
    /// The node refuses the operator's certificate.
    #[error(
        "{address} refuses this certificate: {reason_text}; issue one with `cert operator` and \
         that cluster's authority"
    )]
    Refused {
        /// The address.
        address: SocketAddr,
        /// The reason given by the node.
        reason_text: String,
    },
    /// The node accepts no more connections.
    #[error("{address} is not accepting connections: {reason_text}; try again later")]
    Busy {
        /// The address.
        address: SocketAddr,
        /// The reason given by the node.
        reason_text: String,
    },
    /// The request is too long.
    #[error(
        "the request is too long ({bytes} bytes, limit {OPERATOR_REQUEST_BYTES_MAX}); send a \
         smaller one"
    )]
    TooLong {
        /// Its length in bytes.
        bytes: usize,
    },
    /// The node does not answer this request.
    #[error("the request to {node} failed: {why}")]
    Unanswered {
        /// The node.
        node: NodeName,
        /// The reason and the remedy.
        why: RequestRejection,
    },
    /// The connection has ended. The request may have been executed.
    #[error(
        "the connection to {node} has ended: {reason_text}; check whether the request took effect, \
         then reconnect"
    )]
    Lost {
        /// The node.
        node: NodeName,
        /// Why the connection ended, as far as known.
        reason_text: String,
    },
    /// The answer is malformed.
    #[error("cannot parse the answer from {node}; use the same release as the node")]
    Malformed {
        /// The node.
        node: NodeName,
    },
}

/// A connection of an operator to a node.
#[derive(Debug)]
pub struct Operator {
    endpoint: quinn::Endpoint,
    connection: Connection,
    node: NodeName,
    /// Timeout for an answer.
    answer_timeout: Duration,
}

impl Operator {
    /// Connects to the node at `host:port`, which can be any node of the operator's cluster. If the
    /// host name has several addresses, it tries them in parallel and uses the first one that
    /// answers. Only the time limits in `limits` apply. After the lookup of the name, connecting may
    /// take [`Limits::connect_timeout`].
    ///
    /// # Errors
    /// Each [`OperatorError`] names the problem and the remedy.
    ///
    /// # Panics
    /// Outside of a tokio runtime with time and I/O enabled.
    pub async fn connect(
        identity: &OperatorIdentity,
        address: &str,
        limits: &Limits,
    ) -> Result<Self, OperatorError> {
        let config = tls::operator(identity, limits).map_err(TlsError::from)?;
        let mut attempts = JoinSet::new();
        for remote in resolve(address).await? {
            let (config, cluster) = (config.clone(), identity.cluster().clone());
            let limits = limits.clone();
            attempts.spawn(async move { Self::dial(config, remote, &cluster, &limits).await });
        }
        let mut failed = None;
        while let Some(end) = attempts.join_next().await {
            match joined(end) {
                Some(Ok(operator)) => return Ok(operator),
                // A refusal is more informative than a timeout.
                Some(Err(error)) if is_more_specific(&error, failed.as_ref()) => {
                    failed = Some(error);
                }
                Some(Err(_)) | None => {}
            }
        }
        Err(failed.unwrap_or_else(|| no_address(address)))
    }

    async fn dial(
        config: ClientConfig,
        address: SocketAddr,
        cluster: &ClusterName,
        limits: &Limits,
    ) -> Result<Self, OperatorError> {
        let from: IpAddr = if address.is_ipv6() {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        };
        let endpoint = quinn::Endpoint::client((from, 0).into())
            .map_err(|source| OperatorError::Socket { address, source })?;
        let attempt = async {
            let (connection, node) = dial(&endpoint, config, address, cluster).await?;
            let mut welcome = connection.accept_uni().await?;
            let mut received = [0; WELCOME.len()];
            welcome.read_exact(&mut received).await?;
            if received == WELCOME {
                Ok((connection, node))
            } else {
                Err(Refusal::StreamHeader.into())
            }
        };
        let attempt = with_timeout(limits.connect_timeout, address, attempt).await;
        let (connection, node) = attempt.map_err(|error| OperatorError::of(address, error))?;
        // The node reports a missed deadline before this timeout.
        let answer_timeout = limits.operator_deadline + limits.operator_deadline / 4;
        Ok(Self { endpoint, connection, node, answer_timeout })
    }

    /// Name of the connected node, from its certificate.
    pub fn node(&self) -> &NodeName {
        &self.node
    }

    /// Sends a request and waits for the answer, a little longer than
    /// [`Limits::operator_deadline`]. Several requests may run concurrently; the node processes a
    /// few at a time. Requests are never repeated. If this future is dropped, the node may still
    /// execute the request.
    ///
    /// # Errors
    /// Each [`OperatorError`] names the problem and the remedy.
    pub async fn request(&self, bytes: Bytes) -> Result<Bytes, OperatorError> {
        if bytes.len() > OPERATOR_REQUEST_BYTES_MAX {
            return Err(OperatorError::TooLong { bytes: bytes.len() });
        }
        timeout(self.answer_timeout, self.exchange(bytes)).await.unwrap_or_else(|_| {
            Err(OperatorError::Unanswered { node: self.node.clone(), why: RequestRejection::Late })
        })
    }

    async fn exchange(&self, bytes: Bytes) -> Result<Bytes, OperatorError> {
        let (mut send, mut receive) =
            self.connection.open_bi().await.map_err(|error| self.lost(&error))?;
        match exchange::send(&mut send, bytes).await {
            // The response stream contains the reason.
            Ok(()) | Err(ExchangeError::Stopped(_)) => {}
            Err(broken) => return Err(self.broken(broken)),
        }
        exchange::receive(&mut receive, OPERATOR_ANSWER_BYTES_MAX)
            .await
            .map_err(|broken| self.broken(broken))
    }

    /// Closes the connection cleanly, so that the node notices at once.
    pub async fn close(self) {
        self.connection.close(Close::Abandoned.code(), b"done");
        let _ = timeout(CLOSE_WAIT_MAX, self.endpoint.wait_idle()).await;
    }

    fn broken(&self, broken: ExchangeError) -> OperatorError {
        let node = self.node.clone();
        match broken {
            ExchangeError::Stopped(Some(why)) => OperatorError::Unanswered { node, why },
            ExchangeError::Lost(error) => self.lost(&error),
            ExchangeError::Stopped(None) | ExchangeError::TooLong | ExchangeError::Malformed => {
                OperatorError::Malformed { node }
            }
        }
    }

    fn lost(&self, error: &ConnectionError) -> OperatorError {
        OperatorError::Lost {
            node: self.node.clone(),
            reason_text: DownReason::of(error).to_string(),
        }
    }
}

impl OperatorError {
    fn of(address: SocketAddr, error: AttemptError) -> Self {
        if let Some(refusal) = error.refusal_of_any_node() {
            return Self::NotANode { address, refusal };
        }
        let is_refused = error.closed_by_peer() == Some(Close::Refused);
        let AttemptError::Connection(error) = error else { return Self::NoAnswer { address } };
        if let ConnectionError::ConnectionClosed(close) = &error
            && let Some(refusal) = refusal_of_alert(u64::from(close.error_code), Side::Server)
        {
            return Self::Refused { address, reason_text: refusal.operator_message().to_owned() };
        }
        match peer_reason_text(&error) {
            Some(reason_text) if is_refused => Self::Refused { address, reason_text },
            Some(reason_text) => Self::Busy { address, reason_text },
            None => Self::NoAnswer { address },
        }
    }
}

fn is_more_specific(error: &OperatorError, than: Option<&OperatorError>) -> bool {
    let is_silence = |error: &OperatorError| {
        matches!(error, OperatorError::NoAnswer { .. } | OperatorError::Socket { .. })
    };
    than.is_none_or(|than| is_silence(than) && !is_silence(error))
}

async fn resolve(address: &str) -> Result<Vec<SocketAddr>, OperatorError> {
    let failed = |source| OperatorError::Resolve { address: address.to_owned(), source };
    let found = tokio::net::lookup_host(address).await.map_err(failed)?;
    Ok(addresses_to_try(found))
}

/// The addresses to try: without duplicates, and at most [`OPERATOR_ADDRESSES_MAX`].
fn addresses_to_try(found: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for address in found {
        if addresses.len() < OPERATOR_ADDRESSES_MAX && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

fn no_address(address: &str) -> OperatorError {
    let source = io::Error::from(io::ErrorKind::NotFound);
    OperatorError::Resolve { address: address.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_limited_and_deduplicated() {
        let addresses = (1..=100).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let tried = addresses_to_try(addresses.clone().flat_map(|address| [address; 2]));
        assert_eq!(tried, addresses.take(OPERATOR_ADDRESSES_MAX).collect::<Vec<_>>());
    }
}
