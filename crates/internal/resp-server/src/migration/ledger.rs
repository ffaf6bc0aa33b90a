//! Which keys have moved. A move in leaves its ledger in the Redis, so that a move back can tell
//! ended sessions from keys that the cluster never had.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use super::summary::Group;

/// Stands for a database and a name. Redis stores these, so the hash must never change.
type Fingerprint = [u8; 8];

/// A set of keys.
#[derive(Default)]
pub(super) struct Ledger(BTreeSet<Fingerprint>);

/// The keys of the target that a move may delete if the source lacks them.
pub(super) enum Deletable {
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
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.as_chunks().0.iter().copied().collect())
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.0.iter().flatten().copied().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, database: u8, name: &[u8]) -> bool {
        self.0.contains(&fingerprint(database, name))
    }

    /// Returns false if the ledger has the key already.
    pub(super) fn insert(&mut self, database: u8, name: &[u8]) -> bool {
        self.0.insert(fingerprint(database, name))
    }

    pub(super) fn remove(&mut self, database: u8, name: &[u8]) {
        self.0.remove(&fingerprint(database, name));
    }
}

impl Deletable {
    pub(super) fn contains(&self, database: u8, name: &[u8]) -> bool {
        match self {
            Self::All | Self::Selected => true,
            Self::Moved(ledger) => ledger.contains(database, name),
            Self::Groups(groups) => groups.contains(&Group::of(database, name)),
        }
    }
}

fn fingerprint(database: u8, name: &[u8]) -> Fingerprint {
    let hash = Sha256::new().chain_update([database]).chain_update(name).finalize();
    *hash.first_chunk().expect("a hash is longer than a fingerprint")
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
}
