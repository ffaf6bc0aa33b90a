//! Clients that send one request after another, and check the responses.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use processes::client::{Client, CookieJar, RequestError, Response};
use processes::wait::run_for;
use serde::Serialize;

use crate::servers::Servers;

/// How long writes may take to reach all nodes after the load. Those that do not are lost.
pub(crate) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The size of the large session in `cargo x bench gate`.
const LARGE_BYTES: usize = 16_000;

/// The cart, the language and the last page of a usual session.
const ATTRIBUTE_BYTES: [usize; 3] = [120, 10, 70];

/// How many of its last replacing logins each client checks. Checking all on every node would take
/// longer than the load.
const CHECKED_LOGINS: usize = 4;

/// For each pair of clients in [`set_two_attributes`]. 64 clients then make about a thousand writes.
const SESSIONS_PER_PAIR: usize = 16;

/// How many clients there are, and for how long.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) clients: usize,
    /// Clients that use the same session at the same time, as the tabs of a browser do.
    pub(crate) clients_per_session: usize,
    pub(crate) length: Duration,
    pub(crate) mix: Mix,
    pub(crate) routing: Routing,
}

/// Which node gets the next request of a client in [`use_sessions`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Routing {
    Random,
    InTurn,
    Sticky,
}

impl Routing {
    /// Follows the word "nodes" in a report.
    pub(crate) const fn description(self) -> &'static str {
        match self {
            Self::Random => "a random one each time",
            Self::InTurn => "each client visits them in turn",
            Self::Sticky => "each client on one of them",
        }
    }
}

/// What the requests do. Written values are short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mix {
    HalfWrites,
    /// One request in ten writes.
    FewWrites,
    /// The same in sessions with a further value of [`LARGE_BYTES`].
    FewWritesLarge,
    /// The same after a request for this path, which fills the session.
    FewWritesAfter(&'static str),
    OnlyReads,
}

/// What happened during a load.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Measurement {
    pub(crate) requests: u64,
    pub(crate) seconds: f64,
    /// Processor time of all servers.
    pub(crate) cpu_seconds: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) checked: CheckCounts,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct CheckCounts {
    /// Successful writes.
    pub(crate) writes: u64,
    /// Failed requests, for example because the node does not know the session yet.
    pub(crate) refused: u64,
    /// Reads without the effect of an earlier write.
    pub(crate) stale: u64,
    /// Successful writes that some node does not have at the end.
    pub(crate) lost: u64,
}

impl CheckCounts {
    pub(crate) fn add(&mut self, other: Self) {
        self.writes += other.writes;
        self.refused += other.refused;
        self.stale += other.stale;
        self.lost += other.lost;
    }
}

/// A session that one or more clients use.
#[derive(Default)]
struct SharedSession {
    login_node: usize,
    jar: Mutex<CookieJar>,
    increments: AtomicU64,
}

struct SessionClient<'s> {
    session: &'s SharedSession,
    nodes: &'s [SocketAddr],
    routing: Routing,
    /// The node of the last request, or of the login.
    node: usize,
    http: Client,
    /// Register that no other client writes.
    register: String,
    /// Its last value; unknown if the write failed.
    value: Option<String>,
    latencies: Vec<Duration>,
    checked: CheckCounts,
}

