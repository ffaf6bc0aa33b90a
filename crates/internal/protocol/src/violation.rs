//! Protocol violations by peers.

/// A peer broke the protocol. Its message had no effect; the driver closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Violation {
    /// A count exceeds its limit, or a repair list is unsorted or names a slot of another shard.
    LimitExceeded,
    /// The parts of a delta contradict each other or the time limits.
    MalformedDelta,
    /// A key belongs to another shard.
    WrongShard,
    /// The message names a sender other than the peer of this connection.
    WrongSender,
    /// The epoch differs, although the configuration fixes the view.
    WrongEpoch,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::LimitExceeded => "a message exceeds its bounds",
            Self::MalformedDelta => "a delta contradicts itself",
            Self::WrongShard => "a key belongs to another shard",
            Self::WrongSender => "a message names the wrong sender",
            Self::WrongEpoch => "a message names an unknown epoch",
        })
    }
}
