//! Future events, in the order in which they happen.

use std::collections::BTreeMap;

/// Events by time, in microseconds. Simultaneous events keep the order in which they were added.
pub(crate) struct EventQueue<E> {
    events: BTreeMap<(u64, u64), E>,
    sequence: u64,
}

impl<E> EventQueue<E> {
    pub(crate) const fn new() -> Self {
        Self { events: BTreeMap::new(), sequence: 0 }
    }

    pub(crate) fn push(&mut self, at_us: u64, event: E) {
        self.sequence += 1;
        self.events.insert((at_us, self.sequence), event);
    }

    /// Takes the next event and its time, unless it happens after `until_us`.
    pub(crate) fn pop(&mut self, until_us: u64) -> Option<(u64, E)> {
        let next = self.events.first_entry().filter(|next| next.key().0 <= until_us)?;
        Some((next.key().0, next.remove()))
    }
}
