//! Full stops at the worst moments, which a storm seldom hits (promise P15).

use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};
use replica::keyspace::{Condition, ExpireIf, Expiry, Key};

use super::keys;
use crate::choices::{SECOND, in_turn, one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::network::Link;
use crate::users::Users;

/// Nodes with users whose sessions are on the disks. Up to three nodes have all of them.
fn logged(cluster: &Cluster, nodes: usize) -> Result<Users> {
    cluster.keep_logs();
    cluster.set("replication.backups", nodes.max(2) - 1);
    cluster.form(nodes)?;
    let users = Users::signed_in(cluster, 30)?;
    sleep(SECOND);
    Ok(users)
}

/// Two nodes that have crashed. Only the log of the second has the last ends.
fn ends_in_second_log(cluster: &Cluster) -> Result<Users> {
    let mut users = logged(cluster, 2)?;
    cluster.end(&[0], End::PowerLoss)?;
    users.end_all_confirmed(cluster, 1, 2)?;
    cluster.end(&[1], End::PowerLoss)?;
    Ok(users)
}

/// Starts a node, which may have to give up on the logs of others.
fn start_alone(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.start(node)?;
    cluster.await_health(RETURN_WITHIN + HEALS_WITHIN)
}

// Tests rule ends-synced-first (J2).
pub(super) fn power_loss_after_logout(cluster: &Cluster) -> Result<()> {
    let mut users = logged(cluster, 2)?;
    (0..2).for_each(|node| cluster.host(node, |host| host.sync_time = up_to(SECOND / 4)));
    users.end_all_confirmed(cluster, cluster.any_running(), 3)?;
    cluster.end(&[0, 1], End::PowerLoss)?;
    cluster.form(2)?;
    users.check(cluster)
}

// Tests rule views-synced-first (J3).
pub(super) fn power_loss_after_join(cluster: &Cluster) -> Result<()> {
    let mut users = logged(cluster, 1)?;
    cluster.host(0, |host| host.sync_time = SECOND);
    cluster.start(1)?;
    cluster.await_status(0, "n2 is a member", |status| status.members.len() == 2)?;
    sleep(SECOND / 2);
    cluster.end(&[0], End::PowerLoss)?;
    cluster.await_health(HEALS_WITHIN)?;
    ensure!(users.end(cluster, 1, 20) > 0, "nobody can sign out");
    cluster.end(&[1], End::PowerLoss)?;
    users.allow_loss();
    start_alone(cluster, 0)?;
    users.check(cluster)
}

// Tests rule handover-synced-first (J8).
pub(super) fn power_loss_after_handover(cluster: &Cluster) -> Result<()> {
    let users = logged(cluster, 1)?;
    for node in 1..3 {
        cluster.host(node, |host| host.sync_time = 2 * SECOND);
        cluster.start(node)?;
    }
    cluster.await_status(0, "all have caught up", |status| {
        status.members.len() == 3 && !status.is_in_transition
    })?;
    sleep(SECOND);
    cluster.end(&[0, 1, 2], End::PowerLoss)?;
    (1..3).for_each(|node| cluster.host(node, |host| host.sync_time = SECOND / 100));
    cluster.form(3)?;
    users.check(cluster)
}

// Tests rules set-aside-at-start (J4), all-ends-first (J6).
pub(super) fn last_log_is_lost(cluster: &Cluster) -> Result<()> {
    let mut users = ends_in_second_log(cluster)?;
    users.allow_loss();
    cluster.host(1, |host| host.disk.clear());
    for node in shuffled(0..2) {
        start_alone(cluster, node)?;
    }
    users.check(cluster)
}

/// Nobody needs the log of a node that had crashed long before the last one.
pub(super) fn earlier_log_is_lost(cluster: &Cluster) -> Result<()> {
    let mut users = logged(cluster, 3)?;
    cluster.end(&[1, 2], End::PowerLoss)?;
    cluster.await_health(HEALS_WITHIN)?;
    users.end_all_confirmed(cluster, 0, 5)?;
    cluster.end(&[0], End::PowerLoss)?;
    cluster.form(2)?;
    users.check(cluster)
}

pub(super) fn logs_are_too_old(cluster: &Cluster) -> Result<()> {
    cluster.set("persistence.max_age", "1m");
    let mut users = logged(cluster, 2)?;
    cluster.end(&[0, 1], End::Sigterm)?;
    sleep(70 * SECOND);
    cluster.form(2)?;
    users.expect_expiry();
    users.check(cluster)
}

const THREE_WEEKS: Duration = Duration::from_hours(21 * 24);

fn keep_sessions_for_weeks(cluster: &Cluster) {
    cluster.set("session.idle_timeout", "30days");
    cluster.set("session.absolute_timeout", "30days");
}

// Tests rule set-aside-at-start (J4).
pub(super) fn long_stop(cluster: &Cluster) -> Result<()> {
    keep_sessions_for_weeks(cluster);
    let mut users = logged(cluster, 3)?;
    users.end_all_confirmed(cluster, 0, 10)?;
    cluster.end(&[0, 1, 2], End::Sigterm)?;
    sleep(in_turn(cluster, &[Duration::from_hours(2), THREE_WEEKS]));
    cluster.form(3)?;
    users.check(cluster)
}

/// Suspends the first two machines, so that the time passes without their heartbeats.
fn let_time_pass(cluster: &Cluster, time: Duration) -> Result<()> {
    let machines = [cluster.process(0)?.machine, cluster.process(1)?.machine];
    scope(|scope| machines.map(|machine| _ = scope.spawn(move || machine.suspend(time))));
    cluster.await_health(HEALS_WITHIN)
}

/// Users sign out before and after the weeks for which one node is away.
// Tests rules set-aside-at-start (J4), keep-tombstones (T3).
pub(super) fn old_log_returns(cluster: &Cluster) -> Result<()> {
    keep_sessions_for_weeks(cluster);
    let mut users = logged(cluster, 3)?;
    cluster.end(&[2], End::PowerLoss)?;
    cluster.await_health(HEALS_WITHIN)?;
    users.end_all_confirmed(cluster, 0, 10)?;
    if in_turn(cluster, &[true, false]) {
        let_time_pass(cluster, THREE_WEEKS)?;
    } else {
        cluster.end(&[0, 1], End::Sigterm)?;
        sleep(THREE_WEEKS);
        (0..2).try_for_each(|node| cluster.start(node))?;
    }
    cluster.await_health(HEALS_WITHIN)?;
    for node in 0..2 {
        cluster.end(&[node], End::Sigterm)?;
        cluster.start(node)?;
        cluster.await_health(HEALS_WITHIN)?;
    }
    users.end_all_confirmed(cluster, 1, 10)?;
    cluster.start(2)?;
    cluster
        .await_status(2, "its log is done with", |it| it.health == "ok" && it.restore.is_none())?;
    users.check(cluster)
}

const DELETED: Key<'_> = Key { database: 0, name: &[0] };
const KEPT: Key<'_> = Key { database: 0, name: &[1] };

/// Three nodes whose logs have two keys without an expiry.
fn logged_keys(cluster: &Cluster) -> Result<()> {
    logged(cluster, 3)?;
    for key in [DELETED, KEPT] {
        cluster.call(0, async move |app| {
            app.keyspace().set(key, &[1], Expiry::Never, Condition::Always).await
        })??;
    }
    sleep(2 * SECOND);
    Ok(())
}

/// A key that gets an expiry so soon after its creation leaves a short tombstone.
fn give_expiry(cluster: &Cluster) -> Result<()> {
    const DAY: Expiry = Expiry::InMs(24 * 3_600_000);
    cluster
        .call(0, async |app| app.keyspace().expire(DELETED, DAY, ExpireIf::default()).await)??;
    Ok(())
}

fn delete_key(cluster: &Cluster) -> Result<()> {
    ensure!(cluster.call(0, async |app| app.keyspace().delete(DELETED).await)??, "no such key");
    Ok(())
}

/// The first two nodes stop, and weeks later all three start.
fn check_keys_after_weeks(cluster: &Cluster) -> Result<()> {
    cluster.end(&[0, 1], End::Sigterm)?;
    sleep(THREE_WEEKS);
    cluster.form(3)?;
    cluster.await_status(2, "its log is done with", |it| it.restore.is_none())?;
    for node in 0..3 {
        let values = [keys::get(cluster, node, 0)?, keys::get(cluster, node, 1)?];
        ensure!(values == [None, Some(1)], "n{} reads {values:?}", node + 1);
    }
    Ok(())
}

/// A key is deleted after n3 was removed: soon after, or when its log is written off.
// Tests rule absent-logs-are-written-off (J13).
pub(super) fn old_log_has_deleted_key(cluster: &Cluster) -> Result<()> {
    logged_keys(cluster)?;
    cluster.end(&[2], End::PowerLoss)?;
    cluster.await_health(HEALS_WITHIN)?;
    give_expiry(cluster)?;
    let_time_pass(cluster, in_turn(cluster, &[Duration::from_hours(2), SECOND]))?;
    sleep(10 * SECOND);
    delete_key(cluster)?;
    check_keys_after_weeks(cluster)
}

/// A key is deleted or renamed while the crashed n3 is still a member.
// Tests rule unrestored-is-not-absent (J7).
pub(super) fn key_ends_before_removal(cluster: &Cluster) -> Result<()> {
    logged_keys(cluster)?;
    cluster.end(&[2], one_of([End::PowerLoss, End::Sigkill]))?;
    give_expiry(cluster)?;
    if in_turn(cluster, &[true, false]) {
        delete_key(cluster)?;
    } else {
        cluster
            .call(0, async |app| app.keyspace().rename(DELETED, &[2], Condition::Always).await)??;
    }
    cluster.await_health(HEALS_WITHIN)?;
    check_keys_after_weeks(cluster)
}

/// A key is deleted after two nodes have restored without the log of n3.
// Tests rules spare-log (J9), absent-logs-are-written-off (J13).
pub(super) fn spare_log_has_deleted_key(cluster: &Cluster) -> Result<()> {
    logged_keys(cluster)?;
    cluster.end(&[0, 1, 2], End::Sigterm)?;
    (0..2).try_for_each(|node| cluster.start(node))?;
    cluster.await_health(HEALS_WITHIN)?;
    for node in 0..2 {
        cluster.await_status(node, "it has restored", |it| it.restore.is_none())?;
    }
    sleep(SECOND);
    give_expiry(cluster)?;
    delete_key(cluster)?;
    check_keys_after_weeks(cluster)
}

/// Starts two nodes, and returns before the first has the ends of any other.
fn begin_restore(cluster: &Cluster) -> Result<()> {
    cluster.network.set_link(Link { delay: SECOND / 50, ..Link::LAN });
    (0..2).try_for_each(|node| cluster.start(node))?;
    let status = cluster.await_status(0, "it is a member", |it| it.incarnation != 0)?;
    ensure!(status.tombstones == 0, "the ends have already arrived");
    Ok(())
}

// Tests rule all-ends-first (J6).
pub(super) fn requests_during_restore(cluster: &Cluster) -> Result<()> {
    // Only the third node has the end. It is slow, and may no longer own the session.
    let mut users = logged(cluster, 3)?;
    cluster.end(&[0, 1], End::PowerLoss)?;
    users.end_all_confirmed(cluster, 2, 1)?;
    cluster.end(&[2], End::PowerLoss)?;
    cluster.set("replication.backups", 1);
    (0..2).for_each(|node| cluster.network.delay_more((2, node), SECOND / 5));
    cluster.start(2)?;
    begin_restore(cluster)?;
    users.check(cluster)
}

pub(super) fn crash_during_restore(cluster: &Cluster) -> Result<()> {
    let mut users = ends_in_second_log(cluster)?;
    begin_restore(cluster)?;
    sleep(up_to(SECOND / 5));
    cluster.end(&[1], End::PowerLoss)?;
    if fastrand::bool() {
        cluster.start(1)?;
    } else {
        users.allow_loss();
    }
    cluster.await_health(RETURN_WITHIN + HEALS_WITHIN)?;
    users.check(cluster)
}
