//! A range of keys, and what a read of it returns.

use serde::{Deserialize, Serialize};
use session::{EncodedValue, Session, SessionKey};

/// The sessions of one namespace from one key to another. The range ends with the slot of `first`
/// at the latest.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    /// The lowest key.
    pub first: SessionKey,
    /// The highest key.
    pub last: SessionKey,
    /// The value of the attribute [`NAMESPACE`](session::reserved::NAMESPACE).
    pub namespace: EncodedValue,
}

/// The beginning of a range, or all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RangePage {
    /// The copies of an authoritative owner, in key order. They may have timed out.
    pub sessions: Vec<(SessionKey, Session)>,
    /// Sessions that only other nodes have. They may have ended: open each.
    pub unconfirmed: Vec<SessionKey>,
    /// Where the rest of the range begins, if there is more.
    pub next: Option<SessionKey>,
    /// True if a process outside of the cluster may hold further sessions of the range.
    pub may_lack: bool,
}
