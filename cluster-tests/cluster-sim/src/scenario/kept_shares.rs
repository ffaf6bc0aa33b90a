//! Nodes with session logs stop, and the others have no room for their sessions.
// Tests rule keep-share-without-room (M4).

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_support::wait::wait_for_within;

use super::capacity::{form_filled, total};
use super::quorum::retire;
use crate::choices::{SECOND, in_turn, shuffled};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN, Site};
use crate::downtime;
use crate::port::{has_error, send_one};
use crate::users::{Users, visit};
use crate::warnings;

/// The cluster waits this long for a node that has kept its share.
const AWAITED_FOR: Duration = Duration::from_mins(12);

/// Six nodes stop in steps, and start in another order. At 45 %, the first hands its sessions over.
pub(super) fn all_stop_in_turn(cluster: &Cluster) -> Result<()> {
    let (percent, at_once, pause) = in_turn(
        cluster,
        &[(66, 1, 115 * SECOND), (45, 1, Duration::ZERO), (45, 3, SECOND), (66, 6, Duration::ZERO)],
    );
    let mut users = form(cluster, percent)?;
    let idle = count_idle_users(cluster)?;
    for nodes in shuffled(0..6).chunks(at_once) {
        users.check_none_is_signed_out(cluster)?;
        users.end(cluster, cluster.any_running(), 4);
        expect_no_eviction(cluster)?;
        stop_cleanly(cluster, nodes)?;
        sleep(pause);
    }
    for node in shuffled(0..6) {
        cluster.start(node)?;
        sleep(in_turn(cluster, &[Duration::ZERO, SECOND, 20 * SECOND]));
    }
    expect_all_back(cluster, idle, &users)
}

/// A rolling restart of one or two nodes at a time. Then three stop, and return one by one.
pub(super) fn restarts(cluster: &Cluster) -> Result<()> {
    let mut users = form(cluster, 70)?;
    let idle = count_idle_users(cluster)?;
    let at_once = in_turn(cluster, &[1, 2]);
    for nodes in shuffled(0..6).chunks(at_once) {
        stop_cleanly(cluster, nodes)?;
        sleep(10 * SECOND);
        if at_once == 1 {
            users.end_all_confirmed(cluster, cluster.any_running(), 2)?;
            users.check_on(cluster, cluster.any_running())?;
        }
        nodes.iter().try_for_each(|node| cluster.start(*node))?;
        cluster.await_health(HEALS_WITHIN)?;
    }
    let away = &shuffled(0..6)[..3];
    stop_cleanly(cluster, away)?;
    for &node in away {
        sleep(RETURN_WITHIN);
        users.check_none_is_signed_out(cluster)?;
        users.end(cluster, cluster.any_running(), 4);
        cluster.start(node)?;
    }
    expect_all_back(cluster, idle, &users)
}

/// A new node takes the place of one that has stopped. Then another stops, and nobody comes.
pub(super) fn never_returns(cluster: &Cluster) -> Result<()> {
    let mut users = form(cluster, 66)?;
    let idle = count_idle_users(cluster)?;
    let nodes = shuffled(0..6);
    stop_cleanly(cluster, &nodes[..1])?;
    users.end_all_confirmed(cluster, nodes[1], 4)?;
    cluster.start(6)?;
    expect_all_back(cluster, idle, &users)?;

    stop_cleanly(cluster, &nodes[1..2])?;
    sleep(AWAITED_FOR - 10 * SECOND);
    ensure!(cluster.status(6)?.members.len() == 6, "the cluster has not waited");
    users.end_all_confirmed(cluster, 6, 4)?;
    expect_all_back(cluster, idle, &users)
}

/// Each node is replaced by one with a new name and disk, which starts while the old one stops.
pub(super) fn replaced_while_stopping(cluster: &Cluster) -> Result<()> {
    cluster.set("node.drain_grace", "7s");
    let users = form(cluster, 66)?;
    let idle = count_idle_users(cluster)?;
    for (new, old) in (6..9).zip(shuffled(0..6)) {
        cluster.process(old)?.terminate();
        sleep(in_turn(cluster, &[SECOND, 5 * SECOND, 6 * SECOND]));
        cluster.start(new)?;
        stop_cleanly(cluster, &[old])?;
        wait_for_within("the new node is ready", HEALS_WITHIN, SECOND / 10, || {
            cluster.is_ready(new).then_some(())
        })?;
    }
    expect_all_back(cluster, idle, &users)
}

