//! All nodes stop at once, under load and with logouts in flight, and start again with their logs.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::load_test::start_founders;
use super::{ScenarioReport, ScenarioRun};
use crate::addresses::NodeAddresses;
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Credentials, Nodes as _, Setup};
use crate::system_faults::SystemFaults;
use crate::wait::{IsOver, TIMEOUT, in_background, run_for, wait_until};

const NODES: usize = 3;

/// A crash may lose the writes of this time.
const LOST_MAX: Duration = Duration::from_secs(1);

/// One in this many stops is a clean one.
const CLEAN_EVERY: usize = 6;

/// Each client continues with this many visitors after a stop, signed in or not.
const VISITORS_KEPT: usize = 30;

/// Longer than a logout waits for the disk.
const SYNC_DELAY: Duration = Duration::from_secs(4);

struct Visitor {
    jar: CookieJar,
    signed_in: Instant,
    /// When each addition to its counter was confirmed.
    confirmed: Vec<Instant>,
    /// Additions that may have taken effect.
    sent: usize,
    logout: Logout,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Logout {
    NotSent,
    Sent,
    Confirmed,
}

pub(super) fn full_stops(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let setup = Setup { credentials: Credentials::Secret, ..Setup::default() };
    let mut cluster = run.prepare(NODES, setup)?;
    // The nodes have no names, and share one folder.
    let dir = cluster.path("logs").display().to_string();
    for node in 0..NODES {
        cluster.set_variables(node, [("REPLICA__PERSISTENCE__DIR", dir.clone())]);
    }
    let faults = SystemFaults::prepare(&mut cluster)?;
    start_founders(&mut cluster, NODES)?;
    run.status.step("full and slow disks");
    check_full_disks(&cluster)?;
    check_slow_disks(&cluster, &faults)?;
    let mut report = run.new_report();
    let mut clients: Vec<Vec<Visitor>> = (0..run.settings.clients).map(|_| Vec::new()).collect();
    let (mut logouts, stops) = (0, run.settings.options.full_stops);
    for stop in 1..=stops {
        run.status.step(&format!("stop {stop} of {stops}"));
        let is_clean = stop.is_multiple_of(CLEAN_EVERY);
        let stopped = stop_under_load(run, &mut cluster, &mut clients, is_clean)?;
        let since = Instant::now();
        restart(&mut cluster)?;
        report.recovery = report.recovery.max(since.elapsed());
        let promised = if is_clean { since } else { stopped - LOST_MAX };
        for visitors in &mut clients {
            logouts += visitors.iter().filter(|it| it.logout == Logout::Confirmed).count();
            check(&cluster, visitors, promised, &mut report)?;
        }
        ensure!(report.has_passed(), "after stop {stop}: {report:?}\n{}", cluster.logs());
    }
    report.note(format!("{stops} stops; confirmed logouts were checked {logouts} times"));
    Ok(report)
}

/// Returns when the signal was sent.
fn stop_under_load(
    run: &ScenarioRun<'_>,
    cluster: &mut Cluster,
    clients: &mut Vec<Vec<Visitor>>,
    is_clean: bool,
) -> Result<Instant> {
    let (addresses, nodes) = (cluster.addresses(), cluster.running());
    let think_time = Duration::from_millis(run.settings.options.think_time);
    let waiting = parking_lot::Mutex::new(std::mem::take(clients));
    let work = |_, is_over: IsOver<'_>| {
        let mut visitors = waiting.lock().pop().unwrap_or_default();
        let mut client = Client::new();
        while !is_over() {
            visit(&mut client, &addresses, &mut visitors);
            run_for(think_time);
        }
        visitors
    };
    let (visitors, stopped) = in_background(run.settings.clients, work, || {
        run_for(LOST_MAX + Duration::from_millis(fastrand::u64(..1_500)));
        let stopped = Instant::now();
        if is_clean {
            let killed = cluster.terminate(&nodes, TIMEOUT)?;
            ensure!(killed.is_empty(), "nodes do not stop: {killed:?}");
        } else {
            cluster.kill_together(&nodes)?;
        }
        Ok(stopped)
    });
    *clients = visitors;
    stopped
}

/// One request to any node: a login, a logout or an addition.
fn visit(client: &mut Client, addresses: &NodeAddresses, visitors: &mut Vec<Visitor>) {
    let node = addresses.of(fastrand::usize(..NODES));
    let mut signed_in: Vec<&mut Visitor> =
        visitors.iter_mut().filter(|visitor| visitor.logout == Logout::NotSent).collect();
    let kind = fastrand::u8(..10);
    let Some(visitor) = fastrand::choice(&mut signed_in).filter(|_| kind >= 3) else {
        client.jar = CookieJar::default();
        if client.get_ok(node, &format!("/login?user=u{}", fastrand::u64(..))).is_ok() {
            visitors.push(Visitor {
                jar: client.jar.clone(),
                signed_in: Instant::now(),
                confirmed: Vec::new(),
                sent: 0,
                logout: Logout::NotSent,
            });
        }
        return;
    };
    client.jar = visitor.jar.clone();
    if kind < 5 {
        let is_confirmed = client.get_ok(node, "/logout").is_ok();
        visitor.logout = if is_confirmed { Logout::Confirmed } else { Logout::Sent };
        return;
    }
    visitor.sent += 1;
    if client.get_ok(node, "/incr").is_ok() {
        visitor.confirmed.push(Instant::now());
        visitor.jar = client.jar.clone();
    }
}

