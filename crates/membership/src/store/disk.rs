//! Access to the files of a Raft directory. A trait, so that tests can use a disk that fails and
//! loses data.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{Builder, Database, DatabaseError, StorageBackend};

use super::OpenStoreError;

/// The files of one Raft directory, reopened after each failed write.
pub(crate) trait Disk: Send + Sync {
    /// Locks the directory against other processes until [`Self::unlock`]. Does nothing if it is
    /// already locked.
    fn lock(&self) -> Result<(), OpenStoreError>;
    /// Releases the lock.
    fn unlock(&self);
    /// Path of the database, for messages.
    fn file(&self) -> PathBuf {
        self.directory().join("raft.redb")
    }
    /// Path of the directory, for messages.
    fn directory(&self) -> PathBuf;
    /// Opens or creates the database.
    fn database(&self, builder: &Builder) -> Result<Database, DatabaseError>;
    /// Opens or creates the witness.
    fn witness(&self) -> Result<Box<dyn StorageBackend>, OpenStoreError>;
}

/// A directory in the file system.
pub(super) struct Directory {
    path: PathBuf,
    /// Held while the directory is locked.
    lock: Mutex<Option<File>>,
}

impl Directory {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), lock: Mutex::new(None) }
    }
}

impl Disk for Directory {
    fn lock(&self) -> Result<(), OpenStoreError> {
        let mut lock = self.lock.lock();
        if lock.is_some() {
            return Ok(());
        }
        let failed = |file: &Path| {
            let file = file.to_owned();
            move |source| OpenStoreError::Io { file, source }
        };
        fs::create_dir_all(&self.path).map_err(failed(&self.path))?;
        let path = self.path.join("raft.lock");
        let file = open(&path).map_err(failed(&path))?;
        match file.try_lock() {
            Ok(()) => *lock = Some(file),
            Err(TryLockError::WouldBlock) => {
                return Err(OpenStoreError::InUse { directory: self.path.clone() });
            }
            Err(TryLockError::Error(source)) => return Err(failed(&path)(source)),
        }
        Ok(())
    }

    fn unlock(&self) {
        *self.lock.lock() = None;
    }

    fn directory(&self) -> PathBuf {
        self.path.clone()
    }

    fn database(&self, builder: &Builder) -> Result<Database, DatabaseError> {
        let (file, new) = (self.file(), self.path.join("raft.redb.new"));
        if !file.try_exists()? {
            // Create it under another name and rename it, so that a crash in between leaves nothing
            // that looks damaged.
            if new.try_exists()? {
                fs::remove_file(&new)?;
            }
            builder.create(&new)?.close()?;
            fs::rename(&new, &file)?;
        }
        let database = builder.create(&file)?;
        File::open(&self.path)?.sync_all()?;
        Ok(database)
    }

    fn witness(&self) -> Result<Box<dyn StorageBackend>, OpenStoreError> {
        let file = self.path.join("raft.witness");
        let failed = |source| OpenStoreError::Io { file: file.clone(), source };
        let opened = open(&file).map_err(failed)?;
        Ok(Box::new(FileBackend::new(opened).map_err(io::Error::other).map_err(failed)?))
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)
}
