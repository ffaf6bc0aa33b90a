//! Finds out which node is at an address: a handshake that accepts any node of the cluster, and
//! nothing after it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{ClientConfig, ConnectError, Connection, ConnectionError};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use thiserror::Error;
use tokio::time::timeout;

use crate::counters::Refusal;
use crate::endpoint::Shared;
use crate::error::{AttemptError, peer_reason_text};
use crate::event::Close;
use crate::name::{ClusterName, NodeName};
use crate::tls::credentials::provider;
use crate::tls::identity::Holder;
use crate::tls::{self, subject};

/// Why the node at an address could not be identified. Each message names the address, the problem
/// and the remedy.
#[derive(Debug, Error)]
pub enum IdentifyError {
    /// No QUIC endpoint answers.
    #[error("no answer on UDP {address}; start the node there, or correct the address")]
    NoAnswer {
        /// The address.
        address: SocketAddr,
    },
    /// The process there is not a node of this cluster.
    #[error(
        "refused the process on UDP {address}: {refusal}; correct the address, or give both \
         nodes the same secret or authority"
    )]
    Refused {
        /// The address.
        address: SocketAddr,
        /// The reason.
        refusal: Refusal,
    },
    /// The node there refuses connections of this node.
    #[error(
        "UDP {address} refuses this node: {reason_text}; try again later, or correct the address"
    )]
    RefusedByPeer {
        /// The address.
        address: SocketAddr,
        /// Its reason.
        reason_text: String,
    },
    /// Another process with the name of this node runs there.
    #[error("the process on UDP {address} has the name of this node; give each node its own")]
    SameName {
        /// The address.
        address: SocketAddr,
    },
    /// This node's socket cannot connect to the address.
    #[error("cannot dial UDP {address}: {source}; correct the address or `node.listen`")]
    Dial {
        /// The address.
        address: SocketAddr,
        /// The reason.
        source: DialError,
    },
}

/// Why an address cannot be dialled: the endpoint has stopped, or its socket does not support the
/// address family.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct DialError(ConnectError);

/// Returns the name of the node at an address.
pub(crate) async fn identify_node(
    shared: &Shared,
    remote: SocketAddr,
) -> Result<NodeName, IdentifyError> {
    let mut config = shared.settings.read().identify.clone();
    let handshake = shared.own_handshakes.watch(&mut config);
    let limit = shared.limits.connect_timeout;
    let dial = async {
        let (connection, name) = dial(&shared.endpoint, config, remote, &shared.cluster).await?;
        shared.revocations.check(&connection)?;
        Ok((connection, name))
    };
    let (connection, name) = with_timeout(limit, remote, dial).await.map_err(|error| {
        let error = IdentifyError::of(remote, error);
        if let IdentifyError::Refused { refusal, .. } = &error {
            shared.refuse(*refusal, remote);
        }
        error
    })?;
    connection.close(Close::Abandoned.code(), b"identification complete");
    if name == shared.name && !handshake.has_arrived_here() {
        return Err(IdentifyError::SameName { address: remote });
    }
    Ok(name)
}

/// Connects to any node of this cluster at an address.
pub(crate) async fn dial(
    endpoint: &quinn::Endpoint,
    config: ClientConfig,
    remote: SocketAddr,
    cluster: &ClusterName,
) -> Result<(Connection, NodeName), AttemptError> {
    let server_name = subject::authority_dns_name(cluster);
    let connection = endpoint.connect_with(config, remote, &server_name)?.await?;
    let name = tls::authenticate(&connection, Holder::Node, cluster)?;
    Ok((connection, name))
}

/// Runs an attempt with a time limit.
pub(crate) async fn with_timeout<T>(
    limit: Duration,
    remote: SocketAddr,
    attempt: impl Future<Output = Result<T, AttemptError>>,
) -> Result<T, AttemptError> {
    match timeout(limit, attempt).await {
        Ok(Err(AttemptError::Connection(ConnectionError::TimedOut))) | Err(_) => {
            Err(AttemptError::NoAnswer(remote))
        }
        Ok(outcome) => outcome,
    }
}

impl IdentifyError {
    fn of(address: SocketAddr, error: AttemptError) -> Self {
        if let Some(refusal) = error.refusal_of_any_node() {
            Self::Refused { address, refusal }
        } else if let AttemptError::Connection(error) = &error
            && let Some(reason_text) = peer_reason_text(error)
        {
            Self::RefusedByPeer { address, reason_text }
        } else if let AttemptError::Dial(source) = error {
            Self::Dial { address, source: DialError(source) }
        } else {
            Self::NoAnswer { address }
        }
    }
}

/// Accepts any valid server certificate issued by an authority of this cluster. The caller must
/// check the name afterwards, as [`dial`] does.
#[derive(Debug)]
pub(crate) struct AnyNode(pub(crate) Arc<RootCertStore>);

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.0,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = provider().signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signature, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
