//! Visitors of an application on the Redis port fill their carts on all nodes. Each click reads the
//! cart and writes it back, so one stale read loses confirmed items.
// Tests rules ack-level (C1), confirm-with-witness (C3), serve-with-quorum (G14).

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use protocol::limits::NEWCOMER_MS;
use test_support::addresses::Nodes as _;
use test_support::program::node_name;
use test_support::wait::{IsOver, in_background, wait_for_within};

use super::majority::REFUSES_WITHIN;
use crate::choices::{SECOND, in_turn, one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode, RETURN_WITHIN};
use crate::network::{Link, both_ways};
use crate::port::{has_error, send_one};
use crate::warnings;
use crate::withdrawals::WITHDRAWN;

const VISITORS: usize = 10;

const FAULTS: usize = 6;

/// Nodes stand still for less time than their peers need to suspect them.
pub(super) fn stalls(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 3)?;
    let failed = fill_carts(cluster, &nodes, || {
        for _ in 0..FAULTS {
            let length = Duration::from_millis(fastrand::u64(300..=1_500));
            cluster.process(cluster.any_running())?.machine.pause(length);
            sleep(2 * SECOND + up_to(SECOND));
        }
        Ok(())
    })?;
    ensure!(failed.is_empty(), "clicks fail: {failed:?}");
    Ok(())
}

/// A minority loses its links, for less time or longer than the others need to remove it.
pub(super) fn lost_links(cluster: &Cluster) -> Result<()> {
    let count = in_turn(cluster, &[3, 3, 5]);
    let nodes = form(cluster, count)?;
    let failed = fill_carts(cluster, &nodes, || {
        for _ in 0..FAULTS {
            cluster.partition(&shuffled(0..count)[..count / 2]);
            sleep(Duration::from_millis(fastrand::u64(400..=one_of([2_000, 5_000, 25_000]))));
            cluster.partition(&[]);
            sleep(SECOND);
            cluster.await_health(HEALS_WITHIN)?;
            // Two copies outlast only one fault at a time (promise P1).
            if cluster.mode == Mode::PrimaryBackup {
                await_sent_writes(cluster)?;
            }
        }
        Ok(())
    })?;
    tracing::info!("{} clicks fail", failed.len());
    Ok(())
}

/// Two nodes, or two and two, are cut apart. One half goes on.
pub(super) fn halves(cluster: &Cluster) -> Result<()> {
    let count = in_turn(cluster, &[2, 4, 4]);
    if cluster.mode == Mode::PrimaryBackup {
        // Each half has every key.
        cluster.set("replication.backups", count / 2);
    }
    let nodes = form(cluster, count)?;
    let failed = fill_carts(cluster, &nodes, || {
        for length in [up_to(5 * SECOND), 5 * SECOND + up_to(2 * RETURN_WITHIN), up_to(SECOND)] {
            cluster.partition(&shuffled(0..count)[..count / 2]);
            sleep(length);
            let ready = nodes.iter().filter(|node| cluster.is_ready(**node)).count();
            let has_settled = length > REFUSES_WITHIN;
            ensure!(!has_settled || ready == count / 2, "{:?}", cluster.healths());
            cluster.partition(&[]);
            sleep(SECOND);
            cluster.await_health(HEALS_WITHIN)?;
            await_sent_writes(cluster)?;
        }
        Ok(())
    })?;
    tracing::info!("{} clicks fail", failed.len());
    Ok(())
}

/// Waits until each node has passed on the writes that it had when this was called.
fn await_sent_writes(cluster: &Cluster) -> Result<()> {
    for node in cluster.running() {
        for peer in 0..cluster.node_count() - 1 {
            let is_sent =
                || (cluster.status(node).ok()?.peers[peer].lag_sessions == 0).then_some(());
            wait_for_within("a peer has all writes", HEALS_WITHIN, SECOND / 50, is_sent)?;
        }
    }
    Ok(())
}

/// A node loses its links so briefly that it may not notice. One link returns before the other.
pub(super) fn briefly_lost_links(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 3)?;
    let failed = fill_carts(cluster, &nodes, || {
        for _ in 0..4 * FAULTS {
            let order = shuffled(0..nodes.len());
            let length = Duration::from_millis(fastrand::u64(400..=850));
            let first_part = up_to(length);
            cluster.partition(&order[..1]);
            sleep(first_part);
            cluster.network.cut(both_ways(&order[..1], &order[1..2]));
            sleep(length - first_part);
            cluster.partition(&[]);
            sleep(SECOND + up_to(SECOND / 2));
        }
        Ok(())
    })?;
    tracing::info!("{} clicks fail", failed.len());
    Ok(())
}

