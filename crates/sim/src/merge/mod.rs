//! Several membership logs at once: groups that each found a cluster, and parts of a cluster that
//! each recover, until they meet and merge.
//!
//! The shards, their messages, the state machine of the log and the decisions are the real ones.
//! Raft and discovery are abstract: a log has a leader while a majority of its voters reach one of
//! them, and processes on one side of a partition find each other.
//!
//! ```text
//! process   a process, its shard and its messages
//! log       a membership log and its leader
//! decide    when a process founds, recovers or follows a cluster
//! client    requests, and what their answers promise
//! check     what must hold once all processes have met
//! disk      the log of a process, and its part in a restore
//! full_stop another kind of run: all processes stop, and return with their disks
//! keys      a third kind: records of named keys, read without tokens while members change
//! ```

mod check;
mod client;
mod decide;
mod disk;
mod full_stop;
mod keys;
mod log;
mod process;

use fastrand::Rng;
use protocol::clusters::SeedAnswers;
use protocol::limits::TICK_MS;
use protocol::{Copies, Envelope};
use session::{Slot, Time};

use crate::host::BEGIN_MS;
use crate::queue::EventQueue;
use crate::{Scenario, Views, Violation};
use client::Clients;
use disk::Disk;
use keys::KeyClients;
use log::Log;
use process::Process;

/// Only the first shard is simulated. Few slots make a node cheap.
const SHARDS: u16 = 512;

const SLOTS: u16 = Slot::COUNT / SHARDS;

/// How long faults occur, in milliseconds: time for two or three rounds of recoveries.
const STORM_MS: u64 = 60_000;

/// Within this many milliseconds after all processes reach each other, they are one cluster.
const MERGE_MS: u64 = 30_000;

/// What happened in a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Length of the run, in simulated milliseconds.
    pub ticks: u64,
    /// Clusters that were founded.
    pub foundings: u64,
    /// Generations that continued a cluster.
    pub recoveries: u64,
    /// How often a process joined another generation with data.
    pub moves: u64,
    /// Logouts that were acknowledged by a cluster without the session.
    pub remote_logouts: u64,
    /// How often all processes stopped.
    pub full_stops: u64,
    /// Full stops after which every session had to be back, and was.
    pub kept_promises: u64,
    /// How often a process gave up the sessions in its log.
    pub discards: u64,
    /// How often a process saw a restore fail.
    pub failed_restores: u64,
    /// Lists and ranges that were read while owners changed.
    pub reads_in_transitions: u64,
    /// The trace, if the scenario asked for one.
    pub trace: Vec<String>,
}

/// Runs one seed to its end. Of the scenario, the views, nodes, rules and trace apply.
///
/// # Errors
/// Returns the first promise that was violated.
pub fn run(scenario: &Scenario, seed: u64) -> Result<Report, Violation> {
    run_world(World::new(scenario, seed), World::run)
}

/// The same with disks, and with stops of all processes instead of partitions.
///
/// # Errors
/// Returns the first promise that was violated.
pub fn run_full_stops(scenario: &Scenario, seed: u64) -> Result<Report, Violation> {
    run_world(World::new(scenario, seed), World::run_full_stops)
}

/// A run with clients of named keys, while members join, leave and crash.
///
/// # Errors
/// Returns the first promise that was violated.
pub fn run_keys(scenario: &Scenario, seed: u64) -> Result<Report, Violation> {
    run_world(World::new(scenario, seed), World::run_keys)
}

fn run_world(
    mut world: World,
    run: fn(&mut World) -> Result<(), Violation>,
) -> Result<Report, Violation> {
    if let Err(Violation { rule, detail }) = run(&mut world) {
        let mut lines = vec![format!("at {} ms: {detail}", world.elapsed_ms())];
        lines.extend(world.report.trace);
        return Err(Violation::new(rule, lines.join("\n")));
    }
    world.report.ticks = world.elapsed_ms();
    Ok(world.report)
}

/// A message on its way between two processes.
struct Packet {
    from: usize,
    to: usize,
    envelope: Envelope,
}

/// All processes and logs of one run.
struct World {
    rng: Rng,
    scenario: Scenario,
    now: Time,
    /// Every process that has ever started. Each has another name, or that of its disk.
    processes: Vec<Process>,
    logs: Vec<Log>,
    /// Empty in runs without persistence.
    disks: Vec<Disk>,
    /// The number of copies, if all clusters have the same.
    copies: Option<Copies>,
    packets: EventQueue<Packet>,
    loss_percent: u8,
    /// What every process finds in its seeds.
    seeds: SeedAnswers,
    clients: Clients,
    keys: KeyClients,
    /// When the last fault ended.
    healed: Option<Time>,
    report: Report,
}

