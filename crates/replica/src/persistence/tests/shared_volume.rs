//! Which folders nodes without names take, and which logs they borrow, after other nodes have left.

use std::time::SystemTime;

use super::*;

/// The folders of a cluster. Each write to a log is one second later than the write before.
struct Volume {
    dir: TempDir,
    running: BTreeMap<char, (u64, Process)>,
    epoch: u64,
    written: SystemTime,
    /// The memory of each shard of the next process.
    bytes_max: usize,
    copies: Copies,
}

impl Volume {
    /// A cluster of `members`. Only the `holders` have a session.
    fn new(members: &str, holders: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let mut volume = Self {
            dir,
            running: BTreeMap::new(),
            epoch: 0,
            written: SystemTime::UNIX_EPOCH,
            bytes_max: 1 << 20,
            copies: Copies::All,
        };
        members.chars().for_each(|name| volume.start(name));
        volume.log_view(members);
        for name in holders.chars() {
            volume.running[&name].1.write(1, 1, VALUE);
            volume.flush(name);
        }
        volume
    }

    /// Starts a process, which is no member yet.
    fn start(&mut self, name: char) {
        let start = getrandom::u64().unwrap() | 1 << 63;
        let text = name.to_string();
        let mut folder = Folder::of(self.dir.path(), text.parse().unwrap()).unwrap();
        folder.is_latest_free = true;
        let (log, shards) = OpenLog::open(LogSettings {
            folder,
            keys: Arc::new(ReadMostly::new(keys(&[1]))),
            options: Options {
                shards: SHARDS,
                bytes_max: self.bytes_max,
                ..Options::new(Incarnation(start), (*text).into())
            },
            max_age_ms: HOUR_MS,
            restores_without_all: false,
            is_alone: false,
            now: NOW,
        });
        let stores = Loading { shards: RefCell::new(shards), now: NOW };
        self.running.insert(name, (start, Process { log, stores }));
        self.note_write(name);
    }

    /// The `members`, which are sorted, log that they are the cluster.
    fn log_view(&mut self, members: &str) {
        self.epoch += 1;
        let names = members.chars().map(|name| name.to_string().as_str().into());
        let mut view = View { epoch: self.epoch, ..View::fixed(names, self.copies) };
        for (member, name) in view.members.iter_mut().zip(members.chars()) {
            member.start = self.running[&name].0;
        }
        for name in members.chars() {
            self.running[&name].1.log.control.prepare_for(&view, NOW);
            self.flush(name);
        }
    }

    /// A node hands its session over, the other nodes log its departure, and then it exits.
    fn leave(&mut self, name: char) {
        let (_, leaver) = self.running.remove(&name).unwrap();
        leaver.with_store_of(key(1), |store| store.discard_sessions(key(1).slot(), NOW));
        self.log_view(&String::from_iter(self.running.keys()));
        self.exit(name, leaver);
    }

    fn exit(&mut self, name: char, Process { log, stores }: Process) {
        log.control.close();
        assert!(log.control.run(log.writer, &stores, &Fatal::new()));
        self.note_write(name);
    }

    fn flush(&mut self, name: char) {
        self.running.get_mut(&name).unwrap().1.flush(Scope::All);
        self.note_write(name);
    }

    fn note_write(&mut self, name: char) {
        self.written += Duration::from_secs(1);
        let path = self.dir.path().join(format!("{name}/sessions.log"));
        fs::File::options().write(true).open(path).unwrap().set_modified(self.written).unwrap();
    }

    /// All nodes crash, and one starts again. It is the only member, and restores what it can.
    fn crash_and_restore_on(&mut self, name: char) -> Vec<SessionKey> {
        self.running.clear();
        self.restore_on(name)
    }

    fn restore_on(&mut self, name: char) -> Vec<SessionKey> {
        self.start(name);
        self.log_view(&name.to_string());
        self.process(name).restore()
    }

    fn process(&mut self, name: char) -> &mut Process {
        &mut self.running.get_mut(&name).unwrap().1
    }

