//! Digests, with which two owners compare megabytes of data by sending a few bytes.

use serde::{Deserialize, Serialize};
use session::SessionKey;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::store::StateRef;

/// A multiset hash: the exclusive-or of the hashes of its members. So each change costs one step,
/// however much data there is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest([u8; 16]);

impl Digest {
    /// Adds `other`, or removes it if it is included.
    #[must_use]
    pub fn toggle(self, other: Self) -> Self {
        Self((u128::from_le_bytes(self.0) ^ u128::from_le_bytes(other.0)).to_le_bytes())
    }

    /// The half of a session's hash that goes into lists. Its lowest bit tells whether the session
    /// has ended.
    #[must_use]
    pub fn short(self) -> u64 {
        #[expect(clippy::cast_possible_truncation, reason = "half of the hash is enough in a list")]
        let low = u128::from_le_bytes(self.0) as u64;
        low
    }

    /// True if the list entry `short` belongs to an ended session.
    #[must_use]
    pub const fn is_ended(short: u64) -> bool {
        short & 1 == 1
    }

    fn with_ended(self, ended: bool) -> Self {
        let hash = u128::from_le_bytes(self.0) & !1;
        Self((hash | u128::from(ended)).to_le_bytes())
    }
}

/// The hash of one session: of key, version and last access while it is alive, of key and tombstone
/// once it has ended. Equal versions mean equal values (rule R4), so the attributes are not hashed.
// Rule last-access-in-digest (E3).
pub(crate) fn of_state(seed: u64, key: SessionKey, state: StateRef<'_>) -> Digest {
    let mut bytes = HashInput::default();
    bytes.push(key.0);
    match state {
        StateRef::Alive(session) => {
            for (incarnation, hlc) in session.version.iter() {
                bytes.push(incarnation.0.to_le_bytes());
                bytes.push(hlc.0.to_le_bytes());
            }
            bytes.push(session.last_access.0.to_le_bytes());
            bytes.digest(seed).with_ended(false)
        }
        // Rule tombstones-in-digests (T4).
        StateRef::Ended(tombstone) => {
            bytes.push(tombstone.deadline.0.to_le_bytes());
            bytes.push([tombstone.reason as u8]);
            bytes.digest(seed).with_ended(true)
        }
    }
}

/// Enough for a session with six writers.
const BYTES_INLINE: usize = 120;

/// The bytes to hash. They are on the heap only for sessions with many writers, because every write
/// hashes its session.
struct HashInput {
    inline: [u8; BYTES_INLINE],
    len: usize,
    /// All bytes, once they do not fit into `inline`.
    spilled: Vec<u8>,
}

impl Default for HashInput {
    fn default() -> Self {
        Self { inline: [0; BYTES_INLINE], len: 0, spilled: Vec::new() }
    }
}

impl HashInput {
    #[inline]
    fn push<const N: usize>(&mut self, bytes: [u8; N]) {
        if let Some(free) = self.inline[self.len..].first_chunk_mut() {
            *free = bytes;
            self.len += N;
            return;
        }
        if self.spilled.is_empty() {
            self.spilled.extend_from_slice(&self.inline[..self.len]);
            // Later bytes must go to `spilled` too.
            self.len = BYTES_INLINE;
        }
        self.spilled.extend_from_slice(&bytes);
    }

    fn digest(&self, seed: u64) -> Digest {
        let bytes = if self.spilled.is_empty() { &self.inline[..self.len] } else { &self.spilled };
        Digest(xxh3_128_with_seed(bytes, seed).to_le_bytes())
    }
}

#[cfg(test)]
mod tests {
    use session::{EndReason, Tombstone};

    use super::*;
    use crate::fixtures::{NOW, key, session, written};

    fn of(key: SessionKey, state: StateRef<'_>) -> Digest {
        of_state(7, key, state)
    }

    /// Tests rules last-access-in-digest (E3) and version-determines-content (R4): a change of
    /// anything except the attributes changes the hash.
    #[test]
    fn the_hash_covers_key_version_and_last_access() {
        let plain = session(1, NOW);
        let hash = |session: &session::Session| of(key(0, 0), StateRef::Alive(session));
        let mut used = plain.clone();
        used.last_access = NOW.plus(1);
        let (one, other) = (written(plain.clone(), 1, NOW, 5), written(plain.clone(), 2, NOW, 5));
        let all = [&plain, &used, &one, &other].map(hash);
        for (index, hash) in all.iter().enumerate() {
            assert!(!all[..index].contains(hash), "{index}");
        }
        assert_ne!(hash(&plain), of(key(0, 1), StateRef::Alive(&plain)));
        assert_eq!(hash(&plain), hash(&session(1, NOW)));
        let seed = of_state(8, key(0, 0), StateRef::Alive(&plain));
        assert_ne!(seed, all[0]);
    }

    /// Sessions with more writers than fit inline are hashed in the same way.
    #[test]
    fn the_hash_covers_writers_beyond_the_inline_buffer() {
        let mut session = session(1, NOW);
        for writer in 2..40 {
            let mut expected = key(0, 0).0.to_vec();
            for (incarnation, hlc) in session.version.iter() {
                expected.extend_from_slice(&incarnation.0.to_le_bytes());
                expected.extend_from_slice(&hlc.0.to_le_bytes());
            }
            expected.extend_from_slice(&session.last_access.0.to_le_bytes());
            let expected = Digest(xxh3_128_with_seed(&expected, 7).to_le_bytes());
            let state = StateRef::Alive(&session);
            assert_eq!(of(key(0, 0), state), expected.with_ended(false), "{writer} writers");
            session = written(session, writer, NOW, 5);
        }
    }

    /// Tests rule tombstones-in-digests (T4): tombstones are compared like live sessions, and lists
    /// distinguish them.
    #[test]
    fn an_end_has_a_hash_of_its_own() {
        let end = |deadline, reason| StateRef::Ended(Tombstone { deadline, reason });
        let logout = of(key(0, 0), end(NOW, EndReason::Logout));
        assert_ne!(logout, of(key(0, 0), end(NOW, EndReason::Forced)));
        assert_ne!(logout, of(key(0, 0), end(NOW.plus(1), EndReason::Logout)));
        assert!(Digest::is_ended(logout.short()));
        for number in 0..100 {
            let alive = of(key(0, number), StateRef::Alive(&session(1, NOW)));
            assert!(!Digest::is_ended(alive.short()));
        }
    }

    #[test]
    fn adding_twice_is_removing() {
        let (a, b) = (of(key(0, 0), StateRef::Alive(&session(1, NOW))), Digest::default());
        assert_eq!(b.toggle(a).toggle(a), b);
        assert_eq!(a.toggle(b), a);
    }
}
