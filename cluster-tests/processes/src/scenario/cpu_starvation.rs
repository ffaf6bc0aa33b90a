//! A node gets very little processor time. It must not suspect the other nodes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::measurements::NodeFilter;
use super::{LoadTest, Role, ScenarioReport, ScenarioRun};
use crate::cluster::{Nodes as _, node_name};
use crate::wait::run_for;

/// With three voters, five nodes include each role.
const NODES: usize = 5;

/// The node repeatedly runs and then stops for these times: a tenth of the time. All of them are
/// shorter than 2 s, the silence that other nodes tolerate.
const RUN_AND_STOP: [(Duration, Duration); 2] = [
    // Longer than its ticks may be late.
    (Duration::from_millis(80), Duration::from_millis(720)),
    // So long that the node notices it, and reports it on `/health`.
    (Duration::from_millis(150), Duration::from_millis(1_350)),
];

/// Largest share of the time that the node may run, and of one processor that it may use. On a busy
/// machine, the test itself must wait before it can stop the node again.
const SHARE_MAX: f64 = 0.3;

/// The node's own measure of its slowness, from 1 to 8.
const LOCAL_HEALTH: &str = "local_health";
const LOCAL_HEALTH_MAX: u64 = 8;

pub(super) fn cpu_starvation(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.on(NODES, |test| {
        for role in Role::ALL {
            for run_and_stop in RUN_AND_STOP {
                starve(test, role, run_and_stop, run.settings.fault)?;
                test.wait_for_requests()?;
            }
        }
        Ok(())
    })
}

fn starve(
    test: &mut LoadTest<'_>,
    role: Role,
    run_and_stop: (Duration, Duration),
    length: Duration,
) -> Result<()> {
    let node = test.node_with(role)?;
    let (name, observer) = (node_name(node), usize::from(node == 0));
    test.step(&format!("{name} gets little processor time for {length:?}: {role:?}"));
    let mut members = test.incarnations(observer)?;
    let before = test.cluster.counter(node, LOCAL_HEALTH)?;
    // Its responses may be late, and the other nodes may remove it.
    test.begin_recurring_disruption([node]);
    let start = test.elapsed();
    let (ran, used) = stop_repeatedly(test, node, run_and_stop, length)?;
    let time = start..test.elapsed();
    let health = test.cluster.counter(node, LOCAL_HEALTH)?;
    test.wait_for_full_copies(Instant::now())?;
    test.end_disruption();
    let mut after = test.incarnations(observer)?;
    let was_removed = members.remove(&name) != after.remove(&name);
    ensure!(after == members, "other members were removed: {members:?} became {after:?}");
    ensure!(
        health > before || health == LOCAL_HEALTH_MAX,
        "{LOCAL_HEALTH} was {before}, and is {health}"
    );
    let what = format!("{role:?}, stopped for {:?}", run_and_stop.1);
    let measurements = test.measurements();
    let others = NodeFilter::AllBut(node);
    measurements.add_nodes(&format!("{what}: requests to others"), time.clone(), others);
    measurements.add_nodes(&format!("{what}: requests to it"), time, NodeFilter::Only(node));
    let fate = if was_removed { "was removed and returned" } else { "stayed a member" };
    test.note(format!(
        "{what}: {name} ran for {:.0} % of the time and used {:.0} % of a processor; \
         {LOCAL_HEALTH} went from {before} to {health}, and it {fate}",
        ran * 100.0,
        used * 100.0,
    ));
    Ok(())
}

/// Returns the share of the time that the node ran, and the share of a processor that it used.
fn stop_repeatedly(
    test: &LoadTest<'_>,
    node: usize,
    (run, stop): (Duration, Duration),
    length: Duration,
) -> Result<(f64, f64)> {
    let process = test.cluster.process(node)?;
    let (started, cpu_time) = (Instant::now(), process.cpu_time()?);
    let mut stopped = Duration::ZERO;
    while started.elapsed() < length {
        test.cluster.pause(node)?;
        let since = Instant::now();
        run_for(stop);
        stopped += since.elapsed();
        test.cluster.resume(node)?;
        run_for(run);
    }
    let all = started.elapsed().as_secs_f64();
    let ran = 1.0 - stopped.as_secs_f64() / all;
    let used = process.cpu_time()?.saturating_sub(cpu_time).as_secs_f64() / all;
    let is_starved = ran <= SHARE_MAX && used <= SHARE_MAX;
    ensure!(is_starved, "it ran for {ran:.2} of the time and used {used:.2} of a processor");
    Ok((ran, used))
}
