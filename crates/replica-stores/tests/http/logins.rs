//! In both libraries, a logout holds and a login is not lost.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use replica::Replica;
use replica::operate::PortKeys;
use replica::testing::{Browser, cluster};
use replica_stores::ReplicaStore;
use tokio::time::{Instant, sleep};
use tower_sessions::cookie::time::Duration;
use tower_sessions::{Session, SessionManagerLayer};

use crate::scripted::{Answer, Jar, Setup, Site};

pub(crate) const LOGIN: &str = "/set:user=ada/renew";

pub(crate) fn default_store(node: &Replica) -> ReplicaStore {
    ReplicaStore::new(node).with_user_entry("user")
}

/// With the protections that an application must ask for.
pub(crate) fn store(node: &Replica) -> ReplicaStore {
    default_store(node).with_spare_cookies().with_strict_logins()
}

/// A site of each library.
pub(crate) async fn sites(store: &ReplicaStore, setup: &Setup) -> [Site; 2] {
    [Site::tower(store.clone(), setup), Site::actix(store.clone(), store.middleware(), setup).await]
}

pub(crate) async fn layered_sites() -> [Site; 2] {
    let store = store(&Replica::local().await.unwrap());
    sites(&store, &Setup::new(Some(&store))).await
}

/// For what must hold by default too: tower-sessions and actix-session with each kind of store.
pub(crate) async fn all_layered_sites(node: &Replica) -> Vec<Site> {
    let mut all = Vec::new();
    for store in [default_store(node), store(node)] {
        all.extend(sites(&store, &Setup::new(Some(&store))).await);
    }
    all
}

/// An application of tower-sessions with one handler.
pub(crate) fn page<T: 'static>(store: &ReplicaStore, handler: impl Handler<T, ()>) -> Router {
    Router::new().fallback(handler).layer(store.layer(SessionManagerLayer::new(store.clone())))
}

/// Runs `meanwhile` while the request `slow` is at its `wait`.
async fn during(site: &Site, slow: impl Future<Output = Answer>, meanwhile: impl Future) -> Answer {
    let meanwhile = async {
        site.gate.has_arrived.notified().await;
        meanwhile.await;
        site.gate.is_open.notify_one();
    };
    tokio::join!(slow, meanwhile).0
}

async fn until_signed_out(jar: &Jar, site: &Site) {
    let deadline = Instant::now() + std::time::Duration::from_secs(30);
    while jar.clone().ok(site, "/get:user").await != "-" {
        assert!(Instant::now() < deadline, "the user is still signed in");
        sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_request_with_the_cookie_from_before_a_login_leaves_the_browser_signed_in() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        for late in ["/", "/get:cart", "/set:theme=dark"] {
            let mut jar = Jar::after(&site, "/set:cart=book").await;
            let mut old = jar.clone();
            jar.ok(&site, LOGIN).await;
            let answer = old.request(&site, "GET", late).await;
            assert_eq!(jar.receive(answer).0, 200);
            assert_eq!(jar.ok(&site, "/get:user/get:cart").await, "adabook", "{late}");
            assert_eq!(old.ok(&site, "/get:user/get:cart").await, "--");
            jar.ok(&site, "/end").await;
            assert_eq!(jar, Jar::default(), "{late}");
        }
    }
}

#[tokio::test]
async fn a_request_with_an_expired_or_invalid_cookie_leaves_a_parallel_login_alone() {
    let store = store(&Replica::local().await.unwrap());
    let setup = Setup::new(Some(&store));
    let expiring = sites(&store, &Setup { lifetime: Duration::ZERO, ..setup.clone() }).await;
    for (site, expiring) in sites(&store, &setup).await.iter().zip(&expiring) {
        let invalid = Jar([("id".to_owned(), "invalid".to_owned())].into());
        for old in [Jar::after(expiring, "/set:cart=book").await, invalid] {
            for late in ["/", "/get:cart", "/set:theme=dark"] {
                let mut jar = old.clone();
                jar.ok(site, LOGIN).await;
                assert_eq!(jar.receive(old.request(site, "GET", late).await).0, 200);
                assert_eq!(jar.ok(site, "/get:user").await, "ada", "{late}");
            }
            // Without a login, the visitor has a new session.
            let mut jar = old;
            jar.ok(site, "/set:theme=dark").await;
            assert_eq!(jar.ok(site, "/get:theme").await, "dark");
        }
    }
}

