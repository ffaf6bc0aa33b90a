//! Clients without a valid certificate, or that do not finish the introduction.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use clap::ValueEnum;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};
use transport::hostile::{HalfOpen, HostileConnection};
use transport::issue::{Ca, CertAndKey, Validity};

use crate::cluster::{Cluster, node_name};

/// Concurrent clients that the node refuses at once: enough that it requires address validation.
const REFUSED_CLIENTS: usize = 24;

/// Concurrent clients that keep their connections: more than the handshakes that one host may have.
const WAITING_CLIENTS: usize = 256;

/// Pause between two groups of half-open handshakes.
const HALF_OPEN_INTERVAL: Duration = Duration::from_secs(1);

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum UnauthenticatedClient {
    NoCertificate,
    /// The certificate has a member's name, but comes from another authority.
    OtherAuthority,
    /// The certificate comes from the right authority, but for another cluster.
    OtherCluster,
    ExpiredCertificate,
    /// The certificate has the name of the node that it is shown to.
    SameName,
    /// The certificate is valid, but the client sends nothing after the handshake.
    Silent,
    /// The client does not finish the handshake.
    HalfOpen,
}

impl UnauthenticatedClient {
    /// The name in reports, and the path of the counter in the node's status.
    pub(crate) const fn name_and_counter(self) -> (&'static str, &'static str) {
        match self {
            Self::NoCertificate => ("no certificate", "network.refused.no_certificate"),
            Self::OtherAuthority => ("other authority", "network.refused.other_authority"),
            Self::OtherCluster => ("other cluster", "network.refused.other_cluster"),
            Self::ExpiredCertificate => ("expired certificate", "network.refused.outside_validity"),
            Self::SameName => ("the node's own name", "network.refused.other_name"),
            Self::Silent => ("silent connections", "network.refused.slow"),
            Self::HalfOpen => ("half-open handshakes", "network.retries"),
        }
    }

    /// Whether the node ends the connection only after a timeout.
    pub(crate) const fn waits_for_timeout(self) -> bool {
        matches!(self, Self::Silent | Self::HalfOpen)
    }

    fn certificate(self, cluster: &Cluster, node: usize) -> Result<Option<CertAndKey>> {
        let files = ["ca.pem", "ca.key"].map(|file| cluster.path("ca").join(file));
        let ca = Ca::load(&files[0], &files[1])?;
        let (now, day) = (SystemTime::now(), Validity::days(1));
        // The last node never runs, so this could be its first start.
        let last = node_name(cluster.node_count() - 1).parse()?;
        Ok(match self {
            Self::NoCertificate | Self::HalfOpen => None,
            Self::OtherAuthority => Some(Ca::create(ca.cluster(), day)?.node(&last, day)?),
            Self::OtherCluster => Some(ca.forge(&["n1.other.replica.internal"], day)?),
            Self::ExpiredCertificate => {
                Some(ca.node(&last, Validity { from: now - 3 * DAY, until: now - DAY })?)
            }
            Self::SameName => Some(ca.node(&node_name(node).parse()?, day)?),
            Self::Silent => Some(ca.node(&last, day)?),
        })
    }
}

/// Many clients that connect to one node again and again, until a given time.
#[derive(Debug)]
pub(crate) struct ConnectionAttempts {
    tasks: Vec<JoinHandle<()>>,
    started: Arc<AtomicU64>,
}

impl ConnectionAttempts {
    /// Call this within a tokio runtime.
    pub(crate) fn start(
        cluster: &Cluster,
        node: usize,
        client: UnauthenticatedClient,
        until: Instant,
    ) -> Result<Self> {
        let certificate = Arc::new(client.certificate(cluster, node)?);
        let (address, started) = (cluster.quic(node), Arc::new(AtomicU64::new(0)));
        let tasks = match client.waits_for_timeout() {
            true if client == UnauthenticatedClient::HalfOpen => 1,
            true => WAITING_CLIENTS,
            false => REFUSED_CLIENTS,
        };
        let attempt = |_| {
            let (certificate, started) = (Arc::clone(&certificate), Arc::clone(&started));
            tokio::spawn(async move {
                while Instant::now() < until {
                    if client == UnauthenticatedClient::HalfOpen {
                        open_halfway(address, until, &started).await;
                    } else {
                        started.fetch_add(1, Ordering::Relaxed);
                        let connect = connect(address, (*certificate).as_ref());
                        let _ = timeout_at(until, connect).await;
                    }
                }
            })
        };
        Ok(Self { tasks: (0..tasks).map(attempt).collect(), started })
    }

    pub(crate) fn are_over(&self) -> bool {
        self.tasks.iter().all(JoinHandle::is_finished)
    }

    /// Number of connections that were started.
    pub(crate) fn started(&self) -> u64 {
        self.started.load(Ordering::Relaxed)
    }
}

/// Connects, and waits until the node closes the connection.
async fn connect(node: SocketAddr, certificate: Option<&CertAndKey>) {
    if let Ok(connection) = HostileConnection::connect(node, certificate).await {
        connection.closed().await;
    }
}

async fn open_halfway(node: SocketAddr, until: Instant, started: &AtomicU64) {
    let handshakes = HalfOpen::begin(node, IpAddr::V4(Ipv4Addr::LOCALHOST), WAITING_CLIENTS);
    started.fetch_add(WAITING_CLIENTS as u64, Ordering::Relaxed);
    sleep_until(until.min(Instant::now() + HALF_OPEN_INTERVAL)).await;
    drop(handshakes);
}
