//! What endangers sessions, seen from outside. While a danger lasts, `/health` must say more than
//! `ok`.

use anyhow::{Result, ensure};
use replica::Status;

use crate::cluster::Cluster;

/// Fails if one of these ready nodes is in danger and does not say so.
pub(super) fn check_reported(cluster: &Cluster, ready: &[usize]) -> Result<()> {
    let all = ready.iter().map(|node| cluster.status(*node)).collect::<Result<Vec<_>>>()?;
    for own in &all {
        let Status { name, bytes, bytes_max, .. } = own;
        ensure!(bytes <= bytes_max, "{name} holds {bytes} bytes, with a limit of {bytes_max}");
        if let Some(danger) = danger_of(own, &all) {
            ensure!(own.health != "ok", "{name} says \"ok\", although {danger}");
        }
    }
    Ok(())
}

fn danger_of(own: &Status, all: &[Status]) -> Option<String> {
    for other in all {
        let is_member = own.members.iter().any(|member| member.name == other.name);
        if !is_member || other.generation != own.generation {
            return Some(format!("{} serves visitors as another cluster", other.name));
        }
        if own.persistence.is_some() && other.persistence.is_none() {
            return Some(format!("{} keeps no log, so a full stop loses sessions", other.name));
        }
    }
    // With a fair share of two thirds or less, no node gets all of this many sessions by chance.
    const SESSIONS_MIN: usize = 20;
    let copies: usize = all.iter().map(|status| status.sessions).sum();
    let holds_all = own.sessions >= SESSIONS_MIN && 2 * own.sessions == copies;
    if own.backups == Some(1) && all.len() > 2 && holds_all {
        return Some("it holds a copy of every session".to_owned());
    }
    None
}
