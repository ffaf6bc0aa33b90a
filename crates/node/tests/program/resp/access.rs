//! Only the application beside the node gets in, and the names of its keys do not get out.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use test_support::client::Client;
use test_support::process::{Process, Signal};
use test_support::resp::{RespClient, encode};

use super::support::{Node, command, expect};
use crate::support::{exit_code, refused};

pub(super) fn write_private(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
}

#[test]
fn the_port_listens_only_on_loopback() {
    for address in ["0.0.0.0:0", "[::]:0"] {
        let printed = refused(&mut command(&[("REPLICA__RESP__LISTEN", address)]));
        assert!(
            printed.contains("REPLICA__RESP__LISTEN") && printed.contains("loopback"),
            "{printed}"
        );
    }
}

#[test]
fn with_a_password_nothing_works_before_auth() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    let variables = [("REPLICA__RESP__PASSWORD_FILE", file.to_str().unwrap())];
    write_private(&file, "\n");
    assert!(refused(&mut command(&variables)).contains("one line"));
    write_private(&file, "open#sesame\n");
    let node = Node::alone(&variables);
    let mut client = node.client();
    expect(
        &mut client,
        &[
            ("GET a", "-NOAUTH"),
            ("MULTI", "-NOAUTH"),
            ("SUBSCRIBE a", "-NOAUTH"),
            ("INFO", "-NOAUTH"),
            ("HELLO 3", "-NOAUTH"),
            ("AUTH open", "-WRONGPASS"),
            ("AUTH admin open#sesame", "-WRONGPASS"),
            ("HELLO 3 AUTH default open#sesame!", "-WRONGPASS"),
            ("GET a", "-NOAUTH"),
            ("AUTH open#sesame", "OK"),
            ("GET a", "nil"),
            ("RESET", "RESET"),
            ("GET a", "-NOAUTH"),
        ],
    );
    assert_eq!(node.metric("replica_resp_wrong_passwords_total"), 3);

    // The limit rises with AUTH, also within one pipeline.
    let large = encode(["SET", "a", &"x".repeat(17 << 10)]);
    client.stream().write_all(&large).unwrap();
    assert!(
        client.read().unwrap().is_error("ERR Protocol error: the command is larger than 16384")
    );
    let mut client = node.client();
    let hello = encode("HELLO 3 AUTH default open#sesame".split(' '));
    client.stream().write_all(&[hello, large].concat()).unwrap();
    assert!(client.read().unwrap().to_string().contains("proto=3"));
    assert_eq!(client.read().unwrap().to_string(), "OK");
    assert!(!node.process.errors().contains("sesame"));
}

/// A web page can make a browser send such a request to a port on loopback.
#[test]
fn an_http_request_is_no_command() {
    let node = Node::alone(&[]);
    for method in ["POST", "GET", "PING", "*1"] {
        let head = format!("{method} / HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let mut browser = node.client();
        browser
            .stream()
            .write_all(&[head.into_bytes(), encode(["SET", "a", "1"])].concat())
            .unwrap();
        assert!(browser.read().unwrap().is_error("ERR Protocol error"));
        assert!(browser.is_closed());
    }
    let mut probe = node.client();
    probe.stream().write_all(b"PING\r\n").unwrap();
    assert_eq!(probe.read().unwrap().to_string(), "PONG");
    expect(&mut probe, &[("DBSIZE", "0")]);
}

#[test]
fn beside_a_redis_port_http_serves_only_probes_and_metrics() {
    let node = Node::alone(&[]);
    let status = |path| Client::new().get(node.http, path).unwrap().status;
    assert_eq!(["/health", "/live", "/metrics"].map(status), [200; 3]);
    assert_eq!(
        ["/", "/login?user=ada", "/logout-user?user=ada", "/status.json"].map(status),
        [404; 4]
    );
}

#[test]
fn names_and_values_reach_no_log_and_no_metric() {
    let mut node = Node::alone(&[("RUST_LOG", "trace"), ("REPLICA__RESP__FINAL", "*")]);
    let mut client = node.client();
    let too_large = format!("SET hidden:4 {}", "x".repeat(2 << 20));
    for line in [
        "SET hidden:1 hidden PX 1",
        "HSET hidden:2 hidden hidden",
        "GET hidden:2",
        "RENAME hidden:2 hidden:3",
        "DEL hidden:3",
        "SET hidden:3 hidden",
        "LPUSH hidden:1 hidden",
        "CLIENT hidden",
        "AUTH hidden",
        "hidden",
        &too_large,
    ] {
        client.run(line).unwrap();
    }
    client.stream().write_all(b"GET hidden:1\r\n").unwrap();
    assert!(!client.read().unwrap().to_string().contains("hidden"));
    let metrics = Client::new().get_ok(node.http, "/metrics").unwrap().body;
    node.process.signal(Signal::TERM).unwrap();
    drop(client);
    assert_eq!(exit_code(&mut node.process), Some(0));
    node.process.wait_for_error("stopping").unwrap();
    let texts = [node.process.error_lines(), vec![metrics]].concat();
    assert_eq!(texts.iter().find(|text| text.contains("hidden")), None);
}

#[test]
fn a_unix_socket_is_for_its_group_and_replaces_only_an_abandoned_one() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("resp.sock");
    let mut run = command(&[("REPLICA__RESP__LISTEN", &format!("unix:{}", path.display()))]);
    write_private(&path, "precious");
    assert!(refused(&mut run).contains("not a socket"));
    std::fs::remove_file(&path).unwrap();

    for signal in [Signal::KILL, Signal::TERM] {
        let mut node = Process::start(&mut run).unwrap();
        node.wait_for_line("resp=unix:").unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o660);
        assert!(refused(&mut run).contains("in use"));
        expect(&mut RespClient::new(UnixStream::connect(&path).unwrap()), &[("SET a 1", "OK")]);
        node.signal(signal).unwrap();
        exit_code(&mut node);
        assert_eq!(path.exists(), signal == Signal::KILL);
    }
}
