//! Sessions that are created before a fault, not used during it, and checked afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result};
use session::{SessionId, Slot};

use super::{ScenarioReport, StatusLine};
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Nodes, node_name};

/// Clients of [`in_parallel`].
const CLIENTS: usize = 8;

/// Sessions between two status lines.
const STATUS_INTERVAL: usize = 2_000;

/// Missing sessions that are named in the report.
const PROBLEMS_MAX: usize = 5;

/// The cookies of sessions that each contain their own number.
#[derive(Debug)]
pub(crate) struct UntouchedSessions(Vec<CookieJar>);

impl UntouchedSessions {
    /// Creates sessions on all nodes, each for a different user.
    pub(super) fn create(cluster: &impl Nodes, count: usize, status: &StatusLine) -> Result<Self> {
        Self::create_for(cluster, count, status, |number| format!("c{number}"))
    }

    /// Like [`create`](Self::create), with any users.
    pub(super) fn create_for(
        cluster: &impl Nodes,
        count: usize,
        status: &StatusLine,
        user: impl Fn(usize) -> String + Sync,
    ) -> Result<Self> {
        Self::log_in(cluster, count, status, |number| format!("user={}", user(number)))
    }

    /// Like [`create`](Self::create), with two more attributes that have `bytes` together.
    pub(super) fn create_with_values(
        cluster: &impl Nodes,
        count: usize,
        bytes: usize,
        status: &StatusLine,
    ) -> Result<Self> {
        let value = "x".repeat(bytes / 2);
        let query = |number| format!("user=c{number}&k1={value}&k2={value}");
        Self::log_in(cluster, count, status, query)
    }

    fn log_in(
        cluster: &impl Nodes,
        count: usize,
        status: &StatusLine,
        query: impl Fn(usize) -> String + Sync,
    ) -> Result<Self> {
        let jars = log_in_all(cluster, count, |number| {
            if number.is_multiple_of(STATUS_INTERVAL) {
                status.step(&format!("{number} of {count} sessions created"));
            }
            format!("{}&k0={number}", query(number))
        });
        jars.map(Self)
    }

    pub(super) const fn count(&self) -> usize {
        self.0.len()
    }

    /// The numbers of the sessions in each slot.
    pub(super) fn by_slot(&self) -> Result<BTreeMap<Slot, Vec<usize>>> {
        let mut numbers: BTreeMap<Slot, Vec<usize>> = BTreeMap::new();
        for (number, jar) in self.0.iter().enumerate() {
            let id = jar.values().find_map(|value| value.parse::<SessionId>().ok());
            let id = id.with_context(|| format!("session {number} has no id"))?;
            numbers.entry(id.key().slot()).or_default().push(number);
        }
        Ok(numbers)
    }

    /// Checks each session on one node.
    pub(super) fn check(&self, cluster: &impl Nodes, report: &mut ScenarioReport) {
        report.sessions += self.0.len() as u64;
        report.writes += self.0.len() as u64;
        self.check_with_lost(cluster, &BTreeSet::new(), report);
    }

    /// Reads each session on each node, so that every owner has it afterwards.
    pub(super) fn read_on_all_nodes(&self, cluster: &impl Nodes) -> Result<()> {
        let (nodes, addresses) = (cluster.running(), cluster.addresses());
        let results = in_parallel(self.0.len(), |number, client| {
            nodes.iter().try_for_each(|node| {
                client.jar = self.0[number].clone();
                client.get_ok(addresses.of(*node), "/get?k=k0").map(drop)
            })
        });
        results.into_iter().collect()
    }

    /// True if a node answers 503 for one of these sessions.
    pub(super) fn is_any_unavailable(&self, cluster: &Cluster, numbers: &BTreeSet<usize>) -> bool {
        numbers.iter().any(|number| {
            cluster.running().into_iter().any(|node| {
                let mut client = Client::with_jar(self.0[*number].clone());
                client.get(cluster.http(node), "/get?k=k0").is_ok_and(|it| it.status == 503)
            })
        })
    }

    /// Like [`check`](Self::check), but every node must say that the sessions `lost` are lost.
    pub(super) fn check_with_lost(
        &self,
        cluster: &impl Nodes,
        lost: &BTreeSet<usize>,
        report: &mut ScenarioReport,
    ) {
        let (nodes, addresses) = (cluster.running(), cluster.addresses());
        let wrong = in_parallel(self.0.len(), |number, client| {
            let is_lost = lost.contains(&number);
            let asked =
                if is_lost { &nodes } else { &nodes[number / nodes.len() % nodes.len()..][..1] };
            asked.iter().find_map(|node| {
                client.jar = self.0[number].clone();
                let response = client.get(addresses.of(*node), "/get?k=k0");
                let is_correct = response.as_ref().is_ok_and(|response| match is_lost {
                    true => response.status == 401,
                    false => response.status == 200 && response.body == number.to_string(),
                });
                (!is_correct).then(|| (number, *node, response.map(|it| (it.status, it.body))))
            })
        });
        for (number, node, response) in wrong.into_iter().flatten() {
            match response {
                Ok((401, _)) => report.lost += 1,
                Ok((200 | 404, _)) => report.stale += 1,
                Ok(_) | Err(_) => report.failed += 1,
            }
            if report.problems.len() < PROBLEMS_MAX {
                let kind = if lost.contains(&number) { "lost" } else { "untouched" };
                report
                    .fail(format!("{kind} session {number} on {}: {response:?}", node_name(node)));
            }
        }
    }
}

/// Creates sessions on all nodes in turn. `query` returns the query of each login.
pub(super) fn log_in_all(
    cluster: &impl Nodes,
    count: usize,
    query: impl Fn(usize) -> String + Sync,
) -> Result<Vec<CookieJar>> {
    let nodes: Vec<_> = cluster.running().into_iter().map(|node| cluster.http(node)).collect();
    let jars = in_parallel(count, |number, client| {
        let node = nodes[number % nodes.len()];
        client.get_ok(node, &format!("/login?{}", query(number)))?;
        Ok(std::mem::take(&mut client.jar))
    });
    jars.into_iter().collect()
}

/// Does some work for each number, with several clients at once. Returns the results in order.
pub(super) fn in_parallel<T: Send>(
    count: usize,
    work: impl Fn(usize, &mut Client) -> T + Sync,
) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let work = || {
        let (mut client, mut results) = (Client::new(), Vec::new());
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return results;
            }
            results.push((number, work(number, &mut client)));
        }
    };
    let mut results: Vec<(usize, T)> = std::thread::scope(|scope| {
        let workers = [(); CLIENTS].map(|()| scope.spawn(work));
        workers.into_iter().flat_map(|worker| worker.join().expect("a client panicked")).collect()
    });
    results.sort_unstable_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}
