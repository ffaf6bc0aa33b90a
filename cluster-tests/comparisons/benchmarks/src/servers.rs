//! The services that are compared, on loopback.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use processes::client::Client;
use processes::cluster::{Cluster, Nodes as _, Setup};
use processes::node_program::NodeProgram;
use processes::ports::{free_tcp_ports, free_udp_ports};
use processes::process::Process;
use processes::scenario::Mode;
use processes::tomcat::build_jar;
use processes::wait::wait_until;
use serde::Serialize;

use crate::postgres::Postgres;
use crate::relay;

/// The nodes of a service, unless a benchmark asks for more.
pub(crate) const NODES: usize = 3;

/// Where Debian installs Tomcat.
const JAVA_LIBRARIES: &str = "/usr/share/java";

const TOMCAT_SERVICE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tomcat/SessionService.java");

/// A service and its session store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// `replica-node`, every node has every session
    AllToAll,
    /// `replica-node`, a primary and one backup have a session
    PrimaryBackup,
    /// axum with tower-sessions on `replica-stores`, every node has every session
    Store,
    /// axum with tower-sessions on one Redis
    Redis,
    /// The same on a Redis with two replicas, and with a timeout that each request extends
    RedisReplicas,
    /// axum with tower-sessions on one PostgreSQL
    Postgres,
    /// The same with a timeout that each request extends
    PostgresSliding,
    /// Tomcat 10 with `DeltaManager`
    TomcatDelta,
    /// The same with `channelSendOptions="6"`: a request waits for the other nodes
    TomcatDeltaSync,
    /// Tomcat 10 with `BackupManager`
    TomcatBackup,
    /// Tomcat 10 with our manager, and a `replica-node` beside each
    TomcatReplica,
    /// axum without sessions
    NoSessions,
}

impl Kind {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::AllToAll => "replica, all-to-all",
            Self::PrimaryBackup => "replica, primary-backup",
            Self::Store => "replica, tower-sessions",
            Self::Redis => "one Redis",
            Self::RedisReplicas => "Redis, 2 replicas, sliding",
            Self::Postgres => "PostgreSQL",
            Self::PostgresSliding => "PostgreSQL, sliding",
            Self::TomcatDelta => "Tomcat, DeltaManager",
            Self::TomcatDeltaSync => "Tomcat, DeltaManager, waiting",
            Self::TomcatBackup => "Tomcat, BackupManager",
            Self::TomcatReplica => "Tomcat, replica",
            Self::NoSessions => "no sessions",
        }
    }

    pub(crate) const fn is_ours(self) -> bool {
        self.runs_replica_node() || matches!(self, Self::Store)
    }

    /// Whether `--program` and `--baseline` apply.
    pub(crate) const fn runs_replica_node(self) -> bool {
        matches!(self, Self::AllToAll | Self::PrimaryBackup | Self::TomcatReplica)
    }

    pub(crate) const fn is_postgres(self) -> bool {
        matches!(self, Self::Postgres | Self::PostgresSliding)
    }

    pub(crate) const fn is_tomcat(self) -> bool {
        matches!(
            self,
            Self::TomcatDelta | Self::TomcatDeltaSync | Self::TomcatBackup | Self::TomcatReplica
        )
    }

    /// Number of copies of each session.
    pub(crate) const fn copies_per_session(self) -> usize {
        match self {
            Self::AllToAll
            | Self::Store
            | Self::RedisReplicas
            | Self::TomcatDelta
            | Self::TomcatDeltaSync
            | Self::TomcatReplica => NODES,
            Self::PrimaryBackup | Self::TomcatBackup => 2,
            Self::Redis | Self::Postgres | Self::PostgresSliding => 1,
            Self::NoSessions => 0,
        }
    }

    /// Fails with the package that has to be installed.
    pub(crate) fn check_requirements(self) -> Result<()> {
        let runs = |program| Command::new(program).arg("--version").output().is_ok();
        let (is_installed, packages) = match self {
            Self::AllToAll | Self::PrimaryBackup | Self::Store | Self::NoSessions => return Ok(()),
            Self::Redis | Self::RedisReplicas => (runs("redis-server"), "redis-server"),
            Self::Postgres | Self::PostgresSliding => (Postgres::programs().is_ok(), "postgresql"),
            Self::TomcatDelta
            | Self::TomcatDeltaSync
            | Self::TomcatBackup
            | Self::TomcatReplica => {
                (runs("javac") && class_path().is_ok(), "tomcat10-common default-jdk-headless")
            }
        };
        ensure!(
            is_installed,
            "{} needs `apt-get install {packages}`; use --only to skip it",
            self.title()
        );
        Ok(())
    }
}

