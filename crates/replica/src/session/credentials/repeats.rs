//! The secrets of a refresh token that were sent again within their grace period.
//!
//! Such a response can cross the next exchange, and the client may store it last. The client then
//! holds an exchanged secret, although nobody has stolen anything.

use session::reserved::REFRESH_REPEATS;
use session::{AttributeName, Edit, RefreshSecret, Session as Data, Time};
use sha2::{Digest as _, Sha256};

/// The hash of a secret, then the time of its last repetition.
const ENTRY_BYTES: usize = 32 + 8;

/// The edit which records that a response repeats `secret`.
pub(in crate::session) fn record(data: &Data, secret: &RefreshSecret, now: Time) -> Edit {
    let hash = Sha256::digest(secret);
    let other = entries(data).find(|entry| !entry.starts_with(&hash)).unwrap_or_default();
    let value = [&hash[..], &now.0.to_be_bytes(), other].concat();
    Edit::SetRegister(AttributeName::from_static(REFRESH_REPEATS), value.into())
}

/// When a response last repeated `secret`.
pub(in crate::session) fn last(data: &Data, secret: &RefreshSecret) -> Option<Time> {
    let hash = Sha256::digest(secret);
    let time = entries(data).find_map(|entry| entry.strip_prefix(&hash[..]))?;
    Some(Time(u64::from_be_bytes(time.try_into().ok()?)))
}

fn entries(data: &Data) -> impl Iterator<Item = &[u8]> {
    let bytes = data.attributes.register(REFRESH_REPEATS).unwrap_or_default();
    bytes.as_chunks::<ENTRY_BYTES>().0.iter().map(<[u8; _]>::as_slice)
}
