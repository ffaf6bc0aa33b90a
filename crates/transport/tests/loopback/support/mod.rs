//! A cluster on loopback with its own certificates.

#![allow(unreachable_pub)]

pub mod operator;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use transport::issue::{Ca, CertAndKey, FileAccess, Validity, write_new};
use transport::{
    ClusterName, Counters, Endpoint, EndpointConfig, Event, Events, Identity, Lane, Limits,
    NodeName, PeerAddress, RevocationPaths, TlsPaths,
};

/// Longest wait for a condition. Reached only when the test fails.
pub const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Lets the system choose the port.
pub const LOOPBACK: &str = "127.0.0.1:0";

/// An address without a node.
pub const NOWHERE: &str = "127.0.0.1:1";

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

/// A runtime of its own for a node that crashes.
pub fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Timeouts longer than the test, so that it cannot pass by mere silence.
pub fn long_timeouts(mut config: EndpointConfig) -> EndpointConfig {
    config.limits.idle_timeout = 2 * TIME_LIMIT;
    config
}

pub fn node_name(name: &str) -> NodeName {
    name.parse().unwrap()
}

/// An authority, with the files of its nodes.
pub struct Cluster {
    pub dir: TempDir,
    pub ca: Ca,
}

impl Cluster {
    pub fn new(name: &str) -> Self {
        let name: ClusterName = name.parse().unwrap();
        let ca = Ca::create(&name, Validity::days(10)).unwrap();
        let dir = tempfile::tempdir().unwrap();
        write_new(&dir.path().join("ca.pem"), ca.files().cert_pem.as_bytes(), FileAccess::Public)
            .unwrap();
        Self { dir, ca }
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Issues and writes a certificate for a node.
    pub fn paths(&self, name: &str) -> TlsPaths {
        let issued = self.ca.node(&node_name(name), Validity::days(5)).unwrap();
        self.write(name, &issued)
    }

    pub fn write(&self, name: &str, files: &CertAndKey) -> TlsPaths {
        let paths = TlsPaths {
            ca: self.path("ca.pem"),
            cert: self.path(&format!("{name}.pem")),
            key: self.path(&format!("{name}.key")),
        };
        replace(&paths.cert, &files.cert_pem);
        replace(&paths.key, &files.key_pem);
        paths
    }

    pub fn identity(&self, name: &str) -> Identity {
        Identity::load(&self.paths(name), self.ca.cluster()).unwrap()
    }

    /// Configuration of a node without peers.
    pub fn config(&self, name: &str) -> EndpointConfig {
        EndpointConfig {
            listen: LOOPBACK.parse().unwrap(),
            identity: self.identity(name),
            hello: Bytes::from(format!("hello of {name}")),
            peers: Vec::new(),
            strangers_max: 0,
            limits: limits(),
            revocation: RevocationPaths::default(),
            reload_interval: Duration::from_millis(20),
        }
    }

    pub fn start(&self, name: &str) -> Node {
        Node::start(self.config(name))
    }

    /// Starts two nodes and waits for their link.
    pub async fn pair(&self) -> (Node, Node) {
        let (mut a, mut b) = (self.start("n1"), self.start("n2"));
        introduce(&a, &b);
        assert_eq!(a.up().await, "hello of n2");
        assert_eq!(b.up().await, "hello of n1");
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
}

impl Node {
    pub fn start(config: EndpointConfig) -> Self {
        let name = config.identity.name().clone();
        let (endpoint, events) = Endpoint::start(config).unwrap();
        Self { name, endpoint, events }
    }

    pub fn at(&self) -> PeerAddress {
        PeerAddress { name: self.name.clone(), address: self.endpoint.local_addr().to_string() }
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
    pub async fn down(&mut self) -> transport::DownReason {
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
        self.endpoint.try_send(&to.name, lane, frame.into()).unwrap();
    }

    /// Waits until the counters match.
    pub async fn counted(&self, wanted: impl Fn(&Counters) -> bool) {
        until(|| wanted(&self.endpoint.counters())).await;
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

/// Waits for a condition that causes no event.
pub async fn until(condition: impl Fn() -> bool) {
    let poll = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(2));
        while !condition() {
            ticks.tick().await;
        }
    };
    timeout(TIME_LIMIT, poll).await.expect("timed out waiting for the condition");
}
