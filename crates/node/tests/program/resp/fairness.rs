//! A busy connection lets the others run on the only thread. Peers get their turn in the same way.

use std::io::Write as _;

use rustix::process::Signal;
use test_support::resp::{Reply, RespClient, encode};

use super::support::{Node, expect};

const READS: usize = 2_000;

/// Two clients each write a key and read that of the other, all before the node reads. Whichever
/// it serves first must see the other's write long before its own end.
fn assert_turns(wrap: impl Fn(Vec<u8>) -> Vec<u8>, read: impl Fn(&mut RespClient) -> Vec<Reply>) {
    let node = Node::alone(&[]);
    let mut clients = [(); 2].map(|()| node.client());
    clients.iter_mut().for_each(|client| expect(client, &[("PING", "PONG")]));
    node.process.pause().unwrap();
    for (client, (own, other)) in clients.iter_mut().zip([("a", "b"), ("b", "a")]) {
        let commands = [encode(["SET", own, "1"]), encode(["GET", other]).repeat(READS)];
        client.stream().write_all(&wrap(commands.concat())).unwrap();
    }
    node.process.signal(Signal::CONT).unwrap();
    for client in &mut clients {
        let seen = read(client).iter().filter(|reply| **reply == Reply::bulk("1")).count();
        assert!(seen > READS / 2, "only {seen} reads have seen the other client's write");
    }
}

fn replies(client: &mut RespClient, count: usize) -> Vec<Reply> {
    (0..count).map(|_| client.read().unwrap()).collect()
}

#[test]
fn a_long_pipeline_lets_others_run() {
    assert_turns(|commands| commands, |client| replies(client, 1 + READS));
}

#[test]
fn a_long_transaction_lets_others_run() {
    // With so many keys a transaction locks none, so the two can overlap.
    let deletion = encode("DEL 1 2 3 4 5 6 7 8".split(' '));
    let wrap =
        |commands| [encode(["MULTI"]), deletion.clone(), commands, encode(["EXEC"])].concat();
    assert_turns(wrap, |client| match replies(client, 4 + READS).pop() {
        Some(Reply::Array(results)) => results,
        other => panic!("EXEC answers {other:?}"),
    });
}

#[test]
fn a_subscriber_keeps_up_with_several_pipelines() {
    const PUBLISHERS: usize = 8;
    const EACH: usize = 1_500;
    let node = Node::alone(&[]);
    let mut subscriber = node.client();
    expect(&mut subscriber, &[("SUBSCRIBE c", "[subscribe c 1]")]);
    let mut publishers = [(); PUBLISHERS].map(|()| node.client());
    publishers.iter_mut().for_each(|client| expect(client, &[("PING", "PONG")]));
    node.process.pause().unwrap();
    for client in &mut publishers {
        client.stream().write_all(&encode(["PUBLISH", "c", "m"]).repeat(EACH)).unwrap();
    }
    node.process.signal(Signal::CONT).unwrap();
    for client in &mut publishers {
        assert!(replies(client, EACH).iter().all(|reply| *reply == Reply::Integer(1)));
    }
    let messages = replies(&mut subscriber, PUBLISHERS * EACH);
    assert!(messages.iter().all(|message| message.to_string() == "[message c m]"));
}
