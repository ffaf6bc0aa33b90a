//! The keys of the Redis port. Their clients have no tokens.

use std::thread::sleep;
use std::time::Instant;

use anyhow::{Result, ensure};
use replica::keyspace::{Condition, Expiry, Key};
use test_support::wait::{IsOver, in_background};

use crate::choices::{SECOND, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::network::Link;
use crate::stories;

const KEYS: u8 = 16;

const fn key(name: &[u8]) -> Key<'_> {
    Key { database: 0, name }
}

fn set(cluster: &Cluster, node: usize, name: u8, value: u8, only: Condition) -> Result<bool> {
    Ok(cluster.call(node, async move |app| {
        app.keyspace().set(key(&[name]), &[value], Expiry::InMs(3_600_000), only).await
    })??)
}

pub(super) fn get(cluster: &Cluster, node: usize, name: u8) -> Result<Option<u8>> {
    let value = cluster.call(node, async move |app| app.keyspace().get(key(&[name])).await)??;
    Ok(value.map(|value| value[0]))
}

fn delete(cluster: &Cluster, node: usize, name: u8) -> Result<bool> {
    Ok(cluster.call(node, async move |app| app.keyspace().delete(key(&[name])).await)??)
}

/// While owners change, every node shows each write at once: to keys, and to the sessions of a user.
// Tests rules confirm-with-next-owner (N4), range-reads (N5).
pub(super) fn owners_change(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    // n1 leads, so n3 learns of each view late.
    cluster.network.delay_more((0, 2), SECOND / 25);
    let use_one = |name: usize, is_over: IsOver<'_>| -> Result<()> {
        while !is_over() {
            write_and_read_key(cluster, name as u8)?;
            sign_in_and_list(cluster, &format!("user{}", fastrand::u32(..)))?;
            sleep(up_to(SECOND / 2));
        }
        Ok(())
    };
    let (used, changed) = in_background(KEYS.into(), use_one, || {
        for node in 3..5 {
            cluster.start(node)?;
            cluster.await_health(HEALS_WITHIN)?;
        }
        cluster.end(&[3, 4], End::Sigterm)
    });
    used.into_iter().chain([changed]).collect()
}

fn write_and_read_key(cluster: &Cluster, name: u8) -> Result<()> {
    let value = fastrand::bool().then(|| fastrand::u8(..));
    match value {
        Some(value) => set(cluster, fastrand::usize(..3), name, value, Condition::Always)?,
        None => delete(cluster, fastrand::usize(..3), name)?,
    };
    for node in 0..3 {
        let read = get(cluster, node, name)?;
        ensure!(read == value, "key {name} is {value:?}, and n{} reads {read:?}", node + 1);
    }
    Ok(())
}

fn sign_in_and_list(cluster: &Cluster, user: &str) -> Result<()> {
    let name = user.to_owned();
    cluster.call(fastrand::usize(..2), async move |app| {
        let session = app.replica.new_session();
        session.set_ack_level(replica::Ack::All);
        session.sign_in(&name)?;
        session.save().await
    })??;
    let name = user.to_owned();
    let listed = cluster.call(2, async move |app| app.replica.sessions_of(&name).await)??.len();
    ensure!(listed == 1, "{user} has a session, and n3 lists {listed}");
    Ok(())
}

// Tests rule sole-session (D14).
pub(super) fn locks(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    for name in 0..KEYS {
        let lock = |node, _: IsOver<'_>| set(cluster, node, name, 1, Condition::IfAbsent);
        let answers: Vec<bool> =
            in_background(3, lock, || ()).0.into_iter().collect::<Result<_>>()?;
        ensure!(answers.iter().filter(|holds| **holds).count() == 1, "SET NX gave {answers:?}");
    }
    Ok(())
}

