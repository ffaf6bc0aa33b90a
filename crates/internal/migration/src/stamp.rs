//! The value and the expiry of a key in 16 bytes, which show whether the key has changed.

use sha2::{Digest as _, Sha256};

use crate::content::{ABSENT, Content, EXPIRY_TOLERANCE_MS, score};

/// How far two readings of one expiry in Redis may differ, in milliseconds. Each reading is the sum
/// of the replies of `TIME` and `PTTL`, because Redis before 7.0 cannot tell an expiry.
pub(crate) const READING_TOLERANCE_MS: u64 = 1_000;

/// The expiry of a key that has none.
const NEVER: i64 = -1;

/// Redis stores stamps, so the digest must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) digest: [u8; 8],
    /// Milliseconds since 1970 on the clock of the Redis, or -1.
    pub(crate) expiry_ms: i64,
}

impl Stamp {
    pub(crate) const ABSENT: Self = Self { digest: [0; 8], expiry_ms: NEVER };

    /// `clock_ms` is the time of the Redis from which the time to live counts.
    pub(crate) fn of(content: &Content, clock_ms: i64) -> Self {
        if content.kind == ABSENT {
            return Self::ABSENT;
        }
        let mut hash = Sha256::new().chain_update(&content.kind);
        for element in content.sorted_elements() {
            for (position, item) in element.iter().enumerate() {
                if content.kind == "zset" && position == 1 {
                    // Servers spell scores in different ways. The sum turns -0 into 0.
                    hash.update((score(item).unwrap_or_default() + 0.0).to_be_bytes());
                } else {
                    hash.update((item.len() as u64).to_be_bytes());
                    hash.update(item);
                }
            }
        }
        let digest = *hash.finalize().first_chunk().expect("a hash is longer than a digest");
        let expiry_ms =
            if content.ttl_ms < 0 { NEVER } else { clock_ms.saturating_add(content.ttl_ms) };
        Self { digest, expiry_ms }
    }

    pub(crate) fn is_absent(self) -> bool {
        self == Self::ABSENT
    }

    /// True if both stamps are readings of one state of a key in Redis.
    pub(crate) fn is_same(self, other: Self) -> bool {
        self.is_within(other, READING_TOLERANCE_MS)
    }

    /// True if one key may be a copy of the other.
    pub(crate) fn resembles(self, other: Self) -> bool {
        self.is_within(other, EXPIRY_TOLERANCE_MS)
    }

    /// True if a key with this stamp is absent at that time, unless a client has changed the key.
    pub(crate) fn has_ended(self, clock_ms: i64) -> bool {
        let latest_ms = clock_ms.saturating_add_unsigned(READING_TOLERANCE_MS);
        self.is_absent() || (0..=latest_ms).contains(&self.expiry_ms)
    }

    fn is_within(self, other: Self, tolerance_ms: u64) -> bool {
        self.digest == other.digest && self.expiry_ms.abs_diff(other.expiry_ms) <= tolerance_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_700_000_000_000;

    fn stamp(kind: &str, ttl_ms: i64, items: &str) -> Stamp {
        Stamp::of(&Content::of_words(kind, ttl_ms, items), NOW_MS)
    }

    #[test]
    fn a_stored_digest_keeps_its_meaning() {
        assert_eq!(u64::from_be_bytes(stamp("hash", -1, "b 2 a 1").digest), 0x70e9_c6a8_65ff_1986);
        assert_eq!(u64::from_be_bytes(stamp("zset", -1, "a 0.1").digest), 0x0e6b_c066_e514_5a96);
    }

    #[test]
    fn only_order_and_the_spelling_of_scores_keep_a_stamp() {
        assert_eq!(stamp("hash", -1, "a 1 b 2"), stamp("hash", -1, "b 2 a 1"));
        assert_eq!(stamp("zset", -1, "a 0.1 b 0"), stamp("zset", -1, "a 0.10000000000000001 b -0"));
        assert_ne!(stamp("hash", -1, "a 12"), stamp("hash", -1, "a1 2"));
        assert_ne!(stamp("set", -1, "a"), stamp("string", -1, "a"));
    }

    #[test]
    fn bound_reading_tolerance_ms() {
        let tolerance = i64::try_from(READING_TOLERANCE_MS).unwrap();
        let living = |ttl_ms| stamp("string", ttl_ms, "a");
        assert!(living(5).is_same(living(5 + tolerance)));
        assert!(!living(5).is_same(living(6 + tolerance)));
        assert!(!living(5).is_same(living(-1)));
        assert!(living(tolerance).has_ended(NOW_MS));
        assert!(!living(tolerance + 1).has_ended(NOW_MS) && !living(-1).has_ended(NOW_MS));
    }
}
