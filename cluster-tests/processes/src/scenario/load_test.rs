//! A cluster under load, and the faults that can be injected meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::measurements::Measurements;
use super::untouched_sessions::UntouchedSessions;
use super::{ScenarioReport, Settings, StatusLine};
use crate::balancer::Balancer;
use crate::client::Client;
use crate::cluster::{Cluster, Nodes, Setup, node_name, node_names, voters};
use crate::history::{FaultPeriod, History};
use crate::load::{self, FinishedLoad, LoadProgress, LoadSettings};
use crate::node_program::NodeProgram;
use crate::wait::{IsOver, in_background, run_for, wait_for_within};

/// Requests between two steps of a scenario.
const REQUESTS_BETWEEN_STEPS: u64 = 300;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Pause between two polls of nodes under load.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Much shorter than an election, or the time until all members have caught up with a layout.
const WATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Log level of the nodes, without the details of Raft.
pub(crate) const LOG_LEVEL: &str = "info,openraft=error,openraft::unmute=debug";

/// Voters of a cluster with three or more nodes.
const VOTERS: usize = 3;

/// One run of a scenario.
pub struct ScenarioRun<'r> {
    pub name: String,
    pub program: &'r NodeProgram,
    pub settings: &'r Settings,
    pub status: &'r StatusLine,
}

