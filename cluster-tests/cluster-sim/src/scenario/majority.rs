//! With `cluster.without_majority = "refuse"`, only a majority accepts writes. The cluster heals
//! without an operator once the others are back.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::program::node_name;
use test_support::wait::wait_for_within;

use crate::choices::{SECOND, in_turn, one_of, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode, RETURN_WITHIN};
use crate::port::{Answer, Request};
use crate::users::Users;
use crate::warnings;

/// A node that loses most peers at once suspects them after 4 s (rule D1). It refuses writes a
/// second later.
pub(super) const REFUSES_WITHIN: Duration = Duration::from_secs(6);

/// Returns the nodes in a random order.
pub(super) fn form(cluster: &Cluster, nodes: usize) -> Result<Vec<usize>> {
    cluster.set("cluster.without_majority", "refuse");
    cluster.set("cluster.expect", nodes);
    if fastrand::bool() {
        cluster.set_seeds(0..nodes);
    }
    cluster.form(nodes)?;
    Ok(shuffled(0..nodes))
}

/// These nodes refuse every write and say so. None calls the session unknown, also if this takes
/// longer than they wait for a member.
fn expect_refusals(cluster: &Cluster, nodes: &[usize], user: &Client) -> Result<()> {
    let until = Instant::now() + SECOND + up_to(3 * RETURN_WITHIN);
    while Instant::now() < until {
        let node = nodes[fastrand::usize(..nodes.len())];
        let name = node_name(node);
        let health = cluster.status(node)?.health;
        ensure!(!health.starts_with("ok"), "{name} has no majority, and says {health:?}");
        let mut client = Client::with_jar(user.jar.clone());
        if fastrand::bool() {
            client.jar.forget_token();
        }
        let path = one_of(["/incr", "/logout", "/login?user=bob"]);
        let status = cluster.get(&mut client, node, path)?.status;
        ensure!(status == 503, "{name} has no majority, and answers {path} with {status}");
        sleep(SECOND / 2);
    }
    Ok(())
}

/// Returns when all copies of the session exist.
fn sign_in(cluster: &Cluster) -> Result<Client> {
    let mut user = Client::new();
    let status = cluster.get(&mut user, cluster.any_running(), "/login?user=ada")?.status;
    ensure!(status == 200, "the login gets {status}");
    sleep(SECOND);
    Ok(user)
}

fn expect_no_effect(cluster: &Cluster, user: &mut Client) -> Result<()> {
    let response = cluster.get(user, cluster.any_running(), "/count")?;
    let answer = (response.status, response.body.as_str());
    ensure!(answer == (200, "0"), "a refused request has taken effect: {answer:?}");
    Ok(())
}

/// Half of the nodes or fewer are cut off. One of them may restart meanwhile.
pub(super) fn cut(cluster: &Cluster) -> Result<()> {
    let count = fastrand::usize(3..=5);
    if cluster.mode == Mode::PrimaryBackup {
        // A majority has every session, and a minority lacks some.
        cluster.set("replication.backups", (count - 1) / 2);
    }
    let nodes = form(cluster, count)?;
    let mut users = Users::signed_in(cluster, 20)?;
    let mut user = sign_in(cluster)?;
    let (minority, others) = nodes.split_at(fastrand::usize(1..=nodes.len() / 2));
    let refusing = if others.len() > minority.len() { minority } else { &nodes };
    cluster.partition(minority);
    sleep(REFUSES_WITHIN);
    expect_refusals(cluster, refusing, &user)?;
    if cluster.mode == Mode::AllToAll {
        users.check_on(cluster, minority[0])?;
    }
    if fastrand::bool() {
        cluster.end(&minority[..1], one_of([End::Sigterm, End::Sigkill, End::PowerLoss]))?;
        cluster.start(minority[0])?;
        sleep(REFUSES_WITHIN);
        expect_refusals(cluster, refusing, &user)?;
    }
    if others.len() > minority.len() {
        cluster.await_health_of(others, HEALS_WITHIN)?;
        users.end_all_confirmed(cluster, others[0], 10)?;
        users.sign_in(cluster, others, 10)?;
    }
    cluster.partition(&[]);
    cluster.await_health(HEALS_WITHIN)?;
    expect_no_effect(cluster, &mut user)?;
    users.check(cluster)
}

/// Keys that a port reads. In primary-backup, a minority has only some of them.
const KEYS: usize = 8;

/// Each step of the sweep meets several of this many keys.
const SWEPT_KEYS: usize = 1_000;

/// Commands for keys that the majority may have changed during a cut. `#` is a number.
const NEED_THE_MAJORITY: [&str; 16] = [
    "GET old#",
    "SMEMBERS set#",
    "GET new#",
    "GET prolonged#",
    "EXISTS new#",
    "HGETALL hash#",
    "PTTL hash#",
    "SMEMBERS index#",
    "MGET old# new#",
    "DEL new#",
    "GETDEL new#",
    "EXPIRE new# 100",
    "EVAL return_redis.call('GET',KEYS[1]) 1 new#",
    "EVAL return_redis.call('GET','new#') 0",
    "SCAN 0",
    "KEYS *",
];

