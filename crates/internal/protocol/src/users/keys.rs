//! The registers with which sessions serve as the records of named keys.

use session::reserved::{EXPIRES_AT, INTENT, NAMESPACE, PORT_NAMESPACE, SOLE};
use session::{AttributeName, Edit, Session, Time};

use crate::message::Commit;
use crate::store::Store;

/// The longest content of [`EXPIRES_AT`]: two times, and the byte that marks an expiry as provisional.
const PROVISIONAL_EXPIRY_BYTES: usize = 2 * size_of::<Time>() + 1;

/// The time in the register [`EXPIRES_AT`]; `None` also for the time that stands for "never".
pub(crate) fn expires_at(session: &Session) -> Option<Time> {
    let time = session.attributes.register(EXPIRES_AT)?.first_chunk()?;
    let time = u64::from_be_bytes(*time);
    (time != u64::MAX).then_some(Time(time))
}

/// True if a script has given this record a provisional expiry, and that has passed at `time`. The
/// script may have replaced it on other owners.
#[must_use]
pub fn is_past_provisional_expiry(record: &Session, time: Time) -> bool {
    let times = record.attributes.register(EXPIRES_AT).unwrap_or_default();
    times.len() == PROVISIONAL_EXPIRY_BYTES
        && times.last_chunk().is_some_and(|expiry| Time(u64::from_be_bytes(*expiry)) <= time)
}

/// True if the commit creates a session that must be the only one of its user.
// Rule sole-session (D14).
pub(crate) fn creates_sole_session(commit: &Commit) -> bool {
    let is_mark = |edit: &Edit| matches!(edit, Edit::SetRegister(name, _) if name.as_str() == SOLE);
    commit.lifecycle.header().is_some() && commit.edits.iter().any(is_mark)
}

/// True if the commit creates a lease: a sole record that the Redis port keeps for itself.
pub(crate) fn creates_lease(commit: &Commit) -> bool {
    let is_of_port = |edit: &Edit| {
        matches!(edit, Edit::SetRegister(name, value)
            if name.as_str() == NAMESPACE && value.bytes() == PORT_NAMESPACE.as_bytes())
    };
    creates_sole_session(commit) && commit.edits.iter().any(is_of_port)
}

/// True if the commit only writes an expiry into the register [`EXPIRES_AT`].
pub(crate) fn only_sets_expiry(commit: &Commit) -> bool {
    matches!(&commit.edits[..], [Edit::SetRegister(name, times)] | [Edit::SetRegister(name, times), Edit::Remove(_)]
        if name.as_str() == EXPIRES_AT && times.bytes().len() <= PROVISIONAL_EXPIRY_BYTES)
}

/// The condition that fails, if the commit is a plain write and its key has an intent.
// Rule intent-stops-writes (Q9).
pub(crate) fn meets_intent<'a>(store: &Store, commit: &'a Commit) -> Option<&'a AttributeName> {
    let Some(Edit::Remove(name)) = commit.edits.last() else { return None };
    let is_intent = |(_, it): (_, &Session)| it.attributes.register(INTENT).is_some();
    (name.as_str() == INTENT && store.sessions_in(commit.key.prefix_range()).any(is_intent))
        .then_some(name)
}
