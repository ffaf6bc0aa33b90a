//! A cluster on loopback with its own certificates.

#![allow(unreachable_pub)]

pub mod operator;
pub mod server;

use std::net::{SocketAddr, UdpSocket};
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tempfile::TempDir;
use test_support::ports::free_udp_ports;
use tokio::time::timeout;
use transport::hostile::HostileConnection;
use transport::issue::{Ca, CertAndKey, FileAccess, Validity, write_new};
use transport::{
    Counters, DownReason, Endpoint, EndpointConfig, Event, Events, Identity, Lane, Limits,
    NodeName, PeerAddress, Refusal, RevocationPaths, StartError, TlsPaths,
};

/// Longest wait for a condition. Reached only when the test fails.
pub const TIME_LIMIT: Duration = Duration::from_secs(20);

/// The application protocol of links.
pub const LANES: &[u8] = b"replica-lanes/2";

/// Lets the system choose the port.
pub const LOOPBACK: &str = "127.0.0.1:0";

/// An address without a node.
pub const NOWHERE: &str = "127.0.0.1:1";

/// Both orders of two nodes. The node with the smaller name chooses the link.
pub const ORDERS: [[&str; 2]; 2] = [["n1", "n2"], ["n2", "n1"]];

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Two days that ended yesterday.
pub fn past() -> Validity {
    let now = SystemTime::now();
    Validity { from: now - 3 * DAY, until: now - DAY }
}

/// Two days that begin tomorrow.
pub fn future() -> Validity {
    let now = SystemTime::now();
    Validity { from: now + DAY, until: now + 3 * DAY }
}

/// A timeout longer than the test, so that it cannot pass by mere silence.
pub fn long_timeouts(config: &mut EndpointConfig) {
    config.limits.idle_timeout = 2 * TIME_LIMIT;
}

/// A timeout for attempts that cannot succeed.
pub fn short_connect_timeout(config: &mut EndpointConfig) {
    config.limits.connect_timeout = Duration::from_millis(100);
}

/// A timeout that a test waits for, but only after a handshake that must succeed on a busy machine.
pub fn tolerable_connect_timeout(config: &mut EndpointConfig) {
    config.limits.connect_timeout = Duration::from_secs(2);
}

/// An address that no other test gets. Peers go on dialling the address of a node that has ended.
pub fn unused_address() -> SocketAddr {
    free_udp_ports(1).unwrap()[0]
}

