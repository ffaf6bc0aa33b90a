//! The nodes of a run: starts and ends their processes, and waits until they are healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use replica::{Config, Status};
use test_support::addresses::Nodes;
use test_support::client::{Client, RequestError, Response};
use test_support::program::node_name;
use test_support::wait::wait_for_within;
use tracing::info;
use virtual_os::{DiskImage, Machine};

use crate::name_server::{DNS_NAME, Entry, NameServer};
use crate::network::{LOOPBACK, Network, PUBLIC, ROUTED, address_of, both_ways};
use crate::process::{App, Process};

pub(crate) use crate::name_server::Listing;
pub(crate) use crate::process::Site;

const SECRET: &str = "5f1c9e0a7b3d48e2a6c4f09b1d7e3a85c2b6490fe8d1a73c5b9e04f6a2d8c713";

/// `cluster.return_within`. It is shorter than the default, so that many runs outlast it.
pub(crate) const RETURN_WITHIN: Duration = Duration::from_secs(30);

/// A cluster with little data is healthy this soon after its last fault (promises P6 and P7).
pub(crate) const HEALS_WITHIN: Duration = Duration::from_secs(30);

/// The limits of the steps of a stop: `node.drain_grace`, `node.drain_timeout`, the flush, and
/// closing the links.
const STOPS_WITHIN: Duration = Duration::from_secs(1 + 60 + 30 + 5);

/// For calls other than requests. Some create thousands of sessions.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Mode {
    AllToAll,
    PrimaryBackup,
}

impl Mode {
    pub(crate) const BOTH: [Self; 2] = [Self::AllToAll, Self::PrimaryBackup];

    pub(crate) const fn other(self) -> Self {
        match self {
            Self::AllToAll => Self::PrimaryBackup,
            Self::PrimaryBackup => Self::AllToAll,
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AllToAll => "all-to-all",
            Self::PrimaryBackup => "primary-backup",
        })
    }
}

/// Why a running node misses the writes of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Two sides may serve, at once or in turn.
    Halves,
    /// The node pauses, or is cut off from the side with the quorum.
    Minority,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Sigterm,
    Sigkill,
    PowerLoss,
}

/// As a value of [`Host::settings`], this removes the key.
pub(crate) const UNSET: &str = "";

/// What outlives the processes of a node.
#[derive(Default)]
pub(crate) struct Host {
    /// How often it has got a new name, and a new address. The next process takes them.
    pub(crate) renames: u8,
    pub(crate) moves: u8,
    /// For its next process, these override the settings of the cluster.
    pub(crate) settings: Vec<(&'static str, String)>,
    /// As the last process has left it.
    pub(crate) disk: DiskImage,
    pub(crate) is_disk_full: bool,
    pub(crate) sync_time: Duration,
    pub(crate) wall_ahead_ms: i64,
    has_passed_probe: bool,
    is_switched_off: bool,
    boots: u64,
    starts: usize,
    process: Option<Arc<Process>>,
}

impl Host {
    fn apply_to(&self, machine: &Machine) {
        machine.set_boot(self.boots);
        machine.set_disk_full(self.is_disk_full);
        machine.set_sync_time(self.sync_time);
        machine.set_wall_ahead_ms(self.wall_ahead_ms);
    }
}

pub(crate) struct Cluster {
    pub(crate) mode: Mode,
    pub(crate) seed: u64,
    pub(crate) network: &'static Network,
    pub(crate) dns_lag: Mutex<Duration>,
    /// The network between the nodes comes up this long after the start of each, like a VPN.
    pub(crate) network_delay: Mutex<Duration>,
    pub(crate) name_server: Mutex<NameServer>,
    /// See [`listen_on_all_addresses`](Self::listen_on_all_addresses).
    listens_on_all: AtomicBool,
    /// The configuration of the next processes, with values in TOML.
    settings: Mutex<BTreeMap<&'static str, String>>,
    hosts: Mutex<BTreeMap<usize, Host>>,
    /// When a node has ended without a chance to hand its data to all others.
    losses: Mutex<Vec<(Instant, usize)>>,
    isolations: Mutex<Vec<(Isolation, Instant)>>,
    site: Mutex<Site>,
}

impl Cluster {
    pub(crate) fn new(mode: Mode, seed: u64) -> Self {
        let cluster = Self {
            mode,
            seed,
            name_server: Mutex::default(),
            listens_on_all: AtomicBool::new(false),
            network: Network::start(),
            dns_lag: Mutex::default(),
            network_delay: Mutex::default(),
            settings: Mutex::default(),
            hosts: Mutex::default(),
            losses: Mutex::default(),
            isolations: Mutex::default(),
            site: Mutex::default(),
        };
        cluster.set("cluster.secret", SECRET);
        cluster.set("cluster.seeds", [format!("{DNS_NAME}:7001")]);
        cluster.set("cluster.return_within", format!("{RETURN_WITHIN:?}"));
        cluster.set("replication.mode", mode.to_string());
        cluster.set("node.drain_grace", "1s");
        cluster.set("limits.memory", "1GiB");
        cluster.set("session.cookie.secure", false);
        cluster
    }

