//! Forged cookies are ignored and counted.

use cluster_tests::client::{Client, CookieJar};
use cluster_tests::cluster::{Cluster, Nodes as _};

use super::program;

/// Replaces a character in the middle.
fn tamper(value: &str) -> String {
    let middle = value.len() / 2;
    let other = if value.as_bytes()[middle] == b'A' { "B" } else { "A" };
    format!("{}{other}{}", &value[..middle], &value[middle + 1..])
}

fn truncate(value: &str) -> String {
    value[..value.len() / 2].to_owned()
}

fn log_in(cluster: &Cluster) -> CookieJar {
    let mut client = Client::new();
    client.get_ok(cluster.http(0), "/login?user=ada&k=v").unwrap();
    client.jar
}

/// Changes the id, or the token, and sends a request. Returns the status, and how many ids and
/// tokens the node has refused.
fn send_forged(
    cluster: &Cluster,
    jar: &CookieJar,
    is_token: bool,
    forge: impl Fn(&str) -> String,
) -> (u16, u64, u64) {
    let refused = || {
        ["meters.ids_refused", "meters.tokens_refused"]
            .map(|path| cluster.counter(0, path).unwrap())
    };
    let before = refused();
    let mut client = Client::with_jar(jar.clone());
    client.jar.forge(|name, value| {
        if name.ends_with("-token") == is_token { forge(value) } else { value.to_owned() }
    });
    let status = client.get(cluster.http(0), "/get?k=k").unwrap().status;
    let after = refused();
    (status, after[0] - before[0], after[1] - before[1])
}

/// Promises P5, P9.
#[test]
fn forged_truncated_and_foreign_cookies_are_ignored_and_counted() {
    let cluster = Cluster::start(&program(), 2).unwrap();
    let jar = log_in(&cluster);
    let id = |forge: fn(&str) -> String| send_forged(&cluster, &jar, false, forge);
    let token = |forge: fn(&str) -> String| send_forged(&cluster, &jar, true, forge);
    assert_eq!(id(str::to_owned), (200, 0, 0));
    assert_eq!(id(truncate), (401, 1, 0));
    assert_eq!(id(|_| "~".repeat(43)), (401, 1, 0));
    assert_eq!(id(|_| "a".repeat(4_000)), (401, 1, 0));
    // The id is valid but unknown, and the token belongs to another session.
    assert_eq!(id(tamper), (401, 0, 1));
    // Without a token, the client gets its session, but no guarantee about its own writes.
    assert_eq!(token(truncate), (200, 0, 1));
    assert_eq!(token(tamper), (200, 0, 1));
    assert_eq!(token(|_| "forged".to_owned()), (200, 0, 1));
    let foreign = log_in(&Cluster::start(&program(), 1).unwrap());
    assert_eq!(send_forged(&cluster, &foreign, true, str::to_owned), (401, 0, 1));
}
