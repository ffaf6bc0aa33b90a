//! A log is replaced by a shorter one, step by step.

use super::*;

#[test]
fn a_crash_at_any_step_of_a_compaction_loses_nothing() {
    let large = "x".repeat(20_000);
    for steps in 0.. {
        let dir = TempDir::new().unwrap();
        let mut process = Process::start(dir.path());
        (0..70).for_each(|number| process.write(number, 1, &large));
        process.flush(Scope::All);
        process.log.writer.plan_compaction(NOW);
        for step in 0..steps {
            process.log.writer.compact(&process.stores);
            // One is copied already, the other not yet.
            assert!(process.log_out(15 * step) && process.log_out(14 + 15 * step));
        }
        let (digests, is_compacting) = (process.digests(), process.log.writer.is_compacting());
        let crashed = with_log(&fs::read(log_path(&dir)).unwrap());
        assert_eq!(Process::start(crashed.path()).digests(), digests, "after {steps} steps");
        if !is_compacting {
            return assert!(steps > 2, "it has several steps");
        }
    }
}

#[test]
fn the_folder_stays_below_three_times_the_live_data() {
    let (dir, value) = (TempDir::new().unwrap(), "x".repeat(3_000));
    let mut process = Process::start(dir.path());
    (0..100).for_each(|number| process.write(number, 1, &value));
    process.flush(Scope::All);
    let live = fs::metadata(log_path(&dir)).unwrap().len();
    assert!(live > writer::COMPACT_BYTES_MIN);
    for version in 2..30 {
        (0..20).for_each(|number| process.write(number, version, &value));
        process.flush(Scope::All);
        let before = process.log.writer.status().bytes;
        process.log.writer.plan_compaction(NOW);
        process.log.writer.compact(&process.stores);
        assert!(before + live < 3 * live, "{before} bytes and a new log for {live}");
    }
    assert!((10..20).contains(&process.log.writer.status().compactions), "one in two rounds");
}

/// Writes 400 sessions of 20 kB, which take many steps to copy, and begins a compaction if one is
/// due. Returns the size of the log.
fn fill(process: &mut Process) -> u64 {
    (0..400).for_each(|number| process.write(number, 1, &"x".repeat(20_000)));
    process.flush(Scope::All);
    process.log.writer.plan_compaction(NOW);
    process.log.writer.status().bytes
}

fn finish_compaction(process: &mut Process) {
    while process.log.writer.is_compacting() {
        process.log.writer.compact(&process.stores);
    }
}

#[test]
fn a_compaction_keeps_up_with_writes_that_are_as_fast_as_its_usual_steps() {
    let (dir, value) = (TempDir::new().unwrap(), "x".repeat(20_000));
    let mut process = Process::start(dir.path());
    let live = fill(&mut process);
    finish_compaction(&mut process);
    for round in 2..40 {
        (0..25).for_each(|number| process.write(round % 16 * 25 + number, round.into(), &value));
        process.flush(Scope::All);
        let before = process.log.writer.status().bytes;
        assert!(before < 3 * live, "{before} bytes for {live}");
        process.log.writer.plan_compaction(NOW);
        process.log.writer.compact(&process.stores);
    }
    assert!(process.log.writer.status().compactions > 3);
}

/// True if any record of the log has this text, whether a later record outdates it or not.
fn log_has(dir: &TempDir, text: &str) -> bool {
    let mut reader = Reader::open(fs::File::open(log_path(dir)).unwrap(), &keys(&[1])).unwrap();
    let mut records = std::iter::from_fn(|| reader.next_record().unwrap());
    records.any(|record| record.windows(text.len()).any(|part| part == text.as_bytes()))
}

fn compact_if_due(process: &mut Process, now: Time) {
    process.log.writer.plan_compaction(now);
    finish_compaction(process);
}

/// Tests rule outdated-states-leave (J11).
#[test]
fn bound_outdated_kept_ms() {
    let dir = TempDir::new().unwrap();
    let mut process = Process::start(dir.path());
    process.write(1, 1, VALUE);
    process.flush(Scope::All);
    assert!(process.log_out(1));
    compact_if_due(&mut process, NOW.plus(writer::OUTDATED_KEPT_MS - 1));
    assert!(log_has(&dir, VALUE) && log_has(&dir, USER));
    compact_if_due(&mut process, NOW.plus(writer::OUTDATED_KEPT_MS));
    assert!(!log_has(&dir, VALUE) && !log_has(&dir, USER));

    let compactions = process.log.writer.status().compactions;
    compact_if_due(&mut process, NOW.plus(9 * writer::OUTDATED_KEPT_MS));
    assert_eq!(process.log.writer.status().compactions, compactions, "nothing has changed");
    drop(process);
    assert!(Process::start(dir.path()).has_ended(1));
}

/// Tests rule outdated-states-leave (J11).
#[test]
fn restarts_do_not_keep_an_ended_session_on_the_disk() {
    let dir = TempDir::new().unwrap();
    let mut process = Process::start(dir.path());
    process.write(1, 1, VALUE);
    process.flush(Scope::All);
    assert!(process.log_out(1) && process.stop() && log_has(&dir, VALUE));
    compact_if_due(&mut Process::start(dir.path()), NOW);
    assert!(!log_has(&dir, VALUE));
}

/// A node may give up its slots, and then get them again.
#[test]
fn compactions_go_on_after_the_sessions_were_discarded_during_one() {
    let dir = TempDir::new().unwrap();
    let mut process = Process::start(dir.path());
    let live = fill(&mut process);
    (0..10).for_each(|_| process.log.writer.compact(&process.stores));
    assert!(process.log.writer.is_compacting() && process.log_out(999));
    for key in (0..400).map(key) {
        process.with_store_of(key, |store| store.discard_sessions(key.slot(), NOW));
    }
    process.flush(Scope::All);
    finish_compaction(&mut process);
    assert!(fill(&mut process) > live * 3 / 2 && process.log.writer.is_compacting());
}
