//! `/metrics`, read by a strict parser of the text format.

use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::http::StatusCode;
use replica::Replica;
use replica::testing::Browser;

use crate::cluster::Cluster;
use crate::support::{BrowserExt as _, ID, TOKEN, until, visited, with_cookie};

/// The samples of a text, by name and label as written. Panics unless the text is valid (version
/// 0.0.4) and follows the naming conventions.
fn parse(text: &str) -> BTreeMap<&str, f64> {
    assert!(text.ends_with('\n'));
    let (mut samples, mut families) = (BTreeMap::new(), BTreeSet::new());
    let (mut family, mut kind) = ("", None);
    for line in text.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, help) = help.split_once(' ').unwrap();
            assert!(is_name(name) && !help.is_empty() && !help.contains('\\'), "{line}");
            assert!(families.insert(name), "{name} occurs twice");
            (family, kind) = (name, None);
        } else if let Some(line) = line.strip_prefix("# TYPE ") {
            let (name, of) = line.split_once(' ').unwrap();
            assert!(name == family && kind.is_none(), "{line} after {family}");
            assert_eq!(of == "counter", name.ends_with("_total"), "{line}");
            assert!(["counter", "gauge", "histogram"].contains(&of), "{line}");
            kind = Some(of);
        } else {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            let suffixes: &[&str] = match kind.expect("TYPE comes before the samples") {
                "histogram" => &["_bucket", "_sum", "_count"],
                _ => &[""],
            };
            assert!(suffixes.contains(&name.strip_prefix(family).unwrap()), "{line}");
            if let Some(labels) = labels.strip_suffix("\"}") {
                for label in labels.split("\",") {
                    let (label, value) = label.split_once("=\"").unwrap();
                    assert!(is_name(label) && !value.contains(['"', '\\']), "{line}");
                }
            } else {
                assert_eq!(labels, "}", "{line}");
            }
            let value: f64 = value.parse().unwrap();
            assert!(value.is_finite() && (value >= 0.0 || kind == Some("gauge")), "{line}");
            assert!(samples.insert(series, value).is_none(), "{line} occurs twice");
        }
    }
    samples
}

fn is_name(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_') && !name.starts_with('_')
}

fn value(node: &Replica, series: &str) -> f64 {
    let text = node.metrics();
    *parse(&text).get(series).unwrap_or_else(|| panic!("{series} is missing:\n{text}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_raises_the_counters() {
    let cluster = Cluster::start().await;
    let node = cluster.node(1);
    let names = [
        "replica_sessions{state=\"signed_in\"}",
        "replica_sessions{state=\"anonymous\"}",
        "replica_commits_total{result=\"ok\"}",
        "replica_commit_seconds_count",
        "replica_commit_seconds_bucket{le=\"+Inf\"}",
        "replica_opens_total{result=\"hit\"}",
        "replica_opens_total{result=\"unknown\"}",
        "replica_opens_total{result=\"ended\"}",
        "replica_tombstones",
    ];
    let values = || names.map(|name| value(node, name));
    assert_eq!(values(), [0.0; 9]);
    let mut ada = visited(cluster.app(1), "/incr").await;
    assert_eq!(values(), [0.0, 1.0, 1.0, 1.0, 1.0, 0.0, 0.0, 0.0, 0.0]);
    let mut before = ada.clone();
    ada.ok(cluster.app(1), "/login?user=ada").await;
    assert_eq!(values(), [1.0, 0.0, 2.0, 2.0, 2.0, 1.0, 0.0, 0.0, 1.0]);
    before.get(cluster.app(1), "/whoami").await;
    ada.ok(cluster.app(1), "/logout").await;
    assert_eq!(values(), [0.0, 0.0, 3.0, 3.0, 3.0, 2.0, 0.0, 1.0, 3.0]);
    assert!(value(node, "replica_commit_seconds_sum") > 0.0);
    assert!(value(node, "replica_memory_used_bytes") < value(node, "replica_memory_limit_bytes"));
    let days = value(node, "replica_certificate_expires_in_seconds") / 86_400.0;
    assert!((0.9..=1.0).contains(&days), "{days}");
    assert!(value(node, "replica_sent_bytes_total{lane=\"live\"}") > 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_down_shows_as_unreachable() {
    let mut cluster = Cluster::start_with("replication.ack = \"all\"").await;
    let peers = ["n2", "n3"].map(|name| format!("replica_peer_reachable{{peer=\"{name}\"}}"));
    let reachable = |cluster: &Cluster| [0, 1].map(|at| value(cluster.node(1), &peers[at]));
    let ready = "replica_health{state=\"ready\"}";
    assert_eq!((reachable(&cluster), value(cluster.node(1), ready)), ([1.0, 1.0], 1.0));
    cluster.crash(3);
    until("n3 is down", || reachable(&cluster) == [1.0, 0.0]).await;
    Browser::default().ok(cluster.app(1), "/incr").await;
    let node = cluster.node(1);
    assert_eq!(value(node, "replica_commits_total{result=\"under_replicated\"}"), 1.0);
    let lag = ["sessions", "slots"].map(|what| format!("replica_peer_lag_{what}{{peer=\"n3\"}}"));
    assert!(lag.iter().any(|lag| value(node, lag) > 0.0));
    node.drain_on(std::future::ready(())).await;
    assert_eq!(value(node, ready), 0.0);
    assert_eq!(value(node, "replica_health{state=\"draining\"}"), 1.0);
}

/// Metrics contain no secrets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_say_nothing_about_single_visitors() {
    let cluster = Cluster::start().await;
    let app: Router = cluster.node(1).metrics_routes();
    let mut browser = visited(cluster.app(1), "/login?user=lovelace&theme=midnight").await;
    with_cookie(ID, "forged-cookie").get(cluster.app(1), "/whoami").await;
    let answer = browser.expect(&app, "/metrics", StatusCode::OK).await;
    assert_eq!(answer.headers()["content-type"], "text/plain; version=0.0.4");
    let cookies = [&*browser.cookies[ID], &*browser.cookies[TOKEN]];
    for secret in cookies.into_iter().chain(["lovelace", "theme", "midnight", "forged"]) {
        assert!(!answer.body().contains(secret), "{secret}");
    }
    // Labels have fixed values, or name a node.
    let alone = Replica::local().await.unwrap().metrics();
    let fixed = parse(&alone);
    for series in parse(answer.body()).into_keys() {
        let is_peer = series.ends_with("{peer=\"n2\"}") || series.ends_with("{peer=\"n3\"}");
        assert!(is_peer || fixed.contains_key(series), "{series}");
    }
}
