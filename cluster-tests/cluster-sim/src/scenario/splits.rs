//! The network splits while the load balancer reaches every node (rules G12 and G13).
//!
//! The nodes have the default settings. 150 users click every 2 s, and one more signs in each second.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::Client;

use crate::choices::{SECOND, in_turn, up_to};
use crate::cluster::{Cluster, End, Mode};
use crate::crowd::{Balancer, Report, Routing, Traffic};
use crate::means::print_figure;
use crate::network::both_ways;
use crate::stories::{self, LONG, RETURN_WITHIN, TRAFFIC, form, oldest};
use crate::withdrawals::{self, OUTAGE_MAX, WITHDRAWN};

/// For stories that only ask which nodes are ready.
const LIGHT_TRAFFIC: Traffic =
    Traffic { users: 30, login_interval: Duration::from_secs(10), write_percent: 30, ..TRAFFIC };

/// A node has withdrawn and left the balancer after this time.
const WITHDRAWS_WITHIN: Duration = Duration::from_secs(30);

/// A node that has withdrawn for a single node returns into the split once more. That may fail this
/// share of the requests.
const EARLY_RETURN_PERCENT: usize = 2;

pub(super) fn one_of_three(cluster: &Cluster) -> Result<()> {
    check_losses(&cut_off(cluster, 1, 3, TRAFFIC)?, 5, 4)
}

/// In `primary-backup`, half of the failures depend on who has signed in on the node that is cut off.
pub(super) fn only_logins_write(cluster: &Cluster) -> Result<()> {
    let report = cut_off(cluster, 1, 3, Traffic { write_percent: 0, ..TRAFFIC })?;
    if cluster.mode == Mode::AllToAll {
        return check_losses(&report, 5, 4);
    }
    let percent = 100.0 * report.failed as f64 / report.requests as f64;
    print_figure("% of the requests fail in split-logins", percent, 4.0);
    check_losses(&report, 5, 8)
}

pub(super) fn without_health_checks(cluster: &Cluster) -> Result<()> {
    let traffic = Traffic { routing: Routing::Unchecked, ..TRAFFIC };
    check_losses(&cut_off(cluster, 1, 3, traffic)?, 5, 35)
}

pub(super) fn one_of_two(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 2)?;
    let report = watch(cluster, || stories::cut_off(cluster, &nodes[..1], TRAFFIC, LONG))?;
    ensure!(report.withdrawn.len() == 1, "{report}");
    check_losses(&report, 5, 4 + EARLY_RETURN_PERCENT)
}

/// In `primary-backup`, the three nodes lack some sessions, so their losses have no limit. Every
/// fifth seed then has a cluster in which distant members exchange no heartbeats.
pub(super) fn two_of_five(cluster: &Cluster) -> Result<()> {
    match cluster.mode {
        Mode::AllToAll => check_losses(&cut_off(cluster, 2, 5, TRAFFIC)?, 5, 4),
        Mode::PrimaryBackup => {
            let (some, count) = in_turn(cluster, &[(7, 20), (2, 5), (2, 5), (2, 5), (2, 5)]);
            let traffic = Traffic { users: 6 * count, ..LIGHT_TRAFFIC };
            check_always_ready(&cut_off(cluster, some, count, traffic)?)
        }
    }
}

/// In `primary-backup`, one node would lack many sessions. That run has fixed members instead.
pub(super) fn all_apart(cluster: &Cluster) -> Result<()> {
    if cluster.mode == Mode::PrimaryBackup {
        cluster.fix_members(3);
    }
    form(cluster, 3)?;
    let cuts = [both_ways(&[0], &[1, 2]), both_ways(&[1], &[2])].concat();
    let report = with_crowd(cluster, TRAFFIC, |_| {
        cluster.network.cut(cuts);
        sleep(LONG);
        Ok(())
    })?;
    ensure!(report.withdrawn.len() == 2, "{report}");
    check_losses(&report, 10, 15 + EARLY_RETURN_PERCENT)
}

/// One node is cut off, and then the other two are cut apart before it has withdrawn. Its visitors
/// still bring the tokens that those two have signed as a majority. It is the founder, so it wins
/// a tie against each of them.
pub(super) fn one_cut_after_another(cluster: &Cluster) -> Result<()> {
    form(cluster, 3)?;
    let first = both_ways(&[0], &[1, 2]);
    let both = [first.clone(), both_ways(&[1], &[2])].concat();
    let report = with_crowd(cluster, LIGHT_TRAFFIC, |balancer| {
        cluster.network.cut(first);
        sleep(SECOND + (2 * SECOND).mul_f64(fastrand::f64()));
        cluster.network.cut(both);
        sleep(2 * WITHDRAWS_WITHIN);
        ensure!(balancer.withdrawn_nodes().len() >= 2, "{:?}", cluster.healths());
        // A node that has withdrawn for a single node returns after 15 s, and must withdraw again.
        sleep(15 * SECOND + WITHDRAWS_WITHIN);
        ensure!(balancer.up_nodes().len() == 1, "{:?}", cluster.healths());
        Ok(())
    })?;
    check_always_ready(&report)
}

