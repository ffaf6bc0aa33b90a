//! The datagrams of one request at a time, on ten nodes. Decision 039 accounts for them.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use replica::SessionId;
use replica::keyspace::{Condition, Expiry, Key};
use test_support::addresses::Nodes as _;
use test_support::client::Client;

use crate::choices::{SECOND, shuffled};
use crate::cluster::{Cluster, Mode};
use crate::pages::READER_IDLE_TIMEOUT;

const NODES: usize = 10;

/// Enough for a median that neither heartbeats nor the requests that find a copy disturb.
const VISITORS: usize = 61;

/// After this time, QUIC has acknowledged every datagram of a request.
const AFTERMATH: Duration = Duration::from_millis(10);

/// If the backup has made the latest write, the two reads of a logout ask different owners.
const LOGOUT_AFTER_BACKUP_MAX: u64 = 11;

/// Their logins and their first reads take less than the 5 s after which a read is a touch.
const PAUSING_VISITORS: usize = 2_000;

const READS_PER_SECOND: u32 = 1_500;

/// A touch takes about one datagram. One that leaves alone takes 19 in `all-to-all`, and 4 in
/// `primary-backup`.
const PER_TOUCH_MAX: f64 = 1.5;

/// In `primary-backup`, each request of a signed-in visitor reaches a node without a copy.
// Tests rule fetch-without-keeping (N3).
pub(super) fn of_each_request(cluster: &Cluster) -> Result<()> {
    cluster.form(NODES)?;
    sleep(5 * SECOND);
    let limits = match cluster.mode {
        Mode::AllToAll => {
            [("/count", 0), ("/incr", 27), ("/login", 45), ("/logout", 27), ("SET", 27), ("GET", 0)]
        }
        Mode::PrimaryBackup => {
            [("/count", 3), ("/incr", 8), ("/login", 12), ("/logout", 10), ("SET", 8), ("GET", 3)]
        }
    };
    let mut samples = limits.map(|_| Vec::new());
    for visitor in 0..VISITORS {
        let mut client = Client::new();
        let user = format!("user{visitor}");
        request(cluster, &mut client, cluster.any_running(), "/login", &user)?;
        request(cluster, &mut client, cluster.any_running(), "SET", &user)?;
        sleep(AFTERMATH);
        for ((kind, _), samples) in limits.iter().zip(&mut samples) {
            let node = node_for(cluster, &client)?;
            if cluster.mode == Mode::PrimaryBackup && *kind == "/logout" {
                // Without a token, `/incr` uses the first owner. Both reads of the logout then
                // ask that owner, which is the case that the limit accounts for.
                client.jar.forget_token();
                request(cluster, &mut client, node, "/incr", &user)?;
                sleep(AFTERMATH);
            }
            samples.push(datagrams_of(cluster, &mut client, node, kind, &user)?);
        }
    }
    let medians = samples.map(median);
    let result = format!("datagrams: {medians:?}; the limits are {limits:?}");
    tracing::info!("{result}");
    ensure!(limits.iter().zip(medians).all(|((_, limit), it)| it <= *limit), result);
    if cluster.mode == Mode::PrimaryBackup {
        of_logout_after_backup(cluster)?;
    }
    of_touches(cluster)
}

/// Visitors read twice on any nodes, the second time after a pause. Only then does each read renew
/// the idle timeout.
// Tests rule touches-travel-together (E5).
fn of_touches(cluster: &Cluster) -> Result<()> {
    let mut clients = Vec::new();
    for visitor in 0..PAUSING_VISITORS {
        let mut client = Client::new();
        let path = format!("/reader?reader{visitor}");
        ensure!(cluster.get(&mut client, cluster.any_running(), &path)?.status == 200);
        clients.push(client);
    }
    let before = deltas_sent(cluster)?;
    let without = datagrams_of_reads(cluster, &mut clients)?;
    ensure!(deltas_sent(cluster)? == before, "the first reads have caused touches");
    sleep(READER_IDLE_TIMEOUT / 5);
    let with = datagrams_of_reads(cluster, &mut clients)?;
    let touches = PAUSING_VISITORS as u64;
    ensure!(deltas_sent(cluster)? >= before + touches, "some reads have caused no touch");
    let per_touch = with.saturating_sub(without) as f64 / touches as f64;
    let result = format!("a touch takes {per_touch:.2} datagrams");
    tracing::info!("{result}");
    ensure!(per_touch <= PER_TOUCH_MAX, result);
    Ok(())
}

