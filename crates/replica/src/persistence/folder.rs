//! The folder of one node in `persistence.dir`. It has the node's name, and one process locks it.
//!
//! ```text
//! lock                       empty
//! owner                      on a network volume: the claim of the running process
//! key                        the key of a node without a secret
//! clock                      the time of the cluster, and of the machine
//! members                    the list of the members that count
//! sessions.log               the log
//! sessions.new               its successor, during a compaction
//! sessions.aside-ID          sessions that wait for the logs of other nodes
//! sessions.unreadable-TIME   a log that could not be read
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use session::ABSOLUTE_TIMEOUT_MS_MAX;
use transport::NodeName;

use super::claim::{ABANDONED_AFTER, Claim, is_unclaimed, revoke_abandoned};
use crate::system::{is_local_volume, owner_and_user, private_dir, private_file, sync_dir};

const LOCK: &str = "lock";
const OWNER: &str = "owner";
const KEY: &str = "key";
const NEW_KEY: &str = "key.new";
const CLOCK: &str = "clock";
const MEMBERS: &str = "members";
const LOG: &str = "sessions.log";
const NEW_LOG: &str = "sessions.new";
const SET_ASIDE: &str = "sessions.aside-";
const UNREADABLE_LOG: &str = "sessions.unreadable-";

/// An unreadable log is kept for this time. No `persistence.max_age` lets an older one be restored.
pub(super) const UNREADABLE_KEPT: Duration = Duration::from_millis(ABSOLUTE_TIMEOUT_MS_MAX);

const NOT_LOCKED: &str = "its folder cannot be locked";
const IN_USE: &str = "another process uses its folder; stop one of the two";

/// How long a process waits for its predecessor to end, for example after a rebuild.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Folder {
    path: PathBuf,
    name: NodeName,
    volume: Volume,
    /// `None` while the folder cannot be created or locked. Its files are then left alone.
    lock: Option<Lock>,
    /// No log is written until this is in its file: the next process could not read it.
    unsaved_key: Option<[u8; 32]>,
    /// True while the log has lost its name, and a power loss could still undo that.
    is_retiring: bool,
    /// True if the node has taken this folder because no free one was written later.
    pub(super) is_latest_free: bool,
}

struct Lock {
    /// Only on a volume that other machines may use.
    claim: Option<Claim>,
    _file: File,
}

/// How a volume keeps processes apart. Tests have others than [`Volume::SYSTEM`].
#[derive(Clone, Copy)]
struct Volume {
    try_lock: fn(&File) -> Result<(), TryLockError>,
    is_local: fn(&Path) -> bool,
    abandoned_after: Duration,
}

impl Volume {
    const SYSTEM: Self = Self {
        try_lock: File::try_lock,
        is_local: is_local_volume,
        abandoned_after: ABANDONED_AFTER,
    };
}

/// Another process has the folder.
#[derive(Debug)]
pub(crate) struct InUse;

pub(super) fn in_use() -> io::Error {
    io::Error::new(ErrorKind::WouldBlock, IN_USE)
}

impl Folder {
    /// The folder of the node `name`. Blocks. If the disk fails, the log reports it and tries again.
    pub(crate) fn of(dir: &Path, name: NodeName) -> Result<Self, InUse> {
        let mut folder = Self::unlocked(dir, name);
        let until = Instant::now() + LOCK_TIMEOUT;
        while folder.lock().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            if Instant::now() >= until {
                return Err(InUse);
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }
        Ok(folder)
    }