/// One deploy removes a node for good, and then restarts the others in turn.
pub(super) fn scale_in_and_restarts(cluster: &Cluster) -> Result<()> {
    let mut users = form(cluster, 66)?;
    let idle = count_idle_users(cluster)?;
    let nodes = shuffled(0..6);
    stop_cleanly(cluster, &nodes[..1])?;
    for &node in &nodes[1..3] {
        users.end(cluster, cluster.any_running(), 4);
        stop_cleanly(cluster, &[node])?;
        cluster.start(node)?;
        cluster.await_health(HEALS_WITHIN)?;
    }
    expect_all_back(cluster, idle, &users)?;
    // Its old log brings no ended session back.
    cluster.start(nodes[0])?;
    expect_all_back(cluster, idle, &users)
}

/// Anonymous sessions fill the nodes, which evict them already. Half of the nodes stop for good.
pub(super) fn scale_in_while_evicting(cluster: &Cluster) -> Result<()> {
    let users = form(cluster, 0)?;
    // Each node judges by its own evictions, and only while it has a shard above 75 %.
    for node in 0..6 {
        let is_flooded = || {
            visit(cluster, node, 50, 16_000).ok()?;
            let status = cluster.status(node).ok()?;
            (status.counters["evicted"] > 0 && 4 * status.bytes > 3 * status.bytes_max)
                .then_some(())
        };
        wait_for_within("the node is flooded", HEALS_WITHIN, SECOND / 10, is_flooded)?;
    }
    stop_cleanly(cluster, &shuffled(0..6)[..3])?;
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// The nodes of a site on the Redis port stop one by one, and their machines are switched off.
// Tests rule serve-with-quorum (G14).
pub(super) fn port_keeps_its_quorum(cluster: &Cluster) -> Result<()> {
    const KEYS: usize = 30;
    cluster.set_site(Site::Port);
    cluster.keep_logs();
    cluster.set_seeds(0..6);
    form_filled(cluster, 6, 66)?;
    let send = |command: String| send_one(cluster, cluster.any_running(), &command);
    let mut alive = Vec::new();
    for key in 0..KEYS {
        if !has_error(&send(format!("SET key{key} value"))?) {
            alive.push(key);
        }
    }
    let mut deleted = Vec::new();
    let nodes = shuffled(0..6);
    downtime::limit(cluster, Duration::ZERO, || {
        for &node in &nodes[1..] {
            retire(cluster, &[node])?;
            sleep(RETURN_WITHIN + 5 * SECOND);
            let ready = downtime::ready_nodes(cluster);
            ensure!(ready == cluster.running(), "a node is not ready: {:?}", cluster.healths());
            for key in &alive {
                let reply = send(format!("GET key{key}"))?;
                ensure!(has_error(&reply) || reply.to_string() == "value", "GET gets {reply}");
            }
            for key in alive.split_off(alive.len() - 3) {
                if !has_error(&send(format!("DEL key{key}"))?) {
                    deleted.push(key);
                }
            }
        }
        Ok(())
    })?;
    ensure!(!deleted.is_empty(), "no key could be deleted");
    retire(cluster, &nodes[..1])?;
    shuffled(0..6).into_iter().try_for_each(|node| cluster.start(node))?;
    cluster.await_health(HEALS_WITHIN)?;
    for (keys, expected) in [(alive, "1"), (deleted, "0")] {
        for key in keys {
            let reply = send(format!("EXISTS key{key}"))?;
            ensure!(reply.to_string() == expected, "EXISTS key{key} gets {reply}");
        }
    }
    Ok(())
}

/// Six nodes with logs. Most of their memory belongs to users who never return.
fn form(cluster: &Cluster, percent: usize) -> Result<Users> {
    cluster.keep_logs();
    cluster.set("session.idle_timeout", "2h");
    form_filled(cluster, 6, percent)?;
    let mut users = Users::default();
    for _ in 0..60 {
        users.try_to_sign_in(cluster, cluster.any_running(), 1);
    }
    Ok(users)
}

fn stop_cleanly(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    warnings::take();
    cluster.end(nodes, End::Sigterm)?;
    let logged = warnings::take();
    ensure!(!logged.contains("the stop was not clean"), "the nodes have logged:\n{logged}");
    Ok(())
}

fn expect_no_eviction(cluster: &Cluster) -> Result<()> {
    let evicted = total(cluster, "evicted")?;
    ensure!(evicted == 0, "{evicted} sessions are evicted");
    Ok(())
}

fn expect_all_back(cluster: &Cluster, idle: usize, users: &Users) -> Result<()> {
    cluster.await_health(HEALS_WITHIN)?;
    let found = count_idle_users(cluster)?;
    ensure!(found == idle, "{found} of {idle} idle users are back");
    users.check(cluster)
}

/// How many of the users of [`form_filled`] have a session.
fn count_idle_users(cluster: &Cluster) -> Result<usize> {
    // More than fit into the nodes.
    const USERS_MAX: usize = 2_500;
    cluster.call(cluster.any_running(), async |app| {
        let mut count = 0;
        for number in 0..USERS_MAX {
            count += app.replica.sessions_of(&format!("idle{number}")).await?.len();
        }
        Ok(count)
    })?
}
