//! Nodes in one process, with certificates in files, connected over real QUIC on loopback.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

use axum::Router;
use replica::config::{Program, generate_token_key};
use replica::testing::Browser;
use replica::{Config, PeerStatus, Replica};
use tempfile::TempDir;
use test_support::ports::free_udp_ports;
use transport::issue::{Ca, CertAndKey, Validity};

use crate::support::{app, until, until_ready, visited};

/// An address that no other node gets, not even after a crash. The system would assign a freed port
/// again, and the peers that still dial it would meet a stranger there, or themselves.
pub(crate) fn unused_address() -> String {
    free_udp_ports(1).unwrap()[0].to_string()
}

#[derive(Clone, Copy)]
pub(crate) enum Members {
    /// `cluster.members`
    Fixed,
    /// `cluster.seeds`
    Agreed,
}

/// The nodes n1, n2 and so on. Methods take the number in the name.
pub(crate) struct Cluster {
    members: Members,
    program: Program,
    /// The end of each configuration.
    pub(crate) extra: String,
    pub(crate) addresses: Vec<SocketAddr>,
    running: BTreeMap<usize, (Replica, Router)>,
    pub(crate) folder: TempDir,
}

impl Cluster {
    /// Starts three fixed members and waits until they have caught up.
    pub(crate) async fn start() -> Self {
        Self::start_with("").await
    }

    pub(crate) async fn start_with(extra: &str) -> Self {
        let cluster = Self::start_all(Members::Fixed, 3, extra, Program::Application).await;
        cluster.settled().await;
        cluster
    }

    /// Starts `count` nodes and waits until they agree on their members.
    pub(crate) async fn agreed(count: usize, extra: &str) -> Self {
        let cluster = Self::start_all(Members::Agreed, count, extra, Program::Application).await;
        cluster.ready().await;
        cluster
    }

    /// Starts sidecars, which share the runtime of the test. On one thread, they do nothing between
    /// two steps without an `await`, such as moving all clocks.
    pub(crate) async fn in_step(members: Members, count: usize, extra: &str) -> Self {
        let cluster = Self::start_all(members, count, extra, Program::NodeWithoutVisitors).await;
        match members {
            Members::Fixed => cluster.settled().await,
            Members::Agreed => cluster.ready().await,
        }
        cluster
    }

    /// Only n1 runs. Also returns the browser of ada, whose session only a crashed node held.
    pub(crate) async fn with_unavailable_session() -> (Self, Browser) {
        let mut cluster = Self::start_with("replication = { ack = \"local\" }").await;
        cluster.crash(3);
        cluster.crash(1);
        let ada = visited(cluster.app(2), "/login?user=ada").await;
        cluster.crash(2);
        cluster.restart(1).await;
        until_ready(cluster.node(1)).await;
        (cluster, ada)
    }

    /// Creates certificates for `count` nodes, and starts none.
    pub(crate) fn new(members: Members, count: usize, extra: &str) -> Self {
        let folder = TempDir::new().unwrap();
        write_secrets(folder.path(), count);
        Self {
            members,
            program: Program::Application,
            extra: extra.to_owned(),
            addresses: free_udp_ports(count).unwrap(),
            running: BTreeMap::new(),
            folder,
        }
    }

    async fn start_all(members: Members, count: usize, extra: &str, program: Program) -> Self {
        let mut cluster = Self { program, ..Self::new(members, count, extra) };
        for number in 1..=count {
            cluster.start_node(number).await;
        }
        cluster
    }

    pub(crate) fn config(&self, number: usize, listen: &str, data_dir: &str) -> Config {
        let list = |entry: fn((usize, &SocketAddr)) -> String| {
            (1..).zip(&self.addresses).map(entry).collect::<Vec<_>>().join(", ")
        };
        let members = match self.members {
            Members::Fixed => {
                format!("cluster.members = {{ {} }}", list(|(n, at)| format!("n{n} = '{at}'")))
            }
            Members::Agreed => format!(
                "cluster.seeds = [{}]\ncluster.expect = {}\nnode.data_dir = '{data_dir}'",
                list(|(_, at)| format!("'{at}'")),
                self.addresses.len()
            ),
        };
        let has_logs = self.extra.contains("persistence.dir");
        let text = format!(
            "node.listen = '{listen}'\nnode.drain_grace = '10ms'\ncluster.name = 'shop'\n{members}\n\
             persistence.enabled = {has_logs}\n\
             tls = {{ ca = 'ca.pem', cert = 'n{number}.pem', key = 'n{number}.key' }}\n{}",
            self.extra
        );
        Config::from_toml(&text, self.folder.path()).unwrap().for_program(self.program)
    }

