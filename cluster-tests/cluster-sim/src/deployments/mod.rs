//! The scenario in which nobody makes a mistake: a correct deployment starts, and meets an ordinary
//! event.
//!
//! Nobody types a command. Whenever nodes run, one of them must serve within three minutes, unless
//! they wait for the rest of the deployment. Once that is whole, its nodes must be one cluster and every
//! alert must end. No logout is undone, and a session is lost only with all nodes that had it in memory.
//!
//! Any 280 consecutive seeds have each number of nodes with each kind of seeds and each event.

mod checks;
mod setup;

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use replica::Config;
use replica::config::generate_secret;
use test_support::addresses::Nodes as _;
use tracing::info;
use virtual_os::{Machine, dns};

use crate::choices::{SECOND, one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, Site};
use crate::orchestrator::{Orchestrator, Revision, Strategy};
use crate::process::Process;
use setup::{NODES_MAX, Seeds, Setup};

/// A wait may last this much longer than `cluster.return_within`: three minutes with its default.
const MARGIN: Duration = Duration::from_secs(60);

/// At the end, no alert may begin for this long. Some begin only after 45 s.
const QUIET_TIME: Duration = Duration::from_secs(50);

/// Between two looks at the status of all nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Visitors use a deployment that is not whole for up to this long.
const PARTIAL_TIME_MAX: Duration = Duration::from_secs(10);

/// A crash may lose the writes of the last second (P15).
const ON_DISK_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// Each node is replaced in turn.
    Rollout,
    /// One node is left, and then restarts.
    ScaleToOne,
    /// All nodes stop. Some start again before the others.
    ScaleToZero,
    /// All machines die, and stay in DNS. Some nodes start again before the others.
    AllMachinesDie,
    /// One machine dies, and stays in DNS while its node starts elsewhere. A fixed seed comes back.
    MachineDies,
    /// A node is killed, and replaced within a second.
    QuickReplacement,
    /// An autoscaler adds a machine, and later kills it.
    ExtraMachineDies,
    /// Another cluster gets the address of a retired seed. Later all nodes restart.
    StrangerAtSeed,
}

/// The events that can happen to any deployment.
const EVENTS: [Event; 7] = [
    Event::Rollout,
    Event::ScaleToOne,
    Event::ScaleToZero,
    Event::AllMachinesDie,
    Event::MachineDies,
    Event::QuickReplacement,
    Event::ExtraMachineDies,
];

pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    // The three lengths have no common divisor.
    let seed = cluster.seed as usize;
    let setup = Setup::draw(1 + seed % NODES_MAX, Seeds::ALL[seed % Seeds::ALL.len()]);
    let mut events = vec![EVENTS[seed % EVENTS.len()]];
    if fastrand::u8(..4) == 0 {
        let earlier = one_of(EVENTS);
        // A restore would rightly wait for the session log of the machine that is gone for good.
        if !(setup.has_disks && earlier == Event::ExtraMachineDies) {
            events.insert(0, earlier);
        }
    }
    // Two nodes must be left to outnumber the stranger.
    if setup.nodes >= 3 && setup.seeds.can_list_stranger() && fastrand::bool() {
        events.insert(0, Event::StrangerAtSeed);
    }
    info!("{events:?}, {setup:?}");
    operate(cluster, setup, &events).with_context(|| format!("{events:?}, {setup:?}"))
}

fn operate(cluster: &Cluster, setup: Setup, events: &[Event]) -> Result<()> {
    setup.apply_to(cluster)?;
    let mut orchestrator = Orchestrator::new(cluster, setup.strategy());
    orchestrator.stalled_after = setup.return_within + MARGIN;
    let revision = Revision::FIRST;
    let mut deployment = Deployment { cluster, setup, orchestrator, size: setup.nodes, revision };
    deployment.start_first().context("at the first start")?;
    for &event in events {
        info!("{event:?}");
        deployment.go_through(event).with_context(|| format!("in {event:?}"))?;
    }
    deployment.await_quiet().context("in the end")
}

/// Starts a cluster of one node, with a secret of its own.
fn start_stranger(address: SocketAddr) -> Result<Arc<Process>> {
    let toml = format!(
        "node.listen = '{address}'\nnode.name = 'staging'\nlimits.memory = '1GiB'\n\
         cluster.seeds = []\ncluster.secret = '{}'",
        generate_secret()
    );
    let machine = Machine::new("staging");
    machine.set_address(address.ip());
    Ok(Process::start(machine, Config::from_toml(&toml, "")?, Site::Library))
}

