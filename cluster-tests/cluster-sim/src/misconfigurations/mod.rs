//! The scenario in which an operator makes one mistake, and later takes it back.
//!
//! Visitors use the ready nodes all the time. None may be signed out or refused, unless the setting
//! asks for it or memory forces it. A danger that lasts must show in `/health`. In the end every
//! node says `ok` again, and serves every visitor.
//!
//! Consecutive seeds take the misconfigurations in turn: first rolled out to all nodes, then on one
//! node.

mod dangers;
mod table;

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tracing::info;
use virtual_os::dns;

use crate::choices::{SECOND, one_of};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Listing, Mode, RETURN_WITHIN};
use crate::network::both_ways;
use crate::orchestrator::{Kind, Orchestrator, Revision, Strategy, fill};
use table::{MISCONFIGURATIONS, Misconfiguration, Outage, SMALL_MEMORY};

/// A misconfiguration stays at least this long: more than `limits.repair_interval`.
const MISCONFIGURATION_TIME: Duration = Duration::from_secs(12);

/// A danger that lasts this long must be reported. Shorter ones are a part of every rollout.
const REPORTED_WITHIN: Duration = Duration::from_secs(60);

const MIB: usize = 1 << 20;

pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    table::check_covers_all_keys()?;
    let misconfiguration = MISCONFIGURATIONS[cluster.seed as usize % MISCONFIGURATIONS.len()];
    let setup = Setup::draw(misconfiguration, cluster.seed as usize / MISCONFIGURATIONS.len());
    info!("{misconfiguration:?}, {setup:?}");
    make_and_take_back(cluster, misconfiguration, setup)
        .with_context(|| format!("{misconfiguration:?}, {setup:?}"))
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    nodes: usize,
    /// How many of them a deploy replaces.
    replaced: usize,
    strategy: Strategy,
    has_dns: bool,
    has_logs: bool,
}

impl Setup {
    /// Four passes through the misconfigurations have both strategies, on all nodes and on one.
    fn draw(misconfiguration: Misconfiguration, pass: usize) -> Self {
        let nodes = match misconfiguration {
            Misconfiguration::DeleteNode => 2,
            Misconfiguration::Split => 4,
            Misconfiguration::ScaleWithoutRoom => 5,
            Misconfiguration::SmallMemory | Misconfiguration::Scale(_) => 3,
            Misconfiguration::Deploy(..)
            | Misconfiguration::Invalid(_)
            | Misconfiguration::During(_) => one_of([2, 3, 3, 3]),
        };
        let (strategy, replaced) = match pass % 4 {
            0 => (Strategy::Surge, nodes),
            1 => (Strategy::InPlace, 1),
            2 => (Strategy::InPlace, nodes),
            _ => (Strategy::Surge, 1),
        };
        let is_about_dns = matches!(misconfiguration, Misconfiguration::During(outage) if outage != Outage::Firewall);
        let needs_dns = is_about_dns || strategy == Strategy::Surge;
        let has_logs = if let Misconfiguration::Deploy(settings, _) = misconfiguration {
            settings[0].0.starts_with("persistence.") || fastrand::u8(..4) == 0
        } else {
            // Megabytes in a simulated log take long.
            !matches!(
                misconfiguration,
                Misconfiguration::SmallMemory | Misconfiguration::ScaleWithoutRoom
            ) && fastrand::u8(..4) == 0
        };
        Self { nodes, replaced, strategy, has_dns: needs_dns || fastrand::bool(), has_logs }
    }

    /// True if a node must not start with this misconfiguration.
    fn refuses(self, misconfiguration: Misconfiguration) -> bool {
        if let Misconfiguration::Deploy(settings, _) = misconfiguration {
            // Several fixed members cannot keep session logs.
            return self.has_logs && settings[0].0 == "cluster.members";
        }
        matches!(misconfiguration, Misconfiguration::Invalid(_))
    }

