//! With `replication.ack_required`, a request succeeds only if another node has its write.

use std::time::Instant;

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::{Client, Response};

use crate::choices::SECOND;
use crate::cluster::{Cluster, End, HEALS_WITHIN};

/// A request to the first node, which must have this status.
fn expect(cluster: &Cluster, client: &mut Client, path: &str, status: u16) -> Result<Response> {
    let response = cluster.get(client, 0, path)?;
    ensure!(response.status == status, "{path}: {} {}", response.status, response.body);
    Ok(response)
}

/// The same while the other node is cut off. It fails after the whole `ack_timeout`.
fn fail_during_cut(cluster: &Cluster, client: &mut Client, path: &str) -> Result<()> {
    cluster.partition(&[0]);
    let began = Instant::now();
    expect(cluster, client, path, 503)?;
    ensure!(began.elapsed() >= SECOND * 9 / 10, "{path} failed after {:?}", began.elapsed());
    cluster.partition(&[]);
    std::thread::sleep(5 * SECOND);
    cluster.await_health(HEALS_WITHIN)
}

// Tests rule required-acks (C2).
pub(super) fn cut_and_shrink(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.ack_required", true);
    cluster.form(2)?;
    let mut client = Client::new();
    expect(cluster, &mut client, "/login?user=ada", 200)?;

    fail_during_cut(cluster, &mut client, "/incr")?;
    fail_during_cut(cluster, &mut client, "/login?user=bob")?;
    let count = cluster.get(&mut client, 1, "/count")?.body;
    ensure!(count == "1", "the old session must stay, with the failed addition: {count}");
    ensure!(cluster.status(1)?.sessions == 1, "the failed login has left a session");

    cluster.end(&[1], End::Sigterm)?;
    cluster.await_health(HEALS_WITHIN)?;
    expect(cluster, &mut client, "/incr", 503)?;
    expect(cluster, &mut Client::new(), "/login?user=bob", 503)?;
    expect(cluster, &mut client, "/count", 200)?;
    cluster.start(1)?;
    cluster.await_health(HEALS_WITHIN)?;
    let count = expect(cluster, &mut client, "/incr", 200)?.body;
    ensure!(count == "2", "the last member must refuse additions without effect: {count}");

    let mut thief = Client::with_jar(client.jar.clone());
    fail_during_cut(cluster, &mut client, "/logout")?;
    ensure!(client.jar.is_empty(), "the failed logout has left cookies");
    ensure!(cluster.get(&mut thief, 1, "/count")?.status == 401, "the session has not ended");
    Ok(())
}
