//! Two releases in one cluster: the previous one, from git history, and the current source.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use protocol::wire::WIRE_VERSION_MIN;
use test_support::resp::{Reply, RespClient};

use super::load_test::{start_founders, wait_for_voters};
use super::untouched_sessions::UntouchedSessions;
use super::{LoadTest, Mode, Role, Scenario, ScenarioReport, ScenarioRun};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _, Setup, node_name};
use crate::compat::Release;
use crate::node_program::NodeProgram;
use crate::wait::{IsOver, TIMEOUT, in_background};

const NODES: usize = 3;

/// Users who stay signed in with a refresh token. Every second one signs out before the upgrade.
const REMEMBERED_USERS: usize = 30;

/// The keys for which the ports of both releases race. Each release decides some of them.
const RACED_KEYS: usize = 30;

/// When the leader is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leader {
    First,
    Last,
}

/// Runs [`Scenario::Upgrade`] or [`Scenario::UpgradeFixed`] with this release as the previous one.
pub fn upgrade_from(
    release: &Release,
    scenario: Scenario,
    run: &ScenarioRun<'_>,
) -> Result<ScenarioReport> {
    if scenario == Scenario::UpgradeFixed {
        upgrade_fixed(release, run)
    } else {
        upgrade(release, run)
    }
}

/// Upgrades all nodes, downgrades them, changes the members of a mixed cluster, and upgrades again.
fn upgrade(release: &Release, run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let current = run.program;
    let setup = Setup { joining_later: 1, ..Setup::default() };
    on_released_cluster(release, run, setup, |test, released| {
        replace_all(test, current, Leader::First)?;
        replace_all(test, released, Leader::Last)?;
        replace(test, 0, current)?;
        if run.settings.mode == Mode::AllToAll {
            use_mixed_ports(test.cluster)?;
        }
        change_mixed_members(test, [released, current])?;
        replace_all(test, current, Leader::Last)
    })
}

/// Upgrades all fixed members, downgrades them, and upgrades them again.
fn upgrade_fixed(release: &Release, run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let setup = Setup { has_fixed_members: true, ..Setup::default() };
    on_released_cluster(release, run, setup, |test, released| {
        for program in [run.program, released, run.program] {
            for node in 0..NODES {
                replace(test, node, program)?;
            }
        }
        Ok(())
    })
}

