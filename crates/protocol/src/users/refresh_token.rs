//! Refresh tokens and the sessions that they started end together.
//!
//! A refresh token is a long-lived session of its own: it is stored, replicated and ended like any
//! other. Two registers make the connection.

use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeMap, Delta, DeltaBody, EndReason, SessionHeader, SessionKey,
    Time, Tombstone,
};

use crate::node::Node;
use crate::rules::Rule;
use crate::store::StateRef;

/// Name of a register that only the session of a refresh token has.
pub const REFRESH_TOKEN: &str = "replica.refresh-token";

/// Name of the register with the key of the refresh token that started a session.
pub const STARTED_BY: &str = "replica.started-by";

/// The key of the refresh token that started the session with these attributes.
pub(super) fn started_by(attributes: &AttributeMap) -> Option<SessionKey> {
    let key = attributes.register(STARTED_BY)?;
    key.try_into().ok().map(SessionKey).filter(|key| !key.is_user())
}

/// True if these are the attributes of a refresh token. A token never starts another token.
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
pub(super) fn latest_token_deadline(started: &SessionHeader) -> Time {
    started.created.hlc.time().plus(ABSOLUTE_TIMEOUT_MS_MAX)
}

impl Node {
    /// What ends together with this delta: the refresh token that started the session, and all
    /// others that the token started. The delta is the end of a session, or a live copy of one that
    /// has ended: the node that ended it without a copy could not know the token.
    // Rules end-without-copy (D7), refresh-token-ends (D10).
    pub(crate) fn linked_ends(&self, delta: &Delta) -> Vec<Delta> {
        if delta.key.is_user() || self.options.rules.off(Rule::RefreshTokenEnds) {
            return Vec::new();
        }
        match &delta.body {
            DeltaBody::End(tombstone) => {
                let session = self.store.session(delta.key);
                let session = session.map(|session| (&session.header, &session.attributes));
                self.ends_linked_to(delta.key, tombstone.reason, session)
            }
            DeltaBody::Fragment(change) => {
                let Some(header) = &change.header else { return Vec::new() };
                let Some(StateRef::Ended(tombstone)) = self.store.get(delta.key) else {
                    return Vec::new();
                };
                self.ends_linked_to(delta.key, tombstone.reason, Some((header, &change.attributes)))
            }
        }
    }

    /// What ends together with the session `key`. `session` is the copy of it, if there is one.
    pub(super) fn ends_linked_to(
        &self,
        key: SessionKey,
        reason: EndReason,
        session: Option<(&SessionHeader, &AttributeMap)>,
    ) -> Vec<Delta> {
        let by = session.and_then(|(_, attributes)| started_by(attributes));
        let by = by.filter(|token| token.prefix() == key.prefix());
        let token = match (session, by) {
            (Some(_), Some(token)) if ends_refresh_token(reason) => token,
            (Some((_, attributes)), None) if is_refresh_token(attributes) => key,
            (Some(_), _) => return Vec::new(),
            // The end of a refresh token may arrive before the token itself.
            (None, _) => key,
        };
        let end = |key, deadline| {
            let body = DeltaBody::End(Tombstone { deadline, reason });
            Delta { key, body }
        };
        let deadline = |it: &SessionHeader| it.tombstone_deadline(it.created.hlc.time());
        let same_prefix = self.store.sessions_with_prefix(key);
        let started = same_prefix.filter(|(_, other)| started_by(&other.attributes) == Some(token));
        let started = started.map(|(key, other)| end(key, deadline(&other.header)));
        let mut ends: Vec<Delta> = started.filter(|delta| delta.key != key).collect();
        if let Some((header, _)) = session.filter(|_| token != key) {
            match self.store.get(token) {
                Some(StateRef::Alive(token_session)) => {
                    ends.push(end(token, deadline(&token_session.header)));
                }
                Some(StateRef::Ended(_)) => {}
                None => ends.push(end(token, latest_token_deadline(header))),
            }
        }
        ends
    }
}
