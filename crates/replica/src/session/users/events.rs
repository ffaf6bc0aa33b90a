//! Events that tell the application when sessions begin and end anywhere in the cluster.

use std::fmt;

use protocol::SessionDetails;
use session::{EncodedValue, EndReason, UserName};
use tokio::sync::broadcast::{Receiver, error::RecvError};

use crate::cluster::driver::Report;
use crate::session::repository::Repository;
use crate::session::repository::namespace::{Namespace, without_namespace};
use crate::session::users::SessionHandle;

/// Something that happened to a session.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionEvent {
    /// The session.
    pub session: SessionHandle,
    /// What happened.
    pub kind: SessionEventKind,
    /// The signed-in user. `None` for an anonymous session, and sometimes after a failure.
    pub user: Option<UserName>,
    /// True if this is a [refresh token](crate::RefreshToken), which begins and ends like a
    /// session.
    pub is_refresh_token: bool,
    /// The [name](crate::Replica::namespace_name) of the session's namespace. `None` if the
    /// reporting node never held the session.
    pub namespace: Option<String>,
}

/// What happened to a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionEventKind {
    /// It began, without a user. Refresh tokens begin like this too.
    Created,
    /// It began because its user signed in, or came back with a refresh token.
    SignedIn,
    /// It continues another session of its user under a fresh id, after [`Session::renew`],
    /// [`Session::change_stamp`] or [`Session::sign_out_others`].
    ///
    /// [`Session::renew`]: crate::Session::renew
    /// [`Session::change_stamp`]: crate::Session::change_stamp
    /// [`Session::sign_out_others`]: crate::Session::sign_out_others
    Renewed,
    /// It was ended.
    Ended(EndReason),
    /// It was not used for longer than its idle timeout, or reached its absolute timeout.
    Expired,
    /// A client still had it, but all nodes with a copy have failed.
    Lost,
}

impl SessionEvent {
    /// Identifies the event: it is the same if the event is reported again.
    ///
    /// See the example of [`Replica::events`](crate::Replica::events).
    #[must_use]
    pub fn id(&self) -> String {
        let kind = match self.kind {
            SessionEventKind::Created | SessionEventKind::SignedIn | SessionEventKind::Renewed => {
                "created"
            }
            SessionEventKind::Ended(_) => "ended",
            SessionEventKind::Expired => "expired",
            SessionEventKind::Lost => "lost",
        };
        format!("{}-{kind}", self.session)
    }

    fn of(report: Report) -> Self {
        match report {
            Report::Changed(event) => Self::of_change(event),
            Report::Lost { key, namespace } => Self {
                session: SessionHandle(key),
                kind: SessionEventKind::Lost,
                user: None,
                is_refresh_token: false,
                namespace: Some(namespace),
            },
        }
    }

    fn of_change(event: protocol::SessionEvent) -> Self {
        let kind = match event.change {
            protocol::SessionChange::Created => match &event.details {
                Some(details) if details.is_renewal => SessionEventKind::Renewed,
                Some(SessionDetails { user: Some(_), is_refresh_token: false, .. }) => {
                    SessionEventKind::SignedIn
                }
                Some(_) | None => SessionEventKind::Created,
            },
            protocol::SessionChange::Ended(reason) => SessionEventKind::Ended(reason),
            protocol::SessionChange::Expired => SessionEventKind::Expired,
        };
        let session = SessionHandle(event.key);
        let Some(details) = event.details else {
            return Self { session, kind, user: None, is_refresh_token: false, namespace: None };
        };
        let namespace = Namespace::of(details.namespace.as_ref().map(EncodedValue::bytes));
        Self {
            session,
            kind,
            user: details.user.map(without_namespace),
            is_refresh_token: details.is_refresh_token,
            namespace: Some(namespace.name().to_owned()),
        }
    }
}

/// The events that this node reports, in the order in which it notices them. From
/// [`Replica::events`](crate::Replica::events).
pub struct SessionEvents {
    reports: Receiver<Report>,
    /// `None` for all.
    namespace: Option<Namespace>,
}

impl SessionEvents {
    pub(crate) fn new(repository: &Repository, namespace: Option<Namespace>) -> Self {
        Self { reports: repository.driver.session_events(), namespace }
    }

    /// Waits for the next event; `None` once the node has stopped. If the application is more than
    /// [`EVENTS_WAITING_MAX`](crate::limits::EVENTS_WAITING_MAX) events behind, the oldest are
    /// dropped, which is logged.
    ///
    /// See the example of [`Replica::events`](crate::Replica::events).
    pub async fn next(&mut self) -> Option<SessionEvent> {
        loop {
            match self.reports.recv().await.map(SessionEvent::of) {
                Ok(event) => match (&self.namespace, &event.namespace) {
                    (Some(own), Some(other)) if own.name() != other => {}
                    _ => return Some(event),
                },
                Err(RecvError::Lagged(missed)) => {
                    tracing::error!("{missed} session events were dropped: handle them faster");
                }
                Err(RecvError::Closed) => return None,
            }
        }
    }
}

impl fmt::Debug for SessionEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionEvents")
    }
}
