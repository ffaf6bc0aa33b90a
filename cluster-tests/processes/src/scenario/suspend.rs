//! Machines sleep: their processes and their monotonic clocks stop, while wall clocks continue.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::load_test::start_founders;
use super::{LoadTest, Role, ScenarioReport, ScenarioRun};
use crate::client::{Client, CookieJar, Response};
use crate::cluster::{Cluster, Nodes as _, Setup, node_name};
use crate::system_faults::SystemFaults;
use crate::wait::{run_for, wait_until};

const NODES: usize = 3;

/// Idle timeout of sessions. Clients of the load return earlier, even after a request that has
/// timed out after 20 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How late a session may expire (rule E1: a twentieth of the idle timeout, at least 5 s).
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// How long one machine sleeps: longer than sessions live.
const ONE_SLEEPS: Duration = Duration::from_secs(38);

/// How long all machines sleep, and how long old sessions were unused before that. Only both
/// together are longer than sessions live.
const ALL_SLEEP: Duration = Duration::from_secs(20);
const UNUSED_BEFORE: Duration = Duration::from_secs(18);

const _: () = {
    let lifetime_max = IDLE_TIMEOUT.as_secs() + EXPIRY_DELAY_MAX.as_secs();
    assert!(ONE_SLEEPS.as_secs() > lifetime_max);
    assert!(ALL_SLEEP.as_secs() < IDLE_TIMEOUT.as_secs());
    assert!(ALL_SLEEP.as_secs() + UNUSED_BEFORE.as_secs() > lifetime_max);
};

/// Sessions in each group.
const SESSIONS: usize = 20;

/// Pause between two uses of a session, much shorter than its idle timeout.
const USE_INTERVAL: Duration = Duration::from_secs(3);

pub(super) fn suspend(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let idle_timeout = format!("{}s", IDLE_TIMEOUT.as_secs());
    let variables = &[("REPLICA__SESSION__IDLE_TIMEOUT", idle_timeout.as_str())];
    let mut cluster = run.prepare(NODES, Setup { variables, ..Setup::default() })?;
    let faults = SystemFaults::prepare(&mut cluster)?;
    start_founders(&mut cluster, NODES)?;
    let report = run.under_load(&mut cluster, None, |test| {
        for role in [Role::Leader, Role::Follower] {
            let node = test.node_with(role)?;
            suspend_one(test, node, &faults[node])?;
        }
        Ok(())
    })?;
    if report.has_passed() {
        run.status.step("all machines sleep");
        suspend_all(&cluster, &faults)?;
    }
    Ok(report)
}

/// One machine sleeps. Meanwhile, some of its sessions are used on the other nodes, some are ended,
/// and some are not used.
fn suspend_one(test: &mut LoadTest<'_>, node: usize, faults: &SystemFaults) -> Result<()> {
    let create = || SessionGroup::create(test.cluster, node);
    let (unused, mut used, mut ended) = (create()?, create()?, create()?);
    let before_end = ended.clone();
    let others: Vec<usize> = (0..NODES).filter(|other| *other != node).collect();
    test.step(&format!("{} sleeps for {ONE_SLEEPS:?}", node_name(node)));
    test.begin_downtime(node);
    test.cluster.pause(node)?;
    let started = Instant::now();
    let mut use_sessions = || {
        ended.log_out(test.cluster, &others)?;
        while let Some(left) = ONE_SLEEPS.checked_sub(started.elapsed()) {
            used.increment(test.cluster, &others)?;
            run_for(USE_INTERVAL.min(left));
        }
        used.increment(test.cluster, &others)
    };
    let result = use_sessions();
    wake_up(test.cluster, node, faults, started)?;
    test.end_downtime(node);
    result?;
    // The first responses may be 503, but nothing wrong.
    let refused = used.wait_until_served(test.cluster, node)?;
    test.note(format!("{} answered 503 {refused} times after its sleep", node_name(node)));
    test.wait_for_full_copies(Instant::now())?;
    for node in 0..NODES {
        ensure!(used.is_served(test.cluster, node)?, "{} refuses a session", node_name(node));
        unused.check_ended(test.cluster, node)?;
        before_end.check_ended(test.cluster, node)?;
    }
    test.wait_for_requests()
}