impl ScenarioRun<'_> {
    /// Runs a scenario and shows its steps. An error becomes a problem in the report.
    pub fn report(&self, scenario: impl FnOnce(&Self) -> Result<ScenarioReport>) -> ScenarioReport {
        let title = format!("{} {}", self.name, self.settings.mode.name());
        self.status.during(&title, || scenario(self)).unwrap_or_else(|error| {
            let mut report = self.new_report();
            report.fail(format!("{error:#}"));
            report
        })
    }

    pub(crate) fn new_report(&self) -> ScenarioReport {
        ScenarioReport::new(self.name.clone(), self.settings.mode)
    }

    /// Configures a cluster without starting it.
    pub(super) fn prepare(&self, nodes: usize, setup: Setup<'_>) -> Result<Cluster> {
        let backups = self.settings.backups.to_string();
        let variables = [
            ("REPLICA__REPLICATION__MODE", self.settings.mode.name()),
            ("REPLICA__REPLICATION__BACKUPS", &backups),
            // Longer than the balancer needs to notice.
            ("REPLICA__NODE__DRAIN_GRACE", "1s"),
            ("RUST_LOG", LOG_LEVEL),
            // Fewer than the default, so that some of five nodes do not vote.
            ("REPLICA__CLUSTER__VOTERS", "3"),
        ];
        let variables = &[&variables, setup.variables].concat();
        Cluster::prepare(self.program, nodes, Setup { variables, ..setup })
    }

    /// Starts a cluster that can lose any one of its nodes.
    pub(super) fn start(&self, nodes: usize) -> Result<Cluster> {
        self.start_with(nodes, Setup::default())
    }

    pub(super) fn start_with(&self, nodes: usize, setup: Setup<'_>) -> Result<Cluster> {
        let mut cluster = self.prepare(nodes, setup)?;
        start_founders(&mut cluster, nodes)?;
        Ok(cluster)
    }

    /// Starts a cluster whose nodes are connected through a proxy.
    pub(super) fn start_behind_proxy(&self, nodes: usize) -> Result<Cluster> {
        let proxy_seed = Some(fastrand::u64(..1 << 32));
        self.start_with(nodes, Setup { proxy_seed, ..Setup::default() })
    }

    /// Starts a cluster, injects faults while clients use it, and checks every response.
    pub(super) fn on(
        &self,
        nodes: usize,
        act: impl FnOnce(&mut LoadTest<'_>) -> Result<()>,
    ) -> Result<ScenarioReport> {
        self.under_load(&mut self.start(nodes)?, None, act)
    }

    /// Like [`on`](Self::on), with a running cluster. Checks the untouched sessions too.
    pub(crate) fn under_load<C: Nodes>(
        &self,
        cluster: &mut C,
        untouched: Option<&UntouchedSessions>,
        act: impl FnOnce(&mut LoadTest<'_, C>) -> Result<()>,
    ) -> Result<ScenarioReport> {
        let Self { settings, status, .. } = self;
        let mut report = self.new_report();
        let load =
            load_settings(settings.clients, Duration::from_millis(settings.options.think_time));
        let (load, record, result) = LoadTest::run(cluster, status, &load, |test| {
            test.wait_for_requests()?;
            act(test)?;
            test.wait_for_requests()
        });
        status.step("checking");
        for error in [result.err(), cluster.wait_until_converged().err()].into_iter().flatten() {
            report.fail(format!("{error:#}"));
        }
        let Record {
            downtimes,
            disruptions,
            disruptions_recur,
            measurements,
            notes,
            recovery,
            extra_loads,
        } = record;
        let mut history =
            History { downtimes, disruptions, disruptions_recur, ..load.into_history() };
        // Only clients that were there all the time are measured.
        measurements.report(&history, &mut report);
        let extra_clients = extra_loads.into_iter().flat_map(|load| load.into_history().clients);
        history.clients.extend(extra_clients);
        report.add_history(&history);
        report.recovery = recovery;
        report.notes.extend(notes);
        if let Some(untouched) = untouched {
            untouched.check(cluster, &mut report);
        }
        if !report.has_passed() {
            report.fail(format!("last log lines of the nodes:\n{}", cluster.logs()));
        }
        Ok(report)
    }
}

fn load_settings(clients: usize, think_time: Duration) -> LoadSettings {
    LoadSettings { clients, seed: fastrand::u64(..1 << 32), think_time }
}

/// Starts the first nodes, and waits until there are enough voters to lose one.
pub(super) fn start_founders(cluster: &mut Cluster, nodes: usize) -> Result<()> {
    cluster.start_nodes(0..nodes)?;
    cluster.wait_until_connected()?;
    wait_for_voters(cluster, VOTERS)
}

/// Waits until there are exactly `count` voters and all of them run.
pub(super) fn wait_for_voters(cluster: &Cluster, count: usize) -> Result<()> {
    let running = cluster.running();
    wait_for_within(&format!("there are {count} voters"), TIMEOUT, POLL_INTERVAL, || {
        let voters = voters(&cluster.status(running[0]).ok()?);
        let are_running = running.iter().filter(|node| voters.contains(&cluster.name(**node)));
        (are_running.count() == count && voters.len() == count).then_some(())
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    /// A voter that does not lead.
    Follower,
    NonVoter,
}

impl Role {
    pub(crate) const ALL: [Self; 3] = [Self::Leader, Self::Follower, Self::NonVoter];
}

/// A cluster under load.
pub(crate) struct LoadTest<'t, C = Cluster> {
    pub(crate) cluster: &'t mut C,
    status: &'t StatusLine,
    pub(crate) progress: &'t LoadProgress,
    pub(crate) balancer: &'t Balancer,
    record: Record,
}

/// The faults that were injected, and what was observed.
#[derive(Default)]
pub(crate) struct Record {
    pub(crate) downtimes: Vec<FaultPeriod>,
    pub(crate) disruptions: Vec<FaultPeriod>,
    disruptions_recur: bool,
    measurements: Measurements,
    notes: Vec<String>,
    recovery: Duration,
    extra_loads: Vec<FinishedLoad>,
}

impl<C: Nodes> LoadTest<'_, C> {
    /// Lets clients use a cluster through a balancer while `act` runs.
    pub(crate) fn run(
        cluster: &mut C,
        status: &StatusLine,
        load: &LoadSettings,
        act: impl FnOnce(&mut LoadTest<'_, C>) -> Result<()>,
    ) -> (FinishedLoad, Record, Result<()>) {
        let (progress, balancer) =
            (&LoadProgress::since(Instant::now()), &Balancer::new(&cluster.addresses()));
        let mut test = LoadTest { cluster, status, progress, balancer, record: Record::default() };
        let (load, result) = load::run_during(balancer, load, progress, || act(&mut test));
        (load, test.record, result)
    }

    /// Shows the current step.
    pub(crate) fn step(&self, step: &str) {
        self.status.step(&format!("{step} ({} requests)", self.requests()));
    }

    /// Waits until clients have sent some more requests.
    pub(crate) fn wait_for_requests(&self) -> Result<()> {
        self.progress.wait_for_requests(REQUESTS_BETWEEN_STEPS)
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, node: usize) -> Result<()> {
        self.step(&format!("killing {}", node_name(node)));
        self.begin_downtime(node);
        self.cluster.kill(node)
    }

    /// Kills a node, and waits until the others have full copies and have served more requests.
    pub(crate) fn kill_and_recover(&mut self, node: usize) -> Result<()> {
        let since = Instant::now();
        self.kill(node)?;
        self.wait_for_full_copies(since)?;
        self.wait_for_requests()
    }

    /// Stops a node with SIGTERM. This does not count as downtime, because no request may fail.
    pub(crate) fn stop(&mut self, node: usize) -> Result<()> {
        self.step(&format!("stopping {}", node_name(node)));
        self.cluster.stop(node)
    }

    /// Starts a node and waits until it serves.
    pub(crate) fn start(&mut self, node: usize) -> Result<()> {
        self.step(&format!("starting {}", node_name(node)));
        self.cluster.start_node(node)?;
        self.end_downtime(node);
        Ok(())
    }

    /// From now on, requests on this node may fail.
    pub(crate) fn begin_downtime(&mut self, node: usize) {
        self.record.downtimes.push(FaultPeriod::begin(vec![node], self.elapsed()));
    }

    pub(crate) fn end_downtime(&mut self, node: usize) {
        self.end_downtime_after(node, Duration::ZERO);
    }

    fn end_downtime_after(&mut self, node: usize, delay: Duration) {
        let until = self.elapsed() + delay;
        for period in self.record.downtimes.iter_mut().filter(|period| period.nodes == [node]) {
            period.until = period.until.min(until);
        }
    }

    /// From now on, these nodes may not reach all others, and may refuse requests.
    pub(crate) fn begin_disruption(&mut self, nodes: impl IntoIterator<Item = usize>) {
        let nodes: BTreeSet<usize> = nodes.into_iter().collect();
        let period = FaultPeriod::begin(nodes.into_iter().collect(), self.elapsed());
        self.record.disruptions.push(period);
    }

    /// The same for a fault that silences members again and again.
    pub(crate) fn begin_recurring_disruption(&mut self, nodes: impl IntoIterator<Item = usize>) {
        self.record.disruptions_recur = true;
        self.begin_disruption(nodes);
    }

    pub(crate) fn end_disruption(&mut self) {
        let now = self.elapsed();
        self.record.disruptions.iter_mut().for_each(|fault| fault.until = fault.until.min(now));
    }

    /// Time since the start of the load.
    pub(crate) fn elapsed(&self) -> Duration {
        self.progress.started.elapsed()
    }

    /// Number of requests so far.
    pub(super) fn requests(&self) -> u64 {
        self.progress.requests.load(Ordering::Relaxed)
    }

    /// Waits until exactly the running nodes are members with full copies. `since` is the fault.
    pub(crate) fn wait_for_full_copies(&mut self, since: Instant) -> Result<()> {
        self.step("waiting for full copies");
        self.cluster.wait_for_full_copies()?;
        self.record.recovery = self.record.recovery.max(since.elapsed());
        Ok(())
    }

    pub(crate) fn wait_until(&self, what: &str, condition: impl Fn(&C) -> bool) -> Result<()> {
        self.step(&format!("waiting until {what}"));
        wait_for_within(what, TIMEOUT, POLL_INTERVAL, || condition(self.cluster).then_some(()))
            .with_context(|| self.cluster.describe())
    }

    pub(crate) fn node_with(&self, role: Role) -> Result<usize> {
        let running = self.cluster.running();
        let find = || {
            let status = self.cluster.status(running[0]).ok()?;
            let (leader, voters) = (status["leader"].as_str()?, voters(&status));
            running.iter().copied().rev().find(|node| {
                let name = self.cluster.name(*node);
                let (leads, votes) = (name == leader, voters.contains(&name));
                match role {
                    Role::Leader => leads,
                    Role::Follower => votes && !leads,
                    Role::NonVoter => !votes,
                }
            })
        };
        wait_for_within(&format!("there is a {role:?}"), TIMEOUT, POLL_INTERVAL, find)
            .with_context(|| self.cluster.describe())
    }

    /// Adds a line to the report.
    pub(super) fn note(&mut self, note: String) {
        self.record.notes.push(note);
    }

    /// Latencies that are reported and compared at the end.
    pub(super) const fn measurements(&mut self) -> &mut Measurements {
        &mut self.record.measurements
    }

    /// Reports the latencies of all requests during `act`.
    pub(super) fn measure<T>(
        &mut self,
        name: &str,
        act: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let start = self.elapsed();
        let result = act(self)?;
        let time = start..self.elapsed();
        self.record.measurements.add(name, time);
        Ok(result)
    }

    /// Reports the latencies of all requests from now on, for this long.
    pub(super) fn measure_for(&mut self, name: &str, length: Duration) -> Result<()> {
        self.measure(name, |_| {
            run_for(length);
            Ok(())
        })
    }

    /// Adds clients without think time while `act` runs. Returns the number of their requests.
    pub(super) fn with_extra_clients(&mut self, clients: usize, act: impl FnOnce()) -> u64 {
        let progress = LoadProgress::since(self.progress.started);
        let load = load_settings(clients, Duration::ZERO);
        let (load, ()) = load::run_during(self.balancer, &load, &progress, act);
        self.record.extra_loads.push(load);
        progress.requests.load(Ordering::Relaxed)
    }

    /// The incarnation of each member, as one node sees it. A member that was removed and returned
    /// has a new one.
    pub(super) fn incarnations(&self, node: usize) -> Result<BTreeMap<String, u64>> {
        let status = self.cluster.status(node)?;
        let members = status["members"].as_array().into_iter().flatten();
        let incarnation = |member: &Value| {
            Some((member["name"].as_str()?.to_owned(), member["incarnation"].as_u64()?))
        };
        Ok(members.filter_map(incarnation).collect())
    }

    /// The values that a field in the status of a node has during `act` and right after it, without
    /// repetitions.
    pub(super) fn watch_status(
        &mut self,
        node: usize,
        field: &str,
        act: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<Vec<Value>> {
        let http = self.cluster.http(node);
        let watch = |_, is_over: IsOver<'_>| {
            let (mut client, mut values, mut is_last) = (Client::new(), Vec::new(), false);
            while !is_last {
                is_last = is_over();
                let status =
                    client.get_ok(http, "/status.json").and_then(|response| response.json());
                let value = status.unwrap_or_default()[field].take();
                if !value.is_null() && values.last() != Some(&value) {
                    values.push(value);
                }
                std::thread::sleep(WATCH_INTERVAL);
            }
            values
        };
        let (values, result) = in_background(1, watch, || act(self));
        result.map(|()| values.concat())
    }

    /// Fails if a member is removed during `act`, even if it returns.
    pub(super) fn without_removal(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let before = self.incarnations(0)?;
        act(self)?;
        let after = self.incarnations(0)?;
        ensure!(after == before, "a member was removed: {before:?} became {after:?}");
        Ok(())
    }
}

impl LoadTest<'_> {
    /// Kills several nodes at the same moment.
    pub(crate) fn kill_together(&mut self, nodes: &[usize]) -> Result<()> {
        self.step(&format!("killing {} together", node_names(nodes)));
        nodes.iter().for_each(|node| self.begin_downtime(*node));
        self.cluster.kill_together(nodes)
    }

    /// Starts several nodes together and waits until they serve.
    pub(super) fn start_together(&mut self, nodes: &[usize]) -> Result<()> {
        self.step(&format!("starting {}", node_names(nodes)));
        self.cluster.start_nodes(nodes.iter().copied())?;
        nodes.iter().for_each(|node| self.end_downtime(*node));
        Ok(())
    }

    /// Lets a node hang for a while. Its requests may fail until `grace` after that.
    pub(crate) fn pause_for(
        &mut self,
        node: usize,
        length: Duration,
        grace: Duration,
    ) -> Result<()> {
        self.step(&format!("{} hangs for {length:?}", node_name(node)));
        self.begin_downtime(node);
        self.cluster.pause(node)?;
        run_for(length);
        self.cluster.resume(node)?;
        self.end_downtime_after(node, grace);
        Ok(())
    }
}
