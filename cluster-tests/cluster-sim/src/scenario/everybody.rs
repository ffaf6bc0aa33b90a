//! An operator signs everybody out. No cookie, refresh token or key from before may work again, and
//! the command reports no problem only if that is so at once.

use std::thread::sleep;

use anyhow::{Context as _, Result, anyhow, ensure};
use replica::SessionId;
use replica::keyspace::{Condition, Expiry, Key};
use replica::operate::{EndedEverybody, PortKeys};
use test_support::addresses::Nodes as _;
use test_support::client::{Client, CookieJar};
use test_support::program::node_name;
use test_support::wait::{IsOver, in_background};

use crate::choices::{SECOND, in_turn, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, RETURN_WITHIN};
use crate::network::Link;
use crate::users::{Users, visit};

/// Of each kind in [`Crowd`].
const EACH: u8 = 6;

/// The sessions and refresh tokens of a [`Crowd`]: a device has both.
const CROWD_SESSIONS: u64 = 4 * EACH as u64;

/// All kinds of sessions.
struct Crowd {
    users: Users,
    /// Browsers that stay signed in.
    devices: Vec<CookieJar>,
    /// Sessions of another namespace, without a user.
    visitors: Vec<SessionId>,
    keys: Vec<Vec<u8>>,
}

impl Crowd {
    /// Signs in on one node.
    fn arrive(cluster: &Cluster, node: usize) -> Result<Self> {
        let mut users = Users::default();
        users.sign_in(cluster, &[node], EACH.into())?;
        let mut crowd = Self { users, devices: Vec::new(), visitors: Vec::new(), keys: Vec::new() };
        for _ in 0..EACH {
            let name = format!("device{}", fastrand::u32(..));
            let mut client = Client::new();
            let response = cluster.get(&mut client, node, &format!("/remember?user={name}"))?;
            ensure!(response.status == 200, "{response:?}");
            crowd.devices.push(client.jar);
            crowd.keys.push(name.clone().into_bytes());
            crowd.visitors.push(cluster.call(node, async move |app| {
                let key = Key { database: 3, name: name.as_bytes() };
                app.keyspace().set(key, b"1", Expiry::Never, Condition::Always).await?;
                let session = app.replica.namespace("admin").new_session();
                session.set_label("a visitor")?;
                session.save().await?;
                session.id().context("it has no id")
            })??);
        }
        Ok(crowd)
    }

    /// Asks every running node for everything.
    fn check_ended(&mut self, cluster: &Cluster) -> Result<()> {
        self.users.expect_expiry();
        self.users.check(cluster)?;
        for node in cluster.running() {
            for jar in &self.devices {
                let mut client = Client::with_jar(jar.clone());
                client.jar.close_browser();
                let response = cluster.get(&mut client, node, "/count")?;
                ensure!(response.status == 401, "a refresh token gets {response:?}");
            }
            let (visitors, keys) = (self.visitors.clone(), self.keys.clone());
            cluster.call(node, async move |app| {
                for id in visitors {
                    let session = app.replica.namespace("admin").open(id, None).await?;
                    ensure!(!session.exists(), "a session of a namespace is alive");
                }
                for name in &keys {
                    let value = app.keyspace().get(Key { database: 3, name }).await?;
                    ensure!(value.is_none(), "a key is alive");
                }
                Ok(())
            })??;
        }
        Ok(())
    }
}

fn end_everybody(cluster: &Cluster, node: usize) -> Result<EndedEverybody> {
    let done = cluster.call(node, async |app| {
        app.keyspace();
        app.replica.end_everybody(PortKeys::Delete).await
    })?;
    tracing::info!("{} signs everybody out: {done:?}", node_name(node));
    done.map_err(|refusal| anyhow!(refusal))
}

fn end_confirmed(cluster: &Cluster, node: usize) -> Result<EndedEverybody> {
    let done = end_everybody(cluster, node)?;
    ensure!(done.problems.is_empty(), "{done:?}");
    Ok(done)
}

fn end_without(cluster: &Cluster, node: usize, away: usize) -> Result<()> {
    let done = end_everybody(cluster, node)?;
    let is_named = |problem: &String| problem.contains(&format!("from {}", node_name(away)));
    ensure!(done.problems.iter().any(is_named), "{} is not named: {done:?}", node_name(away));
    Ok(())
}

/// Every node answers at once, and so do all after a loss of power right behind the command.
// Tests rule sign-out-everybody (D16).
pub(super) fn then_power_loss(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.form(3)?;
    let mut crowd = Crowd::arrive(cluster, 0)?;
    sleep(SECOND);
    (0..3).for_each(|node| cluster.host(node, |host| host.sync_time = up_to(SECOND / 10)));
    let done = end_confirmed(cluster, cluster.any_running())?;
    ensure!((done.ended, done.deleted_keys) == (CROWD_SESSIONS, EACH.into()), "{done:?}");
    if in_turn(cluster, &[true, false]) {
        crowd.check_ended(cluster)?;
    }
    cluster.end(&[0, 1, 2], End::PowerLoss)?;
    cluster.form(3)?;
    crowd.check_ended(cluster)?;
    Users::signed_in(cluster, 10)?.check(cluster)
}

