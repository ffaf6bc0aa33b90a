//! Passes the events of all shards to the application.

use session::SessionKey;
use tokio::sync::broadcast;

use super::Driver;
use crate::limits::EVENTS_WAITING_MAX;

/// An event for the applications on this node.
#[derive(Clone, Debug)]
pub(crate) enum Report {
    Changed(protocol::SessionEvent),
    /// A client still had the session. `namespace` is the name of the application that it asked.
    Lost {
        key: SessionKey,
        namespace: String,
    },
}

impl Driver {
    /// Subscribes to session events.
    pub(crate) fn session_events(&self) -> broadcast::Receiver<Report> {
        let events = self.session_events.get_or_init(|| broadcast::Sender::new(EVENTS_WAITING_MAX));
        let received = events.subscribe();
        self.call_all(|node, _| node.report_sessions());
        received
    }

    /// Reports an event to the application, if it has subscribed.
    pub(crate) fn report(&self, event: Report) {
        if let Some(events) = self.session_events.get() {
            // All receivers may have been dropped.
            let _ = events.send(event);
        }
    }
}
