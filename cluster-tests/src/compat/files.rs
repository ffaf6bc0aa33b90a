//! Starts the current program on folders that the previous release wrote: certificates,
//! `node.toml`, `token.keys`, `revoked.pem` and `data_dir`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::release::{Release, files_below};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _, Setup, node_name};
use crate::node_program::NodeProgram;
use crate::wait::{TIMEOUT, wait_until};

const NODES: usize = 3;

/// A fourth node, whose certificate the previous release has revoked.
const REVOKED: usize = NODES;

/// Where a node keeps the revocation list that it has learned.
const KEPT_REVOCATIONS: &str = "data/revoked.pem";

/// Fails if a node does not start, or ignores a file. Returns a summary.
pub fn check(release: &Release, current: &NodeProgram) -> Result<String> {
    let released = release.program()?;
    for signal in [Signal::TERM, Signal::KILL] {
        let mut cluster = run_and_end(&released, signal)?;
        // Each of the two places of a revocation list must be enough.
        if signal == Signal::TERM {
            fs::remove_file(cluster.path("n1/revoked.pem"))?;
        } else {
            for node in 0..NODES {
                fs::remove_file(cluster.path(&node_name(node)).join(KEPT_REVOCATIONS))?;
            }
        }
        start_again(&mut cluster, current)
            .with_context(|| format!("after {signal:?}; the nodes said:\n{}", cluster.logs()))?;
    }
    Ok(format!("the folders of {NODES} nodes start unchanged, after a stop and after a crash"))
}

fn run_and_end(released: &NodeProgram, signal: Signal) -> Result<Cluster> {
    let setup = Setup { joining_later: 1, ..Setup::default() };
    let mut cluster = Cluster::prepare(released, NODES, setup)?;
    cluster.revoke(REVOKED, 0)?;
    cluster.start_nodes(0..NODES)?;
    cluster.wait_for_full_copies()?;
    let keeps_list = |node| cluster.path(&node_name(node)).join(KEPT_REVOCATIONS).exists();
    wait_until("all nodes keep the revocation list", || (0..NODES).all(keeps_list))?;
    (0..NODES).try_for_each(|node| cluster.process(node)?.signal(signal))?;
    for node in 0..NODES {
        cluster.wait_for_exit(node, TIMEOUT)?;
    }
    Ok(cluster)
}

fn start_again(cluster: &mut Cluster, current: &NodeProgram) -> Result<()> {
    let before = unchanging_files(cluster)?;
    (0..=REVOKED).for_each(|node| cluster.set_program(node, current));
    cluster.start_nodes(0..NODES)?;
    cluster.wait_for_full_copies()?;
    let mut client = Client::logged_in(cluster.http(0), "ada")?;
    for node in 0..NODES {
        client.get_ok(cluster.http(node), "/incr")?;
    }
    cluster.spawn(REVOKED)?;
    cluster.process(REVOKED)?.wait_for_error("revoked").context("the revoked node got in")?;
    ensure!(unchanging_files(cluster)? == before, "a node changed a file of the previous release");
    Ok(())
}

/// The contents of the files that an operator gave to the nodes, and of their Raft logs.
fn unchanging_files(cluster: &Cluster) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut contents = BTreeMap::new();
    for node in 0..NODES {
        let folder = cluster.path(&node_name(node));
        for file in files_below(&folder)? {
            if file.parent() == Some(&folder) || file.ends_with("raft.redb") {
                contents.insert(file.clone(), fs::read(file)?);
            }
        }
    }
    Ok(contents)
}
