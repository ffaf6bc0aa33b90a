//! Starts the current program on folders that a release wrote: certificates,
//! `node.toml`, `token.keys`, `revoked.pem`, `data_dir` and session logs.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use test_support::resp::{Reply, RespClient};

use super::release::{Release, files_below};
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Nodes as _, Setup, node_name};
use crate::node_program::NodeProgram;
use crate::wait::{TIMEOUT, run_for, wait_until};

pub(super) const NODES: usize = 3;

/// A fourth node, whose certificate the release has revoked.
const REVOKED: usize = NODES;

/// Where a node keeps the revocation list that it has learned.
const KEPT_REVOCATIONS: &str = "data/revoked.pem";

/// Twice the time whose writes a crash may lose (promise P15).
const LOGGED_WITHIN: Duration = Duration::from_secs(2);

/// Users with a session in the logs. Every second one has signed out.
const USERS: usize = 20;

/// Fails if a node does not start, or ignores a file. Returns a summary.
pub fn check(release: &Release, current: &NodeProgram) -> Result<String> {
    let released = release.program()?;
    for signal in [Signal::TERM, Signal::KILL] {
        let (mut cluster, cookies) = write_folders(&released, signal)?;
        open_folders(&mut cluster, cookies, current)
            .with_context(|| format!("after {signal:?}"))?;
    }
    check_mixed_restore(&released, current)?;
    Ok(format!("the folders of {NODES} nodes start unchanged, after a stop and after a crash"))
}

/// Three nodes and the revoked one, with certificates but without processes.
pub(super) fn prepare(program: &NodeProgram) -> Result<Cluster> {
    let setup = Setup { joining_later: 1, ..Setup::default() };
    let mut cluster = Cluster::prepare(program, NODES, setup)?;
    store_sessions(&mut cluster);
    Ok(cluster)
}

/// Returns a cluster that has stored sessions and then got this signal, and the cookies of its users.
pub(super) fn write_folders(
    released: &NodeProgram,
    signal: Signal,
) -> Result<(Cluster, Vec<CookieJar>)> {
    let mut cluster = start(released)?;
    let cookies = write_sessions(&cluster)?;
    if signal == Signal::KILL {
        run_for(LOGGED_WITHIN);
    }
    end(&mut cluster, signal)?;
    // Each of the two places of a revocation list must be enough.
    if signal == Signal::TERM {
        fs::remove_file(cluster.path("n1/revoked.pem"))?;
    } else {
        for node in 0..NODES {
            fs::remove_file(cluster.path(&node_name(node)).join(KEPT_REVOCATIONS))?;
        }
    }
    Ok((cluster, cookies))
}

/// Starts `current` on the folders of [`write_folders`]. Without cookies, they have no session logs.
pub(super) fn open_folders(
    cluster: &mut Cluster,
    cookies: Vec<CookieJar>,
    current: &NodeProgram,
) -> Result<()> {
    let mut result = start_again(cluster, current);
    if result.is_ok() && !cookies.is_empty() {
        result = check_sessions(cluster, cookies);
    }
    result.with_context(|| format!("the nodes said:\n{}", cluster.logs()))
}

/// All nodes go down in the middle of an upgrade: first together, then with the release as the last.
fn check_mixed_restore(released: &NodeProgram, current: &NodeProgram) -> Result<()> {
    for (upgraded, is_release_last) in [(0, false), (0, true), (NODES - 1, true)] {
        let mut cluster = start(released)?;
        let cookies = write_sessions(&cluster)?;
        run_for(LOGGED_WITHIN);
        if is_release_last {
            cluster.terminate(&[upgraded], TIMEOUT)?;
        }
        cluster.kill_together(&cluster.running())?;
        cluster.set_program(upgraded, current);
        cluster.start_nodes(0..NODES)?;
        cluster.wait_for_full_copies()?;
        check_sessions(&cluster, cookies)
            .with_context(|| format!("in a mixed cluster; the nodes said:\n{}", cluster.logs()))?;
    }
    Ok(())
}

