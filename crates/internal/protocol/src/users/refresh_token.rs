//! Refresh tokens and the sessions that they started end together.
//!
//! A refresh token is a long-lived session of its own: it is stored, replicated and ended like any
//! other. Two registers make the connection.

use session::reserved::{REFRESH_TOKEN, STARTED_BY};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeMap, Delta, DeltaBody, Edit, EndReason, SessionHeader,
    SessionKey, Time, Tombstone,
};

use super::device::{ends_device, ends_of_device};
use crate::store::{StateRef, Store};

/// True if these are the attributes of a refresh token. It never starts another one.
pub(crate) fn is_refresh_token(attributes: &AttributeMap) -> bool {
    attributes.register(REFRESH_TOKEN).is_some() && attributes.register(STARTED_BY).is_none()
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
pub(super) fn login_of(key: SessionKey, attributes: &AttributeMap) -> SessionKey {
    attributes.started_by(key).unwrap_or(key)
}

/// What ends together with this delta: the session's refresh token and device, with their other
/// sessions. The delta is the end of a session or device, or a live copy of a session that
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
            ends_linked_to(store, delta.key, *tombstone, session, now)
        }
        DeltaBody::Fragment(change) => {
            let Some(header) = &change.header else { return Vec::new() };
            let Some(tombstone) = store.tombstone(delta.key) else {
                return Vec::new();
            };
            ends_linked_to(store, delta.key, tombstone, Some((header, &change.attributes)), now)
        }
    }
}

/// What ends together with the session `key`. `session` is the copy of it, if there is one, and
/// `now` is cluster time.
pub(crate) fn ends_linked_to(
    store: &Store,
    key: SessionKey,
    tombstone: Tombstone,
    session: Option<(&SessionHeader, &AttributeMap)>,
    now: Time,
) -> Vec<Delta> {
    let reason = tombstone.reason;
    let mut ends = ends_by_refresh_token(store, key, reason, session, now);
    if key.is_device() {
        ends.extend(ends_of_device(store, key, reason, now));
    } else if ends_device(reason)
        && let Some(device) = session.and_then(|(_, attributes)| attributes.recorded_device(key))
    {
        ends.push(Delta { key: device, body: DeltaBody::End(tombstone) });
        ends.extend(ends_of_device(store, device, reason, now));
    }
    ends.retain(|end| end.key != key);
    ends
}

fn ends_by_refresh_token(
    store: &Store,
    key: SessionKey,
    reason: EndReason,
    session: Option<(&SessionHeader, &AttributeMap)>,
    now: Time,
) -> Vec<Delta> {
    let by = session.and_then(|(_, attributes)| attributes.started_by(key));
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
    let started = store.linked_to(refresh_token);
    let mut ends = Vec::from_iter(started.map(|(key, other)| end(key, deadline(&other.header))));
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
