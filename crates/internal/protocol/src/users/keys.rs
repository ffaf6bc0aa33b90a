//! Two registers with which sessions serve as the records of named keys.

use session::reserved::{EXPIRES_AT, SOLE};
use session::{Edit, Session, Time};

use crate::message::Commit;

/// The time in the register [`EXPIRES_AT`].
pub(crate) fn expires_at(session: &Session) -> Option<Time> {
    let time = session.attributes.register(EXPIRES_AT)?.first_chunk()?;
    Some(Time(u64::from_be_bytes(*time)))
}

/// True if the commit creates a session that must be the only one of its user.
// Rule sole-session (D14).
pub(crate) fn creates_sole_session(commit: &Commit) -> bool {
    let is_mark = |edit: &Edit| matches!(edit, Edit::SetRegister(name, _) if name.as_str() == SOLE);
    commit.lifecycle.header().is_some() && commit.edits.iter().any(is_mark)
}
