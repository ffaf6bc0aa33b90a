//! The session that has replaced the one that a client still names, because a response is late or
//! lost. The client never learns its id: a sign-in replaces it, and a sign-out may end it.

use protocol::UserSession;
use session::reserved::{self, LABEL, REFRESH_TOKEN, RENEWED};
use session::{Edit, EndReason, Session as Data, SessionKey, Time, Timestamp, VersionVector};

use crate::limits::{ROTATION_MS, SUCCESSOR_CANDIDATES_MAX};
use crate::session::failure::Failure;
use crate::session::refresh_token::linked_refresh_token;
use crate::session::repository::{Loaded, Repository};

/// A live session that was made from a replaced one.
pub(crate) struct Successor {
    pub(super) key: SessionKey,
    data: Data,
}

impl Successor {
    pub(super) fn created(&self) -> Timestamp {
        self.data.header.created
    }

    pub(super) fn is_renewal(&self) -> bool {
        self.data.attributes.register(RENEWED).is_some()
    }

    /// Adds its attributes to the content of a new session, except for those that the request has
    /// set, and those that belong to one sign-in.
    pub(super) fn pass_attributes_to(&self, edits: &mut Vec<Edit>) {
        let mut inherited = self.data.to_edits();
        inherited.retain(|edit| {
            let name = edit.name();
            (name.as_str() == LABEL || !name.as_str().starts_with(reserved::PREFIX))
                && edits.iter().all(|own| own.name() != name)
        });
        edits.extend(inherited);
    }
}

impl Repository {
    /// Ends the sessions of the same user that have just been made from `key`, if they `are_meant`.
    pub(crate) async fn sign_out_successor(
        &self,
        key: SessionKey,
        are_meant: fn(&Successor) -> bool,
    ) -> Result<(), Failure> {
        let earliest = self.now().minus(ROTATION_MS);
        let is_recent = |session: &UserSession| session.last_access >= earliest;
        let successors = self.find_successors(key.any_user(), &[key], is_recent).await?;
        self.sign_out_recent(successors, are_meant).await
    }

    /// Call it after the logout of `key`. The tombstone of that logout hides a renewal that has come
    /// just before it, and a question before the logout could come too early.
    // Rule login-rotates-id (D2).
    pub(super) async fn sign_out_parallel_renewal(
        &self,
        key: SessionKey,
        signed_in_at: Option<Time>,
    ) -> Result<(), Failure> {
        let earliest = self.now().minus(ROTATION_MS);
        // A renewal is listed with the time of its login, if it records that, or else with its own.
        let may_be = |session: &UserSession| {
            let created = session.created.hlc.time();
            Some(created) == signed_in_at || created >= earliest
        };
        // A logout must work without the owners (rule D7).
        let successors = self.find_successors(key.any_user(), &[key], may_be).await;
        self.sign_out_recent(successors.unwrap_or_default(), Successor::is_renewal).await
    }

    async fn sign_out_recent(
        &self,
        successors: Vec<Successor>,
        are_meant: fn(&Successor) -> bool,
    ) -> Result<(), Failure> {
        let earliest = self.now().minus(ROTATION_MS);
        for found in successors {
            if are_meant(&found) && found.created().hlc.time() >= earliest {
                self.end(found.key, found.data.version, EndReason::Logout).await?;
            }
        }
        Ok(())
    }

    /// The sessions of `user` that were made from one of the `replaced` keys, the latest first.
    /// Only those that `may_be` one are read.
    pub(super) async fn find_successors(
        &self,
        user: SessionKey,
        replaced: &[SessionKey],
        may_be: impl Fn(&UserSession) -> bool,
    ) -> Result<Vec<Successor>, Failure> {
        let mut successors = Vec::new();
        if replaced.is_empty() {
            return Ok(successors);
        }
        let mut listed =
            self.list(user).await.map_err(|failure| Failure::unavailable(failure.cause))?;
        listed.retain(may_be);
        for UserSession { key, .. } in listed.into_iter().take(SUCCESSOR_CANDIDATES_MAX) {
            if let Ok(Loaded::Session { data, .. }) = self.load(key, None).await
                && data.attributes.register(REFRESH_TOKEN).is_none()
                && data.origins().any(|origin| replaced.contains(&origin))
            {
                successors.push(Successor { key, data: *data });
            }
        }
        Ok(successors)
    }

    /// Ends a successor that a sign-in replaces, and its refresh token. Best effort: the sign-in
    /// holds anyway.
    pub(super) async fn end_successor(&self, Successor { key, data }: Successor) {
        let refresh_token = linked_refresh_token(&data);
        let _ = self.end(key, data.version, EndReason::Rotated).await;
        if let Some(key) = refresh_token {
            let _ = self.end(key, VersionVector::new(), EndReason::Rotated).await;
        }
    }
}