/// All machines sleep at the same time, so no node can tell the others how much time has passed.
fn suspend_all(cluster: &Cluster, faults: &[SystemFaults]) -> Result<()> {
    let create =
        || (0..NODES).map(|node| SessionGroup::create(cluster, node)).collect::<Result<Vec<_>>>();
    let old = create()?;
    run_for(UNUSED_BEFORE);
    let mut young = create()?;
    let started = Instant::now();
    (0..NODES).try_for_each(|node| cluster.pause(node))?;
    run_for(ALL_SLEEP);
    for (node, faults) in faults.iter().enumerate() {
        wake_up(cluster, node, faults, started)?;
    }
    for (node, group) in young.iter_mut().enumerate() {
        group.wait_until_served(cluster, (node + 1) % NODES)?;
        group.increment(cluster, &[node])?;
    }
    cluster.wait_for_full_copies()?;
    for node in 0..NODES {
        old.iter().try_for_each(|group| group.check_ended(cluster, node))?;
        for group in &young {
            ensure!(group.is_served(cluster, node)?, "{} refuses a session", node_name(node));
        }
    }
    Ok(())
}

fn wake_up(cluster: &Cluster, node: usize, faults: &SystemFaults, since: Instant) -> Result<()> {
    faults.hide_from_monotonic_clock(since.elapsed())?;
    cluster.resume(node)
}

/// Sessions that are used in the same way, each with the last value of its counter.
#[derive(Clone)]
struct SessionGroup(Vec<(CookieJar, u64)>);

impl SessionGroup {
    fn create(cluster: &Cluster, node: usize) -> Result<Self> {
        let log_in = |number| {
            let client = Client::logged_in(cluster.http(node), &format!("s{number}"));
            Ok((client?.jar, 0))
        };
        Ok(Self((0..SESSIONS).map(log_in).collect::<Result<_>>()?))
    }

    fn increment(&mut self, cluster: &Cluster, nodes: &[usize]) -> Result<()> {
        self.send(cluster, nodes, "/incr", |response, count| {
            // A request that was answered with 503 may have taken effect too.
            let before = std::mem::replace(count, response.body.parse().unwrap_or(0));
            *count > before
        })
    }

    fn log_out(&mut self, cluster: &Cluster, nodes: &[usize]) -> Result<()> {
        self.send(cluster, nodes, "/logout", |_, _| true)
    }

    /// Sends a request for each session to one of the nodes. Repeats it while the node answers 503,
    /// because it may have lost another node for a moment.
    fn send(
        &mut self,
        cluster: &Cluster,
        nodes: &[usize],
        path: &str,
        is_correct: impl Fn(&Response, &mut u64) -> bool,
    ) -> Result<()> {
        for (number, (jar, count)) in self.0.iter_mut().enumerate() {
            let mut client = Client::with_jar(jar.clone());
            let node = nodes[number % nodes.len()];
            let mut response = client.get(cluster.http(node), path)?;
            wait_until("a request is served", || {
                if response.status == 503
                    && let Ok(next) = client.get(cluster.http(node), path)
                {
                    response = next;
                }
                response.status != 503
            })?;
            let is_correct = response.status == 200 && is_correct(&response, count);
            ensure!(is_correct, "{path} on {}: {response:?}", node_name(node));
            *jar = client.jar;
        }
        Ok(())
    }

    /// Whether a node serves all sessions with their last values. Returns false if it answers 503,
    /// and fails after any other response.
    fn is_served(&self, cluster: &Cluster, node: usize) -> Result<bool> {
        for (jar, count) in &self.0 {
            let response = Client::with_jar(jar.clone()).get(cluster.http(node), "/count")?;
            if response.status == 503 {
                return Ok(false);
            }
            let is_correct = response.status == 200 && response.body == count.to_string();
            ensure!(is_correct, "{} returns {response:?}, not {count}", node_name(node));
        }
        Ok(true)
    }

    /// Returns how often the node answered 503.
    fn wait_until_served(&self, cluster: &Cluster, node: usize) -> Result<u32> {
        let (mut polls, mut served) = (0, Ok(false));
        wait_until("the sessions are served", || {
            served = self.is_served(cluster, node);
            polls += 1;
            !matches!(served, Ok(false))
        })?;
        served.map(|_| polls - 1)
    }

    /// Checks that a node says that none of the sessions exists.
    fn check_ended(&self, cluster: &Cluster, node: usize) -> Result<()> {
        for (jar, _) in &self.0 {
            let response = Client::with_jar(jar.clone()).get(cluster.http(node), "/count")?;
            ensure!(
                response.status == 401,
                "{} has an ended session: {response:?}",
                node_name(node)
            );
        }
        Ok(())
    }
}
