//! Applications of both libraries whose handler runs the operations in the path of its request, as
//! in `/set:a=1/get:a`. The body has what they have read.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use actix_session::config::{PersistentSession, TtlExtensionPolicy};
use actix_session::storage::SessionStore as ActixStore;
use actix_web::cookie::Key;
use actix_web::dev::Service as _;
use actix_web::middleware::Condition;
use actix_web::{HttpRequest, HttpResponse, test as actix, web};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{Request, StatusCode, Uri};
use replica_stores::{ReplicaStore, StoreMiddleware};
use tokio::sync::Notify;
use tower::ServiceExt as _;
use tower_sessions::cookie::time::Duration;
use tower_sessions::{Expiry, SessionManagerLayer, SessionStore};

type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

type Headers = Vec<(&'static str, String)>;

const CACHING: [&str; 3] = ["cache-control", "vary", "clear-site-data"];

/// The status, the body and the `Set-Cookie` values of a response.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) body: String,
    pub(crate) set_cookies: Vec<String>,
    /// The values of the headers in [`CACHING`].
    pub(crate) caching: [String; 3],
}

/// Holds a handler at the operation `wait`.
#[derive(Default)]
pub(crate) struct Gate {
    pub(crate) has_arrived: Notify,
    pub(crate) is_open: Notify,
}

impl Gate {
    async fn pass(&self) {
        self.has_arrived.notify_one();
        self.is_open.notified().await;
    }
}

/// An application. `send` takes the method, the path and the headers.
pub(crate) struct Site {
    send: Box<dyn Fn(&'static str, String, Headers) -> LocalFuture<Answer>>,
    pub(crate) gate: Arc<Gate>,
}

/// How a site is set up.
#[derive(Clone)]
pub(crate) struct Setup {
    /// The store whose layer or middleware the site has.
    pub(crate) layer: Option<ReplicaStore>,
    pub(crate) lifetime: Duration,
    /// True if a request that only reads prolongs the session.
    pub(crate) always_saves: bool,
}

impl Setup {
    pub(crate) fn new(layer: Option<&ReplicaStore>) -> Self {
        Self { layer: layer.cloned(), lifetime: Duration::HOUR, always_saves: false }
    }
}

impl Site {
    pub(crate) fn tower(store: impl SessionStore + Clone, setup: &Setup) -> Self {
        let gate = Arc::<Gate>::default();
        let sessions = SessionManagerLayer::new(store)
            .with_expiry(Expiry::OnInactivity(setup.lifetime))
            .with_always_save(setup.always_saves);
        let app = Router::new().fallback(tower_handler).with_state(gate.clone());
        let app = match &setup.layer {
            Some(store) => app.layer(store.layer(sessions)),
            None => app.layer(sessions),
        };
        let send = move |method, path: String, headers: Headers| -> LocalFuture<Answer> {
            let request = Request::builder().method(method).uri(path);
            let request = headers
                .into_iter()
                .fold(request, |it, (name, value)| it.header(name, value.as_bytes()));
            let response = app.clone().oneshot(request.body(Body::empty()).unwrap());
            Box::pin(async move {
                let (head, body) = response.await.unwrap().into_parts();
                let set = head.headers.get_all("set-cookie").iter();
                Answer {
                    status: head.status.as_u16(),
                    caching: CACHING.map(|name| {
                        head.headers.get(name).map_or("", |it| it.to_str().unwrap()).to_owned()
                    }),
                    set_cookies: set.map(|value| value.to_str().unwrap().to_owned()).collect(),
                    body: String::from_utf8(to_bytes(body, 4_096).await.unwrap().into()).unwrap(),
                }
            })
        };
        Self { send: Box::new(send), gate }
    }

    /// `middleware` is switched off unless the setup has a layer.
    pub(crate) async fn actix(
        store: impl ActixStore + 'static,
        middleware: StoreMiddleware,
        setup: &Setup,
    ) -> Self {
        let gate = Arc::<Gate>::default();
        let policy = match setup.always_saves {
            true => TtlExtensionPolicy::OnEveryRequest,
            false => TtlExtensionPolicy::OnStateChanges,
        };
        let lifecycle = PersistentSession::default().session_ttl(setup.lifetime);
        let sessions = actix_session::SessionMiddleware::builder(store, Key::from(&[7; 64]))
            .session_lifecycle(lifecycle.session_ttl_extension_policy(policy));
        let app = actix_web::App::new()
            .app_data(web::Data::from(gate.clone()))
            .wrap(sessions.build())
            .wrap(Condition::new(setup.layer.is_some(), middleware))
            .default_service(web::to(actix_handler));
        let app = Rc::new(actix::init_service(app).await);
        let send =
            move |method: &'static str, path: String, headers: Headers| -> LocalFuture<Answer> {
                let request = actix::TestRequest::with_uri(&path).method(method.parse().unwrap());
                let request = headers.into_iter().fold(request, actix::TestRequest::insert_header);
                let response = app.call(request.to_request());
                Box::pin(async move {
                    let Ok(response) = response.await else {
                        return Answer { status: 500, ..Answer::default() };
                    };
                    let set = response.headers().get_all("set-cookie");
                    Answer {
                        status: response.status().as_u16(),
                        caching: CACHING.map(|name| {
                            response
                                .headers()
                                .get(name)
                                .map_or("", |it| it.to_str().unwrap())
                                .to_owned()
                        }),
                        set_cookies: set.map(|value| value.to_str().unwrap().to_owned()).collect(),
                        body: String::from_utf8(actix::read_body(response).await.into()).unwrap(),
                    }
                })
            };
        Self { send: Box::new(send), gate }
    }
}

