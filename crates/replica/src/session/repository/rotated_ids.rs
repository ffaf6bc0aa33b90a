//! Session ids that a login replaced recently. A concurrent request with such an id must not give
//! its browser yet another id. A browser that never received its new id must be able to continue.

use std::collections::{HashMap, VecDeque};

use session::{SessionKey, Time};

use crate::limits::ROTATED_IDS_MAX;

/// Replaced ids that requests still sent, each with the time of the first such request.
///
/// Invariant: both fields hold the same keys, at most [`ROTATED_IDS_MAX`].
#[derive(Debug, Default)]
pub(crate) struct RotatedIds {
    first: HashMap<SessionKey, Time>,
    order: VecDeque<SessionKey>,
}

impl RotatedIds {
    /// The time since the first request with this replaced id, which may be the present one.
    pub(crate) fn age_ms(&mut self, key: SessionKey, now: Time) -> u64 {
        if let Some(first) = self.first.get(&key) {
            return now.since(*first);
        }
        if self.order.len() >= ROTATED_IDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.first.remove(&oldest);
        }
        self.first.insert(key, now);
        self.order.push_back(key);
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_an_id_counts_from_its_first_request() {
        let mut rotated = RotatedIds::default();
        let key = SessionKey([7; 16]);
        assert_eq!(rotated.age_ms(key, Time(1_000)), 0);
        assert_eq!(rotated.age_ms(key, Time(1_500)), 500);
        assert_eq!(rotated.age_ms(key, Time(61_000)), 60_000);
        assert_eq!(rotated.age_ms(SessionKey([8; 16]), Time(61_000)), 0, "another one");
    }

    #[test]
    fn the_oldest_are_forgotten_first() {
        let mut rotated = RotatedIds::default();
        for number in 0..ROTATED_IDS_MAX + 1 {
            let mut key = [0; 16];
            key[..8].copy_from_slice(&(number as u64).to_be_bytes());
            rotated.age_ms(SessionKey(key), Time(0));
        }
        assert_eq!((rotated.first.len(), rotated.order.len()), (ROTATED_IDS_MAX, ROTATED_IDS_MAX));
        assert!(!rotated.first.contains_key(&SessionKey([0; 16])));
    }
}
