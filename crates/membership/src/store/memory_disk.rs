//! A simulated disk for tests. It can fill up, fail, or end the process at any write; after a
//! crash it keeps what was synced, and a random part of the rest.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use redb::{Builder, Database, DatabaseError, StorageBackend};

use super::OpenStoreError;
use super::disk::Disk;

/// The fault to simulate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// Writes work.
    #[default]
    None,
    /// After this many more writes, syncs and length changes, all further ones fail.
    CrashAfter(u64),
    /// Every write fails for lack of space.
    Full,
}

/// The files of one Raft directory. Clones share the disk.
#[derive(Clone, Debug)]
pub(crate) struct MemoryDisk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Debug)]
struct DiskState {
    next_fault: DiskFault,
    /// Duration of each sync.
    sync: Duration,
    /// Number of slowed syncs.
    slow_syncs: u64,
    files: [FileImage; 3],
    /// Writes, syncs and length changes so far.
    writes: u64,
    rng: fastrand::Rng,
}

#[derive(Clone, Debug, Default)]
struct FileImage {
    /// Content as the process sees it.
    current: Vec<u8>,
    /// Content that survives a crash.
    synced: Vec<u8>,
    /// Changes since the last sync.
    pending: Vec<PendingChange>,
}

#[derive(Clone, Debug)]
enum PendingChange {
    Write(usize, Vec<u8>),
    Length(usize),
}

impl FileImage {
    fn apply(bytes: &mut Vec<u8>, change: &PendingChange) {
        match change {
            PendingChange::Write(offset, data) => {
                let end = offset + data.len();
                if bytes.len() < end {
                    bytes.resize(end, 0);
                }
                bytes[*offset..end].copy_from_slice(data);
            }
            PendingChange::Length(length) => bytes.resize(*length, 0),
        }
    }

    fn change(&mut self, change: PendingChange) {
        Self::apply(&mut self.current, &change);
        self.pending.push(change);
    }

    fn sync(&mut self) {
        self.synced.clone_from(&self.current);
        self.pending.clear();
    }

    /// Power loss: each change since the last sync reached the disk or not, a write perhaps in
    /// part. Nothing after a lost length change survives.
    fn crash(&mut self, rng: &mut fastrand::Rng) {
        let mut bytes = std::mem::take(&mut self.synced);
        for change in std::mem::take(&mut self.pending) {
            match (rng.u8(0..4), change) {
                (0, PendingChange::Write(..)) => {}
                (1, PendingChange::Write(offset, data)) => {
                    // A sector of 512 bytes is atomic.
                    let kept = rng.usize(0..=data.len() / 512) * 512;
                    let data = data[..kept.min(data.len())].to_vec();
                    Self::apply(&mut bytes, &PendingChange::Write(offset, data));
                }
                (0, PendingChange::Length(_)) => break,
                (_, change) => Self::apply(&mut bytes, &change),
            }
        }
        self.current.clone_from(&bytes);
        self.synced = bytes;
    }
}

const DATABASE: usize = 0;
const WITNESS: usize = 1;
/// The database before it is renamed.
const NEW: usize = 2;

impl MemoryDisk {
    pub(crate) fn new(seed: u64) -> Self {
        let state = DiskState {
            next_fault: DiskFault::None,
            sync: Duration::ZERO,
            slow_syncs: 0,
            files: [FileImage::default(), FileImage::default(), FileImage::default()],
            writes: 0,
            rng: fastrand::Rng::with_seed(seed),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    pub(crate) fn set_fault(&self, next_fault: DiskFault) {
        self.state.lock().next_fault = next_fault;
    }

    /// Sets the duration of each sync.
    pub(crate) fn set_sync_delay(&self, sync: Duration) {
        self.state.lock().sync = sync;
    }

    pub(crate) fn slow_syncs(&self) -> u64 {
        self.state.lock().slow_syncs
    }

    pub(crate) fn next_fault(&self) -> DiskFault {
        self.state.lock().next_fault
    }

    pub(crate) fn writes(&self) -> u64 {
        self.state.lock().writes
    }

    /// Simulates a power loss and makes the disk usable again.
    pub(crate) fn crash(&self) {
        let DiskState { next_fault, files, rng, .. } = &mut *self.state.lock();
        *next_fault = DiskFault::None;
        files.iter_mut().for_each(|file| file.crash(rng));
    }

    /// Copies the disk.
    pub(crate) fn copy(&self, seed: u64) -> Self {
        let copy = Self::new(seed);
        copy.state.lock().files = self.state.lock().files.clone();
        copy
    }

    pub(crate) fn database_bytes(&self) -> Vec<u8> {
        self.state.lock().files[DATABASE].current.clone()
    }

    pub(crate) fn set_database_bytes(&self, bytes: Vec<u8>) {
        let file = &mut self.state.lock().files[DATABASE];
        file.synced.clone_from(&bytes);
        file.current = bytes;
        file.pending.clear();
    }

    fn backend(&self, file: usize) -> MemoryFile {
        MemoryFile { disk: self.clone(), file }
    }
}

impl Disk for MemoryDisk {
    fn lock(&self) -> Result<(), OpenStoreError> {
        Ok(())
    }

    fn unlock(&self) {}

    fn directory(&self) -> PathBuf {
        ".".into()
    }

    fn database(&self, builder: &Builder) -> Result<Database, DatabaseError> {
        let exists = !self.state.lock().files[DATABASE].current.is_empty();
        if !exists {
            self.state.lock().files[NEW] = FileImage::default();
            builder.create_with_backend(self.backend(NEW))?.close()?;
            let new = self.state.lock().files[NEW].clone();
            // A rename is atomic.
            MemoryFile::write(&self.backend(DATABASE), |image| *image = new)?;
        }
        builder.create_with_backend(self.backend(DATABASE))
    }

    fn witness(&self) -> Result<Box<dyn StorageBackend>, OpenStoreError> {
        Ok(Box::new(self.backend(WITNESS)))
    }
}

#[derive(Debug)]
struct MemoryFile {
    disk: MemoryDisk,
    file: usize,
}

impl MemoryFile {
    fn write(&self, act: impl FnOnce(&mut FileImage)) -> io::Result<()> {
        let DiskState { next_fault, files, writes, .. } = &mut *self.disk.state.lock();
        match next_fault {
            DiskFault::None => {}
            DiskFault::Full => return Err(ErrorKind::StorageFull.into()),
            DiskFault::CrashAfter(0) => return Err(io::Error::other("the process has ended")),
            DiskFault::CrashAfter(left) => *left -= 1,
        }
        *writes += 1;
        act(&mut files[self.file]);
        Ok(())
    }
}

impl StorageBackend for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.state.lock().files[self.file].current.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let state = self.disk.state.lock();
        let from = usize::try_from(offset).map_err(io::Error::other)?;
        let bytes = state.files[self.file].current.get(from..from.saturating_add(out.len()));
        out.copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        Self::write(self, |image| image.change(PendingChange::Length(len)))
    }

    fn sync_data(&self) -> io::Result<()> {
        let sync = self.disk.state.lock().sync;
        if !sync.is_zero() {
            let until = Instant::now() + sync;
            while let Some(left) = until.checked_duration_since(Instant::now()) {
                std::thread::park_timeout(left);
            }
            self.disk.state.lock().slow_syncs += 1;
        }
        Self::write(self, FileImage::sync)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        Self::write(self, |image| image.change(PendingChange::Write(offset, data.to_vec())))
    }
}
