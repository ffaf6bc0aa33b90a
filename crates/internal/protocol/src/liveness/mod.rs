//! Failure detection and clock offsets: the part of a [`Standing`](crate::Standing) that hears peers.
//!
//! In a small cluster, all members exchange heartbeats. In a large one, heartbeats would be most of
//! the work of an idle node. So a process exchanges them only with its *neighbours*, and probes a
//! *distant* peer only when a request to it gets no answer (traffic-based dead peer detection,
//! RFC 3706).
//!
//! ```text
//! clock   whether this process's clock is right
//! health  local health of this process
//! offset  how far the clocks of peers are ahead
//! ring    which members are neighbours
//! signs   when each peer was last heard, and what a pause changes
//! ```
//!
//! A slow process receives heartbeats late, and would suspect healthy peers. So it judges itself
//! first, as in Lifeguard (Dadgar, Phillips, Currey 2018): the worse its *local health*, the longer
//! it waits before it suspects a peer.

mod clock;
mod health;
mod offset;
mod ring;
mod signs;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use session::{Incarnation, Time};

use crate::limits::{HEARTBEAT_MS, SUSPECT_MS, TICK_MS};
use crate::membership::MemberName;
pub use clock::ClockState;
use health::Health;
use offset::{Offset, offset};
pub use ring::neighbours;

/// Measured offsets expire after this many milliseconds.
const OFFSET_AGE_MS_MAX: u64 = 5_000;

/// How long a new process waits for the clocks of the others, in milliseconds. When it catches up,
/// it also skips members that are silent for this long (rule S1).
const COMPARE_MS_MAX: u64 = SUSPECT_MS;

/// A longer pause between two heartbeats, in milliseconds, means that one was lost. Both ends may
/// be off by a tick.
pub(crate) const HEARTBEAT_LATE_MS: u64 = 2 * (HEARTBEAT_MS - TICK_MS);

/// The timeout of a peer with irregular heartbeats grows up to this factor. That is twelve
/// heartbeats, of which one arrives even if one in five is lost.
const TIMEOUT_FACTOR_MAX: u64 = 3;

/// After this many milliseconds of regular heartbeats, the factor drops by one. Longer than the
/// time between two losses if one heartbeat in five is lost.
const STEADY_MS: u64 = 30_000;

/// A heartbeat with the sender's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sender's clock when it sent this.
    pub sent: Time,
    /// The receiver's last heartbeat: its clock, and how many milliseconds ago it arrived. `None`
    /// asks the receiver to answer at once, because the sender has not heard from it yet, or not
    /// for a while.
    pub echo: Option<(Time, u64)>,
}

/// Events for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LivenessEvent {
    /// Send this heartbeat to the member.
    Send(MemberName, Heartbeat),
    /// This process of the member answers.
    Reachable(MemberName, Incarnation),
    /// The process is suspected: its connection is down, or it has been silent for too long.
    Suspected(MemberName, Incarnation),
    /// The state of this process's clock has changed.
    Clock(ClockState),
}

#[derive(Debug)]
struct Peer {
    incarnation: Incarnation,
    /// True if it and this process exchange regular heartbeats.
    is_neighbour: bool,
    /// For a distant peer: since when a message from it is expected, and when it is probed next.
    expected: Option<(Time, Time)>,
    heard: Time,
    /// Its last heartbeat or other message; `None` until its first heartbeat.
    last_sign: Option<Time>,
    /// When [`Liveness::probe`] has sent the probe that is still unanswered.
    probed: Option<Time>,
    /// When it became suspected.
    suspected: Option<Time>,
    /// Factor for its timeout, at least 1.
    timeout_factor: u64,
    /// Since when its heartbeats have been regular, or `timeout_factor` has not changed.
    steady: Time,
    /// Its last heartbeat: its clock, and ours at the arrival.
    last: Option<(Time, Time)>,
    /// How far its clock is ahead, and when that was measured.
    offset: Option<(Offset, Time)>,
}

