//! The datagrams of one request at a time, on ten nodes. Decision 039 accounts for them.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use replica::SessionId;
use replica::keyspace::{Condition, Expiry, Key};
use test_support::addresses::Nodes as _;
use test_support::client::Client;

use super::{SECOND, shuffled};
use crate::cluster::{Cluster, Mode};

const NODES: usize = 10;

/// Enough for a median that neither heartbeats nor the requests that find a copy disturb.
const VISITORS: usize = 61;

/// After this time, QUIC has acknowledged every datagram of a request.
const AFTERMATH: Duration = Duration::from_millis(10);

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
            let before = cluster.network.datagrams();
            request(cluster, &mut client, node, kind, &user)?;
            sleep(AFTERMATH);
            samples.push(cluster.network.datagrams() - before);
        }
    }
    let medians = samples.map(|mut samples| {
        samples.sort_unstable();
        samples[VISITORS / 2]
    });
    let result = format!("datagrams: {medians:?}; the limits are {limits:?}");
    tracing::info!("{result}");
    ensure!(limits.iter().zip(medians).all(|((_, limit), it)| it <= *limit), result);
    Ok(())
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
        let jar = client.jar.clone();
        let has_copy = cluster.call(node, async move |app| {
            jar.values().flat_map(str::parse::<SessionId>).any(|id| app.replica.holds(&id))
        })?;
        if !has_copy {
            return Ok(node);
        }
    }
    Ok(cluster.any_running())
}