    fn form(self, cluster: &Cluster, misconfiguration: Misconfiguration) -> Result<()> {
        if !self.has_dns {
            cluster.set_seeds(0..self.nodes);
        }
        if self.nodes == 2 && matches!(misconfiguration, Misconfiguration::During(Outage::Firewall))
        {
            // One of two nodes cannot tell a firewall from a dead machine.
            cluster.set("cluster.expect", 2);
        }
        if self.has_logs {
            cluster.keep_logs();
        }
        let mut bytes = 0;
        if matches!(misconfiguration, Misconfiguration::ScaleWithoutRoom) {
            cluster.set("limits.memory", "16MiB");
            // Two survivors of five then get 156 % of their limit. Up to 125 %, they evict no user.
            bytes = 10 * MIB;
        } else if matches!(misconfiguration, Misconfiguration::SmallMemory) {
            bytes = 23 * MIB;
        }
        cluster.form(self.nodes)?;
        fill(cluster, bytes)?;
        sleep(SECOND);
        Ok(())
    }
}

fn make_and_take_back(
    cluster: &Cluster,
    misconfiguration: Misconfiguration,
    setup: Setup,
) -> Result<()> {
    setup.form(cluster, misconfiguration)?;
    let mut orchestrator = Orchestrator::new(cluster, setup.strategy);
    orchestrator.visitors.arrive()?;
    let mut operator = Operator { cluster, setup, orchestrator };
    match misconfiguration {
        Misconfiguration::Deploy(settings, asks) => {
            operator.deploy(Revision { number: 2, settings, asks })?;
        }
        Misconfiguration::Invalid(settings) => {
            operator.deploy(Revision { settings, ..Revision::SECOND })?;
        }
        Misconfiguration::SmallMemory => {
            operator.deploy(Revision { settings: SMALL_MEMORY, ..Revision::SECOND })?;
        }
        Misconfiguration::During(outage) => operator.deploy_during(outage)?,
        Misconfiguration::Split => operator.split()?,
        Misconfiguration::DeleteNode => operator.delete_node()?,
        Misconfiguration::Scale(replicas) => operator.scale(replicas)?,
        Misconfiguration::ScaleWithoutRoom => operator.scale_without_room()?,
    }
    let is_refused = operator.orchestrator.has_failed_start;
    ensure!(is_refused == setup.refuses(misconfiguration), "the start is refused: {is_refused}");
    operator.check_all_is_well()
}

/// Each method makes a mistake, lets it last, and takes it back.
struct Operator<'a> {
    cluster: &'a Cluster,
    setup: Setup,
    orchestrator: Orchestrator<'a>,
}

