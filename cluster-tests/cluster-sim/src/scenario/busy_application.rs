//! An application whose only worker is blocked.

use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::choices::SECOND;
use crate::cluster::Cluster;
use crate::users::Users;
use crate::warnings;

/// Users sign out elsewhere, and their cookies wait at the blocked instance. Its node answers its
/// peers meanwhile, so no member notices anything.
pub(super) fn blocked_worker(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    let blocked = fastrand::usize(..3);
    let other = (blocked + 1) % 3;
    let epoch = cluster.status(other)?.epoch;
    warnings::take();
    for time in [900, 1_500, 3_000, 8_000].map(Duration::from_millis) {
        let mut users = Users::signed_in(cluster, 20)?;
        scope(|scope| {
            let handler = scope.spawn(|| cluster.call(blocked, async move |_| sleep(time)));
            sleep(time - SECOND / 2);
            users.end_all_confirmed(cluster, other, 10)?;
            users.check_on(cluster, blocked)?;
            handler.join().expect("no panic")
        })?;
        cluster.check_health(&cluster.running())?;
    }
    ensure!(cluster.status(other)?.epoch == epoch, "the members have changed");
    let warnings = warnings::take();
    ensure!(warnings.is_empty(), "the nodes have warned: {warnings}");
    Ok(())
}
