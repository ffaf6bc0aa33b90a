//! Which sessions end when their user is signed out everywhere.

use std::collections::BTreeMap;

use session::{
    AttributeMap, Delta, DeltaBody, EndReason, HybridClock, Session, SessionHeader, SessionKey,
    Time, Tombstone,
};

use super::refresh_token::{device_of, latest_refresh_token_deadline, started_by};
use crate::rules::{Rule, Rules};
use crate::store::{StateRef, Store};

/// The ends that follow from the tombstone `all` of `user`. Each comes with true if the session
/// began before the sign-out, so that every owner comes to the same result without help.
// Rule sign-out-everywhere (D8).
pub(crate) fn ends_of_user(store: &Store, user: SessionKey, all: Tombstone) -> Vec<(Delta, bool)> {
    let is_over = |session: &Session| all.ends_session_of(session.header.created);
    // A refresh token may be younger or older than a session that it started. Both end.
    // Rule refresh-token-ends (D10).
    let ended = store.sessions_of(user).filter(|(_, session)| is_over(session));
    let devices: BTreeMap<SessionKey, &SessionHeader> =
        ended.map(|(key, session)| (device_of(store, key), &session.header)).collect();
    let sessions = store.sessions_of(user);
    let held = sessions.filter(|(key, _)| devices.contains_key(&device_of(store, *key)));
    let held =
        held.map(|(key, it)| (key, it.header.tombstone_deadline(all.signed_out_at()), is_over(it)));
    let missing = devices.iter().filter(|(refresh_token, _)| store.get(**refresh_token).is_none());
    let missing = missing.map(|(refresh_token, header)| {
        (*refresh_token, latest_refresh_token_deadline(header), false)
    });
    let end = |(key, deadline, is_over)| {
        let body = DeltaBody::End(Tombstone { deadline, reason: EndReason::Forced });
        (Delta { key, body }, is_over)
    };
    held.chain(missing).map(end).collect()
}

/// The tombstone for a new session whose user was signed out everywhere after it began, or
/// whose refresh token has ended.
// Rules sign-out-everywhere (D8), refresh-token-ends (D10).
pub(crate) fn sign_out_tombstone(
    store: &Store,
    rules: Rules,
    header: &SessionHeader,
    attributes: &AttributeMap,
) -> Option<Tombstone> {
    let user = header.user.as_ref().filter(|_| store.tombstones() > 0)?;
    let ended = |key| match store.get(key) {
        Some(StateRef::Ended(tombstone)) => Some(tombstone),
        Some(StateRef::Alive(_)) | None => None,
    };
    let all = ended(user.key()).filter(|all| all.ends_session_of(header.created));
    let refresh_token = started_by(attributes)
        .filter(|refresh_token| refresh_token.prefix() == user.key().prefix())
        .filter(|_| !rules.off(Rule::RefreshTokenEnds));
    let cause = all.or_else(|| refresh_token.and_then(ended))?;
    Some(Tombstone { deadline: header.tombstone_deadline(cause.signed_out_at()), ..cause })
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