pub(super) fn restart_of_three(cluster: &Cluster) -> Result<()> {
    restart_behind_a_firewall(cluster, 3)
}

pub(super) fn restart_of_two(cluster: &Cluster) -> Result<()> {
    restart_behind_a_firewall(cluster, 2)
}

pub(super) fn rollout_of_three(cluster: &Cluster) -> Result<()> {
    roll_out_a_mistyped_seed(cluster, 3)
}

pub(super) fn rollout_of_two(cluster: &Cluster) -> Result<()> {
    roll_out_a_mistyped_seed(cluster, 2)
}

/// The survivor is the smaller side, and its visitors have the last tokens of the others.
pub(super) fn two_of_three_vanish(cluster: &Cluster) -> Result<()> {
    // With a gap, the last node to vanish has had time to sign tokens as a side.
    let gap = in_turn(cluster, &[Duration::ZERO, 8 * SECOND]);
    let report = watch(cluster, || stories::two_of_three_vanish(cluster, gap, WITHDRAWS_WITHIN))?;
    ensure!(report.withdrawn.is_empty(), "{report}");
    check_losses(&report, 0, if cluster.mode == Mode::AllToAll { 1 } else { 35 })
}

pub(super) fn behind_sticky_routing(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 3)?;
    let traffic = Traffic { routing: Routing::Sticky, ..TRAFFIC };
    let length = 2 * WITHDRAWS_WITHIN;
    let report = watch(cluster, || stories::cut_off(cluster, &nodes[..1], traffic, length))?;
    ensure!(report.withdrawn.is_empty(), "{report}");
    check_losses(&report, 0, if cluster.mode == Mode::AllToAll { 1 } else { 35 })
}

/// One node has the rule turned off.
pub(super) fn turned_off(cluster: &Cluster) -> Result<()> {
    let settings = vec![("cluster.withdraw_when_split", "false".to_owned())];
    cluster.host(in_turn(cluster, &[0, 1]), |host| host.settings = settings);
    form(cluster, 3)?;
    let report = with_crowd(cluster, LIGHT_TRAFFIC, |_| {
        cluster.partition(&[0]);
        sleep(WITHDRAWS_WITHIN);
        Ok(())
    })?;
    ensure!(report.withdrawn.is_empty(), "{report}");
    Ok(())
}

/// The node that is left of the larger side has the logins of the split, so it must keep serving.
pub(super) fn one_of_the_larger_side_dies(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 3)?;
    let report = with_crowd(cluster, LIGHT_TRAFFIC, |_| {
        cluster.partition(&nodes[..1]);
        sleep(WITHDRAWS_WITHIN);
        cluster.end(&nodes[1..2], End::PowerLoss)?;
        sleep(LONG - WITHDRAWS_WITHIN);
        Ok(())
    })?;
    ensure!(report.withdrawn == [nodes[0]].into(), "{report}");
    check_always_ready(&report)
}

pub(super) fn the_larger_side_dies(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 3)?;
    // Its last proofs are newest if the balancer goes on sending it visitors.
    let routing = in_turn(cluster, &[Routing::Healthy, Routing::Unchecked]);
    let report = with_crowd(cluster, Traffic { routing, ..LIGHT_TRAFFIC }, |balancer| {
        cluster.partition(&nodes[..1]);
        sleep(WITHDRAWS_WITHIN);
        cluster.end(&nodes[1..], End::PowerLoss)?;
        sleep(LONG);
        ensure!(balancer.up_nodes() == nodes[..1], "{:?}", cluster.healths());
        Ok(())
    })?;
    ensure!(report.withdrawn == [nodes[0]].into(), "{report}");
    ensure!(report.longest_outage <= OUTAGE_MAX, "{report}");
    Ok(())
}

/// Half of the users have chosen "stay signed in".
pub(super) fn logouts_on_a_withdrawn_node(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 3)?;
    let mut copies = Vec::new();
    for number in 0..40 {
        let mut client = Client::new();
        let action = if number % 2 == 0 { "login" } else { "remember" };
        cluster.get(&mut client, nodes[number % 3], &format!("/{action}?user=user{number}"))?;
        ensure!(cluster.get(&mut client, nodes[0], "/count")?.status == 200, "no session");
        copies.push(client.jar);
    }
    let mut answers = Vec::new();
    with_crowd(cluster, LIGHT_TRAFFIC, |_| {
        cluster.partition(&nodes[..1]);
        sleep(WITHDRAWS_WITHIN);
        let health = cluster.status(nodes[0])?.health;
        ensure!(health.contains(WITHDRAWN), "{health}");
        for jar in &copies {
            let logout = cluster.get(&mut Client::with_jar(jar.clone()), nodes[0], "/logout")?;
            answers.push((logout.status, logout.ack().map(|(got, _)| got)));
        }
        Ok(())
    })?;
    for node in nodes {
        for jar in &copies {
            let mut reopened = jar.clone();
            reopened.close_browser();
            for jar in [jar.clone(), reopened] {
                let response = cluster.get(&mut Client::with_jar(jar), node, "/count")?;
                ensure!(response.status == 401, "a copy of the cookies gets {response:?}");
            }
        }
    }
    ensure!(answers.iter().all(|answer| *answer == (200, Some(0))), "{answers:?}");
    Ok(())
}

