//! Lists the sessions of a user.

use std::collections::BTreeSet;

use session::reserved::LABEL;
use session::{EncodedValue, HybridTime, SessionKey, Time, Timestamp};

use super::refresh_token::started_by;
use super::sign_out::sessions_under;
use crate::event::UserSession;
use crate::limits::{LABEL_BYTES_MAX, USER_SESSIONS_LISTED_MAX};
use crate::store::Store;

/// The sessions of the user at this cluster time, the latest first. A refresh token represents
/// a session that it can start, unless it has started one that is listed.
// Rule keys-by-user (D3).
pub(crate) fn list_sessions(store: &Store, user: SessionKey, now: Time) -> Vec<UserSession> {
    let mut sessions = live_sessions_of(store, user, now);
    let started =
        sessions.iter().filter_map(|(_, key)| started_by(&store.session(*key)?.attributes));
    let started: BTreeSet<SessionKey> = started.collect();
    sessions.retain(|(_, key)| !started.contains(key));
    let listed = sessions.into_iter().rev().take(USER_SESSIONS_LISTED_MAX);
    let listed = listed.filter_map(|(created, key)| {
        let session = store.session(key)?;
        let label = session.attributes.register(LABEL);
        let label = label.filter(|label| label.len() <= LABEL_BYTES_MAX).map(EncodedValue::from);
        let hlc = session.recorded_sign_in().map_or(created.hlc, HybridTime::at);
        let created = Timestamp { hlc, ..created };
        Some(UserSession { key, created, last_access: session.last_access, label })
    });
    listed.collect()
}

/// The number of sessions under the key of a population that are neither idle nor over at this
/// cluster time.
pub(crate) fn count_sessions(store: &Store, population: SessionKey, now: Time) -> u64 {
    let sessions = sessions_under(store, population);
    sessions.iter().filter(|(_, it)| !it.is_idle(now) && !it.is_past_deadline(now)).count() as u64
}

/// The sessions of a user that are neither idle nor over at this cluster time, the oldest first.
pub(super) fn live_sessions_of(
    store: &Store,
    user: SessionKey,
    now: Time,
) -> Vec<(Timestamp, SessionKey)> {
    let sessions = store.sessions_of(user);
    let live = sessions.filter(|(_, s)| !s.is_idle(now) && !s.is_past_deadline(now));
    let mut live: Vec<_> = live.map(|(key, session)| (session.header.created, key)).collect();
    live.sort_unstable();
    live
}
