//! The keys that have changed, and how far a log on disk has them.

use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, Delta, DeltaBody, HybridClock, SessionKey, Slot, Time, Tombstone,
    VersionVector,
};

use super::{StateRef, Store};
use crate::limits::{JOURNAL_BATCH_KEYS, JOURNAL_KEYS_MAX, SYNC_WAIT_MS};
use crate::persistence::{Changes, LogRecord};

/// Changes are taken in numbered parts. Invariant: `synced <= taken`, `awaited <= taken + 1`.
#[derive(Clone, Default, Hash)]
pub(crate) struct Journal {
    keys: Vec<SessionKey>,
    /// False if only a checker reads it.
    is_for_log: bool,
    has_overflowed: bool,
    /// The last part that was taken.
    taken: u64,
    /// The last part that a confirmation depends on.
    awaited: u64,
    /// The last part for which a sync was requested.
    requested: u64,
    /// The last part that is on the disk.
    synced: u64,
    /// Since when an awaited part has waited without any sync.
    waits_since: Option<Time>,
    /// True if the disk has failed or hangs, until the next sync.
    is_failing: bool,
}

impl Journal {
    pub(super) fn note(&mut self, key: SessionKey) {
        if self.keys.len() < JOURNAL_KEYS_MAX || !self.is_for_log {
            self.keys.push(key);
        } else {
            self.has_overflowed = true;
        }
    }

    const fn is_long(&self) -> bool {
        self.keys.len() >= JOURNAL_BATCH_KEYS
    }

    /// Confirmations wait for all changes so far.
    pub(crate) fn await_all(&mut self) {
        self.awaited = self.taken + u64::from(!self.keys.is_empty());
    }

    /// The part for which a confirmation must wait now.
    pub(crate) fn awaited(&self) -> Option<u64> {
        Some(self.awaited).filter(|part| !self.has_synced(*part))
    }

    pub(crate) const fn has_synced(&self, part: u64) -> bool {
        part <= self.synced
    }

    pub(crate) const fn is_failing(&self) -> bool {
        self.is_failing
    }

    pub(crate) fn handle_tick(&mut self, now: Time) {
        if self.awaited().is_some() {
            self.is_failing |= now.since(*self.waits_since.get_or_insert(now)) >= SYNC_WAIT_MS;
        }
    }
}

impl Store {
    /// Keeps a journal of changed keys from now on. The caller must drain it.
    pub fn keep_journal(&mut self) {
        self.journal = Some(Journal::default());
    }

    /// Keys that changed since the last call, in order, with repetitions.
    pub fn drain_journal(&mut self) -> Vec<SessionKey> {
        self.journal.as_mut().map(|journal| std::mem::take(&mut journal.keys)).unwrap_or_default()
    }

    /// A log has the present content, and takes the changes from now on.
    pub fn keep_log(&mut self) {
        self.journal = Some(Journal { is_for_log: true, ..Journal::default() });
    }

    /// The journal, if a log takes it.
    pub(crate) fn log_journal(&mut self) -> Option<&mut Journal> {
        self.journal.as_mut().filter(|journal| journal.is_for_log)
    }

    /// True once for each part of the changes that must be synced without delay.
    pub fn poll_sync_request(&mut self) -> bool {
        let Some(journal) = self.log_journal() else { return false };
        let due = if journal.is_long() { journal.taken + 1 } else { journal.awaited };
        let is_new = due > journal.taken.max(journal.requested);
        journal.requested = due;
        is_new
    }

    /// True if the changes must be taken without delay: they are awaited, or many.
    #[must_use]
    pub fn has_due_changes(&self) -> bool {
        self.has_awaited_changes() || self.journal.as_ref().is_some_and(Journal::is_long)
    }

    /// True if a confirmation waits for changes that are not synced.
    #[must_use]
    pub fn has_awaited_changes(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.awaited().is_some())
    }

    /// Takes the changes for the log.
    // Rule log-whole-states (J1).
    pub fn take_changes(&mut self) -> Changes {
        let mut without_log = Journal::default();
        let journal = self.log_journal().unwrap_or(&mut without_log);
        journal.taken += 1;
        let number = journal.taken;
        let is_awaited = journal.awaited().is_some();
        let is_complete = !std::mem::take(&mut journal.has_overflowed);
        let mut keys = std::mem::take(&mut journal.keys);
        keys.sort_unstable();
        keys.dedup();
        let nothing = VersionVector::new();
        let record =
            |key| self.extract(key, &nothing).map_or(LogRecord::Dropped(key), LogRecord::Stored);
        Changes { number, records: keys.into_iter().map(record).collect(), is_awaited, is_complete }
    }

    /// The changes up to this number are on the disk, or there is no log that could lack them.
    pub fn handle_synced(&mut self, number: u64) {
        if let Some(journal) = self.log_journal() {
            journal.synced = number.clamp(journal.synced, journal.taken);
            journal.waits_since = None;
            journal.is_failing = false;
        }
    }

    /// The log can be neither written nor deleted. Logouts fail until the next sync.
    pub fn handle_log_stuck(&mut self) {
        if let Some(journal) = self.log_journal() {
            journal.is_failing = true;
        }
    }

    /// The records that make up one slot, for a new log.
    #[must_use]
    pub fn records_of(&self, slot: Slot) -> Vec<LogRecord> {
        let nothing = VersionVector::new();
        let record = |(key, state)| match state {
            StateRef::Alive(session) => LogRecord::Stored(session.extract(key, &nothing)),
            StateRef::Ended(end) => LogRecord::Stored(Delta { key, body: DeltaBody::End(end) }),
        };
        let slot = self.index(slot).map(|index| &self.slots[index]);
        slot.into_iter().flat_map(|slot| slot.after(None)).map(record).collect()
    }

    /// Replaces what is under the record's key, whatever the time: the sweep expires it. Returns
    /// false if no store of this shard can have written the record.
    pub(crate) fn load(&mut self, record: LogRecord) -> bool {
        let (LogRecord::Stored(Delta { key, .. }) | LogRecord::Dropped(key)) = record;
        let Some(index) = self.index(key.slot()) else { return false };
        self.remove(index, key);
        let LogRecord::Stored(Delta { body, .. }) = record else { return true };
        match body {
            DeltaBody::End(tombstone) => self.put_tombstone(index, key, tombstone),
            DeltaBody::Fragment(whole) => match whole.into_session() {
                Some(session) => self.put_session(index, key, Box::new(session)),
                None => return false,
            },
        }
        true
    }

    /// Drops the sessions of a slot, and keeps the ends. Returns the number of sessions.
    // Rule set-aside-at-start (J4).
    pub fn discard_sessions(&mut self, slot: Slot, now: Time) -> usize {
        let Some(index) = self.index(slot) else { return 0 };
        let keys: Vec<SessionKey> = self.slots[index].sessions.iter().map(|it| it.key).collect();
        for key in &keys {
            self.remove(index, *key);
        }
        // Peers refuse the ends of a clock that was far ahead.
        let is_ahead = |(key, end): &(SessionKey, Tombstone)| {
            !end.is_well_formed(now)
                || key.is_user() && HybridClock::is_skewed(end.signed_out_at(), now)
        };
        let ahead: Vec<_> = self.slots[index].tombstones.after(None).filter(is_ahead).collect();
        for (key, end) in ahead {
            let deadline = now.plus(ABSOLUTE_TIMEOUT_MS_MAX);
            self.put_tombstone(index, key, Tombstone { deadline, ..end });
        }
        keys.len()
    }
}

