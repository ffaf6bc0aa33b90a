//! Data moves as fast as the link allows, and only once.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::wait::wait_for_within;

use crate::choices::SECOND;
use crate::cluster::{Cluster, End, HEALS_WITHIN};
use crate::network::{Link, both_ways};
use crate::users::visit;

/// A session with a value of `VALUE_BYTES`, with its key, header and version.
const SESSION_BYTES: u64 = 300;
const VALUE_BYTES: usize = 180;

/// For joins that test what comes before the data.
const FEW_SESSIONS: usize = 200;

pub(super) fn join_at_2_mbit(cluster: &Cluster) -> Result<()> {
    join(cluster, 20_000, 2_000_000, 150)
}

pub(super) fn join_at_10_mbit(cluster: &Cluster) -> Result<()> {
    join(cluster, 50_000, 10_000_000, 150)
}

/// This takes eight minutes, in which heartbeats and acknowledgements add up.
pub(super) fn join_at_128_kbit(cluster: &Cluster) -> Result<()> {
    join(cluster, 20_000, 128_000, 250)
}

/// One datagram almost fills the queue, so data can crowd the heartbeats out.
pub(super) fn join_at_64_kbit(cluster: &Cluster) -> Result<()> {
    join(cluster, 10_000, 64_000, 300)
}

/// Handshakes alone could fill this link. Its queue holds three datagrams.
pub(super) fn join_at_32_kbit(cluster: &Cluster) -> Result<()> {
    begin_small_join(cluster, Link { queue: SECOND, ..slow_link(32_000) })?;
    await_small_join(cluster, 300 * SECOND)
}

/// A cut interrupts a join, so the new node goes on alone, with a view in which all slots are lost.
/// That long view must reach the other node. With a third node, Raft sends it to two new voters.
pub(super) fn cut_during_a_join(cluster: &Cluster) -> Result<()> {
    const JOINS_WITHIN: Duration = Duration::from_secs(120);
    begin_small_join(cluster, slow_link(64_000))?;
    cluster.network.cut(both_ways(&[0], &[1]));
    cluster.await_status(1, "it goes on alone", |status| status.members.len() == 1)?;
    cluster.network.cut([]);
    await_small_join(cluster, JOINS_WITHIN)?;
    cluster.start(2)?;
    // Three nodes overload this link at times, and then their links begin anew.
    cluster.await_health(300 * SECOND)
}

fn begin_small_join(cluster: &Cluster, link: Link) -> Result<()> {
    cluster.form(1)?;
    visit(cluster, 0, FEW_SESSIONS, VALUE_BYTES)?;
    cluster.network.set_link(link);
    cluster.start(1)?;
    cluster.await_status(1, "it is a member", |status| status.members.len() == 2).map(drop)
}

fn await_small_join(cluster: &Cluster, limit: Duration) -> Result<()> {
    cluster.await_health(limit)?;
    let arrived = cluster.status(1)?.sessions;
    ensure!(arrived == FEW_SESSIONS, "{arrived} of {FEW_SESSIONS} sessions have arrived");
    Ok(())
}

/// The queue holds two seconds, as long as a peer may be silent.
pub(super) fn join_with_a_long_queue(cluster: &Cluster) -> Result<()> {
    const BITS_PER_SECOND: u64 = 128_000;
    let link = Link { queue: 2 * SECOND, ..slow_link(BITS_PER_SECOND) };
    join_over(cluster, link, 10_000, BITS_PER_SECOND, 250)
}

/// A fast link between two regions, on which datagrams overtake each other. None is lost.
pub(super) fn join_with_reordering(cluster: &Cluster) -> Result<()> {
    /// Half of what the window of one stream allows. quinn drops a packet that overtakes the
    /// handshake, and the congestion window then grows slowly.
    const USABLE_BITS_PER_SECOND: u64 = 10_000_000;
    const SESSIONS: usize = 50_000;
    let jitter = Duration::from_micros(fastrand::u64(300..2_000));
    let link = Link { delay: SECOND / 20, jitter, ..Link::LAN };
    join_over(cluster, link, SESSIONS, USABLE_BITS_PER_SECOND, 150)
}

fn join(cluster: &Cluster, sessions: usize, bits_per_second: u64, percent_max: u64) -> Result<()> {
    join_over(cluster, slow_link(bits_per_second), sessions, bits_per_second, percent_max)
}

