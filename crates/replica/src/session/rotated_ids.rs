//! Session ids that a login replaced recently. A concurrent request with such an id must not give
//! its browser yet another id. A browser that never received its new id must be able to continue.

use std::collections::{HashMap, VecDeque};

use session::{SessionKey, Time};

use crate::limits::{ROTATED_IDS_MAX, ROTATION_MS};

/// Replaced ids that requests still sent, each with the time of the first such request.
///
/// Invariant: both fields hold the same keys, at most [`ROTATED_IDS_MAX`].
#[derive(Debug, Default)]
pub(crate) struct RotatedIds {
    first: HashMap<SessionKey, Time>,
    order: VecDeque<SessionKey>,
}

impl RotatedIds {
    /// True if a request with this replaced id may have started before its browser received the new
    /// one.
    pub(crate) fn is_recent(&mut self, key: SessionKey, now: Time) -> bool {
        if let Some(first) = self.first.get(&key) {
            return now.since(*first) < ROTATION_MS;
        }
        if self.order.len() >= ROTATED_IDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.first.remove(&oldest);
        }
        self.first.insert(key, now);
        self.order.push_back(key);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_recent_for_a_while_after_it_was_seen_first() {
        let mut rotated = RotatedIds::default();
        let key = SessionKey([7; 16]);
        assert!(rotated.is_recent(key, Time(1_000)));
        assert!(rotated.is_recent(key, Time(999 + ROTATION_MS)));
        assert!(!rotated.is_recent(key, Time(1_000 + ROTATION_MS)));
        assert!(rotated.is_recent(SessionKey([8; 16]), Time(1_000 + ROTATION_MS)), "another one");
    }

    #[test]
    fn the_oldest_are_forgotten_first() {
        let mut rotated = RotatedIds::default();
        for number in 0..ROTATED_IDS_MAX + 1 {
            let mut key = [0; 16];
            key[..8].copy_from_slice(&(number as u64).to_be_bytes());
            rotated.is_recent(SessionKey(key), Time(0));
        }
        assert_eq!((rotated.first.len(), rotated.order.len()), (ROTATED_IDS_MAX, ROTATED_IDS_MAX));
        assert!(!rotated.first.contains_key(&SessionKey([0; 16])));
    }
}
