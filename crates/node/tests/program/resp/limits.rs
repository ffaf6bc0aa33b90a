//! No client can make the node grow beyond its limits.

use std::io::Write as _;
use std::time::Duration;

use test_support::resp::{Reply, RespClient, encode};
use test_support::wait::{TIMEOUT, wait_for_within, wait_until};

use super::support::{Node, expect};

const MIB: usize = 1 << 20;
const BUFFERS: &str = "replica_resp_buffers_bytes";
const VALUE_BYTES: usize = 100_000;

fn disconnects(node: &Node, reason: &str) -> u64 {
    node.metric(&format!("replica_resp_disconnects_total{{reason=\"{reason}\"}}"))
}

#[test]
fn input_beyond_a_limit_is_refused_before_it_arrives() {
    let node = Node::alone(&[]);
    for (start, error, logged) in [
        ("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$16777216\r\n", "larger than 16777216", "16777216 bytes"),
        ("*131073\r\n", "more than 131072 arguments", "131072 arguments"),
        ("*1\r\n*1\r\n", "expected '$'", "turn off TLS"),
    ] {
        assert!(!node.process.errors().contains("turn off TLS"));
        let mut client = node.client();
        client.stream().write_all(start.as_bytes()).unwrap();
        let reply = client.read().unwrap();
        assert!(
            reply.is_error("ERR Protocol error") && reply.to_string().contains(error),
            "{reply}"
        );
        assert!(client.is_closed());
        node.process.wait_for_error(logged).unwrap();
    }
    assert_eq!(disconnects(&node, "protocol"), 3);
}

#[test]
fn too_large_a_name_reply_transaction_or_subscription_is_only_an_error() {
    let node = Node::alone(&[]);
    let channels: String = (0..1_025).map(|number| format!(" {number}")).collect();
    let echo = format!("ECHO {}", "x".repeat(5 * MIB));
    expect(
        &mut node.client(),
        &[
            (&format!("GET {}", "n".repeat(1_025)), "-ERR a name or pattern is longer than 1024"),
            (&format!("SET a {}", "x".repeat(2 * MIB)), "-ERR"),
            (&format!("SET a {}", "x".repeat(VALUE_BYTES)), "OK"),
            (&format!("MGET{}", " a".repeat(672)), "-ERR the reply would exceed 67108864"),
            (&format!("SUBSCRIBE{channels}"), "-ERR a connection has at most 1024"),
            ("MULTI", "OK"),
            (&echo, "QUEUED"),
            (&echo, "-ERR a transaction has at most"),
            ("EXEC", "-EXECABORT"),
        ],
    );
    node.process.wait_for_error("the reply would exceed 67108864").unwrap();
}

/// Asks for 300 MB, and waits until the node has buffered what it will.
fn ask_without_reading(node: &Node) -> RespClient {
    let mut client = node.client();
    expect(&mut client, &[(&format!("SET a {}", "x".repeat(VALUE_BYTES)), "OK")]);
    client.stream().write_all(&encode(["GET", "a"]).repeat(3_000)).unwrap();
    wait_until("the buffer is full", || node.metric(BUFFERS) >= 8 * MIB as u64).unwrap();
    client
}

#[cfg(target_os = "linux")]
#[test]
fn a_client_that_does_not_read_is_not_served_further_until_it_does() {
    let node = Node::alone(&[]);
    let before = node.process.resident_bytes().unwrap();
    let mut client = ask_without_reading(&node);
    expect(&mut node.client(), &[("PING", "PONG")]);
    assert!(node.metric("replica_resp_commands_total") < 1_000);
    let value = Reply::bulk("x".repeat(VALUE_BYTES));
    for _ in 0..3_000 {
        assert!(client.read().unwrap() == value);
        assert!(node.process.resident_bytes().unwrap() < before + 128 * MIB as u64);
    }
    wait_until("the buffer is freed", || node.metric(BUFFERS) < MIB as u64).unwrap();
}

#[test]
#[ignore = "waits 30 s"]
fn a_client_that_never_reads_is_disconnected() {
    let node = Node::alone(&[]);
    let _client = ask_without_reading(&node);
    let poll = || (disconnects(&node, "not_reading") == 1).then_some(());
    wait_for_within("it is disconnected", 3 * TIMEOUT, Duration::from_secs(1), poll).unwrap();
    wait_until("the buffer is freed", || node.metric(BUFFERS) == 0).unwrap();
}

#[test]
fn a_message_beyond_the_limit_is_dropped_counted_and_logged_once() {
    let node = Node::alone(&[("REPLICA__RESP__KEY_BYTES_MAX", "16KiB")]);
    let [mut subscriber, mut publisher] = [(); 2].map(|()| node.client());
    expect(&mut subscriber, &[("SUBSCRIBE c", "[subscribe c 1]")]);
    let largest = "x".repeat(((16 + 64) << 10) - "c".len());
    let too_large = format!("PUBLISH c {largest}x");
    expect(
        &mut publisher,
        &[(&too_large, "0"), (&too_large, "0"), (&format!("PUBLISH c {largest}"), "1")],
    );
    assert!(subscriber.read().unwrap().to_string() == format!("[message c {largest}]"));
    assert_eq!(node.metric("replica_resp_messages_dropped_total"), 2);
    // The log keeps its order.
    expect(&mut publisher, &[("SELECT 16", "-ERR")]);
    node.process.wait_for_error("choose a database").unwrap();
    assert_eq!(node.process.errors().matches("a message, and dropped it").count(), 1);
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected() {
    let node = Node::alone(&[]);
    let [mut subscriber, mut publisher] = [(); 2].map(|()| node.client());
    expect(&mut subscriber, &[("SUBSCRIBE news", "[subscribe news 1]")]);
    let message = "x".repeat(60_000);
    let is_gone = || publisher.call(["PUBLISH", "news", &message]).unwrap() == Reply::Integer(0);
    wait_until("the subscriber is gone", is_gone).unwrap();
    assert_eq!(disconnects(&node, "not_reading"), 1);
}

#[test]
fn all_buffers_together_have_a_limit_that_spares_small_commands() {
    let node = Node::alone(&[("REPLICA__RESP__BUFFERS_BYTES_MAX", "32MiB")]);
    let mut unfinished = encode(["ECHO", &"x".repeat(4 * MIB)]);
    unfinished.pop();
    let mut clients: Vec<RespClient> = (0..16).map(|_| node.client()).collect();
    for client in &mut clients {
        // It fails if the node has closed the connection.
        let _ = client.stream().write_all(&unfinished);
        assert!(node.metric(BUFFERS) <= 32 * MIB as u64);
    }
    wait_until("most are refused", || disconnects(&node, "buffers") >= 10).unwrap();
    expect(&mut node.client(), &[("SET a 1", "OK"), ("GET a", "1")]);
    drop(clients);
    wait_until("the buffers are freed", || node.metric(BUFFERS) == 0).unwrap();
}

#[test]
fn connections_have_a_limit() {
    let node = Node::alone(&[("REPLICA__RESP__CONNECTIONS_MAX", "2")]);
    let [mut first, mut second, mut third] = [(); 3].map(|()| node.client());
    expect(&mut third, &[("PING", "-ERR max number of clients reached")]);
    expect(&mut first, &[("PING", "PONG")]);
    expect(&mut second, &[("PING", "PONG")]);
    drop(first);
    wait_until("it is closed", || node.metric("replica_resp_connections") == 1).unwrap();
    expect(&mut node.client(), &[("PING", "PONG")]);
}
