//! The congestion window of a connection: quinn's, with room for pings and heartbeats.
//!
//! Both connections of a link share one path. On a slow one, data fills the queue, and heartbeats
//! are dropped or late until the peer gives the link up. So the window of the data connection
//! shrinks as soon as the control connection is held up.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

use crate::limits::{
    ACK_DELAY_MAX, INITIAL_RTT, INITIAL_WINDOW_DATAGRAMS, PATH_AGE_MAX, QUEUE_DELAY_MIN, YIELD_TIME,
};

/// Gives each connection a [`Window`].
pub(crate) struct WindowFactory;

impl ControllerFactory for WindowFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let cubic = first_window(now, current_mtu);
        let acks = Acks::new(now);
        Box::new(Window { cubic, answered: now, acks, yields_until: now, flags: Arc::default() })
    }
}

fn first_window(now: Instant, mtu: u16) -> Box<dyn Controller> {
    let mut config = CubicConfig::default();
    config.initial_window(INITIAL_WINDOW_DATAGRAMS * u64::from(mtu));
    Arc::new(config).build(now, mtu)
}

pub(crate) struct Window {
    cubic: Box<dyn Controller>,
    /// When the newest acknowledgement would have come, had nothing delayed it.
    answered: Instant,
    acks: Acks,
    /// Until then, it does not grow.
    yields_until: Instant,
    /// quinn hands out only copies of a window. They share these.
    flags: Arc<Flags>,
}

/// Tells a queue from a long path. quinn's shortest round trip never grows, although a path can.
#[derive(Clone, Copy)]
struct Acks {
    last: Instant,
    /// When the last one would have come after the shortest recent round trip.
    without_queue: Instant,
    shortest: Duration,
    shortest_at: Instant,
}

impl Acks {
    fn new(now: Instant) -> Self {
        Self { last: now, without_queue: now, shortest: Duration::MAX, shortest_at: now }
    }

    fn note(&mut self, sent: Instant, now: Instant) {
        let round_trip = now - sent;
        if round_trip <= self.shortest || now > self.shortest_at + PATH_AGE_MAX {
            (self.shortest, self.shortest_at) = (round_trip, now);
        }
        (self.last, self.without_queue) = (now, sent + self.shortest);
    }
}

#[derive(Default)]
struct Flags {
    awaits_ack: AtomicBool,
    may_pass: AtomicBool,
    must_yield: AtomicBool,
    /// quinn has asked for the window, and has sent nothing since. Its statistics also ask.
    is_blocked: AtomicBool,
    has_extra_ping: AtomicBool,
}

impl Window {
    /// A copy of the connection's window.
    pub(crate) fn of(connection: &Connection) -> Box<Self> {
        let window = connection.congestion_state().into_any().downcast();
        window.expect("all connections have the settings of this crate")
    }

    /// True if an acknowledgement is missing, and nothing has been answered since that time.
    pub(crate) fn waits_since(&self, time: Instant) -> bool {
        self.flags.awaits_ack.load(Relaxed) && self.answered < time
    }

    pub(crate) fn open_for_a_ping(&self) {
        self.flags.may_pass.store(true, Relaxed);
    }

    /// True if the window or the pacing holds data back, and with the data all acknowledgements.
    pub(crate) fn is_blocked(&self) -> bool {
        self.flags.is_blocked.load(Relaxed)
    }

    /// The time after which an acknowledgement is overdue, even if the peer's timer is late.
    pub(crate) fn ack_timeout(&self) -> Duration {
        // After a cut, even the shortest recent round trip can be seconds.
        self.acks.shortest.min(INITIAL_RTT) + 2 * ACK_DELAY_MAX
    }

    pub(crate) fn allow_extra_ping(&self) {
        self.flags.has_extra_ping.store(true, Relaxed);
    }

    /// True if an extra ping may be sent: nothing was acknowledged after `since`, and the window
    /// does not yield. A ping carries data past the window, so each acknowledgement and each check
    /// for a stall allows only one.
    pub(crate) fn take_extra_ping(&self, since: Instant) -> bool {
        self.acks.last < since
            && self.yields_until < since
            && self.flags.has_extra_ping.swap(false, Relaxed)
    }

    /// Shrinks with the next acknowledgement, if only `control` has been held up since that time.
    /// After a cut, both have.
    pub(crate) fn make_room_for(&self, control: &Self, since: Instant) {
        let is_held_up =
            control.flags.awaits_ack.load(Relaxed) && control.acks.without_queue < since;
        self.flags.must_yield.store(is_held_up && self.acks.last >= since, Relaxed);
    }

    /// Keeps the smallest window for a while. One that shrinks by the usual third leaves the queue
    /// too full.
    fn give_way(&mut self, now: Instant) {
        if now >= self.yields_until {
            let is_persistent = true;
            self.cubic.on_congestion_event(now, now, is_persistent, 0);
        }
        self.yields_until = now + YIELD_TIME;
    }
}

