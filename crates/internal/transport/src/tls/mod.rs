//! TLS and QUIC settings: TLS 1.3 with certificates on both sides, without resumption and early
//! data.

pub(crate) mod cipher;
pub(crate) mod cluster_secret;
pub(crate) mod credentials;
pub(crate) mod expiry;
pub(crate) mod identity;
pub mod issue;
pub(crate) mod problem;
pub(crate) mod reload;
pub(crate) mod revocation;
pub(crate) mod secret;
pub(crate) mod subject;

use std::sync::Arc;

use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use quinn::{
    AckFrequencyConfig, ClientConfig, Connection, IdleTimeout, MtuDiscoveryConfig, ServerConfig,
    TransportConfig, VarInt,
};
use rustls::RootCertStore;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls_pki_types::CertificateDer;

use crate::counters::Refusal;
use crate::endpoint::identify::AnyNode;
use crate::error::TlsErrorKind;
use crate::limits::{
    ACK_DELAY_MAX, CONNECTION_WINDOW_BYTES, DATAGRAM_BYTES_MAX, INCOMING_BYTES_MAX,
    INCOMING_BYTES_TOTAL_MAX, INCOMING_MAX, INITIAL_RTT, LOST_AFTER_ROUND_TRIPS, Limits,
    MTU_SEARCH_INTERVAL, REORDERED_PACKETS_MAX, STREAM_WINDOW_BYTES, STREAMS_MAX,
    UNACKNOWLEDGED_PACKETS_MAX,
};
use crate::link::window::WindowFactory;
use crate::name::{ClusterName, NodeName};
use crate::tls::credentials::{Credentials, provider};
use crate::tls::identity::{Holder, Identity, OperatorIdentity};
use crate::tls::subject::Subject;

/// The purpose of a connection, negotiated as its application protocol (ALPN). An incompatible
/// change needs a new name, and both names must be offered for one release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// One of the two connections of a link.
    Lanes,
    /// Only the certificate of the server is wanted.
    Identify,
    /// Requests of an operator.
    Operators,
}

impl Purpose {
    pub(crate) const ALL: [Self; 3] = [Self::Lanes, Self::Identify, Self::Operators];

    pub(crate) fn alpn(self) -> &'static [u8] {
        match self {
            Self::Lanes => b"replica-lanes/2",
            Self::Identify => b"replica-identify/1",
            Self::Operators => b"replica-operators/1",
        }
    }

    /// The purpose of an established connection.
    pub(crate) fn of(connection: &Connection) -> Option<Self> {
        let agreed = protocol_of(connection)?;
        Self::ALL.into_iter().find(|purpose| purpose.alpn() == agreed)
    }
}

fn protocol_of(connection: &Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}

/// Settings for new connections. They are replaced as a whole when the certificate changes.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) server: ServerConfig,
    pub(crate) lanes: ClientConfig,
    /// The same without a search for the MTU, which costs more than the control lane sends in a
    /// minute. Its frames are small.
    pub(crate) control: ClientConfig,
    pub(crate) identify: ClientConfig,
    pub(crate) credentials: Arc<Credentials>,
    /// True while the files differ from these settings, and cannot be used.
    pub(crate) is_outdated: bool,
}

impl Settings {
    pub(crate) fn new(identity: &Identity, limits: &Limits) -> Result<Self, TlsErrorKind> {
        let credentials = &identity.credentials;
        let roots = Arc::new(roots(credentials)?);
        let one = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider()).build()?;
        let any = Arc::new(AnyNode(roots.clone()));
        let lanes = client(credentials, one, Purpose::Lanes, limits)?;
        let mut without_search = transport(limits)?;
        without_search.mtu_discovery_config(None);
        let mut control = lanes.clone();
        control.transport_config(Arc::new(without_search));
        Ok(Self {
            server: server(credentials, roots, limits)?,
            lanes,
            control,
            identify: client(credentials, any, Purpose::Identify, limits)?,
            credentials: credentials.clone(),
            is_outdated: false,
        })
    }
}

/// Settings for connections of an operator to any node.
pub(crate) fn operator(
    identity: &OperatorIdentity,
    limits: &Limits,
) -> Result<ClientConfig, TlsErrorKind> {
    let credentials = &identity.credentials;
    let any = Arc::new(AnyNode(Arc::new(roots(credentials)?)));
    client(credentials, any, Purpose::Operators, limits)
}

