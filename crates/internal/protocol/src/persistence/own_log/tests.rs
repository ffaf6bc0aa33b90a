//! Logs that stop, start and exchange their lists.

use super::*;
use crate::fixtures::{NOW, agreed};
use crate::persistence::Unrestored;

const HOUR_MS: u64 = 3_600_000;
const WAIT_MS: u64 = 120_000;

fn policy() -> RestorePolicy {
    RestorePolicy { max_age_ms: HOUR_MS, wait_ms: WAIT_MS, restores_without_all: false }
}

fn name(start: u64) -> MemberName {
    crate::fixtures::member(start).name
}

fn start_on(found: FoundLog, start: u64, now: Time) -> (OwnLog, Verdict) {
    OwnLog::new(found, &name(start), start, policy(), now)
}

/// The process `start`, with a new log, has been a member of these views.
fn running(start: u64, views: &[&[u64]]) -> OwnLog {
    let found = FoundLog { summary: LogSummary::default(), served: Time(0), sessions: 0 };
    let (mut log, _) = start_on(found, start, NOW);
    for (epoch, members) in (10..).zip(views) {
        log.handle_view(&agreed(epoch, &[members]), NOW);
    }
    log
}

fn found(log: &OwnLog) -> FoundLog {
    FoundLog { summary: log.summary.clone(), served: NOW, sessions: 5 }
}

/// The next process of a node has a start number that is 100 higher.
fn restart(log: &OwnLog) -> OwnLog {
    start_on(found(log), log.start + 100, NOW).0
}

fn observed(now: Time) -> Observed<'static> {
    Observed { peers: BTreeMap::new(), is_ready: true, has_spread: false, has_copies: false, now }
}

/// These processes are the members of a stable view, and exchange their reports and lists.
fn meet(logs: &mut [&mut OwnLog], observed: &Observed<'_>) {
    let starts: Vec<u64> = logs.iter().map(|log| log.start).collect();
    let mut view = agreed(50 + starts.len() as u64, &[&starts]);
    view.layouts[0].copies = crate::fixtures::copies(1);
    logs.iter_mut().for_each(|log| log.handle_view(&view, observed.now));
    for _ in 0..3 {
        let said = |log: &&mut OwnLog| {
            let report = LogReport { is_written: true, ..log.report.clone() };
            (log.start, report, log.list().expect("the view is stable"))
        };
        let all: Vec<_> = logs.iter().map(said).collect();
        for log in logs.iter_mut() {
            let mut observed = observed.clone();
            for (start, report, list) in &all {
                if *start != log.start {
                    log.handle_list(name(*start), list.clone());
                    observed.peers.insert(name(*start), Some(report));
                }
            }
            log.review(&observed);
        }
    }
}

fn missing(log: &OwnLog) -> Vec<u64> {
    log.report.missing.keys().copied().collect()
}

/// Tests rules set-aside-at-start (J4), all-ends-first (J6), unrestored-is-not-absent (J7).
#[test]
fn nodes_that_stopped_together_need_each_other_until_max_age() {
    let [mut first, mut second] = [1, 2].map(|start| restart(&running(start, &[&[1, 2]])));
    let mut alone_at = |ms| {
        meet(&mut [&mut first], &observed(NOW.plus(ms)));
        assert_eq!(first.sessions_to_read(), None);
        (first.report.unrestored, missing(&first))
    };
    assert_eq!(alone_at(0), (Unrestored::Needed, vec![2]));
    assert_eq!(alone_at(WAIT_MS - 1), (Unrestored::Needed, vec![2]));
    assert_eq!(alone_at(WAIT_MS), (Unrestored::Possible, vec![2]));

    let mut too_late = first.clone();
    meet(&mut [&mut too_late], &observed(NOW.plus(HOUR_MS + 1)));
    assert_eq!(too_late.summary.set_aside().count(), 0);

    meet(&mut [&mut first, &mut second], &observed(NOW.plus(HOUR_MS)));
    assert_eq!([first.sessions_to_read(), second.sessions_to_read()], [Some(1), Some(2)]);
}