/// Running nodes. Dropping this kills their processes.
pub(crate) struct Servers {
    pub(crate) addresses: Vec<SocketAddr>,
    backend: Backend,
}

enum Backend {
    Replica(Cluster),
    TomcatReplica { tomcats: Vec<Process>, nodes: Cluster },
    Postgres { nodes: Vec<Process>, database: Postgres },
    Others { processes: Vec<Process>, redis: Vec<SocketAddr>, has_sessions: bool },
}

impl Servers {
    pub(crate) fn start(kind: Kind, program: &NodeProgram, nodes: usize) -> Result<Self> {
        Self::start_with(kind, program, nodes, &[])
    }

    /// The same with further variables, if the service is `replica-node`.
    pub(crate) fn start_with(
        kind: Kind,
        program: &NodeProgram,
        nodes: usize,
        variables: &[(&str, &str)],
    ) -> Result<Self> {
        let mode = match kind {
            Kind::AllToAll => Mode::AllToAll,
            Kind::PrimaryBackup => Mode::PrimaryBackup,
            Kind::Redis | Kind::RedisReplicas => return with_redis(kind, nodes, None),
            Kind::Postgres | Kind::PostgresSliding => return with_postgres(kind, nodes, None),
            Kind::Store => return with_store(nodes),
            Kind::TomcatDelta => return tomcat("delta", nodes),
            Kind::TomcatDeltaSync => return tomcat("delta-sync", nodes),
            Kind::TomcatBackup => return tomcat("backup", nodes),
            Kind::TomcatReplica => return tomcat_with_nodes(program, nodes),
            Kind::NoSessions => return axum_nodes(nodes, &[], Vec::new(), Vec::new()),
        };
        let variables = &[variables, &[("REPLICA__REPLICATION__MODE", mode.name())]].concat();
        let servers = Self::start_cluster(program, nodes, Setup { variables, ..Setup::default() })?;
        servers.cluster().context("no cluster")?.wait_for_full_copies()?;
        Ok(servers)
    }

    /// The same with a delay in each direction between the nodes, or between them and their store.
    /// The relays run in this program, so their processor time does not count.
    pub(crate) fn start_distant(
        kind: Kind,
        program: &NodeProgram,
        delay: Duration,
    ) -> Result<Option<Self>> {
        let mode = match kind {
            Kind::AllToAll => Mode::AllToAll,
            Kind::PrimaryBackup => Mode::PrimaryBackup,
            Kind::Redis | Kind::RedisReplicas => {
                return with_redis(kind, NODES, Some(delay)).map(Some);
            }
            Kind::Postgres | Kind::PostgresSliding => {
                return with_postgres(kind, NODES, Some(delay)).map(Some);
            }
            Kind::Store
            | Kind::TomcatDelta
            | Kind::TomcatDeltaSync
            | Kind::TomcatBackup
            | Kind::TomcatReplica
            | Kind::NoSessions => return Ok(None),
        };
        let variables = &[("REPLICA__REPLICATION__MODE", mode.name())];
        let setup = Setup { variables, proxy_seed: Some(0), ..Setup::default() };
        let servers = Self::start_cluster(program, NODES, setup)?;
        servers.cluster().context("no cluster")?.delay_all_links(delay)?;
        Ok(Some(servers))
    }