impl Peer {
    const fn new(incarnation: Incarnation, is_neighbour: bool, now: Time) -> Self {
        Self {
            incarnation,
            is_neighbour,
            expected: None,
            heard: now,
            last_sign: None,
            probed: None,
            suspected: None,
            timeout_factor: 1,
            steady: now,
            last: None,
            offset: None,
        }
    }

    /// Notes a heartbeat from a neighbour.
    fn note_heartbeat(&mut self, now: Time) {
        // A silence that led to suspicion says nothing about how regular the heartbeats are.
        if self.suspected.is_none() && now.since(self.heard) > HEARTBEAT_LATE_MS {
            self.timeout_factor = (self.timeout_factor + 1).min(TIMEOUT_FACTOR_MAX);
            self.steady = now;
        } else if now.since(self.steady) >= STEADY_MS {
            self.timeout_factor = (self.timeout_factor - 1).max(1);
            self.steady = now;
        }
        self.heard = now;
    }

    /// Since when it is silent although a message from it is expected.
    const fn silent_since(&self) -> Option<Time> {
        match (self.is_neighbour, self.expected) {
            (true, _) => Some(self.heard),
            (false, Some((since, _))) => Some(since),
            (false, None) => None,
        }
    }

    /// True if it has been silent for more than `ms` milliseconds and is not suspected yet.
    fn is_silent(&self, ms: u64, now: Time) -> bool {
        self.suspected.is_none() && self.silent_since().is_some_and(|since| now.since(since) > ms)
    }

    /// A message is expected from it now. If none arrives by `probe_at`, it is probed.
    fn expect(&mut self, now: Time, probe_at: Time) {
        if !self.is_neighbour && self.expected.is_none() {
            self.expected = Some((now, probe_at));
        }
    }

    /// Makes it a neighbour or a distant peer.
    fn set_neighbour(&mut self, is_neighbour: bool, now: Time) {
        if self.is_neighbour == is_neighbour {
            return;
        }
        self.is_neighbour = is_neighbour;
        self.expected = None;
        // It sent no regular heartbeats until now, so its silence begins now. A suspected peer must
        // be probed.
        self.heard = now;
        if self.suspected.is_some() {
            self.expect(now, now);
        }
    }
}

/// Heartbeats with connected members.
// Rules wrong-clock (H3), suspect-silent-peers (D1).
#[derive(Debug)]
pub struct Liveness {
    incarnation: Incarnation,
    peers: BTreeMap<MemberName, Peer>,
    /// The neighbours, connected or not; `None` if all members are neighbours.
    near: Option<BTreeSet<MemberName>>,
    next_heartbeat: Time,
    clock: ClockState,
    /// While the clock is [`ClockState::Unknown`]: the number of members, including this one, and
    /// how long to wait for their clocks.
    comparing: Option<(usize, Time)>,
    health: Health,
    events: VecDeque<LivenessEvent>,
}

