//! Commands for one name that reach several nodes at once.

use test_support::resp::{Reply, RespClient};
use test_support::wait::wait_until;

use super::support::{MODES, Node, cluster_commands, start_all, writes_missing_an_owner};

const ROUNDS: usize = 30;

/// A connection to each of three nodes, and the number that `#` in a command stands for.
struct Race {
    clients: Vec<RespClient>,
    round: usize,
}

impl Race {
    /// Sends one command to each node before it reads a reply. The nodes take turns.
    fn at_once<const N: usize>(&mut self, commands: [&str; N]) -> [String; N] {
        for (index, command) in commands.iter().enumerate() {
            let command = command.replace('#', &self.round.to_string());
            self.clients[(self.round + index) % 3].send(command.split(' ')).unwrap();
        }
        std::array::from_fn(|index| {
            let mut reply = self.clients[(self.round + index) % 3].read().unwrap();
            if let Reply::Array(items) = &mut reply {
                items.sort();
            }
            reply.to_string()
        })
    }

    fn expect_everywhere(&mut self, command: &str, expected: &str) -> Result<(), String> {
        let replies = self.at_once([command; 3]);
        check(replies.iter().all(|reply| reply == expected), command, &replies)
    }
}

fn check(holds: bool, what: &str, replies: &[String]) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{what}: {replies:?}")) }
}

fn one_of_three_gets_a_lock(race: &mut Race) -> Result<(), String> {
    for _ in 0..2 {
        let replies = race.at_once(["SET lock# 0 NX", "SET lock# 1 NX PX 99999", "SET lock# 2 NX"]);
        let winners: Vec<usize> = (0..3).filter(|index| replies[*index] == "OK").collect();
        check(
            winners.len() == 1 && replies.iter().filter(|it| *it == "nil").count() == 2,
            "NX",
            &replies,
        )?;
        race.expect_everywhere("GET lock#", &winners[0].to_string())?;
        race.at_once(["DEL lock#"]);
    }
    Ok(())
}

fn first_writes_all_count(race: &mut Race) -> Result<(), String> {
    race.at_once(["SADD set# a", "SADD set# b", "SADD set# c"]);
    race.expect_everywhere("SMEMBERS set#", "[a b c]")?;
    race.at_once(["SREM set# a b c", "SADD set# d"]);
    race.expect_everywhere("SMEMBERS set#", "[d]")?;
    race.at_once(["HSET hash# a 1", "HSET hash# b 2", "HSET hash# c 3"]);
    race.at_once(["EXPIRE hash# 999"]);
    race.expect_everywhere("HGETALL hash#", "[1 2 3 a b c]")?;
    race.at_once(["SET string# a", "SET string# b", "SET string# c"]);
    let [value] = race.at_once(["GET string#"]);
    race.expect_everywhere("GET string#", &value)?;
    race.at_once(["SET string# d"]);
    race.expect_everywhere("GET string#", "d")?;
    race.at_once(["DEL set#", "DEL hash#", "DEL string#"]);
    race.expect_everywhere("EXISTS set# hash# string#", "0")
}

/// The first additions create the key, each on its own node.
fn additions_all_count(race: &mut Race) -> Result<(), String> {
    let replies = race.at_once(["INCR count#"; 3]);
    check(replies.contains(&"1".to_owned()), "the first one sets the expiry", &replies)?;
    race.at_once(["EXPIRE count# 999", "INCRBY count# 10", "DECR count#"]);
    race.expect_everywhere("GET count#", "12")?;
    race.at_once(["INCRBYFLOAT count# 0.1"; 3]);
    race.expect_everywhere("GET count#", "12.3")?;
    race.at_once(["SET count# 5"]);
    race.at_once(["INCR count#"; 3]);
    race.expect_everywhere("GET count#", "8")?;
    race.at_once(["HINCRBY counts# a 1", "HINCRBY counts# a 2", "HINCRBY counts# b 4"]);
    race.at_once(["HINCRBYFLOAT counts# a 0.5", "HINCRBY counts# c 1", "HINCRBY counts# c 1"]);
    race.expect_everywhere("HVALS counts#", "[2 3.5 4]")?;
    race.at_once(["HSET counts# a 7", "HDEL counts# b"]);
    race.at_once(["HINCRBY counts# b 1"]);
    race.expect_everywhere("HVALS counts#", "[1 2 7]")
}

fn a_member_has_one_score(race: &mut Race) -> Result<(), String> {
    race.at_once(["ZADD scores# 1 a", "ZADD scores# 2 a", "ZADD scores# 3 b"]);
    race.expect_everywhere("ZCARD scores#", "2")?;
    race.at_once(["ZADD scores# 4 a", "ZADD scores# 5 a", "ZREM scores# b"]);
    let [score] = race.at_once(["ZSCORE scores# a"]);
    race.expect_everywhere("ZRANGE scores# 0 -1 WITHSCORES", &format!("[{score} a]"))?;
    race.at_once(["ZADD scores# 0 a"]);
    race.expect_everywhere("ZSCORE scores# a", "0")?;
    race.at_once(["ZREM scores# a", "ZADD scores# 1 c"]);
    race.expect_everywhere("ZRANGE scores# 0 -1", "[c]")
}

