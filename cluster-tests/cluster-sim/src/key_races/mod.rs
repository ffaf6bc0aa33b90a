//! Short races on one key of the Redis port, on a healthy cluster. The replies and the final value
//! must be those of some order of the commands (linearizability).

mod families;
mod model;
mod order;
mod prices;

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use test_support::wait::{IsOver, in_background};
use tokio::task::JoinSet;
use tokio::time::Instant;
use virtual_os::now;

use crate::choices::{SECOND, in_turn, one_of, up_to};
use crate::cluster::Cluster;
use crate::network::Link;
use crate::port::{Port, Request};
use families::{FAMILIES, Family, Step};
use order::Call;

const RACES_PER_FAMILY: usize = 24;

/// Clients that only read during a race, because most commands write some round trips after they
/// are sent.
const OBSERVERS: usize = 3;

const MILLISECOND: Duration = Duration::from_millis(1);

/// The commands of one connection, which are sent together.
#[derive(Clone)]
struct Client {
    race: usize,
    node: usize,
    at: Duration,
    steps: Vec<Step>,
}

struct Race {
    family: &'static Family,
    /// When most of its commands have been sent, and when a key with a short life expires.
    end: Duration,
    /// The same as a Unix time in milliseconds.
    end_ms: u128,
}

// Tests rules one-holder (Q1), one-step (Q5), lock-stops-writes (Q4).
pub(crate) fn run(cluster: &Cluster) -> Result<()> {
    let round_trip = MILLISECOND * in_turn(cluster, &[0, 2, 10, 30, 100]);
    let nodes = one_of([3, 3, 5]);
    let jitter = one_of([Duration::ZERO, round_trip / 8]);
    tracing::info!("{nodes} nodes, round trips of {round_trip:?}, jitter of {jitter:?}");
    cluster.network.set_link(Link { delay: round_trip / 2, jitter, ..Link::LAN });
    cluster.form(nodes)?;

    let span = 4 * round_trip + MILLISECOND;
    let races = plan(span)?;
    let mut clients = Vec::new();
    for (number, race) in races.iter().enumerate() {
        let client = |at: Duration, text: &str| {
            let steps = Step::draw(text, race.end_ms);
            Client { race: number, node: cluster.any_running(), at, steps }
        };
        clients.push(client(race.end - 8 * span, race.family.draw_first()));
        let spread = one_of([round_trip, span]);
        for text in race.family.draw_rivals() {
            clients.push(match text.split_once(' ') {
                Some((">", late)) => client(race.end + up_to(round_trip), late),
                Some(("<", early)) => {
                    client(race.end - round_trip.mul_f64(1.0 + 1.5 * fastrand::f64()), early)
                }
                Some(_) | None => client(race.end - spread.mul_f64(fastrand::f64()), text),
            });
        }
        for _ in 0..OBSERVERS {
            let at = race.end - spread + (spread + span).mul_f64(fastrand::f64());
            clients.push(client(at, race.family.last));
        }
    }
    let mut calls = send(cluster, &clients)?;

    // By then, a key with a wrong, short expiry has vanished.
    sleep(4 * SECOND);
    let mut readers = Vec::new();
    for (number, race) in races.iter().enumerate() {
        for node in 0..nodes {
            let steps = Step::draw(race.family.last, race.end_ms);
            readers.push(Client { race: number, node, at: now(), steps });
        }
    }
    calls.extend(send(cluster, &readers)?);
    check(&races, calls)?;
    prices::check(cluster, round_trip + jitter)
}

/// A few races overlap at any time.
fn plan(span: Duration) -> Result<Vec<Race>> {
    let began = now();
    let began_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    let mut delay = SECOND + 8 * span;
    let mut races = Vec::new();
    for _ in 0..RACES_PER_FAMILY {
        for family in &FAMILIES {
            races.push(Race { family, end: began + delay, end_ms: began_ms + delay.as_millis() });
            delay += span / 4;
        }
    }
    Ok(races)
}

/// The calls of all clients, each with the number of its race.
fn send(cluster: &Cluster, clients: &[Client]) -> Result<Vec<(usize, Call)>> {
    let send_to = |node: usize, _: IsOver<'_>| {
        let own = Vec::from_iter(clients.iter().filter(|it| it.node == node).cloned());
        cluster.process(node)?.call(120 * SECOND, async move |app| {
            let mut connections = JoinSet::new();
            for client in own {
                connections.spawn(client.send(app.port()));
            }
            connections.join_all().await.into_iter().collect::<Result<Vec<_>>>()
        })?
    };
    let mut calls = Vec::new();
    for of_node in in_background(cluster.running().len(), send_to, || ()).0 {
        calls.extend(of_node?.into_iter().flatten());
    }
    Ok(calls)
}

impl Client {
    async fn send(self, port: Port) -> Result<Vec<(usize, Call)>> {
        tokio::time::sleep(self.at.saturating_sub(now())).await;
        let sent = now();
        let key = format!("race:{}", self.race);
        let mut requests = Vec::new();
        for step in &self.steps {
            requests.push(Request { at: Instant::now(), commands: step.text().replace('@', &key) });
        }
        let mut calls = Vec::new();
        port.exchange(&requests, |_, answer| {
            let position = calls.len();
            let call = Call {
                step: self.steps[position].clone(),
                node: self.node,
                position,
                sent,
                answered: now(),
                reply: answer.reply.to_string(),
            };
            calls.push((self.race, call));
            Ok(())
        })
        .await?;
        Ok(calls)
    }
}

/// A violation lists the shortest history of each family that has no order.
fn check(races: &[Race], calls: Vec<(usize, Call)>) -> Result<()> {
    let total = calls.len();
    let failed = calls.iter().filter(|(_, call)| call.has_failed()).count();
    tracing::info!("{} races; {failed} of {total} commands have failed", races.len());
    let mut histories = vec![Vec::new(); races.len()];
    for (race, call) in calls {
        histories[race].push(call);
    }
    let mut violations: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (race, mut history) in races.iter().zip(histories) {
        history.push(Call::passing_of(race.end, race.end_ms));
        if !order::exists(&history, race.family.has_plain_writes) {
            history.sort_by_key(|call| call.sent);
            let lines = Vec::from_iter(history.iter().map(Call::to_string)).join("\n");
            violations.entry(race.family.name).or_default().push(lines);
        }
    }
    let mut report = Vec::new();
    for (family, mut histories) in violations {
        histories.sort_by_key(|lines| lines.lines().count());
        let count = histories.len();
        report.push(format!("{family}: {count} of {RACES_PER_FAMILY}, such as\n{}", histories[0]));
    }
    ensure!(report.is_empty(), "no order gives these replies\n{}", report.join("\n"));
    ensure!(100 * failed < total, "{failed} of {total} commands have failed");
    Ok(())
}
