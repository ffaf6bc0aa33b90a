//! The plain endpoints one by one, and who can reach them.

use std::net::SocketAddr;

use test_support::client::Client;
use test_support::process::Process;

use super::support::{Cluster, start};

fn alone() -> (Cluster, Process, SocketAddr) {
    let cluster = Cluster::new(1);
    let (node, http) = start(&mut cluster.node("n1"));
    (cluster, node, http)
}

#[test]
fn every_endpoint_answers_as_documented() {
    let (_cluster, _node, http) = alone();
    let mut client = Client::new();
    let expected = [
        ("/health", 200, "ok"),
        ("/login?user=u&a=1&b=two", 200, "ok"),
        ("/get?k=a", 200, "1"),
        ("/get?k=b", 200, "two"),
        ("/get?k=c", 404, "not set"),
        ("/set?k=c&v=3", 200, "ok"),
        ("/get?k=c", 200, "3"),
        ("/count", 200, "0"),
        ("/incr", 200, "1"),
        ("/incr", 200, "2"),
        ("/count", 200, "2"),
        ("/items?k=s", 200, ""),
        ("/add?k=s&v=pear", 200, "ok"),
        ("/add?k=s&v=apple", 200, "ok"),
        ("/add?k=s&v=pear", 200, "ok"),
        ("/items?k=s", 200, "apple\npear\n"),
        // A login changes the id and keeps the attributes.
        ("/login?user=v", 200, "ok"),
        ("/get?k=c", 200, "3"),
        ("/count", 200, "2"),
        ("/items?k=s", 200, "apple\npear\n"),
        ("/logout", 200, "ok"),
    ];
    for (path, status, body) in expected {
        let answer = client.get(http, path).unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (status, body), "{path}");
        let content = answer.header("content-type").unwrap();
        assert!(content.starts_with("text/plain"), "{path}: {content}");
    }
    assert!(client.jar.is_empty());
}

#[test]
fn only_writes_report_acknowledgements() {
    let (_cluster, _node, http) = alone();
    let mut client = Client::new();
    client.get(http, "/login?user=u").unwrap();
    for path in ["/set?k=a&v=1", "/incr", "/add?k=s&v=1", "/login?user=u", "/logout"] {
        assert_eq!(client.get(http, path).unwrap().header("replica-ack"), Some("0/0"), "{path}");
        if path == "/login?user=u" {
            assert_eq!(client.get(http, "/get?k=a").unwrap().header("replica-ack"), None);
        }
    }
}

#[test]
fn without_a_session_every_endpoint_answers_401() {
    let (_cluster, _node, http) = alone();
    let forged = Client::new()
        .with_headers(&[("Cookie", "__Host-session=forged; __Host-session-token=forged")]);
    for mut client in [Client::new(), forged] {
        for path in
            ["/set?k=a&v=1", "/get?k=a", "/incr", "/count", "/add?k=a&v=1", "/items?k=a", "/logout"]
        {
            assert_eq!(client.get(http, path).unwrap().status, 401, "{path}");
        }
        assert!(client.jar.is_empty());
    }
}

#[test]
fn ids_from_before_a_login_or_a_logout_are_invalid() {
    let (_cluster, _node, http) = alone();
    let mut client = Client::new();
    client.get(http, "/login?user=u").unwrap();
    let mut planted = Client::with_jar(client.jar.clone());
    client.get(http, "/login?user=u").unwrap();
    assert_eq!(planted.get(http, "/count").unwrap().status, 401);
    let mut late = Client::with_jar(client.jar.clone());
    client.get(http, "/logout").unwrap();
    assert_eq!(late.get(http, "/count").unwrap().status, 401);
}

/// Promise P12.
#[test]
fn a_logout_of_a_user_ends_only_the_sessions_of_that_user() {
    let (_cluster, _node, http) = alone();
    let mut clients: [Client; 4] = Default::default();
    for (client, user) in clients.iter_mut().zip(["ada", "ada", "bob", "adam"]) {
        client.get_ok(http, &format!("/login?user={user}")).unwrap();
    }
    let mut operator = Client::new();
    for (count, ack) in [("2", Some("0/0")), ("0", None)] {
        let ended = operator.get(http, "/logout-user?user=ada").unwrap();
        assert_eq!((ended.status, ended.body.as_str()), (200, count));
        assert_eq!(ended.header("replica-ack"), ack, "acknowledged only if a session ended");
        assert!(ended.header("content-type").unwrap().starts_with("text/plain"));
    }
    assert!(operator.jar.is_empty());
    let status = clients.map(|mut client| client.get(http, "/count").unwrap().status);
    assert_eq!(status, [401, 401, 200, 200]);
}

#[test]
fn invalid_requests_get_the_right_status() {
    let (_cluster, _node, http) = alone();
    let mut client = Client::new();
    assert_eq!(client.get(http, "/login").unwrap().status, 400);
    client.get(http, "/login?user=u").unwrap();
    assert_eq!(client.get(http, "/set?k=a").unwrap().status, 400);
    assert_eq!(client.get(http, "/get?k=").unwrap().status, 400);
    assert_eq!(client.get(http, "/logout-user").unwrap().status, 400);
    assert_eq!(client.post(http, "/incr", "").unwrap().status, 405);
    assert_eq!(client.get(http, "/nothing").unwrap().status, 404);
}