/// Tests rule all-ends-first (J6).
#[test]
fn the_file_stays_until_the_owners_have_its_sessions() {
    let [mut first, mut second] = [1, 2].map(|start| restart(&running(start, &[&[1, 2]])));
    meet(&mut [&mut first, &mut second], &observed(NOW));
    first.handle_read(1);
    meet(&mut [&mut first, &mut second], &observed(NOW));
    assert!(first.report.holds_requests() && first.summary.set_aside().eq([1]));
    meet(&mut [&mut first, &mut second], &Observed { has_spread: true, ..observed(NOW) });
    assert!(!first.report.holds_requests() && first.summary.stops.is_empty());
    assert!(!first.report.is_established, "the second is still restoring");
}

/// Tests rule all-ends-first (J6).
#[test]
fn nothing_is_restored_while_a_member_hands_over_its_ends() {
    let [mut first, mut second] = [1, 2].map(|start| restart(&running(start, &[&[1, 2]])));
    meet(&mut [&mut first, &mut second], &observed(NOW));
    first.handle_view(&agreed(60, &[&[101, 102], &[101, 102, 103]]), NOW);
    first.review(&observed(NOW));
    assert_eq!((first.sessions_to_read(), first.list()), (None, None));
}

/// Tests rule set-aside-at-start (J4).
#[test]
fn a_node_that_ran_alone_keeps_its_sessions_and_expects_those_it_has_just_lost() {
    let log = running(1, &[&[1, 2], &[1]]);
    let (mut alone, verdict) = start_on(found(&log), 101, NOW);
    meet(&mut [&mut alone], &observed(NOW));
    assert_eq!((verdict, alone.report.unrestored), (Verdict::Keep, Unrestored::Awaited));
    assert_eq!(start_on(found(&log), 101, NOW.minus(1_000)).1, Verdict::SetAside(1));
}

/// Tests rule set-aside-at-start (J4).
#[test]
fn a_log_that_is_too_old_stands_for_no_process() {
    let [first, second] = [1, 2].map(|start| running(start, &[&[1, 2]]));
    let snapshot = FoundLog { served: NOW.minus(HOUR_MS + 1), ..found(&second) };
    let (second, verdict) = start_on(snapshot, 102, NOW);
    assert_eq!(verdict, Verdict::TooOld);
    let mut first = restart(&first);
    meet(&mut [&mut first, &mut restart(&second)], &observed(NOW));
    assert_eq!((first.sessions_to_read(), missing(&first)), (None, vec![2]));
}

/// Tests rule set-aside-at-start (J4).
#[test]
fn a_crash_before_the_first_view_keeps_what_is_set_aside() {
    let first = restart(&running(1, &[&[1, 2]]));
    let (again, verdict) = start_on(FoundLog { sessions: 0, ..found(&first) }, 201, NOW);
    assert!(verdict == Verdict::Keep && again.summary.set_aside().eq([1]));
}

/// Tests rule known-processes (J5).
#[test]
fn a_restore_needs_the_successors_of_its_members_but_not_their_predecessors() {
    let mut first = restart(&running(1, &[&[1, 2, 9], &[1, 2]]));
    let mut second = restart(&running(2, &[&[1, 2, 9], &[1, 2], &[2, 3]]));
    meet(&mut [&mut first, &mut second], &observed(NOW));
    meet(&mut [&mut first, &mut second], &observed(NOW.plus(WAIT_MS)));
    assert_eq!((first.sessions_to_read(), missing(&first)), (None, vec![3]));

    second.give_up(&second.report.missing.clone(), NOW);
    meet(&mut [&mut first, &mut second], &observed(NOW.plus(WAIT_MS)));
    assert_eq!(first.sessions_to_read(), Some(1));
}

/// Tests rule all-ends-first (J6).
#[test]
fn a_restore_needs_a_removed_process_that_has_returned_after_the_stop() {
    let mut first = restart(&running(1, &[&[1, 2, 3], &[1, 2]]));
    let mut second = running(2, &[&[1, 2, 3], &[1, 2]]);
    second.handle_view(&agreed(20, &[&[2, 3]]), NOW.plus(1));
    meet(&mut [&mut first, &mut restart(&second)], &observed(NOW.plus(1)));
    assert_eq!((first.sessions_to_read(), missing(&first)), (None, vec![3]));
}

/// Tests rule unrestored-is-not-absent (J7).
#[test]
fn nobody_waits_for_a_log_if_the_cluster_has_gone_on() {
    let mut survivor = running(1, &[&[1, 2, 3], &[1]]);
    let mut second = restart(&running(2, &[&[1, 2, 3]]));
    meet(&mut [&mut survivor, &mut second], &observed(NOW));
    assert_eq!((second.report.unrestored, missing(&second)), (Unrestored::Possible, vec![]));
    assert!(second.sessions_to_read().is_none() && second.summary.set_aside().eq([2]));
}