    /// All nodes crash. Returns the folders that `count` new nodes take, sorted.
    fn crash_and_take(&mut self, count: usize) -> String {
        self.running.clear();
        let take = || take_latest_free(self.dir.path(), &keys(&[1]));
        let taken: Vec<Folder> = std::iter::from_fn(take).take(count).collect();
        let names: BTreeSet<&str> = taken.iter().map(|folder| folder.name().as_str()).collect();
        String::from_iter(names)
    }
}

#[test]
fn nodes_that_share_a_volume_take_the_latest_free_folder() {
    let dir = TempDir::new().unwrap();
    let take = || take_latest_free(dir.path(), &keys(&[1]));
    assert!(take().is_none());
    for (name, age) in [("old", 60), ("new", 1)] {
        let folder = Folder::of(dir.path(), name.parse().unwrap()).unwrap();
        let written = SystemTime::now() - Duration::from_secs(age);
        fs::File::create(folder.log_path()).unwrap().set_modified(written).unwrap();
    }
    fs::create_dir(dir.path().join("other")).unwrap();
    let taken: Vec<Folder> = std::iter::from_fn(take).collect();
    assert_eq!(taken.iter().map(|it| it.name().as_str()).collect::<Vec<_>>(), ["new", "old"]);
}

/// In `primary-backup`, a node that stays may hold no session. A restore needs its log all the same.
#[test]
fn after_scaling_down_and_a_crash_nodes_take_the_folders_of_those_that_stayed() {
    for holders in ["abcde", "ad", "c", ""] {
        let mut volume = Volume::new("abcde", holders);
        volume.leave('b');
        volume.leave('d');
        assert_eq!(volume.crash_and_take(3), "ace", "{holders:?} held a session");
        assert_eq!(volume.crash_and_take(9), "abcde", "no folder is left unused");
    }
}

#[test]
fn a_crash_loop_keeps_its_folders_although_a_node_that_has_left_exits_late() {
    let mut volume = Volume::new("abc", "abc");
    volume.leave('b');
    for _ in 0..3 {
        assert_eq!(volume.crash_and_take(2), "ac");
        // Their logs are empty now, because the sessions are set aside.
        volume.start('a');
        volume.start('c');
        volume.note_write('b');
    }
}

#[test]
fn a_node_that_never_joined_leaves_the_last_choice() {
    let mut volume = Volume::new("ab", "a");
    volume.start('c');
    assert_eq!(volume.crash_and_take(2), "ab");
}

#[test]
fn after_a_full_stop_the_last_node_comes_first_and_one_that_was_killed_earlier_comes_last() {
    let mut volume = Volume::new("abcd", "abcd");
    volume.running.remove(&'d');
    volume.log_view("abc");
    volume.leave('a');
    volume.leave('c');
    assert_eq!(volume.crash_and_take(1), "b");
    assert_eq!(volume.crash_and_take(3), "abc");
}

/// The other nodes have exited before they could log its departure, so they will wait for its log.
#[test]
fn an_emptied_log_that_a_restore_needs_comes_before_those_of_earlier_nodes() {
    let mut volume = Volume::new("abcde", "abcde");
    volume.running.remove(&'e');
    volume.leave('d');
    let (_, last) = volume.running.remove(&'b').unwrap();
    last.with_store_of(key(1), |store| store.discard_sessions(key(1).slot(), NOW));
    volume.exit('b', last);
    assert_eq!(volume.crash_and_take(3), "abc");
}

