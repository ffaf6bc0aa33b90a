//! Sessions for adapters to other session libraries.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use session::{IdPrefix, Population, SessionId};

use super::Replica;
use crate::cluster::membership_task::MembershipHandle;
use crate::error::Result;
use crate::session::Session;
use crate::session::repository::time::system_time;

tokio::task_local! {
    pub(super) static HAS_CALLED_END_ALL: Cell<bool>;
}

impl Replica {
    /// Returns a new session for a program that has its own ids and timeouts. The first commit
    /// creates it, even without an edit.
    ///
    /// `generate` returns a new, unpredictable id that begins with the given bytes. They depend on
    /// the `user` who signs in, if any. The session can be used for at least `lifetime` (at most 30
    /// days), even if the configured timeouts are shorter. If the commit fails, start again with
    /// another session.
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes.
    pub fn new_session_with(
        &self,
        user: Option<&str>,
        lifetime: Duration,
        generate: impl FnOnce(IdPrefix) -> SessionId,
    ) -> Result<Session> {
        let user = user.map(|user| self.repository.user_name(user)).transpose()?;
        Ok(Session::for_adapter(&self.repository, user, lifetime, generate))
    }

    /// Starts a task that must not wait for the workers of the application. It must not block.
    #[doc(hidden)]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.spawner.spawn(task);
    }

    /// Call it when a request of a visitor arrives. Warns once if the server will not drain the node.
    #[doc(hidden)]
    pub fn warn_without_drain(&self) {
        let lacks_drain = &self.shared.lacks_drain;
        // The load comes first, because all requests share this cache line.
        if lacks_drain.load(Ordering::Relaxed) && lacks_drain.swap(false, Ordering::Relaxed) {
            tracing::warn!(
                "this server does not drain its node, so a rolling restart can sign all users out: \
                 serve with Replica::serve; or add Replica::health_routes, let your server's \
                 shutdown wait for Replica::drain_on, and then call Replica::stop"
            );
        }
    }

    /// True if a session that no node has may yet return, because a log is missing after a stop of
    /// all nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_logs(&self) -> bool {
        self.shared.membership.as_ref().is_some_and(MembershipHandle::lacks_logs)
    }

    /// From now on, this node guards the writes of clients that have no version token.
    #[doc(hidden)]
    pub fn serve_without_tokens(&self) {
        self.shared.driver.serve_without_tokens();
    }

    /// True if this node has withdrawn. It lets ends pass, but no new session.
    #[doc(hidden)]
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.shared.driver.withdrawal_reason().is_some()
    }

    /// For a logout with an id that a parallel request has replaced: ends the session that
    /// [continues](Session::continue_from) it, if that began in the last minute.
    ///
    /// # Errors
    /// No node with the sessions of its user answers.
    #[doc(hidden)]
    pub async fn end_successor_of(&self, id: &SessionId) -> Result<()> {
        Ok(self.repository.sign_out_continuation(id.key()).await?)
    }

    /// True if an operator has signed everybody out since the session `id` was `created`, as far as
    /// the nodes in reach know.
    #[doc(hidden)]
    pub async fn has_ended_everybody_since(&self, id: &SessionId, created: SystemTime) -> bool {
        let everybody = Population::Sessions.key_in(id.key().slot());
        let tombstone = self.shared.driver.tombstone(everybody).await;
        tombstone.is_some_and(|all| created < system_time(all.signed_out_at()))
    }

    /// Runs a request in which [`has_called_end_all`](Self::has_called_end_all) works.
    #[doc(hidden)]
    pub fn watch_end_all<F: Future>(request: F) -> impl Future<Output = F::Output> {
        HAS_CALLED_END_ALL.scope(Cell::new(false), request)
    }

    /// True if the present request has itself called [`end_all`](Self::end_all).
    #[doc(hidden)]
    #[must_use]
    pub fn has_called_end_all() -> bool {
        HAS_CALLED_END_ALL.try_with(Cell::get).unwrap_or(false)
    }
}
