//! Waiting for the end of a session.

use session::{EndReason, SessionKey, UserName};
use tokio::time::MissedTickBehavior;

use crate::error::{CommitError, Result};
use crate::limits::END_POLL_INTERVAL;
use crate::session::Session;
use crate::session::repository::Loaded;

impl Session {
    /// Completes when this session has ended, on any node, within about a second. Returns the
    /// reason, if a node knows it. Waiting does not keep the session alive.
    ///
    /// The layer ends event streams, and `Replica::serve` closes WebSockets. With another server,
    /// wait for this alongside the messages of a WebSocket:
    ///
    /// ```
    /// # async fn chat(session: replica::Session, mut messages: tokio::sync::mpsc::Receiver<String>) {
    /// let ended = session.until_ended();
    /// tokio::pin!(ended);
    /// loop {
    ///     tokio::select! {
    ///         _ = &mut ended => break, // signed out, here or on another device
    ///         Some(message) = messages.recv() => println!("{message}"),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// A session that is replaced, at a sign-in or by [`renew`](Self::renew), ends too. If there is
    /// no session when the wait begins, it never completes.
    pub async fn until_ended(&self) -> Option<EndReason> {
        let (key, version_token, user) = {
            let working = self.working();
            (working.found.key(), working.version_token(), working.stored_user().cloned())
        };
        let Some(key) = key else { return std::future::pending().await };
        let mut polls = tokio::time::interval(END_POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            polls.tick().await;
            if self.repository().driver.has_live_copy(key)
                || self.is_listed(key, user.as_ref()).await
            {
                continue;
            }
            match self.repository().load_any(key, version_token.clone()).await {
                Ok(Loaded::Ended(tombstone)) => return Some(tombstone.reason),
                Ok(Loaded::NotFound) => return None,
                Ok(Loaded::Session { .. }) | Err(_) => {}
            }
        }
    }

    /// Waits for `work`, such as updates in a long poll, unless the session ends first. Without
    /// this, a request sent before a sign-out can be answered after it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// # async fn next_message() -> String { std::future::pending().await }
    /// # session.sign_in("ada")?;
    /// # session.save().await?;
    /// async fn poll(session: replica::Session) -> replica::Result<String> {
    ///     session.do_not_prolong();
    ///     session.while_alive(next_message()).await
    /// }
    ///
    /// let waiting = tokio::spawn(poll(session));
    /// replica.end_all("ada").await?;
    /// assert!(waiting.await?.is_err());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`CommitError::Gone`] (410) if the session ended. `work` is then dropped, so it should only
    /// wait and read.
    pub async fn while_alive<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            reason = self.until_ended() => Err(CommitError::Gone(reason).into()),
            done = work => Ok(done),
        }
    }

    /// True if the list of the user's sessions shows that the session is alive. On a node without a
    /// copy, this takes fewer bytes than opening it.
    async fn is_listed(&self, key: SessionKey, user: Option<&UserName>) -> bool {
        let Some(user) = user.filter(|_| !self.repository().driver.owns(key)) else {
            return false;
        };
        let listed = self.repository().list(user.key()).await;
        listed.is_ok_and(|sessions| sessions.iter().any(|session| session.key == key))
    }
}
