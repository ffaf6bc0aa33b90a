//! Users, values, ids and tokens appear in no log line, metric, status or error message.

use std::net::SocketAddr;

use super::support::{Client, Cluster, Running, field};

const USER: &str = "wilhelmina";
const VALUE: &str = "lavender-honey";

#[test]
fn sessions_leave_no_trace_in_logs_metrics_and_errors() {
    let cluster = Cluster::fixed(2);
    let nodes = ["n1", "n2"].map(|name| {
        let level = "trace,hyper=info,quinn=info,quinn_proto=info,rustls=info";
        Running::start(cluster.node(name).env("RUST_LOG", level))
    });
    let http = nodes
        .each_ref()
        .map(|node| -> SocketAddr { field(&node.line_with("ready "), "http").parse().unwrap() });
    let mut client = Client::default();
    let mut secrets = vec![USER.to_owned(), VALUE.to_owned()];
    let mut texts = Vec::new();
    let paths = [
        format!("/remember?user={USER}&k={VALUE}"),
        format!("/set?k=k&v={VALUE}"),
        format!("/add?k=k&v={VALUE}"), // refused: it is a register
        format!("/set?k=large&v={}", VALUE.repeat(30_000)),
        format!("/login?user={}", USER.repeat(20)),
        "/count".to_owned(),
        format!("/logout-user?user={USER}"),
        "/get?k=k".to_owned(),
    ];
    for path in &paths {
        for address in http {
            let answer = client.get(address, path);
            texts.extend((answer.status >= 400).then_some(answer.body));
            secrets.extend(client.cookie_values());
        }
    }
    for address in http {
        texts.push(client.get(address, "/metrics").body);
        texts.push(client.get(address, "/status.json").body);
    }
    // A refresh token consists of parts, each of which could be logged separately.
    secrets = secrets.iter().flat_map(|secret| secret.split('.')).map(str::to_owned).collect();
    secrets.retain(|secret| secret.len() > 8);
    assert!(secrets.len() > 10 && texts.len() > 10, "{} {}", secrets.len(), texts.len());
    for node in &nodes {
        let lines = node.error_lines();
        assert!(lines.iter().any(|line| line.contains("is reachable")), "{lines:?}");
        texts.extend(lines);
    }
    for text in texts {
        let found = secrets.iter().find(|secret| text.contains(*secret));
        assert_eq!(found, None, "{text}");
    }
}
