//! The secrets of a refresh token that were sent again within their grace period.
//!
//! Such a response can cross the next exchange, and the client may store it last. The client then
//! holds an exchanged secret, although nobody has stolen anything.

use session::{AttributeName, Edit, RefreshSecret, Session as Data, Time};
use sha2::{Digest as _, Sha256};

/// A register of the token, with an entry for each of the last two secrets that were repeated.
const REPEATS: &str = "replica.refresh-repeats";

/// The hash of a secret, then the time of its last repetition.
const ENTRY_BYTES: usize = 32 + 8;

/// The edit which records that a response repeats `secret`.
pub(super) fn record(token: &Data, secret: &RefreshSecret, now: Time) -> Edit {
    let hash = Sha256::digest(secret);
    let other = entries(token).find(|entry| !entry.starts_with(&hash)).unwrap_or_default();
    let value = [&hash[..], &now.0.to_be_bytes(), other].concat();
    Edit::SetRegister(AttributeName::from_static(REPEATS), value.into())
}

/// When a response last repeated `secret`.
pub(super) fn last(token: &Data, secret: &RefreshSecret) -> Option<Time> {
    let hash = Sha256::digest(secret);
    let time = entries(token).find_map(|entry| entry.strip_prefix(&hash[..]))?;
    Some(Time(u64::from_be_bytes(time.try_into().ok()?)))
}

fn entries(token: &Data) -> impl Iterator<Item = &[u8]> {
    token.attributes.register(REPEATS).unwrap_or_default().chunks_exact(ENTRY_BYTES)
}
