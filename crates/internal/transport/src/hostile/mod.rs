//! Clients that break the rules on purpose: with any certificate or none, and any bytes
//! on a lane. For tests only (feature `hostile-testing`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, RecvStream, SendStream};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::version::TLS13;
use rustls::{DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use thiserror::Error;
use tokio::sync::mpsc;

use crate::error::AttemptError;
use crate::event::Close;
use crate::frame::Decoder;
use crate::limits::{Limits, READ_CHUNK_BYTES};
use crate::link::lane::{self, Lane};
use crate::link::stream_header::{self, StreamHeader};
use crate::random;
use crate::tls::Purpose;
use crate::tls::credentials::provider;
use crate::tls::issue::CertAndKey;

mod half_open;

pub use half_open::HalfOpen;

/// Received frames that may wait to be taken.
const RECEIVED_FRAMES_MAX: usize = 64;

/// An error of a hostile client.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct HostileError(String);

fn failed(error: impl std::fmt::Display) -> HostileError {
    HostileError(error.to_string())
}

/// One connection to a node, without any stream yet.
#[derive(Debug)]
pub struct HostileConnection {
    /// Must live as long as the connection.
    _endpoint: quinn::Endpoint,
    /// For streams of other kinds.
    pub connection: Connection,
}

impl HostileConnection {
    /// Connects with any certificate, or none, and accepts any server. With TLS 1.3 this succeeds
    /// before the node has checked the certificate: see [`closed`](Self::closed).
    ///
    /// # Errors
    /// The node does not answer, or refuses the connection at once.
    pub async fn connect(
        node: SocketAddr,
        credentials: Option<&CertAndKey>,
    ) -> Result<Self, HostileError> {
        Self::connect_with(node, credentials, Purpose::Lanes.alpn()).await
    }

    /// Like [`connect`](Self::connect), with any application protocol.
    ///
    /// # Errors
    /// Same as [`connect`](Self::connect).
    pub async fn connect_with(
        node: SocketAddr,
        credentials: Option<&CertAndKey>,
        protocol: &[u8],
    ) -> Result<Self, HostileError> {
        let from: IpAddr =
            if node.is_ipv6() { Ipv6Addr::LOCALHOST.into() } else { Ipv4Addr::LOCALHOST.into() };
        let endpoint = quinn::Endpoint::client((from, 0).into()).map_err(failed)?;
        let config = client_config(credentials, protocol)?;
        let connecting =
            endpoint.connect_with(config, node, "anyone.replica.internal").map_err(failed)?;
        let connection = connecting.await.map_err(failed)?;
        Ok(Self { _endpoint: endpoint, connection })
    }

    /// Waits until the node closes the connection, and returns its reason.
    pub async fn closed(&self) -> String {
        self.connection.closed().await.to_string()
    }

    /// Closes the connection like a node that is already connected to another process of the same
    /// name, with any reason text.
    pub fn close_as_name_in_use(&self, reason_text: &str) {
        self.connection.close(Close::NameInUse.code(), reason_text.as_bytes());
    }

    /// Opens a stream and sends any bytes. The stream stays open until it is dropped.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn open(&self, bytes: &[u8]) -> Result<HostileStream, HostileError> {
        let mut stream = self.connection.open_uni().await.map_err(failed)?;
        stream.write_all(bytes).await.map_err(failed)?;
        Ok(HostileStream(stream))
    }
}

/// A stream to a node.
#[derive(Debug)]
pub struct HostileStream(pub SendStream);

impl HostileStream {
    /// Sends any bytes.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn send(&mut self, bytes: &[u8]) -> Result<(), HostileError> {
        self.0.write_all(bytes).await.map_err(failed)
    }

    /// Ends the stream.
    pub fn finish(&mut self) {
        // Fails only if the stream has already ended.
        let _ = self.0.finish();
    }
}

/// A valid link with a genuine certificate, for violations after the handshake.
///
/// The name in the certificate must be greater than the node's, so that the node chooses the link.
#[derive(Debug)]
pub struct HostileLink {
    /// The control connection.
    pub control: HostileConnection,
    /// The data connection.
    pub data: HostileConnection,
    /// The outgoing stream of each lane, in the order of [`Lane::ALL`].
    pub lanes: [HostileStream; 3],
    /// The node's streams of the control and live lanes, until `receive_frames` takes them.
    answers: Option<[RecvStream; 2]>,
}

