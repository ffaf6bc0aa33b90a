//! Two or three nodes, driven by events decoded from fuzzer input.

use std::collections::BTreeSet;

use protocol::limits::TICK_MS;
use protocol::{
    Ack, Batch, ClockState, Commit, DeltaRefusal, Digest, Envelope, Lifecycle, MembershipCommand,
    Message, Node, Options, Supply,
};
use session::{Edit, EndReason, Incarnation, SessionKey, VersionToken, VersionVector};

use super::support::membership::{copies, few_shards};
use super::support::{Net, REQUEST_MS, bytes, key_in, name};

/// Messages in flight. Beyond the limit, the oldest are lost.
const IN_FLIGHT_MAX: usize = 128;

/// Small limits, which are soon reached.
fn small(options: &mut Options) {
    few_shards(options);
    (options.outbox_sessions_max, options.bytes_max) = (3, 100_000);
}

/// Nodes whose links are cut: a message arrives when an event says so.
pub(super) struct FuzzedCluster<'a> {
    pub net: Net,
    /// True if a membership log decides who is a member.
    is_agreed: bool,
    /// The rest of the input. Numbers that select something are taken modulo the number of choices.
    input: &'a [u8],
    /// Number of sessions in each of two slots.
    sessions: u8,
    /// Ids are random, so none is used twice.
    pub created: BTreeSet<SessionKey>,
}

impl<'a> FuzzedCluster<'a> {
    /// Two nodes under a fixed view that have just started.
    pub(super) fn fixed(input: &'a [u8]) -> Self {
        let net = Net::down(2, small);
        let created = BTreeSet::new();
        let mut cluster = Self { net, is_agreed: false, input, sessions: 128, created };
        cluster.cut_all();
        (0..2).for_each(|host| cluster.join(host, false));
        cluster
    }

    /// Two synced members with `count` copies of each session (0: all), and a host that may join.
    /// There is one session in each slot.
    pub(super) fn agreed(count: u16, input: &'a [u8]) -> Self {
        let mut net = Net::agreed_with(2, count, 1, small);
        let keys = [0, 1].map(|slot| key_in(slot, 0));
        (0..).zip(keys).for_each(|(host, key)| drop(net.create(host, key)));
        net.settle();
        net.hold_views();
        net.log.clear();
        let mut cluster = Self { net, is_agreed: true, input, sessions: 2, created: keys.into() };
        cluster.cut_all();
        cluster
    }

    fn cut_all(&mut self) {
        (0..self.net.hosts.len()).for_each(|host| self.net.isolate(host));
    }

    // --- the input ---

    /// The next byte; 0 after the end.
    fn byte(&mut self) -> u8 {
        let (first, rest) = self.input.split_first().unwrap_or((&0, &[]));
        self.input = rest;
        *first
    }

    fn host(&mut self) -> usize {
        usize::from(self.byte()) % self.net.hosts.len()
    }

    fn key(&mut self) -> SessionKey {
        let byte = self.byte();
        key_in(u16::from(byte & 1), u16::from((byte >> 1) % self.sessions))
    }

    fn edit(&mut self) -> Edit {
        let kind = self.byte();
        let choice = self.byte();
        let name = name(["x", "y", "z"][usize::from(choice % 3)]);
        let value = bytes(usize::from(choice >> 2));
        match kind % 7 {
            0 => Edit::SetRegister(name, value),
            1 => Edit::CompareAndSet { name, value, expected: None },
            2 => Edit::Remove(name),
            3 => Edit::Add(name, i64::from(choice) - 100),
            4 => Edit::Reset(name),
            5 => Edit::Insert(name, value),
            _ => Edit::RemoveElement(name, value),
        }
    }