    pub(crate) fn replica_with(program: &NodeProgram, variables: &[(&str, &str)]) -> Result<Self> {
        Self::start_cluster(program, NODES, Setup { variables, ..Setup::default() })
    }

    pub(crate) fn start_cluster(
        program: &NodeProgram,
        nodes: usize,
        setup: Setup<'_>,
    ) -> Result<Self> {
        // Without it, the nodes would mark their sessions, which no application does.
        let variables = &[setup.variables, &[("REPLICA__APP__CONTRACT", "true")]].concat();
        let mut cluster = Cluster::prepare(program, nodes, Setup { variables, ..setup })?;
        cluster.start_nodes(0..nodes)?;
        cluster.wait_until_connected()?;
        let addresses = (0..nodes).map(|node| cluster.http(node)).collect();
        Ok(Self { addresses, backend: Backend::Replica(cluster) })
    }

    pub(crate) fn has_sessions(&self) -> bool {
        !matches!(self.backend, Backend::Others { has_sessions: false, .. })
    }

    /// The cluster, if the service is `replica-node`.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        match &self.backend {
            Backend::Replica(cluster) => Some(cluster),
            Backend::TomcatReplica { .. } | Backend::Postgres { .. } | Backend::Others { .. } => {
                None
            }
        }
    }

    /// Bytes that the nodes have sent to each other, without IP and UDP headers. Only
    /// `replica-node` counts them.
    pub(crate) fn bytes_between_nodes(&self) -> Result<Option<u64>> {
        self.sum_of("network.bytes_sent")
    }

    /// The same for deltas.
    pub(crate) fn deltas_sent(&self) -> Result<Option<u64>> {
        self.sum_of("counters.deltas_sent")
    }

    fn sum_of(&self, counter: &str) -> Result<Option<u64>> {
        let Some(cluster) = self.cluster() else { return Ok(None) };
        let running = cluster.running().into_iter();
        running.map(|node| cluster.counter(node, counter)).sum::<Result<_>>().map(Some)
    }

    /// What the nodes have sent to each other since `before`, for each write.
    pub(crate) fn bytes_per_write(&self, before: Option<u64>, writes: u64) -> Result<Option<f64>> {
        let change = self.bytes_between_nodes()?.zip(before).map(|(now, before)| now - before);
        Ok(change.map(|bytes| bytes as f64 / writes as f64))
    }

    /// Processor time of all processes, including those of the store.
    pub(crate) fn cpu_time(&self) -> Result<Duration> {
        match &self.backend {
            Backend::Replica(cluster) => cpu_time_of(cluster),
            Backend::TomcatReplica { tomcats, nodes } => {
                tomcats.iter().map(Process::cpu_time).chain([cpu_time_of(nodes)]).sum()
            }
            Backend::Postgres { nodes, database } => {
                nodes.iter().map(Process::cpu_time).chain([database.cpu_time()]).sum()
            }
            Backend::Others { processes, .. } => processes.iter().map(Process::cpu_time).sum(),
        }
    }

    /// Allocated memory of all processes, including Redis.
    pub(crate) fn memory_bytes(&self) -> Result<u64> {
        let mut bytes = match &self.backend {
            Backend::Others { redis, .. } => {
                redis.iter().copied().map(redis_memory_bytes).sum::<Result<u64>>()?
            }
            Backend::TomcatReplica { nodes, .. } => nodes
                .running()
                .into_iter()
                .map(|node| allocated_bytes(nodes.http(node)))
                .sum::<Result<u64>>()?,
            Backend::Replica(_) => 0,
            Backend::Postgres { .. } => anyhow::bail!("PostgreSQL keeps its sessions on a disk"),
        };
        for address in &self.addresses {
            bytes += allocated_bytes(*address)?;
        }
        Ok(bytes)
    }
}

fn cpu_time_of(cluster: &Cluster) -> Result<Duration> {
    cluster.running().into_iter().map(|node| cluster.process(node)?.cpu_time()).sum()
}

fn allocated_bytes(http: SocketAddr) -> Result<u64> {
    Ok(Client::new().get_ok(http, "/mem")?.body.parse()?)
}

