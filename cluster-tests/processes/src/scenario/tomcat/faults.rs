//! Nodes and Tomcats that hang, crash and restart.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::RwLock;

use super::logins::log_in_by_form;
use super::sessions::wait_for_the_end_of;
use super::site::{Browser, GUARDED, NODES, Site};
use crate::client::Response;
use crate::cluster::Nodes as _;
use crate::process::Signal;
use crate::scenario::ScenarioReport;
use crate::scenario::load_test::start_founders;
use crate::tomcat::START_TIMEOUT;
use crate::wait::{IsOver, in_background, run_for, wait_until};

const USERS: usize = 6;

/// Pause between two requests of a user.
const THINK_TIME: Duration = Duration::from_millis(250);

/// Stands for no Tomcat.
const NONE: usize = NODES;

pub(super) fn a_missing_password_gets_503_and_a_remedy(site: &mut Site) -> Result<()> {
    expect_unavailable(&site.browser("no-password").get(GUARDED, "login?user=jo")?)?;
    wait_until("Tomcat logs the remedy", || site.tomcats[GUARDED].has_logged("passwordFile must"))
}

pub(super) fn a_node_that_cannot_answer_gives_503(site: &mut Site) -> Result<()> {
    const VICTIM: usize = 2;
    let mut browser = site.log_in(VICTIM, "kim")?;
    let mut pooled = site.browser("other");
    pooled.text(VICTIM, "login?user=kim")?;

    // The node hangs after the request has read its session.
    let write = browser.hold(VICTIM, "set?k=user&v=lost&before", || site.cluster.pause(VICTIM));
    site.cluster.kill(VICTIM)?;
    expect_unavailable(&write?)?;
    for path in ["get?k=user", "login?user=new", "logout"] {
        expect_unavailable(&browser.get(VICTIM, path)?)?;
    }
    for path in ["login?user=new", "account"] {
        expect_unavailable(&site.browser("shop").get(VICTIM, path)?)?;
    }
    expect_unavailable(&site.browser("examples").get(VICTIM, "jsp/sessions/carts.jsp")?)?;
    site.browser("shop").expect(VICTIM, "plain", "/plain")?;

    site.cluster.start_node(VICTIM)?;
    site.cluster.wait_for_full_copies()?;
    browser.expect_everywhere("get?k=user", "kim")?;
    // Its connections still lead to the process before.
    pooled.expect(VICTIM, "set?k=user&v=kit", "kim")
}

/// It leaves only one node running.
pub(super) fn a_node_without_a_majority_signs_nobody_out(site: &mut Site) -> Result<()> {
    // No node has this session after the restart, so it looks like one from beyond a cut.
    let mut unknown = site.log_in(0, "lee")?;
    site.cluster.kill_together(&Vec::from_iter(0..NODES))?;
    for node in 0..NODES {
        site.cluster.set_variables(node, [("REPLICA__CLUSTER__EXPECT", NODES.to_string())]);
        site.cluster.set_variables(node, [("REPLICA__CLUSTER__WITHOUT_MAJORITY", "refuse".into())]);
    }
    start_founders(&mut site.cluster, NODES)?;
    let mut held = site.log_in(1, "max")?;
    unknown.clone().expect(0, "get?k=user", "nobody")?;
    site.cluster.kill_together(&[1, 2])?;
    let refuses =
        || site.cluster.status(0).is_ok_and(|it| it.to_string().contains("1 of 3 members"));
    wait_until("the last node refuses writes", refuses)?;
    for path in ["get?k=user", "logout"] {
        expect_unavailable(&unknown.get(0, path)?)?;
        expect_unavailable(&held.get(0, path)?)?;
    }
    Ok(())
}

pub(super) fn expect_unavailable(response: &Response) -> Result<()> {
    let keeps_cookie = response.set_cookies().next().is_none();
    ensure!(response.status == 503 && keeps_cookie, "this is not a plain 503: {response:?}");
    Ok(())
}

/// Stands for a balancer with health checks.
struct Balancer {
    /// The Tomcat that gets no requests. Each request holds a read lock.
    drained: RwLock<usize>,
    /// The Tomcat whose requests may fail.
    crashed: AtomicUsize,
    answered: AtomicU64,
}

impl Balancer {
    /// Waits until the users have sent some requests to each Tomcat that is not drained.
    fn wait_for_requests(&self) -> Result<()> {
        let goal = self.answered.load(Ordering::Relaxed) + (2 * USERS * NODES) as u64;
        wait_until("requests are answered", || self.answered.load(Ordering::Relaxed) >= goal)
    }
}

