//! Scripts run on the side that has the keys, and none of them runs twice.

use test_support::redis::Redis;
use test_support::resp::Reply;
use test_support::wait::{IsOver, in_background};

use super::{MOVE_FROM, expect_at, fill, succeed};
use crate::resp::support::{Node, expect, load};

/// Counts in both of its keys.
const COUNT: &str = "redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])";

#[test]
#[ignore = "needs redis-server; `cargo x ci test` runs it"]
fn a_script_that_was_loaded_once_counts_through_a_move_in_and_back() {
    let redis = Redis::start(&[]).unwrap();
    fill(redis.address, "sess:", 500, 10);
    let node = Node::alone(&[(MOVE_FROM, &redis.url())]);
    let call = format!("EVALSHA {} 2 first second", load(&mut node.client(), COUNT));
    expect(&mut node.client(), &[(&call, "1"), ("EVALSHA 00 0", "-NOSCRIPT")]);
    expect_at(redis.address, &[("MGET first second", "[1 1]"), ("SCRIPT FLUSH", "OK")]);
    let count = |_, is_over: IsOver<'_>| {
        let mut client = node.client();
        let mut last = 1;
        let mut in_doubt = 0;
        while !is_over() {
            let reply = client.run(&call).unwrap();
            if let Reply::Integer(count) = reply {
                assert!((last + 1..=last + 1 + in_doubt).contains(&count), "{count} after {last}");
                last = count;
                in_doubt = 0;
            } else {
                assert!(reply.is_error("ERR the script may or may not have run"), "{reply}");
                in_doubt += 1;
            }
        }
        last
    };
    let (last, ()) = in_background(1, count, || {
        succeed(&node, "move-in");
        succeed(&node, "move-back");
    });
    assert!(last[0] > 1);
    expect_at(redis.address, &[("MGET first second", &format!("[{0} {0}]", last[0]))]);
}
