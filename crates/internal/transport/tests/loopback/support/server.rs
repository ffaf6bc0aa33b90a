//! A server that breaks the rules on purpose.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Incoming, ServerConfig, VarInt};
use rustls::crypto::CryptoProvider;
use rustls::version::TLS13;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use transport::issue::CertAndKey;

use super::{LANES, operator, unused_address};

/// The application protocol that asks which node is at an address.
const IDENTIFY: &[u8] = b"replica-identify/1";

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// A server with any certificate that accepts every connection. Dropping it stops it.
#[derive(Debug)]
pub struct HostileServer(quinn::Endpoint);

/// The messages of a [`HostileServer`].
#[derive(Debug, Clone)]
struct ServerMessages {
    /// Sent first, on a stream of its own.
    welcome: Bytes,
    /// The response to every request.
    answer: Bytes,
}

impl HostileServer {
    /// Listens on loopback and sends nothing. Call it within a tokio runtime.
    ///
    /// # Errors
    /// The certificate or the key is invalid.
    pub fn start(credentials: &CertAndKey) -> Result<Self, AnyError> {
        Self::listen(credentials, None)
    }

    /// Like [`start`](Self::start), but sends any bytes as a welcome to operators and as answers.
    ///
    /// # Errors
    /// The certificate or the key is invalid.
    pub fn answering(
        credentials: &CertAndKey,
        welcome: Bytes,
        answer: Bytes,
    ) -> Result<Self, AnyError> {
        Self::listen(credentials, Some(ServerMessages { welcome, answer }))
    }

    fn listen(
        credentials: &CertAndKey,
        messages: Option<ServerMessages>,
    ) -> Result<Self, AnyError> {
        let chain = CertificateDer::pem_slice_iter(credentials.cert_pem.as_bytes());
        let chain = chain.collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(credentials.key_pem.as_bytes())?;
        transport::install_default_provider();
        let provider = CryptoProvider::get_default().ok_or("no cryptography provider")?;
        let mut tls = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        tls.alpn_protocols = vec![LANES.to_vec(), IDENTIFY.to_vec(), operator::PROTOCOL.to_vec()];
        let tls = QuicServerConfig::try_from(tls)?;
        let config = ServerConfig::with_crypto(Arc::new(tls));
        let endpoint = quinn::Endpoint::server(config, unused_address())?;
        let accepting = endpoint.clone();
        tokio::spawn(async move {
            while let Some(incoming) = accepting.accept().await {
                tokio::spawn(serve_connection(incoming, messages.clone()));
            }
        });
        Ok(Self(endpoint))
    }

    /// The local address.
    ///
    /// # Errors
    /// The system does not report it.
    pub fn local_addr(&self) -> Result<SocketAddr, AnyError> {
        Ok(self.0.local_addr()?)
    }
}

impl Drop for HostileServer {
    fn drop(&mut self) {
        self.0.close(VarInt::from_u32(0), b"");
    }
}

/// Sends the configured messages, and holds the connection until the other side closes it.
async fn serve_connection(
    incoming: Incoming,
    messages: Option<ServerMessages>,
) -> Result<(), AnyError> {
    let connection = incoming.await?;
    if let Some(ServerMessages { welcome, answer }) = messages {
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(8));
        let mut stream = connection.open_uni().await?;
        stream.write_all(&welcome).await?;
        loop {
            let (mut send, _) = connection.accept_bi().await?;
            send.write_all(&answer).await?;
        }
    }
    connection.closed().await;
    Ok(())
}