    /// A message that contradicts what its receiver knows.
    fn forged(&mut self) -> Message {
        let number = u64::from(self.byte());
        let key = self.key();
        match self.byte() % 10 {
            0 => Message::Ack { batch: number, refused: vec![(key, DeltaRefusal::Expired)] },
            1 => {
                let refusal = DeltaRefusal::MissingBase(VersionVector::new());
                Message::Ack { batch: number, refused: vec![(key, refusal)] }
            }
            2 => Message::Fetched { request: number, synced: true, delta: None },
            3 => Message::Forwarded { request: number, outcome: None },
            4 => Message::Root { round: number, root: Digest::default() },
            5 => Message::Same { round: number },
            6 => Message::Compared { round: number },
            7 => {
                let slot = key.slot();
                let entries = vec![(key, u64::from(self.byte()))];
                Message::List { round: number, slot, after: None, entries, more: number > 99 }
            }
            8 => {
                let supply = Supply { deferred: vec![key], ..Supply::default() };
                Message::Supplied { request: number, supply }
            }
            _ => Message::Deltas(Batch { number, deltas: Vec::new() }),
        }
    }

    // --- events ---

    /// Applies all events of the input, and checks the invariants after each.
    pub(super) fn run(&mut self) {
        while !self.input.is_empty() {
            let choice = self.byte();
            if choice >= 0xa0 && self.is_agreed {
                self.change_members(choice);
            } else {
                self.apply_event(choice);
            }
            let surplus = self.net.log.len().saturating_sub(IN_FLIGHT_MAX);
            self.net.log.drain(..surplus);
            self.net.check();
        }
    }

    fn apply_event(&mut self, choice: u8) {
        let target = self.host();
        match choice % 16 {
            0 | 1 => {
                let ms = u64::from(self.byte()) * 4;
                self.pass(ms);
            }
            2 => {
                let ms = u64::from(self.byte()) * 200;
                self.pass(ms);
            }
            3..=6 => {
                let byte = self.byte();
                if let Some(envelope) = self.take(target, byte >> 1, byte & 1 == 1) {
                    self.net.handle(target, envelope.from, envelope);
                }
            }
            7 => {
                let index = self.byte();
                self.take(target, index, false);
            }
            8..=11 => self.commit(target),
            12 => self.open(target),
            13 => {
                let byte = self.byte();
                let hosts = self.net.hosts.len();
                let peer = (target + 1 + usize::from(byte >> 7) % (hosts - 1)) % hosts;
                self.set_host_reachable(target, peer, !byte.is_multiple_of(4));
            }
            14 if self.net.is_correct => {
                let is_wrong = self.byte().is_multiple_of(4);
                let wrong = ClockState::Wrong { cluster_ahead_ms: 0 };
                self.drive(target, |node| {
                    node.handle_clock(if is_wrong { wrong } else { ClockState::Right });
                });
            }
            14 => {
                let from = (target + 1) % self.net.hosts.len();
                let message = self.forged();
                if self.net.runs(from) && self.net.runs(target) {
                    self.net.inject(from, target, message);
                }
            }
            _ => self.join(target, false),
        }
    }

    /// Membership commands, and views that reach a node late, in any order or never.
    fn change_members(&mut self, choice: u8) {
        let target = self.host();
        match choice % 16 {
            0 => {
                let has_data = self.byte() & 1 == 1 && self.net.hosts[target].removed;
                self.join(target, has_data);
            }
            1 => {
                let gone = self.incarnation(target);
                let is_noticed = self.byte() & 1 == 0;
                self.net.crash(target);
                for host in (0..3).filter(|_| is_noticed) {
                    gone.into_iter().for_each(|gone| self.set_reachable(host, gone, false));
                }
            }
            2 => self.decide_about(target, |incarnation| MembershipCommand::Drain { incarnation }),
            3 => {
                let accept_loss = self.byte() & 1 == 1;
                self.decide_about(target, |incarnation| MembershipCommand::Remove {
                    incarnation,
                    accept_loss,
                });
            }
            4 => {
                let copies = copies(u16::from(self.byte() % 4));
                let _ = self.net.decide(MembershipCommand::Resize { copies });
            }
            5 => {
                let back = usize::from(self.byte());
                let views = &self.net.membership().views;
                let view = views[views.len() - 1 - back % views.len()].clone();
                self.deliver_view(target, Some(view));
            }
            6 | 7 if self.net.runs(target) => {
                let known = self.net.node(target).view().epoch;
                let mut views = self.net.membership().views.iter();
                let next = views.find(|view| view.epoch > known).cloned();
                self.deliver_view(target, next);
            }
            8 | 9 if self.net.runs(target) => self.net.report(target),
            6..=9 => {}
            10 | 11 => {
                self.net.release_views();
                self.net.hold_views();
            }
            _ => {
                let byte = self.byte();
                self.run_connected(u64::from(byte >> 2) * TICK_MS, byte & 1 == 0);
            }
        }
    }

