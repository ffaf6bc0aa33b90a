//! The known Lua scripts, called by their digests. `cargo x applications` sends the real texts.

use std::sync::atomic::{AtomicUsize, Ordering};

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

/// Tests use multiples of 1,000 s.
#[track_caller]
fn expect_ttl(client: &mut RespClient, expected: i64) {
    let ttl = client.run("TTL k").unwrap();
    assert!(matches!(ttl, Reply::Integer(ttl) if (expected - 500..=expected).contains(&ttl)));
}

#[test]
fn known_scripts_are_always_loaded() {
    let exists = format!("SCRIPT EXISTS {SYMFONY_READ} {}", "0".repeat(40));
    expect(
        &mut Node::alone(&[]).client(),
        &[
            (&exists, "[1 0]"),
            ("SCRIPT LOAD return", "-ERR unknown script"),
            ("EVALSHA c481d49b4a48e48a9eeacd5d51655b5fcbb19925 1 probe", "1"),
        ],
    );
}

#[test]
fn laravel_adds_once_and_only_the_owner_changes_its_lock() {
    const ADD: &str = "a08c9c69b7c07ae2485190873b90d128a23e502d";
    const REFRESH: &str = "d5f94f1848f0c54fff99d99dbc4d54184a157c02";
    const RELEASE: &str = "647c65a442733a1aa440f99908d249d13b4d6c4a";
    let node = Node::alone(&[]);
    let client = &mut node.client();
    expect_scripts(client, &[(ADD, "ada 1000", "OK"), (ADD, "bob 9000", "nil")]);
    expect_scripts(client, &[(REFRESH, "bob 9000", "0"), (RELEASE, "bob", "0")]);
    expect_ttl(client, 1_000);
    expect_scripts(client, &[(REFRESH, "ada 2000", "1")]);
    expect_ttl(client, 2_000);
    expect_scripts(client, &[(REFRESH, "ada 0", "1")]);
    expect(client, &[("TTL k", "-1")]);
    expect_scripts(client, &[(RELEASE, "ada", "1"), (RELEASE, "ada", "0")]);
}

#[test]
fn oauth2_proxy_locks_with_both_generations_of_its_library() {
    let old = [
        "80a1b5f2cfccec3b7119ba7721d2127682b691a7",
        "a7aba3bc5d6e99b3003da8b9d80a63b9f4092ecf",
        "6484da7d58920897fdc22b7f9afd1a3d47524ea8",
        "cf0e94b2e9ffc7e04395cf88f7583fc309985910",
    ];
    let new = [
        "eb0c00d98f6f33b4262419a509002884540f30be",
        "5a22d7e8431313862816d4416b5e46dd70fc340d",
        "66e1084c2d842a7e8c271925aae90219fac4e129",
        "9470c810040e272ee6c579d8d4331aaf6332a7b1",
    ];
    let node = Node::alone(&[]);
    let client = &mut node.client();
    for ([obtain, refresh, ttl, release], [yes, no, no_time]) in
        [(old, ["1", "0", "-3"]), (new, ["OK", "nil", "nil"])]
    {
        expect_scripts(client, &[(obtain, "ada1 3 1000000", "OK"), (obtain, "bob1 3 9", "nil")]);
        expect_scripts(client, &[(refresh, "bob1 9", no), (ttl, "bob1", no_time)]);
        expect_scripts(client, &[(release, "bob1", no)]);
        expect_ttl(client, 1_000);
        // The same token with other metadata.
        expect_scripts(client, &[(obtain, "ada2 3 2000000", "OK")]);
        expect_ttl(client, 2_000);
        expect_scripts(client, &[(refresh, "ada2 3000000", yes)]);
        let left = client.call(["EVALSHA", ttl, "1", "k", "ada2"]).unwrap();
        assert!(matches!(left, Reply::Integer(2_500_000..=3_000_000)), "{left}");
        expect_scripts(client, &[(release, "ada2", yes), (refresh, "ada2 1000", no)]);
    }
}

#[test]
fn redis_py_extends_only_its_own_lock() {
    const EXTEND: &str = "f335028e570b0f7f958d558097d9857b8dd9b09b";
    const REACQUIRE: &str = "86adac77e1e4eac7090cbbe12386ad98a2b4124c";
    let node = Node::alone(&[]);
    let client = &mut node.client();
    expect(client, &[("SET k ada", "OK")]);
    expect_scripts(client, &[(EXTEND, "ada 1000 0", "0"), (REACQUIRE, "ada 1000000", "1")]);
    expect_scripts(client, &[(EXTEND, "bob 1 1", "0"), (EXTEND, "ada 2000000 0", "1")]);
    expect_ttl(client, 3_000);
    expect_scripts(client, &[(EXTEND, "ada 2000000 1", "1"), (REACQUIRE, "ada 0", "1")]);
    expect_ttl(client, 2_000);
}

#[test]
fn asp_net_stores_a_session_with_its_expiry() {
    const SET: &str = "3915ee22fda531a1d5661f2523d0443fd35ff0a4";
    let node = Node::alone(&[]);
    let client = &mut node.client();
    expect_scripts(client, &[(SET, "-1 -1 -1 guest", "1")]);
    expect(client, &[("TTL k", "-1")]);
    expect_scripts(client, &[(SET, "-1 12000000000 1000 ada", "1")]);
    expect(client, &[("HMGET k absexp sldexp data", "[-1 12000000000 ada]")]);
    expect_ttl(client, 1_000);
}

#[test]
fn symfonys_lock_has_one_writer_or_many_readers() {
    let node = Node::alone(&[]);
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
#[ignore = "long; `cargo x ci --tests` runs it"]
fn a_writer_of_symfonys_lock_is_alone_across_nodes() {
    /// What a writer adds to `holders`; a reader adds 1.
    const WRITER: usize = 100;
    const TURNS: usize = 10;
    for mode in MODES {
        let nodes = start_all(&mut cluster_commands(3, mode, &[]));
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
                if client.call(["EVALSHA", take, "1", "k", "0", &token, "900000"]).unwrap()
                    == Reply::Null
                {
                    continue;
                }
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
