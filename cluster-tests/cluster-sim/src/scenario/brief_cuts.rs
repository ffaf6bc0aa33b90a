//! Cuts that end before the nodes give up their link.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::wait::wait_for_within;

use crate::choices::{SECOND, one_of, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN};
use crate::network::{Link, both_ways};
use crate::users::{Users, visit};

const TUNNEL: Link = Link { mtu: 1_280, ..Link::LAN };

/// A logout from within a cut arrives with the next heartbeats, also behind a full congestion
/// window.
pub(super) fn many(cluster: &Cluster) -> Result<()> {
    const CUTS: u32 = 20;
    /// The time between two heartbeats.
    const AVERAGE_DELAY_MAX: Duration = Duration::from_millis(500);
    cluster.set("replication.ack", "local");
    cluster.form(2)?;
    let delays: Duration = (0..CUTS)
        .map(|_| delay_after_cut(cluster, one_of([0, 40]), Link::LAN))
        .sum::<Result<_>>()?;
    let result = format!("logouts arrive {:?} after a cut, on average", delays / CUTS);
    tracing::info!("{result}");
    ensure!(delays / CUTS <= AVERAGE_DELAY_MAX, result);
    Ok(())
}

/// After the cut, the path takes only smaller datagrams.
// Tests the bound DATA_STALL_MAX.
pub(super) fn cut_then_tunnel(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.ack", "local");
    cluster.form(2)?;
    let delay = delay_after_cut(cluster, 40, TUNNEL)?;
    ensure!(delay <= 10 * SECOND, "the logout arrives {delay:?} after the cut");
    Ok(())
}

/// A node stops while its link is replaced. Fixed members have no handover, only the flush.
// Tests the bound FLUSH_RECONNECT_WAIT.
pub(super) fn stop_in_tunnel(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.ack", "local");
    cluster.fix_members(2);
    (0..2).try_for_each(|node| cluster.start(node))?;
    for node in 0..2 {
        cluster.await_status(node, "it is healthy", |it| it.health.starts_with("ok"))?;
    }
    let users = log_out_during_cut(cluster, 40, TUNNEL)?;
    cluster.end(&[0], End::Sigterm)?;
    users.check_on(cluster, 1)
}

fn delay_after_cut(cluster: &Cluster, writes: usize, link_afterwards: Link) -> Result<Duration> {
    let users = log_out_during_cut(cluster, writes, link_afterwards)?;
    let healed = Instant::now();
    let has_arrived = || users.check_on(cluster, 1).ok();
    wait_for_within("the logout arrives", HEALS_WITHIN, SECOND / 20, has_arrived)?;
    let delay = healed.elapsed();
    tracing::info!("the logout has arrived after {} ms", delay.as_millis());
    cluster.await_health(HEALS_WITHIN)?;
    Ok(delay)
}

/// The logout, on the first of two nodes, waits behind this many large writes.
fn log_out_during_cut(cluster: &Cluster, writes: usize, link_afterwards: Link) -> Result<Users> {
    let mut users = Users::signed_in(cluster, 1)?;
    sleep(2 * SECOND);
    // The cut may delay the acknowledgement of this write.
    visit(cluster, cluster.any_running(), 1, 100)?;
    sleep(up_to(SECOND / 100));
    let until = Instant::now() + Duration::from_millis(fastrand::u64(1_000..4_500));
    cluster.network.cut(one_of([vec![(0, 1)], both_ways(&[0], &[1])]));
    visit(cluster, 0, writes, 4_000)?;
    visit(cluster, 1, one_of([0, 40]), 4_000)?;
    users.end_all_confirmed(cluster, 0, 1)?;
    sleep(until.saturating_duration_since(Instant::now()));
    cluster.network.cut([]);
    cluster.network.set_link(link_afterwards);
    Ok(users)
}
