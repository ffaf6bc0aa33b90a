//! Locks in the form of release 0.2.0, which the port recognises by the digests of
//! their scripts. `cargo x applications` sends the real texts.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use test_support::resp::{Reply, RespClient};
use test_support::wait::{IsOver, in_background, wait_until};

use super::support::{MODES, Node, cluster_commands, expect, start_all, writes_missing_an_owner};

const SYMFONY_WRITE: &str = "6fdee501a3714553b74c0d67687b921b90b05d18";
const SYMFONY_READ: &str = "b5745b5be27d9033eb5d3eb254df2faf502b88df";
const SYMFONY_RENEW: &str = "63be12a3515941092212f15c08327d60916de9fa";
const SYMFONY_CHECK: &str = "3b6bdbbe16f821f49177b16c7707f331f015a779";
const SYMFONY_RELEASE: &str = "a70f7f5087a0cb2c2c9ca50d1f64e234c2628f0c";

/// Runs scripts for the key `k`.
#[track_caller]
fn expect_scripts(client: &mut RespClient, steps: &[(&str, &str, &str)]) {
    for (digest, arguments, expected) in steps {
        expect(client, &[(&format!("EVALSHA {digest} 1 k {arguments}"), expected)]);
    }
}

/// Leaves what that release leaves of a reader who has just expired. The lock keeps its form for the
/// next minute.
fn add_former_reader(client: &mut RespClient) {
    let end_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() - 1_000;
    expect(client, &[(&format!("HSET k:__readers__ former {end_ms}"), "1")]);
}

#[test]
fn a_writer_of_the_last_release_keeps_its_lock_and_the_next_one_uses_lua() {
    let node = Node::alone(&[]);
    let client = &mut node.client();
    expect(client, &[("SET k ada PX 300000", "OK")]);
    expect_scripts(
        client,
        &[
            (SYMFONY_WRITE, "0.5 bob 300000", "nil"),
            (SYMFONY_READ, "0.5 bob 300000", "nil"),
            (SYMFONY_RENEW, "0.5 ada 600000", "1"),
            (SYMFONY_CHECK, "0.5 ada", "1"),
            (SYMFONY_RELEASE, "ada", "1"),
            (SYMFONY_WRITE, "0.5 bob 300000", "-NOSCRIPT"),
        ],
    );
    expect(client, &[("EVALSHA c481d49b4a48e48a9eeacd5d51655b5fcbb19925 1 probe", "1")]);
}

#[test]
fn symfonys_lock_has_one_writer_or_many_readers() {
    let node = Node::alone(&[]);
    add_former_reader(&mut node.client());
    expect_scripts(
        &mut node.client(),
        &[
            (SYMFONY_WRITE, "0.5 ada 300000", "1"),
            (SYMFONY_WRITE, "0.5 ada 300000", "1"),
            (SYMFONY_WRITE, "0.5 bob 300000", "nil"),
            (SYMFONY_READ, "0.5 bob 300000", "nil"),
            (SYMFONY_RENEW, "0.5 bob 300000", "nil"),
            (SYMFONY_RELEASE, "bob", "nil"),
            (SYMFONY_CHECK, "0.5 ada", "1"),
            // The writer becomes one of two readers.
            (SYMFONY_READ, "0.5 ada 300000", "1"),
            (SYMFONY_READ, "0.5 bob 300000", "1"),
            (SYMFONY_RENEW, "0.5 bob 600000", "1"),
            (SYMFONY_WRITE, "0.5 bob 300000", "nil"),
            (SYMFONY_RELEASE, "ada", "1"),
            (SYMFONY_CHECK, "0.5 ada", "nil"),
            // The last reader becomes the writer.
            (SYMFONY_WRITE, "0.5 bob 300000", "1"),
            (SYMFONY_READ, "0.5 ada 300000", "nil"),
            (SYMFONY_RELEASE, "bob", "1"),
            (SYMFONY_CHECK, "0.5 bob", "nil"),
            (SYMFONY_WRITE, "0.5 ada 300000", "1"),
        ],
    );
}

#[test]
fn a_holder_of_symfonys_lock_expires_by_itself() {
    let node = Node::alone(&[]);
    let client = &mut node.client();
    add_former_reader(client);
    expect_scripts(client, &[(SYMFONY_READ, "0 long 900000", "1")]);
    client.run(&format!("EVALSHA {SYMFONY_READ} 1 k 0 short 1")).unwrap();
    let promote = format!("EVALSHA {SYMFONY_WRITE} 1 k 0 long 900000");
    wait_until("one reader is left", || client.run(&promote).unwrap() != Reply::Null).unwrap();
    let readers_ttl = client.run("TTL k:__readers__").unwrap();
    assert!(matches!(readers_ttl, Reply::Integer(500..=960)), "{readers_ttl}");
    expect_scripts(
        client,
        &[(SYMFONY_RENEW, "0 short 9", "nil"), (SYMFONY_RENEW, "0 long 1", "1")],
    );
    let take = format!("EVALSHA {SYMFONY_WRITE} 1 k 0 next 900000");
    wait_until("the writer has expired", || client.run(&take).unwrap() != Reply::Null).unwrap();
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn a_writer_of_symfonys_lock_is_alone_across_nodes() {
    /// What a writer adds to `holders`; a reader adds 1.
    const WRITER: usize = 100;
    const TURNS: usize = 10;
    for mode in MODES {
        let nodes = start_all(&mut cluster_commands(3, mode, &[("REPLICA__RESP__WAIT_MAX", "1m")]));
        add_former_reader(&mut nodes[0].client());
        let holders = AtomicUsize::new(0);
        let turns = [AtomicUsize::new(0), AtomicUsize::new(0)];
        let contend = |visitor: usize, is_over: IsOver<'_>| {
            let mut client = nodes[visitor % 3].client();
            let mut overlaps = 0;
            // A visitor changes its role only after a turn, or readers would starve the writers.
            let mut count = visitor;
            while !is_over() {
                let (take, weight) = [(SYMFONY_WRITE, WRITER), (SYMFONY_READ, 1)][count % 2];
                let token = format!("{visitor}-{count}");
                let reply =
                    client.call(["EVALSHA", take, "1", "k", "0", &token, "900000"]).unwrap();
                if reply == Reply::Null {
                    continue;
                }
                assert_eq!(reply, Reply::Integer(1));
                let others = holders.fetch_add(weight, Ordering::SeqCst);
                overlaps += usize::from(others > 0 && others + weight > WRITER);
                client.call(["EVALSHA", SYMFONY_RENEW, "1", "k", "0", &token, "900000"]).unwrap();
                holders.fetch_sub(weight, Ordering::SeqCst);
                client.call(["EVALSHA", SYMFONY_RELEASE, "1", "k", &token]).unwrap();
                turns[count % 2].fetch_add(1, Ordering::Relaxed);
                count += 1;
            }
            overlaps
        };
        // A node that was starved for 250 ms may serve old data, as documented.
        let is_starved = || writes_missing_an_owner(&nodes) > 0;
        let (overlaps, waited) = in_background(3, contend, || {
            let has_turns = || turns.iter().all(|it| it.load(Ordering::Relaxed) >= TURNS);
            wait_until("writers and readers had their turns", || has_turns() || is_starved())
        });
        assert!(waited.is_ok(), "{mode}: writers and readers had only {turns:?} turns");
        assert!(overlaps == [0; 3] || is_starved(), "{mode}: {overlaps:?}");
    }
}

#[test]
fn laravel_and_oauth2_proxy_take_their_locks_as_in_the_last_release() {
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
