//! Scripts that the port recognises by their digests. `cargo x applications` sends the real texts.

use test_support::resp::{Reply, RespClient};

use super::support::{Node, expect};

/// Runs scripts for the key `k`.
#[track_caller]
fn expect_scripts(client: &mut RespClient, steps: &[(&str, &str, &str)]) {
    for (digest, arguments, expected) in steps {
        expect(client, &[(&format!("EVALSHA {digest} 1 k {arguments}"), expected)]);
    }
}

#[test]
fn laravel_and_oauth2_proxy_take_their_locks_without_lua() {
    const ADD: &str = "a08c9c69b7c07ae2485190873b90d128a23e502d";
    let node = Node::alone(&[]);
    let client = &mut node.client();
    expect_scripts(client, &[(ADD, "ada 1000", "OK"), (ADD, "bob 9000", "nil")]);
    assert!(matches!(client.run("TTL k").unwrap(), Reply::Integer(500..=1_000)));
    for obtain in
        ["80a1b5f2cfccec3b7119ba7721d2127682b691a7", "eb0c00d98f6f33b4262419a509002884540f30be"]
    {
        expect(client, &[("DEL k", "1")]);
        expect_scripts(client, &[(obtain, "ada1 3 1000000", "OK"), (obtain, "bob1 3 9", "nil")]);
        // The same token with other metadata.
        expect_scripts(client, &[(obtain, "ada2 3 2000000", "OK")]);
        expect(client, &[("GET k", "ada2")]);
        assert!(matches!(client.run("TTL k").unwrap(), Reply::Integer(1_500..=2_000)));
    }
}
