//! Logs of a node without peers, on the real disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod compaction;
mod shared_volume;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use protocol::persistence::Observed;
use protocol::{Digest, StateRef};
use session::{
    AttributeName, Delta, DeltaBody, Edit, EndReason, HybridTime, Incarnation, Session,
    SessionHeader, SessionKey, SessionLimits, Slot, Timestamp, UserName, VersionVector,
};
use tempfile::TempDir;

use super::*;
use crate::limits::SHARDS;

const NOW: Time = Time(1_800_000_000_000);
const HOUR_MS: u64 = 3_600_000;
const USER: &str = "ada.lovelace";
const VALUE: &str = "a-secret-value";

/// Logs of each format, written by [`story`] with token key 1. Never change one: add another file.
const FORMAT_1: &[u8] = include_bytes!("../golden/format-1.bin");
const GOLDEN: &[u8] = include_bytes!("../golden/format-2.bin");

fn keys(bytes: &[u8]) -> TokenKeys {
    TokenKeys::new(bytes.iter().map(|byte| vec![*byte; 32]).collect(), b"shop").unwrap()
}

/// Keys with consecutive numbers are in different shards.
fn key(number: u16) -> SessionKey {
    let mut key = *b"..a-session-key.";
    key[..2].copy_from_slice(&number.wrapping_mul(0x1130).to_be_bytes());
    key[14..].copy_from_slice(&number.to_be_bytes());
    SessionKey(key)
}

/// A session with every kind of attribute. Each `version` includes the earlier ones.
fn session(version: u64, value: &str) -> Session {
    let stamp = |ms| Timestamp { hlc: HybridTime::at(NOW.minus(ms)), incarnation: Incarnation(7) };
    let mut session = Session::new(SessionHeader {
        created: stamp(1_000_000),
        hard_deadline: NOW.plus(24 * HOUR_MS),
        idle_ms: HOUR_MS,
        user: UserName::new(USER).ok(),
    });
    let name = AttributeName::from_static;
    let edits = [
        Edit::SetRegister(name("theme"), value.into()),
        Edit::Add(name("visits"), version as i64),
        Edit::Insert(name("cart"), "tea".into()),
    ];
    let (seen, limits) = (session.version.clone(), SessionLimits::default());
    let delta = session.make_delta(key(0), &edits, &seen, stamp(900_000 - version), &limits);
    let Some(Delta { body: DeltaBody::Fragment(change), .. }) = delta.unwrap() else { panic!() };
    session.merge(&change).unwrap();
    session
}

/// A process that is the only member. Dropping it is a crash.
struct Process {
    log: OpenLog,
    stores: Loading,
}

impl Process {
    fn start(dir: &Path) -> Self {
        Self::start_with(dir, &[1], NOW)
    }

    fn start_with(dir: &Path, token_keys: &[u8], now: Time) -> Self {
        Self::start_in(Folder::of(dir, "n1".parse().unwrap()).unwrap(), token_keys, now)
    }

    fn start_in(folder: Folder, token_keys: &[u8], now: Time) -> Self {
        let (log, shards) = OpenLog::open(LogSettings {
            folder,
            keys: Arc::new(ReadMostly::new(keys(token_keys))),
            options: Options {
                shards: SHARDS,
                ..Options::new(Incarnation(getrandom::u64().unwrap() | 1 << 63), "n1".into())
            },
            max_age_ms: HOUR_MS,
            restores_without_all: false,
            is_alone: true,
            now,
        });
        Self { log, stores: Loading { shards: RefCell::new(shards), now } }
    }

    fn with_store_of<T>(&self, key: SessionKey, call: impl FnOnce(&mut Store) -> T) -> T {
        self.stores.with_store(usize::from(key.0[0] >> 4), call)
    }

    fn write(&self, number: u16, version: u64, value: &str) {
        let delta = session(version, value).extract(key(number), &VersionVector::new());
        self.with_store_of(delta.key, |store| store.apply(delta, NOW));
    }

