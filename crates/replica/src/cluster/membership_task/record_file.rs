//! Reads and writes the [`MemberRecord`] in `node.data_dir`.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use membership_machine::{LastCluster, MemberRecord};
use protocol::{MemberName, View};
use serde::Serialize;
use tokio::sync::watch;

const FILE: &str = "members.json";

/// The Raft log of the releases that kept it on disk. It stays untouched, so that they still start.
const RAFT_FILE: &str = "raft.redb";

/// A task writes each change, if the record is kept.
#[derive(Default)]
pub(super) struct RecordFile(watch::Sender<Option<LastCluster>>);

impl RecordFile {
    /// Reads the record of the node `name`.
    pub(super) fn open(data_dir: &Path, name: &MemberName) -> (Self, MemberRecord) {
        let path = data_dir.join(FILE);
        let has_raft_file = data_dir.join(RAFT_FILE).exists();
        let has_history = has_raft_file || path.exists();
        // Even a damaged record rules the Raft file out: it may have named later members.
        let last = if has_raft_file && !path.exists() {
            read_raft_file(data_dir, name).as_ref().map(LastCluster::of)
        } else {
            read(&path).filter(|last| last.members.contains(name))
        };
        let file = Self::default();
        tokio::spawn(write_changes(path, file.0.subscribe()));
        (file, MemberRecord { is_kept: true, last, has_history })
    }

    pub(super) fn write(&self, last: LastCluster) {
        self.0.send_replace(Some(last));
    }
}

fn read_raft_file(data_dir: &Path, name: &MemberName) -> Option<View> {
    let path = data_dir.join(RAFT_FILE);
    membership::last_released_view(&path, name).unwrap_or_else(|error| {
        tracing::warn!(
            "cannot read the members from {path:?}, so all expected nodes must start: {error}"
        );
        None
    })
}

fn read(path: &Path) -> Option<LastCluster> {
    let read = std::fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    if let Err(error) = &read
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("cannot read {path:?}; it will be written again: {error}");
    }
    read.ok()
}

async fn write_changes(path: PathBuf, mut changes: watch::Receiver<Option<LastCluster>>) {
    while changes.changed().await.is_ok() {
        let last = changes.borrow_and_update().clone();
        let to = path.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || write(&to, &last)).await {
            tracing::error!("cannot write {path:?}; check the disk: {error}");
        }
    }
}

/// Replaces the file as a whole.
fn write(path: &Path, last: &impl Serialize) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = std::fs::File::create(&new)?;
    file.write_all(&serde_json::to_vec(last)?)?;
    file.sync_all()?;
    std::fs::rename(new, path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use protocol::Copies;

    use super::*;

    fn names(letters: &str) -> BTreeSet<MemberName> {
        letters.chars().map(|letter| letter.to_string().as_str().into()).collect()
    }

    /// Tests rule lowest-name-founds (G1).
    #[tokio::test]
    async fn a_restarted_minority_is_no_majority_whatever_expect_says() {
        let folder = tempfile::tempdir().unwrap();
        let open = || RecordFile::open(folder.path(), &"a".into());
        let (file, mut record) = open();
        assert!(record.is_majority(&names("abc"), 3) && !record.is_majority(&names("ab"), 3));
        file.write(record.update(&View::fixed(names("abcdefg"), Copies::All)).unwrap());
        while !folder.path().join(FILE).exists() {
            tokio::task::yield_now().await;
        }
        assert!(!open().1.is_majority(&names("abcxyz"), 3));
        assert!(open().1.is_majority(&names("abcd"), 7));
        std::fs::write(folder.path().join(FILE), "{").unwrap();
        assert!(!open().1.is_majority(&names("a"), 1), "a damaged record may have named others");
    }
}
