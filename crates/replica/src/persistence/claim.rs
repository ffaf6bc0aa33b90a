//! Keeps a second process out of a folder on a network volume, where each machine may see only its
//! own file locks: NFS with `nolock`, and most FUSE file systems.
//!
//! The file `owner` has a random token, and a number that its process raises several times a second.
//! A process takes the file over if it has stopped changing. Its owner may only be paused, so an
//! owner also checks the file before it relies on a write. A process that only wants to read the log
//! *revokes* such a claim: that stops a paused owner too, and keeps no next owner out.
//!
//! Each access opens the file anew, because only that makes NFS ask the server.

use std::convert::Infallible;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use super::folder::{in_use, unless_missing};
use crate::system::private_file;

/// How long a claim must stay unchanged to count as abandoned. A start after a crash waits this long.
pub(super) const ABANDONED_AFTER: Duration = Duration::from_secs(5);

/// A starting process needs this long to learn that a folder is in use.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

const _: () = assert!(ABANDONED_AFTER.as_millis() >= 10 * RENEWAL_INTERVAL.as_millis());

type Token = [u8; 16];

/// The token of a revoked claim.
const REVOKED: Token = [0; 16];

/// The claim of this process. Dropping it frees the folder.
pub(super) struct Claim {
    path: PathBuf,
    token: Token,
    is_taken_over: bool,
    /// The thread that renews the claim ends with this.
    _renewal: mpsc::Sender<Infallible>,
}

impl Claim {
    /// Blocks. The error is `WouldBlock` if another process has the claim.
    pub(super) fn take(path: PathBuf, abandoned_after: Duration) -> io::Result<Self> {
        let is_taken_over = remove_abandoned(&path, abandoned_after)?;
        let mut token = Token::default();
        getrandom::fill(&mut token).map_err(io::Error::other)?;
        // A new file, which a late renewal of the previous owner cannot reach.
        let mut file = match private_file().write(true).create_new(true).open(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(in_use()),
            created => created,
        }?;
        file.write_all(&token)?;
        file.sync_data()?;
        let renewal = keep_renewing(path.clone(), token)?;
        let claim = Self { path, token, is_taken_over, _renewal: renewal };
        if is_taken_over {
            // Another process may be removing the same abandoned file, and hit ours instead.
            thread::sleep(RENEWAL_INTERVAL);
        }
        if claim.is_held() { Ok(claim) } else { Err(in_use()) }
    }

    /// True if the previous owner did not free the folder, and may still have its files open.
    pub(super) const fn is_taken_over(&self) -> bool {
        self.is_taken_over
    }

    /// Reads the file. If this is true, the next owner finds all that was synced before.
    pub(super) fn is_held(&self) -> bool {
        match fs::read(&self.path) {
            Ok(content) => content.starts_with(&self.token),
            // Other errors, such as too many open files, say nothing about the owner.
            Err(error) => {
                !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle)
            }
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.is_held() {
            // A file that stays only delays the next process.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Watches the claim of another process. False if there is none.
fn remove_abandoned(path: &Path, abandoned_after: Duration) -> io::Result<bool> {
    let first = match unless_missing(fs::read(path)) {
        // NFS answers so if the file is replaced during the read.
        Err(error) if error.kind() == ErrorKind::StaleNetworkFileHandle => Err(in_use()),
        read => read,
    }?;
    let Some(first) = first else { return Ok(false) };
    watch(path, &first, abandoned_after)?;
    unless_missing(fs::remove_file(path))?;
    Ok(true)
}

/// Fails unless the claim keeps its `first` content for that time, or is revoked.
fn watch(path: &Path, first: &[u8], abandoned_after: Duration) -> io::Result<()> {
    let began = Instant::now();
    let mut content = first.to_vec();
    while !content.starts_with(&REVOKED) {
        if content != first {
            return Err(in_use());
        }
        if began.elapsed() >= abandoned_after {
            break;
        }
        thread::sleep(RENEWAL_INTERVAL);
        content = fs::read(path).map_err(|_| in_use())?;
    }
    Ok(())
}

/// Blocks. Afterwards the log has all that the owner of an abandoned claim has ever confirmed.
pub(super) fn revoke_abandoned(path: &Path, abandoned_after: Duration) -> io::Result<()> {
    // Opened first, so that the write cannot reach the file of a new owner.
    let mut file = OpenOptions::new().write(true).open(path)?;
    watch(path, &fs::read(path)?, abandoned_after)?;
    file.write_all(&REVOKED)?;
    file.sync_data()
}

/// True if the folder has no claim, or a revoked one.
pub(super) fn is_unclaimed(path: &Path) -> bool {
    unless_missing(fs::read(path))
        .is_ok_and(|claim| claim.is_none_or(|it| it.starts_with(&REVOKED)))
}

/// A thread of its own, because the log may be busy for seconds, as when it is loaded.
fn keep_renewing(path: PathBuf, token: Token) -> io::Result<mpsc::Sender<Infallible>> {
    let (sender, receiver) = mpsc::channel();
    thread::Builder::new().name("replica-claim".to_owned()).spawn(move || {
        let mut number: u64 = 0;
        while receiver.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            number += 1;
            // The log reports a disk that fails, and a claim that is lost.
            let _ = renew(&path, token, number);
        }
    })?;
    Ok(sender)
}

fn renew(path: &Path, token: Token, number: u64) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut found = Token::default();
    file.read_exact(&mut found)?;
    if found == token { file.write_all(&number.to_be_bytes()) } else { Ok(()) }
}