impl Operator<'_> {
    fn deploy(&mut self, revision: Revision) -> Result<()> {
        self.orchestrator.roll_out(revision, self.setup.replaced)?;
        self.let_it_last()?;
        self.finish_rollout(Revision::FIRST, self.setup.nodes)
    }

    /// After the outage, the rollout must go on by itself.
    fn deploy_during(&mut self, outage: Outage) -> Result<()> {
        let Self { cluster, setup, .. } = *self;
        match outage {
            Outage::NameServerDown => dns::set_down(true),
            Outage::NameDeleted => cluster.set_listing(Listing::Nobody),
            Outage::StaleName => *cluster.dns_lag.lock() = 600 * SECOND,
            Outage::Firewall => self.orchestrator.separates_revisions = true,
        }
        self.orchestrator.roll_out(Revision::SECOND, setup.replaced)?;
        self.let_it_last()?;
        dns::set_down(false);
        *cluster.dns_lag.lock() = Duration::ZERO;
        cluster.set_listing(Listing::All);
        self.orchestrator.separates_revisions = false;
        cluster.partition(&[]);
        self.finish_rollout(Revision::SECOND, setup.replaced)
    }

    /// The visitors stay away: a half cannot know what happens on the other (promises P1 and P3).
    fn split(&self) -> Result<()> {
        self.cluster.network.cut(both_ways(&[0, 1], &[2, 3]));
        sleep(RETURN_WITHIN + REPORTED_WITHIN);
        let ready = self.orchestrator.ready_nodes();
        ensure!(ready.len() == self.setup.nodes, "not all serve: {:?}", self.cluster.healths());
        dangers::check_reported(self.cluster, &ready)?;
        self.cluster.partition(&[]);
        self.cluster.await_health(HEALS_WITHIN)
    }

    fn delete_node(&mut self) -> Result<()> {
        self.orchestrator.delete(&[1], one_of([End::Sigkill, End::PowerLoss]))?;
        // Other scenarios check the requests of the seconds after a crash.
        self.cluster.await_health(HEALS_WITHIN)?;
        self.orchestrator.serve(REPORTED_WITHIN, || false)?;
        ensure!(self.cluster.status(0)?.health != "ok", "the last copy says \"ok\"");
        self.orchestrator.scale(self.setup.nodes)
    }

    fn scale(&mut self, replicas: usize) -> Result<()> {
        self.orchestrator.scale(replicas)?;
        self.let_it_last()?;
        self.orchestrator.scale(self.setup.nodes)
    }

    /// The visitors have come after the users who fill the memory, so those who are signed in stay.
    fn scale_without_room(&mut self) -> Result<()> {
        if self.cluster.mode == Mode::AllToAll {
            return self.scale(2);
        }
        self.orchestrator.visitors.is_memory_short = true;
        self.orchestrator.visitors.allow_end_of(Kind::Anonymous);
        self.orchestrator.scale(2)?;
        self.let_it_last()?;
        // The survivor that is full first may evict enough for both.
        let mut has_evicted = false;
        for node in self.cluster.running() {
            let status = self.cluster.status(node)?;
            if status.counters["evicted_signed_in"] > 0 {
                has_evicted = true;
                ensure!(status.health != "ok", "{} drops sessions, and says \"ok\"", status.name);
            }
        }
        ensure!(has_evicted, "all sessions fit, so this was no misconfiguration");
        self.orchestrator.scale(self.setup.nodes)
    }

    fn let_it_last(&mut self) -> Result<()> {
        self.orchestrator.serve(MISCONFIGURATION_TIME, || false)?;
        // Most misconfigurations are no danger, and need not cost a whole minute.
        if dangers::check_reported(self.cluster, &self.orchestrator.ready_nodes()).is_err() {
            self.orchestrator.serve(REPORTED_WITHIN - MISCONFIGURATION_TIME, || false)?;
        }
        // This covers the users who only fill the memory.
        for node in self.cluster.running() {
            let evicted = self.cluster.status(node)?.counters["evicted_signed_in"];
            let is_forced = self.orchestrator.visitors.is_memory_short;
            ensure!(evicted == 0 || is_forced, "a node has evicted {evicted} signed-in users");
        }
        info!("the operator sees {:?}", self.cluster.healths());
        dangers::check_reported(self.cluster, &self.orchestrator.ready_nodes())
    }

    fn finish_rollout(&mut self, revision: Revision, count: usize) -> Result<()> {
        let is_done = self.orchestrator.roll_out(revision, count)?;
        ensure!(
            is_done,
            "without the misconfiguration, the rollout stalls: {:?}",
            self.cluster.healths()
        );
        Ok(())
    }

    fn check_all_is_well(&mut self) -> Result<()> {
        let cluster = self.cluster;
        let are_ok = || cluster.healths().iter().all(|(_, health)| health == "ok");
        let are_ok = self.orchestrator.serve(RETURN_WITHIN + HEALS_WITHIN, are_ok)?;
        ensure!(are_ok, "without the misconfiguration, the nodes say {:?}", cluster.healths());
        cluster.await_health(HEALS_WITHIN)?;
        cluster.running().into_iter().try_for_each(|node| self.orchestrator.visitors.check_on(node))
    }
}