pub(super) fn the_older_of_two_stops_behind_a_cut(cluster: &Cluster) -> Result<()> {
    let report = watch(cluster, || stories::stop_behind_a_cut(cluster))?;
    ensure!(report.withdrawn.is_empty(), "{report}");
    check_always_ready(&report)
}

/// The node answers its backlog before it learns that it is alone.
pub(super) fn a_node_resumes_and_dies(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 3)?;
    let report = with_crowd(cluster, TRAFFIC, |_| {
        cluster.end(&nodes[..1], End::PowerLoss)?;
        sleep(WITHDRAWS_WITHIN);
        let older = oldest(cluster)?;
        cluster.process(older)?.machine.pause(28 * SECOND);
        sleep(SECOND / 10);
        cluster.end(&[older], End::Sigkill)?;
        sleep(WITHDRAWS_WITHIN);
        Ok(())
    })?;
    ensure!(report.withdrawn.is_empty(), "{report}");
    check_always_ready(&report)
}

pub(super) fn the_ready_one_of_two_dies(cluster: &Cluster) -> Result<()> {
    form(cluster, 2)?;
    let older = oldest(cluster)?;
    // In the longer time, the other node leaves the balancer, and misses the last proofs.
    let time = in_turn(cluster, &[6 * SECOND, 6 * SECOND, 6 * SECOND + up_to(12 * SECOND)]);
    let report = with_crowd(cluster, TRAFFIC, |_| {
        cluster.partition(&[older]);
        sleep(time);
        cluster.end(&[older], End::PowerLoss)?;
        sleep(2 * WITHDRAWS_WITHIN);
        Ok(())
    })?;
    ensure!(report.longest_outage <= 25 * SECOND, "{report}");
    Ok(())
}

/// A machine boots with a firewall. It waits for its seeds, and then founds a cluster.
fn restart_behind_a_firewall(cluster: &Cluster, count: usize) -> Result<()> {
    if count > 2 {
        cluster.allow_lone_founders();
    }
    if in_turn(cluster, &[false, true]) {
        cluster.keep_logs();
    }
    let node = form(cluster, count)?[0];
    let report = with_crowd(cluster, TRAFFIC, |_| {
        cluster.partition(&[node]);
        cluster.end(&[node], End::PowerLoss)?;
        cluster.start(node)?;
        sleep(RETURN_WITHIN + 2 * WITHDRAWS_WITHIN);
        Ok(())
    })?;
    ensure!(report.withdrawn == [node].into(), "{report}");
    check_always_ready(&report)?;
    check_losses(&report, 5, if count == 2 { 4 + EARLY_RETURN_PERCENT } else { 4 })
}

fn roll_out_a_mistyped_seed(cluster: &Cluster, count: usize) -> Result<()> {
    cluster.allow_lone_founders();
    let (report, replaced) = stories::mistyped_seed(cluster, count)?;
    ensure!(replaced == 0, "the rollout replaces an old node");
    ensure!(report.withdrawn == [count].into(), "{report}");
    report.check_promises()?;
    check_losses(&report, 5, 4)
}

/// Cuts some of the nodes off. Exactly these must withdraw.
fn cut_off(cluster: &Cluster, some: usize, count: usize, traffic: Traffic) -> Result<Report> {
    let nodes = form(cluster, count)?;
    let report = watch(cluster, || stories::cut_off(cluster, &nodes[..some], traffic, LONG))?;
    ensure!(report.withdrawn == nodes[..some].iter().copied().collect(), "{report}");
    Ok(report)
}

fn with_crowd(
    cluster: &Cluster,
    traffic: Traffic,
    act: impl FnOnce(&Balancer<'_>) -> Result<()>,
) -> Result<Report> {
    watch(cluster, || stories::with_crowd(cluster, traffic, act))
}

/// Checks the withdrawals during a story, and afterwards the logouts and writes of its users.
fn watch(cluster: &Cluster, story: impl FnOnce() -> Result<Report>) -> Result<Report> {
    let report = withdrawals::watch(cluster, story)?;
    report.check_promises()?;
    Ok(report)
}

fn check_losses(report: &Report, signed_out_percent: usize, failed_percent: usize) -> Result<()> {
    ensure!(100 * report.signed_out <= signed_out_percent * report.users, "{report}");
    ensure!(100 * report.failed <= failed_percent * report.requests, "{report}");
    Ok(())
}

fn check_always_ready(report: &Report) -> Result<()> {
    ensure!(report.longest_outage.is_zero(), "{report}");
    Ok(())
}