/// Logs of a cluster of this size in which every logout has a copy.
fn redundant<const N: usize>() -> [OwnLog; N] {
    let mut logs: [OwnLog; N] = std::array::from_fn(|index| running(index as u64 + 1, &[]));
    meet(&mut logs.each_mut(), &Observed { has_copies: true, ..observed(NOW) });
    logs.map(|log| restart(&log))
}

/// Tests rule spare-log (J9).
#[test]
fn bound_spare_wait_ms() {
    let [mut first, mut second, _] = redundant();
    for (ms, restores) in [(0, None), (SPARE_WAIT_MS - 1, None), (SPARE_WAIT_MS, Some(1))] {
        meet(&mut [&mut first, &mut second], &observed(NOW.plus(ms)));
        assert_eq!(first.sessions_to_read(), restores);
    }
}

/// Tests rule spare-log (J9).
#[test]
fn only_one_log_of_three_or_more_is_spare() {
    let [of_two, _] = redundant();
    let [of_three, ..] = redundant::<3>();
    for mut log in [of_two, of_three] {
        for ms in [0, WAIT_MS] {
            meet(&mut [&mut log], &observed(NOW.plus(ms)));
        }
        assert_eq!(log.sessions_to_read(), None);
    }
}

/// Tests rule spare-log (J9).
#[test]
fn no_log_is_spare_if_another_node_ran_longer_and_may_have_handed_its_ends_over() {
    let mut logs = [1, 2, 3].map(|start| running(start, &[]));
    meet(&mut logs.each_mut(), &Observed { has_copies: true, ..observed(NOW) });
    let [first, mut second, mut third] = logs;
    meet(&mut [&mut second, &mut third], &Observed { has_copies: true, ..observed(NOW) });
    let [mut first, mut second] = [first, second].map(|log| restart(&log));
    for ms in [0, WAIT_MS] {
        meet(&mut [&mut first, &mut second], &observed(NOW.plus(ms)));
    }
    assert_eq!((first.sessions_to_read(), missing(&first)), (None, vec![3]));
}

#[test]
fn bound_read_retry_ms() {
    let [mut first, mut second] = [1, 2].map(|start| restart(&running(start, &[&[1, 2]])));
    meet(&mut [&mut first, &mut second], &observed(NOW));
    first.handle_read_failure(NOW);
    for (ms, restores) in [(READ_RETRY_MS - 1, None), (READ_RETRY_MS, Some(1))] {
        meet(&mut [&mut first, &mut second], &observed(NOW.plus(ms)));
        assert_eq!(first.sessions_to_read(), restores);
    }
}

/// Tests rule unrestored-is-not-absent (J7).
#[test]
fn a_node_that_cannot_join_does_not_keep_the_cluster_waiting() {
    let mut log = restart(&running(1, &[&[1, 2]]));
    log.handle_view(&agreed(50, &[&[7]]), NOW);
    for (ms, unrestored) in [(WAIT_MS, Unrestored::Needed), (WAIT_MS + 1, Unrestored::Possible)] {
        log.review(&Observed { is_ready: false, ..observed(NOW.plus(ms)) });
        assert_eq!(log.report.unrestored, unrestored);
    }
}

/// Tests rule later-stops-first (J10).
#[test]
fn bound_later_stop_ms() {
    for (earlier_by, restores) in [(LATER_STOP_MS, Some(1)), (LATER_STOP_MS + 1, None)] {
        let [first, second] = [1, 2].map(|start| running(start, &[&[1, 2]]));
        let earlier = FoundLog { served: NOW.minus(earlier_by), ..found(&first) };
        let (mut first, _) = start_on(earlier, 101, NOW);
        let mut second = restart(&second);
        second.review(&observed(NOW));
        meet(&mut [&mut first, &mut second], &observed(NOW));
        assert_eq!([first.sessions_to_read(), second.sessions_to_read()], [restores, Some(2)]);
    }
}

#[test]
fn bound_stops_max() {
    let mut log = running(1, &[&[1, 2]]);
    for sessions in [9, 8, 1, 7, 6] {
        let start = log.start + 100;
        (log, _) = start_on(FoundLog { sessions, ..found(&log) }, start, NOW);
        log.handle_view(&agreed(start, &[&[2, start]]), NOW);
    }
    let kept: BTreeSet<u64> = log.summary.stops.iter().map(|stop| stop.sessions).collect();
    assert_eq!((kept.len(), kept), (STOPS_MAX, [6, 7, 8, 9].into()));
}

