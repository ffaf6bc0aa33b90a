//! Crashes and a full disk at each write of a voter. Everything it acknowledged survives: entries,
//! votes, and a log without gaps.

use openraft::{CommittedLeaderId, EntryPayload};
use protocol::{MembershipState, Rules};

use super::memory_disk::{DiskFault, MemoryDisk};
use super::*;
use crate::fixtures::join_command;
use crate::raft_types::RaftGroup;

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderId::new(term, RaftId(1)), index }
}

pub(super) fn entry(term: u64, index: u64) -> Entry {
    Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(join_command("n1", index)) }
}

pub(super) fn snapshot(term: u64, index: u64) -> Snapshot {
    let meta = SnapshotMeta { last_log_id: Some(log_id(term, index)), ..SnapshotMeta::default() };
    Snapshot { meta, membership_state: MembershipState::new(16, Rules::default()) }
}

/// What a store has acknowledged so far.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StoredState {
    has_joined: bool,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    snapshot: Option<LogId>,
    entries: Vec<LogId>,
}

impl StoredState {
    pub(super) fn of(store: &RaftStore) -> Self {
        let entries = store.entries(..).unwrap();
        Self {
            has_joined: store.identity().bootstrap_state.group().is_some(),
            vote: store.vote().unwrap(),
            committed: store.committed().unwrap(),
            purged: store.purged().unwrap(),
            snapshot: store.snapshot().unwrap().and_then(|kept| kept.meta.last_log_id),
            entries: entries.iter().map(|entry| entry.log_id).collect(),
        }
    }
}

type StoreOperation = fn(&RaftStore) -> Result<(), StoreError>;

/// Storage calls of a voter, in the order of openraft.
pub(super) const OPERATIONS: [StoreOperation; 13] = [
    |store| {
        store.write_bootstrap_state(BootstrapState::Joined(RaftGroup {
            generation: 1,
            founder: RaftId(1),
        }))
    },
    |store| store.write_entries(&[entry(0, 0)]),
    |store| store.write_vote(&Vote::new(1, RaftId(1))),
    |store| store.write_vote(&Vote::new_committed(1, RaftId(1))),
    |store| store.write_entries(&[entry(1, 1), entry(1, 2), entry(1, 3), entry(1, 4)]),
    |store| store.write_committed(Some(&log_id(1, 2))),
    |store| store.write_vote(&Vote::new(3, RaftId(2))),
    |store| store.delete_from(3),
    |store| store.write_entries(&[entry(3, 3), entry(3, 4)]),
    |store| store.write_snapshot(&snapshot(3, 3)),
    |store| store.delete_up_to(&log_id(1, 2)),
    |store| store.write_entries(&[entry(3, 5)]),
    |store| store.write_committed(Some(&log_id(3, 4))),
];

pub(super) fn open(disk: &MemoryDisk) -> Result<RaftStore, OpenStoreError> {
    RaftStore::open_on(Box::new(disk.clone()), "shop", "n1")
}

/// Runs actions until one fails; returns how many succeeded.
fn run_until_error(store: &RaftStore, operations: &[StoreOperation]) -> usize {
    operations.iter().take_while(|operation| operation(store).is_ok()).count()
}

/// State after each action, and the number of writes.
fn run_without_faults() -> (Vec<StoredState>, u64) {
    let disk = MemoryDisk::new(0);
    let store = open(&disk).unwrap();
    let mut states = vec![StoredState::of(&store)];
    for operation in OPERATIONS {
        operation(&store).unwrap();
        states.push(StoredState::of(&store));
    }
    (states, disk.writes())
}

#[test]
fn a_crash_at_any_write_loses_no_acknowledged_data() {
    let (states, writes) = run_without_faults();
    assert!(writes > 50, "{writes}");
    for seed in 0..6 {
        for crash_after in 0..writes + 2 {
            let disk = MemoryDisk::new(seed * 10_000 + crash_after);
            disk.set_fault(DiskFault::CrashAfter(crash_after));
            let before = open(&disk).ok();
            let done = before.as_ref().map_or(0, |store| run_until_error(store, &OPERATIONS));
            let raft_id = before.as_ref().map(|store| store.identity().raft_id);
            drop(before);
            disk.crash();
            let after = open(&disk);
            let after = after.unwrap_or_else(|error| panic!("{crash_after}, seed {seed}: {error}"));
            let found = StoredState::of(&after);
            let last = (done + 1).min(states.len() - 1);
            let expected = &states[done..=last];
            assert!(expected.contains(&found), "{crash_after}, seed {seed}: {found:?}");
            assert!(raft_id.is_none_or(|id| id == after.identity().raft_id));
            // It can continue from there.
            let next = if found == states[done] { done } else { done + 1 };
            assert_eq!(run_until_error(&after, &OPERATIONS[next..]), OPERATIONS.len() - next);
            assert_eq!(Some(&StoredState::of(&after)), states.last());
        }
    }
}

#[test]
fn a_full_disk_causes_errors_until_there_is_space() {
    let (states, _) = run_without_faults();
    for done in 0..OPERATIONS.len() {
        let disk = MemoryDisk::new(done as u64);
        let store = open(&disk).unwrap();
        assert_eq!(run_until_error(&store, &OPERATIONS[..done]), done);
        disk.set_fault(DiskFault::Full);
        assert!(OPERATIONS[done](&store).is_err());
        assert!(
            matches!(store.vote(), Err(StoreError::Closed)),
            "reads must not return data that may be lost"
        );
        assert!(matches!(store.reopen(), Err(OpenStoreError::Io { .. })), "still no space");
        disk.set_fault(DiskFault::None);
        store.reopen().unwrap();
        assert_eq!(StoredState::of(&store), states[done]);
        assert_eq!(run_until_error(&store, &OPERATIONS[done..]), OPERATIONS.len() - done);
        assert_eq!(Some(&StoredState::of(&store)), states.last());
    }
}

#[test]
fn a_handle_of_an_earlier_run_cannot_write() {
    let disk = MemoryDisk::new(0);
    let store = open(&disk).unwrap();
    let first = store.for_one_run();
    first.write_vote(&Vote::new(1, RaftId(1))).unwrap();
    store.close();
    store.reopen().unwrap();
    let second = store.for_one_run();
    second.write_vote(&Vote::new(2, RaftId(1))).unwrap();
    let late = first.write_vote(&Vote::new(1, RaftId(1)));
    assert!(matches!(late, Err(StoreError::Closed)));
    assert_eq!(second.vote().unwrap(), Some(Vote::new(2, RaftId(1))));
}

#[test]
fn entries_that_do_not_follow_the_log_are_not_written() {
    let store = open(&MemoryDisk::new(0)).unwrap();
    store.write_entries(&[entry(0, 0)]).unwrap();
    let gap = store.write_entries(&[entry(1, 2)]);
    assert!(matches!(gap, Err(StoreError::Gap { found: 2, last: Some(0) })), "{gap:?}");
}

#[test]
fn an_older_snapshot_does_not_replace_a_newer_one() {
    let store = open(&MemoryDisk::new(0)).unwrap();
    store.write_snapshot(&snapshot(2, 9)).unwrap();
    store.write_snapshot(&snapshot(2, 5)).unwrap();
    assert_eq!(store.snapshot().unwrap().unwrap().meta.last_log_id, Some(log_id(2, 9)));
}
