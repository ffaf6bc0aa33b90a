//! Stamps: a login ends when the user's credentials change.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Path;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, StatusCode};
use axum::routing::get;
use futures_util::stream;
use replica::testing::Browser;
use replica::{
    EndReason, Error, LoginSession, Register, Replica, Session, SessionEventKind, SessionLayer,
    SignIn,
};
use tempfile::TempDir;
use tokio::sync::Barrier;
use tower::ServiceExt as _;

use crate::cluster::Cluster;
use crate::log::Log;
use crate::support::{
    BrowserExt as _, MONTH, THEME, page, request, set_cookies, streamed, visited,
};

const MODES: [&str; 2] = ["", "replication = { mode = 'primary-backup', backups = 1 }"];

const REFRESH_COOKIE: &str = "__Host-session-refresh";

/// The last part of each path is a stamp.
fn routes() -> Router {
    let log_in = async |LoginSession(session): LoginSession, Path(stamp): Path<String>| {
        session.sign_in_with("ada", SignIn::new().stamp(stamp))
    };
    let remember = async |LoginSession(session): LoginSession, Path(stamp): Path<String>| {
        session.sign_in_with("ada", SignIn::new().stamp(stamp).remember_rolling(MONTH))
    };
    let check = async |LoginSession(session): LoginSession, Path(stamp): Path<String>| {
        session.check_stamp(stamp)
    };
    let change = async |session: Session, Path(stamp): Path<String>| session.change_stamp(stamp);
    Router::new()
        .route("/login/{stamp}", get(log_in))
        .route("/remember/{stamp}", get(remember))
        .route("/check/{stamp}", get(check))
        .route("/change/{stamp}", get(change))
        .route("/timeout", get(async |session: Session| session.set_idle_timeout(MONTH / 100)))
}

fn app(node: &Replica) -> Router {
    routes().layer(SessionLayer::new(node)).merge(crate::support::app(node))
}

fn apps(cluster: &Cluster) -> Vec<Router> {
    cluster.nodes().map(app).collect()
}

/// The browser after a restart.
fn closed(browser: &Browser) -> Browser {
    let mut browser = browser.clone();
    browser.cookies.retain(|name, _| name.ends_with("-refresh"));
    browser
}

/// Tests rule stamp-stays-with-login (D19).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stamp_survives_new_ids_and_a_closed_browser_on_any_node() {
    for mode in MODES {
        let cluster = Cluster::agreed(3, mode).await;
        let apps = apps(&cluster);
        let mut ada = visited(&apps[0], "/remember/one").await;
        for (turn, path) in ["/renew", "/timeout", "/logout-others"].into_iter().enumerate() {
            ada.ok(&apps[turn], path).await;
            for app in &apps {
                ada.ok(app, "/check/one").await;
            }
            ada = closed(&ada);
            ada.ok(&apps[(turn + 1) % 3], "/check/one").await;
            ada.ok(&apps[(turn + 2) % 3], "/check/one").await;
        }
        let refreshed = cluster.node(2).refresh(&ada.cookies[REFRESH_COOKIE]).await.unwrap();
        ada.cookies = BTreeMap::from([(REFRESH_COOKIE.to_owned(), refreshed.token.secret())]);
        ada.ok(&apps[2], "/check/one").await;
    }
}

#[tokio::test]
async fn a_stamp_survives_the_exchange_of_its_refresh_token_and_a_restart() {
    let dir = TempDir::new().unwrap();
    let settings = format!("persistence.dir = '{}'", dir.path().display());
    let node = Replica::local_with(&settings).await.unwrap();
    let mut ada = visited(&app(&node), "/remember/one").await;
    let token = ada.cookies.get_mut("session-refresh").unwrap();
    let successor = node.refresh(token).await.unwrap().token.secret();
    assert_ne!(*token, successor);
    *token = successor;
    node.stop().await.unwrap();
    drop(node);

    let app = app(&Replica::local_with(&settings).await.unwrap());
    ada.ok(&app, "/check/one").await;
    closed(&ada).ok(&app, "/check/one").await;
}

