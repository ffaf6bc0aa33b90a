//! What an operator sees of a deployment, from outside.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use replica::RiskKind;
use test_support::addresses::Nodes as _;
use test_support::client::Client;

use crate::cluster::{Cluster, Mode};

/// True if some node is ready, and signs a new user in.
pub(super) fn is_serving(cluster: &Cluster) -> bool {
    for node in cluster.running() {
        if cluster.is_ready(node) {
            let login = cluster.get(&mut Client::new(), node, "/login?user=newcomer");
            if login.is_ok_and(|response| response.status == 200) {
                return true;
            }
        }
    }
    false
}

/// True if `/health` of every node names this address.
pub(super) fn is_reported(cluster: &Cluster, address: SocketAddr) -> bool {
    cluster.healths().iter().all(|(_, health)| health.contains(&address.to_string()))
}

/// Fails unless the running nodes are one cluster, without an alert and with their right addresses.
pub(super) fn check_all_is_well(cluster: &Cluster) -> Result<()> {
    let nodes = cluster.running();
    let statuses = nodes.iter().map(|node| cluster.status(*node)).collect::<Result<Vec<_>>>()?;
    // This setting asks for a backup that cannot exist, so its alert is right.
    let lacks_backup = cluster.mode == Mode::PrimaryBackup && nodes.len() == 1;
    for own in &statuses {
        for risk in &own.risks {
            let is_right = lacks_backup && risk.kind == RiskKind::FewCopies;
            ensure!(is_right, "{} reports {}: {}", own.name, risk.kind.label(), risk.message);
        }
    }
    cluster.check_health(&nodes)?;
    for (node, own) in nodes.iter().zip(&statuses) {
        let address = cluster.address(*node).to_string();
        for member in statuses.iter().flat_map(|status| &status.members) {
            let is_right = member.name != own.name || member.address == address;
            ensure!(is_right, "{} at {address} advertises {}", own.name, member.address);
        }
    }
    Ok(())
}