    /// Sets a key of the configuration for the processes that start from now on.
    pub(crate) fn set(&self, key: &'static str, value: impl fmt::Debug) {
        self.settings.lock().insert(key, format!("{value:?}"));
    }

    /// The seeds are the addresses of these nodes, instead of a DNS name.
    pub(crate) fn set_seeds(&self, nodes: impl IntoIterator<Item = usize>) {
        let seeds: Vec<_> = nodes.into_iter().map(|node| self.address(node)).collect();
        seeds.iter().for_each(|seed| self.network.close_port(*seed));
        self.set("cluster.seeds", Vec::from_iter(seeds.iter().map(ToString::to_string)));
    }

    pub(crate) fn set_listing(&self, listing: Listing) {
        self.name_server.lock().listing = listing;
        self.publish_names();
    }

    /// Brings DNS up to date with the readiness of the nodes, and with the time.
    pub(crate) fn refresh_names(&self) {
        if matches!(self.name_server.lock().listing, Listing::Ready | Listing::ReadyOrFailure) {
            for node in self.running() {
                let is_ready = self.is_ready(node);
                self.host(node, |host| host.has_passed_probe = is_ready);
            }
        }
        self.publish_names();
    }

    /// As by default, `node.listen` is a wildcard, and each node must find out its own address. Call
    /// this first, because the machines get other addresses: nodes distrust those of loopback.
    pub(crate) fn listen_on_all_addresses(&self) {
        self.listens_on_all.store(true, Relaxed);
    }

    /// The first nodes are fixed members, instead of finding each other.
    pub(crate) fn fix_members(&self, nodes: usize) {
        self.set("cluster.members", format_args!("{}", self.member_list(0..nodes)));
        self.set("replication.mode", Mode::AllToAll.to_string());
        self.settings.lock().remove("cluster.seeds");
    }

    /// A value for `cluster.members`.
    pub(crate) fn member_list(&self, nodes: impl Iterator<Item = usize>) -> String {
        let members = nodes.map(|node| format!("{} = '{}'", node_name(node), self.address(node)));
        format!("{{ {} }}", Vec::from_iter(members).join(", "))
    }

    /// Call it before the first start.
    pub(crate) fn set_site(&self, site: Site) {
        *self.site.lock() = site;
    }

    pub(crate) fn site(&self) -> Site {
        *self.site.lock()
    }

    /// A node that finds no other then founds a cluster in the end, whatever its seeds say.
    pub(crate) fn allow_lone_founders(&self) {
        self.set("cluster.expect", 1);
    }

    pub(crate) fn keep_logs(&self) {
        self.set("persistence.dir", ".");
    }

    /// Reads or changes the surroundings of a node.
    pub(crate) fn host<T>(&self, node: usize, change: impl FnOnce(&mut Host) -> T) -> T {
        let mut hosts = self.hosts.lock();
        let host = hosts.entry(node).or_default();
        let result = change(host);
        host.process.iter().for_each(|process| host.apply_to(process.machine));
        result
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        let hosts = self.hosts.lock();
        hosts.keys().copied().filter(|node| hosts[node].process.is_some()).collect()
    }

    /// True from a power loss until the next start. The machine then refuses no connection.
    pub(crate) fn is_switched_off(&self, node: usize) -> bool {
        self.host(node, |host| host.is_switched_off)
    }

    pub(crate) fn any_running(&self) -> usize {
        fastrand::choice(self.running()).expect("a node runs")
    }

    pub(crate) fn process(&self, node: usize) -> Result<Arc<Process>, RequestError> {
        let process = self.host(node, |host| host.process.clone());
        process.ok_or_else(|| RequestError::NotSent("the node is down".to_owned()))
    }

    /// Starts the first nodes together, and waits until they are healthy.
    pub(crate) fn form(&self, nodes: usize) -> Result<()> {
        (0..nodes).try_for_each(|node| self.start(node))?;
        self.await_health(HEALS_WITHIN)
    }

