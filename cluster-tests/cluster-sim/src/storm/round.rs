//! One round of a storm: runs the load, tells the checker of the faults, and checks the history.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use test_support::balancer::Balancer;
use test_support::check::{Violation, check};
use test_support::history::{Call, FaultPeriod, History, Outcome};
use test_support::load::{LoadProgress, LoadSettings, run_during};

use super::Setup;
use super::conditions::Conditions;
use crate::choices::{SECOND, one_of, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::users::Users;

const CLIENTS: usize = 8;
const THINK_TIME: Duration = Duration::from_millis(200);

/// A node tries a log that has failed again within this time.
const LOG_RETRY: Duration = Duration::from_secs(60);

pub(crate) struct Round<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) setup: Setup,
    pub(super) users: &'a mut Users,
    balancer: Arc<Balancer<&'a Cluster>>,
    clients: usize,
    progress: Arc<LoadProgress>,
    /// Only its faults.
    history: History,
    /// Nodes that have returned under a new name. The others still wait for the old one.
    pub(super) renamed: Vec<usize>,
}

impl<'a> Round<'a> {
    pub(super) fn new(cluster: &'a Cluster, setup: Setup, users: &'a mut Users) -> Self {
        let balancer = Arc::new(Balancer::new(&cluster));
        let history = History {
            removed_nodes_keep_writes: true,
            is_memory_full: setup.is_memory_full,
            return_within: Some(RETURN_WITHIN),
            ..History::default()
        };
        Self {
            cluster,
            setup,
            users,
            balancer,
            clients: CLIENTS,
            progress: Arc::new(LoadProgress::since(Instant::now())),
            history,
            renamed: Vec::new(),
        }
    }

    /// Clients send requests from before the event until after the cluster has healed.
    pub(super) fn under_load(
        &mut self,
        conditions: &Conditions,
        event: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        self.under_load_from_now(conditions, |round| {
            sleep(SECOND + up_to(SECOND));
            event(round)
        })
    }

    /// The same for an event that has begun.
    pub(super) fn under_load_from_now(
        &mut self,
        conditions: &Conditions,
        event: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let load =
            LoadSettings { clients: self.clients, seed: fastrand::u64(..), think_time: THINK_TIME };
        let (balancer, progress) = (self.balancer.clone(), self.progress.clone());
        let (clients, healed) = run_during(&balancer, &load, &progress, || {
            conditions.apply(self.cluster);
            if conditions.may_break_links() {
                self.note_recurring_disruption();
            }
            event(self)?;
            self.heal(conditions)?;
            sleep(SECOND);
            anyhow::Ok(())
        });
        healed?;
        let history = History { clients: clients.into_history().clients, ..self.history.clone() };
        tracing::info!("checking {} requests", history.calls().count());
        let mut violations = check(&history).violations;
        violations.retain(|it| !awaits_only_copy(it, &history, &self.renamed));
        match violations.iter().min_by_key(|violation| violation.call.sent) {
            None => Ok(()),
            Some(first) => {
                let began = virtual_os::now() - self.elapsed();
                bail!("in the round from {began:.3?}: {}", first.explain(&history))
            }
        }
    }

    /// Requests repair what they read, which could hide that a restore or a merge is stuck.
    pub(super) fn sometimes_without_clients(&mut self) {
        self.clients = one_of([0, CLIENTS, CLIENTS]);
    }

    pub(super) const fn without_clients(&mut self) {
        self.clients = 0;
    }

    pub(super) const fn has_clients(&self) -> bool {
        self.clients > 0
    }

    /// The clients are away meanwhile.
    pub(super) fn without_requests<T>(&mut self, act: impl FnOnce(&mut Self) -> T) -> T {
        self.progress.clone().between_requests(|| act(self))
    }

    /// Each client stays on one node until the cluster has healed.
    pub(super) fn separate_clients(&mut self) {
        self.note_disruption();
        self.balancer.separate_all();
    }

    /// Cuts these nodes off, with their clients.
    pub(super) fn partition(&mut self, side: &[usize]) {
        self.note_disruption();
        self.balancer.cut_off(side);
        self.cluster.partition(side);
    }

    pub(crate) fn end(&mut self, nodes: &[usize], end: End) -> Result<()> {
        if end == End::Sigterm {
            self.note_repair();
        } else {
            self.note_downtime(nodes);
        }
        self.cluster.end(nodes, end)
    }

    pub(crate) fn start(&mut self, node: usize) -> Result<()> {
        self.note_repair();
        self.cluster.start(node)
    }

    /// From now until the cluster has healed, nodes may not reach each other.
    pub(crate) fn note_disruption(&mut self) {
        self.note_disruption_of((0..self.setup.nodes).collect());
    }

    /// The same for a fault that silences members again and again.
    pub(crate) fn note_recurring_disruption(&mut self) {
        self.history.disruptions_recur = true;
        self.note_disruption();
    }

    pub(crate) fn note_disruption_of(&mut self, nodes: Vec<usize>) {
        self.history.disruptions.push(FaultPeriod::begin(nodes, self.elapsed()));
    }

    /// From now until the cluster has healed, these nodes may not answer.
    pub(crate) fn note_downtime(&mut self, nodes: &[usize]) {
        self.history.downtimes.push(FaultPeriod::begin(nodes.to_vec(), self.elapsed()));
    }

    fn note_repair(&mut self) {
        self.history.repairs.push(self.elapsed());
    }

    fn elapsed(&self) -> Duration {
        self.progress.started.elapsed()
    }

    fn heal(&mut self, conditions: &Conditions) -> Result<()> {
        self.note_repair();
        self.cluster.network.cut([]);
        // Clusters begin to heal under the conditions.
        sleep(up_to(3 * SECOND));
        Conditions::default().apply(self.cluster);
        let has_failed_log = self.setup.has_logs && !conditions.full_disks.is_empty();
        self.cluster.await_health(HEALS_WITHIN + LOG_RETRY * has_failed_log.into())?;
        self.balancer.cut_off(&[]);
        let now = self.elapsed();
        for fault in self.history.downtimes.iter_mut().chain(&mut self.history.disruptions) {
            fault.until = now;
        }
        Ok(())
    }
}

/// True for the 503 that promise P1 names: a member may have the only copy of one of this client's
/// writes, and is not back yet. It hangs, or it has crashed and its name never returns.
fn awaits_only_copy(violation: &Violation, history: &History, renamed: &[usize]) -> bool {
    let Violation { client, call, .. } = violation;
    let has_only_copy = |write: &Call| {
        let hangs =
            history.was_down(write) && history.was_down(&Call { node: write.node, ..call.clone() });
        let is_gone = history.downtimes.iter().any(|down| {
            (write.sent..call.sent).contains(&down.from)
                && down.nodes.iter().any(|node| renamed.contains(node))
        });
        matches!(write.outcome, Outcome::Done { ack: Some((0, _)), .. })
            && (write.answered..write.answered + RETURN_WITHIN).contains(&call.sent)
            && (hangs || is_gone)
    };
    matches!(call.outcome, Outcome::Refused { status: 503, .. })
        && history.clients[*client].iter().any(has_only_copy)
}
