//! Logouts while other requests of the session are being served: promise P3.

use std::io::Read;

use processes::client::{Client, CookieJar, Response};
use processes::cluster::{Cluster, Nodes as _};
use ureq::SendBody;

use super::program;

/// Whether every node refuses these cookies.
fn is_ended(cluster: &Cluster, jar: &CookieJar) -> bool {
    (0..cluster.node_count()).all(|node| {
        let response = Client::with_jar(jar.clone()).get(cluster.http(node), "/count").unwrap();
        response.status == 401
    })
}

/// An empty part of a request body. Calls a function when it is sent.
struct Interruption<F>(F);

impl<F: FnMut()> Read for Interruption<F> {
    fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
        self.0();
        Ok(0)
    }
}

/// Sends a form to n2, and calls `meanwhile` when the node asks for the body. It asks only after it
/// has opened the session.
fn post_slowly(cluster: &Cluster, jar: &CookieJar, meanwhile: impl FnMut()) -> Response {
    let mut client = Client::with_jar(jar.clone());
    let shop = client.get_ok(cluster.http(1), "/shop/state").unwrap().json().unwrap();
    let form = format!("csrf={}", shop["csrf"].as_str().unwrap());
    let mut body = Interruption(meanwhile).chain(form.as_bytes());
    client = client.with_headers(&[("Expect", "100-continue"), ("Accept", "application/json")]);
    client.post(cluster.http(1), "/shop/visit", SendBody::from_reader(&mut body)).unwrap()
}

/// Logs out on n1, and returns who acknowledged that.
fn log_out(cluster: &Cluster, jar: &CookieJar) -> Option<(u32, u32)> {
    Client::with_jar(jar.clone()).get_ok(cluster.http(0), "/logout").unwrap().ack()
}

#[test]
fn a_slow_request_does_not_bring_back_a_session_that_was_logged_out_meanwhile() {
    let cluster = Cluster::start(&program(), 3).unwrap();
    let jar = Client::logged_in(cluster.http(1), "ada").unwrap().jar;
    let response =
        post_slowly(&cluster, &jar, || assert_eq!(log_out(&cluster, &jar), Some((2, 2))));
    assert_eq!((response.status, response.header("cache-control")), (410, Some("no-store")));
    assert!(is_ended(&cluster, &jar));
    cluster.wait_until_converged().unwrap();
    assert!(is_ended(&cluster, &jar));
}

#[test]
fn a_node_that_hung_during_a_request_does_not_bring_back_its_session() {
    let cluster = Cluster::start(&program(), 3).unwrap();
    let jar = Client::logged_in(cluster.http(1), "ada").unwrap().jar;
    let log_out_and_resume = || {
        let ack = log_out(&cluster, &jar);
        cluster.resume(1).unwrap();
        assert_eq!(ack, Some((1, 2)), "the node that hangs cannot acknowledge the logout");
    };
    let response = std::thread::scope(|scope| {
        post_slowly(&cluster, &jar, || {
            cluster.pause(1).unwrap();
            scope.spawn(log_out_and_resume);
        })
    });
    // The node may learn of the logout before or after it serves the request.
    assert!([200, 410].contains(&response.status), "{response:?}");
    cluster.wait_until_converged().unwrap();
    assert!(is_ended(&cluster, &jar));
}

/// Promise P12, on a node that served none of the logins.
#[test]
fn all_sessions_of_a_user_end_on_all_nodes() {
    let cluster = Cluster::start(&program(), 3).unwrap();
    let log_in = |node: usize, user: &str| Client::logged_in(cluster.http(node), user).unwrap();
    let ada: Vec<Client> = (0..6).map(|number| log_in(number % 2, "ada")).collect();
    let mut bob = log_in(0, "bob");
    cluster.wait_until_converged().unwrap();
    let response = Client::new().get_ok(cluster.http(2), "/logout-user?user=ada").unwrap();
    assert_eq!((response.body.as_str(), response.ack()), ("6", Some((2, 2))));
    assert!(ada.iter().all(|client| is_ended(&cluster, &client.jar)));
    bob.get_ok(cluster.http(1), "/count").unwrap();
}
