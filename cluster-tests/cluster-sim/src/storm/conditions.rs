//! Faults that last for a round, beside its event. None of them may cost a session.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use test_support::addresses::Nodes as _;

use super::Setup;
use crate::choices::{SECOND, one_of, shuffled, up_to};
use crate::cluster::Cluster;
use crate::network::Link;
use crate::users::visit;

#[derive(Clone, Debug, Default)]
pub(super) struct Conditions {
    pub(super) link: Option<Link>,
    pub(super) dns_lag: Duration,
    /// Nodes, and how far their wall clocks are ahead.
    pub(super) wrong_clocks: Vec<usize>,
    pub(super) wall_ahead_ms: i64,
    pub(super) full_disks: Vec<usize>,
    pub(super) sync_time: Duration,
}

impl Conditions {
    pub(super) fn draw(setup: Setup) -> Self {
        let some_nodes = || shuffled(0..setup.nodes).split_off(fastrand::usize(..setup.nodes));
        Self {
            link: sometimes(|| Some(bad_link())),
            dns_lag: sometimes(|| up_to(8 * SECOND)),
            wrong_clocks: sometimes(some_nodes),
            wall_ahead_ms: one_of([150, 700, 10_000, 7_200_000]) * one_of([-1, 1]),
            full_disks: sometimes(|| sometimes(some_nodes)),
            sync_time: sometimes(|| up_to(SECOND / 10)),
        }
    }

    /// Replaces the conditions before.
    pub(super) fn apply(&self, cluster: &Cluster) {
        tracing::info!("{self:?}");
        cluster.network.set_link(self.link.unwrap_or(Link::LAN));
        *cluster.dns_lag.lock() = self.dns_lag;
        for node in 0..cluster.node_count() {
            cluster.host(node, |host| {
                let is_wrong = self.wrong_clocks.contains(&node);
                host.wall_ahead_ms = if is_wrong { self.wall_ahead_ms } else { 0 };
                host.is_disk_full = self.full_disks.contains(&node);
                host.sync_time = self.sync_time;
            });
        }
    }

    /// True if heartbeats may stay away for so long that nodes suspect each other.
    pub(super) fn may_break_links(&self) -> bool {
        self.link.is_some_and(|link| link.loss_percent >= 10)
    }
}

fn sometimes<T: Default>(draw: impl FnOnce() -> T) -> T {
    if fastrand::u8(..3) == 0 { draw() } else { T::default() }
}

fn bad_link() -> Link {
    Link {
        delay: up_to(SECOND / 10),
        jitter: sometimes(|| up_to(SECOND / 20)),
        loss_percent: sometimes(|| one_of([1, 3, 10, 20])),
        duplicate_percent: sometimes(|| 20),
        bits_per_second: one_of([1, 10, 1_000]) * 1_000_000,
        queue: one_of([SECOND / 20, SECOND / 2]),
        mtu: one_of([1_280, 1_500, 1_500, 9_000]),
    }
}

/// Anonymous visitors come until the nodes evict them.
pub(super) fn fill_memory(cluster: &Cluster) -> Result<()> {
    /// More than five nodes hold.
    const WAVES_MAX: usize = 200;
    let before = cluster.status(0)?.tombstones;
    for _ in 0..WAVES_MAX {
        visit(cluster, cluster.any_running(), 50, 8_000)?;
        sleep(SECOND / 10);
        if cluster.status(0)?.tombstones > before + 100 {
            return Ok(());
        }
    }
    bail!("the nodes evict nothing")
}