    /// Returns true if the logout may be confirmed.
    fn log_out(&mut self, number: u16) -> bool {
        let (key, body) = (key(number), DeltaBody::End(session(1, VALUE).end(EndReason::Logout)));
        self.with_store_of(key, |store| store.apply(Delta { key, body }, NOW));
        self.flush(Scope::Awaited);
        !self.with_store_of(key, |store| store.has_awaited_changes())
    }

    fn flush(&mut self, scope: Scope) {
        self.log.control.write(&mut self.log.writer, &self.stores, scope);
    }

    /// Restores what may be restored, and returns its keys.
    fn restore(&mut self) -> Vec<SessionKey> {
        let stores = Restoring(&self.stores, RefCell::default());
        let OpenLog { control, writer, .. } = &mut self.log;
        for _ in 0..2 * SHARDS {
            control.review(&Observed {
                peers: BTreeMap::new(),
                is_ready: true,
                has_spread: true,
                has_copies: false,
                now: self.stores.now,
            });
            control.restore(writer, &stores);
            control.write(writer, &stores, Scope::All);
        }
        stores.1.into_inner().into_iter().collect()
    }

    /// Returns true if the log is complete.
    fn stop(mut self) -> bool {
        self.flush(Scope::All);
        self.log.control.complete(&mut self.log.writer, &self.stores)
    }

    fn is_alive(&self, number: u16) -> bool {
        self.with_store_of(key(number), |store| store.session(key(number)).is_some())
    }

    fn has_ended(&self, number: u16) -> bool {
        let key = key(number);
        self.with_store_of(key, |store| matches!(store.get(key), Some(StateRef::Ended(_))))
    }

    fn digests(&self) -> Vec<Digest> {
        self.stores.shards.borrow().iter().map(|shard| shard.store().root()).collect()
    }

    fn problem(&self) -> String {
        let status = self.log.writer.status();
        status.problem.or_else(|| self.log.control.status().problem).unwrap_or_default()
    }
}

fn log_path(dir: &TempDir) -> PathBuf {
    dir.path().join("n1/sessions.log")
}

/// Sessions 1 and 2 begin, 1 is logged out, 3 begins, and 4 begins and is dropped. In a last write,
/// 2 changes.
fn story(dir: &Path) -> Process {
    let mut process = Process::start(dir);
    [1, 2, 4].into_iter().for_each(|number| process.write(number, 1, VALUE));
    process.flush(Scope::All);
    process.write(3, 1, VALUE);
    process.with_store_of(key(4), |store| store.discard_sessions(key(4).slot(), NOW));
    process.flush(Scope::All);
    assert!(process.log_out(1));
    process.write(2, 2, VALUE);
    process.flush(Scope::All);
    process
}

fn with_log(bytes: &[u8]) -> TempDir {
    let dir = TempDir::new().unwrap();
    fs::create_dir(dir.path().join("n1")).unwrap();
    fs::write(log_path(&dir), bytes).unwrap();
    dir
}

fn files_with(dir: &TempDir, prefix: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.path().join("n1")).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.to_string_lossy().contains(prefix)).collect()
}

/// The contents of the logs that could not be read.
fn unreadable(dir: &TempDir) -> Vec<Vec<u8>> {
    files_with(dir, "sessions.unreadable-").iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Stores whose shards take restored sessions, and only note their keys.
struct Restoring<'a>(&'a Loading, RefCell<BTreeSet<SessionKey>>);

impl Stores for Restoring<'_> {
    fn with_store<T>(&self, shard: usize, call: impl FnOnce(&mut Store) -> T) -> T {
        self.0.with_store(shard, call)
    }

    fn restore_sessions(&self, _: usize, sessions: Vec<Delta>) -> bool {
        self.1.borrow_mut().extend(sessions.iter().map(|session| session.key));
        true
    }

    fn now(&self) -> Time {
        self.0.now
    }

    fn handle_log_progress(&self) {}
}

/// Tests rule log-whole-states (J1).
#[test]
fn each_process_continues_where_the_last_one_crashed() {
    let dir = TempDir::new().unwrap();
    let mut digests = story(dir.path()).digests();
    for number in 10..13 {
        let mut process = Process::start(dir.path());
        assert_eq!((process.digests(), process.problem()), (digests, String::new()));
        process.write(number, 1, VALUE);
        process.flush(Scope::All);
        digests = process.digests();
        process.write(99, 1, "not synced");
    }
}

