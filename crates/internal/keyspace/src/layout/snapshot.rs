//! The records of a key as a node without a copy has fetched and edited them.
//!
//! `records/snapshots.rs` takes and uses snapshots. Their state is here because a [`Record`] points
//! to the snapshot from which it was read.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use session::{Edit, HybridTime};
use tokio::time::Instant;

use crate::host::outcomes::Deferred;
use crate::host::sessions::RecordId;
use crate::layout::record::Record;
use crate::limits::GROUP_BYTES_MAX;

pub(crate) type SharedSnapshot = Arc<Mutex<Snapshot>>;

#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// The snapshot serves the commands that have arrived before this time. `None` once it is
    /// closed.
    pub(crate) serves_before: Option<Instant>,
    /// Locked while the fetch is under way.
    pub(crate) fetch: Arc<tokio::sync::RwLock<()>>,
    pub(crate) is_fetched: bool,
    pub(crate) drafts: BTreeMap<RecordId, Draft>,
    /// Orders the edits until an owner stamps them.
    pub(crate) clock: HybridTime,
}

#[derive(Debug)]
pub(crate) struct Draft {
    /// The record with all local edits. Its version is the last one that an owner has reported.
    pub(crate) record: Record,
    /// The edits of the next commit.
    pub(crate) unsent: Vec<Edit>,
    /// The outcome of the last commit. It fails if an earlier commit has failed.
    pub(crate) last: Option<Deferred>,
}

impl Draft {
    pub(crate) fn has_room_for(&self, edits: &[Edit]) -> bool {
        self.unsent.iter().chain(edits).map(Edit::size_bytes).sum::<usize>() <= GROUP_BYTES_MAX
    }
}

impl Snapshot {
    // Rule snapshot-serves-earlier (Q5).
    pub(crate) fn serves(&self, arrived: Instant) -> bool {
        self.is_fetched && self.serves_before.is_some_and(|time| arrived < time)
    }

    /// Stops serving the commands that arrive from `arrived` on. A command of that time has
    /// bypassed the snapshot, and the next commands of its connection must not see an older state.
    pub(crate) fn close_from(&mut self, arrived: Instant) {
        self.serves_before = self.serves_before.min(Some(arrived));
    }

    pub(crate) fn commits(&self) -> Vec<Deferred> {
        self.drafts.values().filter_map(|draft| draft.last.clone()).collect()
    }

    pub(crate) fn draft(&mut self, id: RecordId) -> &mut Draft {
        self.drafts.get_mut(&id).expect("a snapshot keeps its records")
    }
}
