//! A logout whose session a parallel request has just continued under a new id. The response with
//! that id may still be on its way, so removing the cookie is not enough.
//!
//! To change an id, the libraries delete the old session, and create the new one later. So the logout
//! first sets a mark and then looks for the new session, and the other request first creates that
//! session and then looks for the mark. At least one of them finds the other.

use replica::{CommitError, Result, Session, SessionId};

use crate::ReplicaStore;
use crate::marks::Mark;
use crate::request::observe;

const SIGNED_OUT: Mark = Mark(*b" late sign-out  ");

impl ReplicaStore {
    /// The present request signs out. Ends the successor if it has found its session deleted.
    pub(crate) async fn finish_logout(&self) {
        if let Some(id) = observe(|request| request.deleted_elsewhere.clone()).flatten() {
            self.end_successor(&id).await;
            observe(|request| request.deleted_elsewhere = None);
        }
    }

    /// Ends the session of the same user that continues the deleted session `id`, or is about to.
    pub(crate) async fn end_successor(&self, id: &SessionId) {
        self.set_mark(SIGNED_OUT, id.key().0).await;
        if let Err(error) = self.replica.end_successor_of(id).await {
            tracing::error!(%error, "a session may outlive its logout under a new id");
        }
    }

    /// Ends the new `session` that continues `old`, and fails, if a logout has come in between.
    pub(crate) async fn check_successor(&self, session: &Session, old: &SessionId) -> Result<()> {
        // The old session is gone, so a node that does not answer must not cost the new one too.
        if !self.has_mark(SIGNED_OUT, old.key().0).await.unwrap_or(false) {
            return Ok(());
        }
        session.sign_out();
        session.save().await?;
        Err(CommitError::Gone(None).into())
    }
}