#[tokio::test]
async fn a_late_response_with_a_new_id_does_not_undo_a_logout() {
    let node = Replica::local().await.unwrap();
    let store = store(&node);
    let [tower, actix] = sites(&store, &Setup::new(Some(&store))).await;
    let is_signed_out = async |mut jar: Jar, site: &Site, late: Answer| {
        jar.receive(late);
        jar.ok(site, "/get:user").await == "-" && node.sessions_of("ada").await.unwrap().is_empty()
    };
    // The logout arrives after the renewal.
    for (site, logout) in [(&tower, "/end"), (&tower, "/clear/fail"), (&actix, "/end/fail")] {
        let mut jar = Jar::after(site, LOGIN).await;
        let late = jar.request(site, "GET", "/renew").await;
        let answer = jar.request(site, "POST", logout).await;
        jar.receive(answer);
        assert!(is_signed_out(jar, site, late).await, "{logout}");
    }
    // The renewal overtakes the logout.
    let logouts = ["end", "clear", "remove:user", "clear/fail", "end/set:flash=bye"];
    let cases = logouts.map(|logout| (&tower, logout)).into_iter();
    for (site, logout) in cases.chain(logouts[..3].iter().map(|logout| (&actix, *logout))) {
        let mut jar = Jar::after(site, LOGIN).await;
        let mut late = Answer::default();
        let renew = async { late = jar.request(site, "GET", "/renew").await };
        let answer =
            during(site, jar.request(site, "GET", &format!("/wait/{logout}")), renew).await;
        jar.receive(answer);
        assert!(is_signed_out(jar, site, late).await, "{logout}");
    }
    // The logout arrives when the old session has ended and the new one does not exist yet.
    let mut jar = Jar::after(&tower, LOGIN).await;
    let slow = jar.request(&tower, "GET", "/renew/wait");
    let logout =
        async { assert_eq!(jar.receive(jar.request(&tower, "POST", "/end").await).0, 200) };
    let late = during(&tower, slow, logout).await;
    assert!(is_signed_out(jar, &tower, late).await);
}

#[tokio::test]
async fn a_page_that_removes_a_message_with_the_cookie_from_before_a_new_id_ends_nothing() {
    let [tower, _] = layered_sites().await;
    for before in [LOGIN, "/set:cart=book"] {
        let mut jar = Jar::after(&tower, before).await;
        let old = jar.clone();
        jar.ok(&tower, LOGIN).await;
        let answer = old.request(&tower, "GET", "/remove:flash").await;
        assert_eq!(jar.receive(answer).0, 200);
        assert_eq!(jar.ok(&tower, "/get:user").await, "ada", "{before}");
    }
}

