//! The event queue and the hosts.

mod arrive;
pub(crate) mod detector;
mod links;
pub(crate) mod log;
mod members;

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use fastrand::Rng;
use protocol::limits::{
    NEIGHBOURS_PER_SIDE, OUTBOX_SESSIONS_MAX, REPAIR_BYTES_PER_SECOND, RETURN_WITHIN_MS,
};
use protocol::{Copies, Envelope, Heartbeat, MembershipCommand, Options, Zone};
use session::{Incarnation, SessionKey, Slot, Time, UserName, VersionToken};

use crate::Violation;
use crate::check::heal::HealedState;
use crate::client::{Browser, BrowserToken, Request, users};
use crate::coverage::Coverage;
use crate::fault::injection::FaultEvent;
use crate::fault::{FaultKind, injection, schedule};
use crate::host::{BEGIN_MS, Host, Settings};
use crate::network::Network;
use crate::oracle::Oracle;
use crate::queue::EventQueue;
use crate::scenario::{Scenario, Views};
use detector::Detector;
use log::{CommittedView, ViewLog};

/// Clock offset in either direction that is just tolerated, in milliseconds.
const EDGE_MS: i64 = 100;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Length of the run, in simulated milliseconds.
    pub ticks: u64,
    /// Commits that were acknowledged.
    pub commits: u64,
    /// Messages that hosts sent.
    pub messages: u64,
    /// The situations that the run has reached.
    pub coverage: Coverage,
    /// The trace, if the scenario asked for one.
    pub trace: Vec<String>,
}

/// An event at one host.
#[derive(Clone, Debug)]
pub(crate) enum Arrival {
    Message(Incarnation, Box<Envelope>),
    Heartbeat(usize, Incarnation, Heartbeat),
    /// A request begins.
    Begin(u64),
    /// The handler of a request still runs, and the request counts as a use of the session.
    Touch(u64),
    /// The handler of a request has finished.
    Finish(u64),
    Tick,
    /// A view from the log.
    View(Rc<CommittedView>),
}

/// An event of the whole simulation.
#[derive(Clone, Debug)]
pub(crate) enum SimEvent {
    Arrive(usize, Arrival),
    Fault(FaultEvent),
    /// Two hosts connect, if they can reach each other.
    Connect(usize, usize),
    /// The connection between two hosts times out, if it is still cut.
    Idle(usize, usize),
    /// A client makes a request.
    Request,
    /// A client gives up waiting.
    GiveUp(u64),
    /// The checks of the whole cluster run.
    Inspect,
    /// A proposal reaches the membership log.
    Propose(MembershipCommand),
    /// A host requests the latest view.
    Poll(usize),
    /// The failure detector runs.
    Detect,
    /// A host starts its process.
    Start(usize),
    /// The cluster is recovered from the survivors of a loss of these hosts.
    Recover(Vec<usize>),
}

