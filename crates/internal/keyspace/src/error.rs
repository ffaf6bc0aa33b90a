//! Why a command or the start of a keyspace fails.

/// Why a command failed. No message contains a name or a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyspaceError {
    /// The state of the key is not known after `resp.wait_max`, so nothing was written to it.
    #[error("this node is starting, or a node that may have this key does not answer; try again")]
    NotReady,
    /// A write was not confirmed. It may have taken effect.
    #[error("a node that may have this key does not answer; try again")]
    Unavailable,
    /// An owner has no memory left.
    #[error(
        "memory for sessions is full; raise limits.memory, or let the application expire its \
         sessions earlier"
    )]
    Full,
    /// The key holds another kind of value.
    #[error("Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The source of a renaming does not exist. Spring Session matches the text.
    #[error("no such key")]
    NoSuchKey,
    /// A limit would be exceeded. Nothing was written.
    #[error("{0}")]
    TooLarge(String),
    /// An addition was not confirmed. Unlike other writes, it is not safe to repeat.
    #[error("a node did not confirm the addition, which may or may not count; read the value")]
    Uncertain,
    /// The stored value is not an integer.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    /// A value or an amount is no decimal number, or has more than 21 digits before its point.
    #[error("value is not a valid float")]
    NotAFloat,
    /// A sum is out of range.
    #[error("increment or decrement would overflow")]
    Overflow,
}

/// The result of a command.
pub type Result<T> = std::result::Result<T, KeyspaceError>;

/// The configuration limits the sessions of a user, which would also limit the records of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the Redis port cannot be used with session.max_per_user; remove one of them")]
pub struct KeyspaceStartError;
