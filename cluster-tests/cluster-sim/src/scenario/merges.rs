//! Who founds a cluster, and who moves when clusters meet.

use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::wait::wait_until;

use crate::choices::{SECOND, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::network::Link;
use crate::users::Users;
use crate::warnings;

// Tests rule lowest-name-founds (G1).
pub(super) fn one_founder(cluster: &Cluster) -> Result<()> {
    cluster.network.set_link(Link { delay: SECOND / 20, ..Link::LAN });
    shuffled(0..3).into_iter().try_for_each(|node| cluster.start(node))?;
    let first_group = |node| cluster.await_status(node, "it has a group", |it| it.group.is_some());
    let first: Vec<_> = (0..3).map(first_group).collect::<Result<_>>()?;
    cluster.await_health(HEALS_WITHIN)?;
    let last = cluster.status(0)?.group;
    ensure!(first.iter().all(|status| status.group == last), "there were several clusters");
    Ok(())
}

/// Nodes start in any order, and one may crash meanwhile. Neither a late node nor the restart of a
/// founder replaces their cluster.
pub(super) fn untidy_start(cluster: &Cluster) -> Result<()> {
    let mut founders = shuffled(0..fastrand::usize(3..=5));
    let late = founders.split_off(founders.len() - usize::from(fastrand::bool()));
    cluster.set_seeds(0..founders.len() + late.len());
    cluster.set("cluster.expect", founders.len());
    let restart_one = || {
        let node = cluster.any_running();
        cluster.end(&[node], End::Sigkill)?;
        cluster.start(node)
    };
    for node in &founders {
        cluster.start(*node)?;
        sleep(up_to(SECOND * 2 / 5));
    }
    if fastrand::bool() {
        restart_one()?;
    }
    cluster.await_health(HEALS_WITHIN)?;
    let group = cluster.status(founders[0])?.group;
    late.into_iter().try_for_each(|node| cluster.start(node))?;
    cluster.await_status(founders[0], "three nodes vote", |status| status.voters.len() >= 3)?;
    restart_one()?;
    cluster.await_health(HEALS_WITHIN)?;
    ensure!(cluster.status(0)?.group == group, "a second cluster has replaced the first");
    Ok(())
}

/// Two clusters with the same history, which have never met.
// Tests rule generation-is-unique (G3).
pub(super) fn twins(cluster: &Cluster) -> Result<()> {
    cluster.set_seeds(0..4);
    cluster.network.cut(crate::network::both_ways(&[0, 1], &[2, 3]));
    (0..4).try_for_each(|node| cluster.start(node))?;
    let mut users = Users::default();
    for side in [[0, 1], [2, 3]] {
        cluster.await_health_of(&side, RETURN_WITHIN + HEALS_WITHIN)?;
        users.sign_in(cluster, &side, 10)?;
    }
    let is_shared = cluster.status(0)?.generation == cluster.status(2)?.generation;
    ensure!(!is_shared, "both have one generation, so their writers have the same numbers");
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// Two groups each found a cluster. The users of the larger one do not notice the merge.
pub(super) fn two_groups(cluster: &Cluster) -> Result<()> {
    let nodes = shuffled(0..5);
    let (smaller, larger) = nodes.split_at(2);
    cluster.allow_lone_founders();
    cluster.set_seeds(0..5);
    cluster.network.cut(crate::network::both_ways(smaller, larger));
    (0..5).try_for_each(|node| cluster.start(node))?;
    let mut of_smaller = Users::default();
    let mut of_larger = Users::default();
    for (side, users) in [(smaller, &mut of_smaller), (larger, &mut of_larger)] {
        cluster.await_health_of(side, RETURN_WITHIN + HEALS_WITHIN)?;
        users.sign_in(cluster, side, 10)?;
    }
    of_smaller.end_all_confirmed(cluster, smaller[0], 3)?;
    cluster.partition(&[]);
    let met = Instant::now();
    while let Err(problem) = cluster.check_health(&nodes) {
        ensure!(met.elapsed() < HEALS_WITHIN, "the clusters do not merge: {problem:#}");
        for &node in larger {
            ensure!(cluster.is_ready(node), "during the merge: {}", cluster.status(node)?.health);
            of_larger.check_on(cluster, node)?;
        }
        sleep(SECOND / 5);
    }
    of_smaller.check(cluster)?;
    of_larger.check(cluster)
}

/// A firewall separates a new node from the other seeds. It names them, before and after it has
/// founded a cluster of its own.
pub(super) fn silent_seeds(cluster: &Cluster) -> Result<()> {
    cluster.set("cluster.return_within", "12s");
    cluster.allow_lone_founders();
    cluster.set_seeds(0..3);
    cluster.form(3)?;
    let mut users = Users::signed_in(cluster, 20)?;
    cluster.end(&[2], End::Sigterm)?;
    cluster.partition(&[2]);
    cluster.start(2)?;
    let words = ["UDP".to_owned(), cluster.address(0).to_string(), cluster.address(1).to_string()];
    for state in ["starting", "degraded"] {
        cluster.await_status(2, &format!("it is {state}, and names {words:?}"), |status| {
            status.state == state && words.iter().all(|word| status.health.contains(word))
        })?;
    }
    wait_until("a warning names the seeds", || {
        warnings::take().lines().any(|line| words.iter().all(|word| line.contains(word)))
    })?;
    users.sign_in(cluster, &[2], 10)?;
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

// Tests rules follow-higher-generation (G4), larger-cluster-supersedes (G5).
pub(super) fn larger_cluster_stays(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    let mut users = Users::signed_in(cluster, 10)?;
    let nodes = shuffled(0..3);
    let (alone, others) = nodes.split_at(1);
    cluster.partition(alone);
    for side in [alone, others] {
        cluster.await_health_of(side, HEALS_WITHIN)?;
        users.sign_in(cluster, side, 10)?;
    }
    let before = cluster.status(others[0])?.incarnation;
    cluster.partition(&[]);
    cluster.await_status(alone[0], "it reaches the others", |status| {
        status.peers.iter().filter(|peer| peer.rtt_us.is_some()).count() == 2
    })?;
    // Sooner than a recovery would begin.
    cluster.await_health(7 * SECOND)?;
    ensure!(cluster.status(others[0])?.incarnation == before, "the larger cluster has moved");
    users.check(cluster)
}

/// A node meets a cluster that still lists it, after it has been a member of another one.
// Tests rule no-incarnation-reuse (G6).
pub(super) fn outdated_entry(cluster: &Cluster) -> Result<()> {
    cluster.form(5)?;
    let users = Users::signed_in(cluster, 10)?;
    cluster.await_status(0, "all nodes vote", |status| status.voters.len() == 5)?;
    let before = cluster.status(4)?;
    cluster.network.set_link(Link { delay: SECOND / 50, ..Link::LAN });
    cluster.partition(&[3, 4]);
    let recovered =
        cluster.await_status(3, "it recovers", |it| it.generation > before.generation)?;
    cluster.partition(&[3]);
    cluster.await_status(4, "it rejoins", |status| status.incarnation > before.incarnation)?;
    cluster.partition(&[3, 4]);
    let moved = cluster.await_status(4, "it moves", |it| it.generation >= recovered.generation)?;
    ensure!(moved.incarnation != before.incarnation, "n5 is its old incarnation again");
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// As through the stores, whose clients have only an id.
// Tests rule logout-outlasts-merge (D13).
pub(super) fn logout_without_token(cluster: &Cluster) -> Result<()> {
    cluster.form(2)?;
    cluster.partition(&[0]);
    sleep(up_to(20 * SECOND));
    let id = cluster.call(0, async |app| {
        let session = app.replica.new_session();
        session.sign_in("ada")?;
        session.save().await?;
        session.id().context("the session is saved")
    })??;
    let same = id.clone();
    cluster.call(1, async |app| {
        let session = app.replica.open_for_login(same, None).await;
        session.sign_out();
        session.save().await
    })??;
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    // A short cut leaves the end in an outbox.
    sleep(5 * SECOND);
    ensure!(!cluster.call(0, async move |app| app.replica.holds(&id))?, "the logout is undone");
    Ok(())
}

/// Once a removed node is back, nothing is left to wait for.
// Tests rule unknown-is-not-absent (V16).
pub(super) fn doubt_ends(cluster: &Cluster) -> Result<()> {
    cluster.form(1)?;
    let mut lost = Client::new();
    cluster.get(&mut lost, 0, "/login?user=ada")?;
    cluster.end(&[0], End::Sigkill)?;
    cluster.form(3)?;
    let users = Users::signed_in(cluster, 20)?;
    cluster.partition(&[2]);
    cluster.await_health_of(&[0, 1], HEALS_WITHIN)?;
    (0..2).for_each(|node| cluster.network.delay_more((node, 2), SECOND / 5));
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    let status = cluster.get(&mut lost, 0, "/count")?.status;
    ensure!(status == 401, "a lost session gets {status} from a healthy cluster");
    users.check(cluster)
}
