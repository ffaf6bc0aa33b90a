//! The ids that a device's renewals have replaced in the last minute. A tombstone says neither when
//! its session was replaced, nor by which one.

use session::reserved::{EARLIER_IDS, RENEWED};
use session::{AttributeName, Edit, Session as Data, SessionKey, Time};

use crate::limits::{EARLIER_IDS_MAX, ROTATION_MS};

const ENTRY_BYTES: usize = SessionKey::BYTES + size_of::<u64>();

/// The key of a replaced session or refresh token, and when a renewal has replaced it.
pub(super) type EarlierId = (SessionKey, Time);

/// What renewals have replaced on the way to this session, the latest first.
pub(in crate::session) fn of(data: &Data) -> Vec<EarlierId> {
    let mut ids = Vec::new();
    if data.attributes.register(RENEWED).is_none() {
        return ids;
    }
    ids.extend(data.origins().map(|key| (key, data.header.created.hlc.time())));
    let stored = data.attributes.register(EARLIER_IDS).unwrap_or_default();
    for entry in stored.as_chunks::<ENTRY_BYTES>().0 {
        if let (Some(key), Some(time)) = (entry.first_chunk(), entry.last_chunk()) {
            ids.push((SessionKey(*key), Time(u64::from_be_bytes(*time))));
        }
    }
    ids
}

pub(in crate::session) fn is_recent((_, replaced): &EarlierId, now: Time) -> bool {
    now.since(*replaced) < ROTATION_MS
}

/// The most that [`to_edit`] stores.
pub(super) fn value_bytes(ids: &[EarlierId]) -> usize {
    ids.len().min(EARLIER_IDS_MAX) * ENTRY_BYTES
}

/// Passes the recent ones on to the next session; `None` if there is none.
pub(in crate::session) fn to_edit(ids: &[EarlierId], now: Time) -> Option<Edit> {
    let mut value = Vec::new();
    for (key, replaced) in ids.iter().filter(|id| is_recent(id, now)).take(EARLIER_IDS_MAX) {
        value.extend(key.0);
        value.extend(replaced.0.to_be_bytes());
    }
    let name = AttributeName::from_static(EARLIER_IDS);
    (!value.is_empty()).then(|| Edit::SetRegister(name, value.into()))
}
