//! Nodes without logs die or stop, and others take their place. The cluster needs no operator.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::rollouts::has_mode;
use crate::choices::{SECOND, in_turn, shuffled};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode};
use crate::users::Users;

/// In turn, nodes have a name and a `node.data_dir`, as with certificate files, or neither.
fn has_volumes(cluster: &Cluster) -> bool {
    in_turn(cluster, &[true, false])
}

fn form(cluster: &Cluster, nodes: usize) -> Result<Users> {
    cluster.set_seeds(0..nodes);
    if has_volumes(cluster) {
        cluster.set("node.data_dir", ".");
        cluster.set("cluster.expect", nodes);
    }
    cluster.form(nodes)?;
    let voters = if nodes < 3 { 1 } else { 3 };
    cluster.await_status(0, "the voters are chosen", |status| status.voters.len() == voters)?;
    sign_in_and_out(cluster)
}

fn sign_in_and_out(cluster: &Cluster) -> Result<Users> {
    let mut users = Users::signed_in(cluster, 20)?;
    users.end_all_confirmed(cluster, cluster.any_running(), 5)?;
    sleep(SECOND / 10);
    Ok(users)
}

fn start_again(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    for &node in nodes {
        cluster.host(node, |host| host.renames += u8::from(!has_volumes(cluster)));
        cluster.start(node)?;
    }
    Ok(())
}

fn start_empty(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    for &node in nodes {
        cluster.host(node, |host| host.disk.clear());
    }
    start_again(cluster, nodes)
}

/// The cluster becomes healthy, and serves these users and new ones.
fn heals(cluster: &Cluster, users: &Users) -> Result<()> {
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)?;
    sign_in_and_out(cluster)?.check(cluster)
}

/// Like [`heals`] when no node is missing: then none may ask for an operator.
fn heals_fully(cluster: &Cluster, users: &Users) -> Result<()> {
    cluster.await_health(HEALS_WITHIN)?;
    for node in cluster.running() {
        let health = cluster.status(node)?.health;
        ensure!(health == "ok", "all nodes are back, and one says {health:?}");
    }
    heals(cluster, users)
}

/// All nodes end, and start in the other mode, some with empty disks. Old cookies get 401 at once.
/// After a third stop only two nodes return.
pub(super) fn all_down(cluster: &Cluster) -> Result<()> {
    let mut users = form(cluster, 3)?;
    let modes = [cluster.mode.other(), cluster.mode];
    for (end, mode) in [End::Sigterm, End::Sigkill].into_iter().zip(modes) {
        cluster.end(&[0, 1, 2], end)?;
        cluster.set("replication.mode", mode.to_string());
        let nodes = shuffled(0..3);
        let (wiped, kept) = nodes.split_at(fastrand::usize(..3));
        start_empty(cluster, wiped)?;
        start_again(cluster, kept)?;
        heals_fully(cluster, &Users::default())?;
        ensure!(has_mode(&cluster.status(0)?, mode), "the mode is not {mode}");
        expect_signed_out(cluster, users, SECOND)?;
        users = sign_in_and_out(cluster)?;
    }
    cluster.end(&[0, 1, 2], End::Sigterm)?;
    start_again(cluster, &shuffled(0..3)[..2])?;
    heals(cluster, &Users::default())?;
    // The third seed may have the sessions, so they get 503 for 30 s (promise P1).
    expect_signed_out(cluster, users, 45 * SECOND)
}

fn expect_signed_out(cluster: &Cluster, mut users: Users, within: Duration) -> Result<()> {
    let began = Instant::now();
    users.expect_expiry();
    users.check(cluster)?;
    ensure!(began.elapsed() < within, "old cookies get 401 only after {:?}", began.elapsed());
    Ok(())
}

/// The leader and another node die. Every session that the survivor holds stays.
pub(super) fn two_of_three(cluster: &Cluster) -> Result<()> {
    let mut users = form(cluster, 3)?;
    let leader = cluster.leader()?;
    let dead = [leader, (leader + 1) % 3];
    let survivor = (leader + 2) % 3;
    let before = cluster.status(survivor)?.sessions;
    let mut counted = Users::signed_in(cluster, 20)?;
    sleep(SECOND);
    let held = cluster.status(survivor)?.sessions - before;
    cluster.end(&dead, End::Sigkill)?;
    start_empty(cluster, &dead)?;
    if cluster.mode == Mode::PrimaryBackup {
        users.allow_loss();
        counted.allow_loss();
    }
    heals_fully(cluster, &users)?;
    counted.check(cluster)?;
    for node in 0..3 {
        let served = counted.served_by(cluster, node)?;
        ensure!(served == held, "{held} sessions have survived, and a node serves {served}");
    }
    Ok(())
}

pub(super) fn only_voter(cluster: &Cluster) -> Result<()> {
    let users = form(cluster, 2)?;
    let voter = cluster.leader()?;
    cluster.end(&[voter], End::Sigkill)?;
    start_empty(cluster, &[voter])?;
    heals_fully(cluster, &users)
}

/// The leader dies while another node reboots.
pub(super) fn reboot_and_crash(cluster: &Cluster) -> Result<()> {
    let users = form(cluster, 3)?;
    let rebooting = (cluster.leader()? + 1) % 3;
    cluster.end(&[rebooting], End::Sigterm)?;
    cluster.await_health(HEALS_WITHIN)?;
    cluster.end(&[cluster.leader()?], End::Sigkill)?;
    start_again(cluster, &[rebooting])?;
    heals(cluster, &users)
}

/// The first node has no seeds, and is the only seed of the others. It returns after its removal.
pub(super) fn node_without_seeds(cluster: &Cluster) -> Result<()> {
    cluster.set_seeds([0]);
    cluster.host(0, |host| host.settings = vec![("cluster.seeds", "[]".to_owned())]);
    cluster.form(3)?;
    let users = sign_in_and_out(cluster)?;
    cluster.end(&[0], End::Sigkill)?;
    cluster.await_health(HEALS_WITHIN)?;
    start_empty(cluster, &[0])?;
    heals_fully(cluster, &users)
}

/// Two of four nodes die, and then a third one stops.
pub(super) fn two_of_four(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.backups", 2);
    let users = form(cluster, 4)?;
    let nodes = shuffled(0..4);
    cluster.end(&nodes[..2], End::Sigkill)?;
    heals(cluster, &users)?;
    cluster.end(&nodes[2..3], End::Sigterm)?;
    heals(cluster, &users)
}

/// A node with a slow disk dies at different stages of its join.
pub(super) fn crash_during_the_join(cluster: &Cluster) -> Result<()> {
    let users = form(cluster, 3)?;
    let node = (cluster.leader()? + 1) % 3;
    cluster.host(node, |host| host.sync_time = 2 * SECOND);
    cluster.end(&[node], End::Sigterm)?;
    for lifetime_ms in [100, 600, 2_500] {
        start_again(cluster, &[node])?;
        sleep(Duration::from_millis(fastrand::u64(..lifetime_ms)));
        cluster.end(&[node], End::Sigkill)?;
    }
    start_again(cluster, &[node])?;
    heals_fully(cluster, &users)
}