/// Uses sessions that exist.
pub(crate) fn use_sessions(servers: &Servers, load: Load) -> Result<Measurement> {
    let sessions = load.clients / load.clients_per_session;
    let mut sessions: Vec<SharedSession> =
        (0..sessions).map(|_| SharedSession::default()).collect();
    for (number, session) in sessions.iter_mut().enumerate() {
        let mut client = Client::new();
        session.login_node = number % servers.addresses.len();
        let node = servers.addresses[session.login_node];
        // A new user, so that no user collects sessions from load to load.
        client.get_ok(node, &login_path(&format!("user{number}-{}", fastrand::u32(..))))?;
        if load.mix == Mix::FewWritesLarge {
            client.get_ok(node, &format!("/set?k=large&v={}", "x".repeat(LARGE_BYTES)))?;
        } else if let Mix::FewWritesAfter(path) = load.mix {
            client.get_ok(node, path)?;
        }
        *session.jar.lock() = client.jar;
    }
    let run_client = |number: usize, http: Client, until: Instant| {
        let session = &sessions[number % sessions.len()];
        let mut client =
            SessionClient::new(session, &servers.addresses, load.routing, http, number);
        while Instant::now() < until {
            client.send(load.mix);
        }
        Ok(client)
    };
    let (clients, mut measured) = run_clients(servers, load, run_client)?;
    let mut latencies = Vec::new();
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    let is_checked = servers.has_sessions();
    for session in sessions.iter().filter(|_| is_checked) {
        measured.checked.lost += session.lost_increments(&servers.addresses, deadline);
    }
    for mut client in clients {
        client.checked.lost += u64::from(is_checked && client.has_lost_value(deadline));
        measured.checked.add(client.checked);
        latencies.append(&mut client.latencies);
    }
    measured.requests = latencies.len() as u64;
    measured.set_percentiles(latencies);
    Ok(measured)
}

/// In each of many new sessions, two clients set different attributes at the same moment, on
/// different nodes. Nothing else writes to the session, so no later write hides a loss.
pub(crate) fn set_two_attributes(servers: &Servers, load: Load) -> Result<Measurement> {
    let nodes = &servers.addresses;
    let mut browser = Client::new();
    let mut sessions = Vec::new();
    let pairs = load.clients.div_ceil(2);
    for number in 0..pairs * SESSIONS_PER_PAIR {
        browser.get_ok(random_node(nodes), &login_path(&new_user(number)))?;
        sessions.push((std::mem::take(&mut browser.jar), Barrier::new(2)));
    }
    let run_client = |number: usize, mut http: Client, _| {
        let path = format!("/set?k=k{number}&v=kept");
        let mut written = Vec::new();
        for (jar, start) in sessions.iter().skip(number / 2).step_by(pairs) {
            http.jar = jar.clone();
            start.wait();
            if http.get_ok(nodes[number % nodes.len()], &path).is_ok() {
                written.push((number, std::mem::take(&mut http.jar)));
            }
        }
        Ok(written)
    };
    let load = Load { clients: 2 * pairs, ..load };
    let (written, mut measured) = run_clients(servers, load, run_client)?;
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    for (number, jar) in written.into_iter().flatten() {
        browser.jar = jar;
        let is_kept = is_on_all(nodes, &mut browser, &format!("k{number}"), "kept", deadline);
        measured.checked.writes += 1;
        measured.checked.lost += u64::from(!is_kept);
    }
    measured.requests = 2 * sessions.len() as u64;
    measured.checked.refused = measured.requests - measured.checked.writes;
    Ok(measured)
}

/// Creates sessions for as long as the load lasts, but at most `sessions_max`.
pub(crate) fn log_in(servers: &Servers, load: Load, sessions_max: u64) -> Result<Measurement> {
    let started = AtomicU64::new(0);
    let run_client = |number: usize, mut http: Client, until: Instant| {
        let mut latencies = Vec::new();
        while Instant::now() < until && started.fetch_add(1, Ordering::Relaxed) < sessions_max {
            let path = login_path(&new_user(number));
            http.jar = CookieJar::default();
            let sent = Instant::now();
            http.get_ok(random_node(&servers.addresses), &path)?;
            latencies.push(sent.elapsed());
        }
        Ok(latencies)
    };
    time_requests(servers, load, run_client)
}

