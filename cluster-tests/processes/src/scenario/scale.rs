//! Crashes in a large cluster. As many nodes as there are backups can crash together without any
//! loss. If one more crashes, exactly the sessions that only these nodes had are lost.

use std::time::Instant;

use anyhow::{Context as _, Result};
use session::Slot;

use super::large_cluster::{VOTERS, start_founders, start_others};
use super::load_test::wait_for_voters;
use super::slot_owners::{OwnerGroup, SlotOwners};
use super::untouched_sessions::UntouchedSessions;
use super::{LoadTest, Role, ScenarioReport, ScenarioRun, Settings};
use crate::cluster::{Cluster, Nodes as _, node_name, voters};

pub(super) fn crashes(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster = start_founders(run)?;
    start_others(run, &mut cluster)?;
    let sessions = UntouchedSessions::create(&cluster, run.settings.sessions, run.status)?;
    cluster.wait_until_converged()?;
    let backups = run.settings.backups;
    let mut report = run.under_load(&mut cluster, Some(&sessions), |test| {
        crash_one_after_another(test)?;
        let victims = choose_victims(test.cluster, run.settings, &sessions, backups)?;
        test.step(&format!("{} sessions have one copy left", victims.sessions.len()));
        let since = Instant::now();
        test.kill_together(&victims.nodes)?;
        test.wait_for_full_copies(since)?;
        test.wait_for_requests()?;
        restart(test, &victims.nodes)
    })?;
    let seconds = report.recovery.as_secs_f64();
    report.note(format!(
        "{} nodes crashed one after another, {backups} together: full copies after {seconds:.1} s",
        Role::ALL.len(),
    ));
    check_lost_slots(&cluster, 0, &mut report)?;
    if report.has_passed() {
        crash_all_owners(run, &mut cluster, &sessions, &mut report)?;
    }
    Ok(report)
}

/// Kills a node of each role, each when the others have full copies again.
fn crash_one_after_another(test: &mut LoadTest<'_>) -> Result<()> {
    let mut crashed = Vec::new();
    for role in Role::ALL {
        let node = test.node_with(role)?;
        test.kill_and_recover(node)?;
        wait_for_voters(test.cluster, VOTERS)?;
        crashed.push(node);
    }
    restart(test, &crashed)
}

fn restart(test: &mut LoadTest<'_>, nodes: &[usize]) -> Result<()> {
    test.start_together(nodes)?;
    test.wait_for_full_copies(Instant::now())?;
    wait_for_voters(test.cluster, VOTERS)
}

/// Kills all owners of some sessions together. Runs without load, because the clients' sessions
/// could be lost too.
fn crash_all_owners(
    run: &ScenarioRun<'_>,
    cluster: &mut Cluster,
    sessions: &UntouchedSessions,
    report: &mut ScenarioReport,
) -> Result<()> {
    let copies = run.settings.mode.copies(cluster.node_count(), run.settings.backups);
    let OwnerGroup { nodes, sessions: lost } =
        choose_victims(cluster, run.settings, sessions, copies)?;
    let slots = SlotOwners::new(&cluster.running(), copies)?.slots_owned_only_by(&nodes) as u64;
    let since = Instant::now();
    cluster.kill_together(&nodes)?;
    cluster.wait_for_full_copies()?;
    let recovery = since.elapsed();
    cluster.wait_until_converged()?;
    report.recovery = report.recovery.max(recovery);
    cluster.wait_until("no node waits for the dead owners", || {
        !sessions.is_any_unavailable(cluster, &lost)
    })?;
    sessions.check_with_lost(cluster, &lost, report);
    check_lost_slots(cluster, slots, report)?;
    report.note(format!(
        "{copies} more nodes crashed together: exactly the {} of {} sessions, in {slots} of {} \
         slots, that only they had are lost; full copies after {:.1} s",
        lost.len(),
        sessions.count(),
        Slot::COUNT,
        recovery.as_secs_f64(),
    ));
    Ok(())
}

/// The first `count` owners of as many sessions as possible, but not a majority of the voters.
fn choose_victims(
    cluster: &Cluster,
    settings: &Settings,
    sessions: &UntouchedSessions,
    count: usize,
) -> Result<OwnerGroup> {
    let running = cluster.running();
    let voters = voters(&cluster.status(running[0])?);
    let copies = settings.mode.copies(running.len(), settings.backups);
    let mut groups = SlotOwners::new(&running, copies)?.groups(count, sessions)?.into_iter();
    let keeps_majority = |group: &OwnerGroup| {
        let victims = group.nodes.iter().filter(|node| voters.contains(&node_name(**node)));
        2 * victims.count() < voters.len()
    };
    groups.find(keeps_majority).context("the owners of each session are a majority of the voters")
}

/// Checks that every node reports exactly this number of lost slots.
fn check_lost_slots(cluster: &Cluster, slots: u64, report: &mut ScenarioReport) -> Result<()> {
    for node in cluster.running() {
        let reported = cluster.counter(node, "counters.losses_accepted")?;
        if reported != slots {
            let name = node_name(node);
            report.fail(format!("{name} reports {reported} lost slots instead of {slots}"));
        }
    }
    Ok(())
}
