//! The registers with which sessions serve as the records of named keys.

use session::reserved::{EXPIRES_AT, SOLE, UNLESS_LOCKED};
use session::{Edit, Session, Time};

use crate::message::Commit;

/// The longest content of [`EXPIRES_AT`]: two times, and a byte that release 0.3.9 may put between them.
const EXPIRY_BYTES_MAX: usize = 2 * size_of::<Time>() + 1;

/// The time in the register [`EXPIRES_AT`]; `None` also for the time that stands for "never".
pub(crate) fn expires_at(session: &Session) -> Option<Time> {
    let time = session.attributes.register(EXPIRES_AT)?.first_chunk()?;
    let time = u64::from_be_bytes(*time);
    (time != u64::MAX).then_some(Time(time))
}

/// True if the commit creates a session that must be the only one of its user.
// Rule sole-session (D14).
pub(crate) fn creates_sole_session(commit: &Commit) -> bool {
    let is_mark = |edit: &Edit| matches!(edit, Edit::SetRegister(name, _) if name.as_str() == SOLE);
    commit.lifecycle.header().is_some() && commit.edits.iter().any(is_mark)
}

/// True if the commit only writes an expiry into the register [`EXPIRES_AT`].
pub(crate) fn only_sets_expiry(commit: &Commit) -> bool {
    matches!(&commit.edits[..], [Edit::SetRegister(name, times)] | [Edit::SetRegister(name, times), Edit::Remove(_)]
        if name.as_str() == EXPIRES_AT && times.bytes().len() <= EXPIRY_BYTES_MAX)
}

/// True if the commit is a write of the Redis port that has no lock, and must respect that of another.
pub(crate) fn is_plain_write(commit: &Commit) -> bool {
    matches!(commit.edits.last(), Some(Edit::Remove(name)) if name.as_str() == UNLESS_LOCKED)
}