impl World {
    fn new(scenario: &Scenario, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        Self {
            loss_percent: if rng.bool() { rng.u8(1..10) } else { 0 },
            seeds: [SeedAnswers::All, SeedAnswers::NoSeeds, SeedAnswers::Some][rng.usize(..3)],
            rng,
            scenario: scenario.clone(),
            now: Time(BEGIN_MS),
            processes: Vec::new(),
            logs: Vec::new(),
            disks: Vec::new(),
            copies: None,
            packets: EventQueue::new(),
            clients: Clients::new(),
            keys: KeyClients::default(),
            healed: None,
            report: Report::default(),
        }
    }

    fn run(&mut self) -> Result<(), Violation> {
        let sides = self.rng.u8(1..=2);
        for _ in 0..self.rng.usize(2..=self.scenario.nodes.max(2)) {
            let side = self.rng.u8(0..sides);
            self.start(side);
        }
        let has_crashes = self.rng.bool();
        while self.elapsed_ms() < STORM_MS {
            let calm_ms = self.rng.u64(500..20_000);
            self.run_with_requests(calm_ms)?;
            self.inject_fault(has_crashes);
        }
        // The sides meet at any stage of their recoveries, or after all of them.
        let apart_ms = self.rng.u64(0..30_000);
        self.run_with_requests(apart_ms)?;
        let majority = self.settled_majority();
        self.heal();
        let held = self.held_states();
        let deadline = self.now.plus(MERGE_MS);
        while !self.is_one_cluster() {
            if self.now > deadline {
                return Err(Violation::new("I-MERGE", self.describe_clusters()));
            }
            self.run_with_requests(500)?;
        }
        self.converge()?;
        self.check_stayed(&majority)?;
        self.check_held(&held)?;
        self.check_clients()
    }

    fn inject_fault(&mut self, has_crashes: bool) {
        let running = self.running();
        match self.rng.u8(0..10) {
            0..2 if running.len() < self.scenario.nodes => {
                let side = self.rng.u8(0..2);
                self.start(side);
            }
            2..5 if has_crashes => {
                let survivor = self.rng.choice(running.iter().copied());
                for index in running {
                    if Some(index) != survivor && self.rng.bool() {
                        self.crash(index);
                    }
                }
            }
            _ => {
                let sides = self.rng.u8(1..=3);
                for index in running {
                    self.processes[index].side = self.rng.u8(0..sides);
                }
                self.trace(Self::describe_clusters);
            }
        }
    }

    fn heal(&mut self) {
        self.trace(|_| "all processes meet".to_owned());
        self.processes.iter_mut().for_each(|process| process.side = 0);
        self.loss_percent = 0;
        self.healed = Some(self.now);
    }

    fn run_with_requests(&mut self, ms: u64) -> Result<(), Violation> {
        for _ in 0..ms / TICK_MS {
            if self.rng.bool() {
                self.make_request()?;
            }
            self.step()?;
        }
        Ok(())
    }

    /// Advances by one tick.
    fn step(&mut self) -> Result<(), Violation> {
        let tick = self.now.plus(TICK_MS);
        while let Some((at, packet)) = self.packets.pop(tick.0) {
            self.now = Time(at);
            self.deliver(packet)?;
        }
        self.now = tick;
        for log in 0..self.logs.len() {
            self.lead(log);
        }
        for index in self.running() {
            // Each process learns of changes at its own pace.
            if self.rng.u8(0..4) == 0 {
                self.review_log(index);
                self.decide(index)?;
                self.propose(index);
                self.detect(index);
            }
            self.tick_disk(index);
            self.tick(index)?;
        }
        Ok(())
    }

    fn running(&self) -> Vec<usize> {
        (0..self.processes.len()).filter(|index| self.processes[*index].is_running).collect()
    }

    /// True if both processes run and reach each other.
    fn reaches(&self, one: usize, other: usize) -> bool {
        let (one, other) = (&self.processes[one], &self.processes[other]);
        one.is_running && other.is_running && one.side == other.side
    }

    /// The processes that `index` reaches, including itself.
    fn in_reach(&self, index: usize) -> impl Iterator<Item = usize> + '_ {
        (0..self.processes.len()).filter(move |other| self.reaches(index, *other))
    }

    /// The number of copies for a new cluster. Clusters of one run may differ in it.
    fn draw_copies(&mut self) -> Copies {
        if let Some(copies) = self.copies {
            return copies;
        }
        let is_usual = self.rng.u8(0..4) > 0;
        let has_backups = (self.scenario.views == Views::AgreedBackups) == is_usual;
        if has_backups { crate::copies(self.rng.u16(1..=3)) } else { Copies::All }
    }

    const fn elapsed_ms(&self) -> u64 {
        self.now.0 - BEGIN_MS
    }

    fn trace(&mut self, line: impl FnOnce(&Self) -> String) {
        if self.scenario.trace {
            let line = format!("{:>7} {}", self.elapsed_ms(), line(self));
            self.report.trace.push(line);
        }
    }
}