#[cfg(test)]
mod tests {
    use session::EndReason;

    use super::*;
    use crate::fixtures::{NOW, key, session, store, whole, written};

    fn end(key: SessionKey, reason: EndReason) -> Delta {
        Delta { key, body: DeltaBody::End(session(1, NOW).end(reason)) }
    }

    fn logged() -> Store {
        let mut store = store();
        store.keep_log();
        store
    }

    /// Tests rule log-whole-states (J1).
    #[test]
    fn the_changes_rebuild_the_store() {
        let (mut original, mut copy) = (logged(), store());
        let mut follow = |original: &mut Store| {
            let records = original.take_changes().records;
            let count = records.len();
            assert!(records.into_iter().all(|record| copy.load(record)));
            assert_eq!((copy.root(), copy.bytes()), (original.root(), original.bytes()));
            count
        };
        for number in 0..3 {
            original.apply(whole(&session(1, NOW), key(0, number)), NOW);
        }
        original.apply(whole(&written(session(1, NOW), 2, NOW, 9), key(0, 0)), NOW);
        assert_eq!(follow(&mut original), 3, "each key once");
        original.apply(end(key(0, 1), EndReason::Logout), NOW);
        assert_eq!(follow(&mut original), 1);
        original.sweep(NOW.plus(700_000), 100);
        assert_eq!(follow(&mut original), 2);
        assert_eq!(follow(&mut original), 0);
    }

    #[test]
    fn only_ends_that_matter_ask_for_a_sync() {
        let mut store = logged();
        store.apply(whole(&session(1, NOW), key(0, 0)), NOW);
        store.apply(end(key(0, 1), EndReason::Evicted), NOW);
        assert!(!store.poll_sync_request());
        store.apply(end(key(0, 2), EndReason::Logout), NOW);
        assert!(store.poll_sync_request());
        store.apply(end(key(0, 3), EndReason::Logout), NOW);
        assert!(!store.poll_sync_request(), "they share one sync");
        assert!(store.take_changes().is_awaited);
        store.apply(end(key(0, 4), EndReason::Rotated), NOW);
        assert!(store.poll_sync_request());
    }

    #[test]
    fn bound_journal_batch_keys() {
        let mut store = logged();
        let mut requests = Vec::new();
        for count in 1..=2 * JOURNAL_BATCH_KEYS {
            store.log_journal().expect("a journal").note(key(0, 0));
            requests.extend(store.poll_sync_request().then_some(count));
        }
        assert_eq!(requests, [JOURNAL_BATCH_KEYS]);
        assert!(store.has_due_changes() && !store.take_changes().is_awaited);
        assert!(!store.has_due_changes());
    }

    #[test]
    fn bound_journal_keys_max() {
        let mut store = logged();
        let mut is_complete = |count| {
            let journal = store.log_journal().expect("a journal");
            (0..count).for_each(|_| journal.note(key(0, 0)));
            store.take_changes().is_complete
        };
        assert!(!is_complete(JOURNAL_KEYS_MAX + 1));
        assert!(is_complete(JOURNAL_KEYS_MAX));
    }

    /// Tests rule set-aside-at-start (J4).
    #[test]
    fn a_discard_keeps_the_ends_in_a_form_that_peers_accept() {
        let mut store = logged();
        store.apply(whole(&session(1, NOW), key(0, 0)), NOW);
        store.apply(end(key(0, 1), EndReason::Logout), NOW);
        let year_before = NOW.minus(365 * 24 * 3_600_000);
        assert_eq!(store.discard_sessions(key(0, 0).slot(), year_before), 1);
        assert_eq!(store.get(key(0, 0)), None);
        let Some(StateRef::Ended(kept)) = store.get(key(0, 1)) else { panic!("the end is gone") };
        assert!(kept.is_well_formed(year_before));
    }
}
