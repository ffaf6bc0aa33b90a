//! Events that tell the application when sessions begin and end anywhere in the cluster.

use std::fmt;

use protocol::SessionDetails;
use session::{EncodedValue, EndReason, SessionKey, UserName};
use tokio::sync::broadcast::{Receiver, error::RecvError};

use crate::cluster::driver::Report;
use crate::limits::LOST_MAX;
use crate::replica::Replica;
use crate::session::namespace::{Namespace, without_namespace};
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
    /// It continues another session of its user under a fresh id, after [`Session::renew`] or
    /// [`Session::sign_out_others`].
    ///
    /// [`Session::renew`]: crate::Session::renew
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
}

/// An event, for the application that it concerns.
struct AddressedEvent {
    event: SessionEvent,
    /// `None` if it is unknown.
    namespace: Option<Namespace>,
}

impl AddressedEvent {
    fn of(report: Report) -> Self {
        match report {
            Report::Changed(event) => Self::of_change(event),
            Report::Lost { key, namespace } => {
                let (session, kind) = (SessionHandle(key), SessionEventKind::Lost);
                let event = SessionEvent { session, kind, user: None, is_refresh_token: false };
                Self { event, namespace: Some(Namespace::of(Some(namespace.as_bytes()))) }
            }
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
            let event = SessionEvent { session, kind, user: None, is_refresh_token: false };
            return Self { event, namespace: None };
        };
        let (user, is_refresh_token) =
            (details.user.map(without_namespace), details.is_refresh_token);
        let register = details.namespace.as_ref().map(EncodedValue::bytes);
        let event = SessionEvent { session, kind, user, is_refresh_token };
        Self { event, namespace: Some(Namespace::of(register)) }
    }
}

/// The events that this node reports, in the order in which it notices them. From
/// [`Replica::events`].
pub struct SessionEvents {
    reports: Receiver<Report>,
    namespace: Namespace,
}

impl SessionEvents {
    /// Waits for the next event; `None` once the node has stopped. If the application is more than
    /// [`EVENTS_WAITING_MAX`](crate::limits::EVENTS_WAITING_MAX) events behind, the oldest are
    /// dropped, which is logged.
    pub async fn next(&mut self) -> Option<SessionEvent> {
        loop {
            match self.reports.recv().await.map(AddressedEvent::of) {
                Ok(AddressedEvent { namespace: Some(other), .. }) if other != self.namespace => {}
                Ok(AddressedEvent { event, .. }) => return Some(event),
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

impl Replica {
    /// Reports once that a session is lost. Its client may ask for it again and again.
    pub(crate) fn report_lost(&self, key: SessionKey) {
        let mut lost = self.application.lost.lock();
        if lost.len() < LOST_MAX && lost.insert(key) {
            let namespace = self.application.namespace.name().to_owned();
            self.shared.driver.report(Report::Lost { key, namespace });
        }
    }

    /// Reports how sessions begin and end, anywhere in the cluster: for an audit log, or to release
    /// what belongs to a session.
    ///
    /// Each event is delivered once, on one of the nodes. So call this on every node, right after
    /// the start. While a node joins or leaves, and after it failed or was cut off, events may be
    /// repeated on another node, including events from the previous 20 seconds: compare their
    /// [ids](SessionEvent::id) if that matters. A session that began and ended during a network
    /// partition may only be reported as ended.
    ///
    /// Each [namespace](Self::namespace) receives its own events. All namespaces receive an event
    /// without a user if the reporting node never held the session. If some nodes run another
    /// program, let them listen to this namespace as well: they report what happens to the sessions
    /// that they hold.
    ///
    /// ```
    /// # async fn audit(replica: replica::Replica) {
    /// let mut events = replica.events();
    /// tokio::spawn(async move {
    ///     while let Some(event) = events.next().await {
    ///         println!("{:?} {:?}", event.user, event.kind);
    ///     }
    /// });
    /// # }
    /// ```
    #[must_use]
    pub fn events(&self) -> SessionEvents {
        let namespace = self.application.namespace.clone();
        SessionEvents { reports: self.shared.driver.session_events(), namespace }
    }
}
