//! A machine of the cluster: its clock and its process.

use std::collections::BTreeSet;

use protocol::{
    Copies, Fencing, FencingPolicy, Member, MemberName, Node, Options, Standing, Store, View, Zone,
    neighbours,
};
use session::{Incarnation, Slot, Time};

use crate::check::exchanges::Exchanges;
use crate::check::transitions::SealedState;

/// Start of simulated time, in Unix milliseconds.
pub(crate) const BEGIN_MS: u64 = 1_800_000_000_000;

/// A process: this state is lost in a crash.
pub(crate) struct Process {
    pub(crate) incarnation: Incarnation,
    /// Its random start number.
    pub(crate) start: u64,
    pub(crate) node: Node,
    pub(crate) standing: Standing,
    /// Epochs of layouts in which it is synced; to be reported to the log.
    pub(crate) synced: BTreeSet<u64>,
    /// What it held when it adopted views with a transition.
    pub(crate) sealed: Vec<SealedState>,
    /// True once it is removed from the view, even if it does not know.
    pub(crate) removed: bool,
    /// Since when it is draining, in microseconds.
    pub(crate) draining: Option<u64>,
    /// Repair bytes sent, at the last check.
    pub(crate) repair_bytes: u64,
    /// Messages to and from its peers.
    pub(crate) exchanges: Exchanges,
}

impl Process {
    /// The view is later than the one that it has.
    pub(crate) fn handle_view(&mut self, view: View, now: Time) {
        let own = Some(self.incarnation).filter(|own| view.is_fixed() || view.contains(*own));
        self.standing.handle_view(&view, own, now);
        self.node.handle_view(view, now);
    }
}

/// A machine: this state survives a crash.
pub(crate) struct Host {
    pub(crate) index: u16,
    pub(crate) name: MemberName,
    pub(crate) zone: Zone,
    pub(crate) process: Option<Process>,
    /// The shard of a removed process that is about to join again.
    pub(crate) removed_node: Option<Node>,
    /// Since when that process is draining.
    draining: Option<u64>,
    /// Start number of a process that is not a member yet.
    pub(crate) joining: Option<u64>,
    /// Generation and epoch of the latest view received.
    pub(crate) latest: (u64, u64),
    /// True if views arrive late or never.
    pub(crate) late: bool,
    /// True while it is cut off from membership: it receives no views, and the others can remove
    /// it.
    pub(crate) is_presumed_lost: bool,
    pub(crate) paused: bool,
    skew_ms: i64,
    drift_ppm: i64,
    last_now: Time,
    pub(crate) starts: u64,
}

/// Settings that all hosts share.
pub(crate) struct Settings {
    pub(crate) nodes: usize,
    pub(crate) seed: u64,
    pub(crate) neighbours_per_side: usize,
    /// The template for the options of each process. Only shard 0 is simulated.
    pub(crate) options: Options,
}

impl Settings {
    /// The memory limit of a host: the first host has half as much as the others.
    pub(crate) const fn bytes_max_of(&self, host: usize) -> usize {
        if host == 0 { self.options.bytes_max / 2 } else { self.options.bytes_max }
    }

    /// The slots of the simulated shard.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> {
        (0..Slot::COUNT / self.options.shards).filter_map(Slot::new)
    }
}

impl Host {
    pub(crate) fn new(index: u16, skew_ms: i64, drift_ppm: i64) -> Self {
        Self {
            index,
            name: name(index),
            zone: Zone::default(),
            process: None,
            removed_node: None,
            draining: None,
            joining: None,
            latest: (0, 0),
            late: false,
            is_presumed_lost: false,
            paused: false,
            skew_ms,
            drift_ppm,
            last_now: Time(0),
            starts: 0,
        }
    }

    /// The host's clock at the true time `us` (microseconds since the start). It never goes back
    /// (rule H2).
    pub(crate) fn now(&mut self, us: u64) -> Time {
        let ms = i64::try_from(us / 1_000).unwrap_or(i64::MAX);
        let off = self.skew_ms + ms * self.drift_ppm / 1_000_000;
        let now = (BEGIN_MS + us / 1_000).saturating_add_signed(off);
        self.last_now = self.last_now.max(Time(now));
        self.last_now
    }

