//! The attribute names with a meaning for the library. They are stored and sent, so none may change.

/// Every name here but [`RECORD_IDENTITY`] begins with this. Such attributes are not listed, and
/// never enter the overflow. A repeated login takes only the label from the first login's session.
pub const PREFIX: &str = "replica.";

/// The names that an application cannot write, because it may take names from its visitors. The
/// others matter only in what it cannot open as a session, or belong to `replica-stores`.
pub const READ_ONLY: [&str; 16] = [
    LABEL,
    NAMESPACE,
    EXAMPLE,
    OVERFLOW,
    RENEWED,
    MADE_FROM,
    DEVICE,
    EARLIER_IDS,
    RENEWAL_CHECK,
    BROWSER,
    SIGNED_IN,
    PERSISTENT,
    STARTED_BY,
    PROLONGS_REFRESH_TOKEN,
    STAMP,
    REFRESH_TOKEN,
];

// --- in sessions ---

/// What a list of sessions shows.
pub const LABEL: &str = "replica.label";

/// The application, or the database of the Redis port, that a session belongs to.
pub const NAMESPACE: &str = "replica.namespace";

/// Marks a session or refresh token that the example service of a plain `replica-node` has written.
pub const EXAMPLE: &str = "replica.example";

/// The set that holds registers whose names leave no trace when they are removed.
pub const OVERFLOW: &str = "replica.overflow";

/// Marks a session that continues another one under a new id.
pub const RENEWED: &str = "replica.renewed";

/// The keys of the session and the refresh token that the client had when it signed in. The new
/// refresh token has them too.
pub const MADE_FROM: &str = "replica.made-from";

/// The key of the device that a session or refresh token belongs to, unless it is its own device.
pub const DEVICE: &str = "replica.device";

/// In a renewal, the sessions before the one that it was made from, if they were replaced in the
/// minute before: each key, then that time in eight bytes, big-endian.
pub const EARLIER_IDS: &str = "replica.earlier-ids";

/// The second write of a renewal, which an owner refuses if the device has ended. It is empty.
pub const RENEWAL_CHECK: &str = "replica.check";

/// Marks the session of a browser's sign-in that was made from nothing. Only a limit of devices needs
/// it.
pub const BROWSER: &str = "replica.browser";

/// When the user signed in: milliseconds since 1970 in eight bytes, big-endian. A refresh token has
/// it too. The first session of a login without a refresh token needs none.
pub const SIGNED_IN: &str = "replica.signed-in";

/// Marks a session whose cookies outlive the browser.
pub const PERSISTENT: &str = "replica.persistent";

/// The key of the refresh token that started a session.
pub const STARTED_BY: &str = "replica.started-by";

/// Marks a session each use of which prolongs the refresh token that started it.
pub const PROLONGS_REFRESH_TOKEN: &str = "replica.prolongs-refresh-token";

/// The digest of the credentials with which a login began. Its refresh token has it too.
pub const STAMP: &str = "replica.stamp";

/// The expiry that tower-sessions or actix-session has set, in milliseconds since 1970.
pub const STORE_EXPIRY: &str = "replica.expiry";

// --- in refresh tokens ---

/// The state of a refresh token. It tells a refresh token from a session.
pub const REFRESH_TOKEN: &str = "replica.refresh-token";

/// An entry for each of the last two secrets that a response has repeated.
pub const REFRESH_REPEATS: &str = "replica.refresh-repeats";

// --- in commits that end sessions ---

/// One byte for who asks for the end. It is never stored.
pub const ENDED_BY: &str = "replica.ended-by";

// --- in records of the Redis port ---

/// Its first eight bytes, big-endian, are the time from which the record and all its earlier states
/// are ignored. Its last eight are the present expiry, which may be earlier.
pub const EXPIRES_AT: &str = "replica.expires-at";

/// One byte for the purpose of the record, then the name of its key.
pub const RECORD_IDENTITY: &str = "k";

/// The first byte of [`RECORD_IDENTITY`] in a record that keeps a deleted key from returning. Such a
/// record is never evicted.
pub const DELETION_MARKER: u8 = b'x';

/// The [`NAMESPACE`] of the keys that the port keeps for itself, such as the phase of a move. They
/// are never evicted.
pub const PORT_NAMESPACE: &str = "resp.16";

/// Makes a creation fail if the user has a live session.
pub const SOLE: &str = "replica.sole";

/// No key has this register. A commit whose last edit removes it fails while its key is locked. The
/// name is part of the wire, so it cannot say that.
pub const UNLESS_LOCKED: &str = "replica.intent";