impl HostileLink {
    /// Opens both connections and waits until the node has chosen this link. `process` identifies
    /// one process start of the peer.
    ///
    /// # Errors
    /// The node refuses the link.
    pub async fn establish(
        node: SocketAddr,
        credentials: &CertAndKey,
        process: u64,
        hello: Bytes,
    ) -> Result<Self, HostileError> {
        let link = random::nonzero().map_err(failed)?;
        let first = StreamHeader { link, instance: process, lost: 0, hello };
        let control = HostileConnection::connect(node, Some(credentials)).await?;
        let data = HostileConnection::connect(node, Some(credentials)).await?;
        let control_send = first.send(&control.connection, Lane::Control).await.map_err(failed)?;
        let second = StreamHeader { hello: Bytes::new(), ..first };
        let live_send = second.send(&data.connection, Lane::Live).await.map_err(failed)?;
        let mut control_answer = answer(&control).await.map_err(failed)?;
        let live_answer = answer(&data).await.map_err(failed)?;
        stream_header::receive_chosen(&mut control_answer).await.map_err(failed)?;
        let bulk_send = lane::open(&data.connection, Lane::Bulk).await.map_err(failed)?;
        let lanes = [control_send, live_send, bulk_send].map(HostileStream);
        Ok(Self { control, data, lanes, answers: Some([control_answer, live_answer]) })
    }

    /// Returns the frames that the node sends, each with the number of its lane. The node's streams
    /// are read only after this call, and only while the frames are taken. Returns `None` from the
    /// second call on.
    pub fn receive_frames(&mut self) -> Option<mpsc::Receiver<(usize, Bytes)>> {
        let [control, live] = self.answers.take()?;
        let (received, frames) = mpsc::channel(RECEIVED_FRAMES_MAX);
        tokio::spawn(read(control, Lane::Control, received.clone()));
        tokio::spawn(read(live, Lane::Live, received.clone()));
        let data = self.data.connection.clone();
        tokio::spawn(async move {
            let mut bulk = data.accept_uni().await.ok()?;
            let mut tag = [0];
            bulk.read_exact(&mut tag).await.ok()?;
            read(bulk, Lane::Bulk, received).await
        });
        Some(frames)
    }
}

/// Reads frames until the stream ends or the receiver is dropped.
async fn read(
    mut stream: RecvStream,
    lane: Lane,
    received: mpsc::Sender<(usize, Bytes)>,
) -> Option<()> {
    let mut decoder = Decoder::new(Limits::default().frame_bytes_max);
    while let Some(chunk) = stream.read_chunk(READ_CHUNK_BYTES, true).await.ok()? {
        let mut bytes = chunk.bytes;
        while let Some(frame) = decoder.decode(&mut bytes).ok()? {
            received.send((lane.index(), frame)).await.ok()?;
        }
    }
    None
}

async fn answer(connection: &HostileConnection) -> Result<RecvStream, AttemptError> {
    StreamHeader::receive(&connection.connection).await.map(|(_, stream, _)| stream)
}

/// The first bytes on the control stream of a valid link.
pub fn stream_header(link: u64, hello: &[u8]) -> Vec<u8> {
    let first =
        StreamHeader { link, instance: link, lost: 0, hello: Bytes::copy_from_slice(hello) };
    let mut bytes = vec![Lane::Control.tag()];
    bytes.extend_from_slice(&first.encode());
    bytes
}

fn client_config(
    credentials: Option<&CertAndKey>,
    protocol: &[u8],
) -> Result<ClientConfig, HostileError> {
    let builder = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(failed)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate));
    let mut tls = match credentials {
        None => builder.with_no_client_auth(),
        Some(files) => {
            let chain = CertificateDer::pem_slice_iter(files.cert_pem.as_bytes());
            let chain = chain.collect::<Result<_, _>>().map_err(failed)?;
            let key = PrivateKeyDer::from_pem_slice(files.key_pem.as_bytes()).map_err(failed)?;
            builder.with_client_auth_cert(chain, key).map_err(failed)?
        }
    };
    tls.alpn_protocols = vec![protocol.to_vec()];
    Ok(ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(failed)?)))
}

/// Accepts any server certificate.
#[derive(Debug)]
struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
