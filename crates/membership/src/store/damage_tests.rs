//! Truncated, modified, swapped and foreign files: opening fails with an error that names the
//! remedy, or the change has no effect. It never panics, and a voter never loses data unnoticed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::crash_tests::{OPERATIONS, StoredState, entry, log_id, open};
use super::memory_disk::MemoryDisk;
use super::*;

/// A disk after all actions, closed normally or by a crash, and the stored state.
fn used_disk(crash: bool) -> (MemoryDisk, StoredState) {
    let disk = MemoryDisk::new(7);
    let store = open(&disk).unwrap();
    OPERATIONS.iter().for_each(|operation| operation(&store).unwrap());
    let stored = StoredState::of(&store);
    if crash {
        let disk = disk.copy(8);
        disk.crash();
        (disk, stored)
    } else {
        drop(store);
        (disk, stored)
    }
}

/// Opens the changed file; returns true if that fails.
fn is_refused(disk: &MemoryDisk, bytes: Vec<u8>, stored: &StoredState, what: &str) -> bool {
    let disk = disk.copy(9);
    disk.set_database_bytes(bytes);
    let opened = catch_unwind(AssertUnwindSafe(|| open(&disk)));
    match opened.unwrap_or_else(|_| panic!("a panic with {what}")) {
        Ok(store) => {
            assert_eq!(StoredState::of(&store), *stored, "{what} went unnoticed");
            false
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            true
        }
    }
}

#[test]
fn a_truncated_file_is_refused() {
    for crash in [false, true] {
        let (disk, stored) = used_disk(crash);
        let bytes = disk.database_bytes();
        let lengths = (0..bytes.len()).step_by(1_777).chain([1, 9, 63, 64, 319, 320, 4095, 4096]);
        for length in lengths {
            let mut cut = bytes.clone();
            cut.truncate(length);
            assert!(is_refused(&disk, cut, &stored, &format!("{length} bytes")), "{length}");
        }
    }
}

#[test]
fn a_flipped_bit_is_detected_or_harmless() {
    for crash in [false, true] {
        let (disk, stored) = used_disk(crash);
        let bytes = disk.database_bytes();
        // All bits of the header, then a sample of each page.
        let header = 0..320 * 8;
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) * 8;
        let bits: Vec<usize> = header.chain((4096 * 8..used).step_by(1_013)).collect();
        let mut refused = 0;
        for bit in &bits {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            refused += usize::from(is_refused(&disk, flipped, &stored, &format!("bit {bit}")));
        }
        assert!(refused * 20 > bits.len(), "{refused} of {} refused", bits.len());
    }
}

#[test]
fn a_rolled_back_file_is_refused() {
    let disk = MemoryDisk::new(1);
    let store = open(&disk).unwrap();
    OPERATIONS[..4].iter().for_each(|operation| operation(&store).unwrap());
    drop(store);
    let earlier = disk.database_bytes();
    let store = open(&disk).unwrap();
    store.write_vote(&Vote::new(5, RaftId(9))).unwrap();
    drop(store);
    disk.set_database_bytes(earlier);
    let refused = open(&disk).err().unwrap().to_string();
    assert!(refused.contains("was written"), "{refused}");
    assert!(refused.contains("Move its directory away"), "{refused}");
}

/// Damage that redb does not detect: valid pages with inconsistent content.
#[test]
fn inconsistent_records_are_refused() {
    type Damage = fn(&mut Tables<'_>);
    let swap: Damage = |t| {
        let sealed = seal::seal(&seal::entry_tag(4), &entry(3, 4));
        t.entries.insert(5, &*sealed).unwrap();
    };
    let cases: [(Damage, &str); 6] = [
        (|t| drop(t.entries.remove(4).unwrap()), "before index 5 are missing"),
        (|t| drop(t.entries.remove(3).unwrap()), "before index 4 are missing"),
        (|t| t.entries.retain(|i, _| i < 4).unwrap(), "ends before index 4"),
        (|t| t.put(VOTE, &Vote::new(2, RaftId(1))).unwrap(), "older than the log"),
        (|t| t.put(PURGED, &log_id(9, 9)).unwrap(), "ends before index 9"),
        (swap, "record entry 5"),
    ];
    for (operation, message) in cases {
        let (disk, _) = used_disk(false);
        corrupt(&open(&disk).unwrap(), operation);
        let refused = open(&disk).err().unwrap().to_string();
        assert!(refused.contains(message), "{message}: {refused}");
        assert!(refused.contains("Move its directory away"), "{refused}");
    }
}

fn corrupt(store: &RaftStore, operation: impl FnOnce(&mut Tables<'_>)) {
    let result = store.write(|tables| {
        operation(tables);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_directory_has_one_process_one_cluster_and_one_node() {
    let directory = tempfile::tempdir().unwrap();
    let store = RaftStore::open(directory.path(), "shop", "n1").unwrap();
    let raft_id = store.identity().raft_id;
    let second = RaftStore::open(directory.path(), "shop", "n1").err().unwrap();
    assert!(matches!(second, OpenStoreError::InUse { .. }));
    assert!(second.to_string().contains("another process uses"), "{second}");
    drop(store);
    let foreign = RaftStore::open(directory.path(), "bank", "n1").err().unwrap().to_string();
    assert!(foreign.contains("belongs to cluster shop, but this node is in bank"), "{foreign}");
    let copied = RaftStore::open(directory.path(), "shop", "n2").err().unwrap().to_string();
    assert!(
        copied.contains("belongs to node n1, this node is n2; set another data_dir"),
        "{copied}"
    );
    let again = RaftStore::open(directory.path(), "shop", "n1").unwrap();
    assert_eq!(again.identity().raft_id, raft_id, "an intact disk is the same voter");
    drop(again);
    std::fs::write(directory.path().join("raft.redb"), "{}").unwrap();
    let open_error = RaftStore::open(directory.path(), "shop", "n1").err().unwrap();
    assert!(matches!(open_error, OpenStoreError::Damaged { .. }), "{open_error}");
    let empty = tempfile::tempdir().unwrap();
    let other = RaftStore::open(empty.path(), "shop", "n1").unwrap();
    assert_ne!(other.identity().raft_id, raft_id, "a wiped disk makes a new voter");
}

#[test]
fn a_directory_of_another_release_is_refused() {
    let disk = MemoryDisk::new(1);
    let store = open(&disk).unwrap();
    corrupt(&store, |tables| tables.put(FORMAT_RECORD, &(FORMAT + 1)).unwrap());
    drop(store);
    let refused = open(&disk).err().unwrap();
    assert!(
        matches!(refused, OpenStoreError::UnknownFormat { found, .. } if found == FORMAT + 1),
        "{refused}"
    );
}
