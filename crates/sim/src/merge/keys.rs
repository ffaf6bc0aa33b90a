//! Another kind of run: clients without tokens use sessions as the records of named keys, while
//! members join, leave and crash one at a time. A long partition ends the run.

use std::collections::BTreeMap;

use protocol::{
    Ack, Commit, CommitOutcome, EXPIRES_AT, Event, KeyRange, Lifecycle, NAMESPACE, Node, SOLE,
    StateRef, Ticket,
};
use session::{Edit, EndReason, SessionHeader, SessionId, SessionKey, UserName, VersionVector};

use super::process::listed;
use super::{MERGE_MS, SLOTS, World};
use crate::Violation;
use crate::client::{name, users};

/// Changes of members in one run.
const CHANGES: usize = 5;

/// Length of the partition in milliseconds: longer than a tombstone outlasts its expiry.
const PARTITION_MS: u64 = 70_000;

/// Deadline of a request, in milliseconds.
const DEADLINE_MS: u64 = 5_000;

/// Expiry of records, in milliseconds. None expires during a run.
const EXPIRY_MS: u64 = 3_600_000;

/// Names with any number of records. As many more are locks, which have one.
const NAMES: usize = 4;

/// Records of one name at which clients stop creating more.
const RECORDS_MAX: usize = 3;

/// What the clients of keys know, and their open requests.
#[derive(Default)]
pub(super) struct KeyClients {
    names: Vec<UserName>,
    /// Records whose creation was acknowledged and whose end has not begun, with their name.
    live: BTreeMap<SessionKey, Record>,
    /// Records whose end was acknowledged, and whether by all owners.
    ended: BTreeMap<SessionKey, bool>,
    requests: BTreeMap<Ticket, Request>,
    tickets: u64,
    /// True while the members do not change and all of them run.
    is_calm: bool,
    /// True until the partition. Answers promise nothing to its other side.
    is_connected: bool,
}

struct Record {
    name: usize,
    version: VersionVector,
    /// True if all owners have acknowledged it.
    is_everywhere: bool,
    was_calm: bool,
}

struct Request {
    process: usize,
    was_calm: bool,
    purpose: Purpose,
}

enum Purpose {
    Create(usize, SessionKey),
    End(SessionKey),
    /// With the records that all owners had when it began, and those that all knew to be ended.
    Read {
        present: Vec<SessionKey>,
        absent: Vec<SessionKey>,
    },
}

impl World {
    pub(super) fn run_keys(&mut self) -> Result<(), Violation> {
        self.loss_percent = 0;
        self.copies = Some(self.draw_copies());
        self.keys.names = users::names(100, SLOTS).into_iter().take(2 * NAMES).collect();
        self.keys.is_connected = true;
        (0..3).for_each(|_| self.start(0));
        self.converge()?;
        for _ in 0..CHANGES {
            self.keys.is_calm = true;
            self.run_with_keys(1_000, 2)?;
            self.end_calm();
            self.change_members();
            let deadline = self.now.plus(MERGE_MS);
            while self.is_changing() {
                if self.now > deadline {
                    return Err(Violation::new("L-FINAL", self.describe_clusters()));
                }
                self.run_with_keys(250, 4)?;
                self.exit_drained();
            }
            // Every process notices the others, and requests of the transition end.
            self.run_with_keys(2_000, 1)?;
        }
        self.keys.is_connected = false;
        for index in self.running() {
            self.processes[index].side = self.rng.u8(0..2);
        }
        self.run_with_keys(2_000, 1)?;
        self.run_with_keys(PARTITION_MS, 0)?;
        self.heal();
        self.converge()?;
        // Tests rule tombstone-until-expiry (T6).
        let is_alive = |key: &&SessionKey| matches!(self.state(**key), Some(StateRef::Alive(_)));
        match self.keys.ended.keys().find(is_alive) {
            Some(key) => Err(Violation::new("T6", format!("{key:?} is back before its expiry"))),
            None => Ok(()),
        }
    }

    fn end_calm(&mut self) {
        self.keys.is_calm = false;
        self.keys.requests.values_mut().for_each(|request| request.was_calm = false);
    }

