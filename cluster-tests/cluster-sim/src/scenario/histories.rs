//! Draws an ordinary history of a site on the Redis port. Never do two sides serve, and the site is
//! down only while the rule says so.
// Tests rules serve-with-quorum (G14), list-changes-in-two-steps (G15), regain-quorum (G16),
// log-keeps-list (G17).

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use test_support::wait::wait_for_within;

use super::majority::REFUSES_WITHIN;
use super::quorum::{
    FREED_WITHIN, STEP, expect_downtime, form, keep_dead_in_dns, list_only_ready_nodes, retire,
};
use crate::choices::{SECOND, in_turn, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN};
use crate::downtime::{self, expect_service, ready_nodes};
use crate::stories::{LONG, RETURN_WITHIN};

const EVENTS: usize = 3;

/// At most this many nodes run, except while all are replaced.
const NODES_MAX: usize = 5;

/// [`Seeds::LaggingDns`] keeps an ended node for this long.
const DNS_LAG: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seeds {
    Dns,
    /// DNS lists the machines that boot, and is late to drop those that are gone.
    LaggingDns,
    /// The same, but it never drops them.
    StaleDns,
    ReadyOnlyDns,
    /// The addresses of all or some of the first nodes. Node 0 always stays.
    FirstNodes,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Grow,
    Retire,
    MinorityLosesPower,
    MajorityLosesPower,
    KillProcesses,
    ReplaceAll,
    RestartInTurn,
    MoveInTurn,
    StopAllInTurn,
    PowerCut,
    Split,
}

impl Event {
    const ALL: [Self; 11] = [
        Self::Grow,
        Self::Retire,
        Self::MinorityLosesPower,
        Self::MajorityLosesPower,
        Self::KillProcesses,
        Self::ReplaceAll,
        Self::RestartInTurn,
        Self::MoveInTurn,
        Self::StopAllInTurn,
        Self::PowerCut,
        Self::Split,
    ];

    fn fits(self, nodes: usize, seeds: Seeds) -> bool {
        match self {
            Self::Grow => nodes < NODES_MAX,
            Self::MinorityLosesPower | Self::MajorityLosesPower => nodes > 2,
            Self::Retire | Self::KillProcesses | Self::RestartInTurn | Self::Split => nodes > 1,
            Self::ReplaceAll => seeds != Seeds::FirstNodes,
            Self::MoveInTurn => nodes > 1 && seeds != Seeds::FirstNodes,
            Self::StopAllInTurn | Self::PowerCut => true,
        }
    }
}

struct History<'a> {
    cluster: &'a Cluster,
    seeds: Seeds,
    /// Each new node has a new name and address.
    next_node: usize,
}

pub(super) fn run(cluster: &Cluster) -> Result<()> {
    let kinds =
        [Seeds::Dns, Seeds::LaggingDns, Seeds::StaleDns, Seeds::ReadyOnlyDns, Seeds::FirstNodes];
    let seeds = in_turn(cluster, &kinds);
    let count = fastrand::usize(1..=NODES_MAX);
    cluster.keep_logs();
    cluster.listen_on_all_addresses();
    match seeds {
        Seeds::Dns => {}
        Seeds::LaggingDns => cluster.name_server.lock().stale_for = DNS_LAG,
        Seeds::StaleDns => keep_dead_in_dns(cluster),
        Seeds::ReadyOnlyDns => list_only_ready_nodes(cluster),
        Seeds::FirstNodes => cluster.set_seeds(0..fastrand::usize(1..=count)),
    }
    form(cluster, count)?;
    let mut history = History { cluster, seeds, next_node: count };
    let mut story = format!("{seeds:?}");
    for _ in 0..EVENTS {
        let nodes = cluster.running().len();
        let fitting = Vec::from_iter(Event::ALL.iter().filter(|event| event.fits(nodes, seeds)));
        let event = *fastrand::choice(fitting).expect("a power cut always fits");
        story += &format!(", {event:?} of {nodes}");
        tracing::info!("{story}");
        history.go_through(event).with_context(|| story.clone())?;
    }
    Ok(())
}

