//! Lists the sessions of a user.

use std::collections::{BTreeMap, BTreeSet};

use session::reserved::LABEL;
use session::{EncodedValue, HybridTime, SessionKey, Time, Timestamp};

use super::device::device_of;
use super::refresh_token::is_refresh_token;
use super::sign_out::sessions_under;
use crate::event::UserSession;
use crate::limits::{LABEL_BYTES_MAX, USER_SESSIONS_LISTED_MAX};
use crate::store::Store;

/// The sessions of the user at this cluster time, the latest first. A refresh token represents
/// a session that it can start, unless it has started one that is listed. Each device is listed once,
/// except under the key that stands for any user.
// Rule keys-by-user (D3).
pub(crate) fn list_sessions(store: &Store, user: SessionKey, now: Time) -> Vec<UserSession> {
    let mut sessions = live_sessions_of(store, user, now);
    let started =
        sessions.iter().filter_map(|(_, key)| store.session(*key)?.attributes.started_by(*key));
    let started: BTreeSet<SessionKey> = started.collect();
    sessions.retain(|(_, key)| !started.contains(key));
    if user != user.any_user() && sessions.len() > 1 {
        keep_one_of_each_device(store, &mut sessions);
    }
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

/// Keeps the session that was used last: the browser probably holds that one.
fn keep_one_of_each_device(store: &Store, sessions: &mut Vec<(Timestamp, SessionKey)>) {
    let mut best = BTreeMap::new();
    for &(created, key) in &*sessions {
        let Some(session) = store.session(key) else { continue };
        let rank = (!is_refresh_token(&session.attributes), session.used_at(), created, key);
        let held = best.entry(device_of(store, key, &session.attributes)).or_insert(rank);
        *held = rank.max(*held);
    }
    *sessions = best.into_values().map(|(_, _, created, key)| (created, key)).collect();
    sessions.sort_unstable();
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