/// Without a token, a minority cannot tell which keys and sessions exist. It fails their reads at
/// once, until it has them.
// Tests rule unknown-is-not-absent (V16).
pub(super) fn reads_without_a_token(cluster: &Cluster) -> Result<()> {
    let count = fastrand::usize(3..=5);
    if cluster.mode == Mode::PrimaryBackup {
        cluster.set("replication.backups", (count - 1) / 2);
    }
    let nodes = form(cluster, count)?;
    let (minority, majority) = nodes.split_at(fastrand::usize(1..=(count - 1) / 2));
    let (here, there) = (minority[0], majority[0]);
    expect_replies(cluster, there, "SET old# 1; SADD set# a; SET prolonged# 1 EX 60", "OK")?;
    cluster.partition(minority);
    sleep(REFUSES_WITHIN);
    cluster.await_health_of(majority, HEALS_WITHIN)?;
    expect_replies(cluster, there, "SET new# 1; HSET hash# a 1; SADD index# a", "1")?;
    expect_replies(cluster, there, "EXPIRE prolonged# 3600", "1")?;
    expect_replies(cluster, there, "EXISTS unknown#", "0")?;
    let mut user = Client::new();
    cluster.get(&mut user, there, "/login?user=ada")?;
    user.jar.forget_token();
    sleep(60 * SECOND);

    for number in 0..KEYS {
        for command in NEED_THE_MAJORITY {
            let Answer { reply, time } = send(cluster, here, command, number)?;
            let fails_at_once = reply.is_error("LOADING") && time < SECOND / 10;
            ensure!(fails_at_once, "a minority answers {command} with {reply} after {time:?}");
        }
    }
    let status = cluster.get(&mut Client::new(), here, "/count")?.status;
    ensure!(status == 401, "a guest without cookies gets {status}");
    let status = cluster.get(&mut Client::with_jar(user.jar.clone()), here, "/count")?.status;
    ensure!(status == 503, "a session of the majority gets {status}");

    repair_while_reading(cluster, here)?;
    expect_replies(cluster, here, "MGET new# prolonged#", "[1 1]")?;
    expect_replies(cluster, here, "EXISTS unknown#", "0")
}

/// Two voters are cut off, so the others recover the cluster. After the repair, the two reach a
/// majority of their old members before they merge. Their sweep must not end what the others have
/// prolonged.
// Tests rule unknown-is-not-absent (V16).
pub(super) fn merge_of_two_voters(cluster: &Cluster) -> Result<()> {
    if cluster.mode == Mode::PrimaryBackup {
        cluster.set("replication.backups", 2);
    }
    let mut nodes = form(cluster, 5)?;
    let voters = cluster.status(0)?.voters;
    nodes.sort_by_key(|node| !voters.contains(&node_name(*node)));
    let (minority, majority) = nodes.split_at(2);
    let (here, there) = (minority[0], majority[0]);
    send_for_swept_keys(cluster, there, "SET swept# 1 EX 30", "OK")?;
    cluster.partition(minority);
    sleep(REFUSES_WITHIN);
    cluster.await_health_of(majority, HEALS_WITHIN)?;
    expect_replies(cluster, there, "SET new# 1", "OK")?;
    send_for_swept_keys(cluster, there, "EXPIRE swept# 3600", "1")?;
    sleep(30 * SECOND + up_to(5 * SECOND));
    repair_while_reading(cluster, here)?;
    send_for_swept_keys(cluster, here, "EXISTS swept#", "1")
}

/// Ends the cut. Until `here` has the new keys of the majority, it must not call them missing.
fn repair_while_reading(cluster: &Cluster, here: usize) -> Result<()> {
    cluster.partition(&[]);
    let until = Instant::now() + HEALS_WITHIN;
    let mut unread = Vec::from_iter(0..KEYS);
    while !unread.is_empty() {
        ensure!(Instant::now() < until, "the cluster does not heal: {:?}", cluster.healths());
        let index = fastrand::usize(..unread.len());
        let reply = send(cluster, here, "GET new#", unread[index])?.reply;
        if !reply.is_error("LOADING") {
            ensure!(reply.to_string() == "1", "a key of the majority is {reply} after the cut");
            unread.remove(index);
        }
        sleep(SECOND / 100);
    }
    cluster.await_health(HEALS_WITHIN)
}

/// Sends the command for each number in one pipeline, and checks all replies.
fn send_for_swept_keys(
    cluster: &Cluster,
    node: usize,
    command: &str,
    expected: &str,
) -> Result<()> {
    let lines = Vec::from_iter((0..SWEPT_KEYS).map(|it| command.replace('#', &it.to_string())));
    let answers = cluster.call(node, async |app| {
        let at = tokio::time::Instant::now();
        app.port().send(lines.into_iter().map(|commands| Request { at, commands }).collect()).await
    })??;
    let wrong = answers.iter().filter(|answer| answer.reply.to_string() != expected).count();
    ensure!(wrong == 0, "{wrong} replies of {} to {command} are wrong", node_name(node));
    Ok(())
}

