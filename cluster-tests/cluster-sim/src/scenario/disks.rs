//! An ended session leaves the disks. Logs are encrypted, so their size tells: one session is far
//! larger than the rest of a log, and too small for a compaction.

use std::thread::sleep;

use anyhow::{Context as _, Result, ensure};

use crate::choices::SECOND;
use crate::cluster::{Cluster, End, HEALS_WITHIN};
use crate::users::visit;

const SESSION_BYTES: usize = 60_000;

/// The size of all files that the last process of a node has left.
fn disk_bytes(cluster: &Cluster, node: usize) -> usize {
    cluster.host(node, |host| host.disk.values().map(Vec::len).sum())
}

fn log_bytes(cluster: &Cluster, node: usize) -> Result<usize> {
    Ok(cluster.status(node)?.persistence.context("it has no log")?.bytes as usize)
}

/// The session expires, and nothing else is ever written.
// Tests rule outdated-states-leave (J11).
pub(super) fn quiet_node(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.set("session.anonymous_idle_timeout", "1m");
    cluster.form(1)?;
    visit(cluster, 0, 1, SESSION_BYTES)?;
    sleep(90 * SECOND);
    ensure!(cluster.status(0)?.sessions == 0, "the session has not expired");
    ensure!(log_bytes(cluster, 0)? > SESSION_BYTES, "the log never had the session");
    sleep(3_600 * SECOND);
    cluster.end(&[0], End::Sigkill)?;
    ensure!(disk_bytes(cluster, 0) < SESSION_BYTES, "the session is still on the disk");
    Ok(())
}

/// A node that was scaled in never starts again, so it cannot learn of later ends.
// Tests rule outdated-states-leave (J11).
pub(super) fn drained_node(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    cluster.form(2)?;
    visit(cluster, 0, 1, SESSION_BYTES)?;
    sleep(SECOND);
    ensure!(log_bytes(cluster, 1)? > SESSION_BYTES, "the log never had the session");
    cluster.end(&[1], End::Sigterm)?;
    ensure!(disk_bytes(cluster, 1) < SESSION_BYTES, "the session is still on the disk");
    cluster.await_health(HEALS_WITHIN)?;
    ensure!(cluster.status(0)?.sessions == 1, "the session was not handed over");
    Ok(())
}
