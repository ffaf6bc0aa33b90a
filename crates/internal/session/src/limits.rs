//! Limits of sessions, each with its unit and reason.

/// Tolerated clock skew between nodes, in milliseconds (`eps` in the rules; H3, H4).
///
/// CockroachDB has the same default. Machines under NTP stay below 50 ms.
pub const SKEW_MS_MAX: u64 = 500;

/// Longest absolute timeout of a session, in milliseconds: 30 days (rule T1).
///
/// A tombstone is kept until its session's deadline, so long sessions make logouts expensive. For a
/// longer "remember me" use a separate credential.
pub const ABSOLUTE_TIMEOUT_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// How far ahead a wrong clock may be while its tombstones are still accepted, in milliseconds: a
/// day. Missing a logout is worse than keeping its tombstone for a day too long.
pub(crate) const CLOCK_ERROR_MS_MAX: u64 = 24 * 3_600_000;

/// Attributes of a session. Removed ones stay as absent attributes, because copies with equal
/// versions must be equal (I-DET). They count too, unless a new register goes to the
/// [overflow](crate::reserved::OVERFLOW).
pub const ATTRIBUTES_MAX: usize = 320;

/// Size of a session in bytes, as counted by [`crate::Session::size_bytes`].
pub const SESSION_BYTES_MAX: usize = 256 * 1024;

/// Longest life of a [record](crate::SessionHeader::is_record), in milliseconds: a hundred years,
/// because a named key need not expire.
pub const RECORD_LIFE_MS_MAX: u64 = 36_525 * 24 * 3_600_000;

/// The life that marks a session as [rolling](crate::SessionHeader::is_rolling), in milliseconds.
pub const ROLLING_LIFE_MS: u64 = RECORD_LIFE_MS_MAX;

/// Attributes of a record. Spring Session keeps a field for every name that a session ever had.
/// Each edit searches them all, so far more would delay the other requests of a shard.
pub const RECORD_ATTRIBUTES_MAX: usize = 8_192;

/// Size of a record in bytes: the largest key, and room for its name and its version.
pub const RECORD_BYTES_MAX: usize = 2 * 1024 * 1024 + SESSION_BYTES_MAX;

/// Length of an attribute's name in bytes.
pub const NAME_BYTES_MAX: usize = 128;

/// Length of a user's name as nodes store it, in bytes: 255 for a subject of OpenID Connect, and 34
/// for a namespace.
pub const USER_NAME_BYTES_MAX: usize = 255 + 34;

/// Writers in a version token. With 64 it stays below 1.5 kB; browsers allow 4 KiB for a cookie.
pub const TOKEN_ENTRIES_MAX: usize = 64;

/// The limits that a configuration may lower. They apply to new writes and never to merges: a node
/// must accept every copy that a peer holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SessionLimits {
    /// How many attributes a session may have, at most 320.
    pub attributes_max: usize,
    /// How many bytes a session may have, at most 256 KiB.
    pub session_bytes_max: usize,
}

impl SessionLimits {
    /// The limits of a [record](crate::SessionHeader::is_record). They are higher, unless the
    /// configuration has lowered these.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_records(self) -> Self {
        Self {
            attributes_max: match self.attributes_max {
                ATTRIBUTES_MAX => RECORD_ATTRIBUTES_MAX,
                lowered => lowered,
            },
            session_bytes_max: match self.session_bytes_max {
                SESSION_BYTES_MAX => RECORD_BYTES_MAX,
                lowered => lowered,
            },
        }
    }
}

impl Default for SessionLimits {
    /// The highest limits.
    fn default() -> Self {
        Self { attributes_max: ATTRIBUTES_MAX, session_bytes_max: SESSION_BYTES_MAX }
    }
}

const _: () = assert!(ATTRIBUTES_MAX * NAME_BYTES_MAX < SESSION_BYTES_MAX);
