//! Rollouts and changes of scale, with and without room for the sessions.

use std::thread::sleep;

use anyhow::{Result, ensure};
use replica::Register;
use replica::keyspace::Key;
use test_support::wait::{IsOver, in_background};

use crate::choices::{SECOND, shuffled};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode};
use crate::users::{Users, visit};
use crate::warnings;

/// Large sessions fill a node with few requests.
const SESSION_BYTES: usize = 16_000;

/// A node with 16 MiB is to join three that hold 23 MiB each.
// Tests rule join-with-room (M3).
pub(super) fn small_node(cluster: &Cluster) -> Result<()> {
    cluster.set("limits.memory", "256MiB");
    cluster.form(3)?;
    while cluster.status(0)?.bytes < 23 << 20 {
        visit(cluster, cluster.any_running(), 100, SESSION_BYTES)?;
    }
    cluster.set("limits.memory", "16MiB");
    cluster.start(3)?;
    let mut users = Users::default();
    for _ in 0..60 {
        sleep(SECOND / 2);
        let health = cluster.status(3)?.health;
        ensure!(!health.starts_with("ok"), "the small node says {health}");
        users.sign_in(cluster, &[0, 1, 2], 1)?;
    }
    let health = cluster.status(3)?.health;
    ensure!(health.contains("raise limits.memory"), "the small node says {health}");
    cluster.check_health(&[0, 1, 2])?;

    cluster.end(&[3], End::Sigterm)?;
    cluster.set("limits.memory", "64MiB");
    cluster.start(3)?;
    cluster.await_health(HEALS_WITHIN)?;
    ensure!(total(cluster, "evicted")? == 0, "visitors have lost their sessions");
    users.check(cluster)
}

/// A fixed member restarts with 16 MiB.
// Tests rule join-with-room (M3).
pub(super) fn small_fixed_member(cluster: &Cluster) -> Result<()> {
    cluster.fix_members(2);
    cluster.start(0)?;
    start_until_ready(cluster, 1)?;
    sign_in_idle_users(cluster, (23 << 20) / SESSION_BYTES)?;
    visit(cluster, 0, 50, 100)?;
    cluster.end(&[1], End::Sigterm)?;
    cluster.set("limits.memory", "16MiB");
    cluster.start(1)?;
    let health =
        cluster.await_status(1, "it has started", |it| !it.health.starts_with("starting"))?.health;
    ensure!(health.starts_with("unhealthy") && health.contains("raise limits.memory"), "{health}");
    let mut users = Users::default();
    for _ in 0..20 {
        sleep(SECOND / 2);
        ensure!(!cluster.is_ready(1), "the small member is ready");
        users.sign_in(cluster, &[0], 1)?;
    }
    ensure!(total(cluster, "evicted")? == 0, "visitors have lost their sessions");

    cluster.end(&[1], End::Sigterm)?;
    cluster.set("limits.memory", "64MiB");
    start_until_ready(cluster, 1)?;
    users.check(cluster)
}

/// Ten nodes at 45 % become two: at once, or in the other mode of the run one after another.
// Tests rule keep-what-fits (M2).
pub(super) fn scale_in_without_room(cluster: &Cluster) -> Result<()> {
    let idle = form_filled(cluster, 10, 45)?;
    let mut users = Users::signed_in(cluster, 40)?;
    users.end_all_confirmed(cluster, 0, 10)?;
    let nodes = shuffled(0..10);
    let (survivors, leaving) = nodes.split_at(2);
    let at_once = if cluster.mode == Mode::PrimaryBackup { leaving.len() } else { 1 };
    let (peaks, ended) = in_background(
        survivors.len(),
        |index, is_over: IsOver<'_>| peak_percent(cluster, survivors[index], is_over),
        || leaving.chunks(at_once).try_for_each(|nodes| cluster.end(nodes, End::Sigterm)),
    );
    ended?;
    cluster.await_health(HEALS_WITHIN)?;
    for (&node, peak) in survivors.iter().zip(peaks) {
        let peak = peak?;
        let used = used_percent(cluster, node)?;
        tracing::info!("a survivor has reached {peak} %, and keeps {used} %");
        ensure!(
            peak <= 130 && (85..=88).contains(&used),
            "it has reached {peak} %, and keeps {used} %"
        );
    }
    let status = cluster.status(survivors[0])?;
    let counted = total(cluster, "evicted_signed_in")?;
    tracing::info!(
        "{} of {idle} sessions are left; {counted} evictions are counted",
        status.sessions
    );
    let health = status.health + &cluster.status(survivors[1])?.health;
    ensure!(counted > 0 && health.contains("evicted"), "no loss is shown: {health}");
    users.sign_in(cluster, survivors, 10)?;
    users.check(cluster)
}