/// The operations in a path: verb, name and value.
fn operations(path: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    path.split('/').filter(|operation| !operation.is_empty()).map(|operation| {
        let (verb, entry) = operation.split_once(':').unwrap_or((operation, ""));
        let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
        (verb, name, value)
    })
}

/// The fields in a text such as `name=ada,role=admin`.
fn object(fields: &str) -> BTreeMap<&str, &str> {
    fields.split(',').map(|field| field.split_once('=').unwrap()).collect()
}

async fn tower_handler(
    State(gate): State<Arc<Gate>>,
    uri: Uri,
    session: tower_sessions::Session,
) -> Result<String, (StatusCode, String)> {
    let mut seen = String::new();
    let mut note = |value: Option<String>| seen.push_str(value.as_deref().unwrap_or("-"));
    for (verb, name, value) in operations(uri.path()) {
        let done = match verb {
            "get" => session.get(name).await.map(&mut note),
            "open" => session.get_value("").await.map(drop),
            "set" => session.insert(name, value).await,
            "object" => session.insert(name, object(value)).await,
            "remove" => session.remove(name).await.map(&mut note),
            "renew" => session.cycle_id().await,
            "end" => session.flush().await,
            "delete" => session.delete().await,
            "save" => session.save().await,
            "load" => session.load().await,
            "guard" if !session.is_empty().await => Ok(()),
            "guard" => return Err((StatusCode::UNAUTHORIZED, String::new())),
            "refuse" => return Err((StatusCode::FORBIDDEN, String::new())),
            "panic" => panic!("the handler panics"),
            "fail" => return Err((StatusCode::INTERNAL_SERVER_ERROR, String::new())),
            other => {
                match other {
                    "clear" => session.clear().await,
                    "expiry" => session.set_expiry(Some(Expiry::OnSessionEnd)),
                    "wait" => gate.pass().await,
                    _ => panic!("unknown operation {other}"),
                }
                Ok(())
            }
        };
        done.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    }
    Ok(seen)
}

async fn actix_handler(
    gate: web::Data<Gate>,
    request: HttpRequest,
    session: actix_session::Session,
) -> actix_web::Result<HttpResponse> {
    let mut response = HttpResponse::Ok();
    let mut seen = String::new();
    let mut note = |value: Option<String>| seen.push_str(value.as_deref().unwrap_or("-"));
    for (verb, name, value) in operations(request.path()) {
        match verb {
            "get" => note(session.get(name)?),
            "set" => session.insert(name, value)?,
            "object" => session.insert(name, object(value))?,
            "update" => session.update(name, |old: String| old + value)?,
            "remove" => note(session.remove_as(name).map(Result::unwrap)),
            "names" => {
                let entries = session.entries();
                note(Some(
                    entries.keys().filter(|name| *name != "replica.loaded").cloned().collect(),
                ));
            }
            "clear" => session.clear(),
            "renew" => session.renew(),
            "end" => session.purge(),
            "wait" => gate.pass().await,
            "public" => {
                response.insert_header(("cache-control", "public"));
            }
            "refuse" => return Err(actix_web::error::ErrorForbidden("")),
            "panic" => panic!("the handler panics"),
            "fail" => return Err(actix_web::error::ErrorInternalServerError("")),
            _ => panic!("unknown operation {verb}"),
        }
    }
    Ok(response.body(seen))
}

/// The cookies of a browser. They never expire, so that the store has to refuse them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Jar(pub(crate) BTreeMap<String, String>);

impl Jar {
    /// A request with the present cookies. Pass its answer to `receive`.
    pub(crate) fn request(
        &self,
        site: &Site,
        method: &'static str,
        path: &str,
    ) -> LocalFuture<Answer> {
        (site.send)(method, path.to_owned(), vec![self.header()])
    }

    /// Like `request`, with the `Sec-Fetch-Site` of a browser.
    pub(crate) fn request_from(
        &self,
        initiator: &str,
        site: &Site,
        method: &'static str,
        path: &str,
    ) -> LocalFuture<Answer> {
        let headers = vec![self.header(), ("sec-fetch-site", initiator.to_owned())];
        (site.send)(method, path.to_owned(), headers)
    }

    /// A request that another site causes. It has only the cookie that is not `SameSite`.
    pub(crate) async fn come_from_another_site(
        &mut self,
        site: &Site,
        method: &'static str,
        path: &str,
    ) -> u16 {
        let mut sent = self.clone();
        sent.0.retain(|name, _| name == "id.user");
        self.receive(sent.request_from("cross-site", site, method, path).await).0
    }

    fn header(&self) -> (&'static str, String) {
        let cookies: Vec<_> =
            self.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
        ("cookie", cookies.join("; "))
    }

    pub(crate) fn receive(&mut self, answer: Answer) -> (u16, String) {
        for header in answer.set_cookies {
            let (name, value) = header.split(';').next().unwrap().split_once('=').unwrap();
            match value {
                "" => self.0.remove(name),
                _ => self.0.insert(name.to_owned(), value.to_owned()),
            };
        }
        (answer.status, answer.body)
    }

    pub(crate) async fn get(&mut self, site: &Site, path: &str) -> (u16, String) {
        let answer = self.request(site, "GET", path).await;
        self.receive(answer)
    }

    /// Sends a request that must succeed; returns the body.
    pub(crate) async fn ok(&mut self, site: &Site, path: &str) -> String {
        let (status, body) = self.get(site, path).await;
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// A new browser after one request.
    pub(crate) async fn after(site: &Site, path: &str) -> Self {
        let mut jar = Self::default();
        jar.ok(site, path).await;
        jar
    }
}