#[test]
fn the_memory_in_use_is_a_number() {
    let (_cluster, _node, http) = alone();
    let bytes: u64 = Client::new().get(http, "/mem").unwrap().body.parse().unwrap();
    assert!((1 << 16..1 << 32).contains(&bytes), "{bytes}");
}

#[test]
fn requests_with_a_foreign_host_name_are_refused() {
    let (_cluster, _node, http) = alone();
    let mut client =
        Client::new().with_headers(&[("Host", &format!("evil.example:{}", http.port()))]);
    for path in ["/", "/health", "/login?user=u", "/metrics", "/status.json", "/shop/state"] {
        assert_eq!(client.get(http, path).unwrap().status, 421, "{path}");
    }
}

#[test]
fn beyond_loopback_only_probes_and_metrics_are_served_unless_asked_for() {
    for (contract, status) in [(false, 404), (true, 200)] {
        let cluster = Cluster::new(1);
        let mut command = cluster.node("n1");
        command.env("REPLICA__APP__HTTP", "0.0.0.0:0");
        command.env("REPLICA__APP__CONTRACT", contract.to_string());
        let (node, http) = start(&mut command);
        let http = SocketAddr::from(([127, 0, 0, 1], http.port()));
        let mut client = Client::new();
        for path in ["/health", "/live", "/metrics"] {
            client.get_ok(http, path).unwrap();
        }
        for path in ["/login?user=u", "/mem", "/status.json", "/"] {
            assert_eq!(client.get(http, path).unwrap().status, status, "{path}");
        }
        node.wait_for_error("app.contract").unwrap();
    }
}

#[test]
fn the_example_is_served_only_if_a_key_asks_for_it() {
    for (key, status) in [(None, 404), (Some("EXAMPLE"), 200), (Some("CONTRACT"), 200)] {
        let cluster = Cluster::new(1);
        let mut command = cluster.node("n1");
        command.env_remove("REPLICA__APP__EXAMPLE");
        command.envs(key.map(|key| (format!("REPLICA__APP__{key}"), "true")));
        let (_node, http) = start(&mut command);
        let status_of = |path| Client::new().get(http, path).unwrap().status;
        assert_eq!(["/health", "/live", "/metrics"].map(status_of), [200; 3], "{key:?}");
        assert_eq!(["/", "/login?user=u"].map(status_of), [status; 2], "{key:?}");
    }
}

#[test]
fn on_loopback_the_example_can_be_turned_off() {
    for contract in ["false", "true"] {
        let cluster = Cluster::new(1);
        let mut command = cluster.node("n1");
        command.env("REPLICA__APP__EXAMPLE", "false").env("REPLICA__APP__CONTRACT", contract);
        let (_node, http) = start(&mut command);
        let status = |path| Client::new().get(http, path).unwrap().status;
        assert_eq!(["/health", "/live", "/metrics"].map(status), [200; 3]);
        assert_eq!(["/", "/login?user=u", "/logout-user?user=u"].map(status), [404; 3]);
        let mut website = Client::new().with_headers(&[("Host", "evil.example")]);
        assert_eq!(website.get(http, "/metrics").unwrap().status, 421);
    }
}

#[test]
fn a_form_without_a_valid_csrf_token_changes_nothing() {
    let (_cluster, _node, http) = alone();
    let mut client = Client::new().with_headers(&[("Accept", "application/json")]);
    let shop = client.get(http, "/shop/state").unwrap().json().unwrap();
    assert_eq!(client.post(http, "/shop/visit", "").unwrap().status, 403);
    assert_eq!(
        client.post(http, "/shop/visit", "csrf=AQAAAAAAAF8V92Q0C6fwvWbvsQCzvj8").unwrap().status,
        403
    );
    let csrf = shop["csrf"].as_str().unwrap();
    let visited = client.post(http, "/shop/visit", format!("csrf={csrf}")).unwrap();
    assert_eq!(visited.json().unwrap()["visits"], 1);
    // The token of another session does not help.
    let other = Client::new().get(http, "/shop/state").unwrap().json().unwrap();
    let csrf = other["csrf"].as_str().unwrap();
    assert_eq!(client.post(http, "/shop/visit", format!("csrf={csrf}")).unwrap().status, 403);
}

#[test]
fn the_page_works_without_scripts() {
    let (_cluster, _node, http) = alone();
    let mut client = Client::new();
    let page = client.get(http, "/").unwrap().body;
    let csrf = page.split("name=\"csrf\" value=\"").nth(1).unwrap().split('"').next().unwrap();
    let added = client.post(http, "/shop/add", format!("csrf={csrf}&item=red%20pears")).unwrap();
    assert_eq!((added.status, added.header("location")), (303, Some("/")));
    assert!(client.get(http, "/").unwrap().body.contains("Remove red pears"));
}
