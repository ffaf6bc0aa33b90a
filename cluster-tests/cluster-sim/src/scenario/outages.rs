//! Untidy outages of all nodes: the network fails first, a disk does not return (promise P15).

use std::thread::sleep;

use anyhow::{Result, ensure};
use replica::Status;
use test_support::addresses::Nodes as _;
use test_support::client::Client;

use crate::choices::{SECOND, one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::network::Link;
use crate::users::{Users, visit};

/// Three nodes with users whose sessions are on the disks.
fn three_with_logs(cluster: &Cluster) -> Result<Users> {
    cluster.keep_logs();
    cluster.form(3)?;
    let users = Users::signed_in(cluster, 40)?;
    sleep(SECOND);
    Ok(users)
}

/// All nodes end at once, and one loses its disk. The others start again, and perhaps that one too.
fn lose_one_disk(cluster: &Cluster, end: End) -> Result<usize> {
    cluster.end(&[0, 1, 2], end)?;
    let nodes = shuffled(0..3);
    cluster.host(nodes[0], |host| host.disk.clear());
    shuffled(nodes[fastrand::usize(..2)..].to_vec())
        .into_iter()
        .try_for_each(|it| cluster.start(it))?;
    cluster.await_health(HEALS_WITHIN)?;
    Ok(nodes[0])
}

/// The node that was cut off starts first.
pub(super) fn stop_during_cut(cluster: &Cluster) -> Result<()> {
    let mut users = three_with_logs(cluster)?;
    let nodes = shuffled(0..3);
    let (lone, others) = nodes.split_at(1);
    cluster.partition(lone);
    sleep(20 * SECOND);
    for side in [lone, others] {
        users.sign_in(cluster, side, 30)?;
        ensure!(users.end(cluster, side[0], 10) > 0, "nobody can sign out");
    }
    cluster.end(&nodes, End::Sigterm)?;
    cluster.partition(&[]);
    cluster.start(lone[0])?;
    sleep(10 * SECOND);
    users.check_none_is_signed_out(cluster)?;
    others.iter().try_for_each(|node| cluster.start(*node))?;
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// The only node that keeps running has not caught up yet.
pub(super) fn crash_during_catch_up(cluster: &Cluster) -> Result<()> {
    let users = three_with_logs(cluster)?;
    visit(cluster, 0, 1_000, 1_000)?;
    sleep(SECOND);
    cluster.network.set_link(Link { bits_per_second: 2_000_000, ..Link::LAN });
    cluster.end(&[0], End::Sigkill)?;
    cluster.start(0)?;
    cluster.await_status(0, "it catches up", |it| it.health.contains("catching up"))?;
    sleep(up_to(SECOND / 2));
    cluster.end(&[1, 2], End::Sigkill)?;
    cluster.network.set_link(Link::LAN);
    (1..3).try_for_each(|node| cluster.start(node))?;
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// The snapshot names the process that took the logouts, but is from long before them.
// Tests rule set-aside-at-start (J4).
pub(super) fn old_snapshot(cluster: &Cluster) -> Result<()> {
    cluster.set("persistence.max_age", "2m");
    let mut users = three_with_logs(cluster)?;
    let snapshot = cluster.process(2)?.machine.disk_image()?;
    sleep(130 * SECOND);
    cluster.end(&[0, 1], End::Sigkill)?;
    cluster.await_health(HEALS_WITHIN)?;
    ensure!(users.end(cluster, 2, 40) > 0, "nobody can sign out");
    cluster.end(&[2], End::Sigkill)?;
    cluster.host(2, |host| host.disk = snapshot);
    (0..3).try_for_each(|node| cluster.start(node))?;
    cluster.await_health(RETURN_WITHIN + HEALS_WITHIN)?;
    users.check(cluster)
}

/// Visitors sign in while the nodes wait. The operator decides after the wait and a further stop.
// Tests rule unrestored-is-not-absent (J7).
pub(super) fn operator_decides(cluster: &Cluster) -> Result<()> {
    let mut users = three_with_logs(cluster)?;
    let mut eve = Client::new();
    cluster.get(&mut eve, 0, "/remember?user=eve")?;
    let mut bob = Client::new();
    cluster.get(&mut bob, 0, "/login?user=bob")?;
    bob.jar.forget_token();
    sleep(SECOND);
    let lost = lose_one_disk(cluster, End::PowerLoss)?;
    let node = (lost + 1) % 3;
    let restore = cluster.status(node)?.restore.unwrap_or_default();
    ensure!(
        restore.missing_logs == [format!("n{}", lost + 1)] && restore.wait_s > 0,
        "{restore:?}"
    );
    users.check_none_is_signed_out(cluster)?;
    let status = cluster.get(&mut bob, node, "/count")?.status;
    ensure!(status == 503, "a session that is set aside gets {status} without its token");
    users.sign_in(cluster, &cluster.running(), 10)?;
    users.end_all_confirmed(cluster, node, 10)?;

    sleep(RETURN_WITHIN);
    users.end_all_confirmed(cluster, node, 10)?;
    let mut copy = Client::with_jar(bob.jar.clone());
    let status = cluster.get(&mut bob, node, "/logout")?.status;
    ensure!(matches!(status, 200 | 401), "a logout after the wait gets {status}");
    cluster.get(&mut Client::with_jar(eve.jar.clone()), node, "/logout")?;
    eve.jar.close_browser();
    let running = cluster.running();
    cluster.end(&running, one_of([End::Sigterm, End::PowerLoss]))?;
    running.iter().try_for_each(|node| cluster.start(*node))?;
    cluster.await_health(HEALS_WITHIN)?;
    let restore = async |app: crate::process::App| app.replica.restore_without_missing_logs().await;
    cluster.call(cluster.any_running(), restore)?.map_err(anyhow::Error::msg)?;
    cluster.await_status(node, "all is restored", |it| it.restore.is_none())?;
    cluster.await_health(HEALS_WITHIN)?;
    let status = cluster.get(&mut copy, node, "/count")?.status;
    ensure!(status != 200, "a logout without a token is undone");
    let status = cluster.get(&mut eve, node, "/count")?.status;
    ensure!(status == 401, "a refresh token gets {status} after its logout");
    users.check(cluster)
}

/// The operator has decided in advance.
pub(super) fn setting_decides(cluster: &Cluster) -> Result<()> {
    cluster.set("persistence.without_all_logs", "restore");
    let mut users = three_with_logs(cluster)?;
    users.end_all_confirmed(cluster, 0, 10)?;
    lose_one_disk(cluster, End::PowerLoss)?;
    cluster.await_status(cluster.any_running(), "all is restored", |it| it.restore.is_none())?;
    users.check(cluster)
}

/// After a clean stop, or with required acknowledgements, two logs have every logout.
// Tests rule spare-log (J9).
pub(super) fn spare_log(cluster: &Cluster) -> Result<()> {
    let end = one_of([End::Sigterm, End::PowerLoss]);
    cluster.set("replication.ack_required", end != End::Sigterm);
    let mut users = three_with_logs(cluster)?;
    users.end_all_confirmed(cluster, 0, 10)?;
    lose_one_disk(cluster, end)?;
    sleep(12 * SECOND);
    users.check(cluster)
}

/// The logs that return have never heard of the node that took the last logouts, except one.
// Tests rule known-processes (J5).
pub(super) fn successor_is_lost(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.form(2)?;
    let mut users = Users::signed_in(cluster, 20)?;
    sleep(SECOND);
    cluster.end(&[0], End::PowerLoss)?;
    cluster.start(2)?;
    cluster.await_health(HEALS_WITHIN)?;
    cluster.end(&[1], End::PowerLoss)?;
    cluster.await_health(HEALS_WITHIN)?;
    users.end_all_confirmed(cluster, 2, 10)?;
    cluster.end(&[2], End::PowerLoss)?;
    users.allow_loss();
    cluster.form(2)?;
    users.check(cluster)
}

/// The first log has seen the removal of the node that took the last logouts, but not its return.
// Tests rule all-ends-first (J6).
pub(super) fn removed_node_ran_last(cluster: &Cluster) -> Result<()> {
    let mut users = three_with_logs(cluster)?;
    cluster.partition(&[2]);
    cluster.await_health_of(&[0, 1], HEALS_WITHIN)?;
    cluster.end(&[0], End::PowerLoss)?;
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    cluster.end(&[1], End::PowerLoss)?;
    users.end_all_confirmed(cluster, 2, 10)?;
    cluster.end(&[2], End::PowerLoss)?;
    users.allow_loss();
    cluster.form(2)?;
    users.check(cluster)
}

/// A node returns after the wait. Meanwhile one user has visited, and another has revoked a device.
// Tests rule unrestored-is-not-absent (J7).
pub(super) fn late_log(cluster: &Cluster) -> Result<()> {
    let users = three_with_logs(cluster)?;
    let mut ada = Client::new();
    cluster.get(&mut ada, 0, "/remember?user=ada")?;
    ada.jar.close_browser();
    let mut bob = Client::new();
    cluster.get(&mut bob, 0, "/login?user=bob")?;
    sleep(SECOND);
    let device = cluster.call(0, async |app| app.replica.sessions_of("bob").await)??[0].handle;
    cluster.end(&[0, 1, 2], End::PowerLoss)?;
    cluster.form(2)?;
    sleep(RETURN_WITHIN + SECOND);
    let status = cluster.get(&mut ada, 0, "/count")?.status;
    ensure!(status == 401, "a visitor gets {status} after the wait");
    cluster.call(0, async move |app| app.replica.end_one("bob", device).await)??;

    cluster.start(2)?;
    cluster.await_health(HEALS_WITHIN)?;
    let statuses =
        [cluster.get(&mut ada, 0, "/count")?.status, cluster.get(&mut bob, 0, "/count")?.status];
    ensure!(statuses == [200, 401], "the visitor and the revoked device get {statuses:?}");
    users.check(cluster)
}

/// A log from an earlier stop must not answer a client that has no token to notice its age.
// Tests rule later-stops-first (J10).
pub(super) fn earlier_stop_is_faster(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.set("replication.backups", 2);
    cluster.form(3)?;
    let mut ada = Client::new();
    cluster.get(&mut ada, 0, "/login?user=ada")?;
    sleep(SECOND);
    cluster.end(&[0], End::PowerLoss)?;
    cluster.await_health(HEALS_WITHIN)?;
    cluster.get(&mut ada, 1, "/incr")?;
    ada.jar.forget_token();
    sleep(SECOND);
    cluster.end(&[1, 2], End::PowerLoss)?;
    cluster.form(1)?;
    (1..3).for_each(|node| cluster.network.delay_more((node, 0), SECOND / 10));
    (1..3).try_for_each(|node| cluster.start(node))?;
    for _ in 0..1_000 {
        let response = cluster.get(&mut Client::with_jar(ada.jar.clone()), 0, "/count")?;
        match (response.status, response.body.as_str()) {
            (200, "1") => return Ok(()),
            (503, _) => sleep(SECOND / 50),
            answer => anyhow::bail!("a session that has counted to 1 answers {answer:?}"),
        }
    }
    anyhow::bail!("the session does not return")
}

/// A node boots with a wrong clock. The others must not wait until it has slewed.
pub(super) fn wrong_clock_at_boot(cluster: &Cluster) -> Result<()> {
    let users = three_with_logs(cluster)?;
    cluster.end(&[0, 1, 2], End::PowerLoss)?;
    sleep(70 * SECOND);
    let nodes = shuffled(0..3);
    cluster.host(nodes[0], |host| host.wall_ahead_ms = one_of([-60_000, 60_000]));
    (0..3).try_for_each(|node| cluster.start(node))?;
    for &node in &nodes[1..] {
        let is_back = |it: &Status| it.health.starts_with("ok") && it.restore.is_none();
        cluster.await_status(node, "the sessions are back", is_back)?;
        users.check_on(cluster, node)?;
    }
    Ok(())
}