/// Starts the nodes in any order.
fn restart(cluster: &mut Cluster) -> Result<()> {
    let mut order: Vec<usize> = (0..NODES).collect();
    fastrand::shuffle(&mut order);
    for node in &order {
        cluster.spawn(*node)?;
        run_for(Duration::from_millis(fastrand::u64(..300)));
    }
    order.iter().try_for_each(|node| cluster.wait_until_serving(*node))?;
    cluster.wait_until_connected()
}

/// Everything that was confirmed before `promised` must be back, and no logout may be undone. Keeps
/// some of the visitors, with what they have found.
fn check(
    cluster: &Cluster,
    visitors: &mut Vec<Visitor>,
    promised: Instant,
    report: &mut ScenarioReport,
) -> Result<()> {
    let mut client = Client::new();
    for mut visitor in std::mem::take(visitors) {
        client.jar = visitor.jar.clone();
        let node = cluster.http(fastrand::usize(..NODES));
        let mut response = client.get(node, "/count")?;
        if response.status == 503 {
            // For a few seconds, nodes do not deny a session that none of them has (rule V16).
            wait_until("a lost session is denied", || {
                client.get(node, "/count").is_ok_and(|response| response.status == 401)
            })?;
            response.status = 401;
            report.refused += 1;
        }
        report.in_flight += u64::from(visitor.logout == Logout::Sent);
        match (response.status, visitor.logout) {
            (200, Logout::Confirmed) => report.stale += 1,
            (200, Logout::NotSent | Logout::Sent) => {
                let count: usize = response.body.parse()?;
                let least = visitor.confirmed.iter().filter(|at| **at < promised).count();
                report.sessions += 1;
                report.writes += least as u64;
                report.lost += least.saturating_sub(count) as u64;
                report.stale += u64::from(count > visitor.sent);
                // What was restored is on the disks.
                visitor.signed_in = visitor.signed_in.min(promised);
                visitor.confirmed = vec![visitor.signed_in; count];
                visitor.sent = count;
                visitor.logout = Logout::NotSent;
                visitor.jar = client.jar.clone();
                visitors.push(visitor);
            }
            (401, Logout::NotSent) => report.lost += u64::from(visitor.signed_in < promised),
            (401, Logout::Sent | Logout::Confirmed) => {
                visitors.push(Visitor { logout: Logout::Confirmed, ..visitor });
            }
            _ => bail!("{response:?}\n{}", cluster.logs()),
        }
    }
    fastrand::shuffle(visitors);
    visitors.truncate(VISITORS_KEPT);
    Ok(())
}

fn wait_until_all_say(cluster: &Cluster, text: &str) -> Result<()> {
    let says = |health: &str| health.starts_with("ok") && health.contains(text);
    cluster.wait_until(text, || cluster.all(|status| status["health"].as_str().is_some_and(says)))
}

/// Nodes that cannot write serve everything, say so, and write new logs once they can.
fn check_full_disks(cluster: &Cluster) -> Result<()> {
    let limit = |bytes| (0..NODES).try_for_each(|it| cluster.process(it)?.limit_file_size(bytes));
    limit(Some(0))?;
    for number in 0..20 {
        let node = cluster.http(number % NODES);
        Client::logged_in(node, &format!("full{number}"))?.get_ok(node, "/logout")?;
    }
    wait_until_all_say(cluster, "sessions do not survive a stop of all nodes")?;
    limit(None)?;
    cluster.wait_until("there are new logs", || cluster.all(|status| status["health"] == "ok"))
}

/// While the disks hang, a logout fails, and a write or a login does not.
fn check_slow_disks(cluster: &Cluster, faults: &[SystemFaults]) -> Result<()> {
    let node = cluster.http(0);
    let (mut ada, mut bob) = (Client::logged_in(node, "ada")?, Client::logged_in(node, "bob")?);
    faults.iter().try_for_each(|faults| faults.set_sync_delay(SYNC_DELAY))?;
    let logout = ada.get(node, "/logout")?;
    ensure!(logout.status == 503, "a logout that is on no disk: {logout:?}");
    bob.get_ok(node, "/incr")?;
    bob.get_ok(node, "/login?user=bob")?;
    faults.iter().try_for_each(|faults| faults.set_sync_delay(Duration::ZERO))?;
    run_for(SYNC_DELAY);
    bob.get_ok(node, "/logout").map(drop)
}
