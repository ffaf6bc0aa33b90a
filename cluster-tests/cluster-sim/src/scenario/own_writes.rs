//! One node of three is cut off from the others, but not from browsers that keep their cookies and
//! change nodes. Promise P1 says when they get 503, and when they read older data.

use std::thread::{scope, sleep};
use std::time::Instant;

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::program::node_name;

use crate::choices::{SECOND, in_turn, shuffled};
use crate::cluster::{Cluster, HEALS_WITHIN, Mode, RETURN_WITHIN};

/// In `primary-backup`, the node that is cut off has two thirds of the sessions.
const BROWSERS: usize = 12;

// Tests rule report-lost-writes (K3).
pub(super) fn across_a_cut(cluster: &Cluster) -> Result<()> {
    // The lone node must go on serving. The scenarios in `splits` have the default.
    cluster.set("cluster.withdraw_when_split", false);
    cluster.form(3)?;
    let leader = cluster.leader()?;
    let lone = in_turn(cluster, &[leader, (leader + 1) % 3]);
    let majority = shuffled((0..3).filter(|node| *node != lone));
    let mut browsers = Vec::new();
    for number in 0..BROWSERS {
        let mut browser = Client::new();
        let login = cluster.get(&mut browser, lone, &format!("/login?user=user{number}"))?;
        ensure!(login.status == 200, "the login gets {login:?}");
        expect(cluster, &mut browser, lone, "/incr", "1")?;
        browsers.push(browser);
    }
    sleep(SECOND);

    cluster.partition(&[lone]);
    let cut = Instant::now();
    let writers = scope(|scope| -> Result<Vec<Client>> {
        let mut visits = Vec::new();
        for browser in browsers {
            visits.push(scope.spawn(|| change_sides(cluster, browser, lone, majority[0], cut)));
        }
        let mut writers = Vec::new();
        for visit in visits {
            writers.extend(visit.join().expect("a browser does not panic")?);
        }
        Ok(writers)
    })?;
    ensure!(!writers.is_empty(), "{} has accepted no write", node_name(lone));

    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    for mut browser in writers {
        for node in 0..3 {
            expect(cluster, &mut browser, node, "/count", "4")?;
        }
    }
    Ok(())
}

/// Adds 1 to the counter on the lone node, and 2 on a node of the majority. Returns `None` if the
/// lone node has no copy of the session.
fn change_sides(
    cluster: &Cluster,
    mut browser: Client,
    lone: usize,
    other: usize,
    cut: Instant,
) -> Result<Option<Client>> {
    let write = cluster.get(&mut browser, lone, "/incr")?;
    if write.status == 503 && cluster.mode == Mode::PrimaryBackup {
        return Ok(None);
    }
    ensure!(write.body == "2" && write.ack() == Some((0, 1)), "the lone write gets {write:?}");

    // The majority waits only until it has removed the lone node. It keeps the acknowledged write.
    let count = count_after_refusals(cluster, &mut browser, other)?;
    let status = cluster.status(other)?;
    ensure!(status.members.len() == 2, "the majority serves {count} before the removal");
    ensure!(cut.elapsed() < RETURN_WITHIN / 2, "the majority waits for {:?}", cut.elapsed());
    ensure!(count == "1", "the majority serves {count}");
    ensure!(status.counters["writes_lost"] > 0, "the majority counts no missing write");
    expect(cluster, &mut browser, other, "/incr", "2")?;
    expect(cluster, &mut browser, other, "/incr", "3")?;

    // The lone node waits for all of `return_within`.
    let count = count_after_refusals(cluster, &mut browser, lone)?;
    ensure!(cut.elapsed() >= RETURN_WITHIN, "the lone node waits only {:?}", cut.elapsed());
    ensure!(count == "2", "the lone node serves {count}");
    Ok(Some(browser))
}

/// Reads the counter until the answer is not 503.
fn count_after_refusals(cluster: &Cluster, browser: &mut Client, node: usize) -> Result<String> {
    let name = node_name(node);
    let began = Instant::now();
    loop {
        let response = cluster.get(browser, node, "/count")?;
        if response.status != 503 {
            ensure!(response.status == 200, "{name} answers {response:?}");
            return Ok(response.body);
        }
        ensure!(began.elapsed() < 2 * RETURN_WITHIN, "{name} still answers {response:?}");
        sleep(SECOND / 2);
    }
}

fn expect(
    cluster: &Cluster,
    browser: &mut Client,
    node: usize,
    path: &str,
    count: &str,
) -> Result<()> {
    let response = cluster.get(browser, node, path)?;
    let is_right = response.status == 200 && response.body == count;
    ensure!(is_right, "{path} on {} gives {response:?}, not {count}", node_name(node));
    Ok(())
}
