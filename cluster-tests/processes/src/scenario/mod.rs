//! Named scenarios: a cluster under load, a fault or a change, and a check of every response.
//!
//! Settings decide how long a fault lasts. Everything after it is awaited as a condition. Each
//! scenario runs in both replication modes, unless it concerns only one of them.

mod applications;
mod cpu_starvation;
mod duplicate_name;
mod flood;
mod full_stop;
mod hostile;
mod hot_session;
mod joins;
mod large_cluster;
mod large_merge;
mod large_sessions;
mod leave_redis;
mod load_surge;
mod load_test;
mod measurements;
mod memory_rule;
mod mode_change;
mod process_faults;
mod recipes;
mod report;
mod rotation;
mod scale;
mod sizing;
mod slot_owners;
mod status_line;
mod tomcat;
mod untouched_sessions;
mod upgrade;

use std::time::Duration;

use anyhow::Result;
use clap::{Parser, ValueEnum};

pub(crate) use load_test::LOG_LEVEL;
pub use load_test::ScenarioRun;
pub(crate) use load_test::{LoadTest, Role};
pub(crate) use mode_change::change_mode;
pub(crate) use process_faults::restart_each;
pub(crate) use recipes::recipe;
pub use recipes::{Balancing, ROUTE_COOKIE, start_haproxy};
pub use report::{ScenarioReport, print_table};
pub use status_line::StatusLine;
pub use upgrade::upgrade_from;

/// The comments are the help of `cargo x cluster`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Each node is stopped with SIGTERM and started again, one after another
    RollingRestart,
    /// Nodes of the previous release are upgraded, downgraded, and upgraded again
    Upgrade,
    /// Three deploys replace the secret
    Rotation,
    /// Fixed members of the previous release are upgraded, downgraded, and upgraded again
    UpgradeFixed,
    /// Nodes are killed and started again at once
    KillRestart,
    /// An operator changes the mode of the running cluster, and changes it back
    ModeChange,
    /// Twenty nodes join a cluster of three at the same time
    JoinMany,
    /// An operator drains nodes
    Drain,
    /// Nodes with persistence.dir get full and slow disks; then all are killed at once, again and
    /// again, with logouts in flight
    FullStop,
    /// In a large cluster three nodes crash one after another, then as many at once as there are
    /// backups, then one more: only sessions without a copy on other nodes may be lost
    Scale,
    /// Benchmark: the processor time, traffic and memory of an idle node of 3, 10, 20 and 30
    Sizing,
    /// Nodes with the memory that the manual advises are filled with sessions, and then with keys;
    /// one crashes and returns
    MemoryRule,
    /// One of three nodes is cut off, receives 300 MB of new sessions, and returns
    MinorityLarge,
    /// Sessions are large, and the network loses 2 % or carries 400 kB/s
    LargeSessions,
    /// A second process uses the name of a node: the leader, a voter, another node
    DuplicateName,
    /// A node gets about a tenth of a processor: the leader, a voter, another node
    CpuStarvation,
    /// Five times as many clients send requests for a while, without a pause
    Surge,
    /// Millions of visits, logins and logouts against a memory limit
    Flood,
    /// One session, and then one user, gets as much traffic as all others together
    HotSession,
    /// An attacker with the certificate of a member floods the nodes; others connect without one
    Hostile,
    /// Events over TLS, rolling restarts and a crash behind configs/nginx.conf, with and without routes
    Nginx,
    /// The same behind configs/haproxy.cfg
    Haproxy,
    /// configs/sidecar/haproxy.cfg takes an instance out if its application or its node fails
    HaproxySidecar,
    /// A real Kubernetes runs configs/kubernetes: rollouts, evictions, and a stop of all pods
    Kubernetes,
    /// A real Kubernetes runs the chart: an upgrade, a rollback, the loss of a machine, and an
    /// uninstall with persistence
    Helm,
    /// The chart stalls the rollout of versions that crash soon after their start
    BadDeploys,
    /// A Prometheus scrapes nodes, and answers each query of the dashboard
    Dashboard,
    /// Applications in other languages keep their sessions in the Redis port, through a stop of all
    /// nodes and a crash
    Applications,
    /// The same applications keep their users while their node refuses, dies, is down, starts
    /// without a majority, and restarts
    AppOutages,
    /// Flask and PHP switch from a Redis to the port under load, and back
    LeaveRedis,
    /// Benchmark: a million keys move from a Redis to the port, and back
    MoveKeys,
    /// Three Tomcats share sessions through our manager: Tomcat's examples, logins, races, a crash
    /// and a rolling restart. Needs Debian's tomcat10, tomcat10-examples and default-jdk-headless
    Tomcat,
    /// The same requests go to Tomcat's own cluster and to our manager; also outages, costs, the switch and
    /// the released jar. `cargo x recipes tomcat` runs it on Tomcat 9, 10.1 and 11
    TomcatProbe,
}

