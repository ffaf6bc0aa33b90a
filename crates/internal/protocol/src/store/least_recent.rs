//! Finds the session of a slot that is evicted first: the least recently used one of the lowest class.
//!
//! An index of all sessions would cost memory, and time in every write. Instead, a search of the
//! slot keeps a few candidates, and the next search follows when they are gone or used again.

use session::reserved::{EXPIRES_AT, REFRESH_TOKEN, STARTED_BY};
use session::{Session, SessionKey, Slot, Time, is_state_of_port};

use super::Store;
use super::entry::{Entry, memory_of};
use super::sorted_list::SortedList;

/// A search keeps the oldest 1/32 of a slot as candidates for eviction. So an eviction costs the
/// same in a slot of any size.
const SESSIONS_PER_CANDIDATE: usize = 32;

/// A search keeps this many more, so that a small slot is not searched for each eviction.
const CANDIDATES_MIN: usize = 4;

/// Sessions of the same user that are examined for a later use. Only shared accounts and large sets
/// have more, and the time for them would grow with the square of their number.
const RELATED_SESSIONS_MAX: usize = 64;

/// All sessions of an earlier class are evicted before any of a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum EvictionClass {
    /// With `evicts_keys`, also keys with an expiry.
    Anonymous,
    /// Also refresh tokens, and otherwise keys with an expiry.
    SignedIn,
    /// Such a key is seldom a session, and often an index of sessions.
    KeyWithoutExpiry,
    /// The state of the Redis port and its markers of deleted keys, which are never evicted.
    Exempt,
}

impl EvictionClass {
    fn of(session: &Session, evicts_keys: bool) -> Self {
        if session.header.user.is_none() {
            Self::Anonymous
        } else if !session.header.is_record() {
            Self::SignedIn
        } else if is_exempt(session) {
            Self::Exempt
        } else if !has_expiry(session) {
            Self::KeyWithoutExpiry
        } else if evicts_keys {
            Self::Anonymous
        } else {
            Self::SignedIn
        }
    }
}

/// True for a record of the class [`EvictionClass::Exempt`].
pub(crate) fn is_exempt(record: &Session) -> bool {
    is_state_of_port(&record.attributes)
}

/// The register ends with the present expiry, which is the largest time after `PERSIST`.
fn has_expiry(record: &Session) -> bool {
    record.attributes.register(EXPIRES_AT).is_some_and(|it| !it.ends_with(&u64::MAX.to_be_bytes()))
}

/// The place of a session in the order of evictions. That of an anonymous session never goes back.
/// Another session whose place goes back may keep the later one until the next search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LastUse {
    pub(crate) class: EvictionClass,
    pub(crate) time: Time,
    pub(crate) key: SessionKey,
}

impl LastUse {
    /// A refresh token ends with the sessions that it started, and a record with the other records
    /// of its key. So their uses in `slot` count too.
    fn of(
        key: SessionKey,
        session: &Session,
        class: EvictionClass,
        slot: &SortedList<Entry>,
    ) -> Self {
        let mut time = session.used_at();
        let is_record = session.header.is_record();
        if is_record || session.attributes.register(REFRESH_TOKEN).is_some() {
            for entry in slot.range(key.prefix_range()).take(RELATED_SESSIONS_MAX) {
                let other = &entry.session;
                let is_same_key = is_record && other.header.user == session.header.user;
                if is_same_key || other.attributes.register(STARTED_BY) == Some(&key.0[..]) {
                    time = time.max(other.used_at());
                }
            }
        }
        Self { class, time, key }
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
    evicts_keys: bool,
}

impl Candidates {
    const fn new(sessions: usize, evicts_keys: bool) -> Self {
        let listed_max = CANDIDATES_MIN + sessions / SESSIONS_PER_CANDIDATE;
        Self { listed: Vec::new(), listed_max, first_unlisted: None, evicts_keys }
    }