#[test]
fn the_golden_logs_are_read_whole() {
    let written = TempDir::new().unwrap();
    drop(story(written.path()));
    if let Some(path) = std::env::var_os("REPLICA_NEW_GOLDEN_LOG") {
        fs::copy(log_path(&written), path).unwrap();
    }
    assert_eq!(file::FORMAT, 2, "add a golden log for the new format, and keep this one");
    for dir in [FORMAT_1, GOLDEN].map(with_log) {
        // The first process writes the log anew in the present format.
        for process in std::iter::repeat_with(|| Process::start(dir.path())).take(2) {
            assert_eq!(process.problem(), "");
            assert!(process.has_ended(1) && !process.is_alive(4));
            for (number, version) in [(2, 2), (3, 1)] {
                let found =
                    process.with_store_of(key(number), |it| it.session(key(number)).cloned());
                assert_eq!(found, Some(session(version, VALUE)));
            }
            assert_eq!(fs::read(log_path(&dir)).unwrap()[..16], GOLDEN[..16]);
        }
    }
    assert_eq!(fs::read(log_path(&written)).unwrap().len(), GOLDEN.len(), "new format?");
}

/// What a process finds in this log: `None` if it cannot be used, else whether its end is torn.
fn read_damaged(dir: &TempDir, bytes: &[u8]) -> Option<bool> {
    // Some file systems sync a file that is overwritten.
    fs::remove_file(log_path(dir)).unwrap();
    fs::write(log_path(dir), bytes).unwrap();
    let options = Options { shards: SHARDS, ..Options::new(Incarnation(1), "n1".into()) };
    let mut reader = Reader::open(fs::File::open(log_path(dir)).unwrap(), &keys(&[1])).ok()?;
    let content = Content::read(&mut reader, &options, NOW).ok()?;
    let get = |number| content.shards.iter().find_map(|shard| shard.store().get(key(number)));
    assert!(matches!(get(1), Some(StateRef::Ended(_))), "the logout is undone");
    assert!(get(2).is_some() && get(3).is_some(), "more than the last write is lost");
    Some(reader.torn_bytes() > 0)
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_log_that_is_cut_at_any_byte_loses_its_last_write_or_is_refused() {
    let dir = with_log(&[]);
    let found: Vec<_> = (0..=GOLDEN.len()).map(|end| read_damaged(&dir, &GOLDEN[..end])).collect();
    assert_eq!(found.last(), Some(&Some(false)));
    assert_eq!(BTreeSet::from_iter(found), [None, Some(false), Some(true)].into());
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_change_of_any_byte_is_noticed_and_undoes_no_logout() {
    let dir = with_log(&[]);
    let changed = |at: usize| {
        let mut bytes = GOLDEN.to_vec();
        bytes[at] ^= 1 << (at % 8);
        read_damaged(&dir, &bytes)
    };
    let found: BTreeSet<_> = (0..GOLDEN.len()).map(changed).collect();
    assert_eq!(found, [None, Some(true)].into());
}

/// A power loss may keep any of the pages that were not synced.
#[test]
fn a_torn_end_is_cut_off_and_the_log_continues() {
    for tail in [&[0; 5_000][..], &[0xff; 3], &GOLDEN[file::HEADER_BYTES..]] {
        let dir = with_log(&[GOLDEN, tail].concat());
        let mut process = Process::start(dir.path());
        let expected = format!("had a torn end of {} bytes", tail.len());
        assert!(process.problem().contains(&expected), "{}", process.problem());
        assert!(process.log_out(2));
        drop(process);
        let process = Process::start(dir.path());
        assert!(process.has_ended(2) && process.is_alive(3) && process.problem().is_empty());
    }
}

#[test]
fn a_log_that_cannot_be_read_is_set_aside_with_its_reason() {
    let changed = |at: usize, byte| [&GOLDEN[..at], &[byte], &GOLDEN[at + 1..]].concat();
    for (bytes, token_key, reason) in [
        (changed(15, 3), 1, "has format 3, and this release reads up to 2"),
        (changed(100, !GOLDEN[100]), 1, "is damaged at byte 72"),
        (GOLDEN.to_vec(), 2, "was written with another cluster's name or secret"),
        (Vec::new(), 1, "is damaged at byte 0"),
    ] {
        let dir = with_log(&bytes);
        let mut process = Process::start_with(dir.path(), &[token_key], NOW);
        assert!(process.problem().contains(reason), "{}", process.problem());
        assert_eq!(unreadable(&dir), [bytes]);
        assert!(!process.is_alive(2) && process.log_out(2));
        drop(process);
        assert!(Process::start_with(dir.path(), &[token_key], NOW).has_ended(2));
    }
}

#[test]
fn files_are_private_and_show_no_user_value_or_key() {
    let dir = TempDir::new().unwrap();
    story(dir.path()).stop();
    let log = fs::read(log_path(&dir)).unwrap();
    for secret in [USER, VALUE, "theme", "a-session-ke"] {
        assert!(!log.windows(secret.len()).any(|part| part == secret.as_bytes()), "{secret}");
    }
    #[cfg(unix)]
    for path in [log_path(&dir), dir.path().join("n1")] {
        assert_eq!(transport::exposed_permissions(&path.metadata().unwrap()), None, "{path:?}");
    }
}

#[test]
fn a_log_survives_the_rotation_of_the_secret() {
    let dir = with_log(GOLDEN);
    for token_keys in [&[1, 2][..], &[2, 1], &[2]] {
        let process = Process::start_with(dir.path(), token_keys, NOW);
        assert!(process.has_ended(1) && process.is_alive(2), "{token_keys:?}");
        process.stop();
    }
}

/// Tests rule set-aside-at-start (J4).
#[test]
fn of_a_log_that_is_too_old_only_the_ends_count() {
    let dir = with_log(GOLDEN);
    for now in [NOW.plus(HOUR_MS + 1), NOW] {
        let mut process = Process::start_with(dir.path(), &[1], now);
        assert!(process.has_ended(1) && !process.is_alive(2));
        assert_eq!(process.restore(), []);
    }
}

/// Tests rules set-aside-at-start (J4), all-ends-first (J6).
#[test]
fn sessions_from_ahead_of_the_clock_are_set_aside_until_it_is_right() {
    let dir = with_log(GOLDEN);
    let mut process = Process::start_with(dir.path(), &[1], NOW.minus(60_000));
    assert!(process.has_ended(1) && !process.is_alive(2));
    assert_eq!(process.restore(), []);
    drop(process);
    let mut process = Process::start(dir.path());
    assert_eq!(files_with(&dir, "sessions.aside-").len(), 1);
    assert_eq!(process.restore(), [key(2), key(3)]);
    assert_eq!(files_with(&dir, "sessions.aside-").len(), 0);
}

/// A process that could not write the file for its sessions, and what was in the way.
fn with_sessions_in_memory() -> (TempDir, Process, PathBuf) {
    let dir = with_log(GOLDEN);
    let early = NOW.minus(60_000);
    drop(Process::start_with(dir.path(), &[1], early));
    let [file] = &files_with(&dir, "sessions.aside-")[..] else { panic!("there is one file") };
    // Not even root writes to a folder.
    let dir = with_log(GOLDEN);
    let obstacle = dir.path().join("n1").join(file.file_name().unwrap());
    fs::create_dir(&obstacle).unwrap();
    let process = Process::start_with(dir.path(), &[1], early);
    (dir, process, obstacle)
}

#[test]
fn sessions_that_wait_in_memory_are_written_at_a_stop() {
    let (dir, process, obstacle) = with_sessions_in_memory();
    fs::remove_dir(obstacle).unwrap();
    assert!(process.stop());
    assert_eq!(Process::start(dir.path()).restore(), [key(2), key(3)]);
}

#[test]
fn sessions_that_cannot_be_set_aside_on_the_disk_wait_in_memory() {
    let (_dir, mut process, _) = with_sessions_in_memory();
    process.stores.now = NOW;
    assert_eq!(process.restore(), [key(2), key(3)]);
}

#[test]
fn a_damaged_file_of_sessions_is_reported() {
    let dir = with_log(GOLDEN);
    drop(Process::start_with(dir.path(), &[1], NOW.minus(60_000)));
    let file = files_with(&dir, "sessions.aside-").remove(0);
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    let mut process = Process::start(dir.path());
    assert_eq!(process.restore(), [key(2)]);
    assert!(process.problem().contains("their file is damaged"), "{}", process.problem());
}

/// Tests rule keep-tombstones (T3). If the log kept the deadline of the forgotten tombstone, the
/// node would refuse the new session, which has the same one.
#[test]
fn a_tombstone_that_a_wrong_clock_dropped_neither_revives_nor_blocks_a_session() {
    let dir = TempDir::new().unwrap();
    let process = story(dir.path());
    process.with_store_of(key(1), |store| store.sweep(NOW.plus(48 * HOUR_MS), 100));
    assert!(!process.has_ended(1));
    process.stop();
    let process = Process::start(dir.path());
    assert!(!process.is_alive(1) && process.is_alive(2));
    let same_slot = 1 + Slot::COUNT;
    assert_eq!(key(same_slot).slot(), key(1).slot());
    process.write(same_slot, 1, VALUE);
    assert!(process.is_alive(same_slot));
}

/// Tests rule outdated-states-leave (J11).
#[test]
fn bound_unreadable_kept() {
    let dir = TempDir::new().unwrap();
    let process = Process::start(dir.path());
    let limit = (std::time::UNIX_EPOCH.elapsed().unwrap() - folder::UNREADABLE_KEPT).as_millis();
    let old = (limit - 1).to_string();
    let young = (limit + u128::from(HOUR_MS)).to_string();
    for (time, content) in [(old.as_str(), "old"), (&young, "young"), ("1.copy", "renamed")] {
        fs::write(dir.path().join(format!("n1/sessions.unreadable-{time}")), content).unwrap();
    }
    process.log.writer.delete_old_unreadable_logs();
    let mut left = unreadable(&dir);
    left.sort();
    assert_eq!(left, [b"renamed".to_vec(), b"young".to_vec()]);
}

#[test]
fn after_a_failed_write_there_is_no_log_until_a_new_one_is_complete() {
    let dir = with_log(GOLDEN);
    let mut process = Process::start(dir.path());
    process.log.writer.fail(&std::io::ErrorKind::StorageFull.into());
    assert!(process.log_out(2) && !log_path(&dir).exists());
    assert!(process.problem().contains("(no storage space), so sessions do not survive"));
    assert!(process.stop());
    let process = Process::start(dir.path());
    assert!(process.has_ended(2) && process.is_alive(3));
}

#[test]
fn no_logout_is_confirmed_while_the_log_can_be_neither_written_nor_deleted() {
    let dir = with_log(GOLDEN);
    let mut process = Process::start(dir.path());
    // Not even root deletes a folder as a file.
    fs::remove_file(log_path(&dir)).unwrap();
    fs::create_dir(log_path(&dir)).unwrap();
    process.log.writer.fail(&std::io::ErrorKind::ReadOnlyFilesystem.into());
    assert!(!process.log_out(2));
    assert!(process.problem().contains("so logouts fail"), "{}", process.problem());
    fs::remove_dir(log_path(&dir)).unwrap();
    assert!(process.log_out(2));
}

#[test]
fn without_a_folder_the_node_runs_and_writes_once_it_can() {
    let dir = TempDir::new().unwrap();
    let blocked = dir.path().join("blocked");
    fs::write(&blocked, "").unwrap();
    assert!(!Process::start(&blocked).stop(), "a stop says that it leaves no log");
    let mut process = Process::start(&blocked);
    assert!(process.problem().contains("give persistence.dir a writable disk"));
    process.write(2, 1, VALUE);
    assert!(process.log_out(1));
    fs::remove_file(&blocked).unwrap();
    process.stop();
    assert!(Process::start(&blocked).is_alive(2));
}

#[cfg(any(target_os = "linux", target_os = "macos"))]
#[test]
fn a_denied_access_names_the_owner_of_the_folder_and_the_user_of_the_process() {
    use std::os::unix::fs::{MetadataExt as _, chown};

    let dir = with_log(GOLDEN);
    let mut process = Process::start(dir.path());
    let folder = dir.path().join("n1");
    let user = folder.metadata().unwrap().uid();
    // Only root can give a folder away.
    let owner = if chown(&folder, Some(65_532), None).is_ok() { 65_532 } else { user };
    let mut expect_named = |path: &Path, owner: u32| {
        process.log.writer.fail(&std::io::ErrorKind::PermissionDenied.into());
        let problem = process.problem();
        let named =
            format!("{path:?} belongs to user {owner}, and this process runs as user {user};");
        assert!(problem.contains(&named) && !problem.contains("free space"), "{problem}");
    };
    expect_named(&folder, owner);
    fs::remove_dir_all(&folder).unwrap();
    expect_named(dir.path(), user);
}

/// The second process does not wait for a renewal, so the first looks paused to it.
#[test]
fn a_process_whose_folder_was_taken_over_leaves_the_log_alone_and_confirms_no_logout() {
    let dir = with_log(GOLDEN);
    let start = || {
        let folder = Folder::without_shared_locks(dir.path(), Duration::ZERO).unwrap();
        Process::start_in(folder, &[1], NOW)
    };
    let mut paused = start();
    assert!(paused.log_out(2));
    let next = start();
    assert!(next.has_ended(2) && next.is_alive(3));
    let log = fs::read(log_path(&dir)).unwrap();

    assert!(!paused.log_out(3));
    assert!(paused.problem().contains("another process uses its folder"), "{}", paused.problem());
    drop(paused);
    assert_eq!(fs::read(log_path(&dir)).unwrap(), log);
    next.write(5, 1, VALUE);
    assert!(next.stop());
    assert!(start().is_alive(5));
}

/// Its log would lack the logouts that other nodes hand over, and a restore would rely on it.
/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn a_process_whose_claim_was_revoked_cannot_continue() {
    for is_revoked in [false, true] {
        let dir = with_log(GOLDEN);
        let folder = Folder::without_shared_locks(dir.path(), Duration::ZERO).unwrap();
        let mut paused = Process::start_in(folder, &[1], NOW);
        if is_revoked {
            claim::revoke_abandoned(&dir.path().join("n1/owner"), Duration::ZERO).unwrap();
        } else {
            paused.log.writer.fail(&std::io::Error::other("the disk is full"));
        }
        assert_eq!(paused.log_out(3), !is_revoked);
        let fatal = Fatal::new();
        paused.log.control.close();
        paused.log.control.run(paused.log.writer, &paused.stores, &fatal);
        assert_eq!(fatal.subscribe().borrow().is_some(), is_revoked);
    }
}

/// Tests rule no-second-cluster (G11).
#[test]
fn bound_foreign_log_wait_ms() {
    let dir = with_log(GOLDEN);
    for (max_age_ms, wait_ms) in [(720 * HOUR_MS, FOREIGN_LOG_WAIT_MS), (60_000, 60_000)] {
        // A time in the future counts as now.
        let written = std::time::SystemTime::now() + Duration::from_hours(1);
        fs::File::options()
            .write(true)
            .open(log_path(&dir))
            .unwrap()
            .set_modified(written)
            .unwrap();
        let (log, _) = OpenLog::open(LogSettings {
            folder: Folder::of(dir.path(), "n1".parse().unwrap()).unwrap(),
            keys: Arc::new(ReadMostly::new(keys(&[2]))),
            options: Options { shards: SHARDS, ..Options::new(Incarnation(1), "n1".into()) },
            max_age_ms,
            restores_without_all: false,
            is_alone: false,
            now: NOW,
        });
        assert_eq!(log.foreign_log_expires, Some(NOW.plus(wait_ms)));
    }
}
