//! Faults that the browsers of the crowd live through, on nodes with the default settings.
//!
//! A story asserts nothing about its cost. The scenarios `split…` limit the figures of some stories,
//! and `costs` records those of all.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::wait::wait_for_within;

use crate::choices::{SECOND, shuffled};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Isolation, Site};
use crate::crowd::{self, Balancer, Report, Routing, Traffic};

pub(crate) const TRAFFIC: Traffic =
    Traffic { users: 150, login_interval: SECOND, write_percent: 10, routing: Routing::Healthy };

/// The default of `cluster.return_within`.
pub(crate) const RETURN_WITHIN: Duration = Duration::from_secs(120);

/// The nodes give each other up, and a withdrawn node returns once and outlasts its probation.
pub(crate) const LONG: Duration = Duration::from_secs(180);

/// A story repeats a short fault this often.
const SHORT_FAULTS: usize = 6;

/// A rollout goes on once a new node has been ready for this long.
const MIN_READY: Duration = Duration::from_secs(20);

/// Starts a healthy cluster, and returns its nodes in a random order.
pub(crate) fn form(cluster: &Cluster, count: usize) -> Result<Vec<usize>> {
    form_behind(cluster, count, TRAFFIC.routing)
}

fn form_behind(cluster: &Cluster, count: usize, routing: Routing) -> Result<Vec<usize>> {
    cluster.set("cluster.return_within", format!("{RETURN_WITHIN:?}"));
    cluster.set("node.drain_grace", routing.drain_grace());
    cluster.form(count)?;
    Ok(shuffled(0..count))
}

