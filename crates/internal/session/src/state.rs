//! The replicated state: a living session, or the tombstone of an ended one.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::expiry::idle_deadline;
use crate::limits::{
    ABSOLUTE_TIMEOUT_MS_MAX, CLOCK_ERROR_MS_MAX, RECORD_LIFE_MS_MAX, ROLLING_LIFE_MS,
};
use crate::{
    Attribute, AttributeMap, AttributeName, AttributeValue, Edit, SessionKey, Time, Timestamp,
    UserName, VersionVector, purge_after, touch_granularity_ms,
};

/// How the user of a record begins: as for a namespace ".", so no application has such a user.
pub const RECORD_USER_PREFIX: &str = "\0.\0";

/// What is fixed when a session is created.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SessionHeader {
    /// Timestamp of the creation. Unique.
    pub created: Timestamp,
    /// The session ends at this time at the latest (rule T1). Its tombstone is kept until then.
    pub hard_deadline: Time,
    /// Idle timeout in milliseconds.
    pub idle_ms: u64,
    /// The signed-in user. A login creates a new session (rule D2).
    pub user: Option<UserName>,
}

impl SessionHeader {
    /// True if the session is a record: it stores a named key of the Redis port, or a part of one.
    #[must_use]
    pub fn is_record(&self) -> bool {
        self.user.as_ref().is_some_and(|user| user.as_str().starts_with(RECORD_USER_PREFIX))
    }

    /// True if only the idle timeout ends the session: it lives as long as it is used.
    #[must_use]
    pub fn is_rolling(&self) -> bool {
        self.hard_deadline.since(self.created.hlc.time()) == ROLLING_LIFE_MS
            && self.idle_ms <= ABSOLUTE_TIMEOUT_MS_MAX
    }

    /// False if the hard deadline is further from the creation than any such session can live.
    // Rule hard-deadline (T1).
    #[must_use]
    pub fn has_valid_lifetime(&self) -> bool {
        let life_ms = self.hard_deadline.since(self.created.hlc.time());
        life_ms <= ABSOLUTE_TIMEOUT_MS_MAX
            || (self.is_record() && life_ms <= RECORD_LIFE_MS_MAX)
            || self.is_rolling()
    }

    /// The deadline of the tombstone if the session ends at `ended`. No tombstone is kept for
    /// longer than [`ABSOLUTE_TIMEOUT_MS_MAX`], although a record or a rolling session may live
    /// longer.
    // Rule keep-tombstones (T3).
    #[must_use]
    pub fn tombstone_deadline(&self, ended: Time) -> Time {
        match self.is_record() || self.is_rolling() {
            true => self.hard_deadline.min(ended.plus(ABSOLUTE_TIMEOUT_MS_MAX)),
            false => self.hard_deadline,
        }
    }
}

/// Why a session ended.
// When two tombstones merge, the smaller reason wins: what a person did comes before what happened
// by itself. `Conflict` is last, because not every order of merges notices one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EndReason {
    /// The user logged out.
    Logout,
    /// The application or an operator ended it, or its login had a wrong stamp.
    Forced,
    /// Replaced by a session with a fresh id at login.
    Rotated,
    /// The user has too many sessions.
    MaxSessions,
    /// Ended to free memory.
    Evicted,
    /// Idle too long.
    Expired,
    /// Two different sessions have one key, which random ids rule out.
    Conflict,
}

/// What remains of an ended session until its deadline (rule T3). It keeps old copies from
/// returning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tombstone {
    /// Hard deadline of the session, or an earlier time if memory is short.
    pub deadline: Time,
    /// Why it ended.
    pub reason: EndReason,
}

impl Tombstone {
    /// A user tombstone: ends all of the user's sessions that began before `time`. It is kept
    /// as long as a copy of one of them could live.
    // Rule sign-out-everywhere (D8).
    #[must_use]
    pub const fn of_user(time: Time) -> Self {
        Self { deadline: time.plus(ABSOLUTE_TIMEOUT_MS_MAX), reason: EndReason::Forced }
    }

    /// True if this user tombstone ends a session that began at `created`.
    // Rule sign-out-everywhere (D8).
    #[must_use]
    pub fn ends_session_of(self, created: Timestamp) -> bool {
        created.hlc.time() < self.signed_out_at()
    }

    /// For a user tombstone: when the user was signed out.
    #[must_use]
    pub const fn signed_out_at(self) -> Time {
        self.deadline.minus(ABSOLUTE_TIMEOUT_MS_MAX)
    }

    /// False if the deadline is further away than any session can live. Keeping such tombstones
    /// would fill the memory.
    // Rule hard-deadline (T1).
    #[must_use]
    pub fn is_well_formed(self, now: Time) -> bool {
        self.deadline <= now.plus(ABSOLUTE_TIMEOUT_MS_MAX + CLOCK_ERROR_MS_MAX)
    }

    /// Merges: the smaller reason wins, then the later deadline.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        let rank = |tombstone: Self| (Reverse(tombstone.reason), tombstone.deadline);
        if rank(other) > rank(self) { other } else { self }
    }
}

