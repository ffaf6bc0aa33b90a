//! Misconfigurations and lasting faults: they stall a rollout or are reported, and sign nobody out.

use std::thread::sleep;

use anyhow::{Result, ensure};
use replica::RiskKind;
use replica::config::generate_secret;
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use virtual_os::dns;

use crate::choices::{SECOND, in_turn, one_of};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode, RETURN_WITHIN};
use crate::users::Users;

/// Two nodes come with a new secret. They found a cluster only when the old nodes are gone.
// Tests rule no-second-cluster (G11).
pub(super) fn new_secret(cluster: &Cluster) -> Result<()> {
    let old = generate_secret();
    let new = generate_secret();
    cluster.set("cluster.secret", &old);
    cluster.set("cluster.expect", one_of([1, 2]));
    cluster.form(2)?;
    let users = Users::signed_in(cluster, 10)?;
    // The second list skips the first deploy of a rotation.
    cluster.set("cluster.secret", one_of([vec![&new], vec![&new, &old]]));
    cluster.start(2)?;
    cluster.start(3)?;
    expect_stall(cluster, 2, "cluster.secret")?;
    cluster.check_health(&[0, 1])?;
    users.check_on(cluster, 0)?;
    cluster.end(&[0, 1], End::Sigterm)?;
    cluster.await_health(HEALS_WITHIN)
}

/// All nodes restart at once with a new secret, and then with the old one. Later the first log is
/// the only one with another key.
// Tests rule no-second-cluster (G11).
pub(super) fn new_secret_with_logs(cluster: &Cluster) -> Result<()> {
    let nodes = in_turn(cluster, &[1, 3]);
    let old = generate_secret();
    cluster.set("cluster.secret", &old);
    cluster.keep_logs();
    cluster.form(nodes)?;
    let mut users = Users::signed_in(cluster, 10)?;
    users.end_all_confirmed(cluster, 0, 3)?;
    cluster.end(&cluster.running(), End::Sigterm)?;

    cluster.set("cluster.secret", generate_secret());
    (0..nodes).try_for_each(|node| cluster.start(node))?;
    expect_stall(cluster, 0, "its session log in persistence.dir has another key")?;
    ensure!(!(0..nodes).any(|node| cluster.is_ready(node)), "a node serves without the sessions");
    cluster.end(&cluster.running(), one_of([End::Sigterm, End::Sigkill]))?;

    cluster.set("cluster.secret", &old);
    cluster.form(nodes)?;
    users.check(cluster)?;
    cluster.await_status(0, "it warns of nothing", |it| !it.health.contains("log"))?;
    if nodes == 1 {
        return Ok(());
    }

    cluster.end(&cluster.running(), End::Sigterm)?;
    let stranger = vec![("cluster.secret", format!("{:?}", generate_secret()))];
    cluster.host(0, |host| (host.disk, host.settings) = (Default::default(), stranger));
    cluster.form(1)?;
    cluster.end(&[0], End::Sigterm)?;
    cluster.host(0, |host| host.settings.clear());
    cluster.form(nodes)?;
    cluster.await_status(0, "it has a log again", |it| it.members[0].has_log == Some(true))?;
    users.check(cluster)
}

/// At the first start, the node that must found the cluster begins its log with a wrong secret.
// Tests rule no-second-cluster (G11).
pub(super) fn first_secret_mistyped(cluster: &Cluster) -> Result<()> {
    let nodes = in_turn(cluster, &[2, 3]);
    cluster.keep_logs();
    let mistyped = vec![("cluster.secret", format!("{:?}", generate_secret()))];
    cluster.host(0, |host| host.settings = mistyped);
    (0..nodes).try_for_each(|node| cluster.start(node))?;
    sleep(5 * SECOND);
    cluster.end(&[0], End::Sigterm)?;
    cluster.host(0, |host| host.settings.clear());
    cluster.start(0)?;
    cluster.await_health(HEALS_WITHIN)
}

