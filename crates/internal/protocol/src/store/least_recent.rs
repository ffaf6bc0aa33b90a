//! Finds the anonymous session of a slot that was used least recently.
//!
//! An index of all sessions would cost memory, and time in every write. Instead, a search of the
//! slot keeps a few candidates, and the next search follows when they are gone or used again.

use session::{Session, SessionKey, Slot, Time};

use super::Store;

/// A search keeps one of this many sessions, so an eviction costs the same in a slot of any size.
const SESSIONS_PER_CANDIDATE: usize = 32;

/// It keeps this many more, so that a small slot is not searched for each eviction.
const CANDIDATES_MIN: usize = 4;

/// When an anonymous session was last used. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LastUse {
    pub(crate) time: Time,
    pub(crate) key: SessionKey,
}

impl LastUse {
    /// `None` if a user is signed in.
    fn of(key: SessionKey, session: &Session) -> Option<Self> {
        // The last access lags by up to a minute (rule E1), but every write has a stamp.
        let time = session.last_access.max(session.version.newest().time());
        session.header.user.is_none().then_some(Self { time, key })
    }
}

/// The slot must be searched, and the budget for that is spent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BudgetSpent;

/// The result of the last search of a slot.
#[derive(Clone, Hash)]
pub(super) struct Candidates {
    /// The least recent first. Their sessions may have been used again or removed since.
    listed: Vec<LastUse>,
    listed_max: usize,
    /// Invariant: no listed use is later, and no session that is not listed has an earlier one.
    /// `None` if all are listed.
    first_unlisted: Option<LastUse>,
}

impl Candidates {
    const fn new(sessions: usize) -> Self {
        let listed_max = CANDIDATES_MIN + sessions / SESSIONS_PER_CANDIDATE;
        Self { listed: Vec::new(), listed_max, first_unlisted: None }
    }

    /// Lists a session, if it is among the least recently used.
    pub(super) fn offer(&mut self, key: SessionKey, session: &Session) {
        let Some(used) = LastUse::of(key, session) else { return };
        if self.first_unlisted.is_some_and(|first| first <= used) {
            return;
        }
        if let Err(position) = self.listed.binary_search(&used) {
            self.listed.insert(position, used);
        }
        if self.listed.len() > self.listed_max {
            self.first_unlisted = self.listed.pop();
        }
    }
}

impl Store {
    /// The slots that have live sessions.
    pub(crate) fn slots_in_use(&self) -> impl Iterator<Item = Slot> {
        self.slots.iter().filter_map(|slot| Some(slot.sessions.iter().next()?.key.slot()))
    }

    /// The least recently used anonymous session of the slot. A search takes the sessions that it
    /// examines from `budget`.
    // Rule memory-pressure (M1).
    pub(crate) fn least_recent(
        &mut self,
        slot: Slot,
        budget: &mut usize,
    ) -> Result<Option<LastUse>, BudgetSpent> {
        let Some(index) = self.index(slot) else { return Ok(None) };
        let slot = &mut self.slots[index];
        if let Some(candidates) = &mut slot.candidates {
            while let Some(&first) = candidates.listed.first() {
                let entry = slot.sessions.get(first.key);
                if entry.and_then(|entry| LastUse::of(entry.key, &entry.session)) == Some(first) {
                    return Ok(Some(first));
                }
                candidates.listed.remove(0);
                if let Some(entry) = entry {
                    candidates.offer(entry.key, &entry.session);
                }
            }
            if candidates.first_unlisted.is_none() {
                return Ok(None);
            }
        }
        if *budget == 0 {
            return Err(BudgetSpent);
        }
        *budget = budget.saturating_sub(slot.sessions.len());
        let candidates = slot.candidates.insert(Box::new(Candidates::new(slot.sessions.len())));
        for entry in slot.sessions.iter() {
            candidates.offer(entry.key, &entry.session);
        }
        Ok(candidates.listed.first().copied())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use session::{Delta, DeltaBody, EndReason, UserName};

    use super::*;
    use crate::fixtures::{NOW, key, session, store, whole, written};
    use crate::limits::EVICT_SEARCH_MAX;

    #[test]
    fn bound_evict_search_max() {
        let mut store = store();
        for number in 0..EVICT_SEARCH_MAX as u32 {
            store.apply(whole(&session(1, NOW), key(0, number)), NOW);
        }
        store.apply(whole(&session(1, NOW), key(1, 0)), NOW);
        let first_of = |slot| Ok(Some(LastUse { time: NOW, key: key(slot, 0) }));
        let mut tick = || {
            let mut budget = EVICT_SEARCH_MAX;
            [0, 1].map(|slot| store.least_recent(key(slot, 0).slot(), &mut budget))
        };
        assert_eq!(tick(), [first_of(0), Err(BudgetSpent)]);
        assert_eq!(tick(), [first_of(0), first_of(1)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// Tests rule memory-pressure (M1): copies arrive in any order of their reads and writes.
        #[test]
        fn the_least_recently_used_anonymous_session_is_found(
            steps in prop::collection::vec((0_u8..5, 0_u32..60, 0_u64..1_000), 0..200),
        ) {
            let now = NOW.plus(1_000);
            let mut store = store();
            let mut uses: BTreeMap<SessionKey, Time> = BTreeMap::new();
            for (step, number, ms) in steps {
                let key = key(0, number);
                let time = NOW.plus(ms);
                if step == 0 {
                    let expected = uses.iter().map(|(&key, &time)| LastUse { time, key }).min();
                    prop_assert_eq!(store.least_recent(key.slot(), &mut 1), Ok(expected));
                    if let Some(LastUse { key, .. }) = expected {
                        let body = DeltaBody::End(session(1, NOW).end(EndReason::Evicted));
                        store.apply(Delta { key, body }, now);
                        uses.remove(&key);
                    }
                    continue;
                }
                let mut copy = store.session(key).cloned().unwrap_or_else(|| session(1, NOW));
                copy.header.user = UserName::new("ada").ok().filter(|_| number < 10);
                if step < 3 {
                    copy.last_access = time;
                } else {
                    copy = written(copy, 1, time, 1);
                }
                store.apply(whole(&copy, key), now);
                if number >= 10 && store.session(key).is_some() {
                    uses.entry(key).and_modify(|used| *used = time.max(*used)).or_insert(time);
                }
            }
        }
    }
}
