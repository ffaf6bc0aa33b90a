//! The module `testing`, used as in the tests of a service.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::header::{COOKIE, HeaderMap, HeaderValue, SET_COOKIE};
use axum::response::AppendHeaders;
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use replica::testing::{Browser, cluster};
use replica::{
    Ack, AuthUser, Counter, Health, Replica, Session, SessionHandle, SessionLayer, SessionSummary,
};

const VISITS: Counter = Counter::new("visits");

const MINUTE: Duration = Duration::from_secs(60);

type Fields = BTreeMap<String, String>;

fn app(replica: &Replica) -> Router {
    let visit = async |AuthUser(user): AuthUser, session: Session| {
        Ok::<_, replica::Error>(format!("{} {}", user.as_str(), session.add(VISITS, 1)?))
    };
    Router::new().route("/", get(visit)).layer(SessionLayer::new(replica))
}

#[tokio::test]
async fn a_browser_starts_with_a_prepared_session() {
    let replica = Replica::local().await.unwrap();
    let session = replica.new_session();
    session.sign_in("ada").unwrap();
    session.add(VISITS, 6).unwrap();
    session.save().await.unwrap();
    let mut browser = Browser::with_session(&session);
    assert_eq!(browser.get(&app(&replica), "/").await.body(), "ada 7");
}

#[tokio::test]
async fn json_text_and_other_methods_are_sent() {
    let app = Router::new()
        .route("/json", post(async |Json(fields): Json<Fields>| fields["a"].clone()))
        .route("/text", post(async |text: String| text).delete(async || "deleted"));
    let mut browser = Browser::default();
    assert_eq!(
        browser.post(&app, "/json", Json(Fields::from([("a".into(), "b".into())]))).await.body(),
        "b"
    );
    assert_eq!(browser.post(&app, "/text", "hello").await.body(), "hello");
    let request = Request::delete("/text").body(().into()).unwrap();
    assert_eq!(browser.send(&app, request).await.body(), "deleted");
}