    fn change_members(&mut self) {
        let running = self.running();
        let chosen = running[self.rng.usize(..running.len())];
        match self.rng.u8(0..4) {
            0..2 if running.len() > 2 => self.processes[chosen].is_stopping = true,
            2 if running.len() > 2 && self.copies != Some(crate::copies(1)) => {
                self.exit(chosen);
                self.keys.ended.retain(|_, is_everywhere| *is_everywhere);
            }
            _ => self.start(0),
        }
    }

    fn is_changing(&self) -> bool {
        !self.is_one_cluster()
            || self.nodes().any(|node| node.view().layouts.len() > 1)
            || self.processes.iter().any(|process| process.is_running && process.is_stopping)
    }

    fn exit_drained(&mut self) {
        for index in self.running() {
            let process = &self.processes[index];
            if process.is_stopping && process.view().is_some_and(|it| listed(it, index).is_none()) {
                self.hand_over_vote(index);
                self.exit(index);
            }
        }
    }

    fn exit(&mut self, index: usize) {
        self.kill(index);
        self.keys.requests.retain(|_, request| request.process != index);
    }

    fn run_with_keys(&mut self, ms: u64, requests_per_tick: usize) -> Result<(), Violation> {
        let until = self.now.plus(ms);
        while self.now < until {
            for _ in 0..requests_per_tick {
                self.use_key()?;
            }
            self.step()?;
        }
        Ok(())
    }

    fn use_key(&mut self) -> Result<(), Violation> {
        let running = self.running();
        let (index, chosen) =
            (running[self.rng.usize(..running.len())], self.rng.usize(..2 * NAMES));
        let (user, deadline) = (self.keys.names[chosen].clone(), self.now.plus(DEADLINE_MS));
        let Some(node) = &mut self.processes[index].node else { return Ok(()) };
        let keys = &mut self.keys;
        keys.tickets += 1;
        let ticket = Ticket(u64::MAX - keys.tickets);
        let records = keys.live.iter().filter(|(_, record)| record.name == chosen);
        let records: Vec<SessionKey> = records.map(|(key, _)| *key).collect();
        let mut commit = Commit {
            key: user.key(),
            lifecycle: Lifecycle::List,
            context: VersionVector::new(),
            edits: Vec::new(),
            level: Ack::All,
        };
        let step = self.rng.u8(0..8);
        let purpose = match (step, self.rng.choice(&records)) {
            (0..3, _) if records.len() < RECORDS_MAX => {
                let id = SessionId::from_random(std::array::from_fn(|_| self.rng.u8(..)));
                commit.key = id.with_prefix(user.key().prefix()).key();
                (commit.lifecycle, commit.edits) = creation(node, &user, chosen >= NAMES, self.now);
                Purpose::Create(chosen, commit.key)
            }
            (0..5, Some(key)) => {
                commit.context = keys.live.remove(key).map(|it| it.version).unwrap_or_default();
                (commit.key, commit.lifecycle) = (*key, Lifecycle::End(EndReason::Logout));
                Purpose::End(*key)
            }
            _ => {
                let present = records.iter().filter(|key| keys.live[key].is_everywhere);
                let ended = keys.ended.range(user.key().prefix_range());
                let absent =
                    ended.filter(|(_, is_everywhere)| **is_everywhere).map(|(key, _)| *key);
                Purpose::Read { present: present.copied().collect(), absent: absent.collect() }
            }
        };
        if matches!(purpose, Purpose::Read { .. }) && self.rng.bool() {
            let (first, last) = user.key().prefix_range().into_inner();
            node.read_range(
                ticket,
                KeyRange { first, last, namespace: "keys".into() },
                deadline,
                self.now,
            );
        } else {
            node.commit(ticket, commit, deadline, self.now);
        }
        keys.requests.insert(ticket, Request { process: index, was_calm: keys.is_calm, purpose });
        self.drain(index)
    }

