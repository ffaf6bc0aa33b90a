//! Protocol violations by peers.

/// A peer broke the protocol. Its message had no effect; the driver closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Violation {
    /// A count exceeds its limit, or a repair list is unsorted or names a slot of another shard.
    #[error("a message exceeds its bounds")]
    LimitExceeded,
    /// The parts of a delta contradict each other or the time limits.
    #[error("a delta contradicts itself")]
    MalformedDelta,
    /// A key belongs to another shard.
    #[error("a key belongs to another shard")]
    WrongShard,
    /// The message names a sender other than the peer of this connection.
    #[error("a message names the wrong sender")]
    WrongSender,
    /// The epoch differs, although the configuration fixes the view.
    #[error("a message names an unknown epoch")]
    WrongEpoch,
}
