//! For tests of your service: a browser, a cluster in one process, and a clock that you can move
//! forward. No files are needed, and the system picks free ports.
//!
//! Add the feature for your tests, from the same `REPOSITORY` as your dependency:
//!
//! ```sh
//! cargo add --git REPOSITORY replica-sessions --dev --no-default-features --features testing
//! ```
//!
//! ```
//! use std::time::Duration;
//!
//! use axum::{Router, routing::get};
//! use replica::testing::Browser;
//! use replica::{Counter, Replica, Session, SessionLayer};
//!
//! const VISITS: Counter = Counter::new("visits");
//!
//! async fn visit(session: Session) -> replica::Result<String> {
//!     session.require_user()?;
//!     Ok(format!("visit {}", session.add(VISITS, 1)?))
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let replica = Replica::local().await?;
//! let app = Router::new().route("/", get(visit)).layer(SessionLayer::new(&replica));
//!
//! let mut ada = Browser::signed_in(&replica, "ada").await?;
//! assert_eq!(ada.get(&app, "/").await.body(), "visit 1");
//! assert_eq!(ada.get(&app, "/").await.body(), "visit 2");
//!
//! replica.advance_clock(Duration::from_secs(3_600)); // longer than `session.idle_timeout`
//! assert_eq!(ada.get(&app, "/").await.status(), 401);
//! # Ok(())
//! # }
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderValue, Response};
use axum::response::IntoResponse;
use cookie::Cookie;
use cookie::time::OffsetDateTime;
use tower::Service;

use crate::config::Config;
use crate::error::StartError;
use crate::replica::Replica;
use crate::secrets::Secrets;
use crate::session::Session;

/// How often a new cluster is checked for readiness.
const READY_INTERVAL: Duration = Duration::from_millis(5);

/// Nodes connect within seconds, even on a busy machine. A test should fail rather than hang.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends requests to a router without a network, and keeps the cookies of the responses. Each
/// request may go to another node. It follows no redirect. See the [example](self).
///
/// Its methods panic if a request is invalid or a body is truncated.
#[derive(Clone, Debug, Default)]
pub struct Browser {
    /// Values by name. Every request sends all of them, whatever their path and domain.
    ///
    /// To test ["stay signed in"](crate::SignIn::remember), close the browser with
    /// `cookies.retain(|name, _| name.ends_with("-refresh"))`.
    pub cookies: BTreeMap<String, String>,
}

impl Browser {
    /// Creates a session in which `user` is signed in, and a browser with its cookies. See the
    /// [example](self).
    ///
    /// # Errors
    /// Same as [`Session::sign_in`] and [`Session::save`].
    pub async fn signed_in(replica: &Replica, user: &str) -> crate::error::Result<Self> {
        let session = replica.new_session();
        session.sign_in(user)?;
        session.save().await?;
        Ok(Self::with_session(&session))
    }

    /// Creates a browser with the cookies of a session. [Save](Session::save) the session first.
    #[must_use]
    pub fn with_session(session: &Session) -> Self {
        let names = &session.repository().application.cookie;
        let id = session.id().map(|id| (names.name.clone(), id.to_cookie()));
        let token = session.token().map(|token| (names.token_name.clone(), token));
        Self { cookies: id.into_iter().chain(token).collect() }
    }

    /// Sends a GET request. See the [example](self).
    pub async fn get(&mut self, app: &Router, path: &str) -> Response<String> {
        self.send(app, Request::get(path).body(Body::empty()).expect("the path is valid")).await
    }

    /// Sends a POST request. Its body is anything that a handler could return, such as
    /// `Form([("user", "ada")])`, `Json(value)` or text. See the [example](cluster()).
    pub async fn post(
        &mut self,
        app: &Router,
        path: &str,
        body: impl IntoResponse,
    ) -> Response<String> {
        let (encoded, body) = body.into_response().into_parts();
        assert!(encoded.status.is_success(), "the body cannot be encoded");
        let mut request = Request::post(path).body(body).expect("the path is valid");
        *request.headers_mut() = encoded.headers;
        self.send(app, request).await
    }

    /// Sends any request, with the cookies added. See the [example](crate::SessionLayer::on_error).
    pub async fn send(&mut self, app: &Router, mut request: Request) -> Response<String> {
        for (name, value) in &self.cookies {
            let pair = HeaderValue::from_bytes(format!("{name}={value}").as_bytes());
            request.headers_mut().append(COOKIE, pair.expect("the cookie is valid"));
        }
        let Ok(response) = app.clone().call(request).await;
        self.store_cookies(&response);
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.expect("the body is complete");
        Response::from_parts(parts, String::from_utf8_lossy(&body).into_owned())
    }