    /// Checks an event if it answers a request for a key. Otherwise gives it back.
    pub(super) fn handle_key_event(&mut self, event: Event) -> Result<Option<Event>, Violation> {
        let request = event.ticket().and_then(|ticket| self.keys.requests.remove(&ticket));
        let Some(Request { process, was_calm, purpose }) = request else { return Ok(Some(event)) };
        self.trace(|world| format!("{}: {event:?}", world.processes[process].name));
        match (purpose, event) {
            (Purpose::Create(name, key), Event::Committed(_, CommitOutcome::Done(receipt))) => {
                // Tests rule sole-session (D14).
                let is_rival = |other: &Record| other.name == name && other.was_calm;
                if name >= NAMES && was_calm && self.keys.live.values().any(is_rival) {
                    return Err(Violation::new("D14", format!("{key:?} is not the only one")));
                }
                let (version, is_everywhere) = (receipt.version, receipt.report.is_reached());
                self.keys.live.insert(key, Record { name, version, is_everywhere, was_calm });
            }
            (Purpose::End(key), Event::Committed(_, CommitOutcome::Done(receipt))) => {
                self.keys.ended.insert(key, receipt.report.is_reached());
            }
            (
                Purpose::Read { present, absent },
                Event::Committed(_, CommitOutcome::Sessions(listed)),
            ) => {
                let found: Vec<SessionKey> = listed.iter().map(|session| session.key).collect();
                self.check_found("N4", &found, &present, &absent)?;
            }
            (Purpose::Read { present, absent }, Event::RangeRead(_, Some(page))) => {
                let found: Vec<SessionKey> = page.sessions.iter().map(|(key, _)| *key).collect();
                self.check_found("N5", &found, &present, &absent)?;
            }
            (Purpose::Create(..), Event::Committed(_, CommitOutcome::TooManySessions)) => {}
            (_, failure) if was_calm => {
                return Err(Violation::new("L-SERVE", format!("{failure:?}")));
            }
            (_, _) => {}
        }
        Ok(None)
    }

    /// A read sees every write that all owners had acknowledged before it began.
    // Tests rules confirm-with-next-owner (N4), range-reads (N5).
    fn check_found(
        &mut self,
        rule: &'static str,
        found: &[SessionKey],
        present: &[SessionKey],
        absent: &[SessionKey],
    ) -> Result<(), Violation> {
        let is_in_transition = self.nodes().any(|it| it.view().layouts.len() > 1);
        self.report.reads_in_transitions += u64::from(is_in_transition);
        let is_missed =
            |key: &&SessionKey| self.keys.live.contains_key(key) && !found.contains(key);
        let wrong = present
            .iter()
            .find(is_missed)
            .or_else(|| absent.iter().find(|key| found.contains(key)));
        match wrong.filter(|_| self.keys.is_connected) {
            Some(key) => Err(Violation::new(rule, format!("{found:?} is wrong about {key:?}"))),
            None => Ok(()),
        }
    }

    /// After an acknowledgement, no commit waits unless an owner that answers lacks something.
    // Tests rule ack-level (C1).
    pub(super) fn check_no_commit_waits(&self, index: usize) -> Result<(), Violation> {
        let Some(node) = self.processes[index].node.as_ref().filter(|_| self.keys.is_connected)
        else {
            return Ok(());
        };
        let is_steady =
            node.view().layouts.len() == 1 && self.nodes().all(|it| it.view() == node.view());
        let (_, waiting, _) = node.waiting();
        if is_steady && waiting > 0 && node.lags().all(|lag| !lag.reachable || lag.sessions == 0) {
            return Err(Violation::new("C1", format!("{waiting} commits wait for a silent owner")));
        }
        Ok(())
    }
}

fn creation(
    node: &mut Node,
    user: &UserName,
    is_sole: bool,
    now: session::Time,
) -> (Lifecycle, Vec<Edit>) {
    let header = SessionHeader {
        created: node.next_timestamp(now),
        hard_deadline: now.plus(2 * EXPIRY_MS),
        idle_ms: 2 * EXPIRY_MS,
        user: Some(user.clone()),
    };
    let expiry = now.plus(EXPIRY_MS).0.to_be_bytes();
    let mut edits = vec![
        Edit::SetRegister(name(NAMESPACE), "keys".into()),
        Edit::SetRegister(name(EXPIRES_AT), expiry.as_slice().into()),
    ];
    edits.extend(is_sole.then(|| Edit::SetRegister(name(SOLE), "".into())));
    (Lifecycle::Create(header), edits)
}