/// Runs `act` under load on a cluster of the previous release. Afterwards, the cookies and refresh
/// tokens of that release must work. Operators keep using its program.
fn on_released_cluster(
    release: &Release,
    run: &ScenarioRun<'_>,
    setup: Setup<'_>,
    act: impl FnOnce(&mut LoadTest<'_>, &NodeProgram) -> Result<()>,
) -> Result<ScenarioReport> {
    run.status.step("building the previous release");
    let released = release.program()?;
    let run = ScenarioRun { name: run.name.clone(), program: &released, ..*run };
    let mut cluster = run.prepare(NODES, setup)?;
    // With a Redis port, the nodes serve only with a quorum. The other mode has the library alone.
    if run.settings.mode == Mode::AllToAll {
        for node in 0..NODES + setup.joining_later {
            let socket = redis_socket(&cluster, node);
            let port = ("REPLICA__RESP__LISTEN", format!("unix:{}", socket.display()));
            cluster.set_variables(node, [port, ("REPLICA__APP__CONTRACT", "true".to_owned())]);
        }
    }
    if setup.has_fixed_members {
        cluster.start_nodes(0..NODES)?;
        cluster.wait_until_connected()?;
    } else {
        start_founders(&mut cluster, NODES)?;
    }
    let untouched = UntouchedSessions::create(&cluster, run.settings.sessions, run.status)?;
    let browsers = remember_users(&cluster)?;
    run.under_load(&mut cluster, Some(&untouched), |test| {
        act(test, &released)?;
        check_remembered(test.cluster, browsers)
    })
}

/// Returns closed browsers, which have only their refresh tokens.
fn remember_users(cluster: &Cluster) -> Result<Vec<Client>> {
    let remember = |user: usize| {
        let http = cluster.http(user % NODES);
        let mut browser = Client::new();
        browser.get_ok(http, &format!("/remember?user=remembered{user}"))?;
        if !user.is_multiple_of(2) {
            Client::with_jar(browser.jar.clone()).get_ok(http, "/logout")?;
        }
        browser.jar.close_browser();
        Ok(Client::with_jar(browser.jar))
    };
    (0..REMEMBERED_USERS).map(remember).collect()
}

fn check_remembered(cluster: &Cluster, browsers: Vec<Client>) -> Result<()> {
    for (user, mut browser) in browsers.into_iter().enumerate() {
        let status = browser.get(cluster.http(user % NODES), "/count")?.status;
        let expected = if user.is_multiple_of(2) { 200 } else { 401 };
        ensure!(status == expected, "refresh token {user} gets {status} instead of {expected}");
    }
    Ok(())
}

/// Replaces the program of one node after another.
fn replace_all(test: &mut LoadTest<'_>, program: &NodeProgram, leader: Leader) -> Result<()> {
    let first = test.node_with(Role::Leader)?;
    let mut nodes: Vec<usize> = (0..NODES).filter(|node| *node != first).collect();
    nodes.insert(if leader == Leader::First { 0 } else { NODES - 1 }, first);
    for node in nodes {
        replace(test, node, program)?;
    }
    Ok(())
}

fn replace(test: &mut LoadTest<'_>, node: usize, program: &NodeProgram) -> Result<()> {
    test.stop(node)?;
    start_as(test, node, program)
}

fn start_as(test: &mut LoadTest<'_>, node: usize, program: &NodeProgram) -> Result<()> {
    let since = Instant::now();
    test.cluster.set_program(node, program);
    test.start(node)?;
    test.wait_for_full_copies(since)?;
    test.wait_for_requests()?;
    for node in test.cluster.running() {
        let count = test.cluster.counter(node, "meters.frames_undecodable")?;
        ensure!(count == 0, "{} could not decode {count} frames", node_name(node));
    }
    test.wait_until(&format!("all nodes use wire version {WIRE_VERSION_MIN}"), |cluster| {
        cluster.all(|status| status["protocol"] == WIRE_VERSION_MIN)
    })
}

fn redis_socket(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.path(&format!("redis{node}"))
}

/// A client on each node sends the same commands at once. Every increment must count, and `SET NX`
/// must have one winner.
fn use_mixed_ports(cluster: &Cluster) -> Result<()> {
    const ADD: &str = "redis.call('INCR', KEYS[1]) return redis.call('EXPIRE', KEYS[1], 1800)";
    let sockets = Vec::from_iter((0..NODES).map(|node| redis_socket(cluster, node)));
    let connect = |node: usize| {
        let stream = UnixStream::connect(&sockets[node])?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        anyhow::Ok(RespClient::new(stream))
    };
    let race = |node: usize, _: IsOver<'_>| {
        let (mut client, mut locks) = (connect(node)?, 0);
        for key in 0..RACED_KEYS {
            locks += usize::from(client.run(&format!("SET lock{key} 1 NX"))? == Reply::ok());
            let counter = format!("count{key}");
            let add = format!("INCR {counter}");
            let mut replies = vec![client.call(["EVAL", ADD, "1", &counter])?];
            for line in [&add, "MULTI", &add, &format!("HSET hash{key} {node} 1"), "EXEC"] {
                replies.push(client.run(line)?);
            }
            ensure!(!replies.iter().any(|reply| reply.is_error("")), "{counter}: {replies:?}");
        }
        Ok(locks)
    };
    let locks = in_background(NODES, race, || ()).0.into_iter().sum::<Result<usize>>()?;
    ensure!(locks == RACED_KEYS, "{RACED_KEYS} locks have had {locks} holders");
    for node in 0..NODES {
        let mut client = connect(node)?;
        for key in 0..RACED_KEYS {
            for (line, expected) in [("GET count", 3 * NODES), ("HLEN hash", NODES)] {
                let reply = client.run(&format!("{line}{key}"))?.to_string();
                ensure!(reply == expected.to_string(), "{line}{key} is {reply}, not {expected}");
            }
        }
    }
    Ok(())
}

/// In a cluster of both releases, a node of each joins, is drained, and is removed after a crash.
fn change_mixed_members(test: &mut LoadTest<'_>, programs: [&NodeProgram; 2]) -> Result<()> {
    let [released, current] = programs;
    let extra = NODES;
    for program in programs {
        start_as(test, extra, program)?;
        test.step(&format!("draining {}", node_name(extra)));
        let since = Instant::now();
        test.cluster.operate(extra, &["drain"])?;
        let status = test.cluster.wait_for_exit(extra, TIMEOUT)?;
        ensure!(status.success(), "{} ended with {status}", node_name(extra));
        test.wait_for_full_copies(since)?;
    }
    // Each crash leaves one node of each release, and both must agree on the removal.
    for (node, program) in [(1, current), (0, released)] {
        wait_for_voters(test.cluster, NODES)?;
        test.kill_and_recover(node)?;
        start_as(test, node, program)?;
    }
    Ok(())
}
