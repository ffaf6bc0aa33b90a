//! An orchestrator replaces and scales nodes that have only a secret and a DNS name. Every new node
//! has a new name and a new address. No session may be lost, and no request may fail.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::untouched_sessions::UntouchedSessions;
use super::{LoadTest, ScenarioReport, ScenarioRun};
use crate::cluster::{Cluster, Credentials, Nodes as _, Setup};
use crate::system_faults::Dns;

const REPLICAS: usize = 3;

/// All nodes that ever run: the first ones, those of two rollouts, and two after scaling down.
const NODES: usize = 3 * REPLICAS + 2;

/// Time between SIGTERM and SIGKILL, as in Docker.
const GRACE: Duration = Duration::from_secs(10);

/// How long a lagging name server keeps an outdated answer.
const LAG: Duration = Duration::from_secs(5);

/// What the DNS name lists.
#[derive(Debug, Clone, Copy)]
enum Listing {
    /// All nodes, from their start to their end.
    Current,
    /// The same, but late.
    Lagging,
    /// Only the oldest node.
    One,
}

struct Orchestrator {
    dns: Dns,
    listing: Listing,
    /// The nodes that have not run yet.
    unused: Range<usize>,
}

pub(super) fn rollouts(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let listings: &[Listing] = match run.settings.options.quick {
        true => &[Listing::Lagging],
        false => &[Listing::Current, Listing::Lagging, Listing::One],
    };
    let mut report = run.new_report();
    for &listing in listings {
        let mut part = roll_out(run, listing).unwrap_or_else(|error| {
            let mut failed = run.new_report();
            failed.fail(format!("{error:#}"));
            failed
        });
        for line in part.notes.iter_mut().chain(&mut part.problems) {
            *line = format!("DNS {listing:?}: {line}");
        }
        report.merge(part);
    }
    Ok(report)
}

fn roll_out(run: &ScenarioRun<'_>, listing: Listing) -> Result<ScenarioReport> {
    let setup = Setup { credentials: Credentials::Secret, has_one_port: true, ..Setup::default() };
    let mut cluster = run.prepare(NODES, setup)?;
    let mut orchestrator =
        Orchestrator { dns: Dns::prepare(&mut cluster)?, listing, unused: 0..NODES };
    run.status.step("all nodes start at once");
    orchestrator.start(&mut cluster, REPLICAS)?;
    cluster.wait_for_full_copies()?;
    let sessions = UntouchedSessions::create(&cluster, run.settings.sessions, run.status)?;
    run.under_load(&mut cluster, Some(&sessions), |test| {
        test.step("surge");
        for _ in 0..REPLICAS {
            orchestrator.start(test.cluster, 1)?;
            orchestrator.stop_oldest(test, 1)?;
        }
        test.step("blue-green");
        orchestrator.start(test.cluster, REPLICAS)?;
        orchestrator.stop_oldest(test, REPLICAS)?;
        test.step("three, one, three");
        orchestrator.stop_oldest(test, REPLICAS - 1)?;
        test.wait_for_requests()?;
        orchestrator.start(test.cluster, REPLICAS - 1)?;
        test.wait_for_full_copies(Instant::now())
    })
}

impl Orchestrator {
    /// Starts new nodes together, and waits only until they say that they are ready.
    fn start(&mut self, cluster: &mut Cluster, count: usize) -> Result<()> {
        let new: Vec<usize> = self.unused.by_ref().take(count).collect();
        self.publish(cluster, &[cluster.running(), new.clone()].concat())?;
        cluster.start_nodes(new)
    }

    fn stop_oldest(&self, test: &mut LoadTest<'_>, count: usize) -> Result<()> {
        let since = Instant::now();
        let oldest = test.cluster.running()[..count].to_vec();
        let killed = test.cluster.terminate(&oldest, GRACE)?.len();
        let seconds = since.elapsed().as_secs_f64();
        test.note(format!("{count} stopped within {seconds:.1} s, {killed} of them by SIGKILL"));
        self.publish(test.cluster, &test.cluster.running())
    }

    fn publish(&self, cluster: &Cluster, nodes: &[usize]) -> Result<()> {
        match self.listing {
            Listing::Current => self.dns.publish(cluster, nodes, Duration::ZERO),
            Listing::Lagging => self.dns.publish(cluster, nodes, LAG),
            Listing::One => self.dns.publish(cluster, &nodes[..1], Duration::ZERO),
        }
    }
}