#[tokio::test]
async fn a_planted_id_does_not_sign_out_after_the_login() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        for planted in ["/set:cart=book", "/set:user=eve/renew"] {
            let mut planted = Jar::after(&site, planted).await;
            let mut victim = planted.clone();
            victim.ok(&site, LOGIN).await;
            planted.ok(&site, "/end").await;
            assert_eq!(victim.ok(&site, "/get:user").await, "ada");
        }
    }
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Captures the lines of this thread until the result is dropped.
    fn capture(&self) -> impl Sized + use<> {
        let writer = self.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
        // With a single subscriber, tracing lets another thread decide that nobody wants a line.
        let second = tracing::Dispatch::new(tracing_subscriber::registry());
        (tracing::subscriber::set_default(subscriber), second)
    }

    fn count(&self, part: &str) -> usize {
        String::from_utf8_lossy(&self.0.lock()).matches(part).count()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn a_store_that_finds_no_user_at_a_login_warns_once() {
    let log = Log::default();
    let _capturing = log.capture();
    let node = Replica::local().await.unwrap();
    for (store, warnings) in [(store(&node), 0), (ReplicaStore::new(&node), 1)] {
        let site = Site::tower(store, &Setup::new(None));
        Jar::after(&site, LOGIN).await.ok(&site, LOGIN).await;
        assert_eq!(log.count("with_user_entry"), warnings);
    }
}

#[tokio::test]
async fn with_rolling_sessions_a_weekly_visitor_is_signed_in_after_a_year() {
    let node = Replica::local().await.unwrap();
    let rolling = default_store(&node).with_rolling_sessions();
    for (store, expected) in [(default_store(&node), "-"), (rolling, "ada")] {
        let setup =
            Setup { layer: Some(store.clone()), lifetime: Duration::weeks(2), always_saves: true };
        for site in sites(&store, &setup).await {
            let mut jar = Jar::after(&site, LOGIN).await;
            for week in 0..53 {
                node.advance_clock(Duration::WEEK.unsigned_abs());
                jar.ok(&site, &format!("/set:week={week}")).await;
            }
            assert_eq!(jar.ok(&site, "/get:user").await, expected);
            node.end_all("ada").await.unwrap();
            assert_eq!(jar.ok(&site, "/get:user").await, "-");
        }
    }
}

#[tokio::test]
async fn an_expiry_that_a_session_will_not_reach_is_logged_once() {
    let log = Log::default();
    let _capturing = log.capture();
    let store = store(&Replica::local().await.unwrap());
    let site = Site::tower(store.clone(), &Setup::new(None));
    let mut jar = Jar::after(&site, LOGIN).await;
    for (path, warnings) in [("/set:a=1", 0), ("/set:a=2/expiry", 1), ("/set:a=3/expiry", 1)] {
        jar.ok(&site, path).await;
        assert_eq!(log.count("with_rolling_sessions"), warnings, "{path}");
    }
    for site in sites(&store, &Setup { lifetime: Duration::days(45), ..Setup::new(None) }).await {
        Jar::after(&site, LOGIN).await;
        assert_eq!(log.count("is cut to 30days"), 1);
    }
}

/// The store cannot tell a login from another change of id, so the logout wins.
#[tokio::test]
async fn a_logout_with_the_cookie_from_before_a_new_id_signs_the_browser_out() {
    let [tower, _] = layered_sites().await;
    for logout in ["/clear", "/end"] {
        let mut jar = Jar::after(&tower, "/set:cart=book").await;
        let old = jar.clone();
        jar.ok(&tower, LOGIN).await;
        let answer = old.request(&tower, "POST", logout).await;
        assert_eq!(jar.receive(answer).0, 200);
        assert_eq!(jar.ok(&tower, "/get:user").await, "-", "{logout}");
    }
}

#[tokio::test]
async fn a_browser_that_lost_the_response_to_its_login_can_sign_in_at_once() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        let mut jar = Jar::after(&site, "/set:csrf=1").await;
        jar.clone().ok(&site, LOGIN).await;
        jar.ok(&site, "/set:csrf=2").await;
        jar.ok(&site, "/set:cart=book").await;
        assert_eq!(jar.ok(&site, &format!("/get:csrf{LOGIN}")).await, "2");
        assert_eq!(jar.ok(&site, "/get:user/get:cart").await, "adabook");
        assert_eq!(jar.0.keys().collect::<Vec<_>>(), ["id"]);
    }
}

#[tokio::test]
async fn a_logout_holds_although_its_request_fails() {
    let sites = all_layered_sites(&Replica::local().await.unwrap()).await;
    let cases =
        sites.iter().map(|site| ["end", "clear", "remove:user"].map(|logout| (site, logout)));
    for (site, logout) in cases.flatten() {
        let jar = Jar::after(site, LOGIN).await;
        assert_eq!(jar.clone().get(site, "/set:theme=dark/fail").await.0, 500);
        assert_eq!(jar.clone().ok(site, "/get:user").await, "ada", "a failure alone ends nothing");
        assert_eq!(jar.clone().get(site, &format!("/{logout}/fail")).await.0, 500);
        assert_eq!(jar.clone().ok(site, "/get:user").await, "-", "{logout}");

        let jar = Jar::after(site, LOGIN).await;
        tokio::select! {
            _ = jar.request(site, "POST", &format!("/{logout}/wait")) => panic!("it waits"),
            () = site.gate.has_arrived.notified() => {}
        }
        until_signed_out(&jar, site).await;

        let jar = Jar::after(site, LOGIN).await;
        let path = format!("/{logout}/panic");
        assert!(AssertUnwindSafe(jar.request(site, "POST", &path)).catch_unwind().await.is_err());
        until_signed_out(&jar, site).await;
    }
}

