//! The session that has replaced the one that a client still names, because a response is late or
//! lost. The client never learns its id: a sign-in replaces it, and a sign-out may end it.

use protocol::UserSession;
use session::reserved::{self, LABEL, REFRESH_TOKEN, RENEWED};
use session::{Edit, EndReason, Session as Data, SessionKey, UserName};

use crate::limits::{ROTATION_MS, SUCCESSOR_CANDIDATES_MAX, SUCCESSOR_SEARCHES_MAX};
use crate::session::repository::failure::Failure;
use crate::session::repository::{Loaded, Repository};
use crate::session::working_copy::earlier_ids;

/// A live session or refresh token that may be made from a replaced session.
pub(super) struct Successor {
    pub(in crate::session) key: SessionKey,
    pub(in crate::session) data: Data,
}

impl Successor {
    pub(in crate::session) fn device(&self) -> SessionKey {
        self.data.attributes.device(self.key)
    }

    fn is_made_from(&self, key: SessionKey) -> bool {
        self.data.origins().any(|origin| origin == key)
    }

    pub(in crate::session) fn is_renewal(&self) -> bool {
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
    /// For a sign-out with the replaced id `key`: ends the device whose renewal has replaced it in the
    /// last minute. If a sign-in has, the id may be planted, and nothing ends.
    // Rule device-ends (D20).
    pub(super) async fn sign_out_renewal(&self, key: SessionKey) -> Result<(), Failure> {
        let now = self.now();
        self.sign_out_successors(key, |successor| {
            let earlier = earlier_ids::of(&successor.data);
            earlier.iter().any(|id| id.0 == key && earlier_ids::is_recent(id, now))
        })
        .await
    }

    /// The same for an adapter, all of whose successors continue their session.
    pub(crate) async fn sign_out_continuation(&self, key: SessionKey) -> Result<(), Failure> {
        let earliest = self.now().minus(ROTATION_MS);
        self.sign_out_successors(key, |successor| {
            successor.is_made_from(key) && successor.data.header.created.hlc.time() >= earliest
        })
        .await
    }

    async fn sign_out_successors(
        &self,
        key: SessionKey,
        is_meant: impl Fn(&Successor) -> bool,
    ) -> Result<(), Failure> {
        let earliest = self.now().minus(ROTATION_MS);
        // The request knows no user.
        let found = self.read_latest(key.any_user(), |it| it.last_access >= earliest).await?;
        for successor in found.into_iter().filter(is_meant) {
            let device = successor.device();
            let Successor { key, data } = successor;
            self.end_with_device(key, data.version, EndReason::Logout, Some(device)).await?;
        }
        Ok(())
    }

    /// The login of `user` that was made from one of the `replaced` keys, or has the `device` that
    /// follows from them. Without a list, the user has one device more until it expires.
    pub(super) async fn earlier_login(
        &self,
        user: &UserName,
        replaced: &[SessionKey],
        device: SessionKey,
    ) -> Option<Successor> {
        let found = self.read_latest(user.key(), |_| true).await.ok()?;
        found.into_iter().find(|successor| {
            successor.device() == device || replaced.iter().any(|key| successor.is_made_from(*key))
        })
    }

    /// True if no other session of `user` than `own` was made from `old`.
    pub(super) async fn is_only_successor(
        &self,
        user: &UserName,
        old: SessionKey,
        own: SessionKey,
    ) -> bool {
        let Ok(found) = self.read_latest(user.key().any_user(), |it| it.key != own).await else {
            return false;
        };
        !found.iter().any(|other| {
            other.is_made_from(old) && other.data.attributes.register(REFRESH_TOKEN).is_none()
        })
    }

    /// The latest sessions in the list of `user` that `may_be` a successor.
    async fn read_latest(
        &self,
        user: SessionKey,
        may_be: impl Fn(&UserSession) -> bool,
    ) -> Result<Vec<Successor>, Failure> {
        let mut found = Vec::new();
        for _ in 0..SUCCESSOR_SEARCHES_MAX {
            found.clear();
            let mut listed =
                self.list(user).await.map_err(|failure| Failure::unavailable(failure.cause))?;
            listed.retain(&may_be);
            let mut is_outdated = false;
            for UserSession { key, .. } in listed.into_iter().take(SUCCESSOR_CANDIDATES_MAX) {
                match self.load(key, None).await {
                    Ok(Loaded::Session { data, .. }) => found.push(Successor { key, data: *data }),
                    // The list may lack the session that has replaced it.
                    Ok(Loaded::Ended(end)) => is_outdated |= end.reason == EndReason::Rotated,
                    Ok(Loaded::NotFound) | Err(_) => {}
                }
            }
            if !is_outdated {
                break;
            }
        }
        Ok(found)
    }
}