/// Each node has session 1. Only `b` has session 2, and only `c` the logout of session 1.
fn with_different_logs() -> Volume {
    let mut volume = Volume::new("abc", "abc");
    volume.process('b').write(2, 1, VALUE);
    volume.flush('b');
    assert!(volume.process('c').log_out(1));
    volume
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn a_node_brings_the_sessions_and_the_logouts_of_the_free_folders() {
    let mut volume = with_different_logs();
    let path = volume.dir.path().join("b/sessions.log");
    let before = fs::read(&path).unwrap();
    assert!(volume.crash_and_restore_on('a').contains(&key(2)));
    assert!(volume.process('a').has_ended(1));
    assert_eq!(fs::read(&path).unwrap(), before);
    volume.start('b');
    assert_eq!(volume.process('b').problem(), "");
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn what_a_node_has_borrowed_survives_its_crash() {
    let mut volume = with_different_logs();
    volume.running.clear();
    volume.start('a');
    for name in ["b", "c"] {
        fs::remove_dir_all(volume.dir.path().join(name)).unwrap();
    }
    assert!(volume.crash_and_restore_on('a').contains(&key(2)));
    assert!(volume.process('a').has_ended(1));
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn a_node_also_borrows_what_a_free_folder_has_set_aside() {
    let mut volume = with_different_logs();
    volume.running.remove(&'b');
    volume.start('b');
    assert!(volume.crash_and_restore_on('a').contains(&key(2)));
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn the_log_of_a_running_node_or_a_damaged_one_stays_missing() {
    let mut volume = with_different_logs();
    volume.running.retain(|name, _| *name == 'c');
    assert_eq!(volume.restore_on('a'), []);

    let path = volume.dir.path().join("c/sessions.log");
    fs::File::options().write(true).open(path).unwrap().set_len(100).unwrap();
    assert_eq!(volume.crash_and_restore_on('a'), []);
    let missing = volume.process('a').log.control.report().missing;
    assert_eq!(Vec::from_iter(missing.into_values()), ["c".into()]);
}

#[test]
fn equal_copies_take_no_further_room() {
    let mut volume = Volume::new("abc", "abc");
    volume.running.clear();
    volume.start('a');
    let files = fs::read_dir(volume.dir.path().join("a")).unwrap().flatten();
    let set_aside = files.filter(|file| file.file_name().to_string_lossy().contains("aside"));
    assert_eq!(set_aside.count(), 1);
    assert_eq!(volume.crash_and_restore_on('a'), [key(1)]);
}

/// One copy of each session. Together they take this share of the memory of the next process.
fn with_sessions_for(percent: usize) -> Volume {
    let mut volume = with_different_logs();
    // So large that roundings do not matter.
    volume.process('a').write(3, 1, &"x".repeat(4_000));
    volume.flush('a');
    let shards = volume.process('a').stores.shards.get_mut();
    let bytes: usize = shards.iter().map(|shard| shard.store().bytes()).sum();
    volume.bytes_max = 3 * bytes * 100 / percent / usize::from(SHARDS);
    volume.copies = Copies::Count(std::num::NonZeroU16::MIN);
    volume
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn a_node_that_would_evict_the_borrowed_sessions_waits_for_other_nodes() {
    let mut volume = with_sessions_for(95);
    assert_eq!(volume.crash_and_restore_on('a'), []);
    assert!(volume.process('a').log.control.report().holds_requests());
    assert!(with_sessions_for(80).crash_and_restore_on('a').contains(&key(2)));
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn the_wait_for_room_outlasts_a_restart() {
    let mut volume = with_sessions_for(200);
    for _ in 0..3 {
        assert_eq!(volume.crash_and_restore_on('a'), []);
    }
    volume.bytes_max *= 3;
    assert!(volume.crash_and_restore_on('a').contains(&key(2)));
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn no_node_waits_for_room_if_each_member_holds_all_sessions() {
    let mut volume = with_sessions_for(400);
    volume.copies = Copies::All;
    assert!(volume.crash_and_restore_on('a').contains(&key(2)));
}

/// Tests rule free-logs-are-borrowed (J12).
#[test]
fn the_claim_of_a_crashed_node_does_not_keep_its_log_from_being_borrowed() {
    let mut volume = with_different_logs();
    fs::write(volume.dir.path().join("c/owner"), [7; 24]).unwrap();
    assert!(volume.crash_and_restore_on('a').contains(&key(2)));
    assert!(volume.process('a').has_ended(1));
}