/// Signs in visitors who have an anonymous session with a cart, until the time is over or none is
/// left. Creating these sessions takes as long again, and is not measured.
pub(crate) fn replace_sessions(servers: &Servers, load: Load) -> Result<Measurement> {
    let [cart, language, last_page] = ATTRIBUTE_BYTES.map(|bytes| "x".repeat(bytes));
    let visitors = Mutex::new(anonymous_visitors(servers, load, &cart)?);
    let run_client = |number: usize, mut http: Client, until: Instant| {
        let mut latencies = Vec::new();
        let mut logins = Vec::new();
        while Instant::now() < until {
            let Some(before) = visitors.lock().pop_front() else { break };
            let user = new_user(number);
            let path = format!("/login?user={user}&language={language}&last_page={last_page}");
            http.jar = before.clone();
            let sent = Instant::now();
            http.get_ok(random_node(&servers.addresses), &path)?;
            latencies.push(sent.elapsed());
            logins.push(Replacement { before, after: std::mem::take(&mut http.jar) });
        }
        Ok((http, latencies, logins))
    };
    let (clients, mut measured) = run_clients(servers, load, run_client)?;
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    let mut all_latencies = Vec::new();
    for (mut http, latencies, logins) in clients {
        all_latencies.extend(latencies);
        for login in logins.iter().rev().take(CHECKED_LOGINS).filter(|_| servers.has_sessions()) {
            let is_everywhere =
                || servers.addresses.iter().all(|node| login.is_on(*node, &mut http, &cart));
            measured.checked.writes += 1;
            measured.checked.lost += u64::from(!poll_until(deadline, is_everywhere, |is| *is));
        }
    }
    measured.requests = all_latencies.len() as u64;
    measured.set_percentiles(all_latencies);
    Ok(measured)
}

/// Creates anonymous sessions with a cart for as long as the load lasts.
fn anonymous_visitors(servers: &Servers, load: Load, cart: &str) -> Result<VecDeque<CookieJar>> {
    // `replica-node` has no plain endpoint for this, but its shop begins a session. The other
    // services take a login without a user.
    let paths = match servers.cluster() {
        Some(_) => vec!["/shop/state".to_owned(), format!("/set?k=cart&v={cart}")],
        None => vec![format!("/login?cart={cart}")],
    };
    let visitors = Mutex::new(VecDeque::new());
    let run_client = |_, mut http: Client, until: Instant| {
        while Instant::now() < until {
            let node = random_node(&servers.addresses);
            for path in &paths {
                http.get_ok(node, path)?;
            }
            visitors.lock().push_back(std::mem::take(&mut http.jar));
        }
        Ok(())
    };
    run_clients(servers, load, run_client)?;
    Ok(visitors.into_inner())
}

/// The cookies of a visitor before and after a login.
struct Replacement {
    before: CookieJar,
    after: CookieJar,
}

impl Replacement {
    /// Whether the node has the cart in the new session, and refuses the old one.
    fn is_on(&self, node: SocketAddr, http: &mut Client, cart: &str) -> bool {
        let mut read_cart = |jar: &CookieJar| {
            http.jar = jar.clone();
            http.get(node, "/get?k=cart")
        };
        read_cart(&self.after).is_ok_and(|response| response.body == cart)
            && read_cart(&self.before).is_ok_and(|response| response.status == 401)
    }
}

/// Writes on one node, and reads on another until the value is there, for this long. Returns the
/// times since the responses to the writes, sorted. A write that does not arrive counts as
/// [`CONVERGENCE_TIMEOUT`].
pub(crate) fn propagate(servers: &Servers, length: Duration) -> Result<Vec<Duration>> {
    let mut http = Client::new();
    let nodes = &servers.addresses;
    http.get_ok(nodes[0], &login_path("writer"))?;
    let started = Instant::now();
    let mut times = Vec::new();
    while started.elapsed() < length {
        let writer = fastrand::usize(..nodes.len());
        let reader = (writer + fastrand::usize(1..nodes.len())) % nodes.len();
        // 100 bytes.
        let value = format!("{:0>100}", times.len());
        let mut returns = |node: usize, path: &str, body: &str| {
            let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
            let mut is_returned =
                || http.get(nodes[node], path).is_ok_and(|response| response.body == body);
            while !is_returned() && Instant::now() < deadline {}
        };
        // A node may not know the session yet.
        returns(writer, &format!("/set?k=k&v={value}"), "ok");
        let answered = Instant::now();
        returns(reader, "/get?k=k", &value);
        times.push(answered.elapsed());
    }
    times.sort_unstable();
    Ok(times)
}

