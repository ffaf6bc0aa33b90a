//! Reads and writes the [`MemberRecord`] in `node.data_dir`.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use protocol::{MemberName, View};
use serde::Serialize;
use tokio::sync::watch;

use crate::cluster::membership_machine::{LastCluster, MemberRecord};

const FILE: &str = "members.json";

/// The Raft log of the releases that kept it on disk. It stays untouched, so that they still start.
const RAFT_FILE: &str = "raft.redb";

/// The wire version of the last release that wrote [`RAFT_FILE`].
const RAFT_FILE_VERSION: u8 = 4;

/// A task writes each change, if the record is kept.
#[derive(Default)]
pub(super) struct RecordFile(watch::Sender<Option<LastCluster>>);

impl RecordFile {
    /// Reads the record of the node `name`. Without `needs_majority`, only its wire version matters.
    pub(super) fn open(
        data_dir: Option<&Path>,
        name: &MemberName,
        needs_majority: bool,
    ) -> (Self, MemberRecord) {
        let Some(data_dir) = data_dir else { return Default::default() };
        let has_raft_file = data_dir.join(RAFT_FILE).exists();
        if !has_raft_file && !needs_majority {
            return Default::default();
        }
        let path = data_dir.join(FILE);
        let last = read(&path).filter(|last| last.members.contains(name));
        let is_upgraded = last.as_ref().is_some_and(|last| last.wire_version > RAFT_FILE_VERSION);
        let released = (has_raft_file && !is_upgraded).then(|| read_raft_file(data_dir, name));
        let released = released.flatten();
        // A damaged record may have named later members than the Raft file.
        let last = if path.exists() { last } else { released.as_ref().map(LastCluster::of) };
        let peers = released.iter().flat_map(|view| &view.members).filter(|it| it.name != *name);
        let released_peers = peers.filter_map(|member| member.address.parse().ok()).collect();
        let has_history = has_raft_file || path.exists();
        let file = Self::default();
        tokio::spawn(write_changes(path, file.0.subscribe()));
        (file, MemberRecord { is_kept: true, last, has_history, has_raft_file, released_peers })
    }

    pub(super) fn write(&self, last: LastCluster) {
        self.0.send_replace(Some(last));
    }
}

fn read_raft_file(data_dir: &Path, name: &MemberName) -> Option<View> {
    let path = data_dir.join(RAFT_FILE);
    membership::last_released_view(&path, name).unwrap_or_else(|error| {
        tracing::warn!(
            "cannot read the members from {path:?}: {error}. If nodes of release 0.1.0 still run, \
             cluster.seeds must list one of them"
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
        let open = || RecordFile::open(Some(folder.path()), &"a".into(), true);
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
