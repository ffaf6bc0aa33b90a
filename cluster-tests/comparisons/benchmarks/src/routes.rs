//! Ten nodes behind HAProxy: what the route cookie gains in `primary-backup`.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bench::bars::{self, Bar};
use bench::{Output, Progress, Ratio, Results, geometric_mean};
use clap::{Args, ValueEnum};
use processes::client::Client;
use processes::cluster::{Nodes as _, Setup};
use processes::node_program::NodeProgram;
use processes::process::Process;
use processes::scenario::{Balancing, ROUTE_COOKIE, start_haproxy};
use serde::Serialize;
use serde_json::json;

use crate::load::{self, Load, Measurement, Mix, Routing, quantile_ms};
use crate::servers::{self, Kind, Servers};

const NODES: usize = 10;
const CLIENTS: usize = 64;

/// So long that the time of a request shows how many round trips it has waited for.
const ROUND_TRIP: Duration = Duration::from_millis(40);

/// Visitors whose requests are timed, one after another.
const TIMED_VISITORS: usize = 60;

/// Compares ten nodes behind configs/haproxy.cfg, with and without the route cookie, with Redis and
/// Tomcat. Needs the Debian package haproxy, and those of `service`.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Measure only these, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Service>,
    /// Rounds in which the services take turns
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Length of each load, in seconds
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Loads that only warm Tomcat up. The other services get one
    #[arg(long, default_value_t = 60)]
    warm_up_rounds: usize,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Service {
    /// `replica-node` with one backup and the route cookie
    Routed,
    /// The same without the cookie: a visitor stays on the node of the login
    Sticky,
    /// axum with tower-sessions on one Redis, round robin
    Redis,
    /// Tomcat 10 with `BackupManager`: a visitor stays on the node of the login
    TomcatBackup,
}

impl Service {
    const fn title(self) -> &'static str {
        match self {
            Self::Routed => "replica, route cookie",
            Self::Sticky => "replica, sticky",
            Self::Redis => "one Redis",
            Self::TomcatBackup => "BackupManager, sticky",
        }
    }

    const fn kind(self) -> Kind {
        match self {
            Self::Routed | Self::Sticky => Kind::PrimaryBackup,
            Self::Redis => Kind::Redis,
            Self::TomcatBackup => Kind::TomcatBackup,
        }
    }
}

/// A running service. The only address of its `servers` is that of the balancer.
struct Site {
    servers: Servers,
    balancer: Process,
}

/// The results of a service.
#[derive(Serialize)]
struct Row {
    service: Service,
    rounds: Vec<Round>,
    /// What 95 % of the reads, the writes and the logouts wait for at most.
    round_trips: Option<[f64; 3]>,
}

#[derive(Serialize)]
struct Round {
    measured: Measurement,
    balancer_cpu_seconds: f64,
    /// Requests for which a node had to ask another one for the session.
    fetches: u64,
}

pub(crate) fn run(settings: &Settings) -> Result<()> {
    let services = match settings.only.is_empty() {
        true => Service::value_variants(),
        false => &settings.only,
    };
    services.iter().try_for_each(|service| service.kind().check_requirements())?;
    let load = Load {
        clients: CLIENTS,
        clients_per_session: 1,
        length: Duration::try_from_secs_f64(settings.seconds).context("--seconds")?,
        mix: Mix::FewWrites,
        routing: Routing::Random,
    };
    let progress = Progress::new(services.len() + usize::from(settings.rounds));
    let mut sites = Vec::new();
    let mut rows = Vec::new();
    for &service in services {
        progress.step(&format!("starting {}", service.title()));
        let mut row = Row { service, rounds: Vec::new(), round_trips: None };
        if service.kind().is_ours() {
            row.round_trips = Some(count_round_trips(service)?);
        }
        let site = Site::start(service, Setup::default())?;
        let warm_ups = if service.kind().is_tomcat() { settings.warm_up_rounds } else { 1 };
        for _ in 0..warm_ups {
            site.measure(load)?;
        }
        sites.push(site);
        rows.push(row);
    }
    let mut turns: Vec<_> = sites.iter().zip(&mut rows).collect();
    for number in 1..=settings.rounds {
        progress.step(&format!("round {number}"));
        for (site, row) in &mut turns {
            let title = row.service.title();
            let round = site.measure(load).with_context(|| format!("cannot measure {title}"))?;
            let checked = round.measured.checked;
            ensure!(checked.refused + checked.stale + checked.lost == 0, "{title}: {checked:?}");
            row.rounds.push(round);
        }
        turns.reverse();
    }
    progress.finish();
    let results =
        Results { markdown: markdown(settings, &rows), json: json!(rows), svg: svg(&rows)? };
    settings.output.write("routes", &results)
}