    /// Corrects the clock for quiescence. The clock stops rather than going back.
    pub(crate) fn correct_clock(&mut self) {
        self.skew_ms = 0;
        self.drift_ppm = 0;
    }

    /// Starts a process with the fixed view, before it has seen any peer.
    pub(crate) fn start(&mut self, settings: &Settings, us: u64) -> Incarnation {
        let now = self.now(us);
        self.starts += 1;
        // Two starts within one millisecond need different incarnations.
        let incarnation = Incarnation::of_start(now.plus(self.starts), self.index);
        let names = (0..settings.nodes).map(|i| name(u16::try_from(i).unwrap_or(u16::MAX)));
        let mut view = View::fixed(names, Copies::All);
        view.started(&self.name, incarnation);
        self.run(incarnation, view, settings, now);
        incarnation
    }

    /// The process has joined as `incarnation` in that view.
    pub(crate) fn join(
        &mut self,
        incarnation: Incarnation,
        view: View,
        settings: &Settings,
        us: u64,
    ) {
        let now = self.now(us);
        let start = self.joining.take().unwrap_or_default();
        self.run(incarnation, view, settings, now);
        let draining = self.draining.take();
        if let Some(process) = &mut self.process {
            process.start = start;
            process.draining = draining;
        }
    }

    /// The process was removed while it was running: it joins again with its data.
    // Rule return-with-data (V11).
    pub(crate) fn rejoin(&mut self) {
        if let Some(process) = self.process.take() {
            self.joining = Some(process.start);
            self.draining = process.draining;
            self.removed_node = Some(process.node);
        }
    }

    fn run(&mut self, incarnation: Incarnation, view: View, settings: &Settings, now: Time) {
        let options = Options {
            incarnation,
            name: self.name.clone(),

            bytes_max: settings.bytes_max_of(usize::from(self.index)),
            ..settings.options.clone()
        };
        let known = if view.is_fixed() { &view } else { &View::fixed([], Copies::All) };
        let fencing = Fencing::new(self.name.clone(), FencingPolicy::Withdraw, known, None);
        let mut standing = Standing::new(incarnation, fencing);
        standing.handle_view(&view, Some(incarnation), now);
        let mut node = self.removed_node.take().unwrap_or_else(|| Node::before_join(options));
        node.handle_join(incarnation, settings.seed ^ incarnation.0, view, now);
        node.store_mut().keep_journal();
        node.handle_clock(standing.liveness.clock());
        self.process = Some(Process {
            incarnation,
            start: 0,
            node,
            standing,
            synced: BTreeSet::new(),
            sealed: Vec::new(),
            removed: false,
            draining: None,
            repair_bytes: 0,
            exchanges: Exchanges::default(),
        });
        self.paused = false;
        self.find_neighbours(settings, now);
    }

    /// Finds the heartbeat neighbours, which follow from the view.
    pub(crate) fn find_neighbours(&mut self, settings: &Settings, now: Time) {
        if let Some(process) = &mut self.process {
            let near = neighbours(process.node.view(), &self.name, settings.neighbours_per_side);
            process.standing.liveness.handle_neighbours(near, now);
        }
    }

    /// The data of the process on this host, as a member or about to join again.
    pub(crate) fn store(&self) -> Option<&Store> {
        let running = self.process.as_ref().map(|process| process.node.store());
        running.or_else(|| self.removed_node.as_ref().map(Node::store))
    }

    /// True if that member's process runs here, as a member or about to join again.
    pub(crate) fn runs(&self, member: &Member) -> bool {
        let start = match &self.process {
            Some(process) => Some(process.start),
            None => self.joining.filter(|_| self.removed_node.is_some()),
        };
        self.name == member.name && start == Some(member.start)
    }

    /// The incarnation of its process, if one runs.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.process.as_ref().map(|process| process.incarnation)
    }
}

pub(crate) fn name(index: u16) -> MemberName {
    let name = if index < 7 { format!("n{}", index + 1) } else { format!("m{index}") };
    name.as_str().into()
}
