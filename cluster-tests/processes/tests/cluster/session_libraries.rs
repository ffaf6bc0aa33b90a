//! Applications with axum-login and actix-identity: the examples of `replica-stores`, each as three
//! nodes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::LazyLock;

use processes::client::{Client, Response};
use processes::cluster::{Cluster, Setup, node_name};
use processes::node_program::NodeProgram;
use processes::process::Process;
use processes::wait::{TIMEOUT, wait_until};
use rustix::process::Signal;
use test_support::program::build_examples;

use super::program;

static EXAMPLES: LazyLock<PathBuf> =
    LazyLock::new(|| build_examples(&["axum_login", "actix_identity"]).unwrap());

struct Node {
    process: Process,
    http: SocketAddr,
}

/// Starts an application as a cluster of three nodes, and waits until all of them are ready.
fn start(example: &str) -> (Cluster, [Node; 3]) {
    // Only for its certificates and configurations.
    let cluster = Cluster::prepare(&program(), 3, Setup::default()).unwrap();
    let application = NodeProgram::at(EXAMPLES.join(example));
    let processes = [0, 1, 2].map(|node| {
        let config = cluster.path(&node_name(node)).join("node.toml");
        let mut command = application.command([config.as_os_str(), "127.0.0.1:0".as_ref()]);
        command.env("REPLICA__NODE__DRAIN_GRACE", "0s");
        // On a busy machine, a write may take long to reach all nodes.
        command.env("REPLICA__REPLICATION__ACK_TIMEOUT", "30s");
        Process::start(&mut command).unwrap()
    });
    let nodes = processes.map(|process| {
        let line = process.wait_for_line("http://").unwrap();
        Node { http: line.trim_start_matches("http://").parse().unwrap(), process }
    });
    for Node { process, http } in &nodes {
        let health = || Client::new().get(*http, "/health");
        let ready = wait_until("ready", || health().is_ok_and(|response| response.status == 200));
        ready.unwrap_or_else(|error| panic!("{error}: {:?}\n{}", health(), process.errors()));
    }
    (cluster, nodes)
}

fn location(response: &Response) -> Option<&str> {
    response.header("location")?.split('?').next()
}

/// Promises P1, P2, P3, without the token of `SessionLayer`.
fn a_session_survives_a_crash_and_ends_everywhere(example: &str) {
    let (_cluster, [mut n1, n2, mut n3]) = start(example);
    let mut client = Client::new();
    assert_eq!(location(&client.get(n1.http, "/").unwrap()), Some("/login"));
    for (form, next) in
        [("user=ada&password=babbage", "/login"), ("user=ada&password=lovelace", "/")]
    {
        let response = client.post(n1.http, "/login", form).unwrap();
        assert_eq!(location(&response), Some(next), "{form}: {response:?}");
    }
    let mut expect_visit = |node: &Node, number| {
        let page = client.get_ok(node.http, "/").unwrap().body;
        assert!(page.contains(&format!("Hello, ada. Visit {number}.")), "{page}");
    };
    expect_visit(&n2, 1);
    expect_visit(&n3, 2);
    expect_visit(&n1, 3);
    n1.process.kill().unwrap();
    expect_visit(&n3, 4);

    let mut before_logout = Client::with_jar(client.jar.clone());
    client.post(n2.http, "/logout", "").unwrap();
    assert_eq!(location(&before_logout.get(n3.http, "/").unwrap()), Some("/login"));

    n3.process.signal(Signal::INT).unwrap();
    let status = n3.process.wait_for_exit(TIMEOUT).unwrap();
    assert!(status.success(), "{status}: {}", n3.process.errors());
}

#[test]
fn axum_login() {
    a_session_survives_a_crash_and_ends_everywhere("axum_login");
}

#[test]
fn actix_identity() {
    a_session_survives_a_crash_and_ends_everywhere("actix_identity");
}
