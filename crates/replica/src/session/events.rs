//! Events that tell the application when sessions begin and end anywhere in the cluster.

use std::fmt;

use protocol::SessionDetails;
use session::{EncodedValue, EndReason, UserName};
use tokio::sync::broadcast::{Receiver, error::RecvError};

use crate::cluster::driver::Report;
use crate::session::namespace::{Namespace, without_namespace};
use crate::session::repository::Repository;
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

    /// `None` if the session is known to belong to another namespace.
    fn of(report: Report, own: &Namespace) -> Option<Self> {
        match report {
            Report::Changed(event) => Self::of_change(event, own),
            Report::Lost { namespace, .. } if namespace != own.name() => None,
            Report::Lost { key, .. } => {
                let session = SessionHandle(key);
                let kind = SessionEventKind::Lost;
                Some(Self { session, kind, user: None, is_refresh_token: false })
            }
        }
    }

    fn of_change(event: protocol::SessionEvent, own: &Namespace) -> Option<Self> {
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
            return Some(Self { session, kind, user: None, is_refresh_token: false });
        };
        if Namespace::of(details.namespace.as_ref().map(EncodedValue::bytes)) != *own {
            return None;
        }
        let user = details.user.map(without_namespace);
        Some(Self { session, kind, user, is_refresh_token: details.is_refresh_token })
    }
}

/// The events that this node reports, in the order in which it notices them. From
/// [`Replica::events`](crate::Replica::events).
pub struct SessionEvents {
    reports: Receiver<Report>,
    namespace: Namespace,
}

impl SessionEvents {
    pub(crate) fn new(repository: &Repository) -> Self {
        let namespace = repository.application.namespace.clone();
        Self { reports: repository.driver.session_events(), namespace }
    }

    /// Waits for the next event; `None` once the node has stopped. If the application is more than
    /// [`EVENTS_WAITING_MAX`](crate::limits::EVENTS_WAITING_MAX) events behind, the oldest are
    /// dropped, which is logged.
    ///
    /// See the example of [`Replica::events`](crate::Replica::events).
    pub async fn next(&mut self) -> Option<SessionEvent> {
        loop {
            let received = self.reports.recv().await;
            match received.map(|report| SessionEvent::of(report, &self.namespace)) {
                Ok(None) => {}
                Ok(Some(event)) => return Some(event),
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