fn nothing_but_a_creation_undoes_a_deletion(race: &mut Race) -> Result<(), String> {
    race.at_once(["SET touched# a EX 999"]);
    race.at_once(["DEL touched#", "EXPIRE touched# 9999", "SET touched# b XX"]);
    race.expect_everywhere("EXISTS touched#", "0")
}

/// If the source ends on two owners at once, both commands may report success.
fn a_renaming_wins_or_leaves_nothing(race: &mut Race) -> Result<(), String> {
    race.at_once(["HSET old# user ada"]);
    let replies = race.at_once(["RENAME old# new#", "DEL old#"]);
    race.expect_everywhere("EXISTS old#", "0")?;
    match replies[0].as_str() {
        "OK" => {
            check(replies[1] == "0" || replies[1] == "1", "DEL", &replies)?;
            race.expect_everywhere("HGET new# user", "ada")
        }
        _ => {
            check(replies == ["-ERR no such key", "1"], "RENAME", &replies)?;
            race.expect_everywhere("EXISTS new#", "0")
        }
    }
}

fn a_slow_request_does_not_undo_a_final_logout(race: &mut Race) -> Result<(), String> {
    race.at_once(["SET sess:# ada EX 999", "SET other:# ada EX 999"]);
    let replies = race.at_once(["DEL sess:#", "SET sess:# ada EX 999", "SET sess:# ada EX 999"]);
    check(replies == ["1", "OK", "OK"], "a logout beside requests", &replies)?;
    race.expect_everywhere("GET sess:#", "nil")?;
    race.at_once(["DEL other:#"]);
    let replies =
        race.at_once(["SET sess:# ada EX 999", "SET other:# ada EX 999", "HSET sess:# a b"]);
    check(replies == ["OK", "OK", "1"], "requests after a logout", &replies)?;
    race.expect_everywhere("EXISTS sess:#", "0")?;
    race.expect_everywhere("GET other:#", "ada")
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn commands_that_race_end_as_if_one_had_been_first() {
    for mode in MODES {
        let nodes =
            start_all(&mut cluster_commands(3, mode, &[("REPLICA__RESP__FINAL", "sess:*")]));
        let mut race = Race { clients: nodes.iter().map(Node::client).collect(), round: 0 };
        let mut missed = 0;
        for round in 0..ROUNDS {
            race.round = round;
            let outcome = one_of_three_gets_a_lock(&mut race)
                .and_then(|()| first_writes_all_count(&mut race))
                .and_then(|()| additions_all_count(&mut race))
                .and_then(|()| a_member_has_one_score(&mut race))
                .and_then(|()| nothing_but_a_creation_undoes_a_deletion(&mut race))
                .and_then(|()| a_renaming_wins_or_leaves_nothing(&mut race))
                .and_then(|()| a_slow_request_does_not_undo_a_final_logout(&mut race));
            // The promises hold while no node is starved for 250 ms.
            let before = std::mem::replace(&mut missed, writes_missing_an_owner(&nodes));
            assert!(outcome.is_ok() || missed > before, "{mode}, round {round}: {outcome:?}");
        }
    }
}

/// The commands of Laravel's `RateLimiter` for a failed login; false if it is throttled. `SET NX`
/// stands for its script for `add`.
fn attempt_login(client: &mut RespClient) -> bool {
    let mut run = |command: &str| client.run(command).unwrap().to_string();
    if run("GET login").parse().is_ok_and(|count: u32| count >= 5) && run("GET timer") != "nil" {
        return false;
    }
    run("SET timer 1 NX EX 600");
    let is_added = run("SET login 0 NX EX 600") == "OK";
    if run("INCRBY login 1") == "1" && !is_added {
        run("SETEX login 600 1");
    }
    true
}

/// The replies to `INCR` of four connections to each node, sorted.
fn count_on_all(nodes: &[Node], each: usize) -> Vec<i64> {
    let count = |node: &Node| {
        let mut client = node.client();
        let replies = (0..each).map(|_| client.run("INCR hits").unwrap().to_string());
        replies.map(|reply| reply.parse::<i64>().expect(&reply)).collect::<Vec<_>>()
    };
    let mut replies: Vec<i64> = std::thread::scope(|scope| {
        let clients = nodes.iter().flat_map(|node| [node; 4]);
        let threads: Vec<_> = clients.map(|node| scope.spawn(move || count(node))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    replies.sort_unstable();
    replies
}

#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn each_addition_gets_another_sum() {
    assert_eq!(count_on_all(&[Node::alone(&[])], 50), Vec::from_iter(1..=200));
    for mode in MODES {
        let nodes = start_all(&mut cluster_commands(3, mode, &[]));
        let mut clients: Vec<_> = nodes.iter().map(Node::client).collect();
        let logins = (0..20).filter(|attempt| attempt_login(&mut clients[attempt % 3])).count();
        let replies = count_on_all(&nodes, 50);
        let has_total = |it: &mut RespClient| it.run("GET hits").unwrap() == Reply::bulk("600");
        wait_until("all additions count", || clients.iter_mut().all(has_total)).unwrap();
        if writes_missing_an_owner(&nodes) == 0 {
            assert_eq!(logins, 5, "{mode}");
            assert_eq!(replies, Vec::from_iter(1..=600), "{mode}");
        }
    }
}