/// The request may have deleted its session already, to continue it under a new id.
#[tokio::test]
async fn no_request_in_flight_outlives_the_end_of_everybody() {
    let node = Replica::local().await.unwrap();
    let store = store(&node);
    for site in sites(&store, &Setup::new(Some(&store))).await {
        for path in ["/wait/set:a=1", "/wait/renew", "/renew/wait"] {
            let mut jar = Jar::after(&site, LOGIN).await;
            let ended = async { node.end_everybody(PortKeys::Keep).await.unwrap() };
            let late = during(&site, jar.request(&site, "POST", path), ended).await;
            jar.receive(late);
            assert_eq!(jar.ok(&site, "/get:user").await, "-", "{path}");
        }
    }
}

#[tokio::test]
async fn a_slow_request_that_keeps_only_the_user_undoes_no_logout() {
    let node = Replica::local().await.unwrap();
    for site in all_layered_sites(&node).await {
        for path in ["/wait/clear/set:user=ada", "/wait/clear/set:user=ada/renew"] {
            for logout in [None, Some("/end"), Some("/clear")] {
                let mut jar = Jar::after(&site, LOGIN).await;
                let slow = jar.request(&site, "POST", path);
                let answer = match logout {
                    Some(logout) => during(&site, slow, jar.ok(&site, logout)).await,
                    None => during(&site, slow, node.end_all("ada")).await,
                };
                jar.receive(answer);
                assert_eq!(jar.ok(&site, "/get:user").await, "-", "{path} {logout:?}");
            }
        }
    }
}

/// As after a change of the password.
#[tokio::test]
async fn a_handler_can_end_all_sessions_and_sign_its_user_in_again() {
    let node = Replica::local().await.unwrap();
    let store = store(&node);
    let replica = node.clone();
    let change = async move |session: Session| {
        replica.end_all("ada").await.unwrap();
        session.flush().await.unwrap();
        session.insert("user", "ada").await.unwrap();
    };
    let app = page(&store, change);
    let mut browser = Browser::default();
    for _ in 0..2 {
        assert_eq!(browser.get(&app, "/").await.status(), 200);
        assert_eq!(node.sessions_of("ada").await.unwrap().len(), 1);
    }
}

#[tokio::test]
async fn a_login_after_a_logout_by_clear_is_a_login_like_any_other() {
    for site in layered_sites().await {
        for (login, user) in [("/clear/set:user=ada/refuse", "-"), ("/clear/set:user=ada", "ada")] {
            let mut jar = Jar::after(&site, LOGIN).await;
            let mut copied = jar.clone();
            jar.ok(&site, "/clear").await;
            jar.get(&site, login).await;
            assert_eq!(jar.ok(&site, "/get:user").await, user, "{login}");
            assert_eq!(copied.ok(&site, "/get:user").await, "-", "{login}");
        }
    }
}

#[tokio::test]
async fn clearing_all_but_the_user_is_no_logout() {
    for site in layered_sites().await {
        let mut jar = Jar::default();
        for path in [LOGIN, "/clear/set:user=ada"] {
            let answer = jar.request_from("same-origin", &site, "POST", path).await;
            assert_eq!(answer.caching, ["no-store", "Cookie", ""]);
            jar.receive(answer);
            assert!(jar.0.contains_key("id.user"));
        }
        assert_eq!(jar.ok(&site, "/get:user").await, "ada");
    }
}

#[tokio::test]
async fn a_logout_holds_although_the_store_refuses_its_record() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        let mut jar = Jar::after(&site, LOGIN).await;
        assert_eq!(jar.get(&site, "/remove:user/set:replica.expiry=x").await.0, 500);
        assert_eq!(jar.ok(&site, "/get:user").await, "-");
    }
}