/// Both of two nodes stall for 1 to 3 s, again and again. Neither can tell that from a crash.
pub(super) fn last_two_stall(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 2)?;
    let read_and_write = |visitor, is_over: IsOver<'_>| {
        while !is_over() {
            let node = nodes[visitor % 2];
            let reply =
                send_one(cluster, node, &format!("GET cart{visitor}; SET cart{visitor} 1"))?;
            ensure!(!has_error(&reply), "{} answers {reply}", node_name(node));
            sleep(SECOND / 20);
        }
        Ok(())
    };
    let (visits, ()) = in_background(VISITORS, read_and_write, || {
        scope(|scope| {
            for &node in &nodes {
                let machine = cluster.process(node).expect("it runs").machine;
                let mut random = fastrand::Rng::new();
                scope.spawn(move || {
                    for _ in 0..2 * FAULTS {
                        sleep(Duration::from_millis(random.u64(500..=3_000)));
                        machine.pause(Duration::from_millis(random.u64(1_000..=3_000)));
                    }
                });
            }
        });
    });
    visits.into_iter().collect()
}

/// The machines of two killed processes say that their ports are closed, so the third node goes on.
/// It also does while their successors wait to join.
pub(super) fn two_killed(cluster: &Cluster) -> Result<()> {
    // Between hosts, Linux rations these answers.
    cluster.listen_on_all_addresses();
    if cluster.mode == Mode::PrimaryBackup {
        cluster.set("replication.backups", 2);
    } else if in_turn(cluster, &[false, true]) {
        cluster.fix_members(3);
    }
    let nodes = form(cluster, 3)?;
    let stays_ready = |time: Duration| {
        let until = Instant::now() + time;
        while Instant::now() < until {
            ensure!(cluster.is_ready(nodes[0]), "{:?}", cluster.healths());
            sleep(SECOND / 10);
        }
        Ok(())
    };
    let failed = fill_carts(cluster, &nodes[..1], || {
        for (time_down, time_up) in [(up_to(5 * SECOND), 30 * SECOND), (2 * RETURN_WITHIN, SECOND)]
        {
            cluster.end(&nodes[1..], End::Sigkill)?;
            stays_ready(time_down)?;
            nodes[1..].iter().try_for_each(|node| cluster.start(*node))?;
            stays_ready(time_up)?;
            cluster.await_health(HEALS_WITHIN)?;
        }
        Ok(())
    })?;
    ensure!(failed.is_empty(), "clicks fail: {failed:?}");
    ensure!(!warnings::take().contains(WITHDRAWN), "the third node has withdrawn");
    Ok(())
}

/// Starts the nodes with their ports, and returns them in a random order.
pub(super) fn form(cluster: &Cluster, count: usize) -> Result<Vec<usize>> {
    let delay = Duration::from_millis(one_of([1, 1, 50]));
    cluster.network.set_link(Link { delay, ..Link::LAN });
    cluster.form(count)?;
    for node in 0..count {
        send_one(cluster, node, "PING")?;
    }
    // While a member is new, each miss asks that member.
    sleep(Duration::from_millis(NEWCOMER_MS));
    Ok(shuffled(0..count))
}

/// Clicks on these nodes while `fault` runs, and returns the errors. Fails if a click finds fewer
/// items than were confirmed.
fn fill_carts(
    cluster: &Cluster,
    nodes: &[usize],
    fault: impl FnOnce() -> Result<()>,
) -> Result<Vec<String>> {
    let seed = fastrand::u64(..);
    let visit = |visitor: usize, is_over: IsOver<'_>| {
        let mut random = fastrand::Rng::with_seed(seed.wrapping_add(visitor as u64));
        let mut confirmed = 0_u64;
        let mut errors = Vec::new();
        while !is_over() {
            sleep(Duration::from_millis(random.u64(1..=100)));
            let node = nodes[random.usize(..nodes.len())];
            let mut reply = send_one(cluster, node, &format!("GET cart{visitor}"))?;
            if !has_error(&reply) {
                let items = reply.to_string().parse().unwrap_or(0);
                let name = node_name(node);
                tracing::debug!(target: "request", "{name} has {items} items in cart{visitor}");
                ensure!(
                    items >= confirmed,
                    "{name} has {items} of {confirmed} items in cart{visitor}"
                );
                reply = send_one(cluster, node, &format!("SET cart{visitor} {}", items + 1))?;
                tracing::debug!(target: "request", "{name} adds to cart{visitor}: {reply}");
                confirmed = if has_error(&reply) { confirmed } else { items + 1 };
            }
            if has_error(&reply) {
                errors.push(reply.to_string());
            }
        }
        ensure!(confirmed > 0, "no click of visitor {visitor} has succeeded");
        Ok(errors)
    };
    let (visits, result) = in_background(VISITORS, visit, || {
        sleep(SECOND + up_to(SECOND));
        fault()?;
        sleep(2 * SECOND);
        anyhow::Ok(())
    });
    let errors: Vec<Vec<String>> = visits.into_iter().collect::<Result<_>>()?;
    result.map(|()| errors.concat())
}