impl Site {
    /// Only our nodes use the `setup`.
    fn start(service: Service, setup: Setup<'_>) -> Result<Self> {
        let mut servers = match service {
            Service::Routed | Service::Sticky => {
                let mut variables = vec![("REPLICA__REPLICATION__MODE", "primary-backup")];
                if service == Service::Routed {
                    variables.push(("REPLICA__SESSION__COOKIE__ROUTE_NAME", ROUTE_COOKIE));
                }
                let setup = Setup { variables: &variables, ..setup };
                Servers::start_cluster(&NodeProgram::this()?, NODES, setup)?
            }
            Service::Redis => servers::with_redis(Kind::Redis, NODES, None)?,
            Service::TomcatBackup => servers::tomcat("backup", NODES)?,
        };
        if let Some(cluster) = servers.cluster() {
            cluster.wait_for_full_copies()?;
        }
        let balancing = match service {
            Service::Routed => Balancing::Routed,
            Service::Redis => Balancing::RoundRobin,
            Service::Sticky | Service::TomcatBackup => Balancing::Sticky,
        };
        let (balancer, address) = start_haproxy(balancing, &servers.addresses)?;
        servers.addresses = vec![address];
        Ok(Self { servers, balancer })
    }

    fn measure(&self, load: Load) -> Result<Round> {
        let fetches_before = self.fetches()?;
        let cpu_before = self.balancer.cpu_time()?;
        let measured = load::use_sessions(&self.servers, load)?;
        let balancer_cpu_seconds = (self.balancer.cpu_time()? - cpu_before).as_secs_f64();
        let fetches = self.fetches()?.checked_sub(fetches_before).context("a node has rejoined")?;
        Ok(Round { measured, balancer_cpu_seconds, fetches })
    }

    fn fetches(&self) -> Result<u64> {
        let Some(cluster) = self.servers.cluster() else { return Ok(0) };
        (0..NODES).map(|node| cluster.counter(node, "counters.fetches")).sum()
    }
}

/// Times a read, a write and a logout of each visitor, on nodes that are [`ROUND_TRIP`] apart.
fn count_round_trips(service: Service) -> Result<[f64; 3]> {
    let site = Site::start(service, Setup { proxy_seed: Some(0), ..Setup::default() })?;
    let balancer = site.servers.addresses[0];
    let mut visitors = Vec::new();
    for number in 0..TIMED_VISITORS {
        visitors.push(Client::logged_in(balancer, &format!("user{number}"))?);
    }
    site.servers.cluster().context("no cluster")?.delay_all_links(ROUND_TRIP / 2)?;
    let mut round_trips = [0.0; 3];
    for (path, count) in ["/count", "/incr", "/logout"].into_iter().zip(&mut round_trips) {
        let mut times = Vec::new();
        for visitor in &mut visitors {
            let sent = Instant::now();
            visitor.get_ok(balancer, path)?;
            times.push(sent.elapsed());
        }
        times.sort_unstable();
        *count = quantile_ms(&times, 950) / ROUND_TRIP.as_millis() as f64;
    }
    Ok(round_trips)
}

impl Round {
    fn per_cpu_second(&self) -> f64 {
        self.measured.per_cpu_second()
    }

    fn per_cpu_second_with_balancer(&self) -> f64 {
        self.measured.requests as f64 / (self.measured.cpu_seconds + self.balancer_cpu_seconds)
    }
}

impl Row {
    fn mean(&self, figure: fn(&Round) -> f64) -> f64 {
        geometric_mean(self.rounds.iter().map(figure)).unwrap_or_default()
    }

    /// The percentage of the requests that a node has served from its own copy.
    fn percent_local(&self) -> f64 {
        let requests: u64 = self.rounds.iter().map(|round| round.measured.requests).sum();
        let fetches: u64 = self.rounds.iter().map(|round| round.fetches).sum();
        100.0 * (1.0 - fetches as f64 / requests as f64)
    }
}

fn markdown(settings: &Settings, rows: &[Row]) -> String {
    let Settings { rounds, seconds, .. } = settings;
    let mut text = format!(
        "{CLIENTS} clients use {NODES} nodes behind HAProxy, and 10 % of the requests write. \
         The figures are geometric means of {rounds} rounds of {seconds} s. \
         The brackets give the ratio to one Redis, and its 95 % interval.\n\n\
         | | requests per processor second | counting HAProxy too | reach a node with a copy | \
         round trips: read, write, logout |\n|---|---|---|---|---|\n"
    );
    let redis = rows.iter().find(|row| row.service == Service::Redis);
    for row in rows {
        let _ = write!(text, "| {} |", row.service.title());
        for figure in [Round::per_cpu_second, Round::per_cpu_second_with_balancer] {
            let _ = write!(text, " {:.0}", row.mean(figure));
            if let Some(redis) = redis
                && row.service != Service::Redis
            {
                let pairs = row.rounds.iter().map(figure).zip(redis.rounds.iter().map(figure));
                if let Some(ratio) = Ratio::of(pairs) {
                    let _ = write!(text, " ({ratio})");
                }
            }
            text += " |";
        }
        let _ = match row.round_trips {
            Some([read, write, logout]) => {
                writeln!(
                    text,
                    " {:.1} % | {read:.1}, {write:.1}, {logout:.1} |",
                    row.percent_local()
                )
            }
            None => writeln!(text, " | |"),
        };
    }
    text
}

fn svg(rows: &[Row]) -> Result<String> {
    let mut bars = Vec::new();
    for row in rows {
        let bar = Bar::new(row.service.title(), row.mean(Round::per_cpu_second));
        bars.push(Bar { is_ours: row.service.kind().is_ours(), ..bar });
    }
    bars::svg(&[("Requests per processor second, without HAProxy", bars)])
}