/// A living session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Session {
    /// Fixed at creation.
    pub header: SessionHeader,
    /// All attributes, removed ones included.
    pub attributes: AttributeMap,
    /// The writes that this copy includes (I-COV). The creation counts as one.
    pub version: VersionVector,
    /// When a request last used it, up to [`touch_granularity_ms`]. The version does not cover it;
    /// merging takes the maximum.
    pub last_access: Time,
}

impl Session {
    /// A new session without attributes.
    #[must_use]
    pub fn new(header: SessionHeader) -> Self {
        let created = header.created;
        Self {
            header,
            attributes: AttributeMap::default(),
            version: created.into(),
            last_access: created.hlc.time(),
        }
    }

    /// The key of the signed-in user.
    #[must_use]
    pub fn user_key(&self) -> Option<SessionKey> {
        self.header.user.as_ref().map(UserName::key)
    }

    /// The value of an attribute; absent if it was never written.
    #[must_use]
    pub fn content(&self, name: &AttributeName) -> AttributeValue {
        self.attribute(name).unwrap_or(Attribute::ABSENT).content
    }

    /// Edits that copy the attributes of this session into a new one.
    #[must_use]
    pub fn to_edits(&self) -> Vec<Edit> {
        let mut edits = Vec::new();
        for (name, content) in self.present() {
            match content {
                AttributeValue::Absent => {}
                AttributeValue::Register(value) => edits.push(Edit::SetRegister(name, value)),
                AttributeValue::Counter(counter) => edits.push(Edit::Add(name, counter.value())),
                AttributeValue::Set(set) => {
                    edits.extend(set.iter().map(|item| Edit::Insert(name.clone(), item.clone())));
                }
            }
        }
        edits
    }

    /// The time in the register [`SIGNED_IN`](crate::reserved::SIGNED_IN).
    #[must_use]
    pub fn recorded_sign_in(&self) -> Option<Time> {
        let bytes = self.attributes.register(crate::reserved::SIGNED_IN)?;
        Some(Time(u64::from_be_bytes(bytes.try_into().ok()?)))
    }

    /// The last use. `last_access` lags by up to a minute (rule E1), but every write has a stamp.
    #[must_use]
    pub fn used_at(&self) -> Time {
        self.last_access.max(self.version.newest().time())
    }

    /// The keys in the register [`MADE_FROM`](crate::reserved::MADE_FROM).
    pub fn origins(&self) -> impl Iterator<Item = SessionKey> {
        let bytes = self.attributes.register(crate::reserved::MADE_FROM).unwrap_or_default();
        bytes.as_chunks().0.iter().copied().map(SessionKey)
    }

    /// The first attribute for which the condition of one of these edits does not hold.
    #[must_use]
    pub fn failed_condition<'e>(&self, edits: &'e [Edit]) -> Option<&'e crate::AttributeName> {
        let has_failed = |edit: &&Edit| {
            matches!(edit, Edit::CompareAndSet { name, expected, .. }
                if self.attribute(name).and_then(|held| held.since) != *expected)
        };
        edits.iter().find(has_failed).map(Edit::name)
    }

    /// True if the session is past its hard deadline.
    // Rule dead-on-arrival (T2).
    #[must_use]
    pub fn is_past_deadline(&self, now: Time) -> bool {
        now > self.header.hard_deadline
    }

    /// True if it has been idle for too long, as far as this copy knows.
    #[must_use]
    pub fn is_idle(&self, now: Time) -> bool {
        now >= idle_deadline(&self.header, self.last_access)
    }

    /// When this copy may be deleted without a tombstone.
    #[must_use]
    pub fn purge_after(&self) -> Time {
        purge_after(&self.header, self.last_access)
    }

    /// True if a request at `now` must update the last access.
    #[must_use]
    pub fn needs_touch(&self, now: Time) -> bool {
        now.since(self.last_access) > touch_granularity_ms(self.header.idle_ms)
    }

    /// Memory that this copy takes, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.attributes.heap_bytes() + self.version.heap_bytes()
    }

    /// The session's size, for limits. Equal on every node.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let user = self.header.user.as_ref().map_or(0, |user| user.as_str().len());
        128 + self.attributes.size_bytes() + user + self.version.size_bytes()
    }

    /// Its tombstone if it ends for `reason`. That of a record needs an earlier
    /// [deadline](SessionHeader::tombstone_deadline).
    #[must_use]
    pub const fn end(&self, reason: EndReason) -> Tombstone {
        Tombstone { deadline: self.header.hard_deadline, reason }
    }
}

/// A session or its tombstone. `Alive(_) < Ended(_)`: a merge never brings an ended session back.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SessionState {
    /// A living session.
    Alive(Box<Session>),
    /// An ended session. It never comes back (promise P3).
    Ended(Tombstone),
}