/// An application also has cookies of its own.
#[tokio::test]
async fn cookies_are_deleted_as_browsers_do() {
    let set = async |cookies: String| {
        AppendHeaders(cookies.lines().map(|line| (SET_COOKIE, line.to_owned())).collect::<Vec<_>>())
    };
    let app = Router::new().route("/", post(set));
    let mut browser = Browser::default();
    browser.post(&app, "/", "a=1; Path=/\nb=2; Max-Age=60\nc=3\nd=4").await;
    assert_eq!(browser.cookies.len(), 4);
    let past = "b=; Max-Age=0\nc=; Expires=Thu, 01 Jan 1970 00:00:00 GMT\nd=5; Max-Age=1";
    browser.post(&app, "/", past).await;
    let expected =
        [("a", "1"), ("d", "5")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(browser.cookies, expected.into());
}

#[tokio::test]
async fn a_cookie_that_is_not_ascii_is_stored_and_sent() {
    let city = HeaderValue::from_bytes("city=Köln".as_bytes()).unwrap();
    let echo = get(async |headers: HeaderMap| headers[COOKIE].as_bytes().to_vec());
    let app = Router::new().route("/", echo.post([(SET_COOKIE, city)]));
    let mut browser = Browser::default();
    browser.post(&app, "/", ()).await;
    assert_eq!(browser.get(&app, "/").await.body(), "city=Köln");
}

#[tokio::test]
async fn a_login_survives_a_crash_and_a_stop() {
    let [first, second, third] = cluster().await.unwrap();
    let mut ada = Browser::signed_in(&first, "ada").await.unwrap();
    assert_eq!(ada.get(&app(&first), "/").await.body(), "ada 1");
    drop(first);
    assert_eq!(ada.get(&app(&second), "/").await.body(), "ada 2");
    second.stop().await.unwrap();
    assert_eq!(ada.get(&app(&third), "/").await.body(), "ada 3");
}

/// By default, a session ends after 30 minutes without a request, and a day after the login.
#[tokio::test]
async fn sessions_expire_when_the_clock_moves() {
    let replica = Replica::local().await.unwrap();
    let app = app(&replica);
    let mut busy = Browser::signed_in(&replica, "ada").await.unwrap();
    for visit in 1..=57 {
        assert_eq!(busy.get(&app, "/").await.body(), &format!("ada {visit}"));
        replica.advance_clock(25 * MINUTE);
    }
    assert_eq!(busy.get(&app, "/").await.body(), "ada 58", "after 23 h 45 min");
    replica.advance_clock(20 * MINUTE);
    assert_eq!(busy.get(&app, "/").await.status(), 401);

    let mut idle = Browser::signed_in(&replica, "ada").await.unwrap();
    replica.advance_clock(29 * MINUTE);
    assert_eq!(idle.get(&app, "/").await.body(), "ada 1");
    replica.advance_clock(31 * MINUTE);
    assert_eq!(idle.get(&app, "/").await.status(), 401);
}

#[tokio::test]
async fn polling_does_not_prolong_a_session() {
    let replica = Replica::local().await.unwrap();
    let news = async |AuthUser(_): AuthUser, session: Session| session.do_not_prolong();
    let app = Router::new().route("/news", get(news)).layer(SessionLayer::new(&replica));
    let mut ada = Browser::signed_in(&replica, "ada").await.unwrap();
    for status in [200, 401] {
        replica.advance_clock(20 * MINUTE);
        assert_eq!(ada.get(&app, "/news").await.status(), status);
    }
}

/// An upload, for example. Its session must not expire because the last use before it is long ago.
#[tokio::test]
async fn a_slow_request_counts_as_a_use_before_it_ends() {
    let replica = Replica::local().await.unwrap();
    let is_used_again = async |State(replica): State<Replica>, _: Session| {
        let last_access = async || replica.sessions_of("ada").await.unwrap()[0].last_access;
        let (before, deadline) = (last_access().await, Instant::now() + Duration::from_secs(20));
        while last_access().await == before {
            assert!(Instant::now() < deadline, "the request does not count");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        replica.advance_clock(20 * MINUTE);
    };
    let upload = Router::new().route("/", post(is_used_again)).with_state(replica.clone());
    let mut ada = Browser::signed_in(&replica, "ada").await.unwrap();
    replica.advance_clock(20 * MINUTE);
    ada.post(&upload.layer(SessionLayer::new(&replica)), "/", ()).await;
    assert_eq!(ada.get(&app(&replica), "/").await.body(), "ada 1");
}

#[tokio::test]
async fn the_clocks_of_a_cluster_move_together() {
    let nodes: [Replica; 3] = cluster().await.unwrap();
    let mut ada = Browser::signed_in(&nodes[0], "ada").await.unwrap();
    let advance = |by| nodes.iter().for_each(|node| node.advance_clock(by));
    advance(14 * MINUTE);
    assert_eq!(ada.get(&app(&nodes[1]), "/").await.body(), "ada 1");
    advance(14 * MINUTE);
    assert_eq!(ada.get(&app(&nodes[2]), "/").await.body(), "ada 2");
    advance(40 * MINUTE);
    assert_eq!(ada.get(&app(&nodes[0]), "/").await.status(), 401);
    for node in &nodes {
        assert!(!matches!(node.health(), Health::Unhealthy { .. }), "{}", node.health());
    }
}

/// After a real pause, the read would wait for the crashed node.
#[tokio::test]
async fn a_move_of_the_clock_is_no_pause() {
    let [first, second] = cluster().await.unwrap();
    let mut ada = Browser::signed_in(&first, "ada").await.unwrap();
    let app = Router::new()
        .route("/", get(async |AuthUser(user): AuthUser| user.to_string()))
        .layer(SessionLayer::new(&first));
    drop(second);
    first.advance_clock(Duration::from_secs(10));
    let page = ada.get(&app, "/").now_or_never().expect("the read asks no other node");
    assert_eq!(page.body(), "ada");
}

#[tokio::test]
async fn a_request_can_wait_for_more_nodes_than_configured() {
    let [node, _second, _third] = cluster().await.unwrap();
    let session = node.new_session();
    for (level, asked) in [(None, 1), (Some(Ack::All), 2)] {
        if let Some(level) = level {
            session.set_ack_level(level);
        }
        session.add(VISITS, 1).unwrap();
        assert_eq!(session.save().await.unwrap().asked, asked);
    }
}

/// The second step alone is within the idle timeout, but a node that has missed the use before it
/// would count both.
#[tokio::test]
async fn every_node_knows_of_a_read_before_the_clocks_move_again() {
    let nodes: [Replica; 3] = cluster().await.unwrap();
    let read = |node| Router::new().fallback(async |_: AuthUser| ()).layer(SessionLayer::new(node));
    for first in 0..nodes.len() {
        let mut ada = Browser::signed_in(&nodes[first], "ada").await.unwrap();
        for (step, minutes) in [10, 25].into_iter().cycle().take(12).enumerate() {
            nodes.iter().for_each(|node| node.advance_clock(minutes * MINUTE));
            let answer = ada.get(&read(&nodes[step % nodes.len()]), "/").await;
            assert_eq!(answer.status(), 200, "step {step}");
        }
    }
}

#[tokio::test]
async fn each_host_has_its_own_cookies_and_shares_those_of_its_domain() {
    let echo = async |headers: HeaderMap| {
        let cookies = headers.get_all(COOKIE).iter().map(|cookie| cookie.to_str().unwrap());
        cookies.collect::<Vec<_>>().join(" ")
    };
    let set = async |cookie: String| [(SET_COOKIE, cookie)];
    let app = Router::new().route("/", get(echo).post(set));
    let mut browser = Browser::default();
    browser.post(&app, "http://a.shop.example/", "own=a").await;
    browser.post(&app, "/", "all=1; Domain=shop.example").await;
    browser.post(&app, "http://b.shop.example/", "own=b").await;
    for (host, cookies) in [
        ("othershop.example", ""),
        ("A.shop.example:8080", "all=1 own=a"),
        ("shop.example", "all=1"),
        ("b.shop.example", "all=1 own=b"),
    ] {
        let request = Request::get("/").header("host", host).body(Body::empty()).unwrap();
        assert_eq!(browser.send(&app, request).await.body(), cookies, "{host}");
    }
}

#[tokio::test]
async fn a_handler_learns_the_address_of_the_browser() {
    let address = async |ConnectInfo(client): ConnectInfo<SocketAddr>| client.ip().to_string();
    let app = Router::new().fallback(address);
    let mut browser = Browser::default();
    assert_eq!(browser.get(&app, "/").await.body(), "127.0.0.1");
    let client = ConnectInfo(SocketAddr::from(([192, 0, 2, 1], 1)));
    let request = Request::get("/").extension(client).body(Body::empty()).unwrap();
    assert_eq!(browser.send(&app, request).await.body(), "192.0.2.1");
}

#[tokio::test]
async fn an_endless_stream_is_cut_off() {
    static BLOCK: [u8; 1 << 20] = [b'x'; _];
    let waits = async || {
        Body::from_stream(stream::iter([Ok::<_, Infallible>("first")]).chain(stream::pending()))
    };
    let floods = async || Body::from_stream(stream::repeat(Ok::<_, Infallible>(&BLOCK[..])));
    let app = Router::new().route("/waits", get(waits)).route("/floods", get(floods));
    assert_eq!(Browser::default().get(&app, "/waits").await.body(), "first");
    assert_eq!(Browser::default().get(&app, "/floods").await.body().len(), 64 << 20);
}

#[tokio::test]
async fn devices_are_listed_as_json_and_named_in_a_form() {
    let list = async |replica: Replica, AuthUser(user): AuthUser| {
        replica.sessions_of(&user).await.map(Json)
    };
    let end = async |replica: Replica, Form(form): Form<BTreeMap<String, SessionHandle>>| {
        replica.end_one("ada", form["device"]).await.map(Json)
    };
    let replica = Replica::local().await.unwrap();
    let app = Router::new().route("/", get(list).post(end)).layer(SessionLayer::new(&replica));
    let mut ada = Browser::signed_in(&replica, "ada").await.unwrap();
    let json = ada.get(&app, "/").await.into_body();
    let devices: Vec<SessionSummary> = serde_json::from_str(&json).unwrap();
    assert_eq!(devices, replica.sessions_of("ada").await.unwrap());
    assert!(
        json.starts_with(&format!(r#"[{{"handle":"{}","created":"2"#, devices[0].handle)),
        "{json}"
    );
    assert_eq!(ada.post(&app, "/", Form([("device", "wrong")])).await.status(), 422);
    assert_eq!(ada.post(&app, "/", Form([("device", devices[0].handle)])).await.body(), "true");
}
