//! A file beside the session log that keeps the list of the members that count. After a stop of all
//! nodes, it tells which of them may found a cluster. The log itself cannot have it: a release without
//! lists must still read that.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::ListState;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use transport::issue::{FileAccess, replace_file};

use crate::system::sync_dir;

/// The pause after a write has failed. If the disk fails, the log reports that.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListFile {
    /// The start number of the process that has written it.
    pub(crate) writer: u64,
    pub(crate) state: ListState,
}

// Rule log-keeps-list (G17).
impl ListFile {
    /// `None` if the file is missing or damaged.
    pub(crate) async fn read(path: &Path) -> Option<Self> {
        let bytes = tokio::fs::read(path).await.ok()?;
        let file =
            serde_json::from_slice::<Self>(&bytes).ok().filter(|it| it.state.is_well_formed());
        if file.is_none() {
            tracing::warn!(
                "{} is damaged; this node takes the members from its session log, and writes the \
                 file anew",
                path.display()
            );
        }
        file
    }

    /// Writes each state that the process `writer` has, until its driver ends.
    pub(crate) async fn maintain(
        path: PathBuf,
        writer: u64,
        mut states: watch::Receiver<Option<ListState>>,
    ) {
        loop {
            let state = states.borrow_and_update().clone();
            if let Some(state) = state {
                let path = path.clone();
                let write = move || Self { writer, state }.write(&path).is_ok();
                if !tokio::task::spawn_blocking(write).await.unwrap_or(false) {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
            }
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        replace_file(path, &serde_json::to_vec(self)?, FileAccess::Secret)?;
        path.parent().map_or(Ok(()), sync_dir)
    }
}
