//! Load: clients that move from node to node, each sending one request after another.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::RwLock;

use crate::addresses::{NodeAddresses, Nodes};
use crate::balancer::Balancer;
use crate::client::{Client, CookieJar, RequestError, Response};
use crate::history::{Call, History, Op, Outcome, REGISTERS};
use crate::wait::{IsOver, TIMEOUT, in_background};

/// Ended sessions that a client remembers, to check at the end that they stay ended.
const ENDED_SESSIONS_MAX: usize = 32;

/// How often a request tries all nodes until one accepts the connection.
const ROUNDS_MAX: usize = 3;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Longest part of an error response in the history.
const REASON_CHARS_MAX: usize = 200;

/// Start of the error if the node forwarded a write and got no response.
const FORWARD_UNANSWERED: &str = "it is not known whether";

#[derive(Debug, Clone, Copy)]
pub struct LoadSettings {
    pub clients: usize,
    /// Determines the requests.
    pub seed: u64,
    /// Pause of each client between two requests.
    pub think_time: Duration,
}

/// The progress of a load.
#[derive(Debug)]
pub struct LoadProgress {
    /// Requests that were answered or failed.
    pub requests: AtomicU64,
    /// All times in the history are relative to this.
    pub started: Instant,
    /// Each client has a read lock while it sends a request.
    in_flight: RwLock<()>,
}

impl LoadProgress {
    pub fn since(started: Instant) -> Self {
        Self { requests: AtomicU64::new(0), started, in_flight: RwLock::new(()) }
    }

    /// Runs `act` while no request is in flight.
    pub fn between_requests<T>(&self, act: impl FnOnce() -> T) -> T {
        let _clients_wait = self.in_flight.write();
        act()
    }

