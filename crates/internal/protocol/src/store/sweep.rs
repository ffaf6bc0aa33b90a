//! Removing expired sessions and tombstones.

use session::{SKEW_MS_MAX, Session, SessionKey, Time};

use super::Store;

impl Store {
    /// Removes sessions that are idle for too long by their own data, and tombstones past their
    /// deadline. Examines at most `max` of each. Returns the removed sessions.
    // Rules keep-tombstones (T3), forget-idle (E2).
    pub fn sweep(&mut self, now: Time, max: usize) -> Vec<(SessionKey, Box<Session>)> {
        let expired = self.sweep_sessions(now, max);
        self.sweep_tombstones(now, max);
        expired
    }

    /// True if a sweep has something to examine.
    pub(crate) fn is_sweep_due(&self, now: Time) -> bool {
        self.due.iter().next().is_some_and(|(due, _)| *due < now)
            || self.tombstones_due < now.minus(2 * SKEW_MS_MAX)
    }

    fn sweep_sessions(&mut self, now: Time, max: usize) -> Vec<(SessionKey, Box<Session>)> {
        let mut expired = Vec::new();
        for _ in 0..max {
            let Some(&(due, key)) = self.due.iter().next().filter(|(due, _)| *due < now) else {
                break;
            };
            let Some(index) = self.index(key.slot()) else {
                break;
            };
            let Some(entry) = self.slots[index].sessions.get_mut(key) else {
                break;
            };
            let next = entry.session.purge_after();
            if next >= now {
                entry.due = next;
                self.due.remove((due, key));
                self.due.insert((next, key));
                continue;
            }
            if let Some(session) = self.forget_session(index, key) {
                expired.push((key, session));
            }
        }
        expired
    }

    // Rule keep-tombstones (T3): keep a tombstone until no node can hold the session alive,
    // whatever its clock says.
    fn sweep_tombstones(&mut self, now: Time, max: usize) {
        let cutoff = now.minus(2 * SKEW_MS_MAX);
        if self.tombstones_due >= cutoff {
            return;
        }
        let mut left = max;
        self.tombstones_due = Time(u64::MAX);
        for index in 0..self.slots.len() {
            let tombstones = &mut self.slots[index].tombstones;
            if left > 0 && tombstones.earliest().is_some_and(|earliest| earliest < cutoff) {
                let removed = tombstones.remove_before(cutoff, left);
                left -= removed.len();
                for (key, tombstone) in removed {
                    let slot = &mut self.slots[index];
                    slot.ended_until = slot.ended_until.max(tombstone.deadline);
                    self.note_removed(index, key, tombstone);
                }
            }
            if let Some(earliest) = self.slots[index].tombstones.earliest() {
                self.tombstones_due = self.tombstones_due.min(earliest);
            }
        }
    }
}
