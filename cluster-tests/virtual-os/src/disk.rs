//! The disk of a machine is a real folder. Each sync records what a power loss would leave of it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use fastrand::Rng;

use crate::lock;
use crate::machine::Machine;
use crate::scheduler::Thread;

/// The files of a disk that is in no machine, by their relative paths.
pub type DiskImage = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Debug, Default)]
pub(crate) struct Disk {
    root: PathBuf,
    sync_time: Duration,
    is_full: bool,
    /// By inode.
    synced: BTreeMap<u64, Synced>,
}

/// A file or folder at its last sync.
#[derive(Debug)]
struct Synced {
    /// While it is open, the system gives its inode to no other file.
    file: File,
    bytes: Vec<u8>,
    entries: BTreeMap<PathBuf, u64>,
}

impl Machine {
    /// Makes the new folder `root` the disk of this machine, with this content.
    pub fn mount(&self, root: &Path, image: &DiskImage) -> io::Result<()> {
        let mut disk = lock(&self.disk);
        disk.root = root.to_owned();
        fs::create_dir(root)?;
        for (path, bytes) in image {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap_or(root))?;
            fs::write(&path, bytes)?;
            // The real time must not enter the run.
            File::open(path)?.set_modified(UNIX_EPOCH + self.wall())?;
        }
        disk.record_tree(root)
    }

    /// Sets how long a sync blocks its thread.
    pub fn set_sync_time(&self, time: Duration) {
        lock(&self.disk).sync_time = time;
    }

    /// On a full disk the sync of a file fails, as on file systems that allocate late.
    pub fn set_disk_full(&self, is_full: bool) {
        lock(&self.disk).is_full = is_full;
    }

    /// Everything that was written, synced or not.
    pub fn disk_image(&self) -> io::Result<DiskImage> {
        let root = lock(&self.disk).root.clone();
        let mut copy = Disk { root: root.clone(), ..Disk::default() };
        copy.record_tree(&root)?;
        copy.image(&mut Rng::with_seed(0))
    }

    /// What was synced, and the beginning of what was appended since.
    pub fn disk_image_after_power_loss(&self, random: &mut Rng) -> io::Result<DiskImage> {
        lock(&self.disk).image(random)
    }
}

pub(crate) fn sync(thread: &'static Thread, descriptor: i32) -> io::Result<()> {
    let time = lock(&thread.machine.disk).sync_time;
    thread.sleep(time);
    let path = PathBuf::from(format!("/proc/self/fd/{descriptor}"));
    let mut disk = lock(&thread.machine.disk);
    if disk.is_full && path.is_file() {
        return Err(io::Error::from_raw_os_error(libc::ENOSPC));
    }
    disk.record(&path)
}

impl Disk {
    /// Returns the inode at `path`, which is empty until its first sync.
    fn open(&mut self, path: &Path) -> io::Result<(u64, &mut Synced)> {
        let file = File::open(path)?;
        let inode = file.metadata()?.ino();
        let empty = Synced { file, bytes: Vec::new(), entries: BTreeMap::new() };
        Ok((inode, self.synced.entry(inode).or_insert(empty)))
    }

    fn record(&mut self, path: &Path) -> io::Result<()> {
        if path.is_file() {
            self.open(path)?.1.bytes = fs::read(path)?;
            return Ok(());
        }
        let mut entries = BTreeMap::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            entries.insert(entry.file_name().into(), self.open(&entry.path())?.0);
        }
        self.open(path)?.1.entries = entries;
        Ok(())
    }

    fn record_tree(&mut self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                self.record_tree(&entry?.path())?;
            }
        }
        self.record(path)
    }

    fn image(&self, random: &mut Rng) -> io::Result<DiskImage> {
        let mut image = DiskImage::new();
        let mut pending = vec![(PathBuf::new(), fs::metadata(&self.root)?.ino())];
        while let Some((path, inode)) = pending.pop() {
            let Synced { file, bytes, entries } = &self.synced[&inode];
            pending.extend(entries.iter().map(|(name, inode)| (path.join(name), *inode)));
            let metadata = file.metadata()?;
            if metadata.is_file() {
                let appended = (metadata.len() as usize).saturating_sub(bytes.len());
                let mut torn = vec![0; random.usize(..=appended)];
                file.read_exact_at(&mut torn, bytes.len() as u64)?;
                image.insert(path, [&bytes[..], &torn].concat());
            }
        }
        Ok(image)
    }
}
