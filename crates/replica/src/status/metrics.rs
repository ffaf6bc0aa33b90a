//! The metrics of a node in the text format of Prometheus. One table defines them, and is also
//! their documentation in `docs/reference/metrics.md`.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use strum::VariantArray as _;

use self::Values::{By, ByTwo, Durations, One};
use crate::cluster::ends::EndCounts;
use crate::cluster::histogram::HistogramSnapshot;
use crate::replica::Replica;
use crate::status::risks::RiskKind;
use crate::status::{PeerStatus, Status};

/// A family of metrics.
struct Metric {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    values: Values,
}

/// How the values of a family are read.
enum Values {
    /// One value.
    One(fn(&Status) -> f64),
    /// A value for each value of this label. Labels never come from visitors: there must be few.
    By(&'static str, fn(&Status) -> Vec<(&str, f64)>),
    /// A count for each value of the first label, and within it for each value of the second.
    ByTwo([&'static str; 2], fn(&Status) -> &EndCounts),
    Durations(fn(&Status) -> &HistogramSnapshot),
}

const fn counter(name: &'static str, help: &'static str, values: Values) -> Metric {
    Metric { name, kind: "counter", help, values }
}

const fn gauge(name: &'static str, help: &'static str, values: Values) -> Metric {
    Metric { name, kind: "gauge", help, values }
}

const fn histogram(name: &'static str, help: &'static str, values: Values) -> Metric {
    Metric { name, kind: "histogram", help, values }
}

const METRICS: &[Metric] = &[
    gauge(
        "replica_health",
        "1 for this node's state, and 0 for the others. Load balancers may use a node that is \
         `ready` or `degraded`.",
        By("state", |status| {
            ["starting", "unhealthy", "ready", "degraded", "draining"]
                .map(|state| (state, f64::from(state == status.state)))
                .into()
        }),
    ),
    gauge(
        "replica_risk",
        "1 while this node detects this kind of danger to sessions. `GET /health` gives the cause \
         and the remedy.",
        By("kind", |status| {
            let has = |kind| status.risks.iter().any(|risk| risk.kind == kind);
            let kinds = RiskKind::VARIANTS.iter().filter(|kind| !kind.concerns_stop());
            kinds.map(|kind| (kind.label(), f64::from(has(*kind)))).collect()
        }),
    ),
    gauge(
        "replica_certificate_expires_in_seconds",
        "Time until this node's certificate expires, after which it cannot connect.",
        One(|status| {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            status.network.certificate_expires as f64 - now.as_secs() as f64
        }),
    ),
    gauge(
        "replica_members",
        "Members of the cluster, including this node. Crashed nodes are removed within seconds.",
        One(|status| status.members.len() as f64),
    ),
    gauge(
        "replica_sessions",
        "Live sessions on this node.",
        By("state", |status| {
            let anonymous = status.sessions - status.signed_in;
            vec![("signed_in", status.signed_in as f64), ("anonymous", anonymous as f64)]
        }),
    ),
    counter(
        "replica_session_ends_total",
        "Ended sessions. `kind` is `signed_in`, `anonymous`, `refresh_token`, or `key` (of the \
         Redis port). Only one node counts each session, so sum over all nodes.",
        ByTwo(["kind", "cause"], |status| &status.ends),
    ),
    gauge(
        "replica_tombstones",
        "Ended sessions that this node remembers, so that no outdated copy brings them back.",
        One(|status| status.tombstones as f64),
    ),
    gauge(
        "replica_memory_used_bytes",
        "Memory used for sessions and tombstones.",
        One(|status| status.bytes as f64),
    ),
    gauge(
        "replica_memory_limit_bytes",
        "`limits.memory`. Above 90 % of it, anonymous sessions are evicted. Above 95 %, new \
         visitors get 503.",
        One(|status| status.bytes_max as f64),
    ),
    gauge(
        "replica_log_bytes",
        "Size of the session log on disk, or 0 without `persistence.dir`.",
        One(|status| status.persistence.as_ref().map_or(0, |log| log.bytes) as f64),
    ),
    counter(
        "replica_log_failures_total",
        "Failed attempts to save sessions to disk. `GET /health` gives the reason.",
        One(|status| status.persistence.as_ref().map_or(0, |log| log.failures) as f64),
    ),
    counter(
        "replica_evictions_total",
        "Sessions that this node evicted because memory was low.",
        One(|status| status.counters["evicted"] as f64),
    ),
    counter(
        "replica_signed_in_evictions_total",
        "Evictions of signed-in users' sessions, and of keys of the Redis port.",
        One(|status| status.counters["evicted_signed_in"] as f64),
    ),
    counter(
        "replica_opens_total",
        "Session lookups: `hit` (on this node), `fetched` (from another node), `unknown` (expired \
         or nonexistent), `ended` (as by a logout), or `unavailable` (503).",
        By("result", |status| {
            let meters = &status.meters;
            vec![
                ("hit", meters.opens_hit as f64),
                ("fetched", meters.opens_fetched as f64),
                ("unknown", meters.opens_unknown as f64),
                ("ended", meters.opens_ended as f64),
                ("unavailable", meters.opens_unavailable as f64),
            ]
        }),
    ),
    counter(
        "replica_commits_total",
        "Attempts to save a request's changes: `ok`, `under_replicated` (saved on fewer nodes than \
         `replication.ack` requires), or `unknown` (perhaps saved). The failures are `ended` (the \
         session had ended), `refused` (a conflict or a limit), `full` (no memory), and \
         `unavailable` (no node could write).",
        By("result", |status| {
            let meters = &status.meters;
            vec![
                ("ok", meters.commits_ok as f64),
                ("under_replicated", meters.commits_under_replicated as f64),
                ("ended", meters.commits_ended as f64),
                ("refused", meters.commits_refused as f64),
                ("full", meters.commits_full as f64),
                ("unavailable", meters.commits_unavailable as f64),
                ("unknown", meters.commits_unknown as f64),
            ]
        }),
    ),
    histogram(
        "replica_commit_seconds",
        "Time to save a request's changes, including the wait for other nodes.",
        Durations(|status| &status.meters.commit_durations),
    ),
    gauge(
        "replica_requests_waiting",
        "Requests that wait for another node to send a session (`read`), confirm a write \
         (`acknowledgement`), or perform a forwarded `write`.",
        By("reason", |status| {
            let [read, acknowledgement, write] = status.waiting.map(|count| count as f64);
            vec![("read", read), ("acknowledgement", acknowledgement), ("write", write)]
        }),
    ),
    gauge(
        "replica_peer_reachable",
        "1 if the other node answers, else 0.",
        By("peer", |status| each_peer(status, |peer| Some(f64::from(peer.reachable)))),
    ),
    gauge(
        "replica_peer_lag_sessions",
        "Sessions whose changes have not reached the other node yet. It falls to 0 within seconds.",
        By("peer", |status| each_peer(status, |peer| Some(peer.lag_sessions as f64))),
    ),
    gauge(
        "replica_peer_lag_slots",
        "Slots (groups of sessions, 4,096 in all) that may be out of date on the other node, \
         because it was unreachable or could not keep up.",
        By("peer", |status| each_peer(status, |peer| Some(peer.lag_slots as f64))),
    ),
    gauge(
        "replica_peer_round_trip_seconds",
        "Round trip time to the other node.",
        By("peer", |status| each_peer(status, |peer| Some(peer.rtt_us? as f64 / 1e6))),
    ),
    gauge(
        "replica_peer_clock_offset_seconds",
        "How far the other node's clock is ahead of this node's.",
        By("peer", |status| each_peer(status, |peer| Some(peer.clock_offset_ms? as f64 / 1e3))),
    ),
    counter(
        "replica_repaired_sessions_total",
        "Missing or outdated sessions that background synchronisation has copied to this node.",
        One(|status| status.counters["repaired"] as f64),
    ),
    counter(
        "replica_writes_lost_total",
        "Successful writes that were missing later, because all nodes that had them crashed or \
         were cut off.",
        One(|status| status.counters["writes_lost"] as f64),
    ),
    counter(
        "replica_slots_lost_total",
        "Slots that were left without a reachable copy. Their users get 503, and are signed out \
         after `cluster.return_within`.",
        One(|status| status.counters["losses_accepted"] as f64),
    ),
    counter(
        "replica_sent_bytes_total",
        "Bytes sent to other nodes: `control` (heartbeats, membership), `live` (requests and \
         writes) or `bulk` (background synchronisation, and renewed idle timeouts). If `bulk` \
         traffic stays far above its usual level, a member cannot catch up.",
        By("lane", |status| {
            let lanes = status.network.lanes.iter();
            lanes.map(|(name, lane)| (*name, lane.bytes_sent as f64)).collect()
        }),
    ),
    counter(
        "replica_received_bytes_total",
        "Bytes received from other nodes.",
        By("lane", |status| {
            let lanes = status.network.lanes.iter();
            lanes.map(|(name, lane)| (*name, lane.bytes_received as f64)).collect()
        }),
    ),
    counter(
        "replica_connections_refused_total",
        "Connections to the UDP port that this node refused. The reason `configuration` means that \
         the other node's settings or release are incompatible.",
        By("reason", |status| {
            let refused = status.network.refused.iter().map(|(reason, count)| (*reason, *count));
            let refused = refused.chain([("configuration", status.meters.hellos_refused)]);
            refused.map(|(reason, count)| (reason, count as f64)).collect()
        }),
    ),
    counter(
        "replica_cookies_refused_total",
        "Invalid session cookies. They may be outdated, set by another program, or guessed by an \
         attacker.",
        By("cookie", |status| {
            let meters = &status.meters;
            vec![("id", meters.ids_refused as f64), ("token", meters.tokens_refused as f64)]
        }),
    ),
    counter(
        "replica_violations_total",
        "Invalid messages from other nodes, which indicate incompatible software.",
        One(|status| {
            let meters = &status.meters;
            let messages = meters.violations + meters.frames_undecodable;
            (messages + status.network.frames_refused) as f64
        }),
    ),
];

/// A value for each other node, if known.
fn each_peer(status: &Status, read: fn(&PeerStatus) -> Option<f64>) -> Vec<(&str, f64)> {
    status.peers.iter().filter_map(|peer| Some((peer.name.as_str(), read(peer)?))).collect()
}

impl Replica {
    /// The metrics of this node in the text format of Prometheus (version 0.0.4).
    /// `docs/reference/metrics.md` explains them. They contain names of nodes, and nothing about single
    /// sessions or users.
    #[must_use]
    pub fn metrics(&self) -> String {
        Exposition(&self.status()).to_string()
    }
}

struct Exposition<'a>(&'a Status);

impl fmt::Display for Exposition<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Metric { name, kind, help, values } in METRICS {
            writeln!(f, "# HELP {name} {help}\n# TYPE {name} {kind}")?;
            match values {
                One(read) => writeln!(f, "{name} {}", read(self.0))?,
                By(label, read) => {
                    for (value, number) in read(self.0) {
                        writeln!(f, "{name}{{{label}=\"{}\"}} {number}", escaped(value))?;
                    }
                }
                ByTwo([first, second], read) => {
                    for (outer, counts) in read(self.0) {
                        for (inner, count) in counts {
                            let labels = format!("{first}=\"{outer}\",{second}=\"{inner}\"");
                            writeln!(f, "{name}{{{labels}}} {count}")?;
                        }
                    }
                }
                Durations(read) => write_histogram(f, name, read(self.0))?,
            }
        }
        Ok(())
    }
}