    /// Stores the cookies of a response. To test a response that arrives late, send the request
    /// with a clone of this browser, and pass its response here.
    pub fn store_cookies<B>(&mut self, response: &Response<B>) {
        response.headers().get_all(SET_COOKIE).iter().for_each(|cookie| self.store(cookie));
    }

    /// Stores or deletes a cookie. Ignores an invalid one, as browsers do.
    fn store(&mut self, header: &HeaderValue) {
        let Ok(text) = str::from_utf8(header.as_bytes()) else { return };
        let Ok(cookie) = Cookie::parse(text) else { return };
        let is_over = match cookie.max_age() {
            Some(age) => !age.is_positive(),
            None => cookie.expires_datetime().is_some_and(|end| end <= OffsetDateTime::now_utc()),
        };
        if is_over {
            self.cookies.remove(cookie.name());
        } else {
            self.cookies.insert(cookie.name().to_owned(), cookie.value().to_owned());
        }
    }
}

/// Starts a cluster of `N` nodes in this process, and waits until all of them are connected and
/// ready. To crash a node, drop it and the routers that use it; to stop it cleanly, call
/// [`Replica::stop`]. The nodes run on the runtime of the test, and follow its clock if it is paused.
///
/// ```
/// use axum::{Router, routing::{get, post}};
/// use replica::testing::{Browser, cluster};
/// use replica::{AuthUser, LoginSession, Replica, SessionLayer};
///
/// fn app(replica: &Replica) -> Router {
///     Router::new()
///         .route("/login", post(async |LoginSession(session), user: String| session.sign_in(&user)))
///         .route("/", get(async |AuthUser(user)| user.to_string()))
///         .layer(SessionLayer::new(replica))
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let [first, second, third] = cluster().await?;
/// let mut browser = Browser::default();
/// browser.post(&app(&first), "/login", "ada").await;
/// first.stop().await?;
/// assert_eq!(browser.get(&app(&second), "/").await.body(), "ada");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// The system provides no random numbers or no local UDP port.
///
/// # Panics
/// Outside of a tokio runtime with time and I/O enabled, or if the nodes do not connect within two
/// minutes.
pub async fn cluster<const N: usize>() -> Result<[Replica; N], StartError> {
    // The system chooses each port when the node starts. Until then, an unused port is the
    // placeholder. One of two nodes knows the other's address, which is enough for a connection.
    let mut members: BTreeMap<String, SocketAddr> =
        (1..).take(N).map(|port| (format!("n{port}"), ([127, 0, 0, 1], port).into())).collect();
    let mut nodes = Vec::new();
    for secrets in Secrets::generate(&Config::local(&members, "")?)? {
        let name = secrets.identity.name().to_string();
        let node = Replica::start_with(Config::local(&members, "")?, secrets).await?;
        // The test may move the clocks right after a read.
        node.shared.driver.hurry_touches();
        members.insert(name, node.local_addr());
        nodes.push(node);
    }
    await_connections(&nodes, CONNECT_TIMEOUT).await;
    Ok(nodes.try_into().expect("one node for each member"))
}

/// The timeout is real time, because a paused clock jumps while datagrams are on their way.
async fn await_connections(nodes: &[Replica], timeout: Duration) {
    let started = Instant::now();
    while let Some(node) = nodes.iter().find(|node| !is_connected(node)) {
        assert!(
            started.elapsed() < timeout,
            "{} has not reached the other nodes in {timeout:?} ({}). Check that UDP works on 127.0.0.1.",
            node.name(),
            node.health()
        );
        tokio::time::sleep(READY_INTERVAL).await;
    }
}

fn is_connected(node: &Replica) -> bool {
    node.health().is_ready() && node.status().peers.iter().all(|peer| peer.reachable)
}

impl Replica {
    /// Moves the clock of this node forward, so that sessions expire as if that time had passed.
    /// Requests in progress may time out. See the [example](crate::testing).
    ///
    /// In a cluster, move all clocks at once: `for node in &nodes { node.advance_clock(by) }`.
    /// A node that has not heard of the last use of a session yet may then forget the session too
    /// early.
    pub fn advance_clock(&self, by: Duration) {
        self.shared.driver.advance_clock(by);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[should_panic = "n1 has not reached the other nodes"]
    async fn bound_connect_timeout() {
        let [first, second] = cluster().await.unwrap();
        drop(second);
        let has_noticed = async {
            while is_connected(&first) {
                tokio::time::sleep(READY_INTERVAL).await;
            }
        };
        tokio::time::timeout(CONNECT_TIMEOUT, has_noticed).await.unwrap();
        await_connections(&[first], Duration::ZERO).await;
    }
}