    pub(crate) fn start(&self, node: usize) -> Result<()> {
        let name = match self.host(node, |host| host.renames) {
            0 => node_name(node),
            renames => format!("{}-{renames}", node_name(node)),
        };
        info!("{name} starts at {}", self.address(node));
        self.set("node.name", &name);
        let address = self.address(node);
        if self.listens_on_all.load(Relaxed) {
            self.set("node.listen", format!("0.0.0.0:{}", address.port()));
        } else {
            self.set("node.listen", address.to_string());
        }
        let line = |(key, value)| format!("{key} = {value}\n");
        let mut settings = self.settings.lock().clone();
        settings.extend(self.host(node, |host| host.settings.clone()));
        settings.retain(|_, value| value != UNSET);
        if !settings.contains_key("persistence.dir") {
            settings.insert("persistence.enabled", false.to_string());
        }
        let toml: String = settings.into_iter().map(line).collect();
        let network_delay = *self.network_delay.lock();
        self.network.keep_offline(node, network_delay);
        self.host(node, |host| {
            ensure!(host.process.is_none(), "{name} is running");
            host.starts += 1;
            host.is_switched_off = false;
            let folder = PathBuf::from(format!("{name}.{}", host.starts));
            let machine = Machine::new(&name);
            machine.set_address(address.ip());
            machine.set_early_source(address_of(PUBLIC, node, host.moves).ip(), network_delay);
            machine.mount(&folder, &host.disk)?;
            let config = Config::from_toml(&toml, folder)?;
            // Inside the process, a missing file would end the whole run.
            config.token_keys()?;
            host.process = Some(Process::start(machine, config, self.site()));
            Ok(())
        })?;
        self.publish_names();
        Ok(())
    }

    /// Ends these processes at once, and waits until they are gone.
    pub(crate) fn end(&self, nodes: &[usize], end: End) -> Result<()> {
        for &node in nodes {
            let process = self.process(node)?;
            info!("{}: {end:?}", process.machine.name());
            if end == End::Sigterm { process.terminate() } else { process.kill() }
        }
        for &node in nodes {
            let process = self.process(node)?;
            let what = format!("{} stops", process.machine.name());
            let has_ended = || process.has_ended().then_some(());
            wait_for_within(&what, STOPS_WITHIN, POLL_INTERVAL, has_ended)?;
            // The exit of a process ends its other threads.
            process.kill();
            let disk = if end == End::PowerLoss {
                self.network.switch_off(self.address(node));
                process.machine.disk_image_after_power_loss(&mut fastrand::Rng::new())?
            } else {
                self.network.close_port(self.address(node));
                process.machine.disk_image()?
            };
            self.host(node, |host| {
                host.disk = disk;
                host.boots += u64::from(end == End::PowerLoss);
                host.is_switched_off = end == End::PowerLoss;
                host.process = None;
                host.has_passed_probe = false;
            });
            let ip = self.address(node).ip();
            self.name_server.lock().handle_end(ip);
            if end != End::Sigterm || self.network.has_cuts() {
                self.note_loss(node);
            }
        }
        self.publish_names();
        Ok(())
    }

    /// This node has just ended, and may have taken writes with it.
    pub(crate) fn note_loss(&self, node: usize) {
        self.losses.lock().push((Instant::now(), node));
    }

    /// From now on, some node runs without the latest writes of the others.
    pub(crate) fn note_isolation(&self, isolation: Isolation) {
        self.isolations.lock().push((isolation, Instant::now()));
    }

    /// Each one, and when it has begun.
    pub(crate) fn isolations(&self) -> Vec<(Isolation, Instant)> {
        self.isolations.lock().clone()
    }

    /// The nodes that have crashed since that time, or have stopped during a cut.
    pub(crate) fn nodes_lost_since(&self, time: Instant) -> BTreeSet<usize> {
        let losses = self.losses.lock();
        losses.iter().filter(|(at, _)| *at >= time).map(|(_, node)| *node).collect()
    }

    /// Cuts all links between these nodes and the others.
    pub(crate) fn partition(&self, side: &[usize]) {
        let others = (0..self.node_count()).filter(|node| !side.contains(node));
        self.network.cut(both_ways(side, &Vec::from_iter(others)));
    }

    /// Runs `call` in the process of a node.
    pub(crate) fn call<F: Future<Output: Send> + Send + 'static>(
        &self,
        node: usize,
        call: impl FnOnce(App) -> F + Send + 'static,
    ) -> Result<F::Output> {
        Ok(self.process(node)?.call(CALL_TIMEOUT, call)?)
    }