impl History<'_> {
    fn go_through(&mut self, event: Event) -> Result<()> {
        let cluster = self.cluster;
        let mut nodes = shuffled(cluster.running());
        let count = nodes.len();
        // The last node stays. Without a seed that runs, no node could join.
        if self.seeds == Seeds::FirstNodes {
            nodes.sort_by_key(|node| *node == 0);
        }
        let some = || &nodes[..fastrand::usize(1..count)];
        let without_downtime =
            |act: &mut dyn FnMut() -> Result<()>| expect_downtime(cluster, Duration::ZERO, act);
        match event {
            Event::Grow => {
                without_downtime(&mut || self.add_nodes(fastrand::usize(1..=NODES_MAX - count)))
            }
            Event::Retire => without_downtime(&mut || retire(cluster, some())),
            Event::MinorityLosesPower => {
                without_downtime(&mut || cluster.end(&nodes[..(count - 1) / 2], End::PowerLoss))
            }
            Event::MajorityLosesPower => {
                self.lose_majority(&nodes[..fastrand::usize(count / 2 + 1..count)])
            }
            Event::KillProcesses => without_downtime(&mut || cluster.end(some(), End::Sigkill)),
            Event::ReplaceAll => without_downtime(&mut || {
                self.add_nodes(count)?;
                retire(cluster, &nodes)
            }),
            Event::RestartInTurn => without_downtime(&mut || self.restart_in_turn(&nodes, 0)),
            Event::MoveInTurn => without_downtime(&mut || self.restart_in_turn(&nodes, 1)),
            Event::StopAllInTurn => self.restart_all(|| {
                for node in &nodes {
                    retire(cluster, &[*node])?;
                    sleep(up_to(STEP));
                }
                Ok(())
            }),
            Event::PowerCut => self.restart_all(|| cluster.end(&nodes, End::PowerLoss)),
            Event::Split => without_downtime(&mut || self.split(some())),
        }
    }

    fn restart_in_turn(&self, nodes: &[usize], moves: u8) -> Result<()> {
        let cluster = self.cluster;
        for &node in nodes {
            retire(cluster, &[node])?;
            cluster.host(node, |host| host.moves += moves);
            cluster.start(node)?;
            self.await_one_cluster()?;
        }
        Ok(())
    }

    /// The others serve once the seeds have dropped these machines, or else once those return.
    fn lose_majority(&self, lost: &[usize]) -> Result<()> {
        let cluster = self.cluster;
        let dropped_within = match self.seeds {
            Seeds::Dns | Seeds::ReadyOnlyDns => Some(Duration::ZERO),
            Seeds::LaggingDns => Some(DNS_LAG),
            Seeds::StaleDns | Seeds::FirstNodes => None,
        };
        let limit = dropped_within.unwrap_or(DNS_LAG) + FREED_WITHIN;
        expect_downtime(cluster, limit, || {
            cluster.end(lost, End::PowerLoss)?;
            sleep(dropped_within.unwrap_or(DNS_LAG));
            if dropped_within.is_some_and(|lag| lag.is_zero()) {
                return Ok(());
            }
            let ready = ready_nodes(cluster);
            ensure!(ready.is_empty(), "{ready:?} serve, although the others may be beyond a cut");
            if dropped_within.is_none() {
                lost.iter().try_for_each(|node| cluster.start(*node))?;
            }
            Ok(())
        })
    }

    fn add_nodes(&mut self, count: usize) -> Result<()> {
        let cluster = self.cluster;
        let mut nodes = self.next_node..self.next_node + count;
        self.next_node = nodes.end;
        for node in nodes.clone() {
            cluster.name_server.lock().handle_end(cluster.address(node).ip());
        }
        sleep(up_to(40 * SECOND));
        nodes.try_for_each(|node| cluster.start(node))?;
        self.await_one_cluster()
    }

    fn split(&self, side: &[usize]) -> Result<()> {
        let cluster = self.cluster;
        cluster.partition(side);
        sleep(REFUSES_WITHIN);
        for _ in 0..=up_to(LONG).as_secs() {
            let ready = ready_nodes(cluster);
            let on_side = ready.iter().filter(|node| side.contains(node)).count();
            ensure!(on_side == 0 || on_side == ready.len(), "two sides serve: {ready:?}");
            let nodes = cluster.running().len();
            ensure!(2 * ready.len() >= nodes, "of {nodes} nodes, only {ready:?} serve");
            sleep(SECOND);
        }
        cluster.partition(&[]);
        Ok(())
    }

    /// All nodes end, and their machines boot in any order.
    fn restart_all(&self, end_all: impl FnOnce() -> Result<()>) -> Result<()> {
        let cluster = self.cluster;
        let nodes = shuffled(cluster.running());
        downtime::limit(cluster, RETURN_WITHIN + 2 * HEALS_WITHIN, || {
            end_all()?;
            for &node in &nodes {
                sleep(up_to(3 * SECOND));
                cluster.start(node)?;
            }
            let is_whole = || (ready_nodes(cluster).len() == nodes.len()).then_some(());
            wait_for_within("all nodes serve", 2 * LONG, SECOND, is_whole)?;
            sleep(2 * HEALS_WITHIN);
            expect_service(cluster, &nodes)
        })
    }

    fn await_one_cluster(&self) -> Result<()> {
        let cluster = self.cluster;
        let count = cluster.running().len();
        let is_whole = || (ready_nodes(cluster).len() == count).then_some(());
        wait_for_within("all nodes serve", HEALS_WITHIN, SECOND, is_whole)?;
        sleep(STEP);
        Ok(())
    }
}
