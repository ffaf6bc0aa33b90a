//! A jump of the wall clock ends no session and needs no operator. A sleep counts.

use std::thread::{scope, sleep};

use anyhow::Result;

use crate::choices::{SECOND, in_turn, one_of, shuffled};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::process::App;
use crate::users::Users;

/// Four idle timeouts.
const TWO_HOURS_MS: i64 = 7_200_000;

fn step(cluster: &Cluster, node: usize, ahead_ms: i64) {
    tracing::info!("the wall clock of n{} is {ahead_ms} ms ahead", node + 1);
    cluster.host(node, |host| host.wall_ahead_ms = ahead_ms);
}

fn jump_and_return(cluster: &Cluster, node: usize) {
    step(cluster, node, TWO_HOURS_MS);
    sleep(4 * SECOND);
    step(cluster, node, 0);
}

fn restart(cluster: &Cluster, node: usize, end: End) -> Result<()> {
    cluster.end(&[node], end)?;
    cluster.start(node)?;
    cluster.await_health(HEALS_WITHIN)
}

// Tests rule monotonic-time (H2).
pub(super) fn jump_alone(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.form(1)?;
    let users = Users::signed_in(cluster, 100)?;
    jump_and_return(cluster, 0);
    users.check(cluster)?;
    restart(cluster, 0, End::PowerLoss)?;
    users.check(cluster)?;
    for ahead_ms in [TWO_HOURS_MS, -TWO_HOURS_MS, 0] {
        step(cluster, 0, ahead_ms);
        restart(cluster, 0, one_of([End::Sigterm, End::Sigkill]))?;
        users.check(cluster)?;
        restart(cluster, 0, End::PowerLoss)?;
        users.check(cluster)?;
    }
    Ok(())
}

pub(super) fn jump_on_the_last_survivor(cluster: &Cluster) -> Result<()> {
    cluster.form(2)?;
    let users = Users::signed_in(cluster, 20)?;
    step(cluster, 0, TWO_HOURS_MS);
    cluster.end(&[1], one_of([End::Sigterm, End::PowerLoss]))?;
    cluster.await_health(HEALS_WITHIN)?;
    sleep(10 * SECOND);
    users.check(cluster)
}

