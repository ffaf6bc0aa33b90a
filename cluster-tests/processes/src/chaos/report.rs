//! The report of a chaos run in Markdown.

use std::time::Duration;

use super::{ChaosRun, NODES, PartitionLength, Summary};
use crate::cluster::Credentials;
use crate::proxy::DatagramCounts;

/// Problems that are written out. The others are only counted.
const PROBLEMS_SHOWN: usize = 20;

/// `plot` is the file name of the plot.
pub fn markdown(run: &ChaosRun, summary: &Summary, plot: &str) -> String {
    let (settings, elapsed) = (&run.settings, minutes(run.elapsed));
    let (mode, level) = (settings.mode.name(), settings.ack_level());
    let (clients, seed, crashes_max) = (settings.clients, settings.seed, settings.crashes_max());
    let length = minutes(settings.length);
    let verdict = if summary.has_passed() { "All checks passed." } else { "**Checks failed.**" };
    let is_until_removal = settings.partitions == PartitionLength::UntilRemoval;
    let partitions = if is_until_removal { " --long-partitions" } else { "" };
    let credentials = match settings.credentials {
        Credentials::Secret => " --credentials secret",
        Credentials::Files => "",
    };
    let Summary { requests, reads, writes, .. } = summary;
    let check = |(name, count, meaning): &_| format!("| {name} | {count} | {meaning} |\n");
    let checks: String = summary.checks.iter().map(check).collect();
    let [outage, client_outage, convergence] =
        [summary.outage, summary.client_outage, run.convergence].map(seconds);
    let [p50, p99] = [summary.p50, summary.p99].map(|latency| latency.as_secs_f64() * 1e3);
    let faults = summary.faults.iter().map(|((_, name), (count, length))| {
        format!("| {name} | {count} | {} |\n", seconds(*length))
    });
    let faults: String = faults.collect();
    let datagrams = run.faults.iter().map(|fault| fault.datagrams);
    let datagrams = datagrams.fold(DatagramCounts::default(), DatagramCounts::plus);
    let mut text = format!(
        "# Chaos, {mode}, {elapsed} minutes

Five real nodes on loopback, connected through a proxy; {clients} clients behind a balancer that \
follows `/health`; level `{level}`; outages, and other faults of at most {crashes_max} of {NODES} \
nodes at once; seed {seed}. {verdict}

```sh
cargo x chaos --minutes {length} --mode {mode} --seed {seed} --clients {clients}{partitions}{credentials}
```

![Requests per second, failures, and faults over time]({plot})

| | | |
|---|---|---|
| requests | {requests} | answered reads: {reads} |
| writes | {writes} | acknowledged by all copies that were asked |
{checks}\
| longest outage | {outage} s | no client got an answer |
| longest outage for one client | {client_outage} s | from one answer to the next |
| latency | {p50:.1} ms | median; 99th percentile: {p99:.1} ms |
| convergence | {convergence} s | from the end of the faults until all nodes had all writes |

| fault | times | total seconds |
|---|---|---|
{faults}
On the links concerned, during the faults: {datagrams}.
"
    );
    let problems = &summary.problems;
    if !problems.is_empty() {
        text += "\n## Problems\n\n";
        for problem in problems.iter().take(PROBLEMS_SHOWN) {
            text += &format!("- {}\n", problem.replace('\n', "\n  "));
        }
    }
    if problems.len() > PROBLEMS_SHOWN {
        text += &format!("- and {} more\n", problems.len() - PROBLEMS_SHOWN);
    }
    text
}

fn minutes(length: Duration) -> f64 {
    (length.as_secs_f64() / 6.0).round() / 10.0
}

fn seconds(length: Duration) -> String {
    format!("{:.1}", length.as_secs_f64())
}