/// A primary and its replicas, without persistence. Returns them and their addresses, in that order.
pub(crate) fn start_redis(copies: usize) -> Result<(Vec<Process>, Vec<SocketAddr>)> {
    let addresses = free_tcp_ports(copies)?;
    let words = |address: &SocketAddr| [address.ip().to_string(), address.port().to_string()];
    let mut processes = Vec::new();
    // A replica writes its first copy to a file, and another one would start from that.
    let folder = tempfile::tempdir()?;
    for address in &addresses {
        let [ip, port] = words(address);
        let mut redis = Command::new("redis-server");
        redis.args(["--save", "", "--protected-mode", "no", "--repl-diskless-sync-delay", "0"]);
        redis.args(["--bind", &ip, "--port", &port, "--dbfilename", &port]);
        redis.arg("--dir").arg(folder.path());
        if *address != addresses[0] {
            redis.arg("--replicaof").args(words(&addresses[0]));
        }
        let redis = Process::start(&mut redis)?;
        let is_primary = processes.is_empty();
        redis.wait_for_line(if is_primary {
            "Ready to accept"
        } else {
            "Finished with success"
        })?;
        processes.push(redis);
    }
    Ok((processes, addresses))
}

pub(crate) fn with_redis(kind: Kind, nodes: usize, delay: Option<Duration>) -> Result<Servers> {
    let (processes, addresses) = start_redis(kind.copies_per_session())?;
    let primary = addresses[0];
    let address = delay.map_or(Ok(primary), |delay| relay::start(primary, delay))?;
    let mut arguments = vec![format!("--redis={address}")];
    arguments.extend((kind == Kind::RedisReplicas).then(|| "--sliding".to_owned()));
    axum_nodes(nodes, &arguments, addresses, processes)
}

fn with_postgres(kind: Kind, nodes: usize, delay: Option<Duration>) -> Result<Servers> {
    let database = Postgres::start()?;
    let address =
        delay.map_or(Ok(database.address), |delay| relay::start(database.address, delay))?;
    let mut arguments = vec![format!("--postgres={address}")];
    arguments.extend((kind == Kind::PostgresSliding).then(|| "--sliding".to_owned()));
    let (addresses, nodes) = start_axum(nodes, &arguments)?;
    Ok(Servers { addresses, backend: Backend::Postgres { nodes, database } })
}

fn with_store(nodes: usize) -> Result<Servers> {
    let seeds: Vec<String> = free_udp_ports(nodes)?.iter().map(ToString::to_string).collect();
    let secret: String = (0..64).map(|_| fastrand::digit(16)).collect();
    let mut processes = Vec::new();
    for listen in &seeds {
        let mut node = Command::new(std::env::current_exe()?);
        node.args(["axum-service", "--store"])
            .env("REPLICA__CLUSTER__SECRET", &secret)
            .env("REPLICA__CLUSTER__SEEDS", seeds.join(","))
            .env("REPLICA__CLUSTER__EXPECT", nodes.to_string())
            .env("REPLICA__PERSISTENCE__ENABLED", "false")
            .env("REPLICA__NODE__LISTEN", listen);
        processes.push(Process::start(&mut node)?);
    }
    let addresses: Vec<_> = processes.iter().map(ready_address).collect::<Result<_>>()?;
    for (address, process) in addresses.iter().zip(&processes) {
        wait_until("the node serves", || Client::new().get_ok(*address, "/health").is_ok())
            .with_context(|| process.errors())?;
    }
    let backend = Backend::Others { processes, redis: Vec::new(), has_sessions: true };
    Ok(Servers { addresses, backend })
}

fn axum_nodes(
    nodes: usize,
    arguments: &[String],
    redis: Vec<SocketAddr>,
    mut processes: Vec<Process>,
) -> Result<Servers> {
    let (addresses, nodes) = start_axum(nodes, arguments)?;
    processes.extend(nodes);
    let has_sessions = !redis.is_empty();
    Ok(Servers { addresses, backend: Backend::Others { processes, redis, has_sessions } })
}