    pub(crate) fn status(&self, node: usize) -> Result<Status> {
        self.call(node, async |app| app.replica.status())
    }

    /// The name of each running node, and the text of its `/health`.
    pub(crate) fn healths(&self) -> Vec<(String, String)> {
        let statuses = self.running().into_iter().flat_map(|node| self.status(node));
        statuses.map(|status| (status.name, status.health)).collect()
    }

    /// True if `/health` answers 200.
    pub(crate) fn is_ready(&self, node: usize) -> bool {
        self.get(&mut Client::new(), node, "/health").is_ok_and(|health| health.status == 200)
    }

    pub(crate) fn leader(&self) -> Result<usize> {
        let leads = |node: &usize| self.status(*node).is_ok_and(|it| it.leader == Some(it.name));
        self.running().into_iter().find(leads).context("nobody leads")
    }

    /// Returns the first status of a node for which `holds` is true.
    pub(crate) fn await_status(
        &self,
        node: usize,
        what: &str,
        holds: impl Fn(&Status) -> bool,
    ) -> Result<Status> {
        let what = format!("{}: {what}", node_name(node));
        let poll = || self.status(node).ok().filter(&holds);
        wait_for_within(&what, 2 * HEALS_WITHIN, Duration::from_millis(10), poll)
    }

    /// Waits until the running nodes are one cluster, in which all copies are complete.
    pub(crate) fn await_health(&self, limit: Duration) -> Result<()> {
        self.await_health_of(&self.running(), limit)
    }

    pub(crate) fn await_health_of(&self, nodes: &[usize], limit: Duration) -> Result<()> {
        let began = Instant::now();
        while let Err(problem) = self.check_health(nodes) {
            ensure!(began.elapsed() < limit, "not healthy after {limit:?}: {problem:#}");
            sleep(POLL_INTERVAL);
        }
        info!("healthy after {:.1?}", began.elapsed());
        Ok(())
    }

    pub(crate) fn check_health(&self, nodes: &[usize]) -> Result<()> {
        let all: Vec<_> = nodes.iter().map(|node| self.status(*node)).collect::<Result<_>>()?;
        all.iter().try_for_each(|own| check_status(own, &all).with_context(|| own.name.clone()))
    }

    pub(crate) fn address(&self, node: usize) -> SocketAddr {
        let subnet = if self.listens_on_all.load(Relaxed) { ROUTED } else { LOOPBACK };
        address_of(subnet, node, self.host(node, |host| host.moves))
    }

    fn publish_names(&self) {
        let nodes = Vec::from_iter(self.hosts.lock().keys().copied());
        let mut entries = Vec::new();
        for node in nodes {
            let ip = self.address(node).ip();
            entries.push(self.host(node, |host| Entry {
                node,
                ip,
                is_running: host.process.is_some(),
                is_ready: host.has_passed_probe,
            }));
        }
        self.name_server.lock().publish(&entries, *self.dns_lag.lock());
    }
}

impl Nodes for &Cluster {
    fn node_count(&self) -> usize {
        self.hosts.lock().last_key_value().map_or(0, |(last, _)| last + 1)
    }

    fn get(&self, client: &mut Client, node: usize, path: &str) -> Result<Response, RequestError> {
        self.process(node)?.get(client, path)
    }
}

fn check_status(own: &Status, all: &[Status]) -> Result<()> {
    ensure!(own.health.starts_with("ok") && !own.health.contains("cannot write"), "{}", own.health);
    ensure!(own.restore.as_ref().is_none_or(|it| !it.is_running), "{:?}", own.restore);
    let names: BTreeSet<_> = all.iter().map(|status| &status.name).collect();
    let members: BTreeSet<_> = own.members.iter().map(|member| &member.name).collect();
    ensure!(members == names, "its members are {members:?}");
    ensure!(own.epoch == all[0].epoch && !own.is_in_transition, "its view is not the final one");
    for peer in own.peers.iter().filter(|peer| names.contains(&peer.name)) {
        ensure!(peer.reachable && peer.lag_slots == 0, "{peer:?}");
    }
    let leads = |leader| names.contains(leader) && own.leader == all[0].leader;
    let has_fixed_members = own.group.is_none();
    ensure!(
        has_fixed_members || own.leader.as_ref().is_some_and(leads),
        "its leader is {:?}",
        own.leader
    );
    Ok(())
}
