//! A process: its shard, the views that it adopts, and its messages.

use std::collections::BTreeSet;

use protocol::{
    Event, Member, MemberName, Message, Node, Options, Rule, Snapshot, Store, Transmit, View,
};
use session::{Incarnation, Time};

use super::disk::OpenLog;
use super::{Packet, SHARDS, World};
use crate::Violation;

/// How long absent processes are awaited, in milliseconds. Short enough for entries to expire.
pub(super) const RETURN_WITHIN_MS: u64 = 20_000;

/// One process. Its index is its start number.
pub(super) struct Process {
    pub(super) name: MemberName,
    pub(super) is_running: bool,
    /// It reaches the processes on the same side.
    pub(super) side: u8,
    /// The log that it follows, and the latest view that it has of it.
    pub(super) cluster: Option<(usize, View)>,
    /// Its shard while it is a member.
    pub(super) node: Option<Node>,
    /// Its shard between two memberships.
    pub(super) snapshot: Option<Snapshot>,
    /// Its log on disk, in runs with persistence.
    pub(super) open_log: Option<OpenLog>,
    /// True once it hands over its data in order to stop.
    pub(super) is_stopping: bool,
    /// Incarnations that it has given up.
    pub(super) given_up: BTreeSet<Incarnation>,
    /// Epochs of the layouts in which it is synced.
    pub(super) synced: BTreeSet<u64>,
    reachable: BTreeSet<Incarnation>,
    /// The highest log index that it has heard of.
    pub(super) highest: u64,
    /// When its cluster last had a leader that could act, or when it started.
    pub(super) led_at: Time,
    /// Since when it reaches the leader of a higher generation.
    pub(super) outranked_since: Option<Time>,
    /// Since and until when it expects that another cluster holds sessions.
    pub(super) doubts_since: Time,
    pub(super) other_cluster_until: Time,
}

impl Process {
    pub(super) fn store(&self) -> Option<&Store> {
        self.node.as_ref().map(Node::store).or_else(|| self.snapshot.as_ref().map(Snapshot::store))
    }

    pub(super) fn store_mut(&mut self) -> Option<&mut Store> {
        let kept = self.snapshot.as_mut().map(Snapshot::store_mut);
        self.node.as_mut().map(Node::store_mut).or(kept)
    }

    /// Another cluster may hold sessions for at least `ms` milliseconds.
    pub(super) fn expect_other_cluster(&mut self, ms: u64, now: Time) {
        if self.other_cluster_until <= now {
            self.doubts_since = now;
        }
        self.other_cluster_until = self.other_cluster_until.max(now.plus(ms));
        if let Some(node) = &mut self.node {
            node.handle_other_cluster(self.other_cluster_until);
        }
    }

    pub(super) fn log(&self) -> Option<usize> {
        self.cluster.as_ref().map(|(log, _)| *log)
    }

    pub(super) fn generation(&self) -> Option<u64> {
        self.view().map(|view| view.generation)
    }

    pub(super) fn view(&self) -> Option<&View> {
        self.cluster.as_ref().map(|(_, view)| view)
    }
}

/// The index of a member's process.
pub(super) const fn index_of(member: &Member) -> usize {
    member.start as usize
}

/// The incarnation under which the view lists a process.
pub(super) fn listed(view: &View, index: usize) -> Option<Incarnation> {
    view.members.iter().find(|member| index_of(member) == index)?.incarnation
}

impl World {
    pub(super) fn start(&mut self, side: u8) {
        let name = format!("{}{}", self.rng.lowercase(), self.processes.len());
        self.trace(|_| format!("{name} starts on side {side}"));
        self.processes.push(Process {
            name: name.as_str().into(),
            is_running: true,
            side,
            cluster: None,
            node: None,
            snapshot: None,
            open_log: None,
            is_stopping: false,
            given_up: BTreeSet::new(),
            synced: BTreeSet::new(),
            reachable: BTreeSet::new(),
            highest: 0,
            led_at: self.now,
            outranked_since: None,
            doubts_since: Time(0),
            other_cluster_until: Time(0),
        });
    }

    pub(super) fn crash(&mut self, index: usize) {
        self.kill(index);
        self.clients.note_crash();
    }

    /// Ends a process without a change to what clients were promised.
    pub(super) fn kill(&mut self, index: usize) {
        self.trace(|world| format!("{} crashes", world.processes[index].name));
        let process = &mut self.processes[index];
        process.is_running = false;
        process.node = None;
        process.snapshot = None;
        self.clients.requests.retain(|_, request| request.process != index);
    }