fn start_axum(nodes: usize, arguments: &[String]) -> Result<(Vec<SocketAddr>, Vec<Process>)> {
    let start = |_| {
        let mut node = Command::new(std::env::current_exe()?);
        let node = Process::start(node.arg("axum-service").args(arguments))?;
        Ok((ready_address(&node)?, node))
    };
    (0..nodes).map(start).collect()
}

pub(crate) fn tomcat(manager: &str, nodes: usize) -> Result<Servers> {
    let class_path = class_path()?;
    let members: Vec<String> = free_tcp_ports(nodes)?.iter().map(ToString::to_string).collect();
    let mut processes = Vec::new();
    for node in 0..nodes {
        let mut java = Command::new("java");
        java.args(["-cp", &class_path, TOMCAT_SERVICE, manager, &node.to_string()]).args(&members);
        let java = Process::start(&mut java)?;
        java.wait_for_line("started")?;
        processes.push(java);
    }
    let addresses = processes.iter().map(ready_address).collect::<Result<_>>()?;
    let backend = Backend::Others { processes, redis: Vec::new(), has_sessions: true };
    Ok(Servers { addresses, backend })
}

fn tomcat_with_nodes(program: &NodeProgram, count: usize) -> Result<Servers> {
    // The benchmark reads `/status.json` and `/mem`.
    let variables = &[("REPLICA__APP__CONTRACT", "true")];
    let mut nodes = Cluster::prepare(program, count, Setup { variables, ..Setup::default() })?;
    let ports = free_tcp_ports(count)?;
    for (node, port) in ports.iter().enumerate() {
        nodes.set_variables(node, [("REPLICA__RESP__LISTEN", port.to_string())]);
    }
    nodes.start_nodes(0..count)?;
    nodes.wait_until_connected()?;
    let jar = nodes.path("replica-tomcat.jar");
    build_jar(&jar)?;
    let class_path = format!("{}:{}", class_path()?, jar.display());
    let mut tomcats = Vec::new();
    let mut addresses = Vec::new();
    for port in ports {
        let mut java = Command::new("java");
        java.args(["-cp", &class_path, TOMCAT_SERVICE, "replica", &port.to_string()]);
        let java = Process::start(&mut java)?;
        addresses.push(ready_address(&java)?);
        tomcats.push(java);
    }
    Ok(Servers { addresses, backend: Backend::TomcatReplica { tomcats, nodes } })
}

fn ready_address(process: &Process) -> Result<SocketAddr> {
    let line = process.wait_for_line("ready ")?;
    let address = line.split(' ').find_map(|field| field.strip_prefix("http="));
    Ok(address.context("the ready line has no HTTP address")?.parse()?)
}

/// Tomcat's libraries, without their translations and the duplicates that have a version.
fn class_path() -> Result<String> {
    let files = std::fs::read_dir(JAVA_LIBRARIES)?;
    let files = files.map(|file| Ok(file?.path())).collect::<Result<Vec<PathBuf>>>()?;
    let is_needed = |file: &Path| {
        let name = file.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        name.starts_with("tomcat10-")
            && !name.contains("-i18n-")
            && !name.ends_with(|last: char| last.is_ascii_digit())
    };
    let files: Vec<String> = files
        .iter()
        .filter(|file| is_needed(file))
        .map(|file| file.display().to_string())
        .collect();
    ensure!(!files.is_empty(), "{JAVA_LIBRARIES} has no tomcat10-*.jar");
    Ok(files.join(":"))
}

fn redis_memory_bytes(redis: SocketAddr) -> Result<u64> {
    let mut stream = TcpStream::connect(redis)?;
    stream.write_all(b"INFO memory\r\n")?;
    for line in BufReader::new(stream).lines() {
        if let Some(bytes) = line?.strip_prefix("used_memory:") {
            return Ok(bytes.trim().parse()?);
        }
    }
    anyhow::bail!("Redis does not report its memory")
}
