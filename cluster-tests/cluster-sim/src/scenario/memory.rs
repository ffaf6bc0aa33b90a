//! Nodes whose memory is full.

use std::thread::sleep;

use anyhow::{Context as _, Result, ensure};
use replica::{Counter, SessionId};

use crate::choices::SECOND;
use crate::cluster::Cluster;
use crate::users::visit;

const SHOPPERS: usize = 500;
const IDLE_SESSIONS: usize = 64_000;
const WAVES: usize = 20;
const VISITORS_PER_WAVE: usize = 1_000;

// Tests rule memory-pressure (M1).
pub(super) fn idle_sessions_go_first(cluster: &Cluster) -> Result<()> {
    cluster.set("limits.memory", "16MiB");
    cluster.set("replication.ack", "local");
    cluster.form(2)?;
    let mut shoppers = shop(cluster, vec![None; SHOPPERS])?;
    for _ in 0..IDLE_SESSIONS / VISITORS_PER_WAVE + WAVES {
        visit(cluster, cluster.any_running(), VISITORS_PER_WAVE, 20)?;
        sleep(SECOND / 4);
        shoppers = shop(cluster, shoppers)?;
    }
    let status = cluster.status(0)?;
    tracing::info!("{} sessions are left, {} were evicted", status.sessions, status.tombstones);
    ensure!(status.tombstones >= WAVES * VISITORS_PER_WAVE, "the memory was not full");
    ensure!(shoppers.len() == SHOPPERS, "{} shoppers are evicted", SHOPPERS - shoppers.len());
    Ok(())
}

/// Each shopper writes once. Returns those who still had their session, or were new.
fn shop(cluster: &Cluster, shoppers: Vec<Option<SessionId>>) -> Result<Vec<Option<SessionId>>> {
    const ITEMS: Counter = Counter::new("items");
    cluster.call(cluster.any_running(), async |app| {
        let mut left = Vec::new();
        for id in shoppers {
            let session = match &id {
                Some(id) => app.replica.open(id.clone(), None).await?,
                None => app.replica.new_session(),
            };
            if session.exists() || id.is_none() {
                session.add(ITEMS, 1)?;
                session.save().await.context("a shopper cannot write")?;
                left.push(session.id());
            }
        }
        Ok(left)
    })?
}
