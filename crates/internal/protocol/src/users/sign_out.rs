//! Which sessions end when their user is signed out everywhere, or everybody is.

use std::collections::BTreeMap;

use session::{
    AttributeMap, Delta, DeltaBody, EndReason, HybridClock, Population, Session, SessionHeader,
    SessionKey, Time, Tombstone,
};

use super::refresh_token::{latest_refresh_token_deadline, login_of};
use crate::store::Store;

/// The live sessions for which the key of a user stands, or the key of a [`Population`].
// Rule sign-out-everybody (D16).
pub(super) fn sessions_under(store: &Store, key: SessionKey) -> Vec<(SessionKey, &Session)> {
    let Some(population) = Population::under(key) else { return store.sessions_of(key).collect() };
    let sessions = store.sessions_in(key.slot().keys());
    sessions
        .filter(|(_, it)| Population::of(&it.header, &it.attributes) == Some(population))
        .collect()
}

/// The ends that follow from the tombstone `all` of `user`. Each comes with true if the session
/// began before the sign-out, so that every owner comes to the same result without help.
// Rule sign-out-everywhere (D8).
pub(crate) fn ends_of_user(store: &Store, user: SessionKey, all: Tombstone) -> Vec<(Delta, bool)> {
    let is_over = |session: &Session| all.ends_session_of(session.header.created);
    // A refresh token may be younger or older than a session that it started. Both end.
    // Rule refresh-token-ends (D10).
    let sessions = sessions_under(store, user);
    let ended = sessions.iter().copied().filter(|(_, session)| is_over(session));
    let logins: BTreeMap<SessionKey, &SessionHeader> =
        ended.map(|(key, session)| (login_of(key, &session.attributes), &session.header)).collect();
    let held = sessions
        .iter()
        .copied()
        .filter(|(key, it)| logins.contains_key(&login_of(*key, &it.attributes)));
    let held =
        held.map(|(key, it)| (key, it.header.tombstone_deadline(all.signed_out_at()), is_over(it)));
    let missing = logins.iter().filter(|(refresh_token, _)| store.get(**refresh_token).is_none());
    let missing = missing.map(|(refresh_token, header)| {
        (*refresh_token, latest_refresh_token_deadline(header), false)
    });
    let end = |(key, deadline, is_over)| {
        let body = DeltaBody::End(Tombstone { deadline, reason: EndReason::Forced });
        (Delta { key, body }, is_over)
    };
    held.chain(missing).map(end).collect()
}

/// The tombstone for a new session if its user or everybody was signed out after it began, or if its
/// refresh token or its device has ended.
// Rules sign-out-everywhere (D8), refresh-token-ends (D10), sign-out-everybody (D16).
pub(crate) fn sign_out_tombstone(
    store: &Store,
    key: SessionKey,
    header: &SessionHeader,
    attributes: &AttributeMap,
) -> Option<Tombstone> {
    if store.tombstones() == 0 {
        return None;
    }
    let cause = end_of_user(store, key, header, attributes).or_else(|| {
        let everybody = Population::of(header, attributes)?.key_in(key.slot());
        store.tombstone(everybody).filter(|all| all.ends_session_of(header.created))
    })?;
    Some(Tombstone { deadline: header.tombstone_deadline(cause.signed_out_at()), ..cause })
}

/// The tombstone of the user, the refresh token or the device, if it ends this session.
fn end_of_user(
    store: &Store,
    key: SessionKey,
    header: &SessionHeader,
    attributes: &AttributeMap,
) -> Option<Tombstone> {
    let user = header.user.as_ref()?.key();
    let all = store.tombstone(user).filter(|all| all.ends_session_of(header.created));
    let of_token = attributes.started_by(key).and_then(|token| store.tombstone(token));
    // Rule device-ends (D20).
    let of_device = store.tombstone(attributes.device(key));
    all.or(of_token).or(of_device)
}

/// True if the tombstone of a user comes from a clock that is too far ahead. It would keep the
/// user out until then.
// Rules refuse-future (H4), sign-out-everywhere (D8).
pub(crate) fn is_from_future(delta: &Delta, now: Time) -> bool {
    let time = match &delta.body {
        DeltaBody::End(tombstone) if delta.key.is_user() => tombstone.signed_out_at(),
        DeltaBody::End(_) | DeltaBody::Fragment(_) => return false,
    };
    HybridClock::is_skewed(time, now)
}