/// A rollout asks for `all-to-all`, in which each node would be at 150 %.
// Tests rule join-with-room (M3).
pub(super) fn mode_without_room(cluster: &Cluster) -> Result<()> {
    form_filled(cluster, 5, 60)?;
    cluster.set("replication.mode", Mode::AllToAll.to_string());
    for node in 0..5 {
        cluster.end(&[node], End::Sigterm)?;
        cluster.start(node)?;
        cluster.await_health(HEALS_WITHIN)?;
    }
    sleep(5 * SECOND);
    ensure!(total(cluster, "evicted")? == 0, "users have lost their sessions");
    let health = cluster.status(cluster.leader()?)?.health;
    ensure!(health.contains("no room for the new [replication]"), "the leader says {health}");
    Ok(())
}

/// Five nodes each write 1 MB to one hash at once. The new node accepts only short frames.
// Tests rule long-messages (W4).
pub(super) fn large_hash(cluster: &Cluster) -> Result<()> {
    const HASH: Key<'static> = Key { database: 0, name: b"hash" };
    cluster.set("replication.backups", 5);
    cluster.form(5)?;
    cluster.call(0, async |app| app.keyspace().hash_set(HASH, &[(b"first", b"")]).await)??;
    let write = |node: usize, _: IsOver<'_>| {
        cluster.call(node, async move |app| {
            app.keyspace().hash_set(HASH, &[(&[node as u8], &vec![7; 1_000_000])]).await
        })
    };
    for written in in_background(5, write, || ()).0 {
        written??;
    }
    cluster.set("limits.frame_bytes_max", "512KiB");
    cluster.start(5)?;
    cluster.await_health(HEALS_WITHIN)?;
    let bytes = cluster.status(5)?.bytes;
    ensure!(bytes > 5_000_000, "the new node has {bytes} bytes");
    Ok(())
}

/// A rollout that starts the new nodes first, one that stops the old ones first, and a scale-in.
/// Each replaces a quarter of the nodes at once, as Kubernetes does. One seed in twenty has 30 nodes.
pub(super) fn quiet_rollout(cluster: &Cluster) -> Result<()> {
    let nodes = if cluster.seed % 20 == 19 { 30 } else { 4 };
    cluster.form(nodes)?;
    let users = Users::signed_in(cluster, 20)?;
    warnings::take();
    for old in shuffled(0..nodes).chunks(nodes / 4) {
        start_all_until_ready(cluster, &Vec::from_iter(old.iter().map(|node| nodes + node)))?;
        cluster.end(old, End::Sigterm)?;
    }
    for old in shuffled(cluster.running()).chunks(nodes / 4) {
        cluster.end(old, End::Sigterm)?;
        start_all_until_ready(cluster, old)?;
    }
    cluster.end(&shuffled(cluster.running())[2..], End::Sigterm)?;
    sleep(60 * SECOND);
    for node in cluster.running() {
        let health = cluster.status(node)?.health;
        ensure!(health == "ok", "after the scale-in, a node says {health:?}");
    }
    let logged = warnings::take();
    ensure!(logged.is_empty(), "the nodes have logged:\n{logged}");
    users.check(cluster)
}

fn start_until_ready(cluster: &Cluster, node: usize) -> Result<()> {
    start_all_until_ready(cluster, &[node])
}

fn start_all_until_ready(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    nodes.iter().try_for_each(|node| cluster.start(*node))?;
    for &node in nodes {
        cluster.await_status(node, "it is ready", |status| status.health.starts_with("ok"))?;
    }
    Ok(())
}

/// Forms a cluster with one backup, whose nodes use this share of 16 MiB for users who never return.
/// Returns the number of these users.
pub(super) fn form_filled(cluster: &Cluster, nodes: usize, percent: usize) -> Result<usize> {
    cluster.set("replication.mode", Mode::PrimaryBackup.to_string());
    cluster.set("limits.memory", "16MiB");
    cluster.form(nodes)?;
    sign_in_idle_users(cluster, (16 << 20) / 100 * percent * nodes / 2 / SESSION_BYTES)
}

/// Returns how many were accepted.
fn sign_in_idle_users(cluster: &Cluster, count: usize) -> Result<usize> {
    const NOTE: Register<String> = Register::new("note");
    cluster.call(0, async move |app| {
        let mut accepted = 0;
        for number in 0..count {
            let session = app.replica.new_session();
            session.sign_in(&format!("idle{number}"))?;
            session.set(NOTE, "x".repeat(SESSION_BYTES))?;
            accepted += usize::from(session.save().await.is_ok());
        }
        Ok(accepted)
    })?
}

fn used_percent(cluster: &Cluster, node: usize) -> Result<usize> {
    let status = cluster.status(node)?;
    Ok(100 * status.bytes / status.bytes_max)
}

fn peak_percent(cluster: &Cluster, node: usize, is_over: IsOver<'_>) -> Result<usize> {
    let mut peak = 0;
    while !is_over() {
        peak = peak.max(used_percent(cluster, node)?);
        sleep(SECOND / 100);
    }
    Ok(peak)
}

/// The sum of a counter over the running nodes.
pub(super) fn total(cluster: &Cluster, counter: &str) -> Result<u64> {
    cluster.running().into_iter().map(|node| Ok(cluster.status(node)?.counters[counter])).sum()
}
