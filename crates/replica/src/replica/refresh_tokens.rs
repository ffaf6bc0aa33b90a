//! Refresh tokens for clients without cookies, and what their access tokens need.

use std::time::{Duration, SystemTime};

use session::reserved::LABEL;
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeName, Edit, EndReason, VersionToken, VersionVector,
};

use super::Replica;
use crate::error::{OpenError, RefreshError, Result};
use crate::session::credentials::refresh_token::{
    ExchangeStep, NewRefreshToken, RefreshToken, Refreshed, Validity,
};
use crate::session::key::{Codec as _, Json};
use crate::session::repository::Loaded;
use crate::session::repository::namespace::without_namespace;
use crate::session::repository::time::Lifetime;
use crate::session::users::SessionHandle;

impl Replica {
    /// Creates a refresh token for a user who has just authenticated. It and its successors are
    /// valid for `lifetime`, at most 30 days. For a client with a session,
    /// [`SignIn::remember`](crate::SignIn::remember) does all of this.
    ///
    /// See the example of [`refresh`](Self::refresh).
    ///
    /// `label` describes the client in the list of the user's sessions.
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes, or [`CommitError`](crate::CommitError).
    pub async fn create_refresh_token(
        &self,
        user: &str,
        lifetime: Duration,
        label: &str,
    ) -> Result<RefreshToken> {
        self.issue_refresh_token(user, Validity::Fixed(lifetime), label).await
    }

    /// Like [`create_refresh_token`](Self::create_refresh_token), but each
    /// [exchange](Self::refresh) starts the time again. The token expires if its client stays away
    /// for longer than `pause`, at most 30 days.
    ///
    /// See the example of [`refresh`](Self::refresh).
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes, or [`CommitError`](crate::CommitError).
    pub async fn create_rolling_refresh_token(
        &self,
        user: &str,
        pause: Duration,
        label: &str,
    ) -> Result<RefreshToken> {
        self.issue_refresh_token(user, Validity::Rolling(pause), label).await
    }

    async fn issue_refresh_token(
        &self,
        user: &str,
        validity: Validity,
        label: &str,
    ) -> Result<RefreshToken> {
        let user = self.repository.user_name(user)?;
        let key = self.repository.generate_id(Some(&user)).key();
        let label = Json::encode(&label.to_owned()).expect("a string encodes as JSON");
        let planned = NewRefreshToken::new(key, validity, Lifetime::default());
        let label = Edit::SetRegister(AttributeName::from_static(LABEL), label.into());
        let (token, _) = self.repository.store_refresh_token(planned, &user, vec![label]).await?;
        Ok(token)
    }

    /// Exchanges a refresh token for its successor. Give the successor to the client together with
    /// a new session or access token.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # use std::time::{Duration, SystemTime};
    /// // At the login, after you have checked the password:
    /// let week = Duration::from_secs(7 * 24 * 3600);
    /// let token = replica.create_refresh_token("ada", week, "Phone app").await?;
    ///
    /// // When the client asks for a new access token:
    /// let refreshed = replica.refresh(&token.secret()).await?;
    /// assert_eq!(refreshed.user.as_str(), "ada");
    ///
    /// // Put these into the access token, and check them in each request:
    /// let handle = refreshed.token.handle();
    /// let issued = SystemTime::now();
    /// assert!(!replica.is_signed_out("ada", handle, issued).await?);
    ///
    /// // At the logout:
    /// replica.end_refresh_token(&refreshed.token.secret()).await?;
    /// assert!(replica.is_signed_out("ada", handle, issued).await?);
    /// # Ok(()) }
    /// ```
    ///
    /// A token has one successor, and rotates at most once every 30 seconds. If it is used again
    /// within that time, for example because two tabs used it at once or a response was lost, it
    /// gives the same successor. A later reuse suggests theft, so the token ends with all sessions
    /// that it started.
    ///
    /// The client may store the answers to parallel calls in any order. So a token that an answer
    /// repeated in the 30 seconds before its exchange stays valid until the next exchange.
    ///
    /// # Errors
    /// [`RefreshError`], or an error that says to try again.
    pub async fn refresh(&self, token: &str) -> Result<Refreshed> {
        let token = self.repository.verify_refresh_token(token).ok_or(RefreshError::Ended)?;
        let mut refreshed = self.repository.exchange(token, ExchangeStep::Whole).await?.refreshed;
        refreshed.user = without_namespace(refreshed.user);
        Ok(refreshed)
    }

    /// Ends a refresh token that a client no longer needs, and all sessions that it started.
    ///
    /// See the example of [`refresh`](Self::refresh).
    ///
    /// # Errors
    /// [`CommitError`](crate::CommitError); call it again.
    pub async fn end_refresh_token(&self, token: &str) -> Result<()> {
        let Some(token) = self.repository.verify_refresh_token(token) else { return Ok(()) };
        self.repository.end_refresh_token(&token, EndReason::Logout).await?;
        Ok(())
    }

    /// For access tokens, such as JWT, that are verified without a session: true unless the refresh
    /// token of the access token is alive. A token that no node knows counts as signed out: its
    /// logout may have been lost with it. So the time of issue does not matter.
    ///
    /// See the example of [`refresh`](Self::refresh).
    ///
    /// A node that has the sessions of the user answers from its memory. In `all-to-all` that is
    /// every node. In `primary-backup` the other nodes ask an owner, so a logout holds there too.
    ///
    /// # Errors
    /// [`OpenError::Unavailable`](crate::OpenError::Unavailable): no node with the sessions of the
    /// user answers. Refuse the request, or accept the access token until it expires.
    pub async fn is_signed_out(
        &self,
        user: &str,
        session: SessionHandle,
        _issued: SystemTime,
    ) -> Result<bool> {
        if self.repository.user_name(user).is_err() {
            return Ok(true);
        }
        // A new refresh token may still be on its way. With this, a node that lacks it asks all owners.
        let may_expire = self.repository.now().plus(ABSOLUTE_TIMEOUT_MS_MAX);
        let version_token = VersionToken { version: VersionVector::new(), may_expire };
        let loaded = self.repository.load_any(session.0, Some(version_token)).await;
        let loaded = loaded.map_err(|_| OpenError::Unavailable)?;
        Ok(!matches!(loaded, Loaded::Session { .. }))
    }

    /// A secret that is the same on all nodes, for example to sign access tokens. Each `purpose`
    /// has its own. It changes when the first token key of the cluster does.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let [first, second] = replica::testing::cluster().await?;
    /// assert_eq!(first.derive_key("jwt"), second.derive_key("jwt"));
    /// assert_ne!(first.derive_key("jwt"), first.derive_key("download links"));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn derive_key(&self, purpose: &str) -> [u8; 32] {
        self.shared.keys.read().derive(&self.repository.namespace.qualify(purpose))
    }
}