#[tokio::test]
async fn a_login_that_fails_signs_nobody_in() {
    let node = Replica::local().await.unwrap();
    let store = store(&node);
    for site in sites(&store, &Setup::new(Some(&store))).await {
        for before in ["/", "/set:cart=book"] {
            for failure in ["fail", "refuse", "renew/fail", "renew/refuse"] {
                let mut jar = Jar::after(&site, before).await;
                jar.get(&site, &format!("/set:user=ada/{failure}")).await;
                assert_eq!(jar.ok(&site, "/get:user").await, "-", "{failure}");
                assert_eq!(node.sessions_of("ada").await.unwrap(), [], "{failure}");
            }
        }
        let mut jar = Jar::after(&site, "/set:user=bob").await;
        jar.get(&site, "/renew/refuse").await;
        assert_eq!(jar.ok(&site, "/get:user").await, "bob", "a new id is no login");
    }
}

#[tokio::test]
async fn by_default_a_login_holds_at_a_4xx_and_not_at_a_5xx() {
    let store = default_store(&Replica::local().await.unwrap());
    for site in sites(&store, &Setup::new(Some(&store))).await {
        let mut jar = Jar::after(&site, "/set:cart=book").await;
        jar.get(&site, "/set:user=ada/refuse").await;
        assert_eq!(jar.ok(&site, "/get:user/get:cart").await, "adabook");
        let mut jar = Jar::default();
        jar.get(&site, "/set:user=ada/fail").await;
        assert_eq!(jar.ok(&site, "/get:user").await, "-");
    }
}

#[tokio::test]
async fn a_login_that_the_handler_has_saved_holds_at_a_4xx() {
    let [tower, _] = layered_sites().await;
    for (before, entries) in [("/", "ada-"), ("/set:cart=book", "adabook")] {
        for save in ["save", "renew/save", "save/renew"] {
            let mut jar = Jar::after(&tower, before).await;
            let mut old = jar.clone();
            jar.get(&tower, &format!("/set:user=ada/{save}/refuse")).await;
            assert_eq!(jar.ok(&tower, "/get:user/get:cart").await, entries, "{save}");
            assert_eq!(old.ok(&tower, "/get:user").await, "-", "{save}");
        }
    }
}

#[tokio::test]
async fn a_failed_grpc_call_signs_nobody_in() {
    let node = Replica::local().await.unwrap();
    let store = default_store(&node);
    for (status, sessions) in [("7", 0), ("13", 0), ("16", 0), ("0", 1)] {
        let login = async move |session: Session| {
            session.insert("user", "ada").await.unwrap();
            [("grpc-status", status)]
        };
        let mut client = Browser::default();
        client.get(&page(&store, login), "/").await;
        assert_eq!(client.cookies.len(), sessions, "{status}");
        assert_eq!(node.sessions_of("ada").await.unwrap().len(), sessions, "{status}");
    }
}

#[tokio::test]
async fn two_layers_with_one_cookie_log_the_cause() {
    let log = Log::default();
    let _capturing = log.capture();
    let store = store(&Replica::local().await.unwrap());
    let layer = |name| {
        let sessions = SessionManagerLayer::new(store.clone()).with_name(name);
        store.layer(sessions).with_cookie_name(name)
    };
    for (inner, errors) in [("admin", 0), ("id", 1)] {
        let app = Router::new().layer(layer(inner)).layer(layer("id"));
        Browser::default().get(&app, "/").await;
        assert_eq!(log.count("two session layers"), errors);
    }
}

#[tokio::test]
async fn a_layer_that_was_not_told_the_name_of_its_cookie_warns_once() {
    let log = Log::default();
    let _capturing = log.capture();
    let node = Replica::local().await.unwrap();
    for site in all_layered_sites(&node).await {
        let mut jar = Jar::after(&site, "/set:cart=book").await;
        for path in [LOGIN, "/get:user", "/fail", "/end", "/"] {
            jar.get(&site, path).await;
        }
    }
    assert_eq!(log.count("with_cookie_name"), 0);

    for (told, warnings) in [("sid", 0), ("id", 1)] {
        let store = default_store(&node);
        let sessions = SessionManagerLayer::new(store.clone()).with_name("sid");
        let app = Router::new()
            .fallback(async |session: Session| session.insert("user", "ada").await.unwrap())
            .layer(store.layer(sessions).with_cookie_name(told));
        let mut browser = Browser::default();
        for _ in 0..3 {
            browser.get(&app, "/").await;
            assert_eq!(log.count("with_cookie_name"), warnings);
        }
    }

    let store = default_store(&node);
    let middleware = store.middleware().with_cookie_name("sid");
    let site = Site::actix(store.clone(), middleware, &Setup::new(Some(&store))).await;
    Jar::after(&site, LOGIN).await.ok(&site, "/get:user").await;
    assert_eq!(log.count("with_cookie_name"), 2);
}