/// A bound socket that never answers, so that no other process has its port.
pub fn silent_socket() -> (UdpSocket, SocketAddr) {
    let socket = UdpSocket::bind(LOOPBACK).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

pub fn node_name(name: &str) -> NodeName {
    name.parse().unwrap()
}

/// An authority, with the files of its nodes.
pub struct Cluster {
    dir: Arc<TempDir>,
    pub ca: Ca,
}

impl Cluster {
    pub fn new(name: &str) -> Self {
        let ca = Ca::create(&name.parse().unwrap(), Validity::days(10)).unwrap();
        let dir = Arc::new(tempfile::tempdir().unwrap());
        replace(&dir.path().join("ca.pem"), &ca.files().cert_pem);
        Self { dir, ca }
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Issues a certificate for a node.
    pub fn certificate(&self, name: &str) -> CertAndKey {
        self.ca.node(&node_name(name), Validity::days(5)).unwrap()
    }

    /// Issues and writes a certificate for a node.
    pub fn paths(&self, name: &str) -> TlsPaths {
        self.write(name, &self.certificate(name))
    }

    /// The paths of the files of a node or operator.
    pub fn files_of(&self, name: &str) -> TlsPaths {
        let [cert, key] = ["pem", "key"].map(|ending| self.path(&format!("{name}.{ending}")));
        TlsPaths { ca: self.path("ca.pem"), cert, key }
    }

    pub fn write(&self, name: &str, files: &CertAndKey) -> TlsPaths {
        let paths = self.files_of(name);
        replace(&paths.cert, &files.cert_pem);
        replace(&paths.key, &files.key_pem);
        paths
    }

    /// Configuration of a node without peers.
    pub fn config(&self, name: &str) -> EndpointConfig {
        EndpointConfig {
            listen: unused_address(),
            identity: Identity::load(&self.paths(name), self.ca.cluster()).unwrap(),
            hello: Bytes::from(format!("hello of {name}")),
            peers: Vec::new(),
            strangers_max: 0,
            limits: limits(),
            revocation: RevocationPaths::default(),
            reload_interval: Duration::from_millis(20),
        }
    }

    pub fn start(&self, name: &str) -> Node {
        self.start_with(name, |_| {})
    }

    /// Starts a node with a changed configuration.
    pub fn start_with(&self, name: &str, change: impl FnOnce(&mut EndpointConfig)) -> Node {
        let mut config = self.config(name);
        change(&mut config);
        self.try_start(config).unwrap()
    }

    pub fn try_start(&self, config: EndpointConfig) -> Result<Node, StartError> {
        let name = config.identity.name().clone();
        let (endpoint, events) = Endpoint::start(config)?;
        Ok(Node { name, endpoint, events, _files: self.dir.clone() })
    }

    /// Starts two nodes and waits for their link.
    pub async fn pair(&self) -> (Node, Node) {
        let (mut a, mut b) = (self.start("n1"), self.start("n2"));
        link(&mut a, &mut b).await;
        (a, b)
    }
}

/// Limits with shorter timeouts.
pub fn limits() -> Limits {
    Limits {
        idle_timeout: Duration::from_secs(2),
        keep_alive_interval: Duration::from_millis(50),
        backoff_min: Duration::from_millis(10),
        backoff_max: Duration::from_millis(100),
        ..Limits::default()
    }
}

/// Replaces a file atomically, so that readers never see a part of it.
pub fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    write_new(&new, text.as_bytes(), FileAccess::Secret).unwrap();
    std::fs::rename(new, path).unwrap();
}

/// A running node.
pub struct Node {
    pub name: NodeName,
    pub endpoint: Endpoint,
    pub events: Events,
    _files: Arc<TempDir>,
}

impl Node {
    pub fn address(&self) -> SocketAddr {
        self.endpoint.local_addr()
    }

    pub fn counters(&self) -> Counters {
        self.endpoint.counters()
    }

    pub fn at(&self) -> PeerAddress {
        PeerAddress { name: self.name.clone(), address: self.address().to_string() }
    }

    pub fn knows(&self, peers: &[&Self]) {
        self.endpoint.set_peers(peers.iter().map(|peer| peer.at()).collect());
    }

    /// Sets a single peer, which this node cannot reach.
    pub fn cannot_reach(&self, name: impl std::fmt::Display) {
        let (name, address) = (node_name(&name.to_string()), NOWHERE.to_owned());
        self.endpoint.set_peers(vec![PeerAddress { name, address }]);
    }

    pub async fn next(&mut self) -> Event {
        timeout(TIME_LIMIT, self.events.next()).await.expect("no event").expect("stopped")
    }

    /// Expects `Up` as the next event. Returns the hello.
    pub async fn up(&mut self) -> String {
        let event = self.next().await;
        let Event::Up { hello, .. } = event else {
            panic!("{}: expected Up, got {event:?}", self.name);
        };
        String::from_utf8(hello.to_vec()).unwrap()
    }

    /// Expects `Down` as the next event.
    pub async fn down(&mut self) -> DownReason {
        let event = self.next().await;
        let Event::Down { reason, .. } = event else {
            panic!("{}: expected Down, got {event:?}", self.name);
        };
        reason
    }

    /// Expects a frame as the next event.
    pub async fn frame(&mut self) -> (Lane, Bytes) {
        let event = self.next().await;
        let Event::Frame { lane, frame, .. } = event else {
            panic!("{}: expected a frame, got {event:?}", self.name);
        };
        (lane, frame)
    }

    pub fn send(&self, to: &Self, lane: Lane, frame: impl Into<Bytes>) {
        self.endpoint.try_send(&to.name, lane, &frame.into()).unwrap();
    }

    /// Waits until the counters match.
    pub async fn counted(&self, wanted: impl Fn(&Counters) -> bool) {
        let matches = holds_in_time(|| wanted(&self.counters())).await;
        assert!(matches, "{}: timed out with {:?}", self.name, self.counters());
    }

    /// Waits until the error of the first peer contains this text.
    pub async fn reports(&self, text: &str) {
        let error = || self.endpoint.status().remove(0).last_error;
        let matches = holds_in_time(|| error().is_some_and(|error| error.contains(text))).await;
        assert!(matches, "{}: timed out waiting for {text:?}, with {:?}", self.name, error());
    }

    /// Connects with these credentials. The node must refuse the connection for this reason.
    pub async fn assert_refuses(
        &self,
        protocol: &[u8],
        credentials: Option<&CertAndKey>,
        why: Refusal,
    ) {
        let before = self.counters().refused(why);
        // Some problems are found in the handshake, others after it.
        let connected =
            HostileConnection::connect_with(self.address(), credentials, protocol).await;
        if let Ok(connection) = connected {
            timeout(TIME_LIMIT, connection.closed()).await.expect("the connection stays open");
        }
        self.counted(|counters| counters.refused(why) == before + 1).await;
        assert_eq!(self.counters().links_up, 0);
    }

    /// Opens a connection to this node that can break the rules.
    pub async fn connect_as(&self, credentials: &CertAndKey) -> HostileConnection {
        HostileConnection::connect(self.address(), Some(credentials)).await.unwrap()
    }
}

/// Adds each node to the peers of the other.
pub fn introduce(a: &Node, b: &Node) {
    a.knows(&[b]);
    b.knows(&[a]);
}

/// Expects `Up` as the next event of both nodes.
pub async fn both_up(a: &mut Node, b: &mut Node) {
    a.up().await;
    b.up().await;
}

/// Introduces two nodes and waits for their link.
pub async fn link(a: &mut Node, b: &mut Node) {
    introduce(a, b);
    assert_eq!(a.up().await, format!("hello of {}", b.name));
    assert_eq!(b.up().await, format!("hello of {}", a.name));
}

/// Checks that frames pass on each lane, in both directions.
pub async fn assert_frames_pass(a: &mut Node, b: &mut Node) {
    for lane in Lane::ALL {
        a.send(b, lane, "there");
        assert_eq!(b.frame().await, (lane, Bytes::from("there")));
        b.send(a, lane, "back");
        assert_eq!(a.frame().await, (lane, Bytes::from("back")));
    }
}

/// Checks that both nodes have had only their current link.
pub fn assert_one_link(nodes: [&Node; 2]) {
    for node in nodes {
        let counters = node.counters();
        assert_eq!((counters.links_up, counters.links_down), (1, 0), "{}", node.name);
    }
}

/// Waits for a condition that causes no event.
#[track_caller]
pub fn until(condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    let caller = Location::caller();
    async move {
        assert!(holds_in_time(condition).await, "timed out waiting for the condition at {caller}");
    }
}

async fn holds_in_time(condition: impl Fn() -> bool) -> bool {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(TIME_LIMIT, poll).await.is_ok()
}
