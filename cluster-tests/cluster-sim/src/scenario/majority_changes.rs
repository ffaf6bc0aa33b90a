//! With `cluster.without_majority = "refuse"`, cuts, crashes and starts follow each other. The cluster
//! heals in the end.

use std::collections::BTreeSet;
use std::thread::sleep;

use anyhow::{Result, bail, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::program::node_name;

use super::majority::{REFUSES_WITHIN, form};
use crate::choices::{one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::excuses::print_excuse;

const STEPS: usize = 6;

/// A node that has just accepted a login.
#[derive(Debug)]
struct Writer {
    name: String,
    /// The members in its view.
    members: BTreeSet<String>,
    /// The running nodes on its side of the cut.
    side: BTreeSet<String>,
}

/// Never do two sides accept writes.
pub(super) fn with_fixed_members(cluster: &Cluster) -> Result<()> {
    let count = fastrand::usize(3..=5);
    cluster.set("cluster.without_majority", "refuse");
    cluster.fix_members(count);
    cluster.form(count)?;
    change_sides(cluster, &shuffled(0..count), |writers| {
        bail!("both sides accept writes: {writers:?}")
    })
}

/// Two sides may accept writes only if each is a majority of its own list of members. The lists
/// then differ. That alone would excuse any minority, because a majority soon removes it.
pub(super) fn with_seeds(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, fastrand::usize(3..=5))?;
    change_sides(cluster, &nodes, |writers| {
        for Writer { name, members, side } in writers {
            ensure!(
                2 * members.intersection(side).count() > members.len(),
                "both sides accept writes, and {name} has no majority of its members: {writers:?}"
            );
        }
        print_excuse("two majorities of different lists of members");
        Ok(())
    })
}

/// Calls `judge` whenever both sides of a cut accept writes.
fn change_sides(
    cluster: &Cluster,
    nodes: &[usize],
    judge: impl Fn(&[Writer]) -> Result<()>,
) -> Result<()> {
    for _ in 0..STEPS {
        let node = nodes[fastrand::usize(..nodes.len())];
        if !cluster.running().contains(&node) {
            cluster.start(node)?;
        } else if fastrand::bool() {
            cluster.end(&[node], one_of([End::Sigterm, End::Sigkill, End::PowerLoss]))?;
            if fastrand::bool() {
                cluster.start(node)?;
            }
        }
        let cut_off = shuffled(nodes.to_vec()).split_off(fastrand::usize(1..=nodes.len()));
        cluster.partition(&cut_off);
        sleep(REFUSES_WITHIN + up_to(RETURN_WITHIN));
        let writers = find_writers(cluster, &cut_off)?;
        if writers.iter().any(|writer| writer.side != writers[0].side) {
            judge(&writers)?;
        }
    }
    cluster.partition(&[]);
    for &node in nodes {
        if !cluster.running().contains(&node) {
            cluster.start(node)?;
        }
    }
    cluster.await_health(HEALS_WITHIN)
}

fn find_writers(cluster: &Cluster, cut_off: &[usize]) -> Result<Vec<Writer>> {
    let mut writers = Vec::new();
    for node in cluster.running() {
        let login = cluster.get(&mut Client::new(), node, "/login?user=ada");
        if !login.is_ok_and(|login| login.status == 200) {
            continue;
        }
        let mut side = cluster.running();
        side.retain(|other| cut_off.contains(other) == cut_off.contains(&node));
        writers.push(Writer {
            name: node_name(node),
            members: cluster.status(node)?.members.into_iter().map(|it| it.name).collect(),
            side: side.into_iter().map(node_name).collect(),
        });
    }
    Ok(writers)
}
