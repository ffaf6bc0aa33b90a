//! A whole key as Redis describes it, and when two of them count as equal.

use resp::Score;

/// What `TYPE` says about a missing key.
pub(crate) const ABSENT: &str = "none";

/// Stands for the type of a key that the user of the Redis may not access.
pub(crate) const FORBIDDEN: &str = "forbidden";

/// The types that the cluster can hold.
pub(crate) const TYPES: [&str; 4] = ["string", "hash", "set", "zset"];

/// How much later than its original a copy may expire, in milliseconds. It gains the time between
/// the read and the write of its batch.
pub(crate) const EXPIRY_TOLERANCE_MS: u64 = 60_000;

/// A key with its value.
pub(crate) struct Content {
    /// The reply of `TYPE`.
    pub(crate) kind: String,
    /// -1 if it does not expire.
    pub(crate) ttl_ms: i64,
    /// The string, the members, the fields with their values, or the members with their scores.
    /// Empty if it cannot be copied.
    pub(crate) items: Vec<Vec<u8>>,
    /// When Redis has read the key, in milliseconds since 1970. It is 0 for a key of the cluster.
    pub(crate) redis_clock_ms: i64,
}

/// The type and the size of a key.
#[derive(Clone)]
pub(crate) struct Shape {
    /// The reply of `TYPE`.
    pub(crate) kind: String,
    /// Fields or members; 1 for a string.
    pub(crate) elements: usize,
    /// Of the value. It is an estimate for a large key in Redis, and 0 for other [`TYPES`].
    pub(crate) bytes: usize,
}

impl Content {
    pub(crate) fn absent() -> Self {
        Self { kind: ABSENT.to_owned(), ttl_ms: -1, items: Vec::new(), redis_clock_ms: 0 }
    }

    #[cfg(test)]
    pub(crate) fn of_words(kind: &str, ttl_ms: i64, items: &str) -> Self {
        let items = items.split(' ').map(Vec::from).collect();
        Self { kind: kind.to_owned(), ttl_ms, items, redis_clock_ms: 0 }
    }

    pub(crate) fn shape(&self) -> Shape {
        Shape {
            kind: self.kind.clone(),
            elements: self.items.len() / self.items_per_element(),
            bytes: self.items.iter().map(Vec::len).sum(),
        }
    }

    /// True if a client could not tell the two keys apart, except at the end of their lives.
    pub(crate) fn equals(&self, other: &Self) -> bool {
        match (self.items.is_empty(), other.items.is_empty()) {
            (true, true) => true,
            (true, false) => other.expires_soon(),
            (false, true) => self.expires_soon(),
            (false, false) => {
                self.kind == other.kind
                    && (self.ttl_ms < 0) == (other.ttl_ms < 0)
                    && self.ttl_ms.abs_diff(other.ttl_ms) <= EXPIRY_TOLERANCE_MS
                    && self.has_elements_of(other)
            }
        }
    }

    fn expires_soon(&self) -> bool {
        u64::try_from(self.ttl_ms).is_ok_and(|ttl_ms| ttl_ms <= EXPIRY_TOLERANCE_MS)
    }

    fn has_elements_of(&self, other: &Self) -> bool {
        if self.items.len() != other.items.len() {
            return false;
        }
        let mut pairs = self.sorted_elements().into_iter().zip(other.sorted_elements());
        if self.kind != "zset" {
            return pairs.all(|(own, other)| own == other);
        }
        // Redis before 7.2 writes 0.1 as 0.10000000000000001.
        pairs.all(|(own, other)| own[0] == other[0] && score(&own[1]) == score(&other[1]))
    }

    pub(crate) fn sorted_elements(&self) -> Vec<&[Vec<u8>]> {
        let mut elements: Vec<_> = self.items.chunks_exact(self.items_per_element()).collect();
        elements.sort_unstable();
        elements
    }

    fn items_per_element(&self) -> usize {
        if matches!(&*self.kind, "hash" | "zset") { 2 } else { 1 }
    }
}

pub(crate) fn score(text: &[u8]) -> Option<f64> {
    Score::parse(text).ok().map(|score| score.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(kind: &str, ttl_ms: i64, items: &str) -> Content {
        Content::of_words(kind, ttl_ms, items)
    }

    #[test]
    fn order_and_the_spelling_of_scores_are_no_differences() {
        assert!(key("hash", -1, "a 1 b 2").equals(&key("hash", -1, "b 2 a 1")));
        assert!(key("zset", -1, "a 0.1").equals(&key("zset", -1, "a 0.10000000000000001")));
        assert!(!key("hash", -1, "a 1 b 2").equals(&key("hash", -1, "a 2 b 1")));
        assert!(!key("zset", -1, "a 1").equals(&key("zset", -1, "a 2")));
        assert!(!key("set", -1, "a").equals(&key("set", -1, "a b")));
        assert!(!key("set", -1, "a").equals(&key("string", -1, "a")));
    }

    #[test]
    fn bound_expiry_tolerance_ms() {
        let tolerance = i64::try_from(EXPIRY_TOLERANCE_MS).unwrap();
        let living = |ttl_ms| key("string", ttl_ms, "a");
        assert!(living(1).equals(&living(1 + tolerance)));
        assert!(!living(1).equals(&living(2 + tolerance)));
        assert!(!living(1).equals(&living(-1)));
        assert!(living(tolerance).equals(&Content::absent()));
        assert!(!living(tolerance + 1).equals(&Content::absent()));
        assert!(!Content::absent().equals(&living(-1)));
    }
}
