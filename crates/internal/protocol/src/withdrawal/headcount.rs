//! Decides whether this node withdraws for a lack of peers. That needs no proof, so it also protects
//! clients that have no tokens.

use session::Time;

use crate::unavailable::UnavailableReason;

/// A node withdraws after this many milliseconds with too few peers. Links come up one after another
/// when it joins, a broken one is replaced sooner, and so is a closed port found.
const SHORTAGE_MS_MAX: u64 = 1_000;

/// Whom a member reaches, and whom it must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headcount {
    /// The members that answer, and this one.
    pub reached: usize,
    /// The nodes against which they count.
    pub against: Against,
}

/// The nodes that must not outnumber those which a member reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Against {
    /// None: the member serves, whomever it reaches.
    Nobody,
    /// This many nodes may run beyond a cut. A tie is enough, as for one of two nodes.
    Silent(usize),
    /// The rest of a cluster of this size, running or not. A tie is not enough.
    RestOf(usize),
}

// Rule withdraw-when-outnumbered (G14).
impl Headcount {
    /// The other members that must answer.
    #[must_use]
    pub const fn needed_peers(self) -> usize {
        match self.against {
            Against::Nobody => 0,
            Against::Silent(silent) => (self.reached + silent).saturating_sub(1) / 2,
            Against::RestOf(size) => size / 2,
        }
    }

    fn shortage(self) -> Option<UnavailableReason> {
        let reached = self.reached;
        match self.against {
            _ if reached > self.needed_peers() => None,
            Against::Nobody => None,
            Against::Silent(silent) => Some(UnavailableReason::Outnumbered { reached, silent }),
            Against::RestOf(members) => Some(UnavailableReason::NoMajority { reached, members }),
        }
    }
}

/// Since when this node has had too few peers.
#[derive(Debug, Default)]
pub struct Shortage {
    since: Option<Time>,
    has_had_enough: bool,
}

impl Shortage {
    /// Returns why this node must be withdrawn now, if it must. A node that needs a majority does not
    /// serve before it has had one.
    pub fn handle_tick(&mut self, headcount: Headcount, now: Time) -> Option<UnavailableReason> {
        let reason = headcount.shortage();
        self.since = reason.map(|_| self.since.unwrap_or(now));
        self.has_had_enough |= reason.is_none() || !matches!(headcount.against, Against::RestOf(_));
        reason.filter(|_| !self.has_had_enough || self.has_lasted(now))
    }

    /// True while the first majority of this node may just be on its way.
    #[must_use]
    pub fn is_starting(&self, now: Time) -> bool {
        self.since.is_some() && !self.has_had_enough && !self.has_lasted(now)
    }

    fn has_lasted(&self, now: Time) -> bool {
        self.since.is_some_and(|since| now.since(since) >= SHORTAGE_MS_MAX)
    }
}

#[cfg(test)]
mod tests {
    // Tests rule withdraw-when-outnumbered (G14).

    use super::*;
    use crate::fixtures::NOW;

    fn serves(reached: usize, against: Against) -> bool {
        Headcount { reached, against }.shortage().is_none()
    }

    #[test]
    fn only_the_smaller_side_of_a_split_withdraws() {
        for reached in 1..=9 {
            for silent in 0..=9 {
                assert_eq!(serves(reached, Against::Silent(silent)), reached >= silent);
                assert_eq!(serves(reached, Against::RestOf(reached + silent)), reached > silent);
            }
        }
        assert!(serves(1, Against::Nobody));
    }

    #[test]
    fn bound_shortage_ms_max() {
        let [alone, two] = [1, 2].map(|reached| Headcount { reached, against: Against::RestOf(3) });
        let reason = Some(UnavailableReason::NoMajority { reached: 1, members: 3 });
        let mut shortage = Shortage::default();
        assert_eq!(shortage.handle_tick(alone, NOW), reason, "it has never had a majority");
        assert!(shortage.is_starting(NOW) && !shortage.is_starting(NOW.plus(SHORTAGE_MS_MAX)));
        assert_eq!(shortage.handle_tick(two, NOW), None);
        assert_eq!(shortage.handle_tick(alone, NOW), None);
        assert_eq!(shortage.handle_tick(alone, NOW.plus(SHORTAGE_MS_MAX - 1)), None);
        let later = NOW.plus(SHORTAGE_MS_MAX);
        assert_eq!(shortage.handle_tick(alone, later), reason);
        assert_eq!(shortage.handle_tick(two, later), None);
        assert_eq!(shortage.handle_tick(alone, later), None, "the time begins anew");
    }
}