    /// The folders that nodes have used in `dir`. None of them is locked yet.
    pub(super) fn all_in(dir: &Path) -> Vec<Self> {
        let mut folders = Vec::new();
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Some(Ok(name)) = entry.file_name().to_str().map(str::parse) else { continue };
            let path = entry.path();
            match path.join(LOCK).try_exists() {
                Ok(true) => folders.push(Self::unlocked(dir, name)),
                Err(error) if error.kind() != ErrorKind::NotADirectory => {
                    let remedy =
                        access_remedy(&error, &path).unwrap_or_else(|| "repair it".to_owned());
                    tracing::warn!(
                        "cannot open {path:?} ({error}); if a node has saved sessions there, they \
                         are not restored; {remedy}"
                    );
                }
                Ok(false) | Err(_) => {}
            }
        }
        folders
    }

    /// The folder of another node in the same `persistence.dir`, not locked.
    pub(super) fn neighbour(&self, name: &str) -> Option<Self> {
        Some(Self::unlocked(self.path.parent()?, name.parse().ok()?))
    }

    fn unlocked(dir: &Path, name: NodeName) -> Self {
        let path = dir.join(name.as_str());
        Self {
            path,
            name,
            volume: Volume::SYSTEM,
            lock: None,
            unsaved_key: None,
            is_retiring: false,
            is_latest_free: false,
        }
    }

    pub(crate) const fn name(&self) -> &NodeName {
        &self.name
    }

    /// `None` unless this process has the folder.
    pub(crate) fn clock_path(&self) -> Option<PathBuf> {
        self.lock.is_some().then(|| self.path.join(CLOCK))
    }

    /// `None` unless this process has the folder.
    pub(crate) fn members_path(&self) -> Option<PathBuf> {
        self.lock.is_some().then(|| self.path.join(MEMBERS))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn log_path(&self) -> PathBuf {
        self.path.join(LOG)
    }

    /// On a network volume, this reads a file.
    pub(super) fn is_locked(&self) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.claim.as_ref().is_none_or(Claim::is_held))
    }

    /// True if another process has taken over the folder, or has revoked the claim of this one.
    pub(super) fn is_lost(&self) -> bool {
        self.lock.is_some() && !self.is_locked()
    }

    /// Fails unless this process has the folder. A sync before that check reaches the next process.
    pub(super) fn check_lock(&self) -> io::Result<()> {
        match self.lock {
            None => Err(io::Error::other(NOT_LOCKED)),
            Some(_) if self.is_locked() => Ok(()),
            Some(_) => Err(io::Error::other(IN_USE)),
        }
    }

    /// Creates and locks the folder, unless that is done.
    pub(super) fn lock(&mut self) -> io::Result<()> {
        if self.is_locked() {
            return Ok(());
        }
        // The files now belong to the process that has taken over, even after it has ended.
        if self.lock.is_some() {
            return Err(in_use());
        }
        create_private_dir(&self.path, sync_dir)?;
        let path = self.path.join(LOCK);
        // On a read-only disk, the log can still be read.
        let file = create(&path).or_else(|error| File::open(&path).map_err(|_| error))?;
        self.try_lock(&file).map_err(|error| match error {
            TryLockError::Error(error) => {
                io::Error::other(format!("the volume must support file locks: {error}"))
            }
            TryLockError::WouldBlock => in_use(),
        })?;
        self.lock = Some(Lock { claim: self.claim()?, _file: file });
        self.delete_new();
        Ok(())
    }

    /// Waits out a process that only [asks whether the folder is free](Self::is_free).
    fn try_lock(&self, file: &File) -> Result<(), TryLockError> {
        let until = Instant::now() + LOCK_TIMEOUT;
        loop {
            let locked = (self.volume.try_lock)(file);
            let is_held = matches!(locked, Err(TryLockError::WouldBlock));
            if !is_held || !self.has_no_owner() || Instant::now() >= until {
                return locked;
            }
            // Two processes that take the folder must not keep meeting each other's questions.
            let share = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
            std::thread::sleep(LOCK_POLL_INTERVAL.mul_f64(share));
        }
    }

    /// True if no process has the folder. On a network volume, a crashed process still has it: it
    /// may only be paused.
    pub(super) fn is_free(&self) -> bool {
        self.has_no_owner() && is_unclaimed(&self.path.join(OWNER))
    }

    /// The same, after it has revoked the claim of a process that has crashed or is paused. Blocks.
    pub(super) fn free_if_abandoned(&self) -> bool {
        if self.has_no_owner() {
            // A claim that stays keeps the folder in use.
            let _ = revoke_abandoned(&self.path.join(OWNER), self.volume.abandoned_after);
        }
        self.is_free()
    }

    /// Takes a shared lock for a moment, which only the lock of an owner prevents.
    fn has_no_owner(&self) -> bool {
        File::open(self.path.join(LOCK)).is_ok_and(|file| file.try_lock_shared().is_ok())
    }

    fn claim(&self) -> io::Result<Option<Claim>> {
        if (self.volume.is_local)(&self.path) {
            return Ok(None);
        }
        let path = self.path.join(OWNER);
        match Claim::take(path.clone(), self.volume.abandoned_after) {
            Ok(claim) => Ok(Some(claim)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(in_use()),
            // A disk that is full or read-only must not cost the sessions in the log.
            Err(error) => {
                tracing::warn!(
                    "cannot write {path:?} ({error}), so only a file lock keeps other machines out \
                     of this folder; give persistence.dir a writable disk with free space, and \
                     restart this node"
                );
                Ok(None)
            }
        }
    }

    /// `None` if there is no log.
    pub(super) fn open_to_read(&self) -> io::Result<Option<File>> {
        let Some(log) = unless_missing(File::open(self.log_path()))? else { return Ok(None) };
        self.check_lock().map(|()| Some(log))
    }

    pub(super) fn open_to_write(&self) -> io::Result<File> {
        let claim = self.lock.as_ref().and_then(|lock| lock.claim.as_ref());
        if claim.is_some_and(Claim::is_taken_over) {
            // The previous owner may wake up. It then writes to a file that has no name.
            let mut copy = create(&self.path.join(NEW_LOG))?;
            io::copy(&mut File::open(self.log_path())?, &mut copy)?;
            copy.sync_all()?;
            self.switch_to_new()?;
        }
        OpenOptions::new().write(true).open(self.log_path())
    }

    pub(super) fn create_new(&mut self) -> io::Result<File> {
        self.check_lock()?;
        self.save_key()?;
        create(&self.path.join(NEW_LOG))
    }

    /// The new log replaces the present one.
    pub(super) fn switch_to_new(&self) -> io::Result<()> {
        self.check_lock()?;
        fs::rename(self.path.join(NEW_LOG), self.log_path())?;
        sync_dir(&self.path)
    }

    pub(super) fn delete_new(&self) {
        if self.is_locked() {
            // It is never read, and the next compaction overwrites it.
            let _ = fs::remove_file(self.path.join(NEW_LOG));
        }
    }

    pub(super) fn create_set_aside(&self, id: u64) -> io::Result<File> {
        create(&self.set_aside_path(id))
    }

    pub(super) fn open_set_aside(&self, id: u64) -> io::Result<File> {
        File::open(self.set_aside_path(id))
    }

    /// A file that stays is reported as damaged.
    pub(super) fn delete_set_aside(&self, id: u64) {
        let _ = fs::remove_file(self.set_aside_path(id));
    }

    /// A file that stays is never read: the log does not list it.
    pub(super) fn delete_set_aside_except(&self, ids: &BTreeSet<u64>) {
        let kept: Vec<PathBuf> = ids.iter().map(|id| self.set_aside_path(*id)).collect();
        let entries = fs::read_dir(&self.path).ok().filter(|_| self.is_locked());
        for entry in entries.into_iter().flatten().flatten() {
            let is_set_aside = entry.file_name().to_string_lossy().starts_with(SET_ASIDE);
            if is_set_aside && !kept.contains(&entry.path()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    fn set_aside_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("{SET_ASIDE}{id:016x}"))
    }

    /// Afterwards the names of its files survive a power loss.
    pub(super) fn sync(&self) -> io::Result<()> {
        sync_dir(&self.path)
    }

    /// Afterwards no process finds the log, also after a power loss.
    pub(super) fn delete_log(&mut self) -> io::Result<()> {
        self.retire_log(|log| fs::remove_file(log), sync_dir)
    }

    /// The same, but an operator still finds it.
    pub(super) fn set_log_aside(&mut self) -> io::Result<()> {
        let aside = self.unreadable_path("sessions");
        self.retire_log(|log| fs::rename(log, aside), sync_dir)
    }

    /// Deletes the logs that were set aside as unreadable more than [`UNREADABLE_KEPT`] ago.
    // Rule outdated-states-leave (J11).
    pub(super) fn delete_old_unreadable_logs(&self) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let entries = fs::read_dir(&self.path).ok().filter(|_| self.is_locked());
        for entry in entries.into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(Ok(ms)) = name.strip_prefix(UNREADABLE_LOG).map(str::parse) else { continue };
            if now.saturating_sub(Duration::from_millis(ms)) <= UNREADABLE_KEPT {
                continue;
            }
            let path = entry.path();
            match fs::remove_file(&path) {
                Ok(()) => tracing::info!("deleted {path:?}, which is too old to be restored"),
                Err(error) => {
                    tracing::warn!("cannot delete {path:?} ({error}); delete it yourself");
                }
            }
        }
    }

    fn unreadable_path(&self, name: &str) -> PathBuf {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        self.path.join(format!("{name}.unreadable-{now}"))
    }

    fn retire_log(
        &mut self,
        retire: impl FnOnce(&Path) -> io::Result<()>,
        sync: fn(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let log = self.log_path();
        // A read-only disk refuses even to delete what does not exist.
        if unless_missing(fs::symlink_metadata(&log))?.is_some() {
            self.check_lock()?;
            retire(&log)?;
            self.is_retiring = true;
        }
        if self.is_retiring {
            // An operator may have deleted the folder.
            unless_missing(sync(&self.path))?;
            self.is_retiring = false;
        }
        Ok(())
    }

    /// A key that lasts, for a node without a secret. If the folder has none, it is `fresh`, and
    /// is saved before the first log.
    #[cfg(any(feature = "local", test))]
    pub(crate) fn lasting_key(&mut self, fresh: [u8; 32]) -> [u8; 32] {
        let path = self.path.join(KEY);
        let read = if self.is_locked() { unless_missing(fs::read(&path)) } else { Ok(None) };
        let bytes = read.unwrap_or_else(|error| {
            tracing::error!("cannot read {path:?}; check its owner: {error}");
            None
        });
        let kept = bytes.and_then(|bytes| bytes.try_into().ok());
        self.unsaved_key = kept.is_none().then_some(fresh);
        kept.unwrap_or(fresh)
    }

    fn save_key(&mut self) -> io::Result<()> {
        let Some(key) = &self.unsaved_key else { return Ok(()) };
        let new = self.path.join(NEW_KEY);
        let path = self.path.join(KEY);
        let mut file = create(&new)?;
        file.write_all(key)?;
        file.sync_all()?;
        // A key that could not be read may still be repaired, and its log with it.
        unless_missing(fs::rename(&path, self.unreadable_path(KEY)))?;
        fs::rename(new, path)?;
        sync_dir(&self.path)?;
        self.unsaved_key = None;
        Ok(())
    }
}

