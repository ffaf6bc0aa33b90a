//! Attributes of a session: a register, a counter, a set, or absent.

use serde::{Deserialize, Serialize};

use crate::{EncodedValue, OrSet, PnCounter, Timestamp};

/// The kind of an attribute, which decides how parallel writes are merged.
// With equal `since`, the greater kind wins. Add new kinds at the end: the order is also the wire
// format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AttributeKind {
    /// Removed, or never set.
    Absent,
    /// Concurrent additions all count.
    Counter,
    /// Concurrent additions all stay.
    Set,
    /// The last writer wins.
    Register,
}

/// An attribute's value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AttributeValue {
    /// Removed. Kept until the session ends, so that an older write cannot bring it back.
    Absent,
    /// See [`PnCounter`].
    Counter(PnCounter),
    /// See [`OrSet`].
    Set(OrSet),
    /// A last-writer-wins register.
    Register(EncodedValue),
}

impl AttributeValue {
    /// The kind of this value.
    #[must_use]
    pub const fn kind(&self) -> AttributeKind {
        match self {
            Self::Absent => AttributeKind::Absent,
            Self::Counter(_) => AttributeKind::Counter,
            Self::Set(_) => AttributeKind::Set,
            Self::Register(_) => AttributeKind::Register,
        }
    }
}

/// An attribute with the time of its last replacement.
///
/// `since` is the timestamp of the last write that replaced the whole value: a register write, a
/// removal, or a reset. Additions to a counter or a set do not change it. It is `None` before the
/// first replacement, so that two nodes can both add to a new attribute and neither replaces the
/// other.
///
/// Merge: the later `since` wins. If both are equal, the greater kind wins. If the kinds are equal
/// too, the values merge.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attribute {
    /// Timestamp of the last write that replaced the value.
    pub since: Option<Timestamp>,
    /// The value.
    pub content: AttributeValue,
}

impl Attribute {
    /// An attribute that was never written.
    pub(crate) const ABSENT: Self = Self { since: None, content: AttributeValue::Absent };
}