/// tower-sessions warns of an attack in each request that shows it such a cookie.
#[tokio::test]
async fn a_malformed_cookie_reaches_the_library_only_once() {
    let log = Log::default();
    let _capturing = log.capture();
    let store = default_store(&Replica::local().await.unwrap());
    let site = Site::tower(store.clone(), &Setup::new(Some(&store)));
    let mut jar = Jar([("id".to_owned(), "malformed".to_owned())].into());
    for path in ["/", "/", "/set:cart=book", LOGIN] {
        jar.ok(&site, path).await;
        assert_eq!(log.count("malformed session id"), 1, "{path}");
    }
    assert_eq!(jar.ok(&site, "/get:user/get:cart").await, "adabook");
    assert!(jar.0.keys().eq(["id"]), "{jar:?}");
}

/// As after a move from a store that keeps the whole session in its cookie.
#[tokio::test]
async fn a_long_cookie_of_another_store_leads_to_no_cookie_that_browsers_refuse() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        let mut jar = Jar([("id".to_owned(), "x".repeat(4_080))].into());
        jar.ok(&site, "/set:csrf=1").await;
        assert!(jar.0.iter().all(|(name, value)| name.len() + value.len() <= 4_096));
        assert_eq!(jar.ok(&site, "/get:csrf").await, "1");
    }
}

#[tokio::test]
async fn a_message_after_a_logout_is_in_a_new_session() {
    let [tower, _] = layered_sites().await;
    for logout in ["end", "delete"] {
        let mut jar = Jar::after(&tower, LOGIN).await;
        let mut old = jar.clone();
        jar.ok(&tower, &format!("/get:user/{logout}/set:flash=bye")).await;
        assert_eq!(jar.ok(&tower, "/get:user/get:flash").await, "-bye");
        assert_eq!(old.ok(&tower, "/get:user/get:flash").await, "--");
    }
}

#[tokio::test]
async fn a_slow_change_of_id_does_not_undo_a_logout_that_only_removed_entries() {
    let store = store(&Replica::local().await.unwrap());
    for site in sites(&store, &Setup::new(None)).await {
        let mut jar = Jar::after(&site, LOGIN).await;
        let slow = jar.request(&site, "GET", "/get:user/wait/renew");
        let answer = during(&site, slow, jar.ok(&site, "/clear")).await;
        jar.receive(answer);
        assert_eq!(jar.ok(&site, "/get:user").await, "-");
    }
}

/// The slow request is on another node than the login or logout.
#[tokio::test]
async fn a_read_that_prolongs_the_session_survives_a_logout_and_keeps_a_login() {
    let stores = cluster::<2>().await.unwrap().each_ref().map(ReplicaStore::new);
    for (library, has_layer) in [(0, true), (1, true), (1, false)] {
        let start = async |store| {
            let layer = has_layer.then_some(store);
            sites(store, &Setup { always_saves: true, ..Setup::new(layer) }).await
        };
        let (here, there) = (start(&stores[0]).await, start(&stores[1]).await);
        let (here, there) = (&here[library], &there[library]);
        let mut jar = Jar::after(here, "/set:cart=book").await;
        let slow = jar.request(here, "GET", "/get:cart/wait");
        let answer = during(here, slow, jar.ok(there, LOGIN)).await;
        assert_eq!(jar.receive(answer).0, if has_layer { 200 } else { 500 });
        assert_eq!(jar.ok(here, "/get:user").await, "ada");

        let slow = jar.request(here, "GET", "/get:cart/wait");
        let answer = during(here, slow, jar.ok(there, "/end")).await;
        assert_eq!(jar.receive(answer).0, 200);
        assert_eq!(jar.ok(here, "/get:user").await, "-");
    }
}

