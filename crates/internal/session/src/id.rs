//! Identifiers: session ids, session and user keys, slots and incarnations.

use std::cmp::Ordering;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The first bytes of a session id and of its key. They decide which nodes own the session. The
/// sessions of one user have them in common.
pub type IdPrefix = [u8; SessionId::PREFIX_BYTES];

/// The secret in the browser's cookie: 256 random bits. In the id of a signed-in user, the first 24
/// depend on the user instead.
///
/// Only the browser and the node that serves its request know it. It is never stored or logged.
/// `Debug` prints four hex digits of the *key*: enough to follow a session through a
/// log, useless to a thief.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("SessionId({:?})", self.key())]
pub struct SessionId([u8; Self::BYTES]);

impl SessionId {
    /// Length of an id in bytes.
    pub const BYTES: usize = 32;

    /// Length of an [`IdPrefix`]. With 24 bits, a million users in one cluster hardly ever share
    /// one, and an id keeps 232 random bits.
    pub const PREFIX_BYTES: usize = 3;

    /// Length of an id's text in a cookie: six bits per character.
    const COOKIE_CHARACTERS: usize = (Self::BYTES * 8).div_ceil(6);

    /// An id from cryptographically random bytes.
    #[must_use]
    pub const fn from_random(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }

    /// This id with its prefix replaced.
    #[must_use]
    pub fn with_prefix(mut self, prefix: IdPrefix) -> Self {
        self.0[..Self::PREFIX_BYTES].copy_from_slice(&prefix);
        self
    }

    /// True if this id may belong to a session of `user`.
    #[must_use]
    pub fn has_prefix_of(&self, user: &UserName) -> bool {
        self.0.starts_with(&user.key().prefix())
    }

    /// The cookie value: 43 characters of base64url.
    #[must_use]
    pub fn to_cookie(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0)
    }

    /// Like `parse`, for the bytes of a header.
    ///
    /// # Errors
    /// [`ParseIdError`] unless they are the result of [`to_cookie`](Self::to_cookie).
    #[doc(hidden)]
    pub fn from_cookie(text: &[u8]) -> Result<Self, ParseIdError> {
        if text.len() != Self::COOKIE_CHARACTERS {
            return Err(ParseIdError);
        }
        // The decoder needs space for whole groups of three bytes.
        let mut bytes = [0; Self::BYTES.next_multiple_of(3)];
        let length = URL_SAFE_NO_PAD.decode_slice(text, &mut bytes).map_err(|_| ParseIdError)?;
        bytes[..length].try_into().map(Self).map_err(|_| ParseIdError)
    }

    /// The key under which nodes store the session: the prefix of the id, then bytes of its
    /// SHA-256.
    // Rule keys-by-user (D3).
    #[must_use]
    pub fn key(&self) -> SessionKey {
        let SessionKey(mut key) = SessionKey::from_hash(&self.0);
        key[..Self::PREFIX_BYTES].copy_from_slice(&self.0[..Self::PREFIX_BYTES]);
        key[SessionKey::KIND_BYTE] &= !SessionKey::USER_BIT;
        SessionKey(key)
    }
}

impl FromStr for SessionId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        Self::from_cookie(text.as_bytes())
    }
}

/// The string is not a session id: expected 43 base64url characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a session id: expected 43 base64url characters")]
pub struct ParseIdError;

impl UserName {
    /// The user's key. It shares its prefix with the user's sessions, but is never a session's key.
    // Rule keys-by-user (D3).
    #[must_use]
    pub fn key(&self) -> SessionKey {
        let SessionKey(mut key) = SessionKey::from_hash(self.as_str().as_bytes());
        key[SessionKey::KIND_BYTE] |= SessionKey::USER_BIT;
        SessionKey(key)
    }
}

/// The hash of a session id, or of a user's name. Nodes store and send this key and never the id.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Debug)]
#[debug("{:02x}{:02x}…", _0[4], _0[5])] // Without the prefix, which identifies the user.
pub struct SessionKey(pub [u8; Self::BYTES]);

/// The order of the bytes, compared as one number: every lookup of a session compares many keys.
impl Ord for SessionKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for SessionKey {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl SessionKey {
    /// Length of a key in bytes.
    pub const BYTES: usize = 16;

    /// The byte after the prefix, and the bit in it that marks user keys.
    pub(crate) const KIND_BYTE: usize = SessionId::PREFIX_BYTES;
    pub(crate) const USER_BIT: u8 = 0x80;

    fn from_hash(bytes: &[u8]) -> Self {
        let hash = Sha256::digest(bytes);
        Self(std::array::from_fn(|index| hash[index]))
    }

    /// The prefix, which decides the owners.
    #[must_use]
    pub const fn prefix(self) -> IdPrefix {
        [self.0[0], self.0[1], self.0[2]]
    }

    /// True for the key of a user, false for the key of a session.
    #[must_use]
    pub const fn is_user(self) -> bool {
        self.0[Self::KIND_BYTE] & Self::USER_BIT != 0
    }

    /// In a request for a list, stands for all users whose sessions have the prefix of this key.
    #[must_use]
    pub const fn any_user(self) -> Self {
        let mut key = [u8::MAX; Self::BYTES];
        [key[0], key[1], key[2]] = self.prefix();
        Self(key)
    }

    /// The keys that sessions with this prefix can have.
    #[must_use]
    pub fn prefix_range(self) -> RangeInclusive<Self> {
        let (mut first, mut last) = ([0; Self::BYTES], [u8::MAX; Self::BYTES]);
        first[..SessionId::PREFIX_BYTES].copy_from_slice(&self.prefix());
        last[..SessionId::PREFIX_BYTES].copy_from_slice(&self.prefix());
        last[Self::KIND_BYTE] &= !Self::USER_BIT;
        Self(first)..=Self(last)
    }

