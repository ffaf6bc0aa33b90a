//! How long a start keeps a new visitor waiting, whose framework first reads an unknown key.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::wait::wait_for_within;
use virtual_os::dns;

use super::keys;
use crate::choices::{SECOND, in_turn};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Listing, RETURN_WITHIN};
use crate::network::both_ways;
use crate::users::Users;
use crate::warnings;

/// Waits until every node is ready, and says that an unknown key does not exist.
fn await_new_visitor(cluster: &Cluster, limit: Duration) -> Result<()> {
    let began = Instant::now();
    wait_for_within("all nodes serve a new visitor", limit, SECOND / 4, || {
        cluster.refresh_names();
        for node in cluster.running() {
            if !cluster.is_ready(node) || keys::get(cluster, node, 0).is_err() {
                return None;
            }
        }
        Some(())
    })?;
    tracing::info!("a new visitor is served after {:.1?}", began.elapsed());
    Ok(())
}

pub(super) fn ready_only_dns(cluster: &Cluster) -> Result<()> {
    cluster.set("cluster.return_within", "2m");
    cluster.allow_lone_founders();
    cluster.set_listing(Listing::Ready);
    (0..3).try_for_each(|node| cluster.start(node))?;
    await_new_visitor(cluster, 35 * SECOND)?;
    cluster.check_health(&[0, 1, 2])
}

/// The other machine is off.
pub(super) fn one_of_two(cluster: &Cluster) -> Result<()> {
    cluster.set("cluster.return_within", "2m");
    cluster.set_seeds(0..2);
    cluster.network.switch_off(cluster.address(1));
    cluster.start(0)?;
    await_new_visitor(cluster, 122 * SECOND)
}

/// After a power cut, one of three machines waits for a second one.
// Tests rule no-second-cluster (G11).
pub(super) fn one_of_three(cluster: &Cluster) -> Result<()> {
    cluster.set_seeds(0..3);
    (1..3).for_each(|node| cluster.network.switch_off(cluster.address(node)));
    cluster.start(0)?;
    sleep(RETURN_WITHIN + HEALS_WITHIN);
    let (health, log) = (cluster.status(0)?.health, warnings::take());
    for words in ["more seeds are unreachable", "cluster.expect = 1", "members recover"] {
        ensure!(health.contains(words) && log.contains(words), "/health: {health}; log: {log}");
    }
    cluster.start(1)?;
    await_new_visitor(cluster, RETURN_WITHIN + HEALS_WITHIN)
}

/// One of two machines is off, and they have session logs. The other machine returns with sessions that have ended meanwhile.
// Tests rule no-second-cluster (G11).
pub(super) fn after_running_alone(cluster: &Cluster) -> Result<()> {
    cluster.set("cluster.return_within", "2m");
    cluster.keep_logs();
    cluster.set_seeds(0..2);
    cluster.form(2)?;
    let mut users = Users::signed_in(cluster, 20)?;
    sleep(SECOND);
    let (end, stop_s) = in_turn(cluster, &[(End::PowerLoss, 5), (End::Sigterm, 30)]);
    cluster.end(&[1], end)?;
    cluster.network.switch_off(cluster.address(1));
    cluster.await_health(HEALS_WITHIN)?;
    users.end_all_confirmed(cluster, 0, 5)?;
    cluster.end(&[0], end)?;
    sleep(stop_s * SECOND);
    cluster.start(0)?;
    await_new_visitor(cluster, 12 * SECOND)?;
    users.check(cluster)?;
    cluster.start(1)?;
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// A node has run alone only because it was cut off. Users sign out during its long stop, and its
/// network comes up late.
// Tests rule no-second-cluster (G11).
pub(super) fn long_after_a_cut(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.set_seeds(0..2);
    cluster.form(2)?;
    let mut users = Users::signed_in(cluster, 20)?;
    cluster.partition(&[0]);
    cluster.await_health_of(&[0], HEALS_WITHIN)?;
    cluster.end(&[0], End::PowerLoss)?;
    sleep(RETURN_WITHIN + SECOND);
    users.end_all_confirmed(cluster, 1, 5)?;
    cluster.start(0)?;
    sleep(RETURN_WITHIN - 5 * SECOND);
    ensure!(!cluster.is_ready(0), "it serves sessions that have ended");
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// Two nodes outnumber a silent seed, and found a cluster early. That seed has a session.
// Tests rule unknown-is-not-absent (V16).
pub(super) fn beside_a_hidden_cluster(cluster: &Cluster) -> Result<()> {
    cluster.set_seeds(0..3);
    cluster.form(1)?;
    let mut client = Client::new();
    cluster.get(&mut client, 0, "/login?user=ada")?;
    cluster.partition(&[0]);
    (1..3).try_for_each(|node| cluster.start(node))?;
    cluster.await_health_of(&[1, 2], HEALS_WITHIN)?;
    sleep(10 * SECOND);
    let status = cluster.get(&mut client, 2, "/count")?.status;
    ensure!(status == 503, "not all seeds have answered, and an unknown session gets {status}");
    merge_without_signing_out(cluster, &mut client, 2)
}

/// A new node does not reach its seed, and founds a cluster. That seed misses nobody.
// Tests rule unknown-is-not-absent (V16).
pub(super) fn unseen_by_a_cluster(cluster: &Cluster) -> Result<()> {
    cluster.allow_lone_founders();
    cluster.set_seeds(0..1);
    cluster.form(1)?;
    cluster.network.cut(both_ways(&[0], &[1]));
    cluster.start(1)?;
    let is_ready = || cluster.is_ready(1).then_some(());
    wait_for_within("the new node is ready", 2 * RETURN_WITHIN, SECOND, is_ready)?;
    let mut client = Client::new();
    ensure!(cluster.get(&mut client, 1, "/login?user=ada")?.status == 200, "the login fails");
    sleep(10 * SECOND);
    let status = cluster.get(&mut client, 0, "/count")?.status;
    ensure!(status == 503, "a session of the new cluster gets {status}");
    merge_without_signing_out(cluster, &mut client, 0)
}

/// Repairs the network, and asks `node` for the session of the client until it has arrived.
fn merge_without_signing_out(cluster: &Cluster, client: &mut Client, node: usize) -> Result<()> {
    cluster.partition(&[]);
    for _ in 0..150 {
        match cluster.get(client, node, "/count")?.status {
            200 => return await_new_visitor(cluster, 5 * SECOND),
            503 => sleep(SECOND / 10),
            status => anyhow::bail!("during the merge, the session gets {status}"),
        }
    }
    anyhow::bail!("the session does not return")
}

/// Fixed members have no seeds, and look a name up when they dial it.
pub(super) fn fixed_members_with_slow_lookups(cluster: &Cluster) -> Result<()> {
    cluster.fix_members(2);
    cluster.set("cluster.members", format_args!("{{ n1 = 'node1:7001', n2 = 'node2:7001' }}"));
    cluster.set_listing(Listing::OwnNames);
    dns::set_query_time(6 * SECOND);
    (0..2).try_for_each(|node| cluster.start(node))?;
    cluster.await_status(0, "it has a link", |it| it.peers.iter().any(|it| it.rtt_us.is_some()))?;
    await_new_visitor(cluster, HEALS_WITHIN)
}
