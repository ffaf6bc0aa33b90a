//! All sessions of one user: list them, edit or end one of them, end them all.

use session::Time;

use super::Replica;
use super::adapter::HAS_CALLED_END_ALL;
use crate::error::{OpenError, Result};
use crate::session::Session;
use crate::session::repository::Loaded;
use crate::session::users::{EndedAll, SessionHandle, SessionSummary};

impl Replica {
    /// Lists the sessions of a user, for a page of signed-in devices.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// session.sign_in("ada")?;
    /// session.set_label("Firefox on Linux")?;
    /// session.save().await?;
    ///
    /// let devices = replica.sessions_of("ada").await?;
    /// assert_eq!(devices[0].label.as_deref(), Some("Firefox on Linux"));
    /// assert_eq!(Some(devices[0].handle), session.handle()); // "this device"
    ///
    /// assert!(replica.end_one("ada", devices[0].handle).await?);
    /// assert!(replica.sessions_of("ada").await?.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// The list has one live session of each device, on all nodes, the latest login first, at most 1,000.
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes, or
    /// [`CommitError::Unavailable`](crate::CommitError::Unavailable): no node that knows the
    /// sessions answers.
    pub async fn sessions_of(&self, user: &str) -> Result<Vec<SessionSummary>> {
        let sessions = self.repository.list(self.repository.user_name(user)?.key()).await?;
        let mut devices: Vec<_> = sessions.into_iter().map(SessionSummary::from).collect();
        devices.sort_by_key(|device| std::cmp::Reverse(device.created));
        Ok(devices)
    }

    /// Signs a user out on all devices, including those that "stay signed in". Call it when you
    /// reset a password, or block or delete an account.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # replica::testing::Browser::signed_in(&replica, "ada").await?;
    /// assert_eq!(replica.sessions_of("ada").await?.len(), 1);
    /// replica.end_all("ada").await?;
    /// assert!(replica.sessions_of("ada").await?.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// The sessions end on all nodes. Sessions that no reachable node has heard of yet end as soon
    /// as they appear. The user can sign in again at once, but not in a request whose own session
    /// has ended with the others. So for a reset by a link in a mail, update your database, sign the
    /// user in with the new [stamp](crate::SignIn::stamp), and then call
    /// [`Session::sign_out_others`] instead.
    ///
    /// Call it in your service. A node that a separate tool starts may be in a cluster of its own,
    /// and then ends nothing; such a tool runs `replica-node sessions end` instead.
    ///
    /// # Errors
    /// As for [`sessions_of`](Self::sessions_of). A node that has stopped serving in a network
    /// split ends nothing, and is unavailable too. If the error is
    /// [`CommitError::Unknown`](crate::CommitError::Unknown), the sessions may have ended. In any
    /// case, you can call it again.
    pub async fn end_all(&self, user: &str) -> Result<EndedAll> {
        let user = self.repository.user_name(user)?;
        self.repository.refuse_if_withdrawn()?;
        let _ = HAS_CALLED_END_ALL.try_with(|has_called| has_called.set(true));
        let ended = self.repository.list(user.key()).await.map_or(0, |sessions| sessions.len());
        let report = self.repository.end_before(&user, Time(u64::MAX)).await?;
        Ok(EndedAll { ended, report })
    }

    /// Ends one session of a user with its device, on all nodes; false if the user has no such session.
    ///
    /// See the example of [`sessions_of`](Self::sessions_of).
    ///
    /// **After `false`, the device may still be signed in under another handle:** since the list was
    /// made, its session may have been renewed, or have expired beside a refresh token. Show the
    /// user a fresh list.
    ///
    /// # Errors
    /// As for [`end_all`](Self::end_all).
    pub async fn end_one(&self, user: &str, session: SessionHandle) -> Result<bool> {
        // Not the list, which hides a refresh token behind the session that it has just started.
        let user = self.repository.user_name(user)?;
        self.repository.refuse_if_withdrawn()?;
        let loaded = self.repository.load_any(session.0, None).await;
        let loaded = loaded.map_err(|_| OpenError::Unavailable)?;
        if let Some(device) = loaded.device_of(session.0, &user) {
            return Ok(self.repository.force_end(session.0, Some(device)).await?.is_some());
        }
        // Rule unrestored-is-not-absent (J7). Only the key says whose session that may be.
        if self.shared.driver.may_restore_sessions()
            && session.0.prefix() == user.key().prefix()
            && matches!(loaded, Loaded::NotFound)
        {
            self.repository.force_end(session.0, None).await?;
        }
        Ok(false)
    }

    /// Opens another session of a user, for example to change a role in it. `None` if the
    /// user has no such session.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const ROLE: replica::Register<String> = replica::Register::new("role");
    /// # session.sign_in("ada")?;
    /// # session.save().await?;
    ///
    /// for device in replica.sessions_of("ada").await? {
    ///     if let Some(session) = replica.open_one("ada", device.handle).await? {
    ///         session.set(ROLE, "reader")?;
    ///         session.save().await?;
    ///     }
    /// }
    /// # session.save().await?;
    /// # assert_eq!(session.get(ROLE)?.as_deref(), Some("reader"));
    /// # Ok(()) }
    /// ```
    ///
    /// The edits count as a use of the session, and also reach the other sessions that a double click
    /// has given its device. It cannot be signed in or renewed, because its browser could not learn
    /// the new id.
    ///
    /// # Errors
    /// As for [`sessions_of`](Self::sessions_of), and
    /// [`OpenError::Unavailable`](crate::OpenError::Unavailable).
    pub async fn open_one(&self, user: &str, session: SessionHandle) -> Result<Option<Session>> {
        let user = self.repository.user_name(user)?;
        let session = self.open_by_handle(session).await?;
        Ok(session.filter(|it| it.belongs_to(&user)).inspect(Session::edit_whole_device))
    }

    /// Like [`open_one`](Self::open_one), whoever the user is. For adapters, which must not show the
    /// session to a client: a handle is no secret.
    ///
    /// # Errors
    /// No node with the session answers.
    #[doc(hidden)]
    pub async fn open_by_handle(
        &self,
        SessionHandle(key): SessionHandle,
    ) -> Result<Option<Session>> {
        Session::open_by_key(&self.repository, key).await
    }
}
