//! Ends the silence of a connection soon after the network is back.
//!
//! QUIC doubles the time between its probes, and takes an acknowledgement that a cut has delayed
//! for a long round trip. quinn limits neither. So after a cut of four seconds, a connection could
//! stay silent for four more, although the peer counts as reachable. A connection that waits for
//! an acknowledgement, and has got none lately, therefore sends a ping beside each heartbeat.
//!
//! That does not always help. A ping carries waiting data, and may be too large for a new path. And
//! quinn sends no acknowledgements while its own window is full, so both ends can wait for each
//! other. If only the data connection stays silent, the link is therefore replaced.

use std::any::Any;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn::{Connection, VarInt};
use quinn_proto::RttEstimator;

use crate::limits::{
    CONNECTION_WINDOW_BYTES, DATA_STALL_MAX, INITIAL_WINDOW_BYTES, STALL_CHECK_INTERVAL,
};

/// Sends a frame that the peer must acknowledge.
pub(crate) fn ping(connection: &Connection) {
    // quinn has no ping. Growing the receive window by a byte sends a frame; shrinking it again
    // sends nothing.
    for bytes in [CONNECTION_WINDOW_BYTES + 1, CONNECTION_WINDOW_BYTES] {
        connection.set_receive_window(VarInt::from_u32(bytes));
    }
}

/// Finds the stalled connections of a link.
#[derive(Debug)]
pub(crate) struct StallWatch {
    checked: Instant,
    /// Since when the data connection waits, while the control connection works.
    data_waits_since: Instant,
}

impl StallWatch {
    pub(crate) fn new(now: Instant) -> Self {
        Self { checked: now, data_waits_since: now }
    }

    /// Pings each stalled connection. Returns false if the link must be replaced.
    pub(crate) fn check(&mut self, control: &Connection, data: &Connection) -> bool {
        let now = Instant::now();
        let Some(since) = self.begin_check(now) else { return true };
        let [control_window, data_window] = [control, data].map(Window::of);
        for (connection, window) in [(control, &control_window), (data, &data_window)] {
            // On a quiet connection that has just sent something, the ping is needless.
            if window.waits_since(since) {
                window.flags.may_pass.store(true, Relaxed);
                ping(connection);
            }
        }
        // Between rare checks, the data connection may have been idle.
        let is_watched = now - since < DATA_STALL_MAX / 2;
        if !is_watched
            || control_window.waits_since(since)
            || !data_window.waits_since(self.data_waits_since)
        {
            self.data_waits_since = now;
        }
        now - self.data_waits_since < DATA_STALL_MAX
    }

    /// Returns the time of the last check, if the next one is due.
    fn begin_check(&mut self, now: Instant) -> Option<Instant> {
        (now >= self.checked + STALL_CHECK_INTERVAL).then(|| mem::replace(&mut self.checked, now))
    }
}

/// Gives each connection the congestion window that a [`StallWatch`] needs.
pub(crate) struct WindowFactory;

impl ControllerFactory for WindowFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let mut config = CubicConfig::default();
        config.initial_window(INITIAL_WINDOW_BYTES);
        let cubic = Arc::new(config).build(now, current_mtu);
        Box::new(Window { cubic, answered: now, flags: Arc::default() })
    }
}

/// quinn's congestion control, unchanged except for pings.
struct Window {
    cubic: Box<dyn Controller>,
    /// When the newest acknowledgement would have come, had nothing delayed it.
    answered: Instant,
    /// quinn hands out only copies of a window. They share these.
    flags: Arc<Flags>,
}

#[derive(Default)]
struct Flags {
    awaits_ack: AtomicBool,
    may_pass: AtomicBool,
}

impl Window {
    /// A copy of the connection's window.
    fn of(connection: &Connection) -> Box<Self> {
        let window = connection.congestion_state().into_any().downcast();
        window.expect("all connections have the settings of this crate")
    }

    /// True if an acknowledgement is missing, and nothing has been answered since that time.
    fn waits_since(&self, time: Instant) -> bool {
        self.flags.awaits_ack.load(Relaxed) && self.answered < time
    }
}

impl Controller for Window {
    /// quinn asks before each datagram that needs an acknowledgement, so one answer without a
    /// limit lets at most one pass. Its statistics ask too, which costs or loses one ping.
    fn window(&self) -> u64 {
        self.flags.awaits_ack.store(true, Relaxed);
        if self.flags.may_pass.swap(false, Relaxed) { u64::MAX } else { self.cubic.window() }
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.answered = self.answered.max(sent + rtt.min());
        self.cubic.on_ack(now, sent, bytes, idle, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.flags.awaits_ack.store(in_flight > 0, Relaxed);
        self.cubic.on_end_acks(now, in_flight, idle, largest);
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.cubic.on_congestion_event(now, sent, persistent, lost);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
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

    #[test]
    fn bound_stall_check_interval() {
        let began = Instant::now();
        let mut watch = StallWatch::new(began);
        let after = |halves| began + STALL_CHECK_INTERVAL * halves / 2;
        let checks = [1, 2, 3, 4].map(|halves| watch.begin_check(after(halves)));
        assert_eq!(checks, [None, Some(began), None, Some(after(2))]);
    }

    #[test]
    fn a_ping_opens_the_window_for_one_datagram() {
        let window = Arc::new(WindowFactory).build(Instant::now(), 1_200);
        let copy = window.clone_box().into_any().downcast::<Window>().unwrap();
        copy.flags.may_pass.store(true, Relaxed);
        assert_eq!([window.window(), window.window()], [u64::MAX, INITIAL_WINDOW_BYTES]);
    }
}
