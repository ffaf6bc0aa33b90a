//! Draws an ordinary history of a site on the Redis port. One side serves at all times, and never two.
// Tests rules serve-with-quorum (G14), list-changes-in-two-steps (G15), log-keeps-list (G17).

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_support::wait::wait_for_within;

use super::majority::REFUSES_WITHIN;
use super::quorum::{STEP, expect_downtime, form, keep_dead_in_dns, list_only_ready_nodes, retire};
use crate::choices::{SECOND, in_turn, one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN};
use crate::downtime::{self, expect_service, ready_nodes};
use crate::stories::{LONG, RETURN_WITHIN};

const EVENTS: usize = 4;

/// At most this many nodes run, except while all are replaced.
const NODES_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seeds {
    Dns,
    /// DNS keeps the machines that are gone, and lists those that boot.
    LaggingDns,
    ReadyOnlyDns,
    /// The addresses of the first nodes, of which one always stays.
    FirstNodes,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Grow,
    Retire,
    MinorityLosesPower,
    KillProcesses,
    ReplaceAll,
    RestartInTurn,
    PowerCut,
    Split,
}

struct History<'a> {
    cluster: &'a Cluster,
    seeds: Seeds,
    /// Each new node has a new name and address.
    next_node: usize,
}

pub(super) fn run(cluster: &Cluster) -> Result<()> {
    let kinds = [Seeds::Dns, Seeds::LaggingDns, Seeds::ReadyOnlyDns, Seeds::FirstNodes];
    let seeds = in_turn(cluster, &kinds);
    let count = fastrand::usize(1..=NODES_MAX);
    cluster.keep_logs();
    cluster.listen_on_all_addresses();
    match seeds {
        Seeds::Dns => {}
        Seeds::LaggingDns => keep_dead_in_dns(cluster),
        Seeds::ReadyOnlyDns => list_only_ready_nodes(cluster),
        Seeds::FirstNodes => cluster.set_seeds(0..count),
    }
    form(cluster, count)?;
    let mut history = History { cluster, seeds, next_node: count };
    for _ in 0..EVENTS {
        let event = one_of([
            Event::Grow,
            Event::Retire,
            Event::MinorityLosesPower,
            Event::KillProcesses,
            Event::ReplaceAll,
            Event::RestartInTurn,
            Event::PowerCut,
            Event::Split,
        ]);
        tracing::info!("{event:?} with {seeds:?} among {:?}", cluster.running());
        if matches!(event, Event::PowerCut) {
            history.cut_power()?;
        } else {
            expect_downtime(cluster, Duration::ZERO, || history.act(event))?;
        }
    }
    Ok(())
}

impl History<'_> {
    fn act(&mut self, event: Event) -> Result<()> {
        let cluster = self.cluster;
        let mut nodes = shuffled(cluster.running());
        let count = nodes.len();
        // The last node stays. Without a seed that runs, no node could join.
        if self.seeds == Seeds::FirstNodes {
            nodes.sort_by_key(|node| *node == 0);
        }
        let some = &nodes[..fastrand::usize(..count)];
        match event {
            Event::Grow => self.add_nodes(fastrand::usize(..=NODES_MAX - count)),
            Event::Retire => retire(cluster, some),
            Event::MinorityLosesPower => cluster.end(&nodes[..(count - 1) / 2], End::PowerLoss),
            Event::KillProcesses => cluster.end(some, End::Sigkill),
            Event::ReplaceAll if self.seeds != Seeds::FirstNodes => {
                self.add_nodes(count)?;
                retire(cluster, &nodes)
            }
            Event::RestartInTurn if count > 1 => {
                for node in nodes {
                    cluster.end(&[node], End::Sigterm)?;
                    cluster.start(node)?;
                    self.await_one_cluster()?;
                }
                Ok(())
            }
            Event::Split if !some.is_empty() => self.split(some),
            Event::ReplaceAll | Event::RestartInTurn | Event::Split | Event::PowerCut => Ok(()),
        }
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
            sleep(SECOND);
        }
        cluster.partition(&[]);
        Ok(())
    }

    /// All machines lose power, and boot in any order.
    fn cut_power(&self) -> Result<()> {
        let cluster = self.cluster;
        let nodes = shuffled(cluster.running());
        downtime::limit(cluster, RETURN_WITHIN + 2 * HEALS_WITHIN, || {
            cluster.end(&nodes, End::PowerLoss)?;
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
