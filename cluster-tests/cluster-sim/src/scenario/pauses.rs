//! Nodes pause, and requests wait for them. None of these may get an old copy, or fail.
// Tests rule catch-up-after-silence (N7).

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use protocol::limits::NEWCOMER_MS;
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::wait::{IsOver, in_background};

use crate::choices::{SECOND, in_turn, one_of, shuffled, up_to};
use crate::cluster::{Cluster, HEALS_WITHIN, Mode};
use crate::network::Link;
use crate::port::Request;

const VISITORS: usize = 40;

/// Longer than any pause here.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Each of three nodes stalls once in this time.
const STALL_PERIOD: Duration = Duration::from_secs(10);

/// One of three nodes hangs, one of two, or two of five. The shortest pause ends before a node is
/// suspected, and the longest after its removal.
pub(super) fn hang(cluster: &Cluster) -> Result<()> {
    let (count, paused) = in_turn(cluster, &[(3, 1), (2, 1), (5, 2)]);
    let length = one_of([1_100, 3_000, 6_000, 20_000, 40_000]);
    if cluster.mode == Mode::AllToAll && fastrand::u8(..3) == 0 {
        cluster.fix_members(count);
    }
    read_after_pause(cluster, count, paused, Duration::from_millis(length))
}

/// As on a laptop.
pub(super) fn all_hang(cluster: &Cluster) -> Result<()> {
    let count = in_turn(cluster, &[3, 2, 5, 1]);
    read_after_pause(cluster, count, count, one_of([2, 8, 40]) * SECOND)
}

/// Each node stalls again and again, with the others or in turn, while visitors keep it busy.
pub(super) fn stalls(cluster: &Cluster) -> Result<()> {
    let (ms, apart_ms) =
        in_turn(cluster, &[(1_500, 0), (1_500, 3_300), (1_500, 1_400), (500, 0), (500, 3_300)]);
    cluster.form(3)?;
    sleep(Duration::from_millis(NEWCOMER_MS));
    let visit = |number, is_over: IsOver<'_>| {
        let mut visitor = Visitor::sign_in(cluster, number, 0)?;
        let mut served = 0;
        while !is_over() {
            let node = (number + served) % 3;
            if number % 2 == 0 {
                send(cluster, node, &format!("GET key{number}; SET key{number} {served}"))?;
            } else {
                let response = cluster.get(&mut visitor.client, node, "/incr")?;
                ensure!(response.status == 200, "{response:?}");
            }
            served += 1;
            sleep(SECOND / 20);
        }
        Ok(served)
    };
    let (served, ()) = in_background(10, visit, || {
        scope(|scope| {
            for node in 0..3 {
                let machine = cluster.process(node).expect("it runs").machine;
                scope.spawn(move || {
                    sleep(SECOND + Duration::from_millis(node as u64 * apart_ms));
                    for _ in 0..4 {
                        let length = Duration::from_millis(ms);
                        machine.pause(length);
                        sleep(STALL_PERIOD - length);
                    }
                });
            }
        });
    });
    let served: usize = served.into_iter().sum::<Result<_>>()?;
    tracing::info!("stalls of {ms} ms, {apart_ms} ms apart: {served} requests are served");
    cluster.await_health(HEALS_WITHIN)
}

/// A hundred connections have a thousand reads each in their sockets when a node resumes.
pub(super) fn many_waiting_reads(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    send(cluster, 0, "PING")?;
    // The node gets no answer for a while, so all reads wait.
    cluster.partition(&[0]);
    sleep(SECOND);
    let read = |_, _: IsOver<'_>| {
        cluster.call(0, async |app| {
            let mut connections = tokio::task::JoinSet::new();
            for connection in 0..100 {
                let at = tokio::time::Instant::now();
                let get = |key| Request { at, commands: format!("GET {connection}-{key}") };
                connections.spawn(app.port().send((0..1_000).map(get).collect()));
            }
            connections.join_all().await.into_iter().try_for_each(|answers| answers.map(drop))
        })?
    };
    let (mut answers, ()) = in_background(1, read, || {
        sleep(SECOND / 2);
        cluster.partition(&[]);
    });
    answers.remove(0)
}