/// Each client reads once, at the rate of `cargo x bench service --loads pausing`.
fn datagrams_of_reads(cluster: &Cluster, clients: &mut [Client]) -> Result<u64> {
    let before = cluster.network.datagrams();
    let began = Instant::now();
    for (number, client) in (0..).zip(clients) {
        sleep((SECOND * number / READS_PER_SECOND).saturating_sub(began.elapsed()));
        request(cluster, client, cluster.any_running(), "/count", "")?;
    }
    sleep(SECOND);
    Ok(cluster.network.datagrams() - before)
}

fn deltas_sent(cluster: &Cluster) -> Result<u64> {
    (0..NODES).map(|node| Ok(cluster.status(node)?.counters["deltas_sent"])).sum()
}

fn of_logout_after_backup(cluster: &Cluster) -> Result<()> {
    let mut samples = Vec::new();
    for visitor in 0..VISITORS {
        let mut client = Client::new();
        let user = format!("user{visitor}");
        request(cluster, &mut client, cluster.any_running(), "/login", &user)?;
        sleep(AFTERMATH);
        let node = node_for(cluster, &client)?;
        let backup = find_backup(cluster, &mut client, node, &user)?;
        request(cluster, &mut client, backup, "/incr", &user)?;
        sleep(AFTERMATH);
        samples.push(datagrams_of(cluster, &mut client, node, "/logout", &user)?);
    }
    let datagrams = median(samples);
    let result = format!("a logout after a write on the backup takes {datagrams} datagrams");
    tracing::info!("{result}");
    ensure!(datagrams <= LOGOUT_AFTER_BACKUP_MAX, result);
    Ok(())
}

/// `node` has no copy, and forwards a write without a token to the first owner. So the backup is the
/// owner that sends fewer batches.
fn find_backup(cluster: &Cluster, client: &mut Client, node: usize, user: &str) -> Result<usize> {
    let mut owners = Vec::new();
    for owner in 0..NODES {
        if has_copy(cluster, owner, client)? {
            owners.push((owner, cluster.status(owner)?.counters["batches_sent"]));
        }
    }
    client.jar.forget_token();
    request(cluster, client, node, "/incr", user)?;
    sleep(AFTERMATH);
    let mut sent = Vec::new();
    for (owner, before) in owners {
        sent.push((cluster.status(owner)?.counters["batches_sent"] - before, owner));
    }
    Ok(sent.into_iter().min().context("the session has no owner")?.1)
}

fn median(mut samples: Vec<u64>) -> u64 {
    samples.sort_unstable();
    samples[samples.len() / 2]
}

fn datagrams_of(
    cluster: &Cluster,
    client: &mut Client,
    node: usize,
    kind: &'static str,
    user: &str,
) -> Result<u64> {
    let before = cluster.network.datagrams();
    request(cluster, client, node, kind, user)?;
    sleep(AFTERMATH);
    Ok(cluster.network.datagrams() - before)
}

fn request(
    cluster: &Cluster,
    client: &mut Client,
    node: usize,
    kind: &'static str,
    user: &str,
) -> Result<()> {
    if kind.starts_with('/') {
        let response = cluster.get(client, node, &format!("{kind}?user={user}"))?;
        ensure!(response.status == 200, "{kind}: {} {}", response.status, response.body);
        return Ok(());
    }
    let name = user.as_bytes().to_vec();
    cluster.call(node, async move |app| {
        let key = Key { database: 0, name: &name };
        if kind == "SET" {
            app.keyspace().set(key, b"1", Expiry::InMs(3_600_000), Condition::Always).await?;
        } else {
            app.keyspace().get(key).await?.context("the key is missing")?;
        }
        Ok(())
    })?
}

/// A node without a copy of the visitor's session, if there is one.
fn node_for(cluster: &Cluster, client: &Client) -> Result<usize> {
    for node in shuffled(0..NODES) {
        if !has_copy(cluster, node, client)? {
            return Ok(node);
        }
    }
    Ok(cluster.any_running())
}

fn has_copy(cluster: &Cluster, node: usize, client: &Client) -> Result<bool> {
    let jar = client.jar.clone();
    cluster.call(node, async move |app| {
        jar.values().flat_map(str::parse::<SessionId>).any(|id| app.replica.holds(&id))
    })
}