pub(super) fn jump_while_cut_off(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    let mut users = Users::signed_in(cluster, 20)?;
    let alone = cluster.any_running();
    cluster.partition(&[alone]);
    cluster.await_health_of(&[alone], HEALS_WITHIN)?;
    users.sign_in(cluster, &[alone], 20)?;
    jump_and_return(cluster, alone);
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// A node restarts behind a cut, while its wall clock is wrong. If it founded a cluster by that
/// clock, it would stay ahead of the others after the merge.
// Tests rules start-at-cluster-time (H5), no-second-cluster (G11).
pub(super) fn restart_while_cut_off(cluster: &Cluster) -> Result<()> {
    if in_turn(cluster, &[false, true]) {
        cluster.keep_logs();
    }
    cluster.form(3)?;
    let users = Users::signed_in(cluster, 20)?;
    for sign in [1, -1] {
        let alone = cluster.any_running();
        step(cluster, alone, sign * one_of([10_000, TWO_HOURS_MS]));
        cluster.partition(&[alone]);
        cluster.await_health_of(&[alone], HEALS_WITHIN)?;
        cluster.end(&[alone], one_of([End::Sigkill, End::PowerLoss]))?;
        cluster.start(alone)?;
        sleep(RETURN_WITHIN + 10 * SECOND);
        cluster.partition(&[]);
        sleep(3 * SECOND);
        step(cluster, alone, 0);
        cluster.await_health(HEALS_WITHIN)?;
        users.check(cluster)?;
    }
    Ok(())
}

/// All clocks are stepped together, and each node restarts afterwards.
pub(super) fn step_and_rollout(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    let users = Users::signed_in(cluster, 20)?;
    for ahead_ms in [10_000, one_of([-10_000, 400, TWO_HOURS_MS, -TWO_HOURS_MS])] {
        (0..3).for_each(|node| step(cluster, node, ahead_ms));
        sleep(5 * SECOND);
        for node in 0..3 {
            restart(cluster, node, End::Sigterm)?;
            for _ in 0..10 {
                sleep(SECOND / 2);
                cluster.check_health(&cluster.running())?;
            }
        }
        users.check(cluster)?;
    }
    Ok(())
}

// Tests rule start-at-cluster-time (H5).
pub(super) fn apart_from_the_start(cluster: &Cluster) -> Result<()> {
    let ahead_ms = one_of([150, 400, 60_000, TWO_HOURS_MS]);
    for (node, sign) in shuffled(0..3).into_iter().zip([-1, 0, 1]) {
        step(cluster, node, sign * ahead_ms);
    }
    cluster.form(3)?;
    crate::storm::under_load(cluster, |_| {
        sleep(5 * SECOND);
        Ok(())
    })
}

/// After a full stop, the founder boots with a clock that is ahead by more than the idle timeout.
pub(super) fn wrong_founder(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.form(3)?;
    let users = Users::signed_in(cluster, 20)?;
    sleep(SECOND);
    cluster.end(&[0, 1, 2], End::PowerLoss)?;
    step(cluster, 0, TWO_HOURS_MS / 3);
    (0..3).try_for_each(|node| cluster.start(node))?;
    cluster.await_status(1, "it has restored", |status| status.health.starts_with("ok"))?;
    users.check(cluster)?;
    restart(cluster, 0, End::Sigterm)?;
    users.check(cluster)
}

/// After a full stop, one clock is two hours behind for 10 s. Mostly it is that of the founder.
// Tests rule start-at-cluster-time (H5).
pub(super) fn boot_behind(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.form(3)?;
    let mut users = Users::signed_in(cluster, 20)?;
    users.end_all_confirmed(cluster, 0, 3)?;
    sleep(SECOND);
    cluster.end(&[0, 1, 2], End::PowerLoss)?;
    let (wrong, gap_s) = in_turn(cluster, &[(0, 0), (0, 3), (1, 0), (1, 3)]);
    step(cluster, wrong, -TWO_HOURS_MS);
    for node in 0..3 {
        cluster.start(node)?;
        sleep(gap_s * SECOND);
    }
    sleep((10 - 3 * gap_s) * SECOND);
    users.check_none_is_signed_out(cluster)?;
    step(cluster, wrong, 0);
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// After a full stop, the founder's clock is hours ahead. If that is more than `persistence.max_age`,
/// it drops its own log. The other nodes keep their sessions and their logouts.
// Tests rule start-at-cluster-time (H5).
pub(super) fn boot_ahead(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    let drops_log = cluster.seed % 8 < 4;
    if drops_log {
        cluster.set("persistence.max_age", "1h");
    }
    // By the founder's clock, the tombstones are over too.
    cluster.set("session.absolute_timeout", "1h");
    cluster.form(3)?;
    let mut users = Users::signed_in(cluster, 40)?;
    users.end_all_confirmed(cluster, 0, 20)?;
    sleep(SECOND);
    let (end, gap_s) = in_turn(
        cluster,
        &[(End::Sigterm, 8), (End::PowerLoss, 8), (End::Sigterm, 0), (End::PowerLoss, 0)],
    );
    cluster.end(&[0, 1, 2], end)?;
    step(cluster, 0, TWO_HOURS_MS);
    cluster.start(0)?;
    cluster.start(1)?;
    sleep(gap_s * SECOND);
    cluster.start(2)?;
    sleep(12 * SECOND);
    users.check_none_is_signed_out(cluster)?;
    if drops_log && end == End::PowerLoss {
        cluster.await_status(1, "it names the log", |it| it.health.contains("logs of n1 to"))?;
        let restore = async |app: App| app.replica.restore_without_missing_logs().await;
        cluster.call(1, restore)?.map_err(anyhow::Error::msg)?;
    }
    cluster.await_status(1, "all is restored", |it| it.restore.is_none())?;
    step(cluster, 0, 0);
    restart(cluster, 0, End::Sigterm)?;
    users.check(cluster)
}

pub(super) fn suspend(cluster: &Cluster) -> Result<()> {
    cluster.form(1)?;
    let mut users = Users::signed_in(cluster, 20)?;
    let machine = cluster.process(0)?.machine;
    machine.suspend(600 * SECOND);
    users.check(cluster)?;
    machine.suspend(7_200 * SECOND);
    users.expect_expiry();
    users.check(cluster)?;
    cluster.await_health(HEALS_WITHIN)
}

/// The leader or another node sleeps for longer than unused sessions live. Meanwhile some of its
/// sessions are used on the other nodes, and some are ended.
pub(super) fn suspend_one_of_three(cluster: &Cluster) -> Result<()> {
    cluster.set("session.idle_timeout", "30s");
    cluster.form(3)?;
    let mut unused = Users::signed_in(cluster, 10)?;
    let mut used = Users::signed_in(cluster, 20)?;
    let sleeper = (cluster.leader()? + in_turn(cluster, &[0, 1])) % 3;
    let awake = (sleeper + 1) % 3;
    let machine = cluster.process(sleeper)?.machine;
    crate::storm::under_load(cluster, |round| {
        round.note_downtime(&[sleeper]);
        scope(|scope| {
            scope.spawn(|| machine.suspend(38 * SECOND));
            sleep(10 * SECOND);
            used.end_all_confirmed(cluster, awake, 10)?;
            for _ in 0..3 {
                sleep(8 * SECOND);
                used.browse(cluster, awake)?;
            }
            anyhow::Ok(())
        })?;
        used.check_none_is_signed_out(cluster)
    })?;
    used.check(cluster)?;
    unused.expect_expiry();
    unused.check(cluster)
}

/// No node can tell the others how much time has passed. Only the sleep and the time before it
/// together are longer than a session lives.
pub(super) fn suspend_all(cluster: &Cluster) -> Result<()> {
    cluster.set("session.idle_timeout", "30s");
    cluster.form(3)?;
    let mut old = Users::signed_in(cluster, 20)?;
    sleep(18 * SECOND);
    let young = Users::signed_in(cluster, 20)?;
    scope(|scope| {
        for node in 0..3 {
            let machine = cluster.process(node)?.machine;
            scope.spawn(|| machine.suspend(20 * SECOND));
        }
        anyhow::Ok(())
    })?;
    young.check_none_is_signed_out(cluster)?;
    cluster.await_health(HEALS_WITHIN)?;
    young.check(cluster)?;
    old.expect_expiry();
    old.check(cluster)
}