    /// The process adopts the latest view of a log, as the driver does: it continues under its
    /// incarnation, or keeps its data until the log gives it a new one.
    // Rule return-with-data (V11).
    pub(super) fn adopt(&mut self, index: usize, log: usize) -> Result<(), Violation> {
        let (view, now) = (self.logs[log].view(), self.now);
        if self.processes[index].view().is_some_and(|known| !view.supersedes(known)) {
            return Ok(());
        }
        if view.is_failed_restore() && !self.scenario.rules.off(Rule::RestoreFails) {
            return self.wait_again(index);
        }
        let view = view.clone();
        self.log_view(index, &view);
        let process = &mut self.processes[index];
        if process.log() != Some(log) {
            process.led_at = now;
            process.outranked_since = None;
            let has_data = process.store().is_some_and(|store| !store.is_vacant());
            self.report.moves += u64::from(has_data && listed(&view, index).is_none());
        }
        process.highest = process.highest.max(view.epoch);
        process.cluster = Some((log, view.clone()));
        if let Some(node) = &mut process.node {
            node.handle_view(view.clone(), now);
        }
        self.drain(index)?;
        let process = &mut self.processes[index];
        if let Some(node) = process.node.take_if(|node| !view.contains(node.incarnation())) {
            process.given_up.insert(node.incarnation());
            process.snapshot = Some(node.into_snapshot());
        }
        let may_reuse = self.scenario.rules.off(Rule::IncarnationGivenUp);
        match listed(&view, index).filter(|it| may_reuse || !process.given_up.contains(it)) {
            Some(incarnation) if process.node.is_none() => self.run_as(index, incarnation, view),
            Some(_) | None => Ok(()),
        }
    }

    fn run_as(
        &mut self,
        index: usize,
        incarnation: Incarnation,
        view: View,
    ) -> Result<(), Violation> {
        self.check_unused(incarnation)?;
        self.trace(|world| format!("{} runs as {incarnation:?}", world.processes[index].name));
        let process = &mut self.processes[index];
        let options = Options {
            shards: SHARDS,
            jitter_seed: incarnation.0,
            return_within_ms: RETURN_WITHIN_MS,
            rules: self.scenario.rules,
            ..Options::new(incarnation, process.name.clone())
        };
        let mut node = match process.snapshot.take() {
            Some(snapshot) => Node::restore(options, view, snapshot, self.now),
            None => Node::new(options, view, self.now),
        };
        node.handle_other_cluster(process.other_cluster_until);
        process.node = Some(node);
        process.synced.clear();
        process.reachable.clear();
        self.drain(index)
    }

    /// Tells the shard which members answer.
    pub(super) fn detect(&mut self, index: usize) {
        let Some(node) = &self.processes[index].node else { return };
        let answers = |other: usize| {
            let incarnation = self.processes[other].node.as_ref()?.incarnation();
            (other != index && node.view().contains(incarnation)).then_some(incarnation)
        };
        let reachable: BTreeSet<Incarnation> = self.in_reach(index).filter_map(answers).collect();
        let process = &mut self.processes[index];
        let Some(node) = &mut process.node else { return };
        for peer in reachable.symmetric_difference(&process.reachable) {
            node.handle_reachable(*peer, reachable.contains(peer), self.now);
        }
        process.reachable = reachable;
    }

    pub(super) fn tick(&mut self, index: usize) -> Result<(), Violation> {
        let process = &mut self.processes[index];
        if let Some(node) = &mut process.node {
            node.handle_tick(self.now);
        } else if let Some(snapshot) = &mut process.snapshot {
            for event in snapshot.expire_requests(self.now) {
                self.handle_event(index, event)?;
            }
        }
        self.drain(index)
    }

    pub(super) fn deliver(&mut self, packet: Packet) -> Result<(), Violation> {
        let Packet { from, to, envelope } = packet;
        let is_ack = matches!(envelope.message, Message::Ack { .. });
        // As in the driver, the receiver's view says who is at the other end of a connection.
        if self.reaches(from, to)
            && let Some(node) = &mut self.processes[to].node
            && let Some(sender) = listed(node.view(), from)
        {
            node.handle_message(sender, envelope, self.now);
            if is_ack {
                self.check_no_commit_waits(to)?;
            }
        }
        self.drain(to)
    }

    /// Processes all output of a shard.
    pub(super) fn drain(&mut self, index: usize) -> Result<(), Violation> {
        while let Some(event) = self.processes[index].node.as_mut().and_then(Node::poll_event) {
            self.handle_event(index, event)?;
        }
        let Some(node) = &mut self.processes[index].node else { return Ok(()) };
        while let Some(Transmit { to, envelope, .. }) = node.poll_transmit(self.now) {
            let receiver = node.view().members.iter().find(|it| it.incarnation == Some(to));
            if let Some(receiver) = receiver.filter(|_| self.rng.u8(0..100) >= self.loss_percent) {
                let packet = Packet { from: index, to: index_of(receiver), envelope };
                self.packets.push(self.now.0 + self.rng.u64(1..30), packet);
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, index: usize, event: Event) -> Result<(), Violation> {
        let Some(event) = self.handle_key_event(event)? else { return Ok(()) };
        match event {
            Event::Opened(ticket, outcome) => self.opened(index, ticket, &outcome)?,
            Event::Committed(ticket, outcome) => self.committed(ticket, &outcome)?,
            Event::Synced(epoch) => _ = self.processes[index].synced.insert(epoch),
            Event::Violation(peer, violation) => {
                let detail = format!("{peer:?} is accused: {violation}");
                return Err(Violation::new("false report of a violation", detail));
            }
            Event::RangeRead(..)
            | Event::Session(_)
            | Event::Behind(..)
            | Event::LossAccepted(_)
            | Event::Removed => {}
        }
        Ok(())
    }
}
