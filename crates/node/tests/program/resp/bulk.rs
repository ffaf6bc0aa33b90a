//! connect-redis lists all sessions of a site with one `MGET`, and clears them with one `DEL`.

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Mutex;

use test_support::redis::Redis;
use test_support::resp::{Reply, RespClient, encode};
use test_support::wait::{IsOver, in_background, wait_until};

use super::support::{MODES, Node, cluster_commands, expect, start_all};

const BUFFERS: &str = "replica_resp_buffers_bytes";

/// The limits count names and bytes, so few sessions can stand for many.
const STORED: usize = 200;

fn name(number: usize) -> String {
    format!("my-application:sessions:{number:036}")
}

fn value(number: usize) -> String {
    format!("{number:0400}")
}

fn for_all(command: &str, numbers: impl Iterator<Item = usize>) -> Vec<u8> {
    encode([command.to_owned()].into_iter().chain(numbers.map(name)))
}

/// Returns the replies to an `MGET` and a `DEL` with many names, and to a `DBSIZE` afterwards. The
/// `MGET` repeats the stored sessions, and ends with a missing one.
fn list_and_clear(port: SocketAddr, names: usize) -> [Reply; 3] {
    let mut client = RespClient::connect(port).unwrap();
    let sets = (0..STORED).flat_map(|number| encode(["SET", &name(number), &value(number)]));
    client.stream().write_all(&Vec::from_iter(sets)).unwrap();
    for _ in 0..STORED {
        assert_eq!(client.read().unwrap(), Reply::ok());
    }
    let listed = (0..STORED).cycle().take(names).chain([STORED]);
    let requests = [for_all("MGET", listed), for_all("DEL", 0..names), encode(["DBSIZE"])];
    requests.map(|request| {
        client.stream().write_all(&request).unwrap();
        client.read().unwrap()
    })
}

fn compare_with_redis(node: &Node, names: usize) {
    let redis = Redis::start(&[]).unwrap();
    let expected = list_and_clear(redis.address, names);
    assert_eq!(expected[1].to_string(), STORED.to_string());
    for (reply, expected) in list_and_clear(node.resp, names).iter().zip(&expected) {
        assert!(reply == expected, "the port answers {:.200}", reply.to_string());
    }
}

#[test]
#[ignore = "reads 40 MB, and needs redis-server"]
fn one_command_lists_or_clears_100_000_sessions_as_on_redis() {
    compare_with_redis(&Node::alone(&[]), 100_000);
}

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_list_keeps_its_order_although_some_keys_are_on_other_nodes() {
    let nodes = start_all(&mut cluster_commands(3, MODES[1], &[]));
    compare_with_redis(&nodes[0], STORED);
}

/// Three connections share an eighth of the usual budget, so 24 fit into all of it.
#[test]
fn lists_that_a_pipeline_could_hold_get_more_of_the_budget_than_bulk_commands() {
    const REPLY_BYTES: usize = 7 << 20;
    let node = Node::alone(&[("REPLICA__RESP__BUFFERS_BYTES_MAX", "32MiB")]);
    for names in [7, 1_000] {
        let value = "x".repeat(REPLY_BYTES / names);
        let mut clients = [(); 3].map(|()| node.client());
        assert_eq!(clients[0].call(["SET", &name(0), &value]).unwrap(), Reply::ok());
        for client in &mut clients {
            client.stream().write_all(&for_all("MGET", std::iter::repeat_n(0, names))).unwrap();
        }
        // A reply stays in the buffers until its client reads, so wait until all three have begun.
        for client in &mut clients {
            client.stream().peek(&mut [0]).unwrap();
        }
        let expected = Reply::Array(vec![Reply::bulk(&value); names]);
        for client in &mut clients {
            let reply = client.read().unwrap();
            assert!(reply == expected, "{names} names: {:.200}", reply.to_string());
        }
    }
}

/// The budget and the commands have an eighth of their usual sizes.
#[test]
#[ignore = "sends 45 MB"]
fn many_lists_at_once_stay_within_the_budget_and_spare_an_ordinary_client() {
    const BUDGET: u64 = 32 << 20;
    const CLIENTS: usize = 40;
    let node = Node::alone(&[("REPLICA__RESP__BUFFERS_BYTES_MAX", "32MiB")]);
    let mut ordinary = node.client();
    expect(&mut ordinary, &[(&format!("SET {} {}", name(0), value(0)), "OK")]);
    let request = for_all("MGET", std::iter::repeat_n(0, 12_500));
    let (last, start) = request.split_last().unwrap();
    let large = "x".repeat(1 << 20);
    let mut work = || {
        assert_eq!(ordinary.call(["SET", "large", &large]).unwrap(), Reply::ok());
        assert!(ordinary.run("GET large").unwrap() == Reply::bulk(&large));
        assert!(node.metric(BUFFERS) <= BUDGET);
    };
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = node.client();
        // It fails if the node has closed the connection.
        let _ = client.stream().write_all(start);
        clients.push(Mutex::new(client));
    }
    node.process.wait_for_error("resp.buffers_bytes_max").unwrap();
    work();
    let finish = |number: usize, _: IsOver<'_>| {
        let mut client = clients[number].lock().unwrap();
        let _ = client.stream().write_all(&[*last]);
        match client.read() {
            Ok(Reply::Array(values)) => assert_eq!(values.len(), 12_500),
            Ok(reply) => assert!(reply.to_string().contains("resp.buffers_bytes_max"), "{reply}"),
            // A reset has taken the error with it.
            Err(_) => {}
        }
    };
    in_background(CLIENTS, finish, || (0..10).for_each(|_| work()));

    drop(clients);
    wait_until("the buffers are freed", || node.metric(BUFFERS) < 1 << 20).unwrap();
    ordinary.stream().write_all(&request).unwrap();
    assert!(matches!(ordinary.read().unwrap(), Reply::Array(values) if values.len() == 12_500));
}
