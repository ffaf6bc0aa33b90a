//! Load on a healthy cluster, and on one whose nodes end and restart. Every response is checked.

use std::time::{Duration, Instant};

use anyhow::Result;
use processes::balancer::Balancer;
use processes::check::{Findings, check};
use processes::cluster::{Cluster, Nodes as _};
use processes::history::{FaultPeriod, History};
use processes::load::{self, LoadProgress, LoadSettings};

use super::program;

/// Requests between two node shutdowns, and while a node is down.
const REQUESTS: u64 = 2_000;
const REQUESTS_WHILE_DOWN: u64 = 200;

/// How a node ends.
type End = fn(&mut Cluster, usize) -> Result<()>;

/// Ends and restarts nodes in turn under load, and checks the history.
fn run(
    mut cluster: Cluster,
    balancer: &Balancer,
    clients: usize,
    end: End,
    times: usize,
) -> (History, Findings) {
    let seed = fastrand::u64(..1 << 32);
    let progress = LoadProgress::since(Instant::now());
    let settings = LoadSettings { clients, seed, think_time: Duration::ZERO };
    let (load, downtimes) = load::run_during(balancer, &settings, &progress, || {
        let restart = |number| {
            let node = number % cluster.node_count();
            progress.wait_for_requests(REQUESTS)?;
            cluster.wait_for_full_copies()?;
            let from = progress.started.elapsed();
            end(&mut cluster, node)?;
            progress.wait_for_requests(REQUESTS_WHILE_DOWN)?;
            cluster.start_node(node)?;
            Ok(FaultPeriod { nodes: vec![node], from, until: progress.started.elapsed() })
        };
        let downtimes = (0..times).map(restart).collect::<Result<Vec<FaultPeriod>>>()?;
        progress.wait_for_requests(REQUESTS).map(|()| downtimes)
    });
    cluster.wait_until_converged().unwrap();
    let history = History { downtimes: downtimes.unwrap(), ..load.into_history() };
    let findings = check(&history);
    let shown: Vec<String> = findings.violations.iter().take(10).map(ToString::to_string).collect();
    assert!(shown.is_empty(), "seed {seed}:\n{}", shown.join("\n"));
    (history, findings)
}

/// Clients use all nodes, even one that is down.
fn run_without_balancer(clients: usize, end: End, times: usize) -> (History, Findings) {
    let cluster = Cluster::start(&program(), 3).unwrap();
    let balancer = Balancer::without_health_checks(&cluster.addresses());
    run(cluster, &balancer, clients, end, times)
}

/// Promises P1, P3, P5.
#[test]
fn clients_that_change_the_node_with_each_request_notice_nothing() {
    let (history, findings) = run_without_balancer(16, Cluster::kill, 0);
    assert_eq!((findings.failed_in_flight, history.retries), (0, 0));
}

/// Promises P1, P2, P3, P7.
#[test]
fn a_node_that_is_killed_and_restarted_loses_nothing() {
    let (history, findings) = run_without_balancer(16, Cluster::kill, 2);
    assert!(findings.failed_in_flight <= 2 * 2 * 16, "{}", findings.failed_in_flight);
    assert!(history.retries > 0, "no request was sent to the node that was down");
}

/// Promises P1, P2, P7.
#[test]
fn nodes_that_are_stopped_and_restarted_lose_nothing() {
    run_without_balancer(8, Cluster::stop, 3);
}

/// Promise P7: with a balancer that checks `/health`, and a grace period longer than it needs to
/// notice, no request fails or needs a second attempt.
#[test]
fn a_rolling_restart_behind_a_balancer_costs_no_request() {
    for mode in ["all-to-all", "primary-backup"] {
        let variables = &[
            ("REPLICA__NODE__DRAIN_GRACE", "2s"),
            ("REPLICA__REPLICATION__MODE", mode),
            ("REPLICA__REPLICATION__BACKUPS", "1"),
        ];
        let cluster = Cluster::start_with(&program(), 3, variables).unwrap();
        let balancer = Balancer::new(&cluster.addresses());
        let (history, findings) = run(cluster, &balancer, 8, Cluster::stop, 3);
        assert_eq!((findings.failed_in_flight, history.retries), (0, 0), "{mode}");
        for down in &history.downtimes {
            let mut calls = history.calls();
            let is_served = calls.any(|call| call.sent > down.from && call.sent < down.until);
            assert!(is_served, "no request while {:?} was down", down.nodes);
        }
    }
}