/// Users who have signed in by a form write to one Tomcat after another.
pub(super) fn crash_and_rolling_restart(
    site: &mut Site,
    restarts: usize,
    report: &mut ScenarioReport,
) -> Result<()> {
    let mut users = Vec::new();
    for user in 0..USERS {
        let mut browser = site.browser("shop");
        log_in_by_form(&mut browser, user % NODES)?;
        browser.text(0, "set?k=visits&v=0")?;
        users.push(browser);
    }
    let balancer = &Balancer {
        drained: RwLock::new(NONE),
        crashed: AtomicUsize::new(NONE),
        answered: AtomicU64::new(0),
    };
    let browse =
        |user: usize, is_over: IsOver<'_>| visit(users[user].clone(), user, balancer, is_over);
    let (visits, result) = in_background(USERS, browse, || {
        crash(site, balancer)?;
        (0..NODES).rev().take(restarts).try_for_each(|node| restart(site, balancer, node))
    });
    for visits in visits {
        let visits = visits?;
        report.sessions += 1;
        report.writes += visits.written;
        report.in_flight += visits.broken;
    }
    result
}

/// What a user has counted.
#[derive(Default)]
struct Visits {
    written: u64,
    /// Requests that the crash has broken.
    broken: u64,
    /// The value of the last write that was answered.
    last: usize,
}

impl Visits {
    /// Finds the last write on a Tomcat, and makes the next one there. The inner error is that of
    /// a request; the outer one means a wrong answer.
    fn write(&mut self, browser: &mut Browser, node: usize, value: usize) -> Result<Result<()>> {
        let last = self.last;
        let found = match browser.text(node, "get?k=visits") {
            Ok(found) => found,
            Err(error) => return Ok(Err(error)),
        };
        let is_current = found.parse().is_ok_and(|found: usize| found >= last);
        ensure!(is_current, "Tomcat {node} has {found:?} after the write of {last}");
        if let Err(error) = browser.text(node, &format!("set?k=visits&v={value}")) {
            return Ok(Err(error));
        }
        self.written += 1;
        self.last = value;
        Ok(Ok(()))
    }
}

fn visit(
    mut browser: Browser,
    user: usize,
    balancer: &Balancer,
    is_over: IsOver<'_>,
) -> Result<Visits> {
    let mut visits = Visits::default();
    let mut number = 0;
    while !is_over() {
        run_for(THINK_TIME);
        number += 1;
        let node = (user + number) % NODES;
        let drained = balancer.drained.read();
        if node == *drained {
            continue;
        }
        match visits.write(&mut browser, node, number)? {
            Ok(()) => _ = balancer.answered.fetch_add(1, Ordering::Relaxed),
            Err(_) if node == balancer.crashed.load(Ordering::Relaxed) => visits.broken += 1,
            Err(error) => return Err(error),
        }
    }
    for node in 0..NODES {
        visits.write(&mut browser, node, number + 1 + node)??;
    }
    browser.expect_everywhere("account", "ada FORM null")?;
    Ok(visits)
}

/// Kills a Tomcat and its node while they serve.
fn crash(site: &mut Site, balancer: &Balancer) -> Result<()> {
    const VICTIM: usize = 0;
    balancer.wait_for_requests()?;
    // No other Tomcat has seen this session, yet one must tell the listeners of its end.
    site.log_in(VICTIM, "orphan")?.text(VICTIM, "timeout?v=5")?;
    balancer.crashed.store(VICTIM, Ordering::Relaxed);
    site.tomcats[VICTIM].process()?.kill()?;
    site.cluster.kill(VICTIM)?;
    balancer.wait_for_requests()?;
    *balancer.drained.write() = VICTIM;
    balancer.crashed.store(NONE, Ordering::Relaxed);
    site.cluster.wait_for_full_copies()?;
    start(site, balancer, VICTIM)?;
    wait_for_the_end_of(site, "orphan")
}

fn restart(site: &mut Site, balancer: &Balancer, node: usize) -> Result<()> {
    *balancer.drained.write() = node;
    let tomcat = site.tomcats[node].process()?;
    tomcat.signal(Signal::TERM)?;
    tomcat.wait_for_exit(START_TIMEOUT)?;
    site.cluster.stop(node)?;
    start(site, balancer, node)
}

fn start(site: &mut Site, balancer: &Balancer, node: usize) -> Result<()> {
    site.tomcats[node].spawn()?;
    site.cluster.start_node(node)?;
    site.tomcats[node].wait_until_serving()?;
    site.cluster.wait_for_full_copies()?;
    *balancer.drained.write() = NONE;
    balancer.wait_for_requests()
}
