//! The correct deployments: how many nodes there are, how they find each other, and what they keep.

use std::time::Duration;

use anyhow::{Context as _, Result};
use virtual_os::dns;

use crate::choices::{SECOND, one_of};
use crate::cluster::{Cluster, Listing, RETURN_WITHIN};
use crate::name_server::own_name;
use crate::orchestrator::Strategy;

/// `scripts/chart.sh` renders these from the chart. An autoscaler or `kubectl scale` changes the
/// number of their pods, and nothing else.
const DEPLOYMENT: &str = include_str!("../../../../configs/kubernetes/deployment.yaml");
const STATEFUL_SET: &str = include_str!("../../../../configs/kubernetes/statefulset.yaml");

/// The default of `cluster.return_within`.
const DEFAULT_RETURN_WITHIN: Duration = Duration::from_secs(120);

/// glibc asks the second name server after 5 s without an answer from the first.
const SLOW_LOOKUP: Duration = Duration::from_millis(5_010);

pub(super) const NODES_MAX: usize = 5;

/// A list of addresses names this many machines at most. Further ones join through them.
const ADDRESSES_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seeds {
    /// The addresses of the first machines.
    Addresses,
    /// A name for each node. That of a stopped node is unknown.
    Names,
    /// A name for each node. For that of a stopped node, the resolver answers SERVFAIL.
    FailingNames,
    /// One name that lists all nodes that run.
    CompleteDns,
    /// The same, with the `cluster.expect` that the chart sets.
    Chart,
    /// One name that lists the nodes that are ready. Without any, it is unknown or its lookup fails.
    ReadyOnlyDns,
    /// One name whose changes take time. The name server may start after the nodes.
    LateDns,
    /// One name that keeps the addresses of ended nodes for a time.
    StaleDns,
}

impl Seeds {
    pub(super) const ALL: [Self; 8] = [
        Self::Addresses,
        Self::Names,
        Self::FailingNames,
        Self::CompleteDns,
        Self::Chart,
        Self::ReadyOnlyDns,
        Self::LateDns,
        Self::StaleDns,
    ];

    /// True if the seeds name certain nodes. The deployment is whole only while all of these run.
    pub(super) const fn are_fixed(self) -> bool {
        matches!(self, Self::Addresses | Self::Names | Self::FailingNames)
    }

    /// True if the seeds can list a retired address beside the nodes that are starting.
    pub(super) const fn can_list_stranger(self) -> bool {
        !matches!(self, Self::Names | Self::FailingNames | Self::ReadyOnlyDns)
    }
}

/// What every start of a node meets.
#[derive(Clone, Copy, Debug)]
enum Delay {
    None,
    SlowLookups,
    LateNetwork,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    pub(super) seeds: Seeds,
    /// By how much DNS is late or stale.
    pub(super) dns_delay: Duration,
    delay: Delay,
    pub(super) has_disks: bool,
    /// `node.listen` is a wildcard.
    listens_on_all: bool,
    /// Where no node runs, nothing answers. Otherwise the port is closed, unless the machine is dead.
    pub(super) is_vacancy_silent: bool,
    pub(super) return_within: Duration,
    /// `cluster.expect` is 1.
    pub(super) has_lone_founders: bool,
}

impl Setup {
    pub(super) fn draw(nodes: usize, seeds: Seeds) -> Self {
        let dns_delay = if seeds == Seeds::LateDns {
            one_of([2, 5, 20]) * SECOND
        } else if seeds == Seeds::StaleDns {
            one_of([5, 20, 60]) * SECOND
        } else {
            Duration::ZERO
        };
        Self {
            nodes,
            seeds,
            dns_delay,
            delay: one_of([Delay::None, Delay::None, Delay::SlowLookups, Delay::LateNetwork]),
            has_disks: fastrand::bool(),
            listens_on_all: fastrand::bool(),
            is_vacancy_silent: fastrand::bool(),
            // The default makes a run longer.
            return_within: if fastrand::u8(..4) == 0 {
                DEFAULT_RETURN_WITHIN
            } else {
                RETURN_WITHIN
            },
            has_lone_founders: seeds == Seeds::ReadyOnlyDns
                || seeds != Seeds::Chart && fastrand::u8(..4) == 0,
        }
    }

    pub(super) const fn strategy(self) -> Strategy {
        if self.seeds.are_fixed() {
            Strategy::InPlace
        } else if self.has_disks {
            Strategy::NewAddress
        } else {
            Strategy::Surge
        }
    }

    /// Configures the nodes and their surroundings, before the first node starts.
    pub(super) fn apply_to(self, cluster: &Cluster) -> Result<()> {
        if self.listens_on_all {
            cluster.listen_on_all_addresses();
        }
        if self.has_disks {
            cluster.keep_logs();
        }
        cluster.set("cluster.return_within", format!("{:?}", self.return_within));
        if self.has_lone_founders {
            cluster.allow_lone_founders();
        }
        match self.delay {
            Delay::None => {}
            Delay::SlowLookups => dns::set_query_time(SLOW_LOOKUP),
            Delay::LateNetwork => *cluster.network_delay.lock() = 5 * SECOND,
        }
        match self.seeds {
            Seeds::Addresses => cluster.set_seeds(0..self.nodes.min(ADDRESSES_MAX)),
            Seeds::Names => self.set_names(cluster, Listing::OwnNames),
            Seeds::FailingNames => self.set_names(cluster, Listing::OwnNamesOrFailure),
            Seeds::CompleteDns => {}
            Seeds::Chart => {
                let manifest = if self.has_disks { STATEFUL_SET } else { DEPLOYMENT };
                if let Some(expect) = expect_in(manifest)? {
                    cluster.set("cluster.expect", expect);
                }
            }
            Seeds::ReadyOnlyDns => {
                cluster.set_listing(one_of([Listing::Ready, Listing::ReadyOrFailure]));
            }
            Seeds::LateDns => *cluster.dns_lag.lock() = self.dns_delay,
            Seeds::StaleDns => cluster.name_server.lock().stale_for = self.dns_delay,
        }
        Ok(())
    }

    fn set_names(self, cluster: &Cluster, listing: Listing) {
        cluster.set("cluster.seeds", Vec::from_iter((0..self.nodes).map(own_name)));
        // The name server learns of a node from its host.
        for node in 0..self.nodes {
            cluster.host(node, |_| {});
        }
        cluster.set_listing(listing);
    }
}

/// The `cluster.expect` of a manifest, if it has one.
fn expect_in(manifest: &str) -> Result<Option<usize>> {
    let Some((_, rest)) = manifest.split_once("name: REPLICA__CLUSTER__EXPECT") else {
        return Ok(None);
    };
    let value = rest.split('"').nth(1).context("the manifest has no value for cluster.expect")?;
    Ok(Some(value.parse()?))
}
