//! What `node.data_dir` says about the last cluster of this node. Only founding needs it, and only
//! with `without_majority = "refuse"` or beside the Raft files of wire version 4.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use protocol::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use protocol::{MemberName, View};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::config::Address;

const FILE: &str = "members.json";

/// The Raft log of the releases that kept it on disk. It stays untouched, so that they still start.
const RAFT_FILE: &str = "raft.redb";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LastCluster {
    members: BTreeSet<MemberName>,
    wire_version: u8,
}

impl LastCluster {
    fn of(view: &View) -> Self {
        let members = view.members.iter().map(|member| member.name.clone()).collect();
        Self { members, wire_version: view.protocol }
    }
}

#[derive(Debug, Default)]
pub(crate) struct MemberRecord {
    /// A task writes each change; `None` if the record is not needed.
    last: Option<watch::Sender<Option<LastCluster>>>,
    /// True if this node was in a cluster whose members the record may not name.
    has_history: bool,
    has_raft_file: bool,
    /// The other members in the Raft file, while they may still run the release that wrote it.
    released_peers: Vec<Address>,
}

impl MemberRecord {
    /// Reads the record of the node `name`. Without `needs_majority`, only its wire version matters.
    pub(crate) fn open(data_dir: Option<&Path>, name: &MemberName, needs_majority: bool) -> Self {
        let Some(data_dir) = data_dir else { return Self::default() };
        let has_raft_file = data_dir.join(RAFT_FILE).exists();
        if !has_raft_file && !needs_majority {
            return Self::default();
        }
        let path = data_dir.join(FILE);
        let last = read(&path).filter(|last| last.members.contains(name));
        let is_upgraded = last.as_ref().is_some_and(|last| last.wire_version > WIRE_VERSION_MIN);
        let released = (has_raft_file && !is_upgraded).then(|| read_raft_file(data_dir, name));
        let released = released.flatten();
        // A damaged record may have named later members than the Raft file.
        let last = if path.exists() { last } else { released.as_ref().map(LastCluster::of) };
        let peers = released.iter().flat_map(|view| &view.members).filter(|it| it.name != *name);
        let released_peers = peers.filter_map(|member| member.address.parse().ok()).collect();
        let has_history = has_raft_file || path.exists();
        let (sender, changes) = watch::channel(last);
        tokio::spawn(write_changes(path, changes));
        Self { last: Some(sender), has_history, has_raft_file, released_peers }
    }

    /// Records a view in which this node is a member.
    pub(super) fn write(&self, view: &View) {
        let Some(last) = &self.last else { return };
        let new = Some(LastCluster::of(view));
        last.send_if_modified(|last| std::mem::replace(last, new.clone()) != new);
    }

    /// The newest wire version, unless the previous release ran here and nobody has upgraded since.
    pub(super) fn founding_version(&self) -> u8 {
        if !self.has_raft_file {
            return WIRE_VERSION;
        }
        self.last().map_or(WIRE_VERSION_MIN, |last| last.wire_version.min(WIRE_VERSION))
    }

    /// True if these nodes are a majority of the recorded members. Without a record, all `expect`
    /// nodes are needed; and at least two, if this node may have had peers.
    pub(super) fn is_majority(&self, names: &BTreeSet<MemberName>, expect: usize) -> bool {
        match self.last() {
            Some(last) => 2 * last.members.intersection(names).count() > last.members.len(),
            None => names.len() >= expect.max(1 + usize::from(self.has_history)),
        }
    }

    /// The number of recorded members.
    pub(super) fn size(&self) -> Option<usize> {
        self.last().map(|last| last.members.len())
    }

    pub(super) fn released_peers(&self) -> &[Address] {
        &self.released_peers
    }

    fn last(&self) -> Option<LastCluster> {
        self.last.as_ref()?.borrow().clone()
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
    use protocol::Copies;

    use super::*;

    fn names(letters: &str) -> BTreeSet<MemberName> {
        letters.chars().map(|letter| letter.to_string().as_str().into()).collect()
    }

    /// Tests rule lowest-name-founds (G1).
    #[tokio::test]
    async fn a_restarted_minority_is_no_majority_whatever_expect_says() {
        let folder = tempfile::tempdir().unwrap();
        let open = || MemberRecord::open(Some(folder.path()), &"a".into(), true);
        let record = open();
        assert!(record.is_majority(&names("abc"), 3) && !record.is_majority(&names("ab"), 3));
        record.write(&View::fixed(names("abcdefg"), Copies::All));
        while !folder.path().join(FILE).exists() {
            tokio::task::yield_now().await;
        }
        assert!(!open().is_majority(&names("abcxyz"), 3));
        assert!(open().is_majority(&names("abcd"), 7));
        std::fs::write(folder.path().join(FILE), "{").unwrap();
        assert!(!open().is_majority(&names("a"), 1), "a damaged record may have named others");
    }

    #[tokio::test]
    async fn a_directory_of_the_previous_release_keeps_its_wire_version_until_the_upgrade() {
        let folder = tempfile::tempdir().unwrap();
        let open = || MemberRecord::open(Some(folder.path()), &"a".into(), false);
        assert_eq!(open().founding_version(), WIRE_VERSION);
        std::fs::write(folder.path().join(RAFT_FILE), "").unwrap();
        let record = open();
        assert_eq!(record.founding_version(), WIRE_VERSION_MIN);
        record.write(&View { protocol: WIRE_VERSION, ..View::fixed(names("a"), Copies::All) });
        assert_eq!(record.founding_version(), WIRE_VERSION);
    }
}