struct Deployment<'a> {
    cluster: &'a Cluster,
    setup: Setup,
    orchestrator: Orchestrator<'a>,
    /// With this many nodes, the deployment is whole.
    size: usize,
    /// Of the latest rollout.
    revision: Revision,
}

impl Deployment<'_> {
    fn start_first(&mut self) -> Result<()> {
        self.orchestrator.visitors.begin_disturbance();
        self.silence_vacancies();
        let is_name_server_late = self.setup.seeds == Seeds::LateDns && fastrand::bool();
        dns::set_down(is_name_server_late);
        self.orchestrator.set_replicas(one_of([1, self.size]))?;
        self.wait(up_to(5 * SECOND))?;
        self.orchestrator.set_replicas(self.size)?;
        if is_name_server_late {
            self.wait(self.setup.dns_delay)?;
            dns::set_down(false);
        }
        self.await_service()?;
        self.make_whole()?;
        self.orchestrator.visitors.arrive()
    }

    fn go_through(&mut self, event: Event) -> Result<()> {
        self.orchestrator.visitors.begin_disturbance();
        match event {
            Event::Rollout => self.roll_out()?,
            Event::ScaleToOne => self.scale_to_one()?,
            Event::ScaleToZero => self.restart_all(End::Sigterm)?,
            Event::AllMachinesDie => {
                self.keep_dead_in_dns();
                self.restart_all(End::PowerLoss)?;
            }
            Event::MachineDies => self.lose_machine()?,
            Event::QuickReplacement => {
                self.end(&[self.cluster.any_running()], End::Sigkill)?;
                sleep(up_to(SECOND));
                self.orchestrator.set_replicas(self.size)?;
                self.await_service()?;
            }
            Event::ExtraMachineDies => self.lose_extra_machine()?,
            Event::StrangerAtSeed => self.restart_beside_stranger()?,
        }
        self.make_whole()?;
        for node in self.cluster.running() {
            self.orchestrator.visitors.check_on(node)?;
        }
        Ok(())
    }

    fn roll_out(&mut self) -> Result<()> {
        self.revision.number += 1;
        let stops_last_node = self.size == 1 && self.setup.strategy() != Strategy::Surge;
        if stops_last_node && !self.setup.has_disks {
            // The sessions end with the node.
            self.end(&self.cluster.running(), End::Sigterm)?;
            return self.orchestrator.scale(1);
        }
        let is_done = self.orchestrator.roll_out(self.revision, self.size)?;
        ensure!(is_done, "the rollout stalls: {:?}", self.cluster.healths());
        Ok(())
    }

    fn scale_to_one(&mut self) -> Result<()> {
        self.orchestrator.scale(1)?;
        self.silence_vacancies();
        self.wait(up_to(PARTIAL_TIME_MAX))?;
        self.end(&self.cluster.running(), one_of([End::Sigterm, End::Sigkill]))?;
        self.orchestrator.set_replicas(1)?;
        if !self.setup.seeds.are_fixed() && fastrand::bool() {
            self.size = 1;
        }
        self.await_service()
    }

    fn restart_all(&mut self, end: End) -> Result<()> {
        self.end(&self.cluster.running(), end)?;
        self.wait(up_to(30 * SECOND))?;
        let first = fastrand::usize(1..=self.size);
        if self.setup.strategy() == Strategy::Surge {
            self.orchestrator.set_replicas(first)?;
        } else {
            for node in shuffled(0..self.size).into_iter().take(first) {
                self.orchestrator.start(node, Revision::FIRST)?;
            }
        }
        self.await_service()
    }

    fn lose_machine(&mut self) -> Result<()> {
        self.keep_dead_in_dns();
        self.end(&[self.cluster.any_running()], End::PowerLoss)?;
        self.wait(up_to(60 * SECOND))?;
        if !self.setup.seeds.are_fixed() || self.size == 1 {
            self.orchestrator.set_replicas(self.size)?;
        }
        self.await_service()
    }

    fn lose_extra_machine(&mut self) -> Result<()> {
        self.size += 1;
        self.make_whole()?;
        self.orchestrator.visitors.begin_disturbance();
        self.size -= 1;
        let extra = self.cluster.running()[self.size];
        self.end(&[extra], End::PowerLoss)?;
        self.await_service()
    }

    fn restart_beside_stranger(&mut self) -> Result<()> {
        let cluster = self.cluster;
        let mut nodes = cluster.running();
        let retired = nodes.remove(0);
        let address = cluster.address(retired);
        self.keep_dead_in_dns();
        self.end(&[retired], End::Sigterm)?;
        let stranger = start_stranger(address)?;
        let limit = self.alerts_end_within();
        let is_reported =
            self.orchestrator.serve(limit, || checks::is_reported(cluster, address))?;
        ensure!(is_reported, "the stranger is not reported: {:?}", cluster.healths());

        if !self.setup.has_disks {
            self.orchestrator.visitors.allow_loss();
        }
        self.orchestrator.delete(&nodes, End::Sigterm)?;
        for node in nodes {
            self.orchestrator.start(node, Revision::FIRST)?;
        }
        self.await_service()?;
        stranger.kill();
        cluster.network.close_port(address);
        Ok(())
    }

    fn end(&mut self, nodes: &[usize], end: End) -> Result<()> {
        if nodes.len() == self.cluster.running().len() {
            if self.setup.has_disks {
                sleep(ON_DISK_AFTER);
            } else {
                self.orchestrator.visitors.allow_loss();
            }
        }
        self.orchestrator.delete(nodes, end)?;
        self.silence_vacancies();
        Ok(())
    }

    fn silence_vacancies(&self) {
        if !self.setup.is_vacancy_silent {
            return;
        }
        let running = self.cluster.running();
        for node in (0..self.cluster.node_count()).filter(|node| !running.contains(node)) {
            self.cluster.network.switch_off(self.cluster.address(node));
        }
    }

    /// Until the deployment is made whole.
    fn keep_dead_in_dns(&self) {
        self.cluster.name_server.lock().stale_for = Duration::MAX;
    }

    /// Visitors come meanwhile.
    fn wait(&mut self, time: Duration) -> Result<()> {
        self.orchestrator.serve(time, || false).map(drop)
    }

    fn await_service(&mut self) -> Result<()> {
        let cluster = self.cluster;
        let began = Instant::now();
        let limit = self.setup.return_within + MARGIN;
        let serves = self.orchestrator.serve(limit, || checks::is_serving(cluster))?;
        if !serves && self.awaits_further_nodes() {
            return Ok(());
        }
        ensure!(serves, "no node serves after {limit:?}: {:?}", cluster.healths());
        info!("a node serves after {:.1?}", began.elapsed());
        self.wait(up_to(PARTIAL_TIME_MAX))
    }

    /// True if nodes are missing, and the others say that they found no cluster without them.
    fn awaits_further_nodes(&self) -> bool {
        let says_so = |(_, health): &(String, String)| health.contains("cluster.expect = 1");
        !self.setup.has_lone_founders
            && self.cluster.running().len() < self.size
            && self.cluster.healths().iter().all(says_so)
    }

    /// Starts the nodes that are missing, lets DNS catch up, and waits until all is well.
    fn make_whole(&mut self) -> Result<()> {
        let cluster = self.cluster;
        let Setup { seeds, dns_delay, .. } = self.setup;
        let stale_for = if seeds == Seeds::StaleDns { dns_delay } else { Duration::ZERO };
        cluster.name_server.lock().stale_for = stale_for;
        self.orchestrator.set_replicas(self.size)?;
        let began = Instant::now();
        let limit = self.alerts_end_within();
        while let Err(problem) = self.check_whole() {
            ensure!(began.elapsed() < limit, "whole for {limit:?}, and still {problem:#}");
            self.wait(CHECK_INTERVAL)?;
        }
        info!("all is well after {:.1?}", began.elapsed());
        self.orchestrator.visitors.end_disturbance();
        Ok(())
    }

    fn check_whole(&self) -> Result<()> {
        checks::check_all_is_well(self.cluster)?;
        for node in self.cluster.running() {
            let refuses = self.orchestrator.visitors.is_any_refused_by(node)?;
            ensure!(!refuses, "a visitor gets 503: {:?}", self.cluster.healths());
        }
        Ok(())
    }

    /// An alert may still begin, but must end in time. No visitors come.
    fn await_quiet(&self) -> Result<()> {
        let began = Instant::now();
        let limit = self.alerts_end_within();
        let mut quiet_since = began;
        while quiet_since.elapsed() < QUIET_TIME {
            sleep(CHECK_INTERVAL);
            self.cluster.refresh_names();
            if let Err(problem) = checks::check_all_is_well(self.cluster) {
                ensure!(began.elapsed() < limit, "whole for {limit:?}, and still {problem:#}");
                quiet_since = Instant::now();
            }
        }
        Ok(())
    }

    fn alerts_end_within(&self) -> Duration {
        self.setup.dns_delay + self.setup.return_within + MARGIN
    }
}
