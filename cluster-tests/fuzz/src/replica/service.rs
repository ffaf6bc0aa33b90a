//! A service with one node and one session with a known id.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderValue, StatusCode};
use axum::routing::get;
use replica::{Counter, Replica, Session, SessionLayer};
use tokio::runtime::{Builder, Runtime};
use tower::ServiceExt as _;

const COUNT: Counter = Counter::new("count");

/// The shared instance of this process.
pub(super) static SERVICE: LazyLock<Service> = LazyLock::new(Service::start);

/// Response to a request.
pub(super) struct Answer {
    pub body: String,
    pub cookies: BTreeMap<String, String>,
}

/// A node with a program that counts requests.
pub(super) struct Service {
    runtime: Runtime,
    app: Router,
    pub replica: Replica,
    /// The id cookie of the known session, whose count is 1.
    pub known_id: String,
}

impl Service {
    fn start() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        // The cookies have the same names as in production.
        let replica = Replica::local_with("session.cookie.secure = true");
        let replica = runtime.block_on(replica).expect("a node");
        let incr =
            async |session: Session| Ok::<_, replica::Error>(session.add(COUNT, 1)?.to_string());
        let count =
            async |session: Session| Ok::<_, replica::Error>(session.count(COUNT)?.to_string());
        let app = Router::new()
            .route("/incr", get(incr))
            .route("/count", get(count))
            .layer(SessionLayer::new(&replica));
        let service = Self { runtime, app, replica, known_id: String::new() };
        let known_id = service.send("/incr", None).cookies[&service.replica.cookie().name].clone();
        Self { known_id, ..service }
    }

    /// Sends a request with these cookies; `None` if they are not a valid header value.
    pub(super) fn ask(&self, cookies: &[u8]) -> Option<Answer> {
        let cookies = HeaderValue::from_bytes(cookies).ok()?;
        Some(self.send("/count", Some(cookies)))
    }

    fn send(&self, path: &str, cookies: Option<HeaderValue>) -> Answer {
        let mut request = Request::builder().uri(path);
        if let Some(cookies) = cookies {
            request = request.header(COOKIE, cookies);
        }
        let request = request.body(Body::empty()).expect("a request");
        self.runtime.block_on(async {
            let Ok(answer) = self.app.clone().oneshot(request).await;
            let (head, body) = answer.into_parts();
            let body = to_bytes(body, usize::MAX).await.expect("a body");
            let body = String::from_utf8(body.to_vec()).expect("valid text");
            assert_eq!(head.status, StatusCode::OK, "{body}");
            let set = head.headers.get_all(SET_COOKIE).iter();
            let cookies = set.map(|value| {
                let text = value.to_str().expect("valid text");
                let pair = text.split(';').next().expect("a pair");
                let (name, value) = pair.split_once('=').expect("a name and a value");
                (name.to_owned(), value.to_owned())
            });
            Answer { body, cookies: cookies.collect() }
        })
    }
}