impl Scenario {
    /// All scenarios except the flood, which takes as long as all others together, the benchmarks,
    /// and those that need other programs.
    pub fn all() -> Vec<Self> {
        let by_name = [
            Self::Flood,
            Self::Sizing,
            Self::MemoryRule,
            Self::Nginx,
            Self::Haproxy,
            Self::HaproxySidecar,
            Self::Kubernetes,
            Self::Helm,
            Self::BadDeploys,
            Self::Dashboard,
            Self::Applications,
            Self::AppOutages,
            Self::LeaveRedis,
            Self::MoveKeys,
            Self::Tomcat,
            Self::TomcatProbe,
        ];
        let all = Self::value_variants().iter().copied();
        all.filter(|scenario| !by_name.contains(scenario)).collect()
    }

    /// Short scenarios of different kinds.
    pub fn quick() -> Vec<Self> {
        vec![Self::KillRestart, Self::ModeChange]
    }

    /// The modes that the scenario concerns.
    pub const fn modes(self) -> &'static [Mode] {
        if self.has_large_cluster() {
            return &[Mode::PrimaryBackup];
        }
        if matches!(self, Self::Flood | Self::UpgradeFixed) {
            // In a flood, every node must remember everything. Fixed members have no other mode.
            return &[Mode::AllToAll];
        }
        &[Mode::AllToAll, Mode::PrimaryBackup]
    }

    /// Whether there are more nodes than the machine has cores.
    pub const fn has_large_cluster(self) -> bool {
        matches!(self, Self::Scale | Self::JoinMany | Self::Sizing)
    }

    /// The name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    pub fn run(self, run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
        match self {
            Self::RollingRestart => process_faults::rolling_restart(run),
            Self::Upgrade | Self::UpgradeFixed => {
                upgrade_from(&crate::compat::Release::latest()?, self, run)
            }
            Self::Rotation => rotation::rotation(run),
            Self::KillRestart => process_faults::kill_and_restart(run),
            Self::ModeChange => mode_change::mode_change(run),
            Self::JoinMany => joins::join_many(run),
            Self::Drain => process_faults::drain(run),
            Self::FullStop => full_stop::full_stops(run),
            Self::Scale => scale::crashes(run),
            Self::Sizing => sizing::sizing(run),
            Self::MemoryRule => memory_rule::memory_rule(run),
            Self::MinorityLarge => large_merge::large_merge(run),
            Self::LargeSessions => large_sessions::large_sessions(run),
            Self::DuplicateName => duplicate_name::duplicate_name(run),
            Self::CpuStarvation => cpu_starvation::cpu_starvation(run),
            Self::Surge => load_surge::surge(run),
            Self::Flood => flood::flood(run),
            Self::HotSession => hot_session::hot_session_and_user(run),
            Self::Hostile => hostile::all_attacks(run),
            Self::Nginx => {
                recipes::check_event_stream()?;
                recipes::check_forwarding(&recipes::NGINX)?;
                recipes::rolling_restarts(run, &recipes::NGINX)
            }
            Self::Haproxy => {
                recipes::check_forwarding(&recipes::HAPROXY)?;
                recipes::rolling_restarts(run, &recipes::HAPROXY)
            }
            Self::HaproxySidecar => recipes::haproxy_with_sidecars(run),
            Self::Kubernetes => recipes::manifests(run),
            Self::BadDeploys => recipes::bad_deploys(run),
            Self::Helm => recipes::helm(run),
            Self::Dashboard => recipes::dashboard(run),
            Self::Applications => applications::applications(run),
            Self::AppOutages => applications::outages(run),
            Self::LeaveRedis => leave_redis::leave_redis(run),
            Self::MoveKeys => leave_redis::move_keys(run),
            Self::Tomcat => tomcat::tomcat(run),
            Self::TomcatProbe => tomcat::probe(run),
        }
    }
}

/// The replication mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// Every node has a copy of every session
    #[default]
    AllToAll,
    /// A primary and its backups have copies of a session
    PrimaryBackup,
}