/// Gives each node a session log and a Redis port.
pub(super) fn store_sessions(cluster: &mut Cluster) {
    for node in 0..cluster.node_count() {
        let logs = cluster.path(&node_name(node)).join("sessions");
        let variables = [
            ("REPLICA__PERSISTENCE__DIR", logs.display().to_string()),
            ("REPLICA__RESP__LISTEN", format!("unix:{}", redis_socket(cluster, node).display())),
            ("REPLICA__APP__CONTRACT", "true".to_owned()),
        ];
        cluster.set_variables(node, variables);
    }
}

fn start(released: &NodeProgram) -> Result<Cluster> {
    let mut cluster = prepare(released)?;
    cluster.revoke(REVOKED, 0)?;
    cluster.start_nodes(0..NODES)?;
    cluster.wait_for_full_copies()?;
    let keeps_list = |node| cluster.path(&node_name(node)).join(KEPT_REVOCATIONS).exists();
    wait_until("all nodes keep the revocation list", || (0..NODES).all(keeps_list))?;
    Ok(cluster)
}

fn end(cluster: &mut Cluster, signal: Signal) -> Result<()> {
    (0..NODES).try_for_each(|node| cluster.process(node)?.signal(signal))?;
    for node in 0..NODES {
        cluster.wait_for_exit(node, TIMEOUT)?;
    }
    Ok(())
}

/// Stores each kind of attribute, refresh tokens, logouts and a Redis key. Returns the cookies.
fn write_sessions(cluster: &Cluster) -> Result<Vec<CookieJar>> {
    let reply = redis(cluster, 0)?.run("SET greeting hello EX 3600")?;
    ensure!(reply == Reply::ok(), "SET returns {reply:?}");
    let visit = |user: usize| {
        let http = cluster.http(user % NODES);
        let mut browser = Client::new();
        browser.get_ok(http, &format!("/remember?user=u{user}"))?;
        for path in ["/set?k=theme&v=dark", "/incr", "/add?k=cart&v=tea"] {
            browser.get_ok(http, path)?;
        }
        if !user.is_multiple_of(2) {
            Client::with_jar(browser.jar.clone()).get_ok(http, "/logout")?;
        }
        Ok(browser.jar)
    };
    (0..USERS).map(visit).collect()
}

fn check_sessions(cluster: &Cluster, cookies: Vec<CookieJar>) -> Result<()> {
    let reply = redis(cluster, 1)?.run("GET greeting")?;
    ensure!(reply == Reply::bulk("hello"), "GET returns {reply:?}");
    for (user, jar) in cookies.into_iter().enumerate() {
        let http = cluster.http((user + 1) % NODES);
        let mut browser = Client::with_jar(jar);
        if !user.is_multiple_of(2) {
            let status = browser.get(http, "/count")?.status;
            ensure!(status == 401, "u{user} has signed out, and gets {status}");
            continue;
        }
        for (path, stored) in [("/get?k=theme", "dark"), ("/count", "1"), ("/items?k=cart", "tea")]
        {
            let body = browser.get_ok(http, path)?.body;
            ensure!(body.trim() == stored, "{path} of u{user} is {body:?} instead of {stored:?}");
        }
        browser.jar.close_browser();
        browser.get_ok(http, "/count").with_context(|| format!("the refresh token of u{user}"))?;
    }
    Ok(())
}

fn redis_socket(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.path(&format!("{}.sock", node_name(node)))
}

fn redis(cluster: &Cluster, node: usize) -> Result<RespClient<UnixStream>> {
    let stream = UnixStream::connect(redis_socket(cluster, node))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(RespClient::new(stream))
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
    ensure!(unchanging_files(cluster)? == before, "a node changed a file of the release");
    Ok(())
}

/// The contents of the files that an operator gave to the nodes.
fn unchanging_files(cluster: &Cluster) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut contents = BTreeMap::new();
    for node in 0..NODES {
        let folder = cluster.path(&node_name(node));
        for file in files_below(&folder)? {
            if file.parent() == Some(&folder) {
                contents.insert(file.clone(), fs::read(file)?);
            }
        }
    }
    Ok(contents)
}
