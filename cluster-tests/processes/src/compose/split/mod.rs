//! One of three nodes is cut off from its peers, while HAProxy still sends it visitors.

mod user;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::{Containers, FOUNDERS};
use crate::client::Client;
use crate::cluster::{Nodes as _, node_name};
use crate::scenario::{Balancing, ScenarioReport, ScenarioRun, start_haproxy};
use crate::wait::{IsOver, in_background, run_for, wait_for_within, wait_until};
use user::User;

/// The node that is cut off.
const VICTIM: usize = FOUNDERS - 1;

const TIME_BEFORE: Duration = Duration::from_secs(15);

/// Longer than `cluster.return_within`, after which each side gives up on the other's sessions.
const CUT_TIME: Duration = Duration::from_secs(180);

/// The shortest time for which users go on after the repair.
const TIME_AFTER: Duration = Duration::from_secs(60);

/// Users who sign in at the start.
const FIRST_USERS: usize = 150;

/// One more user signs in each second.
const LATER_USERS: usize =
    (TIME_BEFORE.as_secs() + CUT_TIME.as_secs() + TIME_AFTER.as_secs()) as usize;

const CLICK_INTERVAL: Duration = Duration::from_secs(2);

const SIGNED_OUT_PERCENT_MAX: u64 = 5;

const FAILED_PERCENT_MAX: u64 = 4;

/// For the nodes to become one cluster again, and then for all users to get a page. It covers
/// `cluster.return_within`.
const RETURN_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The requests of all users.
struct Traffic {
    balancer: SocketAddr,
    seed: u64,
    started: Instant,
    /// Responses of the victim that have come through the balancer.
    victim_responses: AtomicU64,
}

pub(super) fn split(
    run: &ScenarioRun<'_>,
    containers: &mut Containers<'_>,
) -> Result<ScenarioReport> {
    let nodes: Vec<SocketAddr> = (0..FOUNDERS).map(|node| containers.http(node)).collect();
    // The recipe as it is. The nodes set no route cookie, so they take turns.
    let (_haproxy, balancer) = start_haproxy(Balancing::Routed, &nodes)?;
    let traffic = Traffic {
        balancer,
        seed: fastrand::u64(..1 << 32),
        started: Instant::now(),
        victim_responses: AtomicU64::new(0),
    };
    run.status.step(&format!("the users have the seed {}", traffic.seed));
    let mut report = run.new_report();
    let (mut users, repaired) = in_background(
        FIRST_USERS + LATER_USERS,
        |number, is_over| traffic.browse(number, is_over),
        || cut_and_repair(run, containers, &traffic, &mut report),
    );
    if let Err(error) = repaired {
        report.fail(format!("{error:#}"));
    }
    run.status.step("asking for the session of each user");
    let guests = count_guests(&mut users, balancer);
    judge(run, &users, &mut report);
    let mode = run.settings.mode.name();
    match guests {
        Ok(guests) => report.note(format!("{mode}: {guests} users are signed out for good")),
        Err(error) => report.fail(format!("{error:#}")),
    }
    if !report.has_passed() {
        report.fail(format!("the users had the seed {}\n{}", traffic.seed, containers.logs()));
    }
    Ok(report)
}

impl Traffic {
    fn browse(&self, number: usize, is_over: IsOver<'_>) -> User {
        let mut user = User::new(number, self.seed);
        let arrival = match number.checked_sub(FIRST_USERS) {
            None => CLICK_INTERVAL * number as u32 / FIRST_USERS as u32,
            // The fraction keeps the clicks of these users apart.
            Some(later) => Duration::from_secs_f64(later as f64 + user.random.f64()),
        };
        let mut next_click = self.started + arrival;
        while !is_over() {
            let wait = next_click.saturating_duration_since(Instant::now());
            if !wait.is_zero() {
                run_for(wait.min(CLICK_INTERVAL));
                continue;
            }
            next_click = Instant::now() + CLICK_INTERVAL;
            user.click(self.balancer);
            if user.node() == Some(&node_name(VICTIM)) {
                self.victim_responses.fetch_add(1, Ordering::Relaxed);
            }
        }
        user
    }

    fn victim_responses(&self) -> u64 {
        self.victim_responses.load(Ordering::Relaxed)
    }
}