    /// The slot of this key.
    #[must_use]
    pub const fn slot(self) -> Slot {
        Slot(u16::from_be_bytes([self.0[0], self.0[1]]) >> 4)
    }
}

/// One of 4096 partitions of the key space, by the first 12 bits of a key. Placement, digests and
/// handoff work by slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct Slot(u16);

impl Slot {
    /// Number of slots, the same in every cluster.
    pub const COUNT: u16 = 4096;

    /// The slot with this number; `None` if there is none.
    #[must_use]
    pub const fn new(number: u16) -> Option<Self> {
        if number < Self::COUNT { Some(Self(number)) } else { None }
    }

    /// The slot's number, below [`Slot::COUNT`].
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// The keys in this slot.
    #[must_use]
    pub const fn keys(self) -> RangeInclusive<SessionKey> {
        let first = (self.0 as u128) << (u128::BITS - Self::COUNT.ilog2());
        let last = first | u128::MAX >> Self::COUNT.ilog2();
        RangeInclusive::new(SessionKey(first.to_be_bytes()), SessionKey(last.to_be_bytes()))
    }
}

impl TryFrom<u16> for Slot {
    type Error = &'static str;

    fn try_from(number: u16) -> Result<Self, Self::Error> {
        Self::new(number).ok_or("a slot number must be below 4096")
    }
}

impl From<Slot> for u16 {
    fn from(slot: Slot) -> Self {
        slot.0
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {}", self.0)
    }
}

/// Identifies one run of a process, and the writer in timestamps. Never reused (I-INC).
///
/// With agreed membership it is the index of the log entry that admitted the process. With fixed
/// membership it is the start time in milliseconds × 4096 + the member's index, so a later start of
/// a member is always greater.
///
/// A process that dropped a copy and gets it back writes under the next
/// [`edition`](Self::edition) of its number, as another writer. Otherwise its next timestamp would
/// cover the writes that it dropped.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Debug,
)]
#[debug("i{_0}")]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// Maximum number of members in a fixed view.
    pub const MEMBERS_MAX: u64 = 4096;

    /// Bits for the process. Enough for start times until the year 2109.
    const PROCESS_BITS: u32 = 54;

    /// The last edition of a process. It uses one each time it gives up a slot and owns it again.
    pub const EDITION_MAX: u16 = (1 << (64 - Self::PROCESS_BITS)) - 1;

    /// The writer for this process and edition.
    // Rule writer-edition (E4).
    #[must_use]
    pub const fn edition(self, edition: u16) -> Self {
        Self(self.process().0 | (edition as u64) << Self::PROCESS_BITS)
    }

    /// The process of this writer.
    #[must_use]
    pub const fn process(self) -> Self {
        Self(self.0 & ((1 << Self::PROCESS_BITS) - 1))
    }

    /// The incarnation of a process that started at `start` as member `index` of a fixed view.
    #[must_use]
    pub const fn of_start(start: Time, index: u16) -> Self {
        Self(start.0.saturating_mul(Self::MEMBERS_MAX).saturating_add(index as u64))
    }
}

use crate::{Time, UserName};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_round_trips_and_is_hidden_in_debug_output() {
        let id = SessionId::from_random([7; 32]);
        let cookie = id.to_cookie();
        assert_eq!(cookie.len(), 43);
        assert_eq!(cookie.parse::<SessionId>(), Ok(id.clone()));
        assert!(!format!("{id:?}").contains(&cookie[..8]));
        for wrong in ["", "x", &cookie[1..], &format!("{cookie}A"), "Ä"] {
            assert_eq!(wrong.parse::<SessionId>(), Err(ParseIdError), "{wrong}");
        }
    }

    /// Tests rule keys-by-user (D3).
    #[test]
    fn the_sessions_of_a_user_are_neighbours() {
        let user = |name: &str| UserName::new(name).expect("a short name");
        let (ada, bob) = (user("ada"), user("bob"));
        for byte in 0..=255 {
            let id = SessionId::from_random([byte; 32]);
            let of_ada = id.clone().with_prefix(ada.key().prefix());
            let key = of_ada.key();
            assert!(of_ada.has_prefix_of(&ada) && !of_ada.has_prefix_of(&bob));
            assert_eq!((key.slot(), key.is_user()), (ada.key().slot(), false));
            assert!(ada.key().prefix_range().contains(&key), "{byte}");
            assert!(!bob.key().prefix_range().contains(&key), "{byte}");
            assert!(!id.key().is_user());
        }
        assert!(ada.key().is_user() && !ada.key().prefix_range().contains(&ada.key()));
    }

    /// Tests rule writer-edition (E4): each edition is a separate writer of the same process.
    #[test]
    fn bound_edition_max() {
        let process = Incarnation::of_start(Time(4_000_000_000_000), 4_095);
        assert_eq!(process.edition(0), process, "edition 0 is the process itself");
        for edition in [1, 2, Incarnation::EDITION_MAX] {
            assert!(process.edition(edition) > process.edition(edition - 1));
            assert_eq!(process.edition(edition).process(), process);
            assert_eq!(process.edition(edition).edition(1), process.edition(1));
        }
    }

    #[test]
    fn a_slot_is_the_first_twelve_bits_of_the_key() {
        let mut key = [0; 16];
        key[0] = 0xab;
        key[1] = 0xcd;
        assert_eq!(SessionKey(key).slot().number(), 0xabc);
        assert_eq!(Slot::new(4096), None);
        let mut last = [0xff; 16];
        last[..2].copy_from_slice(&[0xab, 0xcf]);
        key[1] = 0xc0;
        assert_eq!(SessionKey(key).slot().keys(), SessionKey(key)..=SessionKey(last));
    }
}