/// Runs clients that return the latency of each request.
pub(crate) fn time_requests(
    servers: &Servers,
    load: Load,
    run_client: impl Fn(usize, Client, Instant) -> Result<Vec<Duration>> + Sync,
) -> Result<Measurement> {
    let (latencies, mut measured) = run_clients(servers, load, run_client)?;
    let latencies = latencies.concat();
    measured.requests = latencies.len() as u64;
    measured.set_percentiles(latencies);
    Ok(measured)
}

/// Runs all clients until the time is over. Opening the connections is not part of the measured
/// time, because it would weigh more in a shorter load.
pub(crate) fn run_clients<T: Send>(
    servers: &Servers,
    load: Load,
    run_client: impl Fn(usize, Client, Instant) -> Result<T> + Sync,
) -> Result<(Vec<T>, Measurement)> {
    let barrier = &Barrier::new(load.clients + 1);
    let run_client = &run_client;
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..load.clients)
            .map(|number| {
                scope.spawn(move || {
                    let mut http = Client::new();
                    for node in &servers.addresses {
                        // If a node does not answer, the load finds out.
                        let _ = http.get(*node, "/health");
                    }
                    barrier.wait();
                    barrier.wait();
                    run_client(number, http, Instant::now() + load.length)
                })
            })
            .collect();
        // The clients are connected, and wait a second time for the start.
        barrier.wait();
        let cpu_time = servers.cpu_time();
        barrier.wait();
        let started = Instant::now();
        let clients =
            clients.into_iter().map(|client| client.join().ok().context("a client panicked")?);
        let clients = clients.collect::<Result<Vec<T>>>()?;
        let seconds = started.elapsed().as_secs_f64();
        let cpu_seconds = (servers.cpu_time()? - cpu_time?).as_secs_f64();
        Ok((clients, Measurement { seconds, cpu_seconds, ..Measurement::default() }))
    })
}

impl Measurement {
    fn set_percentiles(&mut self, mut latencies: Vec<Duration>) {
        latencies.sort_unstable();
        (self.p50_ms, self.p99_ms) = (quantile_ms(&latencies, 500), quantile_ms(&latencies, 990));
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.requests as f64 / self.seconds
    }

    /// Requests per second of processor time.
    pub(crate) fn per_cpu_second(&self) -> f64 {
        self.requests as f64 / self.cpu_seconds
    }
}

impl SharedSession {
    /// How many increments are missing on the node that has the fewest.
    fn lost_increments(&self, nodes: &[SocketAddr], deadline: Instant) -> u64 {
        let expected = self.increments.load(Ordering::Relaxed);
        let mut client = Client::with_jar(self.jar.lock().clone());
        let missing = |node: &SocketAddr| {
            let mut count = || {
                let response = client.get(*node, "/count").ok()?;
                response.body.parse::<u64>().ok().filter(|_| response.status == 200)
            };
            let missing = || expected.saturating_sub(count().unwrap_or_default());
            poll_until(deadline, missing, |missing| *missing == 0)
        };
        nodes.iter().map(missing).max().unwrap_or_default()
    }
}

impl<'s> SessionClient<'s> {
    fn new(
        session: &'s SharedSession,
        nodes: &'s [SocketAddr],
        routing: Routing,
        http: Client,
        number: usize,
    ) -> Self {
        Self {
            session,
            nodes,
            routing,
            node: session.login_node,
            http,
            register: format!("k{number}"),
            value: None,
            latencies: Vec::new(),
            checked: CheckCounts::default(),
        }
    }

    fn send(&mut self, mix: Mix) {
        let writes_in_ten = match mix {
            Mix::HalfWrites => 5,
            Mix::FewWrites | Mix::FewWritesLarge | Mix::FewWritesAfter(_) => 1,
            Mix::OnlyReads => 0,
        };
        let answered = match (fastrand::u8(..10) < writes_in_ten, fastrand::bool()) {
            (true, true) => self.set(),
            (true, false) => self.increment(),
            (false, true) => self.get(),
            (false, false) => self.count(),
        };
        if answered.is_none() {
            self.checked.refused += 1;
        }
    }

