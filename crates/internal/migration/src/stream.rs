//! Opens a byte stream to the Redis. The crate `redis` can do that too, but it cannot be told to
//! trust a self-signed certificate.

use std::io;
use std::sync::Arc;

use futures_util::future::select_ok;
use redis::ConnectionAddr;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::OnceCell;
use tokio_rustls::{TlsConnector, rustls};

/// A connection with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Looks the host up anew, because a fail-over may have given the name to another server.
pub(crate) async fn open(address: &ConnectionAddr) -> io::Result<Box<dyn Stream>> {
    static CONNECTOR: OnceCell<TlsConnector> = OnceCell::const_new();
    if let ConnectionAddr::Tcp(host, port) = address {
        return Ok(Box::new(open_tcp(host, *port).await?));
    }
    if let ConnectionAddr::TcpTls { host, port, .. } = address {
        let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
        let stream = open_tcp(host, *port).await?;
        let connector = CONNECTOR.get_or_try_init(|| async { connector() }).await?;
        return Ok(Box::new(Box::pin(connector.connect(name, stream)).await?));
    }
    #[cfg(unix)]
    if let ConnectionAddr::Unix(path) = address {
        return Ok(Box::new(tokio::net::UnixStream::connect(path).await?));
    }
    Err(io::ErrorKind::Unsupported.into())
}

/// True if [`open`] has refused the certificate of the server.
pub(crate) fn is_about_certificate(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(rustls::Error::InvalidCertificate(_)))
}

/// True if [`open`] has reached a server with which it has no version or cipher of TLS in common.
pub(crate) fn is_about_tls_version(error: &io::Error) -> bool {
    use rustls::AlertDescription::{HandshakeFailure, ProtocolVersion};
    use rustls::Error::{AlertReceived, PeerIncompatible};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(AlertReceived(ProtocolVersion | HandshakeFailure) | PeerIncompatible(_)))
}

/// Tries all addresses at once, so that one which drops packets does not hide the others.
async fn open_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = lookup_host((host, port)).await?;
    let attempts: Vec<_> = addresses.map(|address| Box::pin(TcpStream::connect(address))).collect();
    if attempts.is_empty() {
        return Err(io::Error::other("its name has no address"));
    }
    let (stream, _) = select_ok(attempts).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Trusts the certificates in `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else those of the system.
fn connector() -> io::Result<TlsConnector> {
    let trusted = rustls_native_certs::load_native_certs().certs;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let provider = rustls::crypto::CryptoProvider::get_default()
        .ok_or_else(|| io::Error::other("the program has installed no cryptography provider"))?;
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let Ok(by_issuer) = verifier.build() else {
        // No certificate at all is trusted.
        return Err(io::Error::other(rustls::Error::from(CertificateError::UnknownIssuer)));
    };
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { by_issuer, trusted }))
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}

/// The usual checks, and one more way to pass them: the server shows a trusted certificate itself.
///
/// `openssl req -x509` marks such a certificate as an authority and names no host in it, and the
/// usual checks refuse both. Its key could issue a certificate for any host, so it gains no power.
#[derive(Debug)]
struct Verifier {
    by_issuer: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.by_issuer.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // The mark of an authority is `Other`. The period of validity is checked before it.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                if self.trusted.iter().any(|trusted| trusted[..] == certificate[..]) =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_issuer.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_issuer.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_issuer.supported_verify_schemes()
    }
}