const WEEK_MS: u64 = 7 * 24 * HOUR_MS;

/// Like [`restart`], with the default `persistence.max_age`.
fn restart_at(log: &OwnLog, served: Time, now: Time) -> OwnLog {
    let policy = RestorePolicy { max_age_ms: session::ABSOLUTE_TIMEOUT_MS_MAX, ..policy() };
    let start = log.start + 100;
    OwnLog::new(FoundLog { served, ..found(log) }, &name(start), start, policy, now).0
}

/// The log of a process that has stopped at `NOW`, in another generation than that of [`meet`].
fn of_earlier_cluster(start: u64, members: &[u64]) -> OwnLog {
    let mut log = running(start, &[]);
    log.handle_view(&View { generation: 0, ..agreed(10, &[members]) }, NOW);
    log
}

/// Tests rule set-aside-at-start (J4).
#[test]
fn nodes_that_stopped_together_restore_after_weeks() {
    let now = NOW.plus(3 * WEEK_MS);
    let [mut first, mut second] =
        [1, 2].map(|start| restart_at(&of_earlier_cluster(start, &[1, 2]), NOW, now));
    meet(&mut [&mut first, &mut second], &observed(now));
    assert_eq!([first.sessions_to_read(), second.sessions_to_read()], [Some(1), Some(2)]);
}

/// Tests rule set-aside-at-start (J4).
#[test]
fn bound_long_absence_ms() {
    for (ms, keeps) in [(LONG_ABSENCE_MS, true), (LONG_ABSENCE_MS + 1, false)] {
        // A rollout has replaced all other processes of the last view.
        let mut returned = restart_at(&running(1, &[&[1, 2]]), NOW, NOW.plus(ms));
        meet(&mut [&mut returned, &mut running(3, &[])], &observed(NOW.plus(ms)));
        assert_eq!(returned.summary.set_aside().eq([1]), keeps, "after {ms} ms");
    }
}

/// Tests rule unrestored-is-not-absent (J7).
#[test]
fn a_lost_machine_costs_tombstones_for_weeks_only_if_it_may_have_the_last_copies() {
    let lost = [(session::Slot::new(0).unwrap(), 11)].into();
    for (losses, level) in [(BTreeMap::new(), Unrestored::Nothing), (lost, Unrestored::Possible)] {
        let mut log = running(1, &[&[1, 2]]);
        log.policy.max_age_ms = 2 * WEEK_MS;
        log.handle_view(&View { losses, ..agreed(11, &[&[1]]) }, NOW);
        for ms in [0, WEEK_MS, WEEK_MS + 1] {
            log.review(&observed(NOW.plus(ms)));
        }
        assert_eq!(log.report.unrestored, level);
    }
}

/// The members restore what they can at `from`, and then serve until `until`.
fn serve(logs: &mut [&mut OwnLog], from: Time, until: Time) {
    for now in [from, from, until] {
        meet(logs, &Observed { has_spread: true, ..observed(now) });
        for log in logs.iter_mut() {
            log.sessions_to_read().inspect(|id| log.handle_read(*id));
        }
    }
}

/// True if the sessions of `old` return, when it starts a week later beside the successor of `other`.
fn returns_after_restart(old: &OwnLog, other: &OwnLog, stopped: Time) -> bool {
    let now = NOW.plus(WEEK_MS);
    let mut returned = restart_at(old, NOW, now);
    let mut other = restart_at(other, stopped, now);
    meet(&mut [&mut other, &mut returned], &observed(now));
    returned.has_restored || returned.summary.set_aside().eq([old.start])
}

/// Tests rule absent-logs-are-written-off (J13).
#[test]
fn a_log_brings_no_sessions_once_the_cluster_has_stopped_keeping_ends_for_it() {
    let crashed = of_earlier_cluster(2, &[1, 2]);
    let mut cut_off = crashed.clone();
    cut_off.handle_view(&View { generation: 0, ..agreed(11, &[&[2]]) }, NOW);
    for (ms, may_return) in [(LONG_ABSENCE_MS, true), (LONG_ABSENCE_MS + 1, false)] {
        let mut survivor = of_earlier_cluster(1, &[1, 2]);
        survivor.policy.max_age_ms = WEEK_MS;
        serve(&mut [&mut survivor], NOW, NOW.plus(ms));
        assert_eq!(survivor.report.unrestored == Unrestored::Possible, may_return);
        for old in [&crashed, &cut_off] {
            assert_eq!(returns_after_restart(old, &survivor, NOW.plus(ms)), may_return);
        }
    }
}