fn slow_link(bits_per_second: u64) -> Link {
    Link { bits_per_second, delay: Duration::from_millis(fastrand::u64(1..20)), ..Link::LAN }
}

/// A node joins in twice the time that the data needs, with at most this percentage of its bytes.
fn join_over(
    cluster: &Cluster,
    link: Link,
    sessions: usize,
    bits_per_second: u64,
    percent_max: u64,
) -> Result<()> {
    cluster.form(1)?;
    visit(cluster, 0, sessions, VALUE_BYTES)?;
    cluster.network.set_link(link);
    let data = SESSION_BYTES * sessions as u64;
    let needed = Duration::from_millis(8_000 * data / bits_per_second);

    cluster.start(1)?;
    let health = cluster.await_health(2 * needed);
    let sent = cluster.network.bytes();
    let arrived = cluster.status(1)?.sessions;
    let result = format!("{arrived} of {sessions} sessions ({data} bytes) took {sent} bytes");
    tracing::info!("{result}");
    ensure!(arrived == sessions && 100 * sent <= percent_max * data, result);
    health
}

/// The handover would take minutes. The stop ends within its limits, and the other node goes on.
pub(super) fn stop_during_a_join(cluster: &Cluster) -> Result<()> {
    /// The grace, the handover and the flush. The links get one second, and the polls another.
    const STOPS_WITHIN: Duration = Duration::from_secs(1 + 60 + 30 + 2);
    cluster.form(1)?;
    visit(cluster, 0, 10_000, VALUE_BYTES)?;
    cluster.network.set_link(slow_link(128_000));
    cluster.start(1)?;
    cluster.await_status(1, "it is a member", |status| status.members.len() == 2)?;
    let began = Instant::now();
    cluster.end(&[0], End::Sigterm)?;
    ensure!(began.elapsed() <= STOPS_WITHIN, "the stop took {:?}", began.elapsed());
    cluster.await_health(HEALS_WITHIN)?;
    let arrived = cluster.status(1)?.sessions;
    ensure!((1..10_000).contains(&arrived), "{arrived} sessions were handed over");
    Ok(())
}

/// A burst of writes needs the link for 16 s, far longer than any timer.
// Tests rule repeat-only-dropped (B7).
pub(super) fn write_burst(cluster: &Cluster) -> Result<()> {
    const SESSIONS: usize = 500;
    const BYTES: usize = 4_000;
    cluster.set("replication.ack", "local");
    cluster.form(2)?;
    cluster.network.set_link(slow_link(1_000_000));
    let before = cluster.network.bytes();
    visit(cluster, 0, SESSIONS, BYTES)?;
    wait_for_within("all writes are acknowledged", 32 * SECOND, SECOND / 5, || {
        cluster.status(0).ok().filter(|status| status.peers[0].lag_sessions == 0)
    })?;
    let sent = cluster.network.bytes() - before;
    let data = (SESSIONS * BYTES) as u64;
    let resent = cluster.status(0)?.counters["batches_resent"];
    let result = format!("{data} bytes took {sent} bytes, and {resent} batches were sent again");
    tracing::info!("{result}");
    ensure!(cluster.status(1)?.sessions == SESSIONS, "sessions are missing");
    ensure!(resent == 0 && 2 * sent <= 3 * data, result);
    Ok(())
}

/// Each write gets its acknowledgement, although a round trip takes 300 to 600 ms.
// Tests rules ack-level (C1) and repeat-only-dropped (B7).
pub(super) fn write_far(cluster: &Cluster) -> Result<()> {
    let delay = Duration::from_millis(fastrand::u64(150..300));
    cluster.network.set_link(Link { delay, ..Link::LAN });
    cluster.form(3)?;
    let mut client = Client::new();
    for path in std::iter::once("/login?user=ada").chain(["/incr"; 20]) {
        let response = cluster.get(&mut client, cluster.any_running(), path)?;
        ensure!(response.ack() == Some((1, 1)), "{path}: {:?} {}", response.ack(), response.body);
    }
    let count = cluster.get(&mut client, cluster.any_running(), "/count")?.body;
    ensure!(count == "20", "20 additions count as {count}");
    Ok(())
}
