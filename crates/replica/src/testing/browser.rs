//! A browser for tests: it needs no network, and keeps the cookies of each host.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::http::header::{COOKIE, HOST, SET_COOKIE};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Response};
use axum::response::IntoResponse;
use cookie::Cookie;
use cookie::time::OffsetDateTime;
use futures_util::StreamExt as _;
use tower::Service;

use crate::replica::Replica;
use crate::session::Session;

/// A body that has not ended after this time counts as endless.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// So does one of this size, which may never wait.
const BODY_BYTES_MAX: usize = 64 << 20;

/// Sends requests to a router without a network, and keeps the cookies of the responses. Each
/// request may go to another node. It follows no redirect. See the [example](super).
///
/// A request names a host by a URL such as `http://acme.example/orders`, or by the header `Host`.
/// Later requests go to the same host, until one names another. Each host has its own cookies.
///
/// Handlers can take `ConnectInfo<SocketAddr>`, which is on 127.0.0.1 unless the request has its own
/// in its extensions. A body that streams for more than 5 seconds or 64 MiB is cut off there.
///
/// Its methods panic if a request is invalid or a body fails.
#[derive(Clone, Debug, Default)]
pub struct Browser {
    /// The values of the present host by name. Every request sends all of them, whatever their path.
    ///
    /// To test ["stay signed in"](crate::SignIn::remember), close the browser with
    /// `cookies.retain(|name, _| name.ends_with("-refresh"))`.
    pub cookies: BTreeMap<String, String>,
    /// `None` until a request names one. That host gets the cookies from before.
    host: Option<Authority>,
    /// The scope of those `cookies` that have a `Domain`.
    domains: BTreeMap<String, Scope>,
    /// The values of the other hosts, by scope and name.
    elsewhere: BTreeMap<(Scope, String), String>,
}

/// The hosts that get a cookie.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Host(String),
    Domain(String),
}

impl Scope {
    fn includes(&self, host: &str) -> bool {
        match self {
            Self::Host(own) => host == own,
            Self::Domain(own) => host == own || host.ends_with(&format!(".{own}")),
        }
    }
}

impl Browser {
    /// Creates a session in which `user` is signed in, and a browser with its cookies. See the
    /// [example](super).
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
        let names = &session.repository().cookie;
        let id = session.id().map(|id| (names.name.clone(), id.to_cookie()));
        let token = session.token().map(|token| (names.token_name.clone(), token));
        Self { cookies: id.into_iter().chain(token).collect(), ..Self::default() }
    }

    /// Sends a GET request. See the [example](super).
    pub async fn get(&mut self, app: &Router, path: &str) -> Response<String> {
        self.send(app, Request::get(path).body(Body::empty()).expect("the path is valid")).await
    }

    /// Sends a POST request. Its body is anything that a handler could return, such as
    /// `Form([("user", "ada")])`, `Json(value)` or text. See the [example](super::cluster()).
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
        let header = request.headers().get(HOST).and_then(|host| host.as_bytes().try_into().ok());
        if let Some(host) = request.uri().authority().cloned().or(header) {
            self.go_to(host);
        }
        if let Some(host) = &self.host {
            let host = HeaderValue::from_str(host.as_str()).expect("the host is valid");
            request.headers_mut().entry(HOST).or_insert(host);
        }
        let client = SocketAddr::from((Ipv4Addr::LOCALHOST, 50_000));
        request.extensions_mut().get_or_insert(ConnectInfo(client));
        for (name, value) in &self.cookies {
            let pair = HeaderValue::from_bytes(format!("{name}={value}").as_bytes());
            request.headers_mut().append(COOKIE, pair.expect("the cookie is valid"));
        }
        let Ok(response) = app.clone().call(request).await;
        self.store_cookies(&response);
        let (parts, body) = response.into_parts();
        Response::from_parts(parts, read(body).await)
    }

    /// Puts the cookies of the present host aside, and takes those of `host`.
    fn go_to(&mut self, host: Authority) {
        let next = host.host().to_ascii_lowercase();
        let Some(present) = self.host.replace(host) else { return };
        let present = Scope::Host(present.host().to_ascii_lowercase());
        for (name, value) in std::mem::take(&mut self.cookies) {
            let scope = self.domains.remove(&name).unwrap_or_else(|| present.clone());
            self.elsewhere.insert((scope, name), value);
        }
        self.domains.clear();
        for ((scope, name), value) in
            self.elsewhere.extract_if(.., |(scope, _), _| scope.includes(&next))
        {
            if matches!(scope, Scope::Domain(_)) {
                self.domains.insert(name.clone(), scope);
            }
            self.cookies.insert(name, value);
        }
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
        let name = cookie.name().to_owned();
        match cookie.domain() {
            Some(domain) => self.domains.insert(name, Scope::Domain(domain.to_ascii_lowercase())),
            None => self.domains.remove(&name),
        };
        if is_over {
            self.cookies.remove(cookie.name());
        } else {
            self.cookies.insert(cookie.name().to_owned(), cookie.value().to_owned());
        }
    }
}

/// The text of a body, or as much as an endless one has sent in time.
async fn read(body: Body) -> String {
    let deadline = tokio::time::Instant::now() + BODY_TIMEOUT;
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    while bytes.len() < BODY_BYTES_MAX
        && let Ok(Some(chunk)) = tokio::time::timeout_at(deadline, chunks.next()).await
    {
        bytes.extend_from_slice(&chunk.expect("the body is complete"));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