impl Controller for Window {
    /// quinn asks before each datagram that needs an acknowledgement, so one answer without a
    /// limit lets at most one pass. Its statistics ask too, which costs or loses one ping.
    fn window(&self) -> u64 {
        self.flags.awaits_ack.store(true, Relaxed);
        self.flags.is_blocked.store(true, Relaxed);
        if self.flags.may_pass.swap(false, Relaxed) { u64::MAX } else { self.cubic.window() }
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.answered = self.answered.max(sent + rtt.min());
        self.acks.note(sent, now);
        if self.flags.must_yield.swap(false, Relaxed) && rtt.get() > rtt.min() + QUEUE_DELAY_MIN {
            self.give_way(now);
        }
        if now >= self.yields_until {
            self.cubic.on_ack(now, sent, bytes, idle, rtt);
        }
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.flags.awaits_ack.store(in_flight > 0, Relaxed);
        self.allow_extra_ping();
        self.cubic.on_end_acks(now, in_flight, idle, largest);
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.flags.is_blocked.store(false, Relaxed);
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.cubic.on_congestion_event(now, sent, persistent, lost);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
        let first = first_window(self.acks.last, new_mtu);
        let was_congested = self.cubic.metrics().ssthresh != first.metrics().ssthresh;
        if !was_congested && self.cubic.window() < first.window() {
            self.cubic = first;
        }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), flags: self.flags.clone(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_window(now: Instant) -> Box<Window> {
        Arc::new(WindowFactory).build(now, 1_200).into_any().downcast().unwrap()
    }

    #[test]
    fn a_ping_opens_the_window_for_one_datagram() {
        let window = new_window(Instant::now());
        let copy = window.clone_box().into_any().downcast::<Window>().unwrap();
        copy.open_for_a_ping();
        assert_eq!([window.window(), window.window()], [u64::MAX, window.initial_window()]);
    }

    #[test]
    fn a_window_yields_only_if_its_own_data_is_still_acknowledged() {
        let began = Instant::now();
        let (since, later) = (began + YIELD_TIME, began + 2 * YIELD_TIME);
        let (control, mut data) = (new_window(began), new_window(began));
        let must_yield = |data: &Window| {
            data.make_room_for(&control, since);
            data.flags.must_yield.load(Relaxed)
        };
        control.flags.awaits_ack.store(true, Relaxed);
        assert!(!must_yield(&data), "the link is cut");
        data.acks.note(since, later);
        assert!(must_yield(&data));
        control.flags.awaits_ack.store(false, Relaxed);
        assert!(!must_yield(&data), "the heartbeat has arrived");
    }

    #[test]
    fn a_window_is_blocked_until_quinn_sends_what_it_has_asked_for() {
        let now = Instant::now();
        let mut window = new_window(now);
        assert!(!window.is_blocked());
        window.window();
        assert!(window.is_blocked());
        window.on_sent(now, 1_200, 0);
        assert!(!window.is_blocked());
    }

    #[test]
    fn an_acknowledgement_allows_one_extra_ping_after_a_silence() {
        let began = Instant::now();
        let [before, acknowledged, after] = [1, 2, 3].map(|step| began + step * YIELD_TIME);
        let mut window = new_window(began);
        window.acks.note(began, acknowledged);
        window.on_end_acks(acknowledged, 1_200, false, Some(0));
        assert!(!window.take_extra_ping(before), "acknowledgements still arrive");
        assert!(window.take_extra_ping(after));
        assert!(!window.take_extra_ping(after), "the first ping has got no answer");
    }

    #[test]
    fn a_window_that_yields_has_no_extra_ping() {
        let began = Instant::now();
        let mut window = new_window(began);
        window.allow_extra_ping();
        window.give_way(began);
        assert!(!window.take_extra_ping(began + YIELD_TIME / 2));
        assert!(window.take_extra_ping(began + 2 * YIELD_TIME));
    }

    #[test]
    fn a_cut_does_not_stretch_the_ack_timeout() {
        let began = Instant::now();
        let mut window = new_window(began);
        let at_first = window.ack_timeout();
        window.acks.note(began, began + Duration::from_secs(4));
        assert_eq!(window.ack_timeout(), at_first);
        window.acks.note(began, began + INITIAL_RTT / 2);
        assert!(window.ack_timeout() < at_first);
    }

    #[test]
    fn bound_yield_time() {
        let began = Instant::now();
        let mut window = new_window(began);
        let mut threshold_after = |now| {
            window.give_way(now);
            assert_eq!(window.window(), 2 * 1_200);
            window.cubic.metrics().ssthresh
        };
        let first = threshold_after(began);
        assert_eq!(threshold_after(began + YIELD_TIME / 2), first, "it still yields");
        assert!(threshold_after(began + 2 * YIELD_TIME) < first);
    }

    #[test]
    fn bound_path_age_max() {
        let (began, short, long) = (Instant::now(), Duration::from_millis(1), PATH_AGE_MAX / 8);
        let mut acks = Acks::new(began);
        acks.note(began, began + short);
        let mut time_in_queue = |now: Instant| {
            acks.note(now - long, now);
            acks.last - acks.without_queue
        };
        let expired = began + short + PATH_AGE_MAX;
        assert_eq!(time_in_queue(expired), long.saturating_sub(short));
        assert_eq!(time_in_queue(expired + short), Duration::ZERO);
    }

    #[test]
    fn bound_initial_window_datagrams() {
        let now = Instant::now();
        let mut window = new_window(now);
        assert_eq!(window.window(), INITIAL_WINDOW_DATAGRAMS * 1_200);
        window.on_mtu_update(4_000);
        assert_eq!(window.window(), INITIAL_WINDOW_DATAGRAMS * 4_000);
        window.on_congestion_event(now, now, false, 0);
        let after_loss = window.window();
        window.on_mtu_update(6_500);
        assert_eq!(window.window(), after_loss);
    }
}
