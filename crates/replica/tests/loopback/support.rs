//! A typical web application, and helpers for its visitors.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, Request};
use axum::handler::Handler;
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderName, Response, StatusCode};
use axum::routing::{any, get};
use replica::testing::Browser;
use replica::{
    Counter, LoginSession, Register, Replica, SameOriginLayer, Session, SessionLayer, Set, SignIn,
};
use tokio::task::JoinHandle;

/// Far longer than any step of these tests takes.
const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Local nodes share a thread with the test, and run in this pause. A `tokio::time::interval` would
/// make no pause once a condition takes longer than its period.
const POLL_PAUSE: Duration = Duration::from_millis(10);

pub(crate) const MONTH: Duration = Duration::from_secs(30 * 24 * 3_600);

pub(crate) const COUNT: Counter = Counter::new("count");
pub(crate) const THEME: Register<String> = Register::new("theme");

/// The default names of the cookies.
pub(crate) const ID: &str = "__Host-session";
pub(crate) const TOKEN: &str = "__Host-session-token";

/// What a browser says about the page that has sent a request.
pub(crate) const SAME_ORIGIN: (&str, &str) = ("sec-fetch-site", "same-origin");
pub(crate) const CROSS_SITE: (&str, &str) = ("sec-fetch-site", "cross-site");

/// Waits for a condition. The test fails if it does not hold in time.
pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIME_LIMIT;
    while !holds() {
        assert!(tokio::time::Instant::now() < deadline, "no success in {TIME_LIMIT:?}: {what}");
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

/// Awaits a future. The test fails if it does not end in time.
pub(crate) async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIME_LIMIT, future).await {
        Ok(output) => output,
        Err(_) => panic!("no success in {TIME_LIMIT:?}: {what}"),
    }
}

/// [`Replica::ready`] with a time limit.
pub(crate) async fn until_ready(node: &Replica) {
    let is_ready = tokio::time::timeout(TIME_LIMIT, node.ready()).await.is_ok();
    assert!(is_ready, "{} is not ready in {TIME_LIMIT:?}: {}", node.name(), node.health());
}

