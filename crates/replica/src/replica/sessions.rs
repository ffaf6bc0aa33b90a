//! Opens the sessions of an application, and reports their events.

use session::SessionId;

use super::Replica;
use crate::config::CookieSection;
use crate::error::OpenError;
use crate::session::Session;
use crate::session::repository::namespace::Namespace;
use crate::session::users::events::SessionEvents;

impl Replica {
    /// Opens a session by its id, in a background job or a program without the web layer.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// const REPORT: replica::Register<String> = replica::Register::new("report");
    /// # session.sign_in("ada")?;
    /// # session.save().await?;
    ///
    /// // The handler gives the job these two secrets.
    /// let id = session.id().ok_or(replica::Error::NoSession)?;
    /// let token = session.token();
    ///
    /// // In the job, on any node:
    /// let opened = replica.open(id, token.as_deref()).await?;
    /// opened.require_user()?; // the user may have signed out meanwhile
    /// opened.set(REPORT, "done")?;
    /// opened.save().await?;
    /// # session.save().await?;
    /// # assert_eq!(session.get(REPORT)?.as_deref(), Some("done"));
    /// # Ok(()) }
    /// ```
    ///
    /// With the [version token](Session::token), the job reads no older data than the handler did,
    /// unless a write is only on nodes that have crashed or are cut off.
    /// If the session does not exist any more, the first edit creates a new one.
    ///
    /// # Errors
    /// [`OpenError::Unavailable`] if a node that may have the session does not answer.
    pub async fn open(&self, id: SessionId, token: Option<&str>) -> Result<Session, OpenError> {
        let session = self.open_for_login(id, token).await;
        if session.is_available() { Ok(session) } else { Err(OpenError::Unavailable) }
    }

    /// Opens a session in order to sign its visitor in or out. This works even if the session is
    /// [unavailable](Session::is_available): a new session does not depend on the old one, and the
    /// old one ends as soon as its nodes are reachable.
    pub async fn open_for_login(&self, id: SessionId, token: Option<&str>) -> Session {
        Session::open(&self.repository, id, token).await
    }

    /// Returns a new session. Its first commit creates it.
    ///
    /// See the example of [`Session::save`].
    #[must_use]
    pub fn new_session(&self) -> Session {
        Session::empty(&self.repository)
    }

    /// Reports how sessions begin and end, anywhere in the cluster: for an audit log, or to release
    /// what belongs to a session.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// # let session = replica.new_session();
    /// let mut events = replica.events();
    /// session.sign_in("ada")?;
    /// session.save().await?;
    ///
    /// // A service reads them in a loop, in a task of its own.
    /// let event = events.next().await.ok_or("the node has stopped")?;
    /// assert_eq!(event.kind, replica::SessionEventKind::SignedIn);
    /// println!("{}: {:?}", event.id(), event.kind);
    /// # Ok(()) }
    /// ```
    ///
    /// Each event is delivered once, on one of the nodes. So call this on every node, right after
    /// the start. While a node joins or leaves, and after it failed or was cut off, events may be
    /// repeated on another node, including events from the previous 20 seconds: compare their
    /// [ids](crate::SessionEvent::id) if that matters. A session that began and ended during a
    /// network partition may only be reported as ended.
    ///
    /// Each [namespace](Self::namespace) receives its own events. All namespaces receive an event
    /// without a user if the reporting node never held the session. If some nodes run another
    /// program, let them listen to this namespace as well: they report what happens to the sessions
    /// that they hold.
    #[must_use]
    pub fn events(&self) -> SessionEvents {
        SessionEvents::new(&self.repository, Some(self.repository.namespace.clone()))
    }

    /// Like [`events`](Self::events), for all namespaces and tenants.
    /// [`SessionEvent::namespace`](crate::SessionEvent::namespace) tells them apart.
    #[must_use]
    pub fn all_events(&self) -> SessionEvents {
        SessionEvents::new(&self.repository, None)
    }

    /// Returns a handle to this node for another application, with its own sessions, users, events
    /// and cookies. For example, a shop and its administration can run in one process, or as
    /// different programs in one cluster. A cookie of one gives no access to the other.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// use axum::{Router, routing::get};
    /// use replica::{AuthUser, SessionLayer};
    ///
    /// let pages = Router::new().route("/", get(async |_: AuthUser| "welcome"));
    /// let admin = pages.clone().layer(SessionLayer::new(&replica.namespace("admin")));
    /// let app = pages.layer(SessionLayer::new(&replica)).nest("/admin", admin);
    ///
    /// // In a test:
    /// let mut customer = replica::testing::Browser::signed_in(&replica, "ada").await?;
    /// assert_eq!(customer.get(&app, "/").await.status(), 200);
    /// assert_eq!(customer.get(&app, "/admin").await.status(), 401);
    /// # Ok(()) }
    /// ```
    ///
    /// The names of its cookies end with `.admin`. All applications share the configuration;
    /// [`SignIn`](crate::SignIn) can override the timeouts. The namespace takes up one attribute
    /// of each session. [`derive_key`](Self::derive_key) gives each namespace different keys.
    /// Namespaces do not nest.
    ///
    /// This protects applications from mistakes, not from each other: a program that runs as a node
    /// of the cluster has the sessions of all of them in its memory.
    ///
    /// # Panics
    /// The name does not have 1 to 32 letters, digits, hyphens and underscores.
    #[must_use]
    pub fn namespace(&self, name: &str) -> Self {
        let namespace = Namespace::new(name).unwrap_or_else(|why| panic!("{why}"));
        let application = self.shared.applications.get(namespace.clone());
        Self::of_namespace(self.shared.clone(), application, namespace)
    }

    /// Returns a handle to this node for one tenant of this application, such as a customer with a
    /// host of its own. A tenant has a [namespace](Self::namespace) that equals no fixed one.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let replica = replica::Replica::local().await?;
    /// let acme = replica.tenant("acme.example.com")?;
    /// # replica::testing::Browser::signed_in(&acme, "7").await?;
    /// assert_eq!(replica.tenant("other.example.com")?.end_all("7").await?.ended, 0);
    /// assert_eq!(acme.end_all("7").await?.ended, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// `SessionLayer::per_tenant` calls this for you. The node keeps nothing for a tenant
    /// but its sessions. The name may have any length, and its case matters. Tenants do not nest.
    ///
    /// # Errors
    /// [`OpenError::NoTenant`] if the name is empty, or has other characters than a host with a
    /// port can have: letters, digits and `-_.:[]`.
    pub fn tenant(&self, name: &str) -> Result<Self, OpenError> {
        Ok(self.with_namespace(self.repository.application.namespace.of_tenant(name)?))
    }

    #[cfg(feature = "axum")]
    pub(crate) fn is_tenant(&self) -> bool {
        self.repository.namespace != self.repository.application.namespace
    }

    /// A handle that keeps nothing in the node.
    pub(crate) fn with_namespace(&self, namespace: Namespace) -> Self {
        Self::of_namespace(self.shared.clone(), self.repository.application.clone(), namespace)
    }

    /// The name of this handle's namespace, as in [events](crate::SessionEvent::namespace); empty
    /// without one.
    ///
    /// For a tenant it is `+` and the tenant's name. It is `++` and a digest instead if that name
    /// has more than 31 bytes or one of `:[]`, or if the application has a namespace itself.
    #[must_use]
    pub fn namespace_name(&self) -> &str {
        self.repository.namespace.name()
    }

    /// The names and attributes of this application's cookies.
    #[must_use]
    pub fn cookie(&self) -> &CookieSection {
        &self.repository.cookie
    }
}
