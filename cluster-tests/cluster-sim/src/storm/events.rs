//! The events of a round. No more nodes crash than acknowledged writes must survive.

use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context as _, Result};
use test_support::wait::wait_for_within;

use super::conditions::Conditions;
use super::full_stop::full_stop;
use super::relay::relay;
use super::round::Round;
use crate::choices::{SECOND, one_of, shuffled, up_to};
use crate::cluster::{End, RETURN_WITHIN};
use crate::crowd::{self, Routing, Traffic};
use crate::network::both_ways;
use crate::withdrawals::{OUTAGE_MAX, WITHDRAWN};

type Event = fn(&mut Round<'_>, &Conditions) -> Result<()>;

pub(super) const ALL: [Event; 11] = [
    crash,
    restart,
    pause,
    partition,
    long_partition,
    partial_cut,
    long_partial_cut,
    end_during_cut,
    split_behind_a_balancer,
    full_stop,
    relay_or_restart,
];

/// Nodes crash and return. One may crash again while it catches up.
fn crash(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    round.under_load(conditions, |round| {
        let victims = some_nodes(round, round.setup.crashes_max);
        round.end(&victims, one_of([End::Sigkill, End::PowerLoss]))?;
        end_sessions(round);
        sleep(up_to(15 * SECOND));
        victims.iter().try_for_each(|node| bring_back(round, *node))?;
        if fastrand::bool() {
            sleep(up_to(SECOND));
            round.end(&victims[..1], End::Sigkill)?;
            bring_back(round, victims[0])?;
        }
        Ok(())
    })
}

/// Any nodes but one stop together. No request may fail (promise P7).
fn restart(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    round.under_load(conditions, |round| {
        let nodes = some_nodes(round, round.setup.nodes - 1);
        round.end(&nodes, End::Sigterm)?;
        end_sessions(round);
        nodes.iter().try_for_each(|node| bring_back(round, *node))
    })
}

/// Without logs, a relay would leave nothing to check.
fn relay_or_restart(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    if round.setup.has_logs { relay(round, conditions) } else { restart(round, conditions) }
}

fn pause(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    round.under_load(conditions, |round| {
        let node = round.cluster.any_running();
        let machine = round.cluster.process(node)?.machine;
        let time = up_to(18 * SECOND);
        tracing::info!("{} pauses for {time:?}", machine.name());
        round.note_downtime(&[node]);
        if fastrand::bool() {
            machine.pause(time);
        } else {
            machine.suspend(time);
        }
        end_sessions(round);
        Ok(())
    })
}

fn partition(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    round.under_load(conditions, |round| {
        round.partition(&some_nodes(round, round.setup.nodes / 2));
        sleep(up_to(RETURN_WITHIN * 2 / 3));
        end_sessions(round);
        Ok(())
    })
}

/// The sides give each other up. Clients would lose the sessions that only the other side has
/// (promise P1), so they come later, and stay until the sides have merged.
fn long_partition(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    round.partition(&some_nodes(round, round.setup.nodes / 2));
    sleep(RETURN_WITHIN + up_to(RETURN_WITHIN));
    round.under_load(conditions, |round| {
        end_sessions(round);
        Ok(())
    })
}

/// Any links fail, in one direction or both: rings, bridges, and nodes that only listen.
fn partial_cut(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    round.under_load(conditions, |round| {
        round.note_disruption();
        round.cluster.network.cut(some_links(round));
        sleep(up_to(RETURN_WITHIN * 2 / 3));
        end_sessions(round);
        Ok(())
    })
}

/// The same, or a split in three, for up to minutes. Nobody can tell which clusters form, so no
/// client moves between nodes until they have merged. Users sign in and out on each.
fn long_partial_cut(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    let Round { cluster, setup, .. } = *round;
    let nodes = shuffled(0..setup.nodes);
    let in_three = [both_ways(&nodes[..1], &nodes[1..]), both_ways(&nodes[1..2], &nodes[2..])];
    cluster.network.cut(one_of([some_links(round), some_links(round), in_three.concat()]));
    for node in nodes {
        sleep(up_to(RETURN_WITHIN * 3 / 2));
        round.users.try_to_sign_in(cluster, node, 1);
        round.users.end(cluster, node, 1);
    }
    round.sometimes_without_clients();
    round.separate_clients();
    round.under_load(conditions, |_| Ok(()))
}

/// A node on the larger side of a partition stops or crashes.
fn end_during_cut(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    round.under_load(conditions, |round| {
        let nodes = shuffled(0..round.setup.nodes);
        round.partition(&nodes[1..=fastrand::usize(1..=nodes.len() / 2)]);
        sleep(up_to(8 * SECOND));
        round.end(&nodes[..1], one_of([End::Sigterm, End::Sigkill, End::PowerLoss]))?;
        end_sessions(round);
        bring_back(round, nodes[0])
    })
}

/// Browsers move between the sides, so nodes withdraw. The cuts may change, and a node may restart.
/// The browsers read older data and lose sessions by design, so they replace the clients of the history.
fn split_behind_a_balancer(round: &mut Round<'_>, conditions: &Conditions) -> Result<()> {
    let routing = one_of([Routing::Healthy, Routing::Healthy, Routing::Unchecked]);
    let traffic = Traffic { users: 20, login_interval: 5 * SECOND, write_percent: 50, routing };
    let nodes = round.setup.nodes;
    let cluster = round.cluster;
    let mut visits = None;
    round.without_clients();
    round.under_load(conditions, |round| {
        visits = Some(crowd::visit_during(cluster, traffic, |_| {
            let mut cuts = Vec::new();
            for _ in 0..one_of([1, 1, 2, 3]) {
                let order = shuffled(0..nodes);
                let (one, other) = order.split_at(fastrand::usize(1..nodes));
                cuts.extend(one_of([
                    both_ways(one, other),
                    both_ways(one, other),
                    some_links(round),
                ]));
                cluster.network.cut(cuts.clone());
                sleep(up_to(RETURN_WITHIN));
            }
            if fastrand::u8(..3) == 0 {
                let node = cluster.any_running();
                round.end(&[node], one_of([End::Sigkill, End::PowerLoss]))?;
                round.start(node)?;
            }
            sleep(10 * SECOND + up_to(2 * RETURN_WITHIN));
            // A repair would hide an outage that does not end by itself.
            let is_served = || {
                let healths = cluster.healths();
                let is_any_ready = healths.iter().any(|(_, health)| health.starts_with("ok"));
                let is_any_withdrawn = healths.iter().any(|(_, health)| health.contains(WITHDRAWN));
                (is_any_ready || !is_any_withdrawn).then_some(())
            };
            wait_for_within("a node is ready", OUTAGE_MAX, SECOND, is_served)
        })?);
        Ok(())
    })?;
    visits.context("the browsers have not come")?.audit(cluster, Instant::now())?.check_promises()
}

fn some_nodes(round: &Round<'_>, most: usize) -> Vec<usize> {
    shuffled(0..round.setup.nodes)[..fastrand::usize(1..=most)].to_vec()
}

fn some_links(round: &Round<'_>) -> Vec<(usize, usize)> {
    let mut links = Vec::new();
    for _ in 0..fastrand::usize(1..round.setup.nodes) {
        let ends = shuffled(0..round.setup.nodes);
        links.push((ends[0], ends[1]));
        links.extend(fastrand::bool().then_some((ends[1], ends[0])));
    }
    links
}

fn end_sessions(round: &mut Round<'_>) {
    round.users.end(round.cluster, round.cluster.any_running(), 2);
}

/// Starts a node again, perhaps under a new name, at a new address, or with an empty disk.
fn bring_back(round: &mut Round<'_>, node: usize) -> Result<()> {
    let is_renamed = one_of([false, false, true]);
    round.renamed.extend(is_renamed.then_some(node));
    round.cluster.host(node, |host| {
        host.renames += u8::from(is_renamed);
        host.moves += u8::from(round.setup.has_dns && fastrand::bool());
        if fastrand::u8(..4) == 0 {
            host.disk.clear();
        }
    });
    round.start(node)
}