    /// For a while all messages arrive. If `delivers_views`, the nodes also report and get all
    /// views.
    fn run_connected(&mut self, ms: u64, delivers_views: bool) {
        self.net.reconnect();
        if delivers_views {
            self.net.release_views();
        }
        self.deliver_all();
        self.net.run_ms(ms);
        self.net.hold_views();
        self.net.log.clear();
        self.cut_all();
    }

    fn deliver_all(&mut self) {
        for envelope in std::mem::take(&mut self.net.log) {
            if let Some(to) = self.net.host_of(envelope.to) {
                self.net.handle(to, envelope.from, envelope);
            }
        }
    }

    /// Time passes, and all nodes get one tick.
    pub(super) fn pass(&mut self, ms: u64) {
        self.net.now = self.net.now.plus(ms);
        let now = self.net.now;
        (0..self.net.hosts.len()).for_each(|host| self.drive(host, |node| node.handle_tick(now)));
    }

    /// A process starts on this host, in place of any other. If `has_data`, the removed one joins
    /// again.
    fn join(&mut self, host: usize, has_data: bool) {
        self.net.now = self.net.now.plus(1);
        match (self.is_agreed, has_data && self.net.runs(host)) {
            (false, _) => self.net.start(host),
            (true, false) => self.net.join(host),
            (true, true) => self.net.rejoin(host),
        }
        self.drive(host, |node| node.handle_clock(ClockState::Right));
    }

    fn commit(&mut self, target: usize) {
        let key = self.key();
        let kind = self.byte();
        let life_ms = if kind % 4 == 1 { u64::from(self.byte()) * 10_000 } else { 0 };
        let edits = (0..self.byte() % 4).map(|_| self.edit()).collect();
        let level = [Ack::Local, Ack::One, Ack::Quorum, Ack::All][usize::from(self.byte() & 3)];
        let has_seen = self.byte() & 1 == 0;
        if !self.net.runs(target) {
            return;
        }
        let lifecycle = match kind % 4 {
            0 => Lifecycle::End([EndReason::Logout, EndReason::Forced][usize::from(kind >> 7)]),
            1 if self.created.insert(key) => {
                let mut header = self.net.header(target);
                header.hard_deadline = self.net.now.plus(life_ms);
                header.idle_ms = u64::from(kind >> 2) * 1_000;
                Lifecycle::Create(header)
            }
            _ => Lifecycle::Keep,
        };
        let context = if has_seen { self.net.version(target, key) } else { VersionVector::new() };
        self.net.ask(target, Commit { key, lifecycle, context, edits, level });
    }

    /// A request opens a session, perhaps with the version last seen at another node.
    fn open(&mut self, target: usize) {
        let key = self.key();
        let byte = self.byte();
        let seen_at = usize::from(byte & 1 | byte >> 1 & 2) % self.net.hosts.len();
        if self.net.runs(target) {
            let has_token = byte & 2 == 2 && self.net.runs(seen_at);
            let token = has_token.then(|| VersionToken {
                version: self.net.version(seen_at, key),
                may_expire: self.net.now.plus(60_000),
            });
            self.net.ask_open_within(target, key, token, REQUEST_MS);
        }
    }

