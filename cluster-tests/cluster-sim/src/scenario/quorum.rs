//! Which nodes with a Redis port serve while machines come and go. A machine that is gone is silent.
// Tests rules serve-with-quorum (G14), list-changes-in-two-steps (G15), regain-quorum (G16).

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::choices::{SECOND, in_turn, shuffled};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Listing, Mode, Site};
use crate::downtime::{self, expect_service, ready_nodes, write_key};
use crate::port::send_one;
use crate::stories::{LONG, RETURN_WITHIN};

/// A side serves this soon after DNS has dropped the machines that it misses.
pub(super) const FREED_WITHIN: Duration = Duration::from_secs(20);

/// A rollout or an operator leaves this much time between two steps.
pub(super) const STEP: Duration = Duration::from_secs(15);

/// Starts the first nodes, which all have the key. Returns them in a random order.
pub(super) fn form(cluster: &Cluster, count: usize) -> Result<Vec<usize>> {
    cluster.set_site(Site::Port);
    cluster.set("cluster.return_within", format!("{RETURN_WITHIN:?}"));
    if cluster.mode == Mode::PrimaryBackup {
        cluster.set("replication.backups", 9);
    }
    (0..count).try_for_each(|node| cluster.start(node))?;
    downtime::limit(cluster, Duration::MAX, || {
        cluster.await_health(RETURN_WITHIN + HEALS_WITHIN)?;
        // Members resolve their seeds every 5 s.
        sleep(6 * SECOND);
        Ok(())
    })?;
    write_key(cluster)?;
    Ok(shuffled(0..count))
}

pub(super) fn keep_dead_in_dns(cluster: &Cluster) {
    cluster.name_server.lock().stale_for = Duration::MAX;
}

pub(super) fn list_only_ready_nodes(cluster: &Cluster) {
    cluster.allow_lone_founders();
    cluster.set_listing(Listing::Ready);
}

/// These nodes stop cleanly, and their machines are switched off.
pub(super) fn retire(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    cluster.end(nodes, End::Sigterm)?;
    nodes.iter().for_each(|node| cluster.network.switch_off(cluster.address(*node)));
    Ok(())
}

/// Fails if the site is down for longer than `limit`, or if a node does not serve in the end.
pub(super) fn expect_downtime(
    cluster: &Cluster,
    limit: Duration,
    act: impl FnOnce() -> Result<()>,
) -> Result<()> {
    downtime::limit(cluster, limit, || {
        act()?;
        sleep(2 * HEALS_WITHIN);
        expect_service(cluster, &cluster.running())
    })
}

/// DNS lists four new machines while they boot.
pub(super) fn three_grow_to_seven(cluster: &Cluster) -> Result<()> {
    keep_dead_in_dns(cluster);
    form(cluster, 3)?;
    expect_downtime(cluster, Duration::ZERO, || {
        for node in 3..7 {
            let ip = cluster.address(node).ip();
            cluster.name_server.lock().handle_end(ip);
        }
        sleep(40 * SECOND);
        (3..7).try_for_each(|node| cluster.start(node))
    })
}

/// The new nodes reach only each other.
// Tests rule no-second-cluster (G11).
pub(super) fn growth_behind_a_firewall(cluster: &Cluster) -> Result<()> {
    form(cluster, 3)?;
    downtime::limit(cluster, Duration::ZERO, || {
        (3..7).for_each(|node| cluster.host(node, |_| {}));
        cluster.partition(&[0, 1, 2]);
        (3..7).try_for_each(|node| cluster.start(node))?;
        sleep(LONG);
        ensure!(ready_nodes(cluster) == [0, 1, 2], "{:?}", cluster.healths());
        let health = cluster.status(3)?.health;
        ensure!(health.contains(&cluster.address(0).to_string()), "{health}");
        cluster.partition(&[]);
        cluster.await_health(HEALS_WITHIN)
    })?;
    expect_service(cluster, &cluster.running())
}

/// The seeds go on listing four nodes that have stopped. Later the others restart in turn.
pub(super) fn four_of_seven_stop(cluster: &Cluster) -> Result<()> {
    cluster.set_seeds(0..7);
    let nodes = form(cluster, 7)?;
    expect_downtime(cluster, Duration::ZERO, || {
        retire(cluster, &nodes[3..])?;
        for &node in &nodes[..3] {
            sleep(STEP);
            cluster.end(&[node], End::Sigterm)?;
            cluster.start(node)?;
        }
        Ok(())
    })
}

/// Two of three nodes stop, and the third restarts with its session log.
// Tests rule log-keeps-list (G17).
pub(super) fn the_last_of_three_restarts(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.set_seeds(0..3);
    let nodes = form(cluster, 3)?;
    expect_downtime(cluster, FREED_WITHIN, || {
        retire(cluster, &nodes[1..])?;
        sleep(STEP);
        cluster.end(&nodes[..1], in_turn(cluster, &[End::Sigterm, End::PowerLoss]))?;
        cluster.start(nodes[0])
    })
}