/// Waits until this node finds that many sessions of a user.
pub(crate) async fn until_user_has(node: &Replica, user: &str, count: usize) {
    let deadline = tokio::time::Instant::now() + TIME_LIMIT;
    while node.sessions_of(user).await.unwrap().len() != count {
        assert!(tokio::time::Instant::now() < deadline, "{user}: expected {count} sessions");
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

/// Waits until the health of a node contains `text`.
pub(crate) async fn until_health_says(node: &Replica, text: &str) {
    until(text, || node.health().to_string().contains(text)).await;
}

pub(crate) async fn advance_clocks(nodes: &[Replica], seconds: u64) {
    for node in nodes {
        let is_settled = || node.status().peers.iter().all(|peer| peer.lag_sessions == 0);
        until("all nodes know the last uses", is_settled).await;
    }
    nodes.iter().for_each(|node| node.advance_clock(Duration::from_secs(seconds)));
}

/// A saved session of this user.
pub(crate) async fn signed_in(node: &Replica, user: &str) -> Session {
    let session = node.new_session();
    session.sign_in(user).unwrap();
    session.save().await.unwrap();
    session
}

/// The session as its client finds it on this node.
pub(crate) async fn reopen(node: &Replica, session: &Session) -> Session {
    node.open(session.id().unwrap(), session.token().as_deref()).await.unwrap()
}

/// Makes every route a callback that other sites may post to.
pub(crate) fn open(app: Router) -> Router {
    app.layer(SameOriginLayer::new().trust_if(|_| true))
}

/// An application with a single route, `/`.
pub(crate) fn page<T: 'static>(node: &Replica, handler: impl Handler<T, ()>) -> Router {
    Router::new().route("/", get(handler)).layer(SessionLayer::new(node))
}

pub(crate) async fn why_ended(session: Session) -> String {
    format!("{:?}", session.ended())
}

/// A typical web application.
pub(crate) fn app(replica: &Replica) -> Router {
    type Pairs = Query<BTreeMap<String, String>>;
    let login = async |LoginSession(session): LoginSession, Query(query): Pairs| {
        for (name, value) in query.iter().filter(|(name, _)| *name != "user") {
            session.set(Register::<String>::named(name)?, value.clone())?;
        }
        session.sign_in(&query["user"])
    };
    let set = async |session: Session, Query(query): Pairs| {
        session.set(Register::<String>::named(&query["k"])?, query["v"].clone())
    };
    let read = async |session: Session, Query(query): Pairs| {
        let value = session.get(Register::<String>::named(&query["k"])?)?;
        Ok::<_, replica::Error>(value.unwrap_or_default())
    };
    let incr = async |session: Session| Ok::<_, replica::Error>(session.add(COUNT, 1)?.to_string());
    let count = async |session: Session| Ok::<_, replica::Error>(session.count(COUNT)?.to_string());
    let whoami = async |session: Option<Session>| match session {
        Some(session) => {
            session.user().map_or_else(|| "anonymous".to_owned(), |user| user.as_str().to_owned())
        }
        None => "nobody".to_owned(),
    };
    let add = async |session: Session, Query(query): Pairs| {
        session.insert(Set::<String>::named(&query["k"])?, query["v"].clone())
    };
    let items = async |session: Session, Query(query): Pairs| {
        let items = session.items(Set::<String>::named(&query["k"])?)?;
        Ok::<_, replica::Error>(items.join(","))
    };
    let submit = async |session: Session, Query(query): Pairs| session.check_csrf(&query["csrf"]);
    let logout = async |LoginSession(session): LoginSession| session.sign_out();
    let remember = async |session: Session| {
        session.set_label("laptop")?;
        session.sign_in_with("ada", SignIn::new().remember(MONTH))
    };
    Router::new()
        .route("/login", get(login))
        .route("/set", any(set))
        .route("/get", get(read))
        .route("/incr", get(incr))
        .route("/count", get(count))
        .route("/whoami", get(whoami))
        .route("/add", get(add))
        .route("/items", get(items))
        .route("/logout", any(logout))
        .route("/renew", get(async |session: Session| session.renew()))
        .route("/form", any(async |session: Session| session.csrf_token()))
        .route("/submit", get(submit))
        .route("/remember", get(remember))
        .route("/logout-others", get(async |session: Session| session.sign_out_others()))
        .layer(SessionLayer::new(replica))
        .merge(replica.health_routes())
}

pub(crate) fn request(method: &str, path: &str, headers: &[(&str, &str)]) -> Request {
    let request = Request::builder().method(method).uri(path);
    let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
    request.body(Body::empty()).unwrap()
}

/// The logout of release 83c7cfb5 for a request without cookies. It deletes the two cookies that it
/// knows, or gives them to a new session with a `message`.
pub(crate) async fn log_out_on_old_node(node: &Replica, browser: &mut Browser, message: bool) {
    browser.cookies.retain(|name, _| name != "session" && name != "session-token");
    if message {
        let session = node.new_session();
        session.set(THEME, "You are signed out").unwrap();
        session.save().await.unwrap();
        browser.cookies.extend(Browser::with_session(&session).cookies);
    }
}

/// Follows a link on another site under `SameSite=Strict`. Only the form cookies are `Lax`.
pub(crate) async fn follow_strict_link(
    browser: &mut Browser,
    app: &Router,
    path: &str,
) -> Response<String> {
    let mut sent = browser.clone();
    sent.cookies.retain(|name, _| name.contains("~form"));
    let answer = sent.send(app, request("GET", path, &[CROSS_SITE])).await;
    browser.store_cookies(&answer);
    answer
}

/// A body that is the first to ask for the session.
pub(crate) fn streamed(
    request: Request,
    text: impl FnOnce(&Session) -> String + Send + 'static,
) -> Body {
    let extensions = request.into_parts().0.extensions;
    let chunk = async move { Session::from_extensions(&extensions).await.map(|it| text(&it)) };
    Body::from_stream(futures_util::stream::once(chunk))
}

/// Empty if nobody is signed in.
pub(crate) fn user_of(session: &Session) -> String {
    session.user().map(|user| user.as_str().to_owned()).unwrap_or_default()
}

/// The number of cookies that a response sets.
pub(crate) fn set_cookies(answer: &Response<String>) -> usize {
    answer.headers().get_all(SET_COOKIE).iter().count()
}

pub(crate) fn with_cookie(name: &str, value: &str) -> Browser {
    let mut browser = Browser::default();
    browser.cookies.insert(name.to_owned(), value.to_owned());
    browser
}

/// A new browser after one successful request.
pub(crate) async fn visited(app: &Router, path: &str) -> Browser {
    let mut browser = Browser::default();
    browser.ok(app, path).await;
    browser
}

/// The header in which a [`Phone`] has its session.
pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-session");

/// An app that sends the latest value of its session header, and keeps no cookies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Phone(pub(crate) String);

impl Phone {
    pub(crate) async fn get(&mut self, app: &Router, path: &str) -> Response<String> {
        let call = request("GET", path, &[(HEADER.as_str(), &self.0)]);
        let answer = Browser::default().send(app, call).await;
        assert_eq!(set_cookies(&answer), 0, "{path}");
        if let Some(value) = answer.headers().get(HEADER) {
            value.to_str().unwrap().clone_into(&mut self.0);
        }
        answer
    }
}

pub(crate) trait BrowserExt {
    /// Sends a request whose response must have this status.
    async fn expect(&mut self, app: &Router, path: &str, status: StatusCode) -> Response<String>;

    /// Sends a request that must succeed; returns the body.
    async fn ok(&mut self, app: &Router, path: &str) -> String {
        self.expect(app, path, StatusCode::OK).await.into_body()
    }

    /// Starts a request in a new task. This browser does not get the cookies of the response.
    fn spawn(&self, app: &Router, path: &'static str) -> JoinHandle<Response<String>>;
}

impl BrowserExt for Browser {
    async fn expect(&mut self, app: &Router, path: &str, status: StatusCode) -> Response<String> {
        let answer = self.get(app, path).await;
        assert_eq!(answer.status(), status, "{path}: {}", answer.body());
        answer
    }

    fn spawn(&self, app: &Router, path: &'static str) -> JoinHandle<Response<String>> {
        let (mut browser, app) = (self.clone(), app.clone());
        tokio::spawn(async move { browser.get(&app, path).await })
    }
}
