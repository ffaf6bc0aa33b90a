//! Creating sessions.

use std::time::{Duration, Instant};

use protocol::{Ack, Commit, CommitOutcome, Lifecycle};
use session::{Edit, SKEW_MS_MAX, SessionHeader, SessionKey, Time, UserName, VersionVector};

use super::{Driver, IfWithdrawn, millis};
use crate::limits::{COMMIT_TIMEOUT, SIGN_IN_RETRY_INTERVAL};

/// The properties of a new session.
pub(crate) struct Creation {
    pub(crate) user: Option<UserName>,
    pub(crate) absolute_ms: u64,
    /// An earlier end than `absolute_ms` gives, if the session replaces another.
    pub(crate) deadline: Option<Time>,
    pub(crate) idle_ms: u64,
    /// A device of the same user that ends next.
    pub(crate) replaces: Option<SessionKey>,
}

impl Driver {
    /// Creates the session `key` and returns its header with the outcome. Waits if this process is
    /// about to become a member again.
    pub(crate) async fn create(
        &self,
        key: SessionKey,
        creation: &Creation,
        edits: Vec<Edit>,
        level: Ack,
    ) -> (Option<SessionHeader>, CommitOutcome) {
        let until = Instant::now() + Duration::from_millis(2 * SKEW_MS_MAX);
        loop {
            // A blocked application may see the outcome of an early attempt only after `until`.
            let is_last = Instant::now() >= until;
            let (header, outcome) =
                self.create_once(key, creation, &edits, level, COMMIT_TIMEOUT).await;
            // The user was signed out everywhere a moment ago, by a node whose clock is ahead of
            // this one. The next session begins later. Rule sign-out-everywhere (D8).
            if outcome != CommitOutcome::Gone || is_last {
                return (header, outcome);
            }
            // No later attempt succeeds. Rule device-ends (D20).
            if let Some(device) = edits.iter().find_map(|edit| edit.named_device(key))
                && Box::pin(self.tombstone(device)).await.is_some()
            {
                return (header, outcome);
            }
            tokio::time::sleep(SIGN_IN_RETRY_INTERVAL).await;
        }
    }

    /// The same without a second attempt, and with a time limit for finding a node that executes it.
    pub(crate) async fn create_once(
        &self,
        key: SessionKey,
        creation: &Creation,
        edits: &[Edit],
        level: Ack,
        timeout: Duration,
    ) -> (Option<SessionHeader>, CommitOutcome) {
        let mut new_header = None;
        let ask = |_| {
            let edits = edits.to_vec();
            self.ask_to_write(key, IfWithdrawn::Refuse, |node, ticket, now| {
                let created = node.next_timestamp(now);
                let latest = created.hlc.time().plus(creation.absolute_ms);
                let hard_deadline = creation.deadline.map_or(latest, |known| known.min(latest));
                let idle_ms = creation.idle_ms;
                let user = creation.user.clone();
                let header = SessionHeader { created, hard_deadline, idle_ms, user };
                new_header = Some(header.clone());
                let context = VersionVector::new();
                let lifecycle = match creation.replaces {
                    Some(old) => Lifecycle::Replace(header, old),
                    None => Lifecycle::Create(header),
                };
                let commit = Commit { key, lifecycle, context, edits, level };
                node.commit(ticket, commit, now.plus(millis(timeout)), now);
            })
        };
        let outcome = self.ask_when_serving(timeout, ask).await.commit_outcome().await;
        (new_header, outcome)
    }
}
