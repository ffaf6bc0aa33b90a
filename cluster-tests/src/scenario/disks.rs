//! Voters whose disk is full or slow. The other nodes decide without them, and sessions still work.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::load_test::start_founders;
use super::{LoadTest, Role, ScenarioReport, ScenarioRun};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _, Setup, node_name, voters};
use crate::system_faults::SystemFaults;

/// With three voters, five nodes include each role.
const NODES: usize = 5;

/// Delay of each sync. A change of the log needs several.
const SYNC_DELAY: Duration = Duration::from_secs(2);

/// Leader changes while a disk is slow: one because of it, one because others are slow.
const LEADER_CHANGES_MAX: usize = 2;

fn start(run: &ScenarioRun<'_>) -> Result<(Cluster, Vec<SystemFaults>)> {
    let mut cluster = run.prepare(NODES, Setup::default())?;
    let faults = SystemFaults::prepare(&mut cluster)?;
    start_founders(&mut cluster, NODES)?;
    Ok((cluster, faults))
}

/// A voter cannot write to its disk. It must stop voting, report that, and serve sessions;
/// afterwards it must vote again. A real full disk would affect the whole machine, so a limit of
/// the file size makes all writes fail.
pub(super) fn full_disk(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let (mut cluster, _faults) = start(run)?;
    run.under_load(&mut cluster, None, |test| {
        let (node, other) = (test.node_with(Role::Follower)?, test.node_with(Role::NonVoter)?);
        let name = node_name(node);
        test.step(&format!("the disk of {name} is full"));
        test.cluster.process(node)?.limit_file_size(Some(0))?;
        // Each voter must store the decision to remove this node.
        let since = Instant::now();
        test.kill(other)?;
        test.wait_until("it reports that it does not vote", |cluster| {
            raft_problem(cluster, node).is_some()
        })?;
        test.wait_for_full_copies(since)?;
        use_session(test, node)?;
        test.start(other)?;
        test.wait_for_full_copies(Instant::now())?;
        test.wait_for_requests()?;
        ensure!(raft_problem(test.cluster, node).is_some(), "{name} votes without a disk");
        use_session(test, node)?;
        test.step(&format!("the disk of {name} has space again"));
        test.cluster.process(node)?.limit_file_size(None)?;
        wait_for_recovery(test, node)?;
        test.wait_for_full_copies(Instant::now())
    })
}

/// The problem that a voter reports; `None` also if it does not answer.
fn raft_problem(cluster: &Cluster, node: usize) -> Option<String> {
    let status = cluster.status(node).ok()?;
    (!status["raft_problem"].is_null()).then(|| status["raft_problem"].to_string())
}

fn wait_for_recovery(test: &LoadTest<'_>, node: usize) -> Result<()> {
    test.wait_until("it votes again", |cluster| {
        cluster.status(node).is_ok_and(|status| status["raft_problem"].is_null())
    })
}

/// Creates a session on this node and writes to it.
fn use_session(test: &LoadTest<'_>, node: usize) -> Result<()> {
    let node = test.cluster.http(node);
    let mut client = Client::logged_in(node, "ada")?;
    client.get_ok(node, "/incr")?;
    client.get_ok(node, "/count").map(drop)
}

/// The disk of a follower is slow, then the leader's disk. Members can leave and join meanwhile,
/// and another node takes over the leadership.
pub(super) fn slow_disk(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let (mut cluster, faults) = start(run)?;
    run.under_load(&mut cluster, None, |test| {
        // Another node each time, because removed nodes must wait before they join again.
        let voters = voters(&test.cluster.status(0)?);
        let non_voters = (0..NODES).filter(|node| !voters.contains(&node_name(*node)));
        for (role, other) in [Role::Follower, Role::Leader].into_iter().zip(non_voters) {
            let node = test.node_with(role)?;
            test.step(&format!("the disk of {} is slow: {role:?}", node_name(node)));
            faults[node].set_sync_delay(SYNC_DELAY)?;
            let leaders = leaders_during(test, node, |test| replace_member(test, node, other))?;
            let syncs = faults[node].delayed_syncs()?;
            ensure!(syncs > 0, "no sync of {} was delayed", node_name(node));
            test.note(format!("{role:?}: {syncs} delayed syncs; leaders: {}", leaders.join(", ")));
            check_leaders(role, &node_name(node), &leaders)?;
            faults[node].set_sync_delay(Duration::ZERO)?;
            wait_for_recovery(test, node)?;
            test.wait_for_full_copies(Instant::now())?;
        }
        Ok(())
    })
}

/// The leaders during `act`, as seen by a voter other than `slow`.
fn leaders_during(
    test: &mut LoadTest<'_>,
    slow: usize,
    act: impl FnOnce(&mut LoadTest<'_>) -> Result<()>,
) -> Result<Vec<String>> {
    let voters = voters(&test.cluster.status(slow)?);
    let observer = (0..NODES).find(|node| *node != slow && voters.contains(&node_name(*node)));
    let leaders = test.watch_status(observer.context("there is only one voter")?, "leader", act)?;
    Ok(leaders.iter().filter_map(|leader| leader.as_str().map(str::to_owned)).collect())
}

/// Removes a node that does not vote, and lets it join again.
fn replace_member(test: &mut LoadTest<'_>, slow: usize, other: usize) -> Result<()> {
    let since = Instant::now();
    test.kill(other)?;
    test.wait_for_full_copies(since)?;
    let removed = since.elapsed().as_secs_f64();
    test.wait_until("the voter reports its slow disk", |cluster| {
        raft_problem(cluster, slow).is_some_and(|problem| problem.contains("slow"))
    })?;
    let since = Instant::now();
    test.start(other)?;
    test.wait_for_full_copies(since)?;
    let joined = since.elapsed().as_secs_f64();
    let name = node_name(other);
    test.note(format!("{name} was removed after {removed:.1} s and joined after {joined:.1} s"));
    test.wait_for_requests()
}

fn check_leaders(role: Role, slow: &str, leaders: &[String]) -> Result<()> {
    let all = leaders.join(", ");
    ensure!(leaders.len() <= LEADER_CHANGES_MAX + 1, "too many leader changes: {all}");
    let was_elected = leaders.iter().skip(1).any(|leader| leader == slow);
    ensure!(!was_elected, "{slow} was elected although its disk is slow: {all}");
    let still_leads = leaders.last().is_some_and(|leader| leader == slow);
    ensure!(!still_leads || role != Role::Leader, "{slow} still leads although its disk is slow");
    Ok(())
}