/// A node that was cut off has continued its view alone. Its restart must not make it serve.
// Tests rule log-keeps-list (G17).
pub(super) fn a_cut_off_node_restarts(cluster: &Cluster) -> Result<()> {
    restart_while_cut_off(cluster, Site::Port)
}

/// The same with an application that creates its store only when the node is ready.
// Tests rule log-keeps-list (G17).
pub(super) fn a_late_store(cluster: &Cluster) -> Result<()> {
    restart_while_cut_off(cluster, Site::Library)
}

fn restart_while_cut_off(cluster: &Cluster, site_at_start: Site) -> Result<()> {
    cluster.keep_logs();
    cluster.set_seeds(0..3);
    let nodes = form(cluster, 3)?;
    cluster.partition(&nodes[..1]);
    sleep(HEALS_WITHIN);
    cluster.end(&nodes[..1], End::Sigkill)?;
    cluster.set_site(site_at_start);
    cluster.start(nodes[0])?;
    cluster.set_site(Site::Port);
    for _ in 0..LONG.as_secs() {
        sleep(SECOND);
        ensure!(!cluster.is_ready(nodes[0]), "both sides serve");
    }
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    expect_service(cluster, &nodes)
}

/// Three of seven listed nodes are left. They all stop, and start again.
// Tests rule log-keeps-list (G17).
pub(super) fn three_of_seven_restart(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.set_seeds(0..7);
    let nodes = form(cluster, 7)?;
    retire(cluster, &nodes[3..])?;
    sleep(STEP);
    if in_turn(cluster, &[true, false]) {
        cluster.end(&nodes[..3], End::Sigterm)?;
    } else {
        nodes[..3].iter().try_for_each(|node| retire(cluster, &[*node]))?;
    }
    for node in shuffled(nodes[..3].iter().copied()) {
        cluster.start(node)?;
        sleep(SECOND);
    }
    cluster.await_health(RETURN_WITHIN + HEALS_WITHIN)?;
    expect_service(cluster, &nodes[..3])
}

/// Three nodes stop in turn, and the last one has a later write. The other two start without it.
// Tests rule log-keeps-list (G17).
pub(super) fn restart_without_the_last(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.set_seeds(0..3);
    let nodes = form(cluster, 3)?;
    nodes[..2].iter().try_for_each(|node| retire(cluster, &[*node]))?;
    send_one(cluster, nodes[2], "SET late write")?;
    retire(cluster, &nodes[2..])?;
    nodes[..2].iter().try_for_each(|node| cluster.start(*node))?;
    sleep(STEP);
    for &node in &nodes[..2] {
        let reply = send_one(cluster, node, "GET late")?;
        ensure!(reply.is_error("LOADING"), "without the last log, GET gets {reply}");
    }
    cluster.start(nodes[2])?;
    cluster.await_health(RETURN_WITHIN + HEALS_WITHIN)?;
    let reply = send_one(cluster, nodes[0], "GET late")?;
    ensure!(reply.to_string() == "write", "GET gets {reply}");
    expect_service(cluster, &nodes)
}

/// Four of six machines die, one after another.
pub(super) fn six_become_two(cluster: &Cluster) -> Result<()> {
    keep_dead_in_dns(cluster);
    let nodes = form(cluster, 6)?;
    expect_downtime(cluster, Duration::ZERO, || {
        for &node in &nodes[2..] {
            cluster.end(&[node], End::PowerLoss)?;
            sleep(STEP);
        }
        Ok(())
    })
}

/// Two machines are replaced in turn, and the seeds stay. Then the third machine dies.
pub(super) fn replaced_with_the_old_seeds(cluster: &Cluster) -> Result<()> {
    cluster.set_seeds(0..3);
    let nodes = form(cluster, 3)?;
    expect_downtime(cluster, Duration::ZERO, || {
        for (new, &old) in (3..).zip(&nodes[..2]) {
            cluster.end(&[old], End::PowerLoss)?;
            sleep(STEP);
            cluster.start(new)?;
            sleep(STEP);
        }
        cluster.end(&nodes[2..], End::PowerLoss)
    })
}

/// Three new nodes start, and then the three old ones stop at once.
pub(super) fn all_are_replaced_at_once(cluster: &Cluster) -> Result<()> {
    keep_dead_in_dns(cluster);
    let nodes = form(cluster, 3)?;
    expect_downtime(cluster, Duration::ZERO, || {
        (3..6).try_for_each(|node| cluster.start(node))?;
        cluster.await_health(HEALS_WITHIN)?;
        retire(cluster, &nodes)
    })
}