    // --- single nodes, if they run ---

    fn incarnation(&self, host: usize) -> Option<Incarnation> {
        self.net.runs(host).then(|| self.net.incarnation(host))
    }

    fn drive(&mut self, host: usize, act: impl FnOnce(&mut Node)) {
        if self.net.runs(host) {
            self.net.drive(host, act);
        }
    }

    fn set_host_reachable(&mut self, host: usize, peer: usize, is_reachable: bool) {
        let peer = self.incarnation(peer);
        peer.into_iter().for_each(|peer| self.set_reachable(host, peer, is_reachable));
    }

    fn set_reachable(&mut self, host: usize, peer: Incarnation, is_reachable: bool) {
        let now = self.net.now;
        self.drive(host, |node| node.handle_reachable(peer, is_reachable, now));
    }

    fn deliver_view(&mut self, host: usize, view: Option<protocol::View>) {
        if let Some(view) = view.filter(|_| self.net.runs(host)) {
            self.net.deliver_given_view(host, view);
        }
    }

    /// Takes a message in flight to this host, or copies it.
    fn take(&mut self, to: usize, index: u8, is_copied: bool) -> Option<Envelope> {
        let incarnation = self.incarnation(to)?;
        let log = &mut self.net.log;
        let indexes: Vec<usize> =
            (0..log.len()).filter(|index| log[*index].to == incarnation).collect();
        let index = indexes[usize::from(index).checked_rem(indexes.len())?];
        Some(if is_copied { log[index].clone() } else { log.remove(index) })
    }

    /// Appends a command about the member with this number, modulo their count. It may be refused.
    fn decide_about(&mut self, number: usize, command: impl Fn(Incarnation) -> MembershipCommand) {
        let members = &self.net.view().members;
        let number = number.checked_rem(members.len());
        let incarnation = number.and_then(|number| members[number].incarnation);
        let _ = incarnation.map(|incarnation| self.net.decide(command(incarnation)));
    }

    // --- the end ---

    /// The network heals. Soon all copies must be equal.
    pub(super) fn calm(&mut self) {
        if self.is_agreed {
            self.settle_members();
        }
        self.net.reconnect();
        for host in 0..self.net.hosts.len() {
            self.drive(host, |node| node.handle_clock(ClockState::Right));
            (0..self.net.hosts.len()).for_each(|peer| self.set_host_reachable(host, peer, true));
        }
        self.deliver_all();
        if self.is_agreed {
            self.net.release_views();
            self.net.settle();
        } else {
            self.net.run_until("the nodes are equal", |net| {
                net.has_converged() && net.nodes().all(Node::is_synced)
            });
        }
    }

    /// At least one member stays. Members without a process are removed, even if data is lost, and
    /// processes that are not members stop.
    fn settle_members(&mut self) {
        let view = self.net.view();
        let stays = view.members.iter().any(|member| {
            let runs = |incarnation| self.net.host_of(incarnation).is_some();
            !member.leaving && member.incarnation.is_some_and(runs)
        });
        let is_member = |net: &Net, host| net.view().contains(net.incarnation(host));
        if !stays {
            let away = |host: &usize| !self.net.runs(*host) || !is_member(&self.net, *host);
            let host = (0..3).find(away).unwrap_or(0);
            self.join(host, false);
        }
        let members = self.net.view().members.iter().filter_map(|member| member.incarnation);
        for gone in members.filter(|i| self.net.host_of(*i).is_none()).collect::<Vec<_>>() {
            self.net.remove(gone);
        }
        for host in 0..3 {
            if self.net.runs(host) && !is_member(&self.net, host) {
                self.net.crash(host);
            }
        }
    }
}
