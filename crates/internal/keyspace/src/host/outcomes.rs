//! How a write to a record can end.

use futures_util::future::{BoxFuture, Shared};
use protocol::{Commit, Lifecycle};
use session::{Edit, EditError, VersionVector};

use crate::error::{KeyspaceError, Result};
use crate::host::sessions::RecordId;

/// How the creation of a record has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Creation {
    /// The id and the version of the new record.
    Done(RecordId, VersionVector),
    /// The record had to be the only one of its key, but another record was first.
    AlreadyExists,
}

/// The outcome of a write that relies on an earlier read of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Written,
    /// Since that read, another command has ended the record, or created a key that must be absent.
    Conflict,
}

/// The outcome of a write that is on its way to the owners.
pub(crate) type Deferred = Shared<BoxFuture<'static, Result<()>>>;

/// True if these edits would count twice if they were repeated.
pub(crate) fn adds(edits: &[Edit]) -> bool {
    edits.iter().any(|edit| matches!(edit, Edit::Add(..)))
}

/// The same for a commit, which may be a group.
pub(crate) fn commit_adds(commit: &Commit) -> bool {
    let Lifecycle::Group(writes) = &commit.lifecycle else { return adds(&commit.edits) };
    writes.iter().any(|write| adds(&write.edits))
}

pub(crate) fn refusal(error: &EditError) -> KeyspaceError {
    match error {
        EditError::TooLarge { bytes, max } => KeyspaceError::TooLarge(format!(
            "the value is too large for a session: the key would take {bytes} bytes, and the limit is {max}"
        )),
        EditError::TooManyAttributes { max } => KeyspaceError::TooLarge(format!(
            "the hash has too many fields for a session: the limit is about {max}"
        )),
        EditError::Overflow(_) => KeyspaceError::Overflow,
        EditError::Kind { .. } => KeyspaceError::WrongType,
        // Rule lock-stops-writes (Q4).
        EditError::Changed(_) => KeyspaceError::NotReady,
    }
}