/// Each of two nodes stops in its turn, and is away for a time.
pub(super) fn deploy_of_two(cluster: &Cluster) -> Result<()> {
    cluster.set_seeds(0..2);
    form(cluster, 2)?;
    expect_downtime(cluster, Duration::ZERO, || {
        for node in [0, 1, 1, 0] {
            retire(cluster, &[node])?;
            sleep(STEP);
            cluster.start(node)?;
            cluster.await_health(HEALS_WITHIN)?;
        }
        Ok(())
    })
}

/// Two of three processes are killed, and their machines are switched off later.
pub(super) fn killed_and_switched_off(cluster: &Cluster) -> Result<()> {
    cluster.listen_on_all_addresses();
    cluster.set_seeds(0..3);
    let nodes = form(cluster, 3)?;
    expect_downtime(cluster, Duration::ZERO, || {
        cluster.end(&nodes[1..], End::Sigkill)?;
        sleep(STEP);
        nodes[1..].iter().for_each(|node| cluster.network.switch_off(cluster.address(*node)));
        Ok(())
    })
}

/// DNS lists only ready nodes, and two of three machines die.
pub(super) fn ready_only_dns_drops_two(cluster: &Cluster) -> Result<()> {
    list_only_ready_nodes(cluster);
    let nodes = form(cluster, 3)?;
    expect_downtime(cluster, FREED_WITHIN, || cluster.end(&nodes[1..], End::PowerLoss))
}

/// Seven of ten machines die at once, and DNS drops them.
pub(super) fn dns_drops_seven_of_ten(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 10)?;
    expect_downtime(cluster, FREED_WITHIN, || cluster.end(&nodes[3..], End::PowerLoss))
}

/// DNS lists only ready nodes, and a firewall cuts all three apart.
pub(super) fn ready_only_dns_and_all_apart(cluster: &Cluster) -> Result<()> {
    list_only_ready_nodes(cluster);
    let nodes = form(cluster, 3)?;
    downtime::limit(cluster, Duration::MAX, || {
        cluster.network.cut([(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)]);
        sleep(60 * SECOND);
        for _ in 0..LONG.as_secs() {
            ensure!(ready_nodes(cluster).len() == 1, "{:?}", cluster.healths());
            sleep(SECOND);
        }
        cluster.partition(&[]);
        cluster.await_health(HEALS_WITHIN)
    })?;
    expect_service(cluster, &nodes)
}

/// The seeds name three of seven nodes, or each node's seeds name only the nodes before it. The
/// nodes that the seeds name are cut off.
pub(super) fn the_seeds_are_cut_off(cluster: &Cluster) -> Result<()> {
    let are_seeds_equal = in_turn(cluster, &[true, false]);
    cluster.set_seeds(0..3);
    if !are_seeds_equal {
        for node in 0..7 {
            let seeds = Vec::from_iter((0..=node).map(|it| cluster.address(it).to_string()));
            cluster.host(node, |host| host.settings.push(("cluster.seeds", format!("{seeds:?}"))));
        }
    }
    form(cluster, 7)?;
    // The node whose seeds name all others becomes the oldest one.
    for node in 0..6 {
        cluster.end(&[node], End::Sigterm)?;
        cluster.start(node)?;
        cluster.await_health(HEALS_WITHIN)?;
        sleep(STEP);
    }
    cluster.partition(&[0, 1, 2]);
    sleep(LONG);
    ensure!(ready_nodes(cluster) == [3, 4, 5, 6], "{:?}", cluster.healths());
    expect_service(cluster, &[3, 4, 5, 6])
}

/// One node is cut off while a new one replaces both others. Then the two meet.
pub(super) fn replaced_behind_a_cut(cluster: &Cluster) -> Result<()> {
    keep_dead_in_dns(cluster);
    let nodes = form(cluster, 3)?;
    cluster.host(3, |_| {});
    expect_downtime(cluster, Duration::ZERO, || {
        cluster.partition(&nodes[..1]);
        sleep(STEP);
        cluster.start(3)?;
        sleep(STEP);
        retire(cluster, &nodes[1..])?;
        sleep(STEP);
        ensure!(ready_nodes(cluster) == [3], "{:?}", cluster.healths());
        cluster.partition(&[]);
        Ok(())
    })
}

/// A cluster of the library loses two of three machines, and gets a Redis port only later.
pub(super) fn a_late_port(cluster: &Cluster) -> Result<()> {
    cluster.set_seeds(0..3);
    cluster.form(3)?;
    let nodes = shuffled(0..3);
    cluster.end(&nodes[1..], End::PowerLoss)?;
    sleep(3 * HEALS_WITHIN);
    expect_downtime(cluster, Duration::ZERO, || {
        send_one(cluster, nodes[0], "PING")?;
        write_key(cluster)
    })
}
