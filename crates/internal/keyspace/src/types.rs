//! The arguments and results that commands share.

use std::fmt;

/// A name in a database. `Debug` hides the name, which may contain a session id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key<'a> {
    /// Below [`DATABASES`](crate::DATABASES).
    pub database: u8,
    /// At most [`NAME_BYTES_MAX`](crate::NAME_BYTES_MAX) bytes.
    pub name: &'a [u8],
}

impl fmt::Debug for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("database", &self.database).finish_non_exhaustive()
    }
}

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Bytes.
    String,
    /// Fields with values.
    Hash,
    /// Members.
    Set,
    /// Members with scores.
    SortedSet,
}

impl Kind {
    /// Its name in the reply to `TYPE`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
        }
    }
}

/// When a key is to expire. A time in the past deletes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Not at all.
    Never,
    /// As before.
    Keep,
    /// After this many milliseconds.
    InMs(i64),
    /// At this Unix time in milliseconds.
    AtMs(i64),
}

/// When a write takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// In any case.
    Always,
    /// If the key does not exist.
    IfAbsent,
    /// If the key exists.
    IfPresent,
}

/// Conditions for a new expiry. All that are set must hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireIf {
    /// The key has no expiry.
    pub nx: bool,
    /// The key has an expiry.
    pub xx: bool,
    /// The new expiry is later than the old one.
    pub gt: bool,
    /// The new expiry is earlier than the old one.
    pub lt: bool,
}

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// There is no such key.
    Absent,
    /// The key has no expiry.
    Never,
    /// The key has an expiry.
    Expires {
        /// Milliseconds from now.
        in_ms: u64,
        /// Unix time in milliseconds.
        at_ms: u64,
    },
}

/// Result of [`Keyspace::get_and_set`](crate::Keyspace::get_and_set).
#[derive(Clone, PartialEq, Eq)]
pub struct SetOutcome {
    /// False if the condition did not hold.
    pub is_written: bool,
    /// The value before.
    pub previous: Option<Vec<u8>>,
}

/// Result of [`Keyspace::scan`](crate::Keyspace::scan).
#[derive(Clone, PartialEq, Eq)]
pub struct ScanPage {
    /// Where the scan continues; 0 at its end.
    pub cursor: u64,
    /// Names, and what they hold.
    pub keys: Vec<(Vec<u8>, Kind)>,
}
