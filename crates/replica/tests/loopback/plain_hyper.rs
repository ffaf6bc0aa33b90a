//! The layer under hyper without a framework, as `docs/use/frameworks.md` describes it.

use std::collections::BTreeMap;

use axum::body::{Body, to_bytes};
use hyper::body::Incoming;
use hyper::header::{COOKIE, SET_COOKIE};
use hyper::{Request, Response, client, server};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use replica::{Counter, Replica, Session, SessionLayer};
use tower::{BoxError, Layer as _, service_fn};

const VISITS: Counter = Counter::new("visits");

/// The values of cookies, by name.
type Jar = BTreeMap<String, String>;

async fn handle(request: Request<Incoming>) -> Result<Response<String>, BoxError> {
    let session = Session::from_extensions(request.extensions()).await?;
    match request.uri().path() {
        "/login" => session.sign_in("ada")?,
        "/logout" => session.sign_out(),
        "/visit" => {
            session.add(VISITS, 1)?;
        }
        _ => {}
    }
    let user = session.user();
    let name = user.as_ref().map_or("guest", |user| user.as_str());
    Ok(Response::new(format!("{name} {}", session.count(VISITS)?)))
}

/// Sends a request over a new connection. Returns the body, and puts new cookies into the jar.
async fn get(node: &Replica, path: &str, jar: &mut Jar) -> String {
    let (near, far) = tokio::io::duplex(4096);
    let service = TowerToHyperService::new(SessionLayer::new(node).layer(service_fn(handle)));
    tokio::spawn(server::conn::http1::Builder::new().serve_connection(TokioIo::new(far), service));
    let (mut sender, connection) =
        client::conn::http1::handshake(TokioIo::new(near)).await.unwrap();
    tokio::spawn(connection);

    let cookies: Vec<String> = jar.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let request = Request::get(path).header(COOKIE, cookies.join("; ")).body(String::new());
    let response = sender.send_request(request.unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    for header in response.headers().get_all(SET_COOKIE) {
        let (cookie, _) = header.to_str().unwrap().split_once(';').unwrap();
        let (name, value) = cookie.split_once('=').unwrap();
        jar.insert(name.to_owned(), value.to_owned());
    }
    let body = to_bytes(Body::new(response.into_body()), usize::MAX).await.unwrap();
    String::from_utf8(body.to_vec()).unwrap()
}

#[tokio::test]
async fn three_hyper_servers_share_a_login_its_writes_and_its_logout() {
    let [first, second, third] = replica::testing::cluster().await.unwrap();
    let mut jar = Jar::new();
    get(&first, "/login", &mut jar).await;
    assert_eq!(get(&second, "/visit", &mut jar).await, "ada 1");
    assert_eq!(get(&third, "/visit", &mut jar).await, "ada 2");
    // The jar keeps the cookies from before the logout.
    get(&first, "/logout", &mut jar.clone()).await;
    assert_eq!(get(&second, "/", &mut jar).await, "guest 0");
}
