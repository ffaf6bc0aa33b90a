//! The port when its keys fill `limits.memory`.

use test_support::process;
use test_support::resp::{Reply, RespClient};
use test_support::wait::wait_until;

use super::operators::operate;
use super::support::{MODES, Node, UNLOCK, cluster_commands, eval, expect, start_all};

const MEMORY: (&str, &str) = ("REPLICA__LIMITS__MEMORY", "16MiB");

/// Twice as many as fit.
const CRAWLERS: usize = 4_000;

/// Writes a session of 8 KB that lives for 31 days. False if it gets `OOM`.
fn visit(client: &mut RespClient, name: &str) -> bool {
    let reply = client.call(["SET", name, &"x".repeat(8_000), "EX", "2678400"]).unwrap();
    assert!(reply == Reply::ok() || reply.is_error("OOM"), "{reply}");
    reply == Reply::ok()
}

#[test]
fn by_default_a_full_node_refuses_new_keys_and_still_releases_locks() {
    let node = Node::alone(&[MEMORY]);
    let client = &mut node.client();
    expect(client, &[("SET lock ada EX 900", "OK")]);
    for number in 0..CRAWLERS {
        visit(client, &format!("crawler:{number}"));
    }
    assert!((0..100).all(|number| !visit(client, &format!("user:{number}"))));
    assert_eq!(eval(client, UNLOCK, "1 lock ada"), Reply::Integer(1));
    expect(client, &[("EXISTS crawler:0", "1")]);
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn with_eviction_crawlers_make_room_for_new_sessions() {
    let variables = [MEMORY, ("REPLICA__RESP__MAXMEMORY_POLICY", "volatile-lru")];
    let mut commands = cluster_commands(3, MODES[0], &variables);
    let nodes = start_all(&mut commands);
    let mut clients: Vec<_> = nodes.iter().map(Node::client).collect();
    expect(&mut clients[0], &[("SET lasting 1", "OK"), ("SET active 1 EX 900", "OK")]);
    for number in 0..CRAWLERS {
        let client = &mut clients[number % 3];
        wait_until("there is room", || visit(client, &format!("crawler:{number}"))).unwrap();
        if number % 100 == 0 {
            expect(client, &[("EXPIRE active 900", "1")]);
        }
    }
    assert!((0..100).all(|number| visit(&mut clients[number % 3], &format!("user:{number}"))));
    for client in &mut clients {
        expect(client, &[("EXISTS lasting active user:0", "3"), ("EXISTS crawler:0", "0")]);
        expect(client, &[("CONFIG GET maxmemory-policy", "[maxmemory-policy volatile-lru]")]);
    }
    assert!(nodes.iter().any(|node| node.metric("replica_evictions_total") > 0));
    assert!(nodes.iter().any(|node| node.metric("replica_signed_in_evictions_total") > 0));
    let ended = process::run(&mut operate(&commands[0], "sessions ended", "crawler:0")).unwrap();
    assert!(ended.contains("evicted: memory was short"), "{ended}");
}