/// The users click from before `act` until the network is repaired, and all nodes are healthy. Then
/// they are audited.
pub(crate) fn with_crowd(
    cluster: &Cluster,
    traffic: Traffic,
    act: impl FnOnce(&Balancer<'_>) -> Result<()>,
) -> Result<Report> {
    let mut repaired = Instant::now();
    let visits = crowd::visit_during(cluster, traffic, |balancer| {
        act(balancer)?;
        cluster.network.cut([]);
        cluster.await_health(HEALS_WITHIN)?;
        repaired = Instant::now();
        sleep(6 * SECOND);
        Ok(())
    })?;
    visits.audit(cluster, repaired)
}

/// The running node that wins a tie between sides.
pub(crate) fn oldest(cluster: &Cluster) -> Result<usize> {
    let mut ages = Vec::new();
    for node in cluster.running() {
        ages.push((cluster.status(node)?.incarnation, node));
    }
    ages.sort_unstable();
    Ok(ages[0].1)
}

/// Each of three nodes stops once its replacement is in the balancer.
pub(crate) fn rolling_deploy(cluster: &Cluster, routing: Routing) -> Result<Report> {
    let nodes = form_behind(cluster, 3, routing)?;
    with_crowd(cluster, Traffic { routing, ..TRAFFIC }, |balancer| {
        for (new, old) in (3..).zip(nodes) {
            cluster.start(new)?;
            let started = Instant::now();
            let is_ready = || cluster.is_ready(new).then_some(());
            wait_for_within("the new node is ready", HEALS_WITHIN, SECOND, is_ready)?;
            let is_up = || balancer.up_for(new);
            wait_for_within("the balancer takes the new node", LONG, SECOND, is_up)?;
            let is_in_time = routing == Routing::Alb || started.elapsed() <= HEALS_WITHIN;
            ensure!(is_in_time, "HAProxy has taken the new node after {:?}", started.elapsed());
            cluster.end(&[old], End::Sigterm)?;
        }
        Ok(())
    })
}

/// DNS lists the new machines while they boot.
pub(crate) fn three_become_seven(cluster: &Cluster) -> Result<Report> {
    cluster.name_server.lock().stale_for = LONG;
    form(cluster, 3)?;
    with_crowd(cluster, TRAFFIC, |_| {
        (3..7).for_each(|node| cluster.name_server.lock().handle_end(cluster.address(node).ip()));
        sleep(40 * SECOND);
        (3..7).try_for_each(|node| cluster.start(node))
    })
}

/// Four machines lose power, one every 15 s, and stay in DNS for a minute.
pub(crate) fn six_become_two(cluster: &Cluster) -> Result<Report> {
    cluster.name_server.lock().stale_for = 60 * SECOND;
    let nodes = form(cluster, 6)?;
    with_crowd(cluster, TRAFFIC, |_| {
        for &node in &nodes[2..] {
            cluster.end(&[node], End::PowerLoss)?;
            sleep(15 * SECOND);
        }
        sleep(LONG);
        Ok(())
    })
}

/// One of two machines loses power, stays in DNS, and boots again when the other has given it up.
pub(crate) fn one_of_two_crashes(cluster: &Cluster, is_oldest: bool) -> Result<Report> {
    cluster.name_server.lock().stale_for = LONG;
    form(cluster, 2)?;
    let node = if is_oldest { oldest(cluster)? } else { 1 - oldest(cluster)? };
    crash_and_boot(cluster, node, TRAFFIC.routing)
}

pub(crate) fn five_become_two(cluster: &Cluster) -> Result<Report> {
    let nodes = form(cluster, 5)?;
    with_crowd(cluster, TRAFFIC, |_| {
        cluster.end(&nodes[..3], End::Sigterm)?;
        sleep(30 * SECOND);
        Ok(())
    })
}

/// Three nodes with persistence stop together, and start again at once.
pub(crate) fn full_stop(cluster: &Cluster) -> Result<Report> {
    cluster.keep_logs();
    let nodes = form(cluster, 3)?;
    with_crowd(cluster, TRAFFIC, |_| {
        sleep(30 * SECOND);
        cluster.end(&nodes, End::Sigterm)?;
        for node in nodes {
            cluster.start(node)?;
        }
        sleep(LONG - 30 * SECOND);
        Ok(())
    })
}

/// One machine loses power, and boots again when the others have given it up.
pub(crate) fn crash_and_return(
    cluster: &Cluster,
    count: usize,
    routing: Routing,
) -> Result<Report> {
    crash_and_boot(cluster, form_behind(cluster, count, routing)?[0], routing)
}

fn crash_and_boot(cluster: &Cluster, node: usize, routing: Routing) -> Result<Report> {
    with_crowd(cluster, Traffic { routing, ..TRAFFIC }, |_| {
        cluster.end(&[node], End::PowerLoss)?;
        sleep(LONG);
        cluster.start(node)
    })
}

/// Two of three machines lose power, the second one `gap` after the first.
pub(crate) fn two_of_three_vanish(
    cluster: &Cluster,
    gap: Duration,
    length: Duration,
) -> Result<Report> {
    let nodes = form(cluster, 3)?;
    with_crowd(cluster, TRAFFIC, |_| {
        cluster.end(&nodes[..1], End::PowerLoss)?;
        sleep(gap);
        cluster.end(&nodes[1..2], End::PowerLoss)?;
        sleep(length);
        // The audit needs a node that has not withdrawn.
        if cluster.site() == Site::Port {
            cluster.start(nodes[0])?;
            cluster.start(nodes[1])?;
        }
        Ok(())
    })
}

pub(crate) fn one_of_three_hangs(cluster: &Cluster, length: Duration) -> Result<Report> {
    let node = form(cluster, 3)?[0];
    with_crowd(cluster, TRAFFIC, |_| {
        cluster.note_isolation(Isolation::Minority);
        cluster.process(node)?.machine.pause(length);
        sleep(15 * SECOND);
        Ok(())
    })
}

/// One of three nodes after another stands still for 0.3 to 1.2 s.
pub(crate) fn short_stalls(cluster: &Cluster) -> Result<Report> {
    repeat_fault(cluster, |node| {
        cluster.process(node)?.machine.pause(Duration::from_millis(fastrand::u64(300..=1_200)));
        Ok(())
    })
}

/// One of three nodes after another loses its link for 0.4 to 5 s.
pub(crate) fn short_cuts(cluster: &Cluster) -> Result<Report> {
    repeat_fault(cluster, |node| {
        cluster.partition(&[node]);
        sleep(Duration::from_millis(fastrand::u64(400..=5_000)));
        cluster.partition(&[]);
        Ok(())
    })
}

fn repeat_fault(cluster: &Cluster, fault: impl Fn(usize) -> Result<()>) -> Result<Report> {
    let nodes = form(cluster, 3)?;
    with_crowd(cluster, TRAFFIC, |_| {
        for node in nodes.into_iter().cycle().take(SHORT_FAULTS) {
            cluster.note_isolation(Isolation::Minority);
            fault(node)?;
            sleep(LONG / SHORT_FAULTS as u32);
        }
        Ok(())
    })
}

/// These nodes of a running cluster are cut off from the others.
pub(crate) fn cut_off(
    cluster: &Cluster,
    side: &[usize],
    traffic: Traffic,
    length: Duration,
) -> Result<Report> {
    with_crowd(cluster, traffic, |_| {
        cluster.note_isolation(Isolation::Minority);
        cluster.partition(side);
        sleep(length);
        Ok(())
    })
}

/// The older of two nodes loses UDP at its SIGTERM: a VPN stops first, or a network policy forgets a
/// terminating pod.
pub(crate) fn stop_behind_a_cut(cluster: &Cluster) -> Result<Report> {
    form(cluster, 2)?;
    let older = oldest(cluster)?;
    with_crowd(cluster, TRAFFIC, |_| {
        let began = Instant::now();
        cluster.note_isolation(Isolation::Halves);
        cluster.partition(&[older]);
        cluster.end(&[older], End::Sigterm)?;
        sleep(LONG.saturating_sub(began.elapsed()));
        Ok(())
    })
}

/// A rollout starts nodes with a mistyped seed, until the operator takes it back. The seeds of the
/// old nodes do not list the new ones. Also returns how many old nodes the rollout has replaced.
pub(crate) fn mistyped_seed(cluster: &Cluster, count: usize) -> Result<(Report, usize)> {
    cluster.set_seeds(0..count);
    form(cluster, count)?;
    let mut replaced = 0;
    let report = with_crowd(cluster, TRAFFIC, |balancer| {
        let began = Instant::now();
        cluster.note_isolation(Isolation::Halves);
        cluster.set("cluster.seeds", ["mistyped.test:7001"]);
        cluster.start(count)?;
        while began.elapsed() < LONG {
            if replaced < count && balancer.up_for(count + replaced) >= Some(MIN_READY) {
                cluster.end(&[replaced], End::Sigterm)?;
                replaced += 1;
                if replaced < count {
                    cluster.start(count + replaced)?;
                }
            }
            sleep(SECOND);
        }
        let mut wrong = cluster.running();
        wrong.retain(|node| *node >= count);
        let seeds = Vec::from_iter((0..count).map(|node| cluster.address(node).to_string()));
        cluster.set("cluster.seeds", seeds);
        for node in 0..replaced {
            cluster.start(node)?;
        }
        cluster.await_health_of(&Vec::from_iter(0..count), HEALS_WITHIN)?;
        cluster.end(&wrong, End::Sigterm)?;
        // These nodes had nobody to hand their data to.
        wrong.into_iter().for_each(|node| cluster.note_loss(node));
        Ok(())
    })?;
    Ok((report, replaced))
}
