//! Large sessions over a bad network. Compares users who always use the node where their session
//! began with users who change the node. Both use the cluster at the same time, so that the speed
//! of the machine does not matter.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{ScenarioReport, ScenarioRun};
use crate::addresses::NodeAddresses;
use crate::client::{Client, CookieJar};
use crate::cluster::Nodes as _;
use crate::latency::percentile_ms;
use crate::proxy::Conditions;
use crate::wait::{IsOver, in_background, run_for};

const NODES: usize = 5;

/// Half of them always use the same node.
const USERS: usize = 64;

/// Each value must fit into a URL.
const VALUES: usize = 4;
const VALUE_BYTES: usize = 15_000;

/// Pause of each user between two requests.
const THINK_TIME: Duration = Duration::from_millis(200);

const CONDITIONS: [(&str, Conditions); 2] = [
    ("2 % loss", Conditions { loss_percent: 2.0, ..Conditions::PERFECT }),
    ("400 kB/s", Conditions { bits_per_second: Some(3_200_000), ..Conditions::PERFECT }),
];

pub(super) fn large_sessions(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let cluster = run.start_behind_proxy(NODES)?;
    let (addresses, proxy) = (cluster.addresses(), cluster.proxy()?);
    for (name, conditions) in CONDITIONS {
        run.status.step(name);
        let sessions = (0..USERS).map(|user| create_session(user, &addresses));
        let sessions = sessions.collect::<Result<Vec<CookieJar>>>()?;
        cluster.wait_until_converged()?;
        proxy.set_conditions(&proxy.links(), conditions);
        let work = |user: usize, is_over: IsOver<'_>| {
            increment(user, &sessions[user], &addresses, is_over)
        };
        let (results, ()) = in_background(USERS, work, || run_for(run.settings.fault));
        proxy.heal();
        let merge = |first: usize| {
            let mut all = Requests::default();
            for requests in results.iter().skip(first).step_by(2) {
                all.latencies.extend(&requests.latencies);
                all.failed += requests.failed;
            }
            all.latencies.sort_unstable();
            all
        };
        let (same_node, any_node) = (merge(0), merge(1));
        report.sessions += USERS as u64;
        for (users, requests) in [("on the same node", &same_node), ("on any node", &any_node)] {
            let (count, failed) = (requests.latencies.len(), requests.failed);
            report.writes += count as u64;
            report.failed += failed;
            let [p50, p99, max] =
                [50, 99, 100].map(|percent| percentile_ms(&requests.latencies, percent));
            report.note(format!(
                "{name}, {users}: {count} requests, {failed} failed, p50 {p50:.0} ms, p99 \
                 {p99:.0} ms, maximum {max:.0} ms"
            ));
        }
        let [p50, p99] = [50, 99].map(|percent| {
            percentile_ms(&any_node.latencies, percent)
                / percentile_ms(&same_node.latencies, percent)
        });
        report.note(format!("{name}, ratio of any node to the same: p50 {p50:.1}, p99 {p99:.1}"));
    }
    Ok(report)
}

#[derive(Debug, Default)]
struct Requests {
    latencies: Vec<Duration>,
    failed: u64,
}

/// The node where the session of a user begins.
const fn home(user: usize) -> usize {
    user / 2 % NODES
}

fn create_session(user: usize, addresses: &NodeAddresses) -> Result<CookieJar> {
    let (node, value) = (addresses.of(home(user)), "v".repeat(VALUE_BYTES));
    let mut client = Client::logged_in(node, &format!("t{user}"))?;
    for key in 0..VALUES {
        client.get_ok(node, &format!("/set?k=k{key}&v={value}"))?;
    }
    Ok(client.jar)
}

/// Increments the counter again and again. Users with odd numbers change the node each time.
fn increment(
    user: usize,
    jar: &CookieJar,
    addresses: &NodeAddresses,
    is_over: IsOver<'_>,
) -> Requests {
    let (mut client, mut node) = (Client::with_jar(jar.clone()), home(user));
    let mut requests = Requests::default();
    while !is_over() {
        node = (node + user % 2) % NODES;
        let sent = Instant::now();
        requests.failed += u64::from(client.get_ok(addresses.of(node), "/incr").is_err());
        requests.latencies.push(sent.elapsed());
        std::thread::sleep(THINK_TIME);
    }
    requests
}
