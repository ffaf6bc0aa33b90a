//! The names of the registers that have a meaning for the protocol.

/// Name of the register whose value a list of sessions shows.
pub const LABEL: &str = "replica.label";

/// Name of the register with the namespace of a session. Only events read it here.
pub const NAMESPACE: &str = "replica.namespace";

/// Name of the register that marks a session which continues another one under a new id. Only
/// events read it.
pub const RENEWED: &str = "replica.renewed";

/// Name of the register with the keys of the session and the refresh token that the client had when
/// this signed-in session was created.
pub const MADE_FROM: &str = "replica.made-from";

/// Name of a register that only the session of a refresh token has.
pub const REFRESH_TOKEN: &str = "replica.refresh-token";

/// Name of the register with the key of the refresh token that started a session.
pub const STARTED_BY: &str = "replica.started-by";

/// Name of the register whose first eight bytes, big-endian, are a time from which the application
/// ignores the session and all its earlier states.
pub const EXPIRES_AT: &str = "replica.expires-at";

/// Name of the register that makes a creation fail if the user has a live session. It needs wire
/// version 5: older nodes ignore it.
pub const SOLE: &str = "replica.sole";