pub(super) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// What to do if `error` says that this process may not use `path`; `None` for other errors.
pub(super) fn access_remedy(error: &io::Error, path: &Path) -> Option<String> {
    if error.kind() != ErrorKind::PermissionDenied {
        return None;
    }
    // The path may not exist yet, or lie in a folder that this process cannot enter.
    for path in std::path::absolute(path).ok()?.ancestors() {
        if let Some((owner, user)) = owner_and_user(path) {
            return Some(format!(
                "{path:?} belongs to user {owner}, and this process runs as user {user}; run it as \
                 a user who may read and write everything in persistence.dir"
            ));
        }
    }
    None
}

/// An empty file that only its owner can read.
fn create(path: &Path) -> io::Result<File> {
    private_file().write(true).create(true).truncate(true).open(path)
}

/// A new folder survives a power loss only once its parent is synced.
fn create_private_dir(path: &Path, sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    // The last parent of a relative path is empty, and cannot be opened.
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|folder| !folder.is_dir()).count();
    private_dir().recursive(true).create(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(sync)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    impl Folder {
        /// The folder of `n1` on a volume where no process sees the locks of another.
        pub(crate) fn without_shared_locks(
            dir: &Path,
            abandoned_after: Duration,
        ) -> io::Result<Self> {
            let mut folder = Self::unlocked(dir, "n1".parse().expect("it is a name"));
            folder.volume = Volume { try_lock: |_| Ok(()), is_local: |_| false, abandoned_after };
            folder.lock().map(|()| folder)
        }
    }

    #[test]
    fn the_parent_of_each_new_folder_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        let mut synced = Vec::new();
        let mut sync = |path: &Path| {
            synced.push(path.to_owned());
            sync_dir(path)
        };
        let path = dir.path().join("a/b/n1");
        create_private_dir(&path, &mut sync).unwrap();
        create_private_dir(&path, &mut sync).unwrap();
        assert_eq!(synced, ["a/b", "a", ""].map(|name| dir.path().join(name)));
    }

    #[test]
    fn a_volume_without_locks_gets_no_log_and_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = Folder::unlocked(dir.path(), "n1".parse().unwrap());
        folder.volume.try_lock = |_| Err(TryLockError::Error(ErrorKind::Unsupported.into()));
        assert!(folder.lock().unwrap_err().to_string().contains("must support file locks"));
        assert!(folder.create_new().is_err());
    }

    /// Longer than any test, so that a busy machine makes no claim look abandoned.
    const NEVER: Duration = Duration::from_secs(3_600);

    #[test]
    fn without_shared_locks_a_folder_is_in_use_until_its_owner_frees_it() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Folder::without_shared_locks(dir.path(), NEVER);
        let first = open().unwrap();
        assert_eq!(open().err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
        assert!(first.is_locked());
        drop(first);
        assert!(open().unwrap().is_locked());
    }

    #[test]
    fn the_claim_of_a_crashed_process_is_taken_over_by_one_of_several() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("n1")).unwrap();
        fs::write(dir.path().join("n1").join(OWNER), [7; 24]).unwrap();
        let open = || Folder::without_shared_locks(dir.path(), Duration::from_millis(500));
        let folders = std::thread::scope(|scope| {
            [(); 3].map(|()| scope.spawn(open)).map(|thread| thread.join().unwrap())
        });
        assert_eq!(folders.iter().flatten().filter(|folder| folder.is_locked()).count(), 1);
    }

    #[test]
    fn a_claim_that_cannot_be_written_costs_no_log() {
        let dir = tempfile::tempdir().unwrap();
        // Not even root writes to a folder.
        fs::create_dir_all(dir.path().join("n1").join(OWNER)).unwrap();
        let folder = Folder::without_shared_locks(dir.path(), NEVER).unwrap();
        fs::write(folder.log_path(), "sessions").unwrap();
        assert!(folder.open_to_read().unwrap().is_some());
    }

    /// Tests rule ends-synced-first (J2).
    #[test]
    fn a_log_in_a_folder_that_cannot_be_locked_is_not_gone() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = Folder::unlocked(dir.path(), "n1".parse().unwrap());
        assert!(folder.open_to_read().unwrap().is_none());
        assert!(folder.set_log_aside().is_ok(), "there is no log");
        fs::create_dir(&folder.path).unwrap();
        fs::write(folder.log_path(), "sessions").unwrap();
        assert!(folder.set_log_aside().is_err() && folder.delete_log().is_err());
        assert!(folder.log_path().exists());
        assert!(folder.open_to_read().is_err(), "the start says that it is not restored");
    }

    /// Tests rule ends-synced-first (J2).
    #[test]
    fn a_deleted_log_is_not_gone_until_its_folder_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = folder(dir.path());
        fs::write(folder.log_path(), "sessions").unwrap();
        let mut delete = |sync| folder.retire_log(|log| fs::remove_file(log), sync).is_ok();
        let fail: fn(&Path) -> io::Result<()> = |_| Err(io::Error::other("the disk fails"));
        assert_eq!([fail, fail, sync_dir, fail].map(&mut delete), [false, false, true, true]);
    }

    /// Tests rule free-logs-are-borrowed (J12).
    #[test]
    fn a_process_that_asks_whether_a_folder_is_free_keeps_no_owner_out() {
        let dir = tempfile::tempdir().unwrap();
        drop(folder(dir.path()));
        let mut owner = Folder::unlocked(dir.path(), "n1".parse().unwrap());
        // The first attempt meets the question.
        owner.volume.try_lock = |file| {
            static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
            let is_first = ATTEMPTS.fetch_add(1, Ordering::Relaxed) == 0;
            if is_first { Err(TryLockError::WouldBlock) } else { file.try_lock() }
        };
        assert!(owner.is_free());
        owner.lock().unwrap();
        assert!(!owner.is_free());
    }

    /// Tests rule free-logs-are-borrowed (J12).
    #[test]
    fn without_shared_locks_the_folder_of_a_running_process_is_not_free() {
        let dir = tempfile::tempdir().unwrap();
        let mut other = Folder::unlocked(dir.path(), "n1".parse().unwrap());
        other.volume.abandoned_after = NEVER;
        let owner = Folder::without_shared_locks(dir.path(), NEVER).unwrap();
        assert!(!other.free_if_abandoned() && owner.is_locked());
        drop(owner);
        assert!(other.is_free());
    }

    /// Tests rule free-logs-are-borrowed (J12).
    #[test]
    fn a_revoked_claim_stops_its_paused_owner_and_keeps_no_next_one_out() {
        let dir = tempfile::tempdir().unwrap();
        let mut other = Folder::unlocked(dir.path(), "n1".parse().unwrap());
        // So the owner counts as paused.
        other.volume.abandoned_after = Duration::ZERO;
        let paused = Folder::without_shared_locks(dir.path(), NEVER).unwrap();
        assert!(other.free_if_abandoned() && paused.check_lock().is_err());

        let next = Folder::without_shared_locks(dir.path(), NEVER).unwrap();
        let claim = next.lock.as_ref().and_then(|lock| lock.claim.as_ref()).unwrap();
        assert!(claim.is_taken_over(), "it copies the log, which the paused owner still has open");
        drop(paused);
        assert!(next.is_locked() && !other.is_free());
    }

    fn folder(dir: &Path) -> Folder {
        Folder::of(dir, "n1".parse().unwrap()).unwrap()
    }

    #[test]
    fn a_key_of_the_wrong_length_is_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = folder(dir.path());
        fs::write(folder.path.join(KEY), [1; 33]).unwrap();
        assert_eq!(folder.lasting_key([2; 32]), [2; 32]);
        folder.create_new().unwrap();
        assert_eq!(folder.lasting_key([3; 32]), [2; 32]);
        let mut files = fs::read_dir(&folder.path).unwrap().flatten();
        assert!(files.any(|file| fs::read(file.path()).unwrap() == [1; 33]));
    }

    #[test]
    fn no_log_is_begun_until_its_key_is_saved() {
        let dir = tempfile::tempdir().unwrap();
        let mut folder = folder(dir.path());
        // Not even root writes to a folder.
        fs::create_dir(folder.path.join(NEW_KEY)).unwrap();
        assert_eq!(folder.lasting_key([2; 32]), [2; 32]);
        assert!(folder.create_new().is_err());
        fs::remove_dir(folder.path.join(NEW_KEY)).unwrap();
        folder.create_new().unwrap();
        assert_eq!(folder.lasting_key([3; 32]), [2; 32]);
    }
}