impl Mode {
    /// The name in a configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::AllToAll => "all-to-all",
            Self::PrimaryBackup => "primary-backup",
        }
    }

    pub(crate) const fn other(self) -> Self {
        match self {
            Self::AllToAll => Self::PrimaryBackup,
            Self::PrimaryBackup => Self::AllToAll,
        }
    }

    /// Number of nodes with a copy of each session.
    fn copies(self, nodes: usize, backups: usize) -> usize {
        match self {
            Self::AllToAll => nodes,
            Self::PrimaryBackup => nodes.min(1 + backups),
        }
    }
}

// The comments of the fields are the help of `cargo x cluster`.
#[derive(Debug, Clone, Parser)]
pub struct Options {
    /// Run two short scenarios, each in its shortest form
    #[arg(long)]
    pub quick: bool,
    /// Concurrent clients: 16, in most scenarios
    #[arg(long, value_name = "N")]
    clients: Option<usize>,
    /// Pause of each client between two requests, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 20)]
    think_time: u64,
    /// Sessions that exist before the fault: 10,000, in some scenarios fewer
    #[arg(long, value_name = "N")]
    sessions: Option<usize>,
    /// Length of each fault, attack, load or measurement, in seconds: 12, in most scenarios
    #[arg(long, value_name = "SECONDS")]
    fault_seconds: Option<u64>,
    /// Visits in `flood`; one in five logs in and out
    #[arg(long, value_name = "N", default_value_t = 5_000_000)]
    visits: usize,
    /// Memory limit of `flood` (limits.memory), in MiB
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    memory: u64,
    /// Size of the values of a session or key in `memory-rule`
    #[arg(long, value_name = "BYTES", default_value_t = 200)]
    value_bytes: usize,
    /// Number of stops in `full-stop`
    #[arg(long, value_name = "N", default_value_t = 50)]
    full_stops: usize,
    /// Run only this one in `applications` and `app-outages`; can be given more than once
    #[arg(long = "application", value_name = "NAME")]
    applications: Vec<crate::applications::Application>,
}

impl Default for Options {
    fn default() -> Self {
        Self::parse_from(["cluster"])
    }
}

/// The options, completed with the defaults of a scenario.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The mode at the start.
    pub mode: Mode,
    /// Backups of each session in [`Mode::PrimaryBackup`].
    backups: usize,
    pub clients: usize,
    /// Sessions that exist before the fault, in scenarios that need many.
    pub sessions: usize,
    /// Length of each fault, attack, load or measurement.
    pub fault: Duration,
    options: Options,
}

impl Settings {
    pub fn new(mode: Mode, options: &Options) -> Self {
        let (fault, options) = (Duration::from_secs(12), options.clone());
        Self { mode, backups: 1, clients: 16, sessions: 10_000, fault, options }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "most scenarios use the defaults")]
    pub fn for_scenario(scenario: Scenario, mode: Mode, options: &Options) -> Self {
        let (default, fault) = (Self::new(mode, options), Duration::from_secs);
        let default = match scenario {
            // All nodes share a few cores, and the load is not what is tested.
            Scenario::Scale | Scenario::JoinMany => {
                Self { backups: 2, clients: 4, sessions: 3_000, ..default }
            }
            // One of the backups is the attacker. An attack lasts longer than a node waits for the
            // end of a handshake.
            Scenario::Hostile => Self { backups: 2, sessions: 300, fault: fault(4), ..default },
            // The system counts processor time in steps of 10 ms.
            Scenario::Sizing => Self { sessions: 1_000, fault: fault(30), ..default },
            // With the default values, the rule then gives more than its smallest container.
            Scenario::MemoryRule => Self { sessions: 200_000, ..default },
            Scenario::MinorityLarge => Self { sessions: 5_000, ..default },
            Scenario::HotSession => Self { sessions: 300, fault: fault(10), ..default },
            // The previous release is built without optimisation.
            Scenario::Upgrade | Scenario::UpgradeFixed => Self { sessions: 500, ..default },
            // The load only shows whether requests fail.
            Scenario::Rotation
            | Scenario::Kubernetes
            | Scenario::Helm
            | Scenario::BadDeploys
            | Scenario::Dashboard => Self { clients: 8, sessions: 500, ..default },
            Scenario::MoveKeys => Self { sessions: 1_000_000, ..default },
            Scenario::Surge => Self { fault: fault(20), ..default },
            _ => default,
        };
        Self {
            clients: options.clients.unwrap_or(default.clients),
            sessions: options.sessions.unwrap_or(default.sessions),
            fault: options.fault_seconds.map_or(default.fault, fault),
            ..default
        }
    }
}
