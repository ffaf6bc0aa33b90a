//! Refresh tokens and the sessions that they started end together.
//!
//! A refresh token is a long-lived session of its own: it is stored, replicated and ended like any
//! other. Two registers make the connection.

use session::reserved::{REFRESH_TOKEN, STARTED_BY};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeMap, Delta, DeltaBody, Edit, EndReason, SessionHeader,
    SessionKey, Time, Tombstone,
};

use crate::store::{StateRef, Store};

/// The key of the refresh token that started the session with these attributes.
pub(super) fn started_by(attributes: &AttributeMap) -> Option<SessionKey> {
    let key = attributes.register(STARTED_BY)?;
    key.try_into().ok().map(SessionKey).filter(|key| !key.is_user())
}

/// True if these are the attributes of a refresh token. It never starts another one.
pub(crate) fn is_refresh_token(attributes: &AttributeMap) -> bool {
    attributes.register(REFRESH_TOKEN).is_some() && started_by(attributes).is_none()
}

/// True if a person or the limit ended the session, so that its refresh token must not start
/// another.
pub(crate) const fn ends_refresh_token(reason: EndReason) -> bool {
    match reason {
        EndReason::Logout | EndReason::Forced | EndReason::MaxSessions => true,
        EndReason::Rotated | EndReason::Evicted | EndReason::Expired | EndReason::Conflict => false,
    }
}

/// The deadline for the tombstone of a refresh token that has not arrived here, from the header of
/// a session that it started.
pub(super) fn latest_refresh_token_deadline(started: &SessionHeader) -> Time {
    started.created.hlc.time().plus(ABSOLUTE_TIMEOUT_MS_MAX)
}

/// True if the edit replaces the secret of a refresh token.
pub(crate) fn is_exchange(edit: &Edit) -> bool {
    matches!(edit, Edit::CompareAndSet { name, .. } if name.as_str() == REFRESH_TOKEN)
}

/// True if the edit exchanges a refresh token or starts its session. If the outcome is unknown, the
/// caller can look for the result and try again.
pub(crate) fn is_repeatable(edit: &Edit) -> bool {
    matches!(edit, Edit::CompareAndSet { name, .. } if [REFRESH_TOKEN, STARTED_BY].contains(&name.as_str()))
}

/// The key of the refresh token that started the session, or its own.
pub(super) fn device_of(store: &Store, key: SessionKey) -> SessionKey {
    let session = store.session(key);
    let refresh_token = session.and_then(|session| started_by(&session.attributes));
    refresh_token.filter(|refresh_token| refresh_token.prefix() == key.prefix()).unwrap_or(key)
}

/// What ends together with this delta: the refresh token that started the session, and all
/// others that it started. The delta is the end of a session, or a live copy of one that
/// has ended: the node that ended it without a copy could not know which.
// Rules end-without-copy (D7), refresh-token-ends (D10).
pub(crate) fn linked_ends(store: &Store, delta: &Delta, now: Time) -> Vec<Delta> {
    if delta.key.is_user() {
        return Vec::new();
    }
    match &delta.body {
        DeltaBody::End(tombstone) => {
            let session = store.session(delta.key);
            let session = session.map(|session| (&session.header, &session.attributes));
            ends_linked_to(store, delta.key, tombstone.reason, session, now)
        }
        DeltaBody::Fragment(change) => {
            let Some(header) = &change.header else { return Vec::new() };
            let Some(tombstone) = store.tombstone(delta.key) else {
                return Vec::new();
            };
            ends_linked_to(
                store,
                delta.key,
                tombstone.reason,
                Some((header, &change.attributes)),
                now,
            )
        }
    }
}

/// What ends together with the session `key`. `session` is the copy of it, if there is one, and
/// `now` is cluster time.
pub(crate) fn ends_linked_to(
    store: &Store,
    key: SessionKey,
    reason: EndReason,
    session: Option<(&SessionHeader, &AttributeMap)>,
    now: Time,
) -> Vec<Delta> {
    let by = session.and_then(|(_, attributes)| started_by(attributes));
    let by = by.filter(|refresh_token| refresh_token.prefix() == key.prefix());
    let refresh_token = match (session, by) {
        (Some(_), Some(refresh_token)) if ends_refresh_token(reason) => refresh_token,
        (Some((_, attributes)), None) if is_refresh_token(attributes) => key,
        (Some(_), _) => return Vec::new(),
        // The end of a refresh token may arrive before its copy.
        (None, _) => key,
    };
    let end = |key, deadline| {
        let body = DeltaBody::End(Tombstone { deadline, reason });
        Delta { key, body }
    };
    let deadline = |it: &SessionHeader| it.tombstone_deadline(now);
    let same_prefix = store.sessions_in(key.prefix_range());
    let started =
        same_prefix.filter(|(_, other)| started_by(&other.attributes) == Some(refresh_token));
    let started = started.map(|(key, other)| end(key, deadline(&other.header)));
    let mut ends: Vec<Delta> = started.filter(|delta| delta.key != key).collect();
    if let Some((header, _)) = session.filter(|_| refresh_token != key) {
        match store.get(refresh_token) {
            Some(StateRef::Alive(held)) => {
                ends.push(end(refresh_token, deadline(&held.header)));
            }
            Some(StateRef::Ended(_)) => {}
            None => ends.push(end(refresh_token, latest_refresh_token_deadline(header))),
        }
    }
    ends
}
