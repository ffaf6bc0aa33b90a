//! Ends the silence of a connection soon after the network is back.
//!
//! QUIC doubles the time between its probes, and takes an acknowledgement that a cut has delayed
//! for a long round trip. quinn limits neither. So after a cut of four seconds, a connection could
//! stay silent for four more, although the peer counts as reachable. A connection that waits for
//! an acknowledgement, and has got none lately, therefore sends a ping beside each heartbeat.
//!
//! quinn sends no acknowledgements while data waits for its own window. So two ends with a backlog
//! can wait for each other after every window. Extra pings carry those acknowledgements.
//!
//! Pings do not always help: they carry waiting data, and may be too large for a new path. If only
//! the data connection stays silent, the link is therefore replaced.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use quinn::{Connection, VarInt};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::limits::{CONNECTION_WINDOW_BYTES, DATA_STALL_MAX, STALL_CHECK_INTERVAL};
use crate::link::window::Window;

/// Sends a frame that the peer must acknowledge.
pub(crate) fn ping(connection: &Connection) {
    // quinn has no ping. Growing the receive window by a byte sends a frame; shrinking it again
    // sends nothing.
    for bytes in [CONNECTION_WINDOW_BYTES + 1, CONNECTION_WINDOW_BYTES] {
        connection.set_receive_window(VarInt::from_u32(bytes));
    }
}

/// Sends an extra ping if the peer's acknowledgement is overdue. Ends when the window has stayed
/// open for a while, because a window that is still small soon fills again.
async fn ping_while_blocked(data: &Connection) {
    let mut window = Window::of(data);
    let mut last_blocked = Instant::now();
    while last_blocked.elapsed() < STALL_CHECK_INTERVAL {
        let since = Instant::now();
        sleep(window.ack_timeout()).await;
        window = Window::of(data);
        if window.is_blocked() {
            last_blocked = Instant::now();
            if window.take_extra_ping(since) {
                window.open_for_a_ping();
                ping(data);
            }
        }
    }
}

/// Finds the stalled connections of a link.
#[derive(Debug)]
pub(crate) struct StallWatch {
    checked: Instant,
    /// Since when the data connection waits, while the control connection works.
    data_waits_since: Instant,
    /// Reports that the data connection has stalled with a backlog.
    backlog: Arc<Notify>,
}

impl StallWatch {
    pub(crate) fn new(now: Instant) -> Self {
        Self { checked: now, data_waits_since: now, backlog: Arc::default() }
    }

    /// The task that sends the extra pings. It never ends, and needs no timer without a stall.
    pub(crate) fn extra_pings(&self, data: Connection) -> impl Future<Output = ()> + use<> {
        let backlog = self.backlog.clone();
        async move {
            loop {
                backlog.notified().await;
                ping_while_blocked(&data).await;
            }
        }
    }

    /// Pings each stalled connection. Returns false if the link must be replaced.
    pub(crate) fn check(&mut self, control: &Connection, data: &Connection) -> bool {
        let now = Instant::now();
        let Some(since) = self.begin_check(now) else { return true };
        let [control_window, data_window] = [control, data].map(Window::of);
        if data_window.waits_since(since) && data_window.is_blocked() {
            // The ping below may cross the peer's ping, and then neither acknowledges the other.
            data_window.allow_extra_ping();
            self.backlog.notify_one();
        }
        for (connection, window) in [(control, &control_window), (data, &data_window)] {
            // On a quiet connection that has just sent something, the ping is needless.
            if window.waits_since(since) {
                window.open_for_a_ping();
                ping(connection);
            }
        }
        data_window.make_room_for(&control_window, since);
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
}
