//! The latest events of the demo, numbered, for its page.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::Mutex;
use serde::Serialize;

/// Number of events kept. The page polls several times a second for new ones.
const EVENTS_MAX: usize = 200;

/// An event.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Event {
    /// Counts up from 1.
    number: u64,
    /// Milliseconds since the demo started.
    at_ms: u64,
    /// The node concerned.
    node: String,
    text: String,
}

/// The latest events.
pub(super) struct Journal {
    start: Instant,
    events: Mutex<VecDeque<Event>>,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), events: Mutex::default() }
    }

    pub(super) fn add(&self, node: &str, text: impl Into<String>) {
        let (at_ms, node, text) = (self.now_ms(), node.to_owned(), text.into());
        let mut events = self.events.lock();
        let number = events.back().map_or(1, |last| last.number + 1);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(Event { number, at_ms, node, text });
    }

    /// Events after `number`, oldest first.
    pub(super) fn after(&self, number: u64) -> Vec<Event> {
        self.events.lock().iter().filter(|event| event.number > number).cloned().collect()
    }

    /// Milliseconds since the demo started.
    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_events_are_kept_and_queried_by_number() {
        let journal = Journal::new();
        for index in 0..EVENTS_MAX + 5 {
            journal.add("n1", index.to_string());
        }
        assert_eq!(journal.after(0).len(), EVENTS_MAX);
        let last = journal.after(EVENTS_MAX as u64 + 4);
        assert_eq!(last.len(), 1);
        assert_eq!(last[0].text, (EVENTS_MAX + 4).to_string());
    }
}
