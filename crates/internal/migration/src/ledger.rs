//! Which keys have moved, and their state at that time. A move in leaves its ledger in the Redis. So a
//! move back can tell ended sessions from keys that the cluster never had, and sees which keys have
//! changed in the Redis.
//!
//! A stored ledger is a list of words of 8 bytes. A later entry for a key replaces an earlier one.
//!
//! ```text
//! FINGERPRINT                               the key has moved; its state is not known
//! "+stamped" FINGERPRINT DIGEST EXPIRY      the key has moved, and had this stamp
//! "-stamped" !FINGERPRINT DIGEST EXPIRY     the key has stayed behind, and had this stamp
//! ```
//!
//! Only ledgers of release 0.3.0 have the first form. The last form inverts the bits of its
//! fingerprint.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};

use crate::stamp::Stamp;
use crate::summary::Group;
use crate::verdict::History;

const MOVED: [u8; 8] = *b"+stamped";
const LEFT_BEHIND: [u8; 8] = *b"-stamped";

/// Stands for a database and a name. Redis stores these, so the hash must never change.
type Fingerprint = u64;

/// A set of keys, and the stamps of these and other keys.
#[derive(Default)]
pub(crate) struct Ledger {
    keys: BTreeSet<Fingerprint>,
    stamps: BTreeMap<Fingerprint, Stamp>,
}

/// The keys of the target that a move may delete if the source lacks them.
pub(crate) enum Deletable {
    /// The target is the cluster, and has only copies.
    All,
    /// The target is the cluster, and may have keys from before `resp.move_from`.
    Selected,
    /// The keys that have moved in.
    Moved(Ledger),
    /// The Redis has no ledger, so only the prefixes of the cluster's keys tell what has moved in.
    Groups(BTreeSet<Group>),
}

impl Ledger {
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        let mut ledger = Self::default();
        let mut words: &[[u8; 8]] = bytes.as_chunks().0;
        loop {
            match words {
                [mark @ (MOVED | LEFT_BEHIND), key, digest, expiry, rest @ ..] => {
                    let key = u64::from_be_bytes(*key);
                    let stamp = Stamp { digest: *digest, expiry_ms: i64::from_be_bytes(*expiry) };
                    if *mark == MOVED {
                        ledger.keys.insert(key);
                        ledger.stamps.insert(key, stamp);
                    } else {
                        ledger.stamps.insert(!key, stamp);
                    }
                    words = rest;
                }
                [key, rest @ ..] => {
                    let key = u64::from_be_bytes(*key);
                    ledger.keys.insert(key);
                    ledger.stamps.remove(&key);
                    words = rest;
                }
                [] => return ledger,
            }
        }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for key in &self.keys {
            if !self.stamps.contains_key(key) {
                bytes.extend(key.to_be_bytes());
            }
        }
        for (&key, &stamp) in &self.stamps {
            if self.keys.contains(&key) {
                bytes.extend(encode(MOVED, key, stamp));
            } else if !stamp.is_absent() {
                bytes.extend(encode(LEFT_BEHIND, !key, stamp));
            }
        }
        bytes
    }

    /// What a stored ledger gains when a move writes this key.
    pub(crate) fn entry(database: u8, name: &[u8], stamp: Stamp) -> Vec<u8> {
        encode(MOVED, fingerprint(database, name), stamp)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn contains(&self, database: u8, name: &[u8]) -> bool {
        self.keys.contains(&fingerprint(database, name))
    }

    pub(crate) fn insert(&mut self, database: u8, name: &[u8]) {
        self.keys.insert(fingerprint(database, name));
    }

    /// The stamp stays.
    pub(crate) fn remove(&mut self, database: u8, name: &[u8]) {
        self.keys.remove(&fingerprint(database, name));
    }

    pub(crate) fn stamp(&self, database: u8, name: &[u8]) -> Option<Stamp> {
        self.stamps.get(&fingerprint(database, name)).copied()
    }

    pub(crate) fn set_stamp(&mut self, database: u8, name: &[u8], stamp: Stamp) {
        self.stamps.insert(fingerprint(database, name), stamp);
    }
}

impl Deletable {
    pub(crate) fn contains(&self, database: u8, name: &[u8]) -> bool {
        match self {
            Self::All | Self::Selected => true,
            Self::Moved(ledger) => ledger.contains(database, name),
            Self::Groups(groups) => groups.contains(&Group::of(database, name)),
        }
    }

    pub(crate) fn history(&self, database: u8, name: &[u8]) -> History {
        let Self::Moved(ledger) = self else { return History::NoLedger };
        match ledger.stamp(database, name) {
            Some(stamp) => History::Stamped(stamp),
            None if ledger.contains(database, name) => History::Moved,
            None => History::NeverMoved,
        }
    }
}

fn fingerprint(database: u8, name: &[u8]) -> Fingerprint {
    let hash = Sha256::new().chain_update([database]).chain_update(name).finalize();
    u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer than a fingerprint"))
}

fn encode(mark: [u8; 8], key: Fingerprint, stamp: Stamp) -> Vec<u8> {
    [mark, key.to_be_bytes(), stamp.digest, stamp.expiry_ms.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_ledger_stays_readable() {
        let ledger = Ledger::from_bytes(&0xb9dd_a208_fa75_8b2a_u64.to_be_bytes());
        assert!(ledger.contains(3, b"sess:1"));
        assert!(!ledger.contains(0, b"sess:1"));
    }

    const STAMP: Stamp = Stamp { digest: *b"a digest", expiry_ms: 258 };

    #[test]
    fn a_stored_stamp_stays_readable_until_a_later_entry_replaces_it() {
        let key = b"\xb9\xdd\xa2\x08\xfa\x75\x8b\x2a";
        let stored = [&b"+stamped"[..], key, b"a digest\0\0\0\0\0\0\x01\x02"].concat();
        assert_eq!(Ledger::entry(3, b"sess:1", STAMP), stored);
        assert_eq!(Ledger::from_bytes(&stored).stamp(3, b"sess:1"), Some(STAMP));
        let extended = Ledger::from_bytes(&[&stored[..], key].concat());
        assert!(extended.contains(3, b"sess:1") && extended.stamp(3, b"sess:1").is_none());
    }

    #[test]
    fn the_release_before_finds_only_the_keys_that_have_moved() {
        let mut ledger = Ledger::default();
        ledger.insert(0, b"moved");
        ledger.set_stamp(0, b"moved", STAMP);
        ledger.set_stamp(0, b"left", STAMP);
        let bytes = ledger.to_bytes();
        let words: &[[u8; 8]] = bytes.as_chunks().0;
        assert!(words.contains(&fingerprint(0, b"moved").to_be_bytes()));
        assert!(!words.contains(&fingerprint(0, b"left").to_be_bytes()));
        let read = Ledger::from_bytes(&bytes);
        assert!(read.keys == ledger.keys && read.stamps == ledger.stamps);
    }
}