    /// Waits for more requests. Fails if no request is answered for a long time.
    pub fn wait_for_requests(&self, more: u64) -> Result<()> {
        let target = self.requests.load(Ordering::Relaxed) + more;
        let mut last = (0, Instant::now());
        loop {
            let requests = self.requests.load(Ordering::Relaxed);
            if requests >= target {
                return Ok(());
            }
            if requests != last.0 {
                last = (requests, Instant::now());
            }
            ensure!(last.1.elapsed() <= TIMEOUT, "no request was answered for {TIMEOUT:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// The clients after the load.
pub struct FinishedLoad<N = NodeAddresses>(Vec<LoadClient<N>>);

/// Sends requests while `act` runs.
pub fn run_during<N: Nodes, T>(
    balancer: &Balancer<N>,
    settings: &LoadSettings,
    progress: &LoadProgress,
    act: impl FnOnce() -> T,
) -> (FinishedLoad<N>, T) {
    let run_client = |number, is_over: IsOver<'_>| {
        let mut client = LoadClient::new(number, settings.seed, balancer, progress.started);
        while !is_over() {
            let in_flight = progress.in_flight.read();
            client.send_next(balancer);
            drop(in_flight);
            std::thread::sleep(settings.think_time);
            progress.requests.fetch_add(1, Ordering::Relaxed);
        }
        client
    };
    let (clients, result) =
        balancer.check_health_during(|| in_background(settings.clients, run_client, act));
    (FinishedLoad(clients), result)
}

impl<N: Nodes> FinishedLoad<N> {
    /// Reads the counter of every live session, and tries the last ended ones, on every node. Call
    /// this when all nodes have converged.
    pub fn into_history(self) -> History {
        let mut history = History::default();
        for mut client in self.0 {
            for node in 0..client.addresses.node_count() {
                if !client.http.jar.is_empty() {
                    client.call(node, Op::FinalCount);
                }
                for jar in client.ended_sessions.clone() {
                    client.count_ended(node, jar);
                }
            }
            history.retries += client.retries;
            history.clients.push(client.calls);
        }
        history
    }
}

struct LoadClient<N> {
    number: usize,
    random: fastrand::Rng,
    http: Client,
    addresses: N,
    next_node: usize,
    /// Number of values written so far.
    values: u64,
    started: Instant,
    calls: Vec<Call>,
    /// The cookies of sessions that have certainly ended.
    ended_sessions: VecDeque<CookieJar>,
    /// Requests that a stopped node did not receive, so that another node got them.
    retries: u64,
}

impl<N: Nodes> LoadClient<N> {
    fn new(number: usize, seed: u64, balancer: &Balancer<N>, started: Instant) -> Self {
        Self {
            number,
            random: fastrand::Rng::with_seed(seed.wrapping_mul(1_000_003) ^ number as u64),
            http: Client::new(),
            addresses: balancer.addresses().clone(),
            next_node: number,
            values: 0,
            started,
            calls: Vec::new(),
            ended_sessions: VecDeque::new(),
            retries: 0,
        }
    }

    fn send_next(&mut self, balancer: &Balancer<N>) {
        let op = self.next_op();
        let node = balancer.choose(self.number, self.next_node);
        self.next_node = node + 1;
        let before = self.http.jar.clone();
        let is_certain = self.call(node, op);
        if !matches!(op, Op::Login { .. } | Op::Logout) {
            return;
        }
        if !is_certain {
            // The session may exist or not. Continue with a new one.
            self.http.jar = CookieJar::default();
        } else if !before.is_empty() {
            // The next node has learned of the end only from another node.
            self.count_ended(balancer.choose(self.number, self.next_node), before.clone());
            self.ended_sessions.push_back(before);
            if self.ended_sessions.len() > ENDED_SESSIONS_MAX {
                self.ended_sessions.pop_front();
            }
        }
    }

    /// Picks the next request; without a session, a login.
    fn next_op(&mut self) -> Op {
        let key = self.random.usize(..REGISTERS);
        // No other request writes this value.
        self.values += 1;
        let value = (self.number as u64) << 32 | self.values;
        match self.random.u32(..100) {
            _ if self.http.jar.is_empty() => Op::Login { value },
            0..70 => Op::Get { key },
            70..85 => Op::Increment,
            85..93 => Op::Set { key, value },
            93..97 => Op::Count,
            97..99 => Op::Login { value },
            _ => Op::Logout,
        }
    }

    /// Sends a request to a node, or to the next one that accepts connections. Returns whether it
    /// certainly took effect.
    fn call(&mut self, first: usize, op: Op) -> bool {
        let path = path(op, self.number);
        let nodes = self.addresses.node_count();
        for attempt in 0..nodes * ROUNDS_MAX {
            let node = (first + attempt) % nodes;
            let sent = self.started.elapsed();
            let outcome = match self.addresses.get(&mut self.http, node, &path) {
                Ok(response) => outcome(op, &response),
                Err(RequestError::NoResponse(reason)) => Outcome::Unknown { reason },
                Err(RequestError::NotSent(_)) => {
                    self.retries += 1;
                    continue;
                }
            };
            return self.record(op, node, sent, outcome);
        }
        let outcome = Outcome::Refused { status: 0, reason: "no node is reachable".to_owned() };
        self.record(op, first % nodes, self.started.elapsed(), outcome)
    }

    fn record(&mut self, op: Op, node: usize, sent: Duration, outcome: Outcome) -> bool {
        let is_certain = outcome.is_certain();
        if outcome == Outcome::NoSession && op != Op::CountEnded {
            self.http.jar = CookieJar::default();
        }
        self.calls.push(Call { op, node, sent, answered: self.started.elapsed(), outcome });
        is_certain
    }

    /// Tries the cookies of an ended session.
    fn count_ended(&mut self, node: usize, ended: CookieJar) {
        let jar = std::mem::replace(&mut self.http.jar, ended);
        self.call(node, Op::CountEnded);
        self.http.jar = jar;
    }
}

/// The user as whom a client signs in.
pub fn user_name(client: usize) -> String {
    format!("u{client}")
}

fn path(op: Op, client: usize) -> String {
    match op {
        Op::Login { value } => format!("/login?user={}&k0={value}", user_name(client)),
        Op::Get { key } => format!("/get?k=k{key}"),
        Op::Set { key, value } => format!("/set?k=k{key}&v={value}"),
        Op::Increment => "/incr".to_owned(),
        Op::Count | Op::FinalCount | Op::CountEnded => "/count".to_owned(),
        Op::Logout => "/logout".to_owned(),
    }
}

fn outcome(op: Op, response: &Response) -> Outcome {
    let (status, ack) = (response.status, response.ack());
    let reason = || response.body.chars().take(REASON_CHARS_MAX).collect();
    let returns_value = !matches!(op, Op::Login { .. } | Op::Set { .. } | Op::Logout);
    match (status, response.body.parse().ok()) {
        (200, value) if returns_value && value.is_some() => Outcome::Done { value, ack },
        (200, _) if !returns_value && response.body == "ok" => {
            let began_anew = response.headers.contains_key("replica-login");
            Outcome::Done { value: began_anew.then_some(0), ack }
        }
        (404, _) if matches!(op, Op::Get { .. }) => Outcome::Done { value: None, ack },
        (401, _) => Outcome::NoSession,
        (503, _) if response.body.starts_with(FORWARD_UNANSWERED) => {
            Outcome::ForwardUnanswered { reason: reason() }
        }
        _ => Outcome::Refused { status, reason: reason() },
    }
}