/// Tests rule absent-logs-are-written-off (J13).
#[test]
fn a_log_that_was_borrowed_or_given_up_is_written_off_too() {
    let old = of_earlier_cluster(2, &[1, 2]);
    let mut borrower = restart_at(&of_earlier_cluster(1, &[1, 2]), NOW, NOW);
    let mut without = borrower.clone();
    borrower.borrow_log(FoundLog { sessions: 0, ..found(&old) }, &name(2), NOW);
    without.give_up(&[(2, name(2))].into(), NOW);
    for mut log in [borrower, without] {
        serve(&mut [&mut log], NOW, NOW.plus(LONG_ABSENCE_MS));
        assert_eq!(log.report.unrestored, Unrestored::Possible, "its folder still has sessions");
        let stopped = NOW.plus(2 * HOUR_MS);
        serve(&mut [&mut log], stopped, stopped);
        assert_eq!(log.report.unrestored, Unrestored::Nothing);
        assert!(!returns_after_restart(&old, &log, stopped));
    }
}

/// Tests rule unrestored-is-not-absent (J7).
#[test]
fn no_deletion_prepares_for_a_late_log_that_is_back() {
    let [mut early, late] =
        [1, 2].map(|start| restart_at(&of_earlier_cluster(start, &[1, 2]), NOW, NOW));
    // The same name, and so the same folder.
    let mut view = agreed(52, &[&[101, 102]]);
    view.members[1].name = name(2);
    serve(&mut [&mut early], NOW, NOW);
    early.handle_view(&view, NOW);
    early.summary.processes.merge(late.summary.processes.clone(), &early.members);
    assert!(!early.summary.processes.expects_log(&early.members));
}

/// Process 1 waits with its sessions, or has none because it has handed them over before it left.
/// Tests rule absent-logs-are-written-off (J13).
#[test]
fn no_log_is_written_off_that_a_restore_lacks() {
    let now = NOW.plus(WEEK_MS);
    for sessions in [5, 0] {
        let mut late = restart_at(&of_earlier_cluster(2, &[1, 2]), NOW, now);
        let found = FoundLog { sessions, ..found(&of_earlier_cluster(1, &[1, 2])) };
        let (mut early, _) = OwnLog::new(found, &name(101), 101, late.policy, NOW);
        let mut new = running(3, &[]);
        new.policy = late.policy;
        for hours in 0..4 {
            meet(&mut [&mut early, &mut new], &observed(NOW.plus(hours * 2 * HOUR_MS)));
        }
        assert_eq!(new.report.unrestored, Unrestored::Possible);
        meet(&mut [&mut early, &mut new, &mut late], &observed(now));
        assert_eq!(late.sessions_to_read(), Some(2));
    }
}

/// Process 1 has handed its sessions over, and its node starts first.
/// Tests rule absent-logs-are-written-off (J13).
#[test]
fn a_later_process_writes_off_no_log_that_a_restore_has_lacked() {
    let now = NOW.plus(WEEK_MS);
    for is_restart in [true, false] {
        let mut late = restart_at(&of_earlier_cluster(2, &[1, 2]), NOW, now);
        let log = FoundLog { sessions: 0, ..found(&of_earlier_cluster(1, &[1, 2])) };
        let (mut early, _) = OwnLog::new(log, &name(101), 101, late.policy, NOW);
        let changed = NOW.plus(2 * WAIT_MS);
        serve(&mut [&mut early], NOW, changed);
        let mut new = running(3, &[]);
        new.policy = late.policy;
        if is_restart {
            let log = FoundLog { sessions: 0, served: changed, ..found(&early) };
            early = OwnLog::new(log, &name(201), 201, late.policy, changed).0;
        }
        serve(&mut [&mut early, &mut new], changed, NOW.plus(4 * HOUR_MS));
        meet(&mut [&mut early, &mut new, &mut late], &observed(now));
        assert_eq!(late.sessions_to_read(), Some(2), "restart: {is_restart}");
    }
}

