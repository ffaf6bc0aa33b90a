//! Chooses the device of a sign-in, and reaches the sessions that a list hides behind their device.

use futures_util::future::join;
use session::reserved::REFRESH_TOKEN;
use session::{Edit, EndReason, Session as Data, SessionKey, UserName};

use crate::error::CommitError;
use crate::limits::ROTATION_MS;
use crate::session::Session;
use crate::session::repository::failure::Failure;
use crate::session::repository::{Loaded, Repository};
use crate::session::working_copy::NewSession;
use crate::session::working_copy::login_time;
use crate::session::working_copy::plan::SessionAction;

impl Repository {
    /// Gives a sign-in with a replaced id its device, and the attributes of the user's login from that
    /// id. Returns the device of that login if it must end: the client has lost its response.
    // Rule device-ends (D20).
    pub(super) async fn continue_earlier_login(
        &self,
        new: &mut NewSession,
    ) -> Result<Option<SessionKey>, Failure> {
        let (SessionAction::SignIn { user, starts_empty, .. }, None, Some(&named)) =
            (&new.step, &new.old, new.replaced_keys.first())
        else {
            return Ok(None);
        };
        let derived = named.next_device(user);
        let earlier = async {
            if new.withheld_device == Some(named) {
                // No login has followed a device that has not ended.
                self.driver.tombstone(named).await?;
            }
            self.earlier_login(user, &new.replaced_keys, derived).await
        };
        let (earlier, end) = join(earlier, self.driver.tombstone(derived)).await;
        let Some(earlier) = earlier else {
            new.device = match end {
                _ if !self.is_recently_replaced(named) => None,
                None => Some(derived),
                // The request has left its browser before that logout, and must not undo it.
                Some(end) if end.reason == EndReason::Logout => {
                    return Err(CommitError::Gone(Some(end.reason)).into());
                }
                Some(_) => None,
            };
            return Ok(None);
        };
        if !starts_empty {
            earlier.pass_attributes_to(&mut new.content);
        }
        let device = earlier.device();
        let is_recent = |time| self.now().since(time) < ROTATION_MS;
        if (device == derived || !earlier.is_renewal())
            && login_time::of(&earlier.data).is_some_and(is_recent)
        {
            new.device = Some(device);
            return Ok(None);
        }
        new.device = Some(earlier.key.next_device(user));
        Ok(Some(device))
    }

    /// The live sessions and refresh tokens of `user`, also those that share a device, without the
    /// `skipped` ones.
    pub(super) async fn load_all_of(
        &self,
        user: &UserName,
        skipped: &[SessionKey],
    ) -> Result<Vec<(SessionKey, Data)>, Failure> {
        let mut sessions = Vec::new();
        for listed in self.list(user.key().any_user()).await? {
            if skipped.contains(&listed.key) {
                continue;
            }
            let loaded = self.load_any(listed.key, None).await;
            if let Loaded::Session { data, .. } =
                loaded.map_err(|reason| Failure::unavailable(Some(reason)))?
                && data.header.user.as_ref() == Some(user)
            {
                sessions.push((listed.key, *data));
            }
        }
        Ok(sessions)
    }
}

impl Session {
    /// This session was opened from a list, and stands for its whole device: a role that it loses
    /// must not stay in the session of a double click.
    pub(crate) fn edit_whole_device(&self) {
        self.working().options.edits_device = true;
    }

    /// Makes the `edits` of the session `key` in the other sessions of its device too.
    pub(super) async fn write_to_siblings(
        &self,
        key: SessionKey,
        edits: &[Edit],
    ) -> Result<(), Failure> {
        let repository = self.repository();
        let (user, device) = {
            let working = self.working();
            (working.stored_user().cloned(), working.device())
        };
        // A session that is its own device has no siblings.
        let Some((user, device)) = user.zip(device.filter(|it| *it != key.own_device())) else {
            return Ok(());
        };
        let mut skipped =
            Vec::from_iter(repository.list(user.key()).await?.iter().map(|it| it.key));
        if !skipped.contains(&key) {
            // The list shows a sibling instead.
            skipped = vec![key];
        }
        for (sibling, data) in repository.load_all_of(&user, &skipped).await? {
            if data.attributes.device(sibling) != device
                || data.attributes.register(REFRESH_TOKEN).is_some()
            {
                continue;
            }
            let edits = edits.iter().map(without_condition).collect();
            match repository.write(sibling, data.version, edits, self.ack_level()).await {
                Ok(_) | Err(Failure { error: CommitError::Gone(_), .. }) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }
}

/// A condition names a write of one session.
fn without_condition(edit: &Edit) -> Edit {
    if let Edit::CompareAndSet { name, value, .. } = edit {
        return Edit::SetRegister(name.clone(), value.clone());
    }
    edit.clone()
}
