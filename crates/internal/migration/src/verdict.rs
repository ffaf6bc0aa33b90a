//! Decides whether a move back may replace or delete a key of the Redis.
//!
//! This is a three-way merge of the key in the nodes, the key in the Redis, and the stamp that the
//! move in has left in the ledger. Without a stamp, the clients of a prefix tell who owns the key.

use crate::content::{ABSENT, Content, FORBIDDEN};
use crate::stamp::Stamp;

/// What a move back does with one key. Only `Replace` changes the Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The Redis gets the key of the nodes, or loses its key if the nodes have none.
    Replace,
    /// Both sides have the same key.
    Equal,
    /// Only the key of the Redis has changed.
    NewerInRedis,
    /// The key of the Redis has changed, and the Redis lacks a change of the nodes.
    Conflict,
    /// The keys differ, and nothing tells which one the operator needs.
    Undecided,
}

/// What the ledger says about a key.
#[derive(Clone, Copy)]
pub(crate) enum History {
    /// The key as a move has last read or written it in the Redis.
    Stamped(Stamp),
    /// The key has moved in without a stamp: its ledger has the first form.
    Moved,
    NeverMoved,
    NoLedger,
}

/// What a move back knows about a key besides its contents.
#[derive(Clone, Copy)]
pub(crate) struct Evidence {
    pub(crate) history: History,
    /// Clients of the nodes have used the prefix.
    pub(crate) is_used: bool,
    /// A pattern of `--match` names the key.
    pub(crate) is_named: bool,
    /// Another client of the Redis has used the prefix while the move watched.
    pub(crate) is_used_by_others: bool,
}

impl Evidence {
    pub(crate) fn judge(self, in_nodes: &Content, in_redis: &Content) -> Verdict {
        if in_redis.kind == FORBIDDEN {
            // The plan refuses such keys, and so does Redis.
            return Verdict::Replace;
        }
        let clock_ms = in_redis.redis_clock_ms;
        let ours = Stamp::of(in_nodes, clock_ms);
        let theirs = Stamp::of(in_redis, clock_ms);
        let verdict = if in_redis.kind == ABSENT {
            self.judge_absent(ours, clock_ms)
        } else if in_redis.items.is_empty() {
            // A move reads neither other types nor very large keys, so no stamp covers the value.
            if self.is_unchanged(ours, clock_ms) {
                Verdict::NewerInRedis
            } else {
                Verdict::Conflict
            }
        } else {
            self.judge_present(ours, theirs, clock_ms)
        };
        // Clients of the nodes may have prolonged the key by less than a copy may differ.
        let needs_exact_expiry = verdict == Verdict::Replace && self.is_used && !ours.is_absent();
        if ours.resembles(theirs) && !needs_exact_expiry { Verdict::Equal } else { verdict }
    }

    /// The Redis lacks the key. A deletion there looks like an eviction, or like an operator who has
    /// freed memory. So the keys that clients of the nodes use return, unless another client
    /// uses their prefix too.
    fn judge_absent(self, ours: Stamp, clock_ms: i64) -> Verdict {
        let may_be_deleted = match self.history {
            History::Stamped(stamp) => !stamp.has_ended(clock_ms) && ours.resembles(stamp),
            History::Moved => true,
            History::NeverMoved | History::NoLedger => false,
        };
        if may_be_deleted { self.judge_by_clients() } else { Verdict::Replace }
    }

    fn judge_present(self, ours: Stamp, theirs: Stamp, clock_ms: i64) -> Verdict {
        match self.history {
            History::Stamped(stamp) if theirs.is_same(stamp) => Verdict::Replace,
            History::Stamped(_) if self.is_unchanged(ours, clock_ms) => Verdict::NewerInRedis,
            History::Stamped(_) | History::NeverMoved => Verdict::Conflict,
            History::Moved | History::NoLedger => self.judge_by_clients(),
        }
    }