#[tokio::test]
async fn a_session_in_a_header_keeps_and_changes_its_stamp() {
    let node = Replica::local().await.unwrap();
    let layer = SessionLayer::new(&node).session_header(HeaderName::from_static("x-session"));
    let app = routes().layer(layer);
    let mut value = String::new();
    for path in
        ["/login/one", "/timeout", "/check/one", "/change/two", "/check/two", "/check/other"]
    {
        let request = request("GET", path, &[("x-session", &value)]);
        let answer = Browser::default().send(&app, request).await;
        if let Some(new) = answer.headers().get("x-session") {
            value = new.to_str().unwrap().to_owned();
        }
        assert_eq!(answer.status().is_success(), path != "/check/other", "{path}");
    }
    assert_eq!(value, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_match_writes_and_fetches_nothing() {
    let cluster = Cluster::start().await;
    let apps = apps(&cluster);
    let mut ada = visited(&apps[0], "/remember/one").await;
    cluster.settled().await;
    let work = || ["deltas_sent", "fetches", "forwarded"].map(|name| cluster.counted(name));
    let before = work();
    for app in &apps {
        let answer = ada.expect(app, "/check/one", StatusCode::OK).await;
        assert!(set_cookies(&answer) == 0 && !answer.headers().contains_key("replica-ack"));
    }
    assert_eq!(work(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_or_missing_stamp_signs_only_this_device_out() {
    for mode in MODES {
        let cluster = Cluster::agreed(3, mode).await;
        let apps = apps(&cluster);
        let mut newer = visited(&apps[0], "/remember/two").await;
        for (turn, login) in ["/remember/one", "/remember"].repeat(3).into_iter().enumerate() {
            let copy = visited(&apps[0], login).await;
            let mut outdated = if turn < 3 { copy.clone() } else { closed(&copy) };
            outdated.expect(&apps[turn % 3], "/check/two", StatusCode::UNAUTHORIZED).await;
            assert_eq!(outdated.cookies, BTreeMap::new());
            for app in &apps {
                assert_eq!(copy.clone().ok(app, "/whoami").await, "nobody");
                assert_eq!(closed(&copy).ok(app, "/whoami").await, "nobody");
            }
        }
        newer.ok(&apps[1], "/check/two").await;
    }
}

#[tokio::test]
async fn each_node_warns_once_of_logins_without_a_stamp() {
    const WARNING: &str = "had no stamp: sign in with `sign_in_with(user, SignIn::new().stamp(";
    let log = Log::start();
    for earlier in 0..2 {
        let app = app(&Replica::local().await.unwrap());
        Browser::default().expect(&app, "/check/one", StatusCode::UNAUTHORIZED).await;
        let mut ada = visited(&app, "/login/one").await;
        ada.ok(&app, "/check/one").await;
        ada.expect(&app, "/check/two", StatusCode::UNAUTHORIZED).await;
        assert_eq!(log.count(WARNING), earlier, "after a guest, a match and a reset");

        for login in ["/login?user=ada", "/remember"] {
            visited(&app, login).await.expect(&app, "/check/one", StatusCode::UNAUTHORIZED).await;
            assert_eq!(log.count(WARNING), earlier + 1);
        }
    }
}

#[tokio::test]
async fn a_failed_check_is_no_logout_and_holds_whatever_the_response() {
    let node = Replica::local().await.unwrap();
    let fails = async |session: Session| {
        assert!(matches!(session.check_stamp("two"), Err(Error::NotSignedIn)));
        StatusCode::INTERNAL_SERVER_ERROR
    };
    let late = async |request| streamed(request, |it| format!("{:?}", it.check_stamp("two")));
    let ignores = async |session: Session| {
        drop(session.check_stamp("two"));
        session.discard();
        assert!(!session.is_signed_in());
    };
    let mut events = node.events();
    for checks in [page(&node, fails), page(&node, late), page(&node, ignores)] {
        visited(&app(&node), "/remember/one").await.get(&checks, "/").await;
        let mut reasons = Vec::new();
        while reasons.len() < 2 {
            if let SessionEventKind::Ended(reason) = events.next().await.unwrap().kind {
                reasons.push(reason);
            }
        }
        assert_eq!(reasons, [EndReason::Forced; 2], "the session and its refresh token");
    }
}

#[tokio::test]
async fn a_guest_keeps_the_session_and_can_set_no_stamp() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let mut guest = visited(&app, "/set?k=theme&v=dark").await;
    assert_eq!(set_cookies(&guest.expect(&app, "/change/one", StatusCode::OK).await), 0);
    guest.expect(&app, "/check/one", StatusCode::UNAUTHORIZED).await;
    guest.expect(&app, "/set?k=replica.stamp&v=one", StatusCode::BAD_REQUEST).await;
    assert_eq!(guest.ok(&app, "/get?k=theme").await, "dark");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_session_is_not_signed_out() {
    let (cluster, mut ada) = Cluster::with_unavailable_session().await;
    let answer = ada.get(&app(cluster.node(1)), "/check/one").await;
    assert_eq!((answer.status(), set_cookies(&answer)), (StatusCode::SERVICE_UNAVAILABLE, 0));
}

#[tokio::test]
async fn a_sign_in_inherits_the_attributes_but_not_the_stamp() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    for login in ["/login?user=ada", "/remember", "/login/two"] {
        for is_double_click in [false, true] {
            let mut ada = visited(&app, "/remember/one").await;
            ada.ok(&app, "/set?k=theme&v=dark").await;
            if is_double_click {
                ada.clone().ok(&app, "/login/one").await;
            }
            ada.ok(&app, login).await;
            assert_eq!(ada.ok(&app, "/get?k=theme").await, "dark");
            closed(&ada).expect(&app, "/check/one", StatusCode::UNAUTHORIZED).await;
            ada.expect(&app, "/check/one", StatusCode::UNAUTHORIZED).await;
        }
    }
}

#[tokio::test]
async fn a_sign_in_without_room_for_its_stamp_fails() {
    let node = Replica::local().await.unwrap();
    let session = node.new_session();
    let mut names = (0..).map(|number| Register::<u8>::named(number.to_string()).unwrap());
    while session.set(names.next().unwrap(), 0).is_ok() {}
    let refused = session.sign_in_with("ada", SignIn::new().stamp("one")).unwrap_err();
    assert_eq!(refused.status(), StatusCode::PAYLOAD_TOO_LARGE);
    session.sign_in("ada").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_keeps_this_device_as_it_was_and_signs_the_others_out() {
    for mode in MODES {
        let cluster = Cluster::agreed(3, mode).await;
        let apps = apps(&cluster);
        for (login, stays) in [("/remember/one", true), ("/login/one", false), ("/remember", true)]
        {
            let mut laptop = visited(&apps[0], login).await;
            laptop.ok(&apps[0], "/set?k=theme&v=dark").await;
            let phone = visited(&apps[1], "/remember/one").await;
            let token = cluster.node(3).create_refresh_token("ada", MONTH, "app").await.unwrap();
            let stream = open_stream(cluster.node(3), &phone).await;
            let stolen = laptop.clone();

            laptop.ok(&apps[1], "/change/two").await;
            to_bytes(stream, 0).await.unwrap();
            assert!(cluster.node(1).refresh(&token.secret()).await.is_err());
            for app in &apps {
                for mut other in [closed(&phone), phone.clone(), closed(&stolen), stolen.clone()] {
                    assert_eq!(other.ok(app, "/whoami").await, "nobody");
                }
                laptop.ok(app, "/check/two").await;
                assert_eq!(laptop.ok(app, "/get?k=theme").await, "dark");
            }
            let returned = closed(&laptop).get(&apps[2], "/check/two").await;
            assert_eq!(returned.status().is_success(), stays);
        }
    }
}

/// The body of an event stream that sends nothing.
async fn open_stream(node: &Replica, browser: &Browser) -> Body {
    let events = async |_: Session| {
        let body = Body::from_stream(stream::pending::<std::io::Result<String>>());
        ([(CONTENT_TYPE, "text/event-stream")], body)
    };
    let cookies = browser.cookies.iter().map(|(name, value)| format!("{name}={value}"));
    let cookies = cookies.collect::<Vec<_>>().join("; ");
    let request = request("GET", "/", &[("cookie", &cookies)]);
    page(node, events).oneshot(request).await.unwrap().into_body()
}

#[tokio::test]
async fn a_change_outlasts_a_failed_request_unless_it_belongs_to_a_sign_in() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    for status in [StatusCode::CONFLICT, StatusCode::INTERNAL_SERVER_ERROR] {
        for (signs_in, check) in [(false, "/check/two"), (true, "/check/one")] {
            let fails = async move |session: Session| {
                if signs_in {
                    session.sign_in("ada").unwrap();
                }
                session.set(THEME, "dark").unwrap();
                session.change_stamp("two");
                status
            };
            let mut phone = visited(&app, "/login/one").await;
            let mut laptop = visited(&app, "/remember/one").await;
            laptop.expect(&page(&node, fails), "/", status).await;
            assert_eq!(phone.ok(&app, "/whoami").await, "nobody");
            assert_eq!(laptop.ok(&app, "/get?k=theme").await, "");
            laptop.ok(&app, check).await;
            closed(&laptop).ok(&app, check).await;
        }
    }
}

/// The application has seen the error, so its database keeps the old credentials.
#[tokio::test]
async fn a_change_whose_save_fails_leaves_the_old_stamp() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let mut ada = visited(&app, "/remember/one").await;
    let (other_tab, other_app) = (ada.clone(), app.clone());
    let fails = async move |session: Session| {
        session.set(Register::<u8>::new("count"), 1)?;
        other_tab.clone().ok(&other_app, "/incr").await;
        session.change_stamp("two");
        session.save().await.map(drop)
    };
    ada.expect(&page(&node, fails), "/", StatusCode::CONFLICT).await;
    ada.ok(&app, "/check/one").await;
    closed(&ada).ok(&app, "/check/one").await;
}

/// The other tab has opened the old session before the change, and reads the database after it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_check_in_another_tab_undoes_neither_a_change_nor_a_new_login() {
    for mode in MODES {
        let cluster = Cluster::agreed(3, mode).await;
        let apps = apps(&cluster);
        let changes = [&["/change/two"][..], &["/check/two", "/remember/two"]];
        for (node, paths) in cluster.nodes().flat_map(|node| changes.map(|paths| (node, paths))) {
            let steps = Arc::new(Barrier::new(2));
            let tab_steps = steps.clone();
            let slow_check = async move |session: Session| {
                tab_steps.wait().await;
                tab_steps.wait().await;
                session.check_stamp("two")
            };
            let mut ada = visited(&apps[0], "/remember/one").await;
            let tab = ada.spawn(&page(node, slow_check), "/");
            steps.wait().await;
            for path in paths {
                ada.get(&apps[0], path).await;
            }
            steps.wait().await;
            let answer = tab.await.unwrap();
            // For a few seconds after a new id, the browser is told to repeat the request.
            assert!(matches!(answer.status().as_u16(), 307 | 401), "{answer:?}");
            assert_eq!(set_cookies(&answer), 0);
            ada.ok(&apps[1], "/check/two").await;
            closed(&ada).ok(&apps[2], "/check/two").await;
        }
    }
}