    /// Starts a node at its own address, with its own directory.
    pub(crate) async fn start_node(&mut self, number: usize) {
        self.until_port_is_free(number).await;
        let (listen, data_dir) = (self.address(number).to_string(), format!("data-n{number}"));
        self.insert(number, Replica::start(self.config(number, &listen, &data_dir)).await.unwrap());
    }

    /// The socket of a node closes a moment after its crash or stop.
    pub(crate) async fn until_port_is_free(&self, number: usize) {
        until("the port is free", || UdpSocket::bind(self.address(number)).is_ok()).await;
    }

    /// Starts another process with the certificate of a node, as if its files were copied.
    pub(crate) async fn start_twin(&self, number: usize) -> Replica {
        Replica::start(self.config(number, &unused_address(), "data-twin")).await.unwrap()
    }

    pub(crate) fn insert(&mut self, number: usize, node: Replica) {
        let app = app(&node);
        self.running.insert(number, (node, app));
    }

    pub(crate) fn crash(&mut self, number: usize) {
        self.running.remove(&number);
    }

    /// Each drop takes a moment, in which the other nodes could react.
    pub(crate) fn crash_together(&mut self, numbers: &[usize]) {
        std::thread::scope(|scope| {
            for number in numbers {
                let node = self.running.remove(number);
                scope.spawn(|| drop(node));
            }
        });
    }

    /// Crashes a node and starts it on another port. It has not caught up yet.
    pub(crate) async fn restart(&mut self, number: usize) {
        self.crash(number);
        self.insert(number, self.start_twin(number).await);
    }

    pub(crate) async fn stop(&mut self, number: usize) {
        self.running.remove(&number).unwrap().0.stop().await.unwrap();
    }

    /// Waits until every node serves every session and no node lacks writes.
    pub(crate) async fn settled(&self) {
        let is_clean =
            |peer: &PeerStatus| peer.reachable && peer.lag_sessions + peer.lag_slots == 0;
        for node in self.nodes() {
            let is_settled = || {
                let status = node.status();
                status.health == "ok" && status.peers.iter().all(is_clean)
            };
            until(&format!("{} settles", node.name()), is_settled).await;
        }
    }

    /// Waits until all running nodes serve and agree that they are the members.
    pub(crate) async fn ready(&self) {
        let count = self.running.len();
        let voters = match count {
            0..=2 => 1,
            3..=4 => 3,
            _ => 5,
        };
        for node in self.nodes() {
            until(&format!("{} is ready", node.name()), || node.health().to_string() == "ok").await;
            let knows = || {
                let status = node.status();
                status.peers.iter().filter(|peer| peer.reachable).count() == count - 1
                    && (status.members.len(), status.voters.len()) == (count, voters)
                    && !status.is_in_transition
            };
            until(&format!("{} knows all", node.name()), knows).await;
        }
    }

    pub(crate) fn address(&self, number: usize) -> SocketAddr {
        self.addresses[number - 1]
    }

    pub(crate) fn node(&self, number: usize) -> &Replica {
        &self.running[&number].0
    }

    pub(crate) fn app(&self, number: usize) -> &Router {
        &self.running[&number].1
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Replica> {
        self.running.values().map(|(node, _)| node)
    }

    pub(crate) fn apps(&self) -> impl Iterator<Item = &Router> {
        self.running.values().map(|(_, app)| app)
    }

    /// A protocol counter, summed over all nodes.
    pub(crate) fn counted(&self, name: &str) -> u64 {
        self.nodes().map(|node| node.status().counters[name]).sum()
    }
}

/// Writes the certificates and token keys of a cluster.
fn write_secrets(folder: &Path, count: usize) {
    let ca = Ca::create(&"shop".parse().unwrap(), Validity::days(2)).unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.join(name);
        fs::write(&path, text).unwrap();
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
        }
    };
    write("ca.pem", &ca.files().cert_pem);
    for name in (1..=count).map(|number| format!("n{number}")) {
        let CertAndKey { cert_pem, key_pem } =
            ca.node(&name.parse().unwrap(), Validity::days(1)).unwrap();
        write(&format!("{name}.pem"), &cert_pem);
        write(&format!("{name}.key"), &key_pem);
    }
    write("token.keys", &generate_token_key());
}
