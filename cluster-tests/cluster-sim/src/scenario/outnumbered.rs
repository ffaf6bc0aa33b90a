//! Two of three nodes with a Redis port fall silent. The third withdraws, and returns without an
//! operator. For other absences it stays.
// Tests rule serve-with-quorum (G14).

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_support::wait::wait_for_within;

use super::carts::form;
use super::majority::REFUSES_WITHIN;
use crate::choices::{SECOND, in_turn, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode, RETURN_WITHIN};
use crate::port::send_one;
use crate::warnings;
use crate::withdrawals::WITHDRAWN;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Remedy {
    Restart,
    SeedsDropThem,
}

pub(super) fn returns(cluster: &Cluster) -> Result<()> {
    let remedy = in_turn(cluster, &[Remedy::Restart, Remedy::SeedsDropThem]);
    cluster.name_server.lock().stale_for = 100 * RETURN_WITHIN;
    let (survivor, others) = form_with_key(cluster)?;
    cluster.end(&others, End::PowerLoss)?;
    sleep(REFUSES_WITHIN);
    let health = cluster.status(survivor)?.health;
    ensure!(
        health.contains("reaches 1 of the 3 members") && !cluster.is_ready(survivor),
        "{health}"
    );
    // A new node alone gives the side no quorum.
    cluster.start(3)?;
    sleep(up_to(3 * RETURN_WITHIN));
    for command in ["GET key", "SET key new"] {
        let reply = send_one(cluster, survivor, command)?;
        ensure!(reply.is_error("LOADING"), "a node that has withdrawn answers {command}: {reply}");
    }
    match remedy {
        Remedy::Restart => cluster.start(others[0])?,
        Remedy::SeedsDropThem => {
            cluster.name_server.lock().stale_for = Duration::ZERO;
            cluster.refresh_names();
        }
    }
    let is_ready = || cluster.is_ready(survivor).then_some(());
    wait_for_within("the node returns", RETURN_WITHIN + HEALS_WITHIN, SECOND / 10, is_ready)?;
    expect_service(cluster, survivor)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Absence {
    /// Both stop cleanly, and their machines are switched off afterwards.
    Left,
    FixedMembersStopped,
    /// One is killed, and the other falls silent.
    OneSilent,
    /// Both fall silent, with `cluster.withdraw_when_split = false`.
    TurnedOff,
}

pub(super) fn stays(cluster: &Cluster) -> Result<()> {
    let absences =
        [Absence::Left, Absence::FixedMembersStopped, Absence::OneSilent, Absence::TurnedOff];
    let absence = in_turn(cluster, &absences);
    cluster.name_server.lock().stale_for = 100 * RETURN_WITHIN;
    cluster.set("cluster.withdraw_when_split", absence != Absence::TurnedOff);
    if absence == Absence::FixedMembersStopped {
        cluster.fix_members(3);
    }
    let (survivor, others) = if absence == Absence::FixedMembersStopped {
        with_key(cluster, form(cluster, 3)?)?
    } else {
        form_with_key(cluster)?
    };
    match absence {
        Absence::Left | Absence::FixedMembersStopped => {
            cluster.end(&others, End::Sigterm)?;
            others.iter().for_each(|node| cluster.network.switch_off(cluster.address(*node)));
        }
        Absence::OneSilent => {
            cluster.end(&others[..1], End::Sigkill)?;
            cluster.end(&others[1..], End::PowerLoss)?;
        }
        Absence::TurnedOff => cluster.end(&others, End::PowerLoss)?,
    }
    sleep(2 * RETURN_WITHIN);
    ensure!(!warnings::take().contains(WITHDRAWN), "the node has withdrawn");
    expect_service(cluster, survivor)
}

/// Three nodes that all have the key.
fn form_with_key(cluster: &Cluster) -> Result<(usize, Vec<usize>)> {
    if cluster.mode == Mode::PrimaryBackup {
        cluster.set("replication.backups", 2);
    }
    with_key(cluster, form(cluster, 3)?)
}

/// Writes the key, and sets one of the nodes apart.
fn with_key(cluster: &Cluster, mut nodes: Vec<usize>) -> Result<(usize, Vec<usize>)> {
    send_one(cluster, nodes[0], "SET key old")?;
    Ok((nodes.remove(0), nodes))
}

fn expect_service(cluster: &Cluster, node: usize) -> Result<()> {
    for (command, expected) in [("GET key", "old"), ("SET key new", "OK")] {
        let reply = send_one(cluster, node, command)?;
        ensure!(reply.to_string() == expected, "{command} gets {reply}");
    }
    Ok(())
}
