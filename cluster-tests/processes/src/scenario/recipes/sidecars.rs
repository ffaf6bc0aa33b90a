//! HAProxy in front of instances with a sidecar. The nodes are real, and each application only
//! answers with its number.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context as _, Result, ensure};

use super::balancers::{HAPROXY, NODES};
use super::recipe;
use crate::client::Client;
use crate::cluster::{Credentials, Nodes as _, Setup};
use crate::ports::{free_tcp_ports, random_loopback_ip};
use crate::scenario::load_test::start_founders;
use crate::scenario::{ScenarioReport, ScenarioRun};
use crate::wait::wait_until;

/// The check of this instance must send the PROXY header to its application, and none to its node.
const PROXIED: usize = 0;

pub(in crate::scenario) fn haproxy_with_sidecars(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let variables = &[
        // The harness reads `/status.json`.
        ("REPLICA__APP__CONTRACT", "true"),
    ];
    // Links that only work or are cut draw no random numbers.
    let setup = Setup {
        variables,
        proxy_seed: Some(0),
        credentials: Credentials::Secret,
        ..Setup::default()
    };
    let mut cluster = run.prepare(NODES, setup)?;
    let ports = free_tcp_ports(2 + NODES)?;
    let (listen, node_port) = (ports[0], ports[1].port());
    let mut edits = vec![
        ("bind :80".to_owned(), format!("bind {listen}")),
        ("connect port 7001".to_owned(), format!("connect port {node_port}")),
    ];
    let mut statuses = Vec::new();
    for node in 0..NODES {
        // As on separate machines, all nodes have the same port.
        let ip = random_loopback_ip();
        let http = ("REPLICA__APP__HTTP", SocketAddr::new(ip, node_port).to_string());
        cluster.set_variables(node, [http, ("REPLICA__RESP__LISTEN", ports[2 + node].to_string())]);
        let listener = TcpListener::bind((ip, 0))?;
        let options = if node == PROXIED { " send-proxy" } else { "" };
        let server = format!("{}{options}", listener.local_addr()?);
        edits.push((format!("10.0.0.{}:8080", node + 1), server));
        // The applications have no route for the check.
        let status = Arc::new(AtomicU16::new(404));
        statuses.push(status.clone());
        std::thread::spawn(move || serve(&listener, node, &status));
    }
    let mut configuration = std::fs::read_to_string(recipe("sidecar/haproxy.cfg"))?;
    for (old, new) in edits {
        ensure!(configuration.contains(&old), "the recipe lacks {old:?}");
        configuration = configuration.replace(&old, &new);
    }
    start_founders(&mut cluster, NODES)?;
    let balancer = HAPROXY.start(&configuration, listen, &cluster.path(""))?;
    let expect = |step: &str, expected: &[usize]| {
        run.status.step(step);
        let expected = BTreeSet::from_iter(expected.iter().copied());
        let what = format!("{step}, so exactly the instances {expected:?} get requests");
        wait_until(&what, || reached(listen).is_ok_and(|reached| reached == expected))
            .with_context(|| balancer.errors())
    };

    expect("all are well", &[0, 1, 2])?;
    cluster.cut_off(2)?;
    expect("a node withdraws", &[0, 1])?;
    cluster.heal_network()?;
    statuses[0].store(500, Ordering::Relaxed);
    expect("the node is back, and an application fails", &[1, 2])?;
    statuses[0].store(200, Ordering::Relaxed);
    cluster.wait_for_full_copies()?;
    cluster.kill(1)?;
    expect("the application is back, and a node is down", &[0, 2])?;
    cluster.kill(2)?;
    expect("two nodes are down", &[])?;
    Ok(run.new_report())
}

/// The instances that answer two rounds of requests. HAProxy answers 503 if it has none.
fn reached(balancer: SocketAddr) -> Result<BTreeSet<usize>> {
    let mut instances = BTreeSet::new();
    let mut refusals = 0;
    for _ in 0..2 * NODES {
        let response = Client::new().get(balancer, "/")?;
        if response.status == 503 {
            refusals += 1;
        } else {
            instances.insert(response.body.parse()?);
        }
    }
    ensure!(refusals == 0 || instances.is_empty(), "only some requests are served");
    Ok(instances)
}

/// Answers the balancer's check with `check_status`, and other requests with 200.
fn serve(listener: &TcpListener, instance: usize, check_status: &AtomicU16) {
    for mut stream in listener.incoming().flatten() {
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        if instance == PROXIED && !lines.next().is_some_and(|line| line.starts_with("PROXY ")) {
            continue;
        }
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let is_check = head.first().is_some_and(|line| line.starts_with("GET /health "));
        let status = if is_check { check_status.load(Ordering::Relaxed) } else { 200 };
        // A check may have closed its connection already.
        let _ = write!(stream, "HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{instance}");
    }
}