/// A cluster, its clients, and everything the checks know about them.
pub(crate) struct Simulation {
    pub(crate) rng: Rng,
    pub(crate) now_us: u64,
    queue: EventQueue<SimEvent>,
    pub(crate) hosts: Vec<Host>,
    waiting: Vec<VecDeque<Arrival>>,
    connected: Vec<bool>,
    pub(crate) network: Network,
    pub(crate) settings: Settings,
    pub(crate) scenario: Scenario,
    pub(crate) kinds: Vec<FaultKind>,
    /// The clients' browsers, followed by the visitors with old cookies.
    pub(crate) browsers: Vec<Browser>,
    pub(crate) clients: usize,
    /// The users that clients sign in as; each has several clients.
    pub(crate) users: Vec<UserName>,
    pub(crate) old_cookies: Vec<(SessionKey, VersionToken)>,
    /// Stolen refresh tokens, as they were before an exchange.
    pub(crate) stolen_tokens: Vec<BrowserToken>,
    pub(crate) requests: BTreeMap<u64, Request>,
    pub(crate) next_request: u64,
    pub(crate) oracle: Oracle,
    pub(crate) report: Report,
    pub(crate) phase: Phase,
    /// When the last fault ended, in microseconds.
    pub(crate) quiescent_since_us: u64,
    encode_messages: bool,
    pub(crate) log: ViewLog,
    detector: Detector,
    pub(crate) coverage: Coverage,
    /// True while a host handles an acknowledgement from a later epoch than its own.
    pub(crate) handling_later_ack: bool,
    /// True while a host handles the answer to a forwarded commit.
    pub(crate) handling_forwarded: bool,
    /// Requests that began after the faults, and how many of them failed.
    pub(crate) begun_after: u64,
    pub(crate) refused_after: u64,
    /// Number of processes started.
    starts: u64,
    /// Data that living processes held when the faults were repaired.
    pub(crate) healed: HealedState,
    /// Sessions in the current batch that had already ended at its receiver.
    pub(crate) ended_before: Vec<SessionKey>,
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Storm,
    /// Faults are repaired, clients continue.
    Quiescence,
    /// Faults are repaired, there are no new requests.
    Quiet,
}

impl Simulation {
    /// Creates the simulation of one seed.
    pub(crate) fn new(scenario: &Scenario, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let kinds: Vec<FaultKind> =
            scenario.faults.iter().copied().filter(|_| rng.u8(0..100) < 35).collect();
        let has = |kind| kinds.contains(&kind);
        let agreed = scenario.is_agreed();
        let nodes = scenario.draw_nodes(&mut rng);
        let shards: u16 = if agreed { 128 } else { 16 };
        let budget = REPAIR_BYTES_PER_SECOND / u64::from(shards);
        let is_short = has(FaultKind::ShortReturnWindow);
        let options = Options {
            shards,
            return_within_ms: if is_short { 5_000 } else { RETURN_WITHIN_MS },
            repair_bytes_per_second: if has(FaultKind::SmallBudget) { 10_000 } else { budget },
            outbox_sessions_max: if has(FaultKind::SmallOutbox) { 3 } else { OUTBOX_SESSIONS_MAX },
            bytes_max: match (has(FaultKind::SmallMemory), agreed) {
                (false, _) => usize::MAX,
                (true, true) => 18_000,
                (true, false) => 2 * rng.usize(40_000..120_000),
            },
            user_limit: users::limit(seed),
            session_events: true,
            has_reliable_lanes: scenario.barriers,
            ..Options::new(Incarnation(0), "".into())
        };
        // In every fourth run, most members are distant from each other, as in a cluster of
        // hundreds.
        let neighbours_per_side = if seed % 4 == 3 { 1 } else { NEIGHBOURS_PER_SIDE };
        let settings = Settings { nodes, seed, neighbours_per_side, options };
        let network = Network::new(&mut rng, &kinds, nodes);
        let hosts = hosts(&mut rng, &kinds, nodes);
        let clients = if has(FaultKind::Hot) { 4 } else { scenario.clients };
        let browsers = (0..clients + Self::visitor_count(clients)).map(|_| Browser::default());
        let encode_messages = rng.u8(0..8) == 0;
        let detector = Detector::new(&mut rng);
        let mut simulation = Self {
            rng,
            now_us: 0,
            queue: EventQueue::new(),
            hosts,
            waiting: vec![VecDeque::new(); nodes],
            connected: vec![false; nodes * nodes],
            network,
            settings,
            scenario: scenario.clone(),
            log: ViewLog::new(Slot::COUNT / shards),
            detector,
            coverage: Coverage::default(),
            handling_later_ack: false,
            handling_forwarded: false,
            begun_after: 0,
            refused_after: 0,
            starts: 0,
            kinds,
            browsers: browsers.collect(),
            users: users::names(clients, Slot::COUNT / shards),
            clients,
            old_cookies: Vec::new(),
            stolen_tokens: Vec::new(),
            requests: BTreeMap::new(),
            next_request: 1,
            oracle: Oracle::new(nodes),
            report: Report::default(),
            phase: Phase::Storm,
            quiescent_since_us: 0,
            encode_messages,
            healed: HealedState::default(),
            ended_before: Vec::new(),
        };
        simulation.begin();
        simulation
    }

