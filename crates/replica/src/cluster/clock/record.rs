//! A file beside the log that says how the time of the cluster relates to the clocks of this machine.
//! Without it, a restart after a jump of the wall clock would expire the sessions in the log.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use session::Time;
use transport::issue::{FileAccess, replace_file};

use super::{Clock, JUMP_US, Reading};
use crate::system::{boot_id, sync_dir};

/// How often the record is compared with the clocks. It is written only if it has become wrong.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Three clocks at one moment, in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClockRecord {
    /// `None` if the system does not tell its boots apart.
    boot: Option<String>,
    uptime: u64,
    wall: u64,
    time: u64,
}

impl ClockRecord {
    /// Continues the time of the previous process. Without a valid record, the wall clock holds.
    // Rule start-at-cluster-time (H5).
    pub(crate) async fn resume(path: &Path, clock: &Clock) {
        let bytes = tokio::fs::read(path).await.unwrap_or_default();
        if let Ok(record) = serde_json::from_slice::<Self>(&bytes) {
            let time = record.time_at(boot_id().as_deref(), Reading::now());
            clock.set(Time(time / 1_000), Duration::ZERO);
        }
    }

    /// Keeps the record true. If the disk fails, the log reports that.
    pub(crate) async fn maintain(path: PathBuf, clock: &Clock) {
        let boot = boot_id();
        let mut written: Option<Self> = None;
        loop {
            let Reading { monotonic: uptime, wall } = Reading::now();
            let time = clock.cluster_time().0.saturating_mul(1_000);
            let record = Self { boot: boot.clone(), uptime, wall, time };
            if written.as_ref().is_none_or(|written| !written.agrees_with(&record)) {
                let path = path.clone();
                let write = move || record.write(&path).is_ok().then_some(record);
                written = tokio::task::spawn_blocking(write).await.ok().flatten();
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn time_at(&self, boot: Option<&str>, now: Reading) -> u64 {
        let is_same_boot = boot.is_some() && boot == self.boot.as_deref();
        if let Some(elapsed) = now.monotonic.checked_sub(self.uptime).filter(|_| is_same_boot) {
            return self.time.saturating_add(elapsed);
        }
        // The boot may have undone a jump, or not. The earlier possible time ends fewer sessions.
        let if_kept = now.wall.checked_sub(self.wall).map(|since| self.time.saturating_add(since));
        let if_undone = Some(now.wall).filter(|wall| *wall >= self.time);
        if_kept.into_iter().chain(if_undone).min().unwrap_or(now.wall)
    }

    /// True if about the same time has passed on all three clocks.
    fn agrees_with(&self, later: &Self) -> bool {
        let elapsed = later.time.wrapping_sub(self.time);
        let others = [later.uptime.wrapping_sub(self.uptime), later.wall.wrapping_sub(self.wall)];
        others.iter().all(|other| other.abs_diff(elapsed) < JUMP_US.unsigned_abs() / 2)
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        replace_file(path, &serde_json::to_vec(self)?, FileAccess::Secret)?;
        path.parent().map_or(Ok(()), sync_dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule start-at-cluster-time (H5).
    #[test]
    fn only_the_length_of_a_stop_passes_whatever_became_of_a_jump() {
        for jumped in [5_000, 7_000, 3_000] {
            let file = format!(r#"{{"boot":"a","uptime":90,"wall":{jumped},"time":5000}}"#);
            let record: ClockRecord = serde_json::from_str(&file).unwrap();
            assert_eq!(record.time_at(Some("a"), Reading { monotonic: 100, wall: 9_999 }), 5_010);
            for wall in [jumped + 10, 5_010] {
                for boot in [Some("b"), None] {
                    assert_eq!(record.time_at(boot, Reading { monotonic: 500, wall }), 5_010);
                }
            }
        }
    }
}