/// n3 crashes after it has sent new locks to n1 only, and before it has replied.
// Tests rule sole-session (D14).
pub(super) fn crash_in_lock(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.backups", 2);
    cluster.form(3)?;
    // A miss in a younger cluster asks the other nodes, and would find the lock there.
    sleep(70 * SECOND);
    cluster.network.cut([(2, 1)]);
    let (locked, crashed) = in_background(
        KEYS.into(),
        |name, _| {
            let name = name as u8;
            ensure!(set(cluster, 0, name, 1, Condition::IfAbsent)?, "free lock {name} is refused");
            ensure!(get(cluster, 1, name)? == Some(1), "n1 has lock {name}, and n2 lacks it");
            ensure!(!set(cluster, 1, name, 2, Condition::IfAbsent)?, "lock {name} has two holders");
            Ok(())
        },
        || {
            sleep(SECOND / 10);
            cluster.end(&[2], End::PowerLoss)
        },
    );
    locked.into_iter().chain([crashed]).collect()
}

// Tests rule ack-level (C1).
pub(super) fn suspected_owner(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.backups", 2);
    cluster.form(3)?;
    cluster.end(&[2], End::PowerLoss)?;
    for node in 0..2 {
        cluster.await_status(node, "n3 is suspected", |status| {
            status.peers.iter().any(|peer| peer.name == "n3" && !peer.reachable)
        })?;
    }
    let began = Instant::now();
    for name in 0..KEYS {
        set(cluster, 0, name, 1, Condition::Always)?;
    }
    let each = began.elapsed() / u32::from(KEYS);
    ensure!(each < 20 * Link::LAN.delay, "a write waits {each:?} for a suspected owner");
    Ok(())
}

/// The cut lasts longer than a tombstone outlasts the expiry of its key.
// Tests rule tombstone-until-expiry (T6).
pub(super) fn delete_during_cut(cluster: &Cluster) -> Result<()> {
    cluster.form(2)?;
    set(cluster, 0, 0, 1, Condition::Always)?;
    let deciding = stories::oldest(cluster)?;
    cluster.partition(&[0]);
    ensure!(delete(cluster, deciding, 0)?, "the key is missing");
    sleep(90 * SECOND);
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    ensure!(get(cluster, cluster.any_running(), 0)?.is_none(), "the deleted key is back");
    Ok(())
}

/// With `cluster.withdraw_when_split = false`, both sides serve, and miss each other's writes until
/// the network is repaired.
pub(super) fn split_brain(cluster: &Cluster) -> Result<()> {
    const DELETED: u8 = 2;
    fn read_all(cluster: &Cluster, node: usize) -> Result<Vec<Option<u8>>> {
        (0..=DELETED).map(|name| get(cluster, node, name)).collect()
    }
    cluster.set("cluster.withdraw_when_split", false);
    cluster.form(2)?;
    set(cluster, 0, DELETED, 1, Condition::Always)?;
    cluster.partition(&[0]);
    sleep(20 * SECOND + up_to(2 * RETURN_WITHIN));
    for node in 0..2 {
        set(cluster, node, node as u8, 1, Condition::Always)?;
    }
    ensure!(delete(cluster, 0, DELETED)?, "the key is missing");
    let apart = [read_all(cluster, 0)?, read_all(cluster, 1)?];
    ensure!(apart == [[Some(1), None, None], [None, Some(1), Some(1)]], "the sides read {apart:?}");
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    let merged = [read_all(cluster, 0)?, read_all(cluster, 1)?];
    ensure!(merged == [[Some(1), Some(1), None]; 2], "after the repair they read {merged:?}");
    Ok(())
}

/// Keys are deleted after the wait for a log, which then returns.
// Tests rule unrestored-is-not-absent (J7).
pub(super) fn delete_while_set_aside(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.form(3)?;
    (0..3).try_for_each(|name| set(cluster, 0, name, 1, Condition::Always).map(drop))?;
    sleep(SECOND);
    cluster.end(&[0, 1, 2], End::PowerLoss)?;
    cluster.form(2)?;
    ensure!(get(cluster, 0, 2).is_err(), "a key that is set aside counts as absent");
    sleep(RETURN_WITHIN);
    set(cluster, 1, 1, 2, Condition::Always)?;
    (0..2).try_for_each(|name| delete(cluster, cluster.any_running(), name).map(drop))?;
    cluster.start(2)?;
    cluster.await_health(HEALS_WITHIN)?;
    let values = [get(cluster, 0, 0)?, get(cluster, 1, 1)?, get(cluster, 2, 2)?];
    ensure!(values == [None, None, Some(1)], "two of three keys were deleted, and are {values:?}");
    Ok(())
}