#[tokio::test]
async fn clear_works_with_the_cookie_of_an_expired_session() {
    let store = store(&Replica::local().await.unwrap());
    let expiring =
        Site::tower(store.clone(), &Setup { lifetime: Duration::ZERO, ..Setup::new(None) });
    let expired = Jar::after(&expiring, "/set:cart=book").await;
    let plain = Site::tower(store.clone(), &Setup::new(None));
    expired.clone().ok(&plain, "/clear").await;
    let (status, error) = expired.clone().get(&plain, "/clear/set:user=ada/save").await;
    assert!(status == 500 && error.contains("ReplicaStore::layer"), "{error}");

    let layered = Site::tower(store.clone(), &Setup::new(Some(&store)));
    let mut jar = expired.clone();
    jar.ok(&layered, "/clear/set:user=ada").await;
    assert_ne!(jar.0["id"], expired.0["id"]);
    assert_eq!(jar.ok(&layered, "/get:user/get:cart").await, "ada-");
    assert_eq!(expired.clone().ok(&layered, "/get:user/get:cart").await, "--");
}

#[tokio::test]
async fn each_login_gets_a_new_id_under_its_own_user() {
    let node = Replica::local().await.unwrap();
    let [_, plain_actix] = sites(&default_store(&node), &Setup::new(None)).await;
    for site in all_layered_sites(&node).await.into_iter().chain([plain_actix]) {
        let mut jar = Jar::after(&site, "/set:cart=book").await;
        for user in ["ada", "bob"] {
            let mut old = jar.clone();
            jar.ok(&site, &format!("/set:user={user}")).await;
            assert_eq!(old.ok(&site, "/get:user").await, "-");
            assert_eq!(jar.ok(&site, "/get:cart").await, "book");
        }
        assert_eq!(node.end_all("bob").await.unwrap().ended, 1);
        assert_eq!(jar.ok(&site, "/get:user").await, "-");
    }
}

/// The libraries read the system clock, so this test needs real time.
#[tokio::test]
async fn an_upload_keeps_its_session_alive_and_a_poll_does_not() {
    let store = store(&Replica::local().await.unwrap());
    let setup = Setup { lifetime: Duration::seconds(4), ..Setup::new(Some(&store)) };
    let check = async |site: &Site| {
        let mut jar = Jar::after(site, LOGIN).await;
        let upload = jar.request(site, "POST", "/wait/set:file=1");
        let answer = during(site, upload, sleep(std::time::Duration::from_secs(5))).await;
        assert_eq!(jar.receive(answer).0, 200);
        assert_eq!(jar.ok(site, "/get:user/get:file").await, "ada1");
        during(site, jar.request(site, "GET", "/wait"), until_signed_out(&jar, site)).await;
    };
    let [tower, actix] = sites(&store, &setup).await;
    tokio::join!(check(&tower), check(&actix));
}

#[tokio::test]
async fn one_entry_for_each_oauth_state_never_fills_a_session() {
    for site in layered_sites().await {
        let mut jar = Jar::after(&site, "/set:state-0=verifier").await;
        for round in 0..1_000 {
            let path = format!("/set:state-{}=verifier/remove:state-{round}", round + 1);
            assert_eq!(jar.ok(&site, &path).await, "verifier");
        }
    }
}

#[tokio::test]
async fn a_user_with_a_long_name_signs_in_and_is_signed_out() {
    let node = Replica::local().await.unwrap();
    let user = "u".repeat(255);
    for site in sites(&store(&node), &Setup::new(None)).await {
        let mut jar = Jar::after(&site, &format!("/set:user={user}/renew")).await;
        assert_eq!(node.end_all(&user).await.unwrap().ended, 1);
        assert_eq!(jar.ok(&site, "/get:user").await, "-");
    }
}

#[tokio::test]
async fn an_entry_cannot_replace_what_the_store_and_the_nodes_interpret() {
    for site in layered_sites().await {
        let mut jar = Jar::after(&site, LOGIN).await;
        for name in ["replica.expiry", "replica.refresh-token"] {
            assert_eq!(jar.get(&site, &format!("/set:{name}=x")).await.0, 500);
            assert_eq!(jar.ok(&site, "/get:user").await, "ada");
        }
    }
}