fn read_after_pause(
    cluster: &Cluster,
    count: usize,
    paused: usize,
    length: Duration,
) -> Result<()> {
    let delay_ms = one_of([1, 1, 50]);
    cluster.network.set_link(Link { delay: Duration::from_millis(delay_ms), ..Link::LAN });
    // No node calls a key missing while removed nodes rejoin (rule V16). For two distant nodes, that
    // can take a little longer than the default of 4 s.
    if paused == 2 && count == 5 && delay_ms == 50 {
        cluster.set("resp.wait_max", "5s");
    }
    cluster.form(count)?;
    // While a member is new, each miss asks that member.
    sleep(Duration::from_millis(NEWCOMER_MS) + up_to(SECOND));
    let nodes = shuffled(0..count);
    let (paused, running) = nodes.split_at(paused);
    let mut visitors = Vec::new();
    for number in 0..VISITORS {
        visitors.push(Visitor::sign_in(cluster, number, nodes[0])?);
    }
    sleep(SECOND);
    tracing::info!("{paused:?} of {count} nodes pause for {length:?}");
    let end = Instant::now() + length;
    scope(|scope| {
        for &node in paused {
            let machine = cluster.process(node)?.machine;
            scope.spawn(move || machine.pause(length));
        }
        let mut visits = Vec::new();
        for visitor in visitors {
            let writer = fastrand::choice(running).copied();
            let reader = *fastrand::choice(paused).context("a node pauses")?;
            let write_after = length.mul_f64(0.6 * fastrand::f64()) + SECOND / 100;
            visits.push(scope.spawn(move || {
                sleep(write_after);
                visitor.change_and_read(cluster, writer, reader, end)
            }));
        }
        let mut changed = 0;
        for visit in visits {
            changed += usize::from(visit.join().expect("no visit panics")?);
        }
        tracing::info!("{changed} of {VISITORS} visitors read what has changed during the pause");
        ensure!(running.is_empty() || changed > 0, "no change has succeeded");
        Ok(())
    })?;
    cluster.await_health(HEALS_WITHIN)
}

/// Has a session in the library, and a key on the port.
struct Visitor {
    number: usize,
    client: Client,
}

impl Visitor {
    fn sign_in(cluster: &Cluster, number: usize, node: usize) -> Result<Self> {
        let mut client = Client::new().with_timeout(RESPONSE_TIMEOUT);
        let login = cluster.get(&mut client, node, &format!("/login?user=u{number}"))?;
        ensure!(login.status == 200, "{login:?}");
        send(cluster, node, &format!("SET key{number} old"))?;
        Ok(Self { number, client })
    }

    /// Makes one change on `writer`, and reads on `reader` just before its pause ends. False if the
    /// change has failed, because all of its owners pause.
    fn change_and_read(
        mut self,
        cluster: &Cluster,
        writer: Option<usize>,
        reader: usize,
        pause_ends: Instant,
    ) -> Result<bool> {
        let Self { number, .. } = self;
        let (change, read, old, new) = match number % 5 {
            0 => (format!("SET key{number} new"), format!("GET key{number}"), "old", "new"),
            1 => (format!("DEL key{number}"), format!("EXISTS key{number}"), "1", "0"),
            2 => ("/logout".to_owned(), "/count".to_owned(), "200 0", "401"),
            3 => (format!("/logout-user?user=u{number}"), "/count".to_owned(), "200 0", "401"),
            _ => ("/incr".to_owned(), "/count".to_owned(), "200 0", "200 1"),
        };
        // The reader gets the cookies from before the change.
        let mut copy = Client::with_jar(self.client.jar.clone()).with_timeout(RESPONSE_TIMEOUT);
        let has_changed = match writer {
            Some(node) => ask(cluster, &mut self.client, node, &change)
                .is_ok_and(|answer| answer != "0" && !answer.starts_with("401")),
            None => false,
        };
        sleep(pause_ends.saturating_duration_since(Instant::now() + SECOND / 20));
        let answer = ask(cluster, &mut copy, reader, &read)?;
        let is_right = answer.starts_with(new) || !has_changed && answer == old;
        ensure!(is_right, "after `{change}`, `{read}` gets {answer}");
        Ok(has_changed)
    }
}

/// The answer to a request for this path, or else to this command of the port.
fn ask(cluster: &Cluster, client: &mut Client, node: usize, request: &str) -> Result<String> {
    if !request.starts_with('/') {
        return send(cluster, node, request);
    }
    let response = cluster.get(client, node, request)?;
    ensure!(response.status < 500, "{request}: {response:?}");
    Ok(format!("{} {}", response.status, response.body))
}

fn send(cluster: &Cluster, node: usize, commands: &str) -> Result<String> {
    let commands = commands.to_owned();
    let answers = cluster.call(node, async |app| {
        app.port().send(vec![Request { at: tokio::time::Instant::now(), commands }]).await
    })??;
    Ok(answers[0].reply.to_string())
}