fn write_histogram(
    f: &mut fmt::Formatter<'_>,
    name: &str,
    durations: &HistogramSnapshot,
) -> fmt::Result {
    let mut total = 0;
    for (bound, count) in durations.cumulative() {
        let bound = if bound.is_finite() { bound.to_string() } else { "+Inf".to_owned() };
        writeln!(f, "{name}_bucket{{le=\"{bound}\"}} {count}")?;
        total = count;
    }
    writeln!(f, "{name}_sum {}\n{name}_count {total}", durations.sum())
}

fn escaped(label: &str) -> String {
    label.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const MONITORING: &str = include_str!("../../../../docs/reference/metrics.md");
    const ALERTS: &str = include_str!("../../../../configs/prometheus/alerts.yml");

    fn documentation() -> String {
        let mut table = String::from("| metric | type | meaning |\n|---|---|---|\n");
        for Metric { name, kind, help, values } in METRICS {
            let label = match values {
                By(label, _) => format!("{{{label}}}"),
                ByTwo([first, second], _) => format!("{{{first},{second}}}"),
                One(_) | Durations(_) => String::new(),
            };
            table += &format!("| `{name}{label}` | {kind} | {help} |\n");
        }
        table
    }

    #[test]
    fn the_documented_table_matches_the_code() {
        let table = documentation();
        assert!(
            MONITORING.contains(&format!("\n\n{table}\n")),
            "paste this table into the section \"Metrics\" of docs/reference/metrics.md:\n\n{table}"
        );
    }

    /// Queries in the documentation name only metrics that exist.
    #[test]
    fn the_documented_alerts_use_these_metrics() {
        let mut names: BTreeSet<String> = METRICS.iter().map(|metric| metric.name.into()).collect();
        names.insert("replica_commit_seconds_bucket".to_owned());
        // The crate of the Redis port adds this one.
        names.insert("replica_resp_unknown_commands_total".to_owned());
        let is_part = |character: char| character.is_ascii_alphanumeric() || character == '_';
        let text = [MONITORING, ALERTS].join("\n");
        let words = text.split(|character| !is_part(character));
        let used: Vec<&str> = words.filter(|word| word.starts_with("replica_")).collect();
        assert!(used.len() > METRICS.len(), "the table and the alerts");
        for name in used {
            assert!(names.contains(name), "{name} does not exist");
        }
    }

    #[test]
    fn labels_are_escaped() {
        assert_eq!(escaped("a\\b\"c\nd"), r#"a\\b\"c\nd"#);
    }
}