/// Thieves write to their sessions, and give them new ids as fast as they can.
pub(super) fn in_flight(cluster: &Cluster) -> Result<()> {
    const THIEVES: usize = 6;
    cluster.form(3)?;
    cluster.network.set_link(Link { delay: up_to(SECOND / 20), ..Link::LAN });
    let steal = |thief: usize, is_over: IsOver<'_>| -> Result<usize> {
        let mut id = cluster.call(thief % 3, async move |app| {
            let session = app.replica.new_session();
            session.sign_in(&format!("victim{thief}"))?;
            session.save().await?;
            session.id().context("it has no id")
        })??;
        let mut renewals = 0;
        while !is_over() {
            if let Some(next) = renew(cluster, id.clone())? {
                id = next;
                renewals += 1;
            }
            sleep(up_to(SECOND / 20));
        }
        ensure!(renew(cluster, id)?.is_none(), "a thief has outrun the command");
        Ok(renewals)
    };
    let (renewals, done) = in_background(THIEVES, steal, || {
        sleep(2 * SECOND);
        end_confirmed(cluster, cluster.any_running())
    });
    done?;
    for renewals in renewals {
        ensure!(renewals? > 0, "a thief has never got a new id");
    }
    Ok(())
}

/// The next id of a session; `None` if it has ended.
fn renew(cluster: &Cluster, id: SessionId) -> Result<Option<SessionId>> {
    cluster.call(cluster.any_running(), async move |app| {
        let session = app.replica.open(id, None).await.ok()?;
        if !session.is_signed_in() {
            return None;
        }
        session.set_label("a thief").ok()?;
        session.renew();
        session.save().await.ok()?;
        session.id()
    })
}

/// The node beyond the cut has sessions that no other node knows. The command comes before its
/// removal, after it, or when the others have stopped waiting for it.
pub(super) fn during_a_cut(cluster: &Cluster) -> Result<()> {
    let wait = in_turn(cluster, &[SECOND / 10, 2 * RETURN_WITHIN, 20 * SECOND]);
    // By default, the port of the node beyond the cut takes no keys.
    cluster.set("cluster.withdraw_when_split", wait <= RETURN_WITHIN);
    cluster.form(3)?;
    let mut crowd = Crowd::arrive(cluster, 0)?;
    cluster.partition(&[2]);
    sleep(wait);
    let mut beyond = if wait > RETURN_WITHIN { Some(Crowd::arrive(cluster, 2)?) } else { None };
    sleep(SECOND);
    end_without(cluster, 0, 2)?;
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    crowd.check_ended(cluster)?;
    beyond.iter_mut().try_for_each(|beyond| beyond.check_ended(cluster))?;
    sleep(10 * SECOND);
    end_confirmed(cluster, 0).map(drop)
}

/// A node is down during the command, and its log has sessions that no other node knows. It returns
/// to the running nodes, or after they have stopped too.
pub(super) fn node_returns_with_its_log(cluster: &Cluster) -> Result<()> {
    cluster.set("cluster.withdraw_when_split", false);
    cluster.keep_logs();
    cluster.form(3)?;
    let mut crowd = Crowd::arrive(cluster, 0)?;
    cluster.partition(&[2]);
    sleep(2 * RETURN_WITHIN);
    let mut only_in_log = Crowd::arrive(cluster, 2)?;
    sleep(SECOND);
    cluster.end(&[2], End::PowerLoss)?;
    cluster.partition(&[]);
    end_everybody(cluster, 0)?;
    let mut since = Users::default();
    since.sign_in(cluster, &[0, 1], 6)?;
    sleep(SECOND);
    if in_turn(cluster, &[false, true]) {
        cluster.end(&[0, 1], End::PowerLoss)?;
        cluster.start(2)?;
        sleep(up_to(5 * SECOND));
        (0..2).try_for_each(|node| cluster.start(node))?;
    } else {
        cluster.start(2)?;
    }
    cluster.await_health(HEALS_WITHIN)?;
    crowd.check_ended(cluster)?;
    only_in_log.check_ended(cluster)?;
    since.check(cluster)
}

/// After a stop of all nodes, the sessions wait for a missing log. The command finds none of them,
/// and the restore must not bring them back.
pub(super) fn while_set_aside(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.form(3)?;
    let mut crowd = Crowd::arrive(cluster, 0)?;
    sleep(SECOND);
    cluster.end(&[0, 1, 2], End::PowerLoss)?;
    cluster.form(2)?;
    ensure!(cluster.status(0)?.restore.is_some_and(|it| it.sessions > 0), "nothing is set aside");
    let done = end_everybody(cluster, 0)?;
    ensure!(done.ended == 0 && !done.problems.is_empty(), "{done:?}");
    cluster.start(2)?;
    cluster.await_health(HEALS_WITHIN)?;
    for node in 0..3 {
        cluster.await_status(node, "the restore is over", |status| status.restore.is_none())?;
    }
    crowd.check_ended(cluster)
}

/// Far apart, on slow links. Every twentieth seed has a million sessions.
pub(super) fn many_sessions(cluster: &Cluster) -> Result<()> {
    const AT_ONCE: usize = 2_000;
    let sessions = if cluster.seed % 20 == 19 { 1_000_000 } else { AT_ONCE };
    cluster.set("session.anonymous_idle_timeout", "12h");
    cluster.keep_logs();
    cluster.form(3)?;
    for round in 0..sessions / AT_ONCE {
        ensure!(visit(cluster, round % 3, AT_ONCE, 1)? == AT_ONCE, "some visitors were refused");
    }
    cluster.await_health(HEALS_WITHIN)?;
    cluster.network.set_link(Link { delay: SECOND / 20, bits_per_second: 10_000_000, ..Link::LAN });
    let epoch = cluster.status(0)?.epoch;
    let done = end_confirmed(cluster, 0)?;
    ensure!(done.ended == sessions as u64, "{done:?}");
    for node in 0..3 {
        let status = cluster.status(node)?;
        ensure!(status.sessions == 0 && status.epoch == epoch, "{status:?}");
        ensure!(status.persistence.is_some_and(|log| log.failures == 0), "a log has failed");
    }
    Ok(())
}
