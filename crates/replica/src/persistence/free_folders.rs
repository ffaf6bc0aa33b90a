//! Chooses the folder of a node that may have any name.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::time::SystemTime;

use protocol::persistence::LogHistory;
use session::TokenKeys;

use super::content;
use super::file::Reader;
use super::folder::Folder;

/// The order in which nodes take folders, the highest first.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// When the log counts as written; `None` if no restore needs it.
    written: Option<SystemTime>,
    /// Of the last view in an empty log. A log that is not empty has the highest.
    epoch: u64,
}

/// Locks the free folder in `dir` that was written last. Blocks.
pub(crate) fn take_latest_free(dir: &Path, keys: &TokenKeys) -> Option<Folder> {
    let mut folders = Folder::all_in(dir);
    let mut written = BTreeMap::new();
    for folder in &folders {
        if let Ok(time) = fs::metadata(folder.log_path()).and_then(|log| log.modified()) {
            written.insert(folder.name().as_str().to_owned(), time);
        }
    }
    folders.sort_by_cached_key(|folder| Reverse(rank(folder, &written, keys)));
    let mut latest =
        folders.into_iter().find_map(|mut folder| folder.lock().is_ok().then_some(folder))?;
    latest.is_latest_free = true;
    Some(latest)
}

/// A node that leaves empties its log as it exits, which is after the members that stay have logged
/// its departure. A restore needs their logs, so an empty log counts as no newer than the log of any
/// member of its last view. The empty log of a node that has stayed loses nothing by this: a restore
/// needs the logs of that whole view.
fn rank(folder: &Folder, written: &BTreeMap<String, SystemTime>, keys: &TokenKeys) -> Rank {
    let Some(history) = history_if_empty(folder, keys) else {
        return Rank { written: written.get(folder.name().as_str()).copied(), epoch: u64::MAX };
    };
    let Some(view) = history.view else { return Rank::default() };
    let times = view.members.values().filter_map(|member| written.get(member.0.as_str()));
    Rank { written: times.min().copied(), epoch: view.epoch }
}

/// Reads without the lock. The node that takes the folder reports a log that cannot be read.
fn history_if_empty(folder: &Folder, keys: &TokenKeys) -> Option<LogHistory> {
    let file = File::open(folder.log_path()).ok()?;
    let mut reader = Reader::open(file, keys).ok()?;
    content::history_if_empty(&mut reader)
}