    /// Sends a request with the cookies that the session has now, as a browser does.
    fn request(&mut self, path: &str) -> Result<Response, RequestError> {
        self.http.jar = self.session.jar.lock().clone();
        self.node = match self.routing {
            Routing::Random => fastrand::usize(..self.nodes.len()),
            Routing::InTurn => (self.node + 1) % self.nodes.len(),
            Routing::Sticky => self.node,
        };
        let sent = Instant::now();
        let response = self.http.get(self.nodes[self.node], path);
        self.latencies.push(sent.elapsed());
        if let Ok(response) = &response {
            let mut jar = self.session.jar.lock();
            response.set_cookies().for_each(|cookie| jar.apply(cookie));
        }
        response
    }

    fn successful(&mut self, path: &str) -> Option<Response> {
        self.request(path).ok().filter(|response| response.status == 200)
    }

    fn increment(&mut self) -> Option<()> {
        self.successful("/incr")?;
        self.session.increments.fetch_add(1, Ordering::Relaxed);
        self.checked.writes += 1;
        Some(())
    }

    fn set(&mut self) -> Option<()> {
        let value = self.latencies.len().to_string();
        self.value = None;
        self.successful(&format!("/set?k={}&v={value}", self.register))?;
        self.value = Some(value);
        self.checked.writes += 1;
        Some(())
    }

    fn get(&mut self) -> Option<()> {
        let response = self.request(&format!("/get?k={}", self.register)).ok()?;
        let is_answer = matches!(response.status, 200 | 404);
        let is_stale = self.value.as_ref().is_some_and(|value| response.body != *value);
        self.checked.stale += u64::from(is_answer && is_stale);
        is_answer.then_some(())
    }

    fn count(&mut self) -> Option<()> {
        let before = self.session.increments.load(Ordering::Relaxed);
        let count: u64 = self.successful("/count")?.body.parse().ok()?;
        self.checked.stale += u64::from(count < before);
        Some(())
    }

    /// Whether some node does not have the last value of the register.
    fn has_lost_value(&mut self, deadline: Instant) -> bool {
        let Some(value) = &self.value else { return false };
        self.http.jar = self.session.jar.lock().clone();
        !is_on_all(self.nodes, &mut self.http, &self.register, value, deadline)
    }
}

/// Whether every node has this value in the register of the client's session by the deadline.
fn is_on_all(
    nodes: &[SocketAddr],
    http: &mut Client,
    register: &str,
    value: &str,
    deadline: Instant,
) -> bool {
    let path = format!("/get?k={register}");
    nodes.iter().all(|node| {
        let has_value = || http.get(*node, &path).is_ok_and(|response| response.body == value);
        poll_until(deadline, has_value, |has_value| *has_value)
    })
}

/// Polls until a result is good or the time is over, and returns the last one.
fn poll_until<T>(
    deadline: Instant,
    mut poll: impl FnMut() -> T,
    is_good: impl Fn(&T) -> bool,
) -> T {
    loop {
        let result = poll();
        if is_good(&result) || Instant::now() > deadline {
            return result;
        }
        run_for(POLL_INTERVAL);
    }
}

/// A quantile, in milliseconds: `per_mille` is 990 for p99.
pub(crate) fn quantile_ms(sorted: &[Duration], per_mille: usize) -> f64 {
    let time = sorted.get(sorted.len() * per_mille / 1_000).or_else(|| sorted.last());
    time.map_or(0.0, Duration::as_secs_f64) * 1e3
}

pub(crate) fn median(figures: &mut [f64]) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or_default()
}

pub(crate) fn random_node(nodes: &[SocketAddr]) -> SocketAddr {
    nodes[fastrand::usize(..nodes.len())]
}

/// As long as a usual e-mail address.
fn new_user(client: usize) -> String {
    format!("user{client}-{}", fastrand::u64(..))
}

/// A login with three attributes and 200 bytes: what most sessions have.
pub(crate) fn login_path(user: &str) -> String {
    let [cart, language, last_page] = ATTRIBUTE_BYTES.map(|bytes| "x".repeat(bytes));
    format!("/login?user={user}&cart={cart}&language={language}&last_page={last_page}")
}