/// Tests rule set-aside-at-start (J4).
#[test]
fn a_node_that_has_outlived_the_others_restores_alone_after_weeks() {
    let now = NOW.plus(3 * WEEK_MS);
    let mut log = restart_at(&running(1, &[&[1, 2], &[1]]), NOW, now);
    serve(&mut [&mut log], now, now);
    assert!(log.has_restored && !log.report.holds_requests());
}

/// Tests rule all-ends-first (J6).
#[test]
fn an_old_log_that_names_forgotten_processes_does_not_stop_the_restore_of_a_new_one() {
    let now = NOW.plus(WEEK_MS);
    let mut old = restart_at(&of_earlier_cluster(8, &[8, 9]), NOW, now);
    let [mut first, mut second] =
        [1, 2].map(|start| restart_at(&of_earlier_cluster(start, &[1, 2]), now, now));
    meet(&mut [&mut first, &mut second, &mut old], &observed(now));
    assert_eq!([first.sessions_to_read(), old.sessions_to_read()], [Some(1), None]);
}

/// Tests rule start-at-cluster-time (H5).
#[test]
fn a_clock_that_is_hours_ahead_would_cost_sessions_however_long_logs_are_kept() {
    let log = running(1, &[&[1, 2]]);
    let two_hours = 2 * HOUR_MS.cast_signed();
    assert!(restart_at(&log, NOW, NOW).expires_within(two_hours, NOW));
    let behind = NOW.minus(2 * HOUR_MS);
    assert!(!restart_at(&log, NOW, behind).expires_within(two_hours, behind));
}

/// The successor of process 1, which has borrowed the log of process 3.
fn borrower() -> OwnLog {
    let mut log = restart(&running(1, &[&[1, 2, 3]]));
    assert_eq!(log.needed_logs(), [name(2), name(3)].into());
    log.borrow_log(found(&running(3, &[&[1, 2, 3]])), &name(3), NOW);
    log
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn a_borrowed_log_counts_for_all_members_and_its_sessions_wait_like_their_own() {
    let mut first = borrower();
    meet(&mut [&mut first], &observed(NOW));
    assert_eq!((first.sessions_to_read(), missing(&first)), (None, vec![2]));
    let mut second = restart(&running(2, &[&[1, 2, 3]]));
    meet(&mut [&mut first, &mut second], &observed(NOW));
    assert!(first.sessions_to_read().is_some() && first.summary.set_aside().eq([1, 3]));
    assert_eq!(second.sessions_to_read(), Some(2));
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn a_borrowed_log_brings_the_processes_that_it_has_met() {
    let mut log = restart(&running(1, &[&[1, 2]]));
    log.borrow_log(found(&running(2, &[&[1, 2], &[2, 3]])), &name(2), NOW);
    assert_eq!(log.needed_logs(), [name(3)].into());
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn too_few_members_for_the_sessions_wait_for_the_owners_of_borrowed_logs() {
    let mut log = borrower();
    log.borrow_log(found(&running(2, &[&[1, 2, 3]])), &name(2), NOW);
    log.note_memory(MemoryUse { bytes: 500, bytes_max: 1_000 });
    for ms in [0, WAIT_MS - 1] {
        meet(&mut [&mut log], &observed(NOW.plus(ms)));
        assert!(log.sessions_to_read().is_none() && log.report.holds_requests());
    }

    let mut joined = log.clone();
    // The same name, and so the same folder.
    meet(&mut [&mut joined, &mut running(3, &[])], &observed(NOW.plus(WAIT_MS - 1)));
    assert!(joined.sessions_to_read().is_some() && joined.summary.set_aside().eq([1, 2]));

    let mut restarted = restart(&log);
    restarted.note_memory(MemoryUse { bytes: 500, bytes_max: 1_000 });
    meet(&mut [&mut restarted], &observed(NOW.plus(WAIT_MS)));
    assert_eq!(restarted.sessions_to_read(), None, "the wait begins anew");

    meet(&mut [&mut log], &observed(NOW.plus(WAIT_MS)));
    assert!(log.sessions_to_read().is_some());
}

#[test]
fn a_restart_discards_no_borrowed_stop() {
    let all = [1, 2, 3, 4, 5, 6];
    let mut log = restart(&running(1, &[&all]));
    for start in 2..=6 {
        log.borrow_log(found(&running(start, &[&all])), &name(start), NOW);
    }
    log.handle_view(&agreed(50, &[&[101, 7]]), NOW);
    assert_eq!(restart(&log).summary.set_aside().count(), 7);
}
