//! Users, values, ids and tokens appear in no log line, metric, status or error message.

use test_support::client::Client;
use test_support::process::{ERROR_LINES_MAX, Process};

use super::support::{Cluster, wait_until_ready};

const USER: &str = "wilhelmina";
const VALUE: &str = "lavender-honey";

#[test]
fn sessions_leave_no_trace_in_logs_metrics_and_errors() {
    let cluster = Cluster::fixed(2);
    let nodes = ["n1", "n2"].map(|name| {
        let level = "trace,hyper=info,quinn=info,quinn_proto=info,rustls=info";
        let variables = [("RUST_LOG", level), ("REPLICA__SESSION__SESSION_BYTES_MAX", "4KiB")];
        Process::start(cluster.node(name).envs(variables)).unwrap()
    });
    let http = nodes.each_ref().map(wait_until_ready);
    let mut client = Client::new();
    let mut secrets = vec![USER.to_owned(), VALUE.to_owned()];
    let mut texts = Vec::new();
    let paths = [
        format!("/remember?user={USER}&k={VALUE}"),
        format!("/set?k=k&v={VALUE}"),
        format!("/add?k=k&v={VALUE}"), // refused: it is a register
        format!("/set?k=large&v={}", VALUE.repeat(1_000)), // refused: it is too large
        format!("/login?user={}", USER.repeat(30)), // refused: it is too long
        "/count".to_owned(),
        format!("/logout-user?user={USER}"),
        "/get?k=k".to_owned(),
    ];
    for path in &paths {
        for address in http {
            let answer = client.get(address, path).unwrap();
            texts.extend((answer.status >= 400).then_some(answer.body));
            secrets.extend(client.jar.values().map(str::to_owned));
        }
    }
    for address in http {
        texts.push(client.get(address, "/metrics").unwrap().body);
        texts.push(client.get(address, "/status.json").unwrap().body);
    }
    // A refresh token consists of parts, each of which could be logged separately.
    secrets = secrets.iter().flat_map(|secret| secret.split('.')).map(str::to_owned).collect();
    secrets.retain(|secret| secret.len() > 8);
    assert!(secrets.len() > 10 && texts.len() > 10, "{} {}", secrets.len(), texts.len());
    for node in &nodes {
        node.wait_for_error("all shards have caught up").unwrap();
        let lines = node.error_lines();
        assert!(lines.iter().any(|line| line.contains("is reachable")), "{lines:?}");
        assert!(lines.len() < ERROR_LINES_MAX, "the first lines were dropped");
        // A request logs nothing, unless it gets 503.
        let rare = ["catching up", "a session is unavailable", "a session cannot be written"];
        for line in lines.iter().filter(|line| line.contains("DEBUG replica::")) {
            assert!(rare.iter().any(|text| line.contains(text)), "{line}");
        }
        texts.extend(lines);
    }
    for text in texts {
        let found = secrets.iter().find(|secret| text.contains(*secret));
        assert_eq!(found, None, "{text}");
    }
}