fn send(cluster: &Cluster, node: usize, commands: &str, number: usize) -> Result<Answer> {
    let commands = commands.replace('#', &number.to_string());
    cluster.call(node, async |app| {
        let mut answers = Vec::new();
        let request = [Request { at: tokio::time::Instant::now(), commands }];
        let keep = |_: &Request, answer| {
            answers.push(answer);
            Ok(())
        };
        app.port().exchange(&request, keep).await?;
        Ok(answers.remove(0))
    })?
}

/// Sends the commands for each number, and checks the last reply.
fn expect_replies(cluster: &Cluster, node: usize, commands: &str, expected: &str) -> Result<()> {
    for number in 0..KEYS {
        let reply = send(cluster, node, commands, number)?.reply;
        ensure!(reply.to_string() == expected, "{} answers {commands}: {reply}", node_name(node));
    }
    Ok(())
}

/// Half of the nodes or more crash, and start again without their memory.
pub(super) fn crash_and_return(cluster: &Cluster) -> Result<()> {
    let count = fastrand::usize(3..=5);
    if cluster.mode == Mode::PrimaryBackup {
        // Any survivor has every session.
        cluster.set("replication.backups", count - 1);
    }
    let nodes = form(cluster, count)?;
    let (survivors, crashed) = nodes.split_at(fastrand::usize(1..=nodes.len() / 2));
    let mut users = Users::signed_in(cluster, 20)?;
    users.end_all_confirmed(cluster, survivors[0], 10)?;
    let mut user = sign_in(cluster)?;
    cluster.end(crashed, one_of([End::Sigkill, End::PowerLoss]))?;
    sleep(REFUSES_WITHIN);
    expect_refusals(cluster, survivors, &user)?;
    for &node in crashed {
        cluster.start(node)?;
        sleep(up_to(RETURN_WITHIN));
    }
    cluster.await_health(HEALS_WITHIN)?;
    expect_no_effect(cluster, &mut user)?;
    users.check(cluster)
}

/// In each story, two of three nodes run in the end. They serve without an operator.
pub(super) fn heals(cluster: &Cluster) -> Result<()> {
    cluster.keep_logs();
    let mut nodes = form(cluster, 3)?;
    match in_turn(cluster, &["voter dies", "one after another", "no names"]) {
        "voter dies" => {
            let leader = cluster.leader()?;
            nodes.sort_by_key(|node| *node == leader);
            cluster.end(&nodes[1..], End::PowerLoss)?;
            sleep(up_to(RETURN_WITHIN));
            cluster.start(nodes[1])?;
        }
        "one after another" => {
            for &node in &nodes {
                cluster.end(&[node], End::Sigterm)?;
            }
            nodes[..2].iter().try_for_each(|node| cluster.start(*node))?;
        }
        _ => {
            for &node in &nodes[1..] {
                cluster.end(&[node], End::Sigkill)?;
                cluster.host(node, |host| host.renames += 1);
            }
            sleep(up_to(RETURN_WITHIN));
            cluster.start(nodes[1])?;
        }
    }
    nodes[..2].iter().try_for_each(|node| await_login(cluster, *node))
}

/// The nodes that have left no longer count, also for a node that starts later.
pub(super) fn six_become_three(cluster: &Cluster) -> Result<()> {
    let nodes = form(cluster, 6)?;
    let (staying, leaving) = nodes.split_at(3);
    let users = Users::signed_in(cluster, 20)?;
    cluster.end(leaving, End::Sigterm)?;
    for &node in staying {
        cluster.end(&[node], End::Sigterm)?;
        cluster.start(node)?;
        await_login(cluster, node)?;
    }
    sleep(REFUSES_WITHIN);
    users.check(cluster)?;
    ensure!(!warnings::take().contains("refuses writes"), "a node has refused writes");
    let user = sign_in(cluster)?;
    cluster.partition(&staying[..1]);
    sleep(REFUSES_WITHIN);
    expect_refusals(cluster, &staying[..1], &user)?;
    await_login(cluster, staying[1])
}

/// The login must still succeed once a refusal would have begun.
fn await_login(cluster: &Cluster, node: usize) -> Result<()> {
    let signs_in = || {
        cluster.get(&mut Client::new(), node, "/login?user=eve").is_ok_and(|it| it.status == 200)
    };
    let serves = || {
        let has_begun = cluster.is_ready(node) && signs_in();
        sleep(REFUSES_WITHIN);
        (has_begun && signs_in()).then_some(())
    };
    let what = format!("{} takes logins", node_name(node));
    wait_for_within(&what, 2 * RETURN_WITHIN + HEALS_WITHIN, SECOND, serves)
}
