//! Whether this node reaches a majority of the members, and whether it then refuses writes.
//!
//! This does not use Raft: it counts the members of this node's view that answer. After a network
//! partition, at most one side has a majority of one view, because exactly half is not a majority.
//! Sides with different views can each have one.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::UnavailableReason;
use tokio::time::Instant;

use crate::config::WithoutMajority;

/// A node refuses writes after this time without a majority. Connections come up one after another
/// when a node starts, and a broken one is replaced within a fraction of this time.
const REFUSE_AFTER: Duration = Duration::from_secs(1);

/// Follows the text of [`UnavailableReason::NoMajority`].
pub(crate) const MAJORITY_REMEDY: &str =
    "(cluster.without_majority = \"refuse\"): start the others, or fix the network between them";

/// Number of members, and how many of them this node reaches, itself included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reachability {
    pub(crate) members: usize,
    pub(crate) reached: usize,
}

impl Reachability {
    const fn is_majority(self) -> bool {
        self.reached * 2 > self.members
    }
}

#[derive(Clone, Copy, Debug)]
struct LostMajority {
    since: Instant,
    reach: Reachability,
    /// True once writes are refused.
    refuses: bool,
}

/// Whether this node reaches a majority of the members.
#[derive(Debug)]
pub(crate) struct Majority {
    choice: WithoutMajority,
    lost: Mutex<Option<LostMajority>>,
    /// The size of the cluster that a new generation replaces, until most of that number have
    /// joined; otherwise 0. The first member of a generation is not a majority of one.
    former_members: AtomicUsize,
}

impl Majority {
    pub(crate) const fn new(choice: WithoutMajority) -> Self {
        Self { choice, lost: Mutex::new(None), former_members: AtomicUsize::new(0) }
    }

    pub(crate) fn former_members(&self) -> usize {
        self.former_members.load(Ordering::Relaxed)
    }

    /// Counts this number of members until the view has a majority of them.
    pub(crate) fn require_majority_of(&self, members: usize) {
        self.former_members.store(members, Ordering::Relaxed);
    }

    /// True if this node is to refuse writes without a majority.
    pub(crate) fn is_required(&self) -> bool {
        self.choice == WithoutMajority::Refuse
    }

    /// Why this node refuses writes; `None` if it accepts them.
    pub(crate) fn unavailable_reason(&self) -> Option<UnavailableReason> {
        let lost = (*self.lost.lock()).filter(|lost| lost.refuses)?;
        let Reachability { members, reached } = lost.reach;
        Some(UnavailableReason::NoMajority { reached, members })
    }

    /// The same with the remedy.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.unavailable_reason().map(|reason| format!("{reason} {MAJORITY_REMEDY}"))
    }

    /// True while this node needs a majority and reaches none, even if it still accepts writes.
    pub(crate) fn is_lost(&self) -> bool {
        self.lost.lock().is_some()
    }

    /// Records the reachable members. Returns true if this node begins or ceases to refuse writes.
    /// `prepare` learns which of the two before any request does. Only one task may call this.
    pub(crate) fn note(
        &self,
        reach: Reachability,
        now: Instant,
        prepare: impl FnOnce(bool),
    ) -> bool {
        let lost = *self.lost.lock();
        let refused = lost.is_some_and(|lost| lost.refuses);
        let next = (!reach.is_majority()).then(|| {
            let since = lost.map_or(now, |lost| lost.since);
            let refuses = refused || now.duration_since(since) >= REFUSE_AFTER;
            LostMajority { since, reach, refuses }
        });
        let refuses = next.is_some_and(|lost| lost.refuses);
        if refuses != refused {
            prepare(refuses);
        }
        *self.lost.lock() = next;
        refuses != refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE_MS: Duration = Duration::from_millis(1);

    fn reach(reached: usize, members: usize) -> Reachability {
        Reachability { members, reached }
    }

    #[test]
    fn at_most_one_side_of_a_partition_has_the_majority() {
        for members in 1..=9 {
            for reached in 1..members {
                let both = [reached, members - reached].map(|it| reach(it, members).is_majority());
                assert!(both != [true; 2], "{reached} of {members}");
            }
            assert!(reach(members, members).is_majority());
        }
        assert!(!reach(1, 2).is_majority() && reach(2, 3).is_majority());
    }

    /// Otherwise a write could pass while a shard still serves old copies.
    #[test]
    fn a_refusal_is_prepared_before_it_begins_and_before_it_ends() {
        let (majority, at) = (Majority::new(WithoutMajority::Refuse), Instant::now());
        let mut seen = Vec::new();
        for (reached, time) in [(1, at), (1, at + REFUSE_AFTER), (2, at + REFUSE_AFTER)] {
            majority.note(reach(reached, 3), time, |refuses| {
                seen.push((refuses, majority.refusal().is_some()));
            });
        }
        assert_eq!(seen, [(true, false), (false, true)]);
    }

    #[test]
    fn bound_refuse_after() {
        let (majority, at) = (Majority::new(WithoutMajority::Refuse), Instant::now());
        assert!(!majority.note(reach(1, 3), at, drop), "it has just started");
        assert!(!majority.note(reach(1, 3), at + REFUSE_AFTER - ONE_MS, drop));
        assert!(majority.refusal().is_none());
        assert!(majority.note(reach(1, 3), at + REFUSE_AFTER, drop));
        assert!(majority.refusal().unwrap().contains("1 of 3 members"));
        assert!(!majority.note(reach(1, 3), at + 2 * REFUSE_AFTER, drop), "reported only once");
        assert!(majority.note(reach(2, 3), at + 2 * REFUSE_AFTER, drop));
        assert!(majority.refusal().is_none());
        assert!(!majority.note(reach(1, 3), at + 2 * REFUSE_AFTER, drop), "the timer restarts");
        assert!(majority.refusal().is_none());
    }
}
