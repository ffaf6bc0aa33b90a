//! The session that has replaced the one that a client still names, because a response is late or
//! lost. The client never learns its id: a sign-in replaces it, and a sign-out may end it.

pub(crate) use protocol::MADE_FROM;
use protocol::{Ack, Commit, CommitOutcome, LABEL, Lifecycle, OpenOutcome, RENEWED};
use session::{
    AttributeName, Edit, EndReason, Session as Data, SessionId, SessionKey, Timestamp,
    VersionVector,
};

use crate::error::CommitError;
use crate::limits::{ROTATION_MS, SUCCESSOR_CANDIDATES_MAX};
use crate::replica::Replica;
use crate::session::Session;
use crate::session::remember::linked_token;
use crate::session::working_copy::{Changes, State};

/// A live session that was made from a replaced one.
pub(super) struct Successor {
    pub(super) key: SessionKey,
    data: Data,
}

impl Successor {
    fn is_renewal(&self) -> bool {
        self.data.attributes.register(RENEWED).is_some()
    }

    /// Adds its attributes to the content of a new session, except for those that the request has
    /// set, and those that belong to one sign-in.
    pub(super) fn pass_attributes_to(&self, edits: &mut Vec<Edit>) {
        let mut inherited = self.data.to_edits();
        inherited.retain(|edit| {
            let name = edit.name();
            (name.as_str() == LABEL || !name.as_str().starts_with("replica."))
                && edits.iter().all(|own| own.name() != name)
        });
        edits.extend(inherited);
    }
}

impl Session {
    /// The keys of what the client has named and another request has replaced.
    fn replaced_keys(&self) -> Vec<SessionKey> {
        let working = self.working();
        let id = working.replaced_id.as_ref().map(SessionId::key);
        id.into_iter().chain(working.browser_token.replaced).collect()
    }

    /// The register that lets a later request of the same client find the new session.
    pub(super) fn origin_mark(&self, changes: &Changes) -> Option<Edit> {
        changes.user.as_ref()?;
        let working = self.working();
        let id = changes.key.or_else(|| working.replaced_id.as_ref().map(SessionId::key));
        let token = working.browser_token.key();
        let keys: Vec<u8> = id.into_iter().chain(token).flat_map(|key| key.0).collect();
        let is_needed = !keys.is_empty() && !working.browser_token.is_starting;
        is_needed.then(|| Edit::SetRegister(AttributeName::from_static(MADE_FROM), keys.into()))
    }

    /// For a sign-in with a replaced id: the session of the same user that was made from that id.
    pub(super) async fn successor_to_replace(&self, changes: &Changes) -> Option<Successor> {
        let State::SigningIn { user, .. } = &changes.state else { return None };
        if changes.key.is_some() || self.working().browser_token.is_starting {
            return None;
        }
        // Without the list, the user has one session more until it expires.
        self.0.replica.find_successor(user.key(), &self.replaced_keys(), None).await.ok()?
    }

    /// The session `old` has ended during the sign-in that created `own`. True if a parallel sign-in
    /// has replaced it, as at a double click. The earlier of the two then ends.
    pub(super) async fn joins_parallel_sign_in(
        &self,
        changes: &Changes,
        old: SessionKey,
        (own, created): (SessionKey, Timestamp),
    ) -> bool {
        let replica = &self.0.replica;
        let State::SigningIn { user, .. } = &changes.state else { return false };
        let is_replaced = matches!(replica.load(old, None).await,
            OpenOutcome::Ended(tombstone) if tombstone.reason == EndReason::Rotated);
        if !is_replaced || self.working().browser_token.is_starting {
            return false;
        }
        match replica.find_successor(user.key(), &[old], Some(own)).await {
            Ok(Some(other)) if !other.is_renewal() => {
                if other.data.header.created < created {
                    replica.end_successor(other).await;
                }
                true
            }
            // The successor of a signed-in session may have been signed out. A copy of the old one
            // must not outlive that.
            Ok(_) | Err(_) => self.working().data.header.user.is_none(),
        }
    }

    /// For a sign-out with a replaced id: ends the session whose cookies may still be on their way,
    /// unless it began with a sign-in. Otherwise a planted id could sign its victim out.
    pub(super) async fn end_renewal(&self) -> Result<(), CommitError> {
        for key in self.replaced_keys() {
            self.0.replica.sign_out_successor(key, Successor::is_renewal).await?;
        }
        Ok(())
    }
}

impl Replica {
    /// Ends the session of the same user that has just been made from `key`, if it `is_meant`.
    pub(super) async fn sign_out_successor(
        &self,
        key: SessionKey,
        is_meant: fn(&Successor) -> bool,
    ) -> Result<(), CommitError> {
        let earliest = self.shared.driver.clock.cluster_time().minus(ROTATION_MS);
        if let Some(found) = self.find_successor(key.any_user(), &[key], None).await?
            && is_meant(&found)
            && found.data.header.created.hlc.time() >= earliest
        {
            self.end(found.key, found.data.version, EndReason::Logout).await?;
        }
        Ok(())
    }

    /// The latest session of `user` that was made from one of the `replaced` keys.
    async fn find_successor(
        &self,
        user: SessionKey,
        replaced: &[SessionKey],
        except: Option<SessionKey>,
    ) -> Result<Option<Successor>, CommitError> {
        if replaced.is_empty() {
            return Ok(None);
        }
        let (lifecycle, context, edits) = (Lifecycle::List, VersionVector::new(), Vec::new());
        let list = Commit { key: user, lifecycle, context, edits, level: Ack::All };
        let CommitOutcome::Sessions(sessions) = self.shared.driver.commit(list).await else {
            return Err(CommitError::Unavailable);
        };
        let keys = sessions.into_iter().map(|session| session.key);
        for key in keys.filter(|key| Some(*key) != except).take(SUCCESSOR_CANDIDATES_MAX) {
            let OpenOutcome::Session { session, .. } = self.load(key, None).await else { continue };
            let origins = session.attributes.register(MADE_FROM).unwrap_or_default();
            let mut origins = origins.chunks_exact(SessionKey::BYTES);
            if origins.any(|origin| replaced.iter().any(|key| key.0 == origin)) {
                return Ok(Some(Successor { key, data: *session }));
            }
        }
        Ok(None)
    }

    /// Ends a successor that a sign-in replaces, and its refresh token. Best effort: the sign-in
    /// holds anyway.
    pub(super) async fn end_successor(&self, Successor { key, data }: Successor) {
        let token = linked_token(&data);
        let _ = self.end(key, data.version, EndReason::Rotated).await;
        if let Some(token) = token {
            let _ = self.end(token, VersionVector::new(), EndReason::Rotated).await;
        }
    }
}