    const fn judge_by_clients(self) -> Verdict {
        match (self.is_used || self.is_named, self.is_used_by_others) {
            (true, false) => Verdict::Replace,
            (true, true) => Verdict::Conflict,
            (false, true) => Verdict::NewerInRedis,
            (false, false) => Verdict::Undecided,
        }
    }

    /// True if the nodes have what the stamp describes. A session that is absent after the expiry
    /// of its stamp may also have had a longer life, and a logout.
    fn is_unchanged(self, ours: Stamp, clock_ms: i64) -> bool {
        let History::Stamped(stamp) = self.history else { return false };
        ours.resembles(stamp) || (ours.is_absent() && stamp.has_ended(clock_ms) && !self.is_used)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Conflict, Equal, NewerInRedis, Replace, Undecided};
    use super::*;

    const NOW_MS: i64 = 1_700_000_000_000;
    const HOUR_MS: i64 = 3_600_000;

    /// A string that lives another hour; no key for the empty value.
    fn key(value: &str) -> Content {
        let content = match value {
            "" => Content::absent(),
            _ => Content::of_words("string", HOUR_MS, value),
        };
        Content { redis_clock_ms: NOW_MS, ..content }
    }

    fn unused(history: History) -> Evidence {
        Evidence { history, is_used: false, is_named: false, is_used_by_others: false }
    }

    fn used(history: History) -> Evidence {
        Evidence { is_used: true, ..unused(history) }
    }

    #[test]
    fn a_key_that_has_changed_in_redis_is_never_replaced() {
        let history = History::Stamped(Stamp::of(&key("old"), NOW_MS));
        for evidence in [unused(history), Evidence { is_named: true, ..used(history) }] {
            for (in_nodes, in_redis, expected) in [
                ("new", "old", Replace),
                ("", "old", Replace),
                ("new", "", Replace),
                ("", "", Equal),
                ("other", "other", Equal),
                ("old", "other", NewerInRedis),
                ("new", "other", Conflict),
                ("", "other", Conflict),
            ] {
                let verdict = evidence.judge(&key(in_nodes), &key(in_redis));
                assert_eq!(verdict, expected, "{in_nodes:?} and {in_redis:?}");
            }
            let list = Content { kind: "list".to_owned(), ..key("") };
            assert_eq!(evidence.judge(&key("old"), &list), NewerInRedis);
            assert_eq!(evidence.judge(&key("new"), &list), Conflict);
        }
    }

    #[test]
    fn a_prolonged_lock_stays_and_a_prolonged_session_may_have_ended() {
        let history = History::Stamped(Stamp::of(&key("token"), NOW_MS - 2 * HOUR_MS));
        assert_eq!(unused(history).judge(&key(""), &key("token")), NewerInRedis);
        assert_eq!(used(history).judge(&key(""), &key("token")), Conflict);
        assert_eq!(unused(history).judge(&key("token"), &key("")), Replace);
    }

    #[test]
    fn a_key_that_redis_has_lost_returns_only_if_it_is_ours() {
        let history = History::Stamped(Stamp::of(&key("old"), NOW_MS));
        for (evidence, expected) in [
            (used(history), Replace),
            (Evidence { is_named: true, ..unused(history) }, Replace),
            (Evidence { is_used_by_others: true, ..used(history) }, Conflict),
            (Evidence { is_used_by_others: true, ..unused(history) }, NewerInRedis),
            (unused(history), Undecided),
        ] {
            assert_eq!(evidence.judge(&key("old"), &key("")), expected);
        }
    }

    #[test]
    fn without_a_stamp_the_clients_of_the_prefix_decide() {
        for history in [History::Moved, History::NoLedger] {
            for (evidence, expected) in [
                (used(history), Replace),
                (Evidence { is_used_by_others: true, ..used(history) }, Conflict),
                (Evidence { is_used_by_others: true, ..unused(history) }, NewerInRedis),
                (unused(history), Undecided),
            ] {
                assert_eq!(evidence.judge(&key("one"), &key("other")), expected);
            }
        }
        assert_eq!(used(History::NeverMoved).judge(&key("one"), &key("other")), Conflict);
    }
}