    fn begin(&mut self) {
        self.trace(|simulation| format!("faults {:?}", simulation.kinds));
        let kinds = self.kinds.clone();
        let nodes = self.settings.nodes;
        let faults = if self.scenario.is_agreed() {
            let begin = match kinds.contains(&FaultKind::Join) {
                true => self.rng.usize(1..nodes),
                false => nodes,
            };
            self.begin_log(begin);
            injection::schedule(&mut self.rng, &kinds, nodes, begin, self.scenario.storm_ms)
        } else {
            for host in 0..nodes {
                self.start(host);
            }
            schedule::schedule(&mut self.rng, &kinds, nodes, self.scenario.storm_ms)
        };
        for (at, fault) in faults {
            self.schedule(at * 1_000, SimEvent::Fault(fault));
        }
        self.schedule(100_000, SimEvent::Request);
        self.schedule(1_000_000, SimEvent::Inspect);
    }

    /// Begins the membership log and starts the first hosts.
    fn begin_log(&mut self, hosts: usize) {
        let copies = match self.scenario.views {
            Views::Fixed | Views::AgreedAll => Copies::All,
            Views::AgreedBackups => crate::copies(self.rng.u16(1..=4)),
        };
        let zones = if self.has(FaultKind::Zones) { self.rng.usize(2..=3) } else { 1 };
        for host in 0..self.hosts.len() {
            let zone = ["", "z1", "z2"][host % zones];
            self.hosts[host].zone = Zone::from(zone);
            self.hosts[host].late = self.has(FaultKind::LateViews) && self.rng.u8(0..5) < 3;
            let in_us = self.rng.u64(1_000..700_000);
            self.schedule(in_us, SimEvent::Poll(host));
        }
        self.schedule(0, SimEvent::Propose(log::begin(copies)));
        for host in 0..hosts {
            let at = self.rng.u64(1_000..300_000);
            self.schedule(at, SimEvent::Start(host));
        }
        self.schedule(500_000, SimEvent::Detect);
    }

    /// Runs the seed to its end, or to the first violation.
    pub(crate) fn run(mut self) -> Result<Report, Violation> {
        if let Err(Violation { rule, detail }) = self.run_phases() {
            let mut lines = vec![format!("at {} ms: {detail}", self.now_us / 1_000)];
            lines.extend(self.report.trace);
            return Err(Violation::new(rule, lines.join("\n")));
        }
        self.report.ticks = self.now_us / 1_000;
        (0..self.hosts.len()).for_each(|host| self.note_counters(host));
        self.report.coverage = self.coverage;
        Ok(self.report)
    }

    fn run_phases(&mut self) -> Result<(), Violation> {
        self.run_until(self.scenario.storm_ms * 1_000)?;
        self.begin_quiescence();
        self.check_quiescence()?;
        self.check_after_load()?;
        self.phase = Phase::Quiet;
        self.converge()?;
        self.check_end()?;
        self.check_healed()
    }

    /// Repairs all faults; the clients continue.
    fn begin_quiescence(&mut self) {
        self.trace(|_| "quiescence".to_owned());
        self.note_healed();
        self.phase = Phase::Quiescence;
        self.quiescent_since_us = self.now_us;
        self.network.heal_all();
        self.log.leaderless = 0;
        for host in 0..self.hosts.len() {
            self.hosts[host].correct_clock();
            self.hosts[host].is_presumed_lost = false;
            self.start(host);
            self.resume(host);
        }
        self.connect_all();
    }