fn roots(credentials: &Credentials) -> Result<RootCertStore, TlsErrorKind> {
    let mut roots = RootCertStore::empty();
    for authority in &credentials.roots {
        roots.add(authority.clone())?;
    }
    Ok(roots)
}

fn server(
    credentials: &Credentials,
    roots: Arc<RootCertStore>,
    limits: &Limits,
) -> Result<ServerConfig, TlsErrorKind> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build()?;
    let mut tls = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(credentials.certified.clone())));
    tls.alpn_protocols = Purpose::ALL.map(|purpose| purpose.alpn().to_vec()).into();
    // A resumed session would not present its certificate again, and early data could be replayed.
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    tls.max_early_data_size = 0;
    let mut config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls)?));
    config.transport_config(Arc::new(transport(limits)?));
    // A router may assign a new port to an existing connection. The peer is still authenticated by
    // its certificate, and QUIC validates the new address before sending much to it.
    config.migration(true);
    config.max_incoming(INCOMING_MAX);
    config.incoming_buffer_size(INCOMING_BYTES_MAX);
    config.incoming_buffer_size_total(INCOMING_BYTES_TOTAL_MAX);
    Ok(config)
}

fn client(
    credentials: &Credentials,
    verifier: Arc<dyn ServerCertVerifier>,
    purpose: Purpose,
    limits: &Limits,
) -> Result<ClientConfig, TlsErrorKind> {
    // rustls calls every custom verifier "dangerous". Ours checks everything except the name.
    let mut tls = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(credentials.certified.clone())));
    tls.alpn_protocols = vec![purpose.alpn().to_vec()];
    tls.resumption = Resumption::disabled();
    tls.enable_early_data = false;
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    config.transport_config(Arc::new(transport(limits)?));
    Ok(config)
}

fn transport(limits: &Limits) -> Result<TransportConfig, TlsErrorKind> {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS_MAX))
        .max_ack_delay(Some(ACK_DELAY_MAX));
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(DATAGRAM_BYTES_MAX).interval(MTU_SEARCH_INTERVAL);
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS_MAX))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(u64::from(CONNECTION_WINDOW_BYTES))
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(IdleTimeout::try_from(limits.idle_timeout)?))
        .keep_alive_interval(Some(limits.keep_alive_interval))
        .ack_frequency_config(Some(acks))
        .packet_threshold(REORDERED_PACKETS_MAX)
        .time_threshold(LOST_AFTER_ROUND_TRIPS)
        .mtu_discovery_config(Some(mtu))
        .congestion_controller_factory(Arc::new(WindowFactory))
        .initial_rtt(INITIAL_RTT);
    Ok(config)
}

/// Returns the node or operator at the other end of a connection, from its certificate.
///
/// The handshake has verified that the certificate is genuine and valid. This function checks that
/// it belongs to this kind of holder in this cluster.
pub(crate) fn authenticate(
    connection: &Connection,
    holder: Holder,
    cluster: &ClusterName,
) -> Result<NodeName, Refusal> {
    let certificate = chain_of(connection).into_iter().next().ok_or(Refusal::NoCertificate)?;
    let names = Subject::read(&certificate).ok().and_then(|subject| subject.names_of(holder));
    let (name, found) = names.ok_or(match holder {
        Holder::Node => Refusal::NotANode,
        Holder::Operator => Refusal::NotAnOperator,
    })?;
    if found == *cluster { Ok(name) } else { Err(Refusal::OtherCluster) }
}

/// The certificate at the other end of a connection and its intermediates; empty if it sent none.
pub(crate) fn chain_of(connection: &Connection) -> Vec<CertificateDer<'static>> {
    let chain = connection.peer_identity().and_then(|chain| chain.downcast().ok());
    chain.map(|chain| *chain).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// quinn has no getter for it.
    #[test]
    fn bound_mtu_search_interval() {
        let config = format!("{:?}", transport(&Limits::default()).unwrap());
        let expected = format!("MtuDiscoveryConfig {{ interval: {MTU_SEARCH_INTERVAL:?},");
        assert!(config.contains(&expected), "{config}");
    }
}
