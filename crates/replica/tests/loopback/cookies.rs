//! The two cookies, and cookies that are not ours.

use axum::Router;
use axum::body::Body;
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{Request, StatusCode};
use replica::Session;
use replica::testing::Browser;

use crate::cluster::Cluster;
use crate::log::Log;
use crate::support::{
    BrowserExt as _, ID, THEME, TOKEN, page, reopen, set_cookies, visited, with_cookie,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cookies_carry_their_attributes() {
    let cluster = Cluster::start().await;
    let mut browser = Browser::default();
    let answer = browser.get(cluster.app(1), "/incr").await;
    let set: Vec<&str> =
        answer.headers().get_all(SET_COOKIE).iter().map(|value| value.to_str().unwrap()).collect();
    let expected = [ID, TOKEN, "__Host-session~anonymous"].map(|name| {
        format!("{name}={}; HttpOnly; SameSite=Lax; Secure; Path=/", browser.cookies[name])
    });
    assert_eq!(set, expected);
    let answer = browser.get(cluster.app(1), "/logout").await;
    assert!(browser.cookies.is_empty(), "{:?}", answer.headers());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cookies_are_as_configured() {
    let cookie = "session = { cookie = { name = \"sid\", token_name = \"seen\", path = \"/shop\", \
        domain = \"shop.example\", same_site = \"strict\", secure = false } }";
    let cluster = Cluster::start_with(cookie).await;
    let mut browser = Browser::default();
    let answer = browser.get(cluster.app(1), "/incr").await;
    let id = answer.headers()[SET_COOKIE].to_str().unwrap();
    let rest = "; HttpOnly; SameSite=Strict; Path=/shop; Domain=shop.example";
    assert_eq!(id, format!("sid={}{rest}", browser.cookies["sid"]));
    assert!(browser.cookies.contains_key("seen"));
    assert_eq!(browser.ok(cluster.app(2), "/incr").await, "2");
}

#[tokio::test]
async fn all_cookies_of_an_application_in_an_iframe_are_partitioned() {
    let cookie = "session.cookie = { partitioned = true, same_site = 'none' }";
    let cluster = Cluster::start_with(cookie).await;
    let mut browser = Browser::default();
    for (path, count) in [("/remember", 4), ("/logout", 6)] {
        let answer = browser.get(cluster.app(1), path).await;
        let cookies = answer.headers().get_all(SET_COOKIE).iter();
        let partitioned = cookies.filter(|it| it.to_str().unwrap().contains("; Partitioned"));
        assert_eq!(partitioned.count(), count, "{path}");
    }
    let insecure = "session.cookie = { partitioned = true, secure = false }";
    let error = replica::Replica::local_with(insecure).await.unwrap_err().to_string();
    assert!(error.contains("only with secure = true"), "{error}");
}

/// Sends a request with each of these header sets; every response sets cookies. Returns the number
/// of logged warnings about cookies that browsers drop.
async fn warnings(cluster: &Cluster, log: &Log, heads: &[&[(&'static str, &str)]]) -> usize {
    for head in heads {
        let request =
            head.iter().fold(Request::get("/incr"), |it, (name, value)| it.header(*name, *value));
        let answer =
            Browser::default().send(cluster.app(1), request.body(Body::empty()).unwrap()).await;
        assert_eq!(set_cookies(&answer), 3, "{head:?}: {}", answer.body());
    }
    log.count("a Secure cookie was sent over plain HTTP")
}

/// Headers of a browser on another machine without TLS.
const PLAIN: &[(&str, &str)] = &[("host", "shop.example"), ("upgrade-insecure-requests", "1")];

/// Runs on one thread, because `Log` only sees the thread of the test.
#[tokio::test]
async fn a_secure_cookie_over_plain_http_logs_one_warning() {
    let cluster = Cluster::start().await;
    let log = Log::start();
    let local: &[_] = &[("host", "localhost:8080")];
    let over_tls: &[_] = &[("host", "shop.example"), ("x-forwarded-proto", "https")];
    let own_tls: &[_] = &[("host", "shop.example")];
    assert_eq!(warnings(&cluster, &log, &[local, over_tls, own_tls]).await, 0);
    assert_eq!(warnings(&cluster, &log, &[PLAIN]).await, 1);
    assert_eq!(warnings(&cluster, &log, &[PLAIN]).await, 1);
}

#[tokio::test]
async fn a_cookie_that_is_not_secure_logs_no_warning() {
    let cluster = Cluster::start_with("session = { cookie = { secure = false } }").await;
    let log = Log::start();
    assert_eq!(warnings(&cluster, &log, &[PLAIN]).await, 0);
}

/// Promise P9, rule K4: invalid cookies are treated as absent, and counted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_in_cookies_is_ignored_and_counted() {
    let cluster = Cluster::start().await;
    let app = cluster.app(1);
    let browser = visited(app, "/incr").await;
    let (id, token) = (browser.cookies[ID].clone(), browser.cookies[TOKEN].clone());
    let ids = ["x", &id[1..], &format!("{id}A"), &"ä".repeat(43), &"!".repeat(43)];
    for wrong in ids {
        let answer = with_cookie(ID, wrong).get(app, "/whoami").await;
        assert_eq!((answer.body().as_str(), set_cookies(&answer)), ("nobody", 0), "{wrong}");
    }
    let meters = || cluster.node(1).status().meters;
    assert_eq!(meters().ids_refused, ids.len() as u64);
    let foreign = visited(app, "/incr").await.cookies[TOKEN].clone();
    for wrong in ["x", &token[1..], &token[..token.len() - 4], &foreign] {
        let mut forger = with_cookie(ID, &id);
        forger.cookies.insert(TOKEN.to_owned(), wrong.to_owned());
        assert_eq!(forger.ok(app, "/count").await, "1", "the session is found without it");
        assert_eq!(forger.cookies[TOKEN], token, "the client gets a valid token");
    }
    assert_eq!(meters().tokens_refused, 4);
    let unknown = with_cookie(ID, &"A".repeat(43)).get(app, "/whoami").await;
    assert_eq!((unknown.body().as_str(), set_cookies(&unknown)), ("nobody", 0));
}

/// Sends this `Cookie` header to `/whoami`. The response must set no cookies.
async fn whoami(app: &Router, cookies: impl AsRef<[u8]>) -> (StatusCode, String) {
    let request = Request::get("/whoami").header(COOKIE, cookies.as_ref()).body(Body::empty());
    let answer = Browser::default().send(app, request.unwrap()).await;
    assert_eq!(set_cookies(&answer), 0);
    (answer.status(), answer.into_body())
}

/// The `Cookie` header of a new session of this user.
async fn login(app: &Router, user: &str) -> String {
    header(&visited(app, &format!("/login?user={user}")).await)
}

fn header(browser: &Browser) -> String {
    format!("{ID}={}; {TOKEN}={}", browser.cookies[ID], browser.cookies[TOKEN])
}

/// Other programs on the host may set any cookies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cookies_of_others_do_not_matter() {
    let cluster = Cluster::start().await;
    let own = login(cluster.app(1), "ada").await;
    let own = own.as_bytes();
    let large = format!("ad={}", "x".repeat(64 * 1024)).into_bytes();
    let many = vec![&b"a=b"[..]; 5_000].join(&b"; "[..]);
    let foreign: [&[u8]; 9] = [
        "lang=\u{fc}".as_bytes(),
        b"lang=\xfc",
        b"=; ;;=x; no-value; \"=\"",
        b"quoted=\"a b\"",
        b"a=b=c; %=%",
        b"session=x; __Host-Session=x; x__Host-session=y",
        b"a=\xff\xfe\t",
        &large,
        &many,
    ];
    for other in foreign {
        for cookies in [[other, own].join(&b"; "[..]), [own, other].join(&b";"[..])] {
            let shown = String::from_utf8_lossy(&other[..other.len().min(40)]);
            assert_eq!(
                whoami(cluster.app(2), cookies).await,
                (StatusCode::OK, "ada".into()),
                "{shown}"
            );
        }
    }
}

/// Browsers send the cookie of the closest path first. An old cookie of another path or domain must
/// not hide the live session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_live_session_among_duplicate_cookies_is_used() {
    let cluster = Cluster::start().await;
    let (ada, bob) = (login(cluster.app(1), "ada").await, login(cluster.app(1), "bob").await);
    let mut left = visited(cluster.app(1), "/login?user=eve").await;
    let ended = left.cookies[ID].clone();
    left.ok(cluster.app(1), "/logout").await;
    let unknown = |number: char| format!("{ID}={}", number.to_string().repeat(42) + "A");
    let few = [unknown('b'), format!("{ID}={ended}"), unknown('c'), ada.clone()].join("; ");
    let many = [unknown('b'), unknown('c'), unknown('d'), unknown('e'), ada.clone()].join("; ");
    let garbage = format!("{ID}=; {ID}=x; {ID}=\"\"; {ID}; {ID}=y; {ada}");
    for (cookies, expected) in [
        (format!("a=b; {ada}; {bob}"), "ada"),
        (format!("{bob}; {ada}"), "bob"),
        (few, "ada"),
        (many, "nobody"),
        (garbage, "ada"),
    ] {
        let answer = whoami(cluster.app(2), &cookies).await;
        assert_eq!(answer, (StatusCode::OK, expected.to_owned()), "{cookies}");
    }
}

/// The first session may still be alive. Its browser must not get the second one, which may belong
/// to another user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_session_is_not_skipped() {
    let (cluster, ada) = Cluster::with_unavailable_session().await;
    let app = cluster.app(1);
    let bob = login(app, "bob").await;
    let (status, body) = whoami(app, format!("{}; {bob}", header(&ada))).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{body}");
    let without_token = format!("{ID}={}; {TOKEN}=; {bob}", ada.cookies[ID]);
    assert_eq!(whoami(app, without_token).await, (StatusCode::OK, "bob".into()), "ada is unknown");
}

/// The cookie of a session that ended long ago or is unknown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signing_out_of_an_unknown_session_clears_the_cookies() {
    let cluster = Cluster::start().await;
    let mut ended = visited(cluster.app(1), "/login?user=ada").await;
    let left = ended.clone();
    ended.ok(cluster.app(1), "/logout").await;
    for mut browser in [left, with_cookie(ID, &"A".repeat(43)), with_cookie(ID, "x")] {
        let answer = browser.get(cluster.app(2), "/logout").await;
        assert_eq!(
            (answer.status(), set_cookies(&answer)),
            (StatusCode::OK, 7),
            "{}",
            answer.body()
        );
        assert!(browser.cookies.is_empty(), "{browser:?}");
    }
}

/// A handler signs in, saves, and then makes an edit that is refused. The login is valid, and only
/// this response can tell the browser its id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_commit_still_sends_the_id_of_an_earlier_save() {
    let cluster = Cluster::start().await;
    let node = cluster.node(1).clone();
    let handler = async move |session: Session| {
        session.set(THEME, "dark")?;
        session.sign_in("ada")?;
        session.save().await?;
        let other = reopen(&node, &session).await;
        other.set(THEME, "light")?;
        other.save().await?;
        session.update_if(THEME, |old| old.unwrap_or_default() + "er")
    };
    let app = page(cluster.node(1), handler);
    let mut browser = visited(cluster.app(1), "/incr").await;
    let answer = browser.expect(&app, "/", StatusCode::CONFLICT).await;
    assert!(!answer.headers().contains_key("replica-ack"), "the last write failed");
    assert_eq!(browser.ok(cluster.app(2), "/whoami").await, "ada");
    assert_eq!(browser.ok(cluster.app(2), "/get?k=theme").await, "light");
}