    pub(super) fn class_of(&self, session: &Session) -> EvictionClass {
        EvictionClass::of(session, self.evicts_keys)
    }

    pub(super) fn last_use(
        &self,
        key: SessionKey,
        session: &Session,
        slot: &SortedList<Entry>,
    ) -> LastUse {
        LastUse::of(key, session, self.class_of(session), slot)
    }

    /// Lists a session, if it is among the least recently used.
    pub(super) fn offer(&mut self, used: LastUse) {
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
    /// The memory without the sessions that rule M1 evicts. This reads all sessions.
    #[must_use]
    pub fn lasting_bytes(&self, evicts_keys: bool) -> usize {
        let entries = self.slots.iter().flat_map(|slot| slot.sessions.iter());
        let anonymous = entries
            .filter(|it| EvictionClass::of(&it.session, evicts_keys) == EvictionClass::Anonymous);
        self.bytes.saturating_sub(anonymous.map(|it| memory_of(&it.session)).sum())
    }

    /// The slots that have live sessions.
    pub(crate) fn slots_in_use(&self) -> impl Iterator<Item = Slot> {
        self.slots.iter().filter_map(|slot| Some(slot.sessions.iter().next()?.key.slot()))
    }

    /// The session of the slot that is evicted first. A search takes the sessions that it
    /// examines from `budget`. `evicts_keys` must be the same in all calls.
    // Rule memory-pressure (M1).
    pub(crate) fn least_recent(
        &mut self,
        slot: Slot,
        evicts_keys: bool,
        budget: &mut usize,
    ) -> Result<Option<LastUse>, BudgetSpent> {
        let Some(index) = self.index(slot) else { return Ok(None) };
        let slot = &mut self.slots[index];
        if let Some(candidates) = &mut slot.candidates {
            while let Some(&first) = candidates.listed.first() {
                let entry = slot.sessions.get(first.key);
                let used = entry.map(|it| candidates.last_use(it.key, &it.session, &slot.sessions));
                if used == Some(first) {
                    return Ok(Some(first));
                }
                candidates.listed.remove(0);
                if let Some(used) = used {
                    candidates.offer(used);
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
        let candidates = Candidates::new(slot.sessions.len(), evicts_keys);
        let candidates = slot.candidates.insert(Box::new(candidates));
        for entry in slot.sessions.iter() {
            candidates.offer(candidates.last_use(entry.key, &entry.session, &slot.sessions));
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
        let first_of = |slot| {
            Ok(Some(LastUse { class: EvictionClass::Anonymous, time: NOW, key: key(slot, 0) }))
        };
        let mut tick = || {
            let mut budget = EVICT_SEARCH_MAX;
            [0, 1].map(|slot| store.least_recent(key(slot, 0).slot(), false, &mut budget))
        };
        assert_eq!(tick(), [first_of(0), Err(BudgetSpent)]);
        assert_eq!(tick(), [first_of(0), first_of(1)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// Tests rule memory-pressure (M1): copies arrive in any order of their reads and writes.
        #[test]
        fn the_least_recently_used_session_of_the_lowest_class_is_found(
            steps in prop::collection::vec((0_u8..5, 0_u32..60, 0_u64..1_000), 0..200),
        ) {
            let now = NOW.plus(1_000);
            let mut store = store();
            let mut uses: BTreeMap<SessionKey, LastUse> = BTreeMap::new();
            for (step, number, ms) in steps {
                let key = key(0, number);
                let time = NOW.plus(ms);
                if step == 0 {
                    let expected = uses.values().copied().min();
                    prop_assert_eq!(store.least_recent(key.slot(), false, &mut 1), Ok(expected));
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
                if store.session(key).is_some() {
                    let class =
                        if number < 10 { EvictionClass::SignedIn } else { EvictionClass::Anonymous };
                    let used = uses.entry(key).or_insert(LastUse { class, time, key });
                    used.time = used.time.max(time);
                }
            }
        }
    }
}