impl SessionState {
    /// Merges two copies: the least upper bound.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        match (self, other) {
            (Self::Ended(a), Self::Ended(b)) => Self::Ended(a.join(b)),
            (Self::Ended(end), Self::Alive(_)) | (Self::Alive(_), Self::Ended(end)) => {
                Self::Ended(end)
            }
            (Self::Alive(mut a), Self::Alive(b)) => match a.join(&b) {
                Ok(()) => Self::Alive(a),
                Err(conflict) => Self::Ended(conflict),
            },
        }
    }
}

impl Session {
    /// Merges another copy of the same session.
    ///
    /// # Errors
    /// A tombstone if `other` is a different session with the same key.
    pub fn join(&mut self, other: &Self) -> Result<(), Tombstone> {
        if self.header != other.header {
            return Err(self.conflict_with(&other.header));
        }
        self.join_attributes(&other.attributes, &other.version);
        self.last_access = self.last_access.max(other.last_access);
        Ok(())
    }

    /// The tombstone for this session and a different one with the same key.
    #[must_use]
    pub fn conflict_with(&self, other: &SessionHeader) -> Tombstone {
        let deadline = |it: &SessionHeader| it.tombstone_deadline(it.created.hlc.time());
        Tombstone {
            deadline: deadline(&self.header).max(deadline(other)),
            reason: EndReason::Conflict,
        }
    }

    /// Merges attributes of a copy at version `theirs`.
    pub(crate) fn join_attributes(&mut self, attributes: &AttributeMap, theirs: &VersionVector) {
        self.attributes.join(attributes, &self.version, theirs);
        self.version.join(theirs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HybridTime, Incarnation};

    /// The result must not depend on which of the two sessions meets the tombstone first.
    #[test]
    fn a_tombstone_keeps_its_reason_in_a_conflict() {
        let header = |writer, deadline| SessionHeader {
            created: Timestamp { hlc: HybridTime(1), incarnation: Incarnation(writer) },
            hard_deadline: Time(deadline),
            idle_ms: 1,
            user: None,
        };
        let alive = |header| SessionState::Alive(Box::new(Session::new(header)));
        let (a, b) = (alive(header(1, 10)), alive(header(2, 30)));
        let end = SessionState::Ended(Tombstone { deadline: Time(20), reason: EndReason::Logout });
        assert_eq!(a.clone().join(b.clone()).join(end.clone()), end);
        assert_eq!(a.clone().join(b.clone().join(end.clone())), end);
        let conflict = Tombstone { deadline: Time(30), reason: EndReason::Conflict };
        assert_eq!(a.join(b), SessionState::Ended(conflict));
    }

    /// Tests rules hard-deadline (T1) and keep-tombstones (T3).
    #[test]
    fn only_records_and_rolling_sessions_outlive_30_days_and_their_tombstones_do_not() {
        let header = |user: &str, life_ms| SessionHeader {
            created: Timestamp { hlc: HybridTime::at(Time(5)), incarnation: Incarnation(1) },
            hard_deadline: Time(5).plus(life_ms),
            idle_ms: life_ms,
            user: UserName::new(user).ok(),
        };
        assert!(header("ada", ABSOLUTE_TIMEOUT_MS_MAX).has_valid_lifetime());
        assert!(!header("ada", ABSOLUTE_TIMEOUT_MS_MAX + 1).has_valid_lifetime());
        assert!(!header(RECORD_USER_PREFIX, RECORD_LIFE_MS_MAX + 1).has_valid_lifetime());
        let rolling = |idle_ms| SessionHeader { idle_ms, ..header("ada", ROLLING_LIFE_MS) };
        assert!(rolling(ABSOLUTE_TIMEOUT_MS_MAX).has_valid_lifetime());
        assert!(!rolling(ABSOLUTE_TIMEOUT_MS_MAX + 1).has_valid_lifetime());
        assert_eq!(rolling(1).tombstone_deadline(Time(9)), Time(9 + ABSOLUTE_TIMEOUT_MS_MAX));
        let record = header(RECORD_USER_PREFIX, RECORD_LIFE_MS_MAX);
        assert!(record.has_valid_lifetime());
        assert_eq!(record.tombstone_deadline(Time(9)), Time(9 + ABSOLUTE_TIMEOUT_MS_MAX));
        assert!(Session::new(record.clone()).conflict_with(&record).is_well_formed(Time(5)));
    }

    #[test]
    fn a_removed_attribute_is_stored_as_absent() {
        let created = Timestamp { hlc: HybridTime(1), incarnation: Incarnation(1) };
        let hard_deadline = Time(10);
        let mut session =
            Session::new(SessionHeader { created, hard_deadline, idle_ms: 1, user: None });
        let name = AttributeName::new("a").expect("short");
        let removed = Attribute { since: Some(created), content: AttributeValue::Absent };
        session.attributes.insert(&name, &removed);
        assert_eq!(session.present().count(), 0);
        assert_eq!(session.content(&name), AttributeValue::Absent);
        assert_eq!(
            session.content(&AttributeName::new("b").expect("short")),
            AttributeValue::Absent
        );
    }
}
