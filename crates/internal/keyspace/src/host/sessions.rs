//! Maps keys onto the users and sessions that a [`Host`](super::Host) replicates. The other modules speak of keys
//! and records.
//!
//! | here | in the host |
//! |---|---|
//! | a key | a user, whose name is the [`KeyHash`] |
//! | a record of the key | a session of that user |
//! | [`RecordId`], [`RecordData`] | the key and the content of that session |
//! | `SET NX` has lost | the session was to be the only one of its user, who has too many |
//! | [`DELETED`], [`RENAMED`], [`DISCARDED`], [`EXPIRED`] | the reasons for which a session ends |
//!
//! The sessions of a user share a slot and have random ids. So one owner has all records of a key,
//! and a deleted name can be used again at once.

use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{Ack, Commit, Lifecycle};
use session::{
    EndReason, RECORD_USER_PREFIX, Session, SessionId, SessionKey, Slot, Time, UserName,
    VersionVector,
};
use sha2::{Digest as _, Sha256};

use crate::types::Key;

/// The id of a record. A later record under the same name has another id.
pub type RecordId = SessionKey;

/// The content of a record, with its version.
pub(crate) type RecordData = Session;

/// A client has deleted the key. Records that name this record as their predecessor no longer count
/// either.
pub(crate) const DELETED: EndReason = EndReason::Logout;
/// The value has moved to another name. Of two concurrent renamings, only one succeeds.
pub(crate) const RENAMED: EndReason = EndReason::Rotated;
/// The record is no longer needed, though its key may live on.
pub(crate) const DISCARDED: EndReason = EndReason::Forced;
/// The record has expired, or is empty.
pub(crate) const EXPIRED: EndReason = EndReason::Expired;

const USER_PREFIX: &[u8] = RECORD_USER_PREFIX.as_bytes();

/// Bytes of the hash in a user name. The name then has 23 characters, and needs no allocation.
const USER_HASH_BYTES: usize = 15;

/// The hash of a database and a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyHash(pub(crate) UserName);

impl KeyHash {
    pub(crate) fn of(key: Key<'_>) -> Self {
        let hash = Sha256::new().chain_update([key.database]).chain_update(key.name).finalize();
        let mut user = [0; USER_PREFIX.len() + USER_HASH_BYTES / 3 * 4];
        let (prefix, text) = user.split_at_mut(USER_PREFIX.len());
        prefix.copy_from_slice(USER_PREFIX);
        URL_SAFE_NO_PAD.encode_slice(&hash[..USER_HASH_BYTES], text).expect("the text fits");
        Self(UserName::new(str::from_utf8(&user).expect("it is ASCII")).expect("it is short"))
    }

    pub(crate) fn of_record(data: &RecordData) -> Self {
        Self(data.header.user.clone().expect("each record has a user"))
    }

    /// The ids that the records of the key can have. Other keys may share them.
    pub(crate) fn record_ids(&self) -> RangeInclusive<RecordId> {
        self.0.key().prefix_range()
    }

    pub(crate) fn random_record_id(&self) -> RecordId {
        let mut random = [0; _];
        getrandom::fill(&mut random).expect("the system provides random bytes");
        SessionId::from_random(random).with_prefix(self.0.key().prefix()).key()
    }

    /// The commit that ends all records of the key which were created up to this time.
    pub(crate) fn ending_all(&self, created_until: Time) -> Commit {
        Commit {
            key: self.0.key(),
            lifecycle: Lifecycle::EndAll(created_until),
            context: VersionVector::new(),
            edits: Vec::new(),
            level: Ack::All,
        }
    }
}

pub(crate) const fn record_ids_of_slot(slot: u16) -> RangeInclusive<RecordId> {
    const SLOT_BITS: u32 = Slot::COUNT.ilog2();
    let first = (slot as u128) << (u128::BITS - SLOT_BITS);
    let last = first | u128::MAX >> SLOT_BITS;
    SessionKey(first.to_be_bytes())..=SessionKey(last.to_be_bytes())
}