impl Liveness {
    /// The liveness of the process `incarnation`: it has no peers yet, and treats all members as
    /// neighbours.
    pub(crate) const fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            peers: BTreeMap::new(),
            near: None,
            next_heartbeat: Time(0),
            clock: ClockState::Right,
            comparing: None,
            health: Health::new(),
            events: VecDeque::new(),
        }
    }

    /// This process starts as one of `members`. It relies on its clock only after it has compared
    /// it with a majority, counting itself, or has timed out waiting for them.
    // Rule wrong-clock (H3).
    pub(crate) fn begin_clock_check(&mut self, members: usize, now: Time) {
        if members > 1 {
            self.clock = ClockState::Unknown;
            self.comparing = Some((members, now.plus(COMPARE_MS_MAX)));
        }
    }

    /// Sets the [`neighbours`] of this process; `None` if all members are.
    pub fn handle_neighbours(&mut self, near: Option<BTreeSet<MemberName>>, now: Time) {
        for (name, peer) in &mut self.peers {
            peer.set_neighbour(near.as_ref().is_none_or(|near| near.contains(name)), now);
        }
        self.near = near;
    }

    /// A connection to a member is up, and its process has introduced itself.
    pub(crate) fn handle_up(&mut self, name: &MemberName, incarnation: Incarnation, now: Time) {
        let mut peer = Peer::new(incarnation, self.is_neighbour(name), now);
        if let Some(old) = self.peers.get(name).filter(|old| old.incarnation == incarnation) {
            peer.last_sign = old.last_sign.and(Some(now));
        }
        if let Some(old) = self.peers.insert(name.clone(), peer)
            && old.incarnation != incarnation
            && old.suspected.is_none()
        {
            self.events.push_back(LivenessEvent::Suspected(name.clone(), old.incarnation));
        }
        self.events.push_back(LivenessEvent::Reachable(name.clone(), incarnation));
        self.send_heartbeat(name, now);
        self.handle_request_sent(name, now);
    }

    /// The connection to the member is down.
    pub(crate) fn handle_down(&mut self, name: &MemberName) {
        if let Some(peer) = self.peers.remove(name)
            && peer.suspected.is_none()
        {
            self.events.push_back(LivenessEvent::Suspected(name.clone(), peer.incarnation));
        }
    }

    /// A heartbeat arrived.
    pub(crate) fn handle_heartbeat(&mut self, name: &MemberName, heartbeat: Heartbeat, now: Time) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        if peer.is_neighbour {
            peer.note_heartbeat(now);
        }
        peer.last = Some((heartbeat.sent, now));
        peer.last_sign = Some(now);
        if let Some((echoed, held_ms)) = heartbeat.echo {
            peer.offset = offset(echoed, heartbeat.sent.minus(held_ms), heartbeat.sent, now)
                .map(|o| (o, now));
        }
        // An answer carries an echo and is not answered itself, so the exchange ends.
        let is_probe = heartbeat.echo.is_none();
        let is_measured = peer.offset.is_some();
        self.note_alive(name, now);
        if is_probe {
            self.send_heartbeat(name, now);
            if self.comparing.is_some() && !is_measured {
                // This process's probe was lost if its end of the connection came up first.
                let probe = Heartbeat { sent: now, echo: None };
                self.events.push_back(LivenessEvent::Send(name.clone(), probe));
            }
        }
        if self.comparing.is_some() {
            self.check_clock(now);
        }
    }

    /// Another message arrived from the member. It does not count for a neighbour, which must send
    /// heartbeats.
    pub fn handle_received(&mut self, name: &MemberName, now: Time) {
        if self.peers.get(name).is_some_and(|peer| !peer.is_neighbour) {
            self.note_alive(name, now);
        }
    }

    /// A message that needs an answer was sent to the member
    /// ([`Message::wants_answer`](crate::Message::wants_answer)). If a distant member stays silent,
    /// it is probed.
    pub fn handle_request_sent(&mut self, name: &MemberName, now: Time) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.expect(now, now.plus(HEARTBEAT_MS));
        }
    }

    /// Other members report these processes as silent: probe the distant ones.
    // Rule remove-confirmed-failures (D5).
    pub fn ask(&mut self, reported_suspects: &BTreeSet<Incarnation>, now: Time) {
        for peer in
            self.peers.values_mut().filter(|peer| reported_suspects.contains(&peer.incarnation))
        {
            // Such reports are repeated. Do not probe a peer more often than a neighbour.
            peer.expect(now, now.max(peer.heard.plus(HEARTBEAT_MS)));
        }
    }

    /// Asks a process for a heartbeat, unless it has left an earlier probe unanswered.
    pub fn probe(&mut self, process: Incarnation, now: Time) {
        for (name, peer) in &mut self.peers {
            if peer.incarnation == process && peer.probed.is_none() {
                peer.probed = Some(now);
                let probe = Heartbeat { sent: now, echo: None };
                self.events.push_back(LivenessEvent::Send(name.clone(), probe));
            }
        }
    }

    /// Sends heartbeats and suspects silent peers.
    pub(crate) fn handle_tick(&mut self, now: Time) {
        self.check_own_health(now);
        self.send_due_heartbeats(now);
        let has_distant = self.peers.values().any(|peer| !peer.is_neighbour);
        let timeout_factor = if has_distant { self.median_timeout_factor() } else { 1 };
        for (name, peer) in &mut self.peers {
            let timeout_factor =
                if peer.is_neighbour { peer.timeout_factor } else { timeout_factor };
            if peer.is_silent(SUSPECT_MS * timeout_factor.max(self.health.factor), now) {
                peer.suspected = Some(now);
                self.events.push_back(LivenessEvent::Suspected(name.clone(), peer.incarnation));
            }
        }
        self.check_clock(now);
    }

    /// Call it after a tick if nothing else needs the next one soon. Returns the time by which a
    /// heartbeat, a probe or a suspicion is due, or `None` if the ticks must go on as usual. A tick
    /// at that time does not count as late.
    // Rule idle-nodes-skip-ticks (D18).
    pub fn begin_idle(&mut self, now: Time) -> Option<Time> {
        if self.clock != ClockState::Right {
            return None;
        }
        let mut end = self.next_heartbeat.min(now.plus(HEARTBEAT_MS));
        for peer in self.peers.values() {
            if peer.suspected.is_some() {
                return None;
            }
            if let Some((_, probe_at)) = peer.expected {
                end = end.min(probe_at);
            }
            if let Some(since) = peer.silent_since() {
                end = end.min(since.plus(SUSPECT_MS));
            }
        }
        // Unless a heartbeat is due, the usual tick is soon enough.
        if end <= now.plus(TICK_MS) && end != self.next_heartbeat {
            return None;
        }
        self.health.expect_tick(end);
        Some(end)
    }

    /// The next event. Call it until it returns `None`, after every `handle_*`.
    pub(crate) fn poll_event(&mut self) -> Option<LivenessEvent> {
        self.events.pop_front()
    }

    /// True if the member is a neighbour of this process, or would be if it were connected.
    #[must_use]
    pub fn is_neighbour(&self, name: &MemberName) -> bool {
        self.near.as_ref().is_none_or(|near| near.contains(name))
    }

    /// The processes that answer.
    pub fn answering(&self) -> impl Iterator<Item = Incarnation> + '_ {
        self.peers.values().filter(|peer| peer.suspected.is_none()).map(|peer| peer.incarnation)
    }

    /// Members that have been suspected for `ms` milliseconds although their connection is up.
    pub fn suspected_for(&self, ms: u64, now: Time) -> impl Iterator<Item = &MemberName> {
        let is_long = move |since: Time| now.since(since) >= ms;
        self.peers
            .iter()
            .filter(move |(_, peer)| peer.suspected.is_some_and(is_long))
            .map(|(n, _)| n)
    }

    /// How far each member's clock is ahead of ours, in milliseconds, as last measured.
    pub fn offsets(&self) -> impl Iterator<Item = (&MemberName, i64)> {
        self.peers.iter().filter_map(|(name, peer)| Some((name, peer.offset?.0.ahead_ms)))
    }

    /// Median of how far the other clocks are ahead of ours, in milliseconds. `None` if none was
    /// measured recently.
    #[must_use]
    pub fn median_offset_ms(&self, now: Time) -> Option<i64> {
        let mut offsets: Vec<i64> =
            self.fresh_offsets(now).map(|(_, offset)| offset.ahead_ms).collect();
        offsets.sort_unstable();
        // With an even number, take the lower one.
        offsets.get(offsets.len().saturating_sub(1) / 2).copied()
    }

    /// How far cluster time is ahead of our clock at least, in milliseconds.
    #[must_use]
    pub fn cluster_ahead_ms(&self, now: Time) -> i64 {
        clock::median(self.incarnation, self.fresh_offsets(now)).proven_ms()
    }

    /// Our clock was set, so earlier measurements are invalid.
    pub fn forget_offsets(&mut self) {
        for peer in self.peers.values_mut() {
            (peer.offset, peer.last) = (None, None);
        }
    }

    /// State of this process's clock.
    #[must_use]
    pub const fn clock(&self) -> ClockState {
        self.clock
    }

    /// Local health of this process: 1 if it is well, up to 8 if its ticks are late or it hears
    /// from hardly any peer. It is a factor for the timeout of all peers.
    #[must_use]
    pub const fn local_health(&self) -> u64 {
        self.health.factor
    }

    /// Notes that the member is alive.
    fn note_alive(&mut self, name: &MemberName, now: Time) {
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        peer.heard = now;
        peer.expected = None;
        peer.probed = None;
        if peer.suspected.take().is_some() {
            self.events.push_back(LivenessEvent::Reachable(name.clone(), peer.incarnation));
        }
    }

    /// Timeout factor for distant peers: the median of the neighbours' factors, because their
    /// connections are similar.
    fn median_timeout_factor(&self) -> u64 {
        let mut all: Vec<u64> = self
            .peers
            .values()
            .filter(|peer| peer.is_neighbour)
            .map(|peer| peer.timeout_factor)
            .collect();
        all.sort_unstable();
        all.get(all.len() / 2).copied().unwrap_or(1)
    }

    /// Sends heartbeats to the neighbours if they are due, and probes distant peers.
    fn send_due_heartbeats(&mut self, now: Time) {
        let is_time = now >= self.next_heartbeat;
        if is_time {
            self.next_heartbeat = next_heartbeat_after(now);
        }
        let mut names = Vec::new();
        for (name, peer) in &mut self.peers {
            let is_due = match &mut peer.expected {
                Some((_, probe_at)) if now >= *probe_at => {
                    *probe_at = now.plus(HEARTBEAT_MS);
                    true
                }
                _ => peer.is_neighbour && is_time,
            };
            if is_due {
                names.push(name.clone());
            }
        }
        for name in names {
            self.send_heartbeat(&name, now);
        }
    }

    fn send_heartbeat(&mut self, name: &MemberName, now: Time) {
        let Some(peer) = self.peers.get(name) else {
            return;
        };
        // A heartbeat without an echo asks for an answer. A distant peer gets one, unless this is
        // the answer to its own heartbeat. So does a late neighbour: in its earlier view, this
        // process may not be its neighbour.
        let echo_ms_max = match (&self.near, peer.is_neighbour) {
            (None, _) => u64::MAX,
            (Some(_), true) => HEARTBEAT_LATE_MS,
            (Some(_), false) => 0,
        };
        let echo = peer.last.filter(|(_, arrived)| now.since(*arrived) <= echo_ms_max);
        let echo = echo.map(|(theirs, arrived)| (theirs, now.since(arrived)));
        self.events.push_back(LivenessEvent::Send(name.clone(), Heartbeat { sent: now, echo }));
    }

    fn fresh_offsets(&self, now: Time) -> impl Iterator<Item = (Incarnation, Offset)> + '_ {
        self.peers.values().filter_map(move |peer| {
            let (offset, at) = peer.offset?;
            (now.since(at) <= OFFSET_AGE_MS_MAX).then_some((peer.incarnation, offset))
        })
    }

    // Rule wrong-clock (H3).
    fn check_clock(&mut self, now: Time) {
        if let Some((members, until)) = self.comparing {
            let clocks = self.fresh_offsets(now).count() + 1;
            if clocks * 2 <= members && now < until {
                return;
            }
            self.comparing = None;
        }
        let clock = clock::evaluate(self.incarnation, self.fresh_offsets(now), self.clock);
        if self.clock.is_outdated_by(clock) {
            self.clock = clock;
            self.events.push_back(LivenessEvent::Clock(clock));
        }
    }
}

/// All members send their heartbeats at the same multiples of the interval. So a node wakes up once
/// for those of several peers, and its own can carry the acknowledgements of QUIC.
#[must_use]
pub const fn next_heartbeat_after(now: Time) -> Time {
    now.plus(HEARTBEAT_MS - now.0 % HEARTBEAT_MS)
}

#[cfg(test)]
mod tests;