fn cut_and_repair(
    run: &ScenarioRun<'_>,
    containers: &mut Containers<'_>,
    traffic: &Traffic,
    report: &mut ScenarioReport,
) -> Result<()> {
    let victim = node_name(VICTIM);
    run_for(TIME_BEFORE);
    run.status.step(&format!("cutting {victim} off"));
    containers.disconnect(VICTIM)?;
    let responses = traffic.victim_responses();
    let unready_percent = watch_cut(containers)?;
    let responses = traffic.victim_responses() - responses;
    ensure!(responses > 0, "the balancer has not reached {victim} during the cut");
    report.note(format!(
        "{}: during the cut, {victim} answered {responses} requests, and failed {unready_percent} % \
         of its health checks",
        run.settings.mode.name()
    ));

    run.status.step("repairing the network");
    containers.connect(VICTIM)?;
    let repaired = Instant::now();
    let poll = || containers.is_one_cluster().then_some(());
    wait_for_within("the nodes are one cluster", RETURN_TIMEOUT, POLL_INTERVAL, poll)
        .with_context(|| containers.describe())?;
    report.recovery = repaired.elapsed();
    let responses = traffic.victim_responses();
    wait_until("the balancer uses the node again", || traffic.victim_responses() > responses)?;
    run_for(TIME_AFTER.saturating_sub(repaired.elapsed()));
    Ok(())
}

/// Lets the cut last, and checks that it has separated the nodes. Returns how many of the victim's
/// health checks have failed, in percent.
fn watch_cut(containers: &Containers<'_>) -> Result<u64> {
    let since = Instant::now();
    let mut checks = 0;
    let mut failed_checks = 0;
    while since.elapsed() < CUT_TIME {
        let health = Client::new().get(containers.http(VICTIM), "/health");
        let health = health.context("the node that is cut off must still answer over HTTP")?;
        checks += 1;
        failed_checks += u64::from(health.status != 200);
        run_for(POLL_INTERVAL);
    }
    ensure!(containers.members_are_running(), "the others still count the node that is cut off");
    let status = containers.status(VICTIM)?;
    let peers = status["peers"].as_array().context("the status lists no peers")?;
    ensure!(peers.iter().all(|peer| peer["reachable"] == false), "the cut leaks: {status}");
    Ok(100 * failed_checks / checks)
}

/// The users whom the repaired cluster takes for guests.
fn count_guests(users: &mut [User], balancer: SocketAddr) -> Result<u64> {
    let since = Instant::now();
    let mut guests = 0;
    for user in users.iter_mut().filter(|user| user.has_signed_in) {
        let time_left = RETURN_TIMEOUT.saturating_sub(since.elapsed());
        let poll = || user.open_form(balancer).ok();
        let is_signed_in =
            wait_for_within("each user gets a page again", time_left, POLL_INTERVAL, poll)?;
        guests += u64::from(!is_signed_in);
    }
    Ok(guests)
}

fn judge(run: &ScenarioRun<'_>, users: &[User], report: &mut ScenarioReport) {
    let signed_in = users.iter().filter(|user| user.has_signed_in).count() as u64;
    let signed_out = users.iter().filter(|user| user.was_signed_out).count() as u64;
    let requests: u64 = users.iter().map(|user| user.requests).sum();
    let failed: u64 = users.iter().map(|user| user.failed_requests).sum();
    report.sessions = signed_in;
    report.writes = users.iter().map(|user| user.writes).sum();
    report.refused = failed;
    report.note(format!(
        "{}: {signed_out} of {signed_in} users were signed out ({:.1} %), and {failed} of \
         {requests} requests failed ({:.1} %)",
        run.settings.mode.name(),
        100.0 * signed_out as f64 / signed_in as f64,
        100.0 * failed as f64 / requests as f64,
    ));
    if 100 * signed_out > SIGNED_OUT_PERCENT_MAX * signed_in {
        report.fail(format!("over {SIGNED_OUT_PERCENT_MAX} % of the users were signed out"));
    }
    if 100 * failed > FAILED_PERCENT_MAX * requests {
        report.fail(format!("over {FAILED_PERCENT_MAX} % of the requests failed"));
    }
}