    pub(crate) fn run_until(&mut self, until_us: u64) -> Result<(), Violation> {
        while let Some((at_us, event)) = self.queue.pop(until_us) {
            self.now_us = at_us;
            self.handle_event(event)?;
        }
        self.now_us = until_us;
        Ok(())
    }

    /// Schedules an event in `in_us` microseconds.
    pub(crate) fn schedule(&mut self, in_us: u64, event: SimEvent) {
        self.queue.push(self.now_us + in_us, event);
    }

    pub(crate) fn schedule_arrival(&mut self, in_us: u64, host: usize, arrival: Arrival) {
        self.schedule(in_us, SimEvent::Arrive(host, arrival));
    }

    fn handle_event(&mut self, event: SimEvent) -> Result<(), Violation> {
        match event {
            SimEvent::Arrive(host, arrival) => self.arrive(host, arrival)?,
            SimEvent::Fault(fault) => self.inject(&fault)?,
            SimEvent::Connect(a, b) => self.connect(a, b)?,
            SimEvent::Idle(a, b) => {
                if self.phase == Phase::Storm && self.network.is_cut(a, b) {
                    self.disconnect(a, b)?;
                }
            }
            SimEvent::Request => {
                if self.phase != Phase::Quiet {
                    let mean_us = 1_000_000 / self.scenario.requests_per_second.max(1);
                    let in_us = self.rng.u64(1..mean_us * 2);
                    self.schedule(in_us, SimEvent::Request);
                    self.make_request();
                }
            }
            SimEvent::GiveUp(request) => self.give_up(request),
            SimEvent::Inspect => {
                self.schedule(1_000_000, SimEvent::Inspect);
                self.inspect()?;
            }
            SimEvent::Propose(command) => _ = self.decide(&command)?,
            SimEvent::Poll(host) => self.poll(host),
            SimEvent::Detect => self.detect()?,
            SimEvent::Start(host) => self.start(host),
            SimEvent::Recover(lost_hosts) => self.recover(&lost_hosts)?,
        }
        Ok(())
    }

    /// True if the seed has drawn this kind of fault.
    pub(crate) fn has(&self, kind: FaultKind) -> bool {
        self.kinds.contains(&kind)
    }

    pub(crate) fn has_any(&self, kinds: &[FaultKind]) -> bool {
        kinds.iter().any(|kind| self.has(*kind))
    }

    /// The time on a clock without skew.
    pub(crate) const fn true_time(&self) -> Time {
        Time(BEGIN_MS + self.now_us / 1_000)
    }

    // --- output ---

    pub(crate) fn trace(&mut self, line: impl FnOnce(&Self) -> String) {
        if self.scenario.trace {
            let line = format!("{:>9.3} {}", self.now_us as f64 / 1_000.0, line(self));
            self.report.trace.push(line);
        }
    }
}

fn hosts(rng: &mut Rng, kinds: &[FaultKind], nodes: usize) -> Vec<Host> {
    let has = |kind| kinds.contains(&kind);
    // Any two clocks differ by less than the tolerated 200 ms.
    let skew_ms = if has(FaultKind::Skew) { 40 } else { 0 };
    let drift_ppm = if has(FaultKind::Drift) { 500 } else { 0 };
    let wrong = if has(FaultKind::WrongClock) { rng.usize(0..nodes) } else { nodes };
    (0..nodes)
        .map(|index| {
            let skew = if index == wrong {
                let offset = rng.i64(600..2_500);
                if rng.bool() { offset } else { -offset }
            } else {
                rng.i64(-skew_ms..=skew_ms)
            };
            let (skew, drift) = if has(FaultKind::EdgeClocks) && index != wrong {
                (if rng.bool() { EDGE_MS } else { -EDGE_MS }, 0)
            } else {
                (skew, rng.i64(-drift_ppm..=drift_ppm))
            };
            Host::new(u16::try_from(index).unwrap_or(u16::MAX), skew, drift)
        })
        .collect()
}
