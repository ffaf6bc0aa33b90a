//! Applications with axum-login and actix-identity: the examples of `replica-stores`, each as three
//! nodes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use processes::client::{Client, CookieJar, Response};
use processes::cluster::{Cluster, Setup, node_name};
use processes::node_program::NodeProgram;
use processes::process::Process;
use processes::wait::{TIMEOUT, run_for, wait_for, wait_until};
use rustix::process::Signal;
use test_support::program::{WITHOUT_LOGS, build_examples};

use super::program;

const NAMES: [&str; 2] = ["axum_login", "actix_identity"];

static EXAMPLES: LazyLock<PathBuf> = LazyLock::new(|| build_examples(&NAMES).unwrap());

struct Node {
    process: Process,
    http: SocketAddr,
}

/// What a node answers to a visit.
#[derive(Debug, PartialEq, Eq)]
enum Page {
    /// The user is signed in, and this is the count of visits.
    Visit(u64),
    Guest,
    Unavailable,
}

impl Node {
    fn log_in(&self) -> CookieJar {
        let mut client = Client::new();
        let response = client.post(self.http, "/login", "user=ada&password=lovelace").unwrap();
        assert_eq!(location(&response), Some("/"), "{response:?}");
        client.jar
    }

    fn log_out(&self, jar: &CookieJar) {
        let response = Client::with_jar(jar.clone()).post(self.http, "/logout", "").unwrap();
        assert_eq!(location(&response), Some("/login"), "{response:?}");
    }

    /// The browser ignores new cookies, so it can try its session again.
    fn visit(&self, jar: &CookieJar) -> Page {
        let response = Client::with_jar(jar.clone()).get(self.http, "/").unwrap();
        if response.status >= 500 {
            return Page::Unavailable;
        }
        if location(&response) == Some("/login") {
            return Page::Guest;
        }
        let Some((_, rest)) = response.body.split_once("Hello, ada. Visit ") else {
            panic!("{response:?}");
        };
        Page::Visit(rest.split_once('.').unwrap().0.parse().unwrap())
    }

    /// Returns the count of the first visit that finds the session.
    fn wait_for_session(&self, jar: &CookieJar) -> u64 {
        let count = wait_for("the node serves the session", || match self.visit(jar) {
            Page::Visit(count) => Some(count),
            Page::Guest | Page::Unavailable => None,
        });
        count.unwrap()
    }

    fn wait_for_guest(&self, jar: &CookieJar) {
        wait_until("the user is signed out", || self.visit(jar) == Page::Guest).unwrap();
    }

    fn is_ready(&self) -> bool {
        Client::new().get_ok(self.http, "/health").is_ok()
    }
}

/// Starts an application as a cluster of three nodes, and waits until all of them are ready.
fn start(example: &str, setup: Setup<'_>) -> (Cluster, [Node; 3]) {
    // Only for its certificates, configurations and proxy.
    let cluster = Cluster::prepare(&program(), 3, setup).unwrap();
    let application = NodeProgram::at(EXAMPLES.join(example));
    let processes = [0, 1, 2].map(|node| {
        let config = cluster.path(&node_name(node)).join("node.toml");
        let mut command = application.command([config.as_os_str(), "127.0.0.1:0".as_ref()]);
        command.env("REPLICA__NODE__DRAIN_GRACE", "0s").envs([WITHOUT_LOGS]);
        command.envs(setup.variables.iter().copied());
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
    // On a busy machine, a write may take long to reach all nodes.
    let variables = &[("REPLICA__REPLICATION__ACK_TIMEOUT", "30s")];
    let (_cluster, [mut n1, n2, mut n3]) = start(example, Setup { variables, ..Setup::default() });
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
    assert!(!n1.is_ready());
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

/// The tests mostly wait, so both applications run at once.
fn with_each_example(test: fn(&str)) {
    std::thread::scope(|scope| {
        for example in NAMES {
            let thread = std::thread::Builder::new().name(example.to_owned());
            thread.spawn_scoped(scope, move || test(example)).unwrap();
        }
    });
}

/// Tests rule catch-up-after-silence (N7).
#[test]
fn a_node_catches_up_after_a_pause() {
    with_each_example(|example| {
        let (_cluster, [n1, _n2, n3]) = start(example, Setup::default());
        let [stays, leaves] = [n3.log_in(), n3.log_in()];
        let count = n1.wait_for_session(&stays);
        n1.wait_for_session(&leaves);

        n3.process.pause().unwrap();
        n1.process.wait_for_line("n3 does not answer").unwrap();
        assert_eq!(n1.visit(&stays), Page::Visit(count + 1));
        n1.log_out(&leaves);
        let arrives = n1.log_in();

        let waiting = [&stays, &leaves, &arrives]
            .map(|jar| Client::with_jar(jar.clone()).start_get(n3.http, "/").unwrap());
        n3.process.signal(Signal::CONT).unwrap();
        let visit = format!("Visit {}.", count + 2);
        for (request, expected) in waiting.into_iter().zip([&visit, "location: /login", "Visit 1."])
        {
            let response = request.finish().unwrap();
            assert!(response.contains(expected), "no `{expected}` in {response}");
        }
        assert_eq!(n1.visit(&leaves), Page::Guest);
    });
}

/// Tests rule ack-level (C1).
#[test]
fn a_short_stall_loses_no_visit() {
    with_each_example(|example| {
        let (_cluster, [n1, _n2, n3]) = start(example, Setup::default());
        let jar = n3.log_in();
        for _ in 0..3 {
            n3.process.pause().unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    run_for(Duration::from_millis(500));
                    n3.process.signal(Signal::CONT).unwrap();
                });
                let count = n1.wait_for_session(&jar);
                assert_eq!(n3.visit(&jar), Page::Visit(count + 1));
            });
        }
    });
}

/// Tests rule serve-with-quorum (G14).
#[test]
fn a_node_that_is_cut_off_serves_nothing_old() {
    with_each_example(|example| {
        // Links that only work or are cut draw no random numbers.
        let (cluster, nodes) = start(example, Setup { proxy_seed: Some(0), ..Setup::default() });
        let [n1, _, n3] = &nodes;
        let [stays, leaves] = [n1.log_in(), n1.log_in()];
        n3.wait_for_session(&stays);
        n3.wait_for_session(&leaves);

        cluster.cut_off(2).unwrap();
        let count = n1.wait_for_session(&stays);
        n1.log_out(&leaves);
        let arrives = n1.log_in();
        for jar in [&stays, &leaves, &arrives] {
            assert_eq!(n3.visit(jar), Page::Unavailable);
        }
        wait_until("only the larger side is ready", || n1.is_ready() && !n3.is_ready()).unwrap();

        cluster.heal_network().unwrap();
        assert!(n3.wait_for_session(&stays) > count);
        n3.wait_for_session(&arrives);
        n3.wait_for_guest(&leaves);
    });
}
