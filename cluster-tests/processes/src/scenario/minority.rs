//! A minority is cut off or hangs until it is removed, and returns. No write, login or logout that
//! a node has answered may be lost, on either side.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::Value;

use super::session_audit::{Fault, SessionAudit, SessionCounts};
use super::{ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Nodes as _, members, node_name};
use crate::proxy::{Conditions, links_between};
use crate::wait::{run_for, wait_until};

const ON_BOTH_SIDES: SessionCounts =
    SessionCounts { untouched: 500, minority: 20, majority: 20, ..SessionCounts::NONE };

/// Nodes that hang have no users.
const ON_MAJORITY: SessionCounts =
    SessionCounts { untouched: 1_000, majority: 10, ..SessionCounts::NONE };

/// Enough data that a returning node needs seconds to send it over a slow link.
const LARGE: SessionCounts = SessionCounts {
    untouched: 100,
    minority: 60,
    majority: 5,
    value_bytes: 20_000,
    ..SessionCounts::NONE
};
const SLOW: Conditions = Conditions { bits_per_second: Some(1_000_000), ..Conditions::PERFECT };

/// 300 MB of new sessions on a node that is cut off, and the time in which they are created.
const NEW_300_MB: SessionCounts =
    SessionCounts { created_on_minority: 5_000, value_bytes: 60_000, ..SessionCounts::NONE };
const NEW_300_MB_WITHIN: Duration = Duration::from_secs(60);

/// When a node is a member again, it knows after this time what the others lack.
const LAG_KNOWN_AFTER: Duration = Duration::from_millis(500);

/// A returning node crashes after this time at the latest, even if it has sent little of its data.
const CRASH_WITHIN: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The nodes of the minority, which are the last ones, and of the majority.
fn split(nodes: usize, minority: usize) -> (Vec<usize>, Vec<usize>) {
    ((nodes - minority..nodes).collect(), (0..nodes - minority).collect())
}

/// Partitions of two of five nodes, of one of three, and into halves. A brief one ends before the
/// smaller side recovers; after the others, two clusters merge.
pub(super) fn cut_off(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let [brief, short, long] = [6, 15, 60].map(Duration::from_secs);
    let all =
        [(2, 5, brief), (2, 5, short), (1, 3, short), (2, 4, short), (2, 5, long), (1, 3, long)];
    let quick = [(2, 5, run.settings.fault)];
    let partitions = if run.settings.options.quick { &quick[..] } else { &all };
    for &(minority, nodes, length) in partitions {
        partition(run, minority, nodes, length, ON_BOTH_SIDES, &mut report)?;
    }
    Ok(report)
}

/// One of three nodes is cut off and receives much new data.
pub(super) fn large(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    partition(run, 1, 3, NEW_300_MB_WITHIN, NEW_300_MB, &mut report)?;
    Ok(report)
}

fn partition(
    run: &ScenarioRun<'_>,
    minority: usize,
    nodes: usize,
    length: Duration,
    sessions: SessionCounts,
    report: &mut ScenarioReport,
) -> Result<()> {
    let (few, many) = split(nodes, minority);
    let cluster = run.start_behind_proxy(nodes, &[])?;
    let audit = SessionAudit::create(&cluster, sessions, run.status)?;
    let what = format!("{minority} of {nodes} nodes cut off for {length:?}");
    run.status.step(&what);
    report.note(format!("{what}:"));
    let fault = Fault::new(&few, &many, length);
    let since = cut(&cluster, &audit, &fault, &few, &many)?;
    audit.report_losses(&cluster, &fault, since, report);
    Ok(())
}

/// Two of five nodes hang until they are removed, and continue.
pub(super) fn hang(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let seconds = if run.settings.options.quick { &[6][..] } else { &[6, 10] };
    for length in seconds.iter().copied().map(Duration::from_secs) {
        let (few, many) = split(5, 2);
        let cluster = run.start(5)?;
        let audit = SessionAudit::create(&cluster, ON_MAJORITY, run.status)?;
        let what = format!("2 of 5 nodes hang for {length:?}");
        run.status.step(&what);
        report.note(format!("{what}:"));
        let fault = Fault::new(&[], &many, length);
        few.iter().try_for_each(|node| cluster.pause(*node))?;
        let since = audit.run_users(&fault, &cluster.addresses(), || {
            run_for(length);
            fault.end();
            few.iter().try_for_each(|node| cluster.resume(*node))?;
            Ok(Instant::now())
        })?;
        audit.report_losses(&cluster, &fault, since, &mut report);
    }
    Ok(report)
}

/// Two of five nodes are cut off. After the partition, one of them crashes while it sends its data
/// to the others. Writes that another node had acknowledged must survive.
pub(super) fn crash(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let (few, many) = split(5, 2);
    let victim = few[1];
    let mut cluster = run.start_behind_proxy(5, &[])?;
    let audit = SessionAudit::create(&cluster, LARGE, run.status)?;
    run.status.step("2 of 5 nodes cut off, one of them crashes afterwards");
    let fault = Fault::new(&few, &many, run.settings.fault);
    cluster.proxy()?.set_conditions(&links_between(&few, &many), SLOW);
    let since = cut(&cluster, &audit, &fault, &few, &many)?;
    let (initial, left) = wait_until_half_sent(&cluster, victim, many[0])?;
    cluster.kill(victim)?;
    cluster.proxy()?.heal();
    let name = node_name(victim);
    report.note(format!("{name} crashed when the others lacked {left} of {initial} entries"));
    audit.ignore_writes_on_one_node();
    audit.report_losses(&cluster, &fault, since, &mut report);
    Ok(report)
}

/// Separates both sides while users work on them. Returns the time when the partition ended.
fn cut(
    cluster: &Cluster,
    audit: &SessionAudit,
    fault: &Fault,
    minority: &[usize],
    majority: &[usize],
) -> Result<Instant> {
    let links = links_between(minority, majority);
    cluster.proxy()?.cut(&links);
    audit.run_users(fault, &cluster.addresses(), || {
        run_for(fault.length);
        let names = majority.iter().copied().map(node_name).collect();
        let removed = wait_until("the majority removes the others", || {
            let mut majority = majority.iter().map(|node| cluster.status(*node));
            majority.all(|status| status.is_ok_and(|status| members(&status) == names))
        });
        fault.end();
        cluster.proxy()?.reconnect(&links);
        removed.map(|()| Instant::now())
    })
}

/// Waits until a returning node has sent half of the sessions and slots that other nodes lack.
/// Returns their number at first and now.
fn wait_until_half_sent(cluster: &Cluster, node: usize, observer: usize) -> Result<(u64, u64)> {
    wait_until("the node is a member again", || {
        let status = cluster.status(observer);
        status.is_ok_and(|status| members(&status).contains(&node_name(node)))
    })?;
    let lag = || {
        let status = cluster.status(node).ok()?;
        let peers = status["peers"].as_array()?.iter();
        let counts = peers.flat_map(|peer| [&peer["lag_sessions"], &peer["lag_slots"]]);
        Some(counts.filter_map(Value::as_u64).sum::<u64>())
    };
    let (since, mut initial) = (Instant::now(), 0);
    loop {
        let left = lag().unwrap_or(initial);
        initial = initial.max(left);
        let is_half_sent = since.elapsed() > LAG_KNOWN_AFTER && left <= initial / 2;
        if is_half_sent || since.elapsed() > CRASH_WITHIN {
            return Ok((initial, left));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