/// A new node has the name of the only old one, so the two can have no link.
// Tests rule no-second-cluster (G11).
pub(super) fn same_name(cluster: &Cluster) -> Result<()> {
    cluster.form(1)?;
    let users = Users::signed_in(cluster, 5)?;
    cluster.host(1, |host| host.settings = vec![("node.name", "'n1'".to_owned())]);
    cluster.start(1)?;
    expect_stall(cluster, 1, "give each node its own node.name")?;
    cluster.end(&[1], End::Sigterm)?;
    cluster.host(1, |host| host.settings.clear());
    cluster.start(1)?;
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// A fixed member starts with another list or secret. It is ready only when the other is gone.
// Tests rule no-second-cluster (G11).
pub(super) fn fixed_stranger(cluster: &Cluster) -> Result<()> {
    cluster.fix_members(2);
    cluster.start(0)?;
    cluster.await_status(0, "it is ready alone", |status| status.health == "ok")?;
    let users = Users::signed_in(cluster, 5)?;
    if fastrand::bool() {
        cluster.fix_members(3);
    } else {
        cluster.set("cluster.secret", generate_secret());
    }
    cluster.start(1)?;
    for _ in 0..200 {
        sleep(SECOND / 10);
        let old = cluster.status(0)?.health;
        let new = cluster.status(1)?.health;
        ensure!(old.starts_with("ok") && !new.starts_with("ok"), "n1 says {old:?}, n2 {new:?}");
    }
    users.check_on(cluster, 0)?;
    cluster.end(&[0], End::Sigterm)?;
    cluster.await_status(1, "it is ready alone", |status| status.health.starts_with("ok"))?;
    Ok(())
}

/// Two new nodes reach each other, but a firewall hides the two or three old ones. The new nodes serve
/// after `cluster.return_within`, unless `cluster.expect` is twice their number.
// Tests rule no-second-cluster (G11).
pub(super) fn walled_surge(cluster: &Cluster) -> Result<()> {
    let (old_nodes, expect) = in_turn(cluster, &[(2, 2), (3, 4), (3, 1), (2, 4)]);
    cluster.form(old_nodes)?;
    let users = Users::signed_in(cluster, 10)?;
    cluster.network.cut(crate::network::both_ways(&[0, 1, 2], &[3, 4]));
    cluster.set("cluster.expect", expect);
    cluster.start(3)?;
    cluster.start(4)?;
    if expect == 4 {
        expect_stall(cluster, 3, "open UDP port")?;
    } else {
        sleep(RETURN_WITHIN - SECOND);
        expect_starting(cluster, 3, "open UDP port")?;
        cluster.await_health_of(&[3, 4], HEALS_WITHIN)?;
        sleep(20 * SECOND);
        expect_risk(cluster, RiskKind::MissingNodes)?;
    }
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    users.check(cluster)
}

/// The name server fails at the first start, and again during a rollout. A node waits for it. With
/// `cluster.expect = 1`, it serves alone after `cluster.return_within`, and says so.
// Tests rule no-second-cluster (G11).
pub(super) fn dns_outage(cluster: &Cluster) -> Result<()> {
    let (serves_alone, is_long) = in_turn(cluster, &[(false, true), (true, true), (true, false)]);
    if serves_alone {
        cluster.allow_lone_founders();
    }
    let mut users = Users::default();
    for node in 0..2 {
        dns::set_down(true);
        cluster.start(node)?;
        sleep(RETURN_WITHIN - SECOND);
        expect_starting(cluster, node, "cannot resolve")?;
        if !serves_alone {
            expect_stall(cluster, node, "cluster.expect = 1")?;
        } else if is_long {
            cluster.await_status(node, "it serves, and names the cause", |status| {
                status.state == "degraded" && status.health.contains("cannot resolve")
            })?;
        }
        dns::set_down(false);
        cluster.await_health(HEALS_WITHIN)?;
        users.sign_in(cluster, &[node], 10)?;
    }
    cluster.end(&[0], End::Sigterm)?;
    users.check(cluster)
}

pub(super) fn long_split(cluster: &Cluster) -> Result<()> {
    if fastrand::bool() {
        cluster.set_seeds(0..one_of([1, 4]));
    }
    cluster.form(4)?;
    cluster.partition(&[0, 1]);
    sleep(20 * SECOND);
    for _ in 0..13 {
        sleep(10 * SECOND);
        expect_risk(cluster, RiskKind::MissingNodes)?;
    }
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    for node in 0..4 {
        cluster.await_status(node, "the risk ends", |status| status.health == "ok")?;
    }
    Ok(())
}

/// A stricter limit ends no session until all members have it, even if its node is cut off.
// Tests rule limit-needs-agreement (D15).
pub(super) fn canary_limit(cluster: &Cluster) -> Result<()> {
    cluster.form(2)?;
    let mut devices = Vec::new();
    for number in 0..40 {
        let mut device = Client::new();
        cluster.get(&mut device, 0, &format!("/login?user=u{}", number / 2))?;
        devices.push(device);
    }
    cluster.set("session.max_per_user", 1);
    cluster.start(2)?;
    sleep(50 * SECOND);
    expect_signed_in(cluster, &mut devices, 40)?;
    expect_risk(cluster, RiskKind::SettingsDiffer)?;

    cluster.partition(&[2]);
    sleep(2 * RETURN_WITHIN);
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;

    // The canary is the only member for a moment.
    cluster.end(&[0, 1], End::Sigterm)?;
    sleep(15 * SECOND);
    cluster.set("session.max_per_user", 2);
    cluster.form(2)?;
    cluster.set("session.max_per_user", 1);
    for old in 0..2 {
        cluster.await_health(HEALS_WITHIN)?;
        expect_signed_in(cluster, &mut devices, 40)?;
        cluster.end(&[old], End::Sigterm)?;
        cluster.start(old)?;
    }
    sleep(20 * SECOND);
    expect_signed_in(cluster, &mut devices, 20)
}

/// A leader that waits for no absent member does not end the wait of the others.
pub(super) fn canary_leader(cluster: &Cluster) -> Result<()> {
    cluster.set("cluster.return_within", "0s");
    cluster.form(1)?;
    cluster.set("cluster.return_within", "2m");
    cluster.start(1)?;
    cluster.start(2)?;
    cluster.await_health(HEALS_WITHIN)?;
    cluster.partition(&[2]);
    cluster.await_health_of(&[2], HEALS_WITHIN)?;
    let mut client = Client::new();
    cluster.get(&mut client, 2, "/login?user=ada")?;
    sleep(10 * SECOND);
    let status = cluster.get(&mut client, 1, "/count")?.status;
    ensure!(status == 503, "a session beyond the cut gets {status}");
    Ok(())
}

pub(super) fn one_zone(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    cluster.set("node.zone", "eu-1");
    cluster.start(3)?;
    cluster.await_health(HEALS_WITHIN)?;
    if cluster.mode == Mode::PrimaryBackup {
        return expect_risk(cluster, RiskKind::UnevenZones);
    }
    let health = cluster.status(0)?.health;
    ensure!(health == "ok", "every member holds every session, and /health says {health:?}");
    Ok(())
}

fn expect_stall(cluster: &Cluster, node: usize, cause: &str) -> Result<()> {
    sleep(RETURN_WITHIN + 15 * SECOND);
    expect_starting(cluster, node, cause)
}

fn expect_starting(cluster: &Cluster, node: usize, cause: &str) -> Result<()> {
    let health = cluster.status(node)?.health;
    ensure!(health.starts_with("starting") && health.contains(cause), "/health says {health:?}");
    Ok(())
}

fn expect_risk(cluster: &Cluster, kind: RiskKind) -> Result<()> {
    for node in cluster.running() {
        let status = cluster.status(node)?;
        let has_risk = status.risks.iter().any(|risk| risk.kind == kind);
        ensure!(has_risk && status.state == "degraded", "{} says {:?}", status.name, status.health);
    }
    Ok(())
}

fn expect_signed_in(cluster: &Cluster, devices: &mut [Client], expected: usize) -> Result<()> {
    let mut count = 0;
    for device in devices {
        count += usize::from(cluster.get(device, 0, "/count")?.status == 200);
    }
    ensure!(count == expected, "{count} devices are signed in instead of {expected}");
    Ok(())
}

/// Two of three nodes are a majority, so neither may log that it lacks one.
pub(super) fn one_of_three_is_killed(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    sleep(10 * SECOND);
    crate::warnings::take();
    cluster.end(&[cluster.any_running()], End::Sigkill)?;
    sleep(30 * SECOND);
    let warnings = crate::warnings::take();
    ensure!(!warnings.contains("majority"), "the nodes have warned: {warnings}");
    cluster.await_health(HEALS_WITHIN)
}
