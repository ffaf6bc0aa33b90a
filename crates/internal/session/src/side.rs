//! What a version token says about the side of a network split that has signed it.

use std::cmp::Reverse;

use crate::Incarnation;

/// The nodes that one node reaches while it misses others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Side {
    /// How it stands to the other sides.
    pub standing: SideStanding,
    /// The number of its nodes.
    pub nodes: u16,
    /// False if it was founded without a majority, and has never had one.
    pub is_established: bool,
    /// Its lowest incarnation. No two sides share a process, so this breaks every tie.
    pub oldest: Incarnation,
    /// True once it is so old that it takes a token without a side as proof of a higher one.
    pub is_lasting: bool,
}

/// The first criterion in the order of sides, the lowest value first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SideStanding {
    /// A minority that lacks logins: it has withdrawn during this split, or is not established.
    Behind = 0,
    /// It has half of the expected nodes, or fewer.
    Minority = 1,
    /// It has more than half of them.
    Majority = 2,
}

impl Side {
    /// The length of its encoding.
    pub(crate) const BYTES: usize = 1 + 1 + 2 + 8;

    /// True if this side is the higher one. All nodes agree on that.
    // Rule sides-have-one-order (G12).
    #[must_use]
    pub fn outranks(&self, other: &Self) -> bool {
        self.rank() > other.rank()
    }

    const fn rank(&self) -> (SideStanding, u16, bool, Reverse<Incarnation>) {
        (self.standing, self.nodes, self.is_established, Reverse(self.oldest))
    }

    pub(crate) fn encode_into(&self, bytes: &mut impl Extend<u8>) {
        let flags = u8::from(self.is_established) | u8::from(self.is_lasting) << 1;
        bytes.extend([self.standing as u8, flags]);
        bytes.extend(self.nodes.to_be_bytes());
        bytes.extend(self.oldest.0.to_be_bytes());
    }

    /// `None` for bytes that no node writes.
    pub(crate) fn decode(bytes: [u8; Self::BYTES]) -> Option<Self> {
        let [standing, flags, nodes_high, nodes_low, oldest @ ..] = bytes;
        let standing = match standing {
            0 => SideStanding::Behind,
            1 => SideStanding::Minority,
            2 => SideStanding::Majority,
            _ => return None,
        };
        if flags > 0b11 {
            return None;
        }
        Some(Self {
            standing,
            nodes: u16::from_be_bytes([nodes_high, nodes_low]),
            is_established: flags & 0b01 != 0,
            oldest: Incarnation(u64::from_be_bytes(oldest)),
            is_lasting: flags & 0b10 != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule sides-have-one-order (G12).
    #[test]
    fn sides_are_ordered_by_standing_then_nodes_then_founding_then_age() {
        let side = |standing, nodes, is_established, oldest| Side {
            standing,
            nodes,
            is_established,
            oldest: Incarnation(oldest),
            is_lasting: oldest % 2 == 0,
        };
        let ascending = [
            side(SideStanding::Behind, 1, false, 2),
            side(SideStanding::Behind, 1, true, 3),
            side(SideStanding::Behind, 2, false, 1),
            side(SideStanding::Minority, 1, true, 9),
            side(SideStanding::Minority, 1, true, 8),
            side(SideStanding::Minority, 2, true, 10),
            side(SideStanding::Majority, 2, true, 11),
        ];
        for (at, one) in ascending.iter().enumerate() {
            for (other_at, other) in ascending.iter().enumerate() {
                assert_eq!(one.outranks(other), at > other_at, "{one:?} and {other:?}");
            }
        }
    }
}
