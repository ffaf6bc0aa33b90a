//! How many owners must acknowledge a commit, and how many have.

use serde::{Deserialize, Serialize};

/// How many other nodes must confirm a write before the response leaves.
///
/// The nodes that hold a copy of a session are its *owners*. The node that carries out the write is
/// the *coordinator*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Ack {
    /// None. The last moments before a crash may be lost.
    Local,
    /// One other owner.
    One,
    /// A majority of the owners, including the coordinator.
    Quorum,
    /// Every owner.
    All,
}

impl Ack {
    /// The number of *other* owners to wait for. `owners` counts all owners; `is_owner` is true if
    /// the coordinator is one of them.
    #[must_use]
    pub fn asked(self, owners: usize, is_owner: bool) -> usize {
        let others = owners.saturating_sub(usize::from(is_owner));
        match self {
            Self::Local => 0,
            Self::One => others.min(1),
            Self::Quorum => (owners / 2 + usize::from(!is_owner)).min(others),
            Self::All => others,
        }
    }
}

/// How many other nodes have confirmed a write. It counts the [owners](Ack) of the session, without
/// the coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AckReport {
    /// Owners that the level requires.
    pub asked: u16,
    /// Owners that have acknowledged.
    pub got: u16,
}

impl AckReport {
    /// True if the requested level is reached.
    #[must_use]
    pub const fn is_reached(self) -> bool {
        self.got >= self.asked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_requires_its_number_of_acks() {
        let levels = [Ack::Local, Ack::One, Ack::Quorum, Ack::All];
        let asked = |owners| levels.map(|level| level.asked(owners, true));
        assert_eq!(asked(1), [0, 0, 0, 0]);
        assert_eq!(asked(2), [0, 1, 1, 1]);
        assert_eq!(asked(3), [0, 1, 1, 2]);
        assert_eq!(asked(5), [0, 1, 2, 4]);
        let from_outside = |owners| levels.map(|level| level.asked(owners, false));
        assert_eq!(from_outside(0), [0, 0, 0, 0]);
        assert_eq!(from_outside(1), [0, 1, 1, 1]);
        assert_eq!(from_outside(3), [0, 1, 2, 3]);
    }
}
