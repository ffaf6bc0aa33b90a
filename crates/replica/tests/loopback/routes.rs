//! The cookie that tells a load balancer which node has a session.

use axum::Router;
use axum::http::HeaderName;
use axum::http::header::{CACHE_CONTROL, SET_COOKIE};
use axum::routing::get;
use replica::testing::Browser;
use replica::{Config, Replica, Session, SessionLayer};

use crate::cluster::Cluster;
use crate::support::{
    BrowserExt as _, CROSS_SITE, app, open, page, request, set_cookies, until, visited,
};

const ROUTED: &str = "session.cookie.route_name = 'route'";
const USERS: usize = 90;

async fn lone_node() -> (Replica, Router) {
    let node = Replica::local_with(ROUTED).await.unwrap();
    let app = app(&node);
    (node, app)
}

/// The number of the node that the cookie names.
fn route(browser: &Browser) -> usize {
    browser.cookies["route"].strip_prefix('n').unwrap().parse().unwrap()
}

/// Visitors who begin anonymous on n1. Their logins there move the sessions.
async fn users(cluster: &Cluster) -> Vec<Browser> {
    let mut browsers = Vec::new();
    for number in 0..USERS {
        let mut browser = visited(cluster.app(1), "/incr").await;
        browser.ok(cluster.app(1), &format!("/login?user=u{number}")).await;
        browsers.push(browser);
    }
    browsers
}

/// All browsers visit `app`. Returns how many of them each node has afterwards.
async fn shares_after_visit(app: &Router, browsers: &mut [Browser]) -> [usize; 3] {
    let mut shares = [0; 3];
    for browser in browsers {
        browser.ok(app, "/count").await;
        shares[route(browser) - 1] += 1;
    }
    shares
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_lead_to_copies_and_spread_evenly_also_after_a_restart() {
    let settings = format!("{ROUTED}\nreplication.mode = 'primary-backup'");
    let mut cluster = Cluster::agreed(3, &settings).await;
    let mut browsers = users(&cluster).await;
    cluster.settled().await;
    let detours = ["fetches", "forwarded"].map(|name| cluster.counted(name));
    for browser in &mut browsers {
        assert_eq!(browser.ok(cluster.app(route(browser)), "/incr").await, "2");
    }
    assert_eq!(["fetches", "forwarded"].map(|name| cluster.counted(name)), detours);
    let shares = shares_after_visit(cluster.app(1), &mut browsers).await;
    assert!(shares.iter().all(|share| *share >= USERS / 4), "{shares:?}");

    cluster.node(3).drain_on(async {}).await;
    until("n3 leaves", || cluster.node(1).status().members.iter().any(|it| it.leaving)).await;
    assert_eq!(shares_after_visit(cluster.app(1), &mut browsers).await[2], 0);
    cluster.stop(3).await;
    cluster.start_node(3).await;
    cluster.ready().await;
    assert_eq!(shares_after_visit(cluster.app(1), &mut browsers).await, shares);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fixed_member_loses_its_routes_when_it_drains_or_crashes() {
    let mut cluster = Cluster::start_with(ROUTED).await;
    let mut browsers = users(&cluster).await;
    assert!(!shares_after_visit(cluster.app(1), &mut browsers).await.contains(&0));
    cluster.crash(2);
    for node in cluster.nodes() {
        until("n2 is down", || node.status().peers.iter().any(|peer| !peer.reachable)).await;
    }
    assert_eq!(shares_after_visit(cluster.app(1), &mut browsers).await[1], 0);
    cluster.node(3).drain_on(async {}).await;
    for number in [3, 1] {
        assert_eq!(shares_after_visit(cluster.app(number), &mut browsers).await, [USERS, 0, 0]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_are_off_by_default_and_nodes_may_differ_in_that() {
    let mut cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/login?user=ada").await;
    assert!(!browser.cookies.contains_key("route"));
    cluster.extra = ROUTED.to_owned();
    cluster.restart(3).await;
    cluster.settled().await;
    for node in cluster.nodes() {
        until("it has all settings", || {
            node.status().members.iter().all(|it| it.release.is_some())
        })
        .await;
        assert_eq!(node.status().differing_settings, [""; 0]);
    }
    browser.ok(cluster.app(3), "/count").await;
    assert!(browser.cookies.contains_key("route"));
}

#[tokio::test]
async fn only_a_wrong_route_is_sent_again_and_no_cache_stores_it() {
    let (node, app) = lone_node().await;
    let cached = page(&node, async |_: Session| [(CACHE_CONTROL, "max-age=60")]);
    let mut browser = visited(&app, "/login?user=ada").await;
    let expected = format!("route={}; HttpOnly; SameSite=Lax; Path=/", node.name());
    for wrong in [None, Some(""), Some("n9"), Some("\"ü<b>"), Some(&"x".repeat(4_000))] {
        match wrong {
            Some(value) => browser.cookies.insert("route".to_owned(), value.to_owned()),
            None => browser.cookies.remove("route"),
        };
        assert_eq!(browser.clone().ok(&app, "/whoami").await, "ada");
        let corrected = browser.get(&cached, "/").await;
        assert_eq!(corrected.headers()[SET_COOKIE], expected);
        assert_eq!(corrected.headers()[CACHE_CONTROL], "no-store");
        let next = browser.get(&cached, "/").await;
        assert_eq!(set_cookies(&next), 0);
        assert_eq!(next.headers()[CACHE_CONTROL], "max-age=60");
    }
    let of_another_path = request("GET", "/", &[("cookie", "route=n9")]);
    assert_eq!(set_cookies(&browser.send(&cached, of_another_path).await), 0);
}

#[tokio::test]
async fn the_route_begins_and_ends_with_the_session() {
    let (_node, app) = lone_node().await;
    assert_eq!(set_cookies(&Browser::default().get(&app, "/whoami").await), 0);
    let mut browser = visited(&app, "/login?user=ada").await;
    let mut copy = browser.clone();
    assert!(copy.cookies.contains_key("route"));
    browser.ok(&app, "/logout").await;
    assert!(browser.cookies.is_empty(), "{browser:?}");
    copy.ok(&app, "/whoami").await;
    assert!(!copy.cookies.contains_key("route"));
}

#[tokio::test]
async fn requests_that_lack_the_session_of_their_browser_leave_its_route() {
    let (_node, app) = lone_node().await;
    let mut late = visited(&app, "/incr").await;
    late.clone().ok(&app, "/login?user=ada").await;
    late.ok(&app, "/whoami").await;
    assert!(late.cookies.contains_key("route"));
    let mut guest = Browser::default();
    guest.send(&open(app), request("POST", "/form", &[CROSS_SITE])).await;
    assert_eq!(Vec::from_iter(guest.cookies.keys()), ["session~guest"]);
}

#[tokio::test]
async fn each_application_has_its_own_route() {
    let (node, shop) = lone_node().await;
    let mut browser = visited(&shop, "/login?user=ada").await;
    browser.ok(&app(&node.namespace("admin")), "/login?user=ada").await;
    browser.ok(&shop, "/logout").await;
    assert_eq!(browser.cookies["route.admin"], node.name());
    assert!(!browser.cookies.contains_key("route"));
}

#[tokio::test]
async fn a_client_with_a_session_header_gets_no_route() {
    let (node, _) = lone_node().await;
    let layer = SessionLayer::new(&node).session_header(HeaderName::from_static("x-session"));
    let api = Router::new().route("/", get(async |session: Session| session.sign_in("ada")));
    assert!(visited(&api.layer(layer), "/").await.cookies.is_empty());
}

#[test]
fn the_route_cannot_take_the_name_of_another_cookie() {
    for name in ["session", "session-token", "session-refresh", "sid", "sid-token", "a;b", ""] {
        let text = format!(
            "cluster = {{ name = 'shop', seeds = [] }}\n\
             session.cookie = {{ former_name = 'sid', route_name = '{name}' }}"
        );
        let error = Config::from_toml(&text, "").unwrap_err().to_string();
        assert!(error.contains(&format!("route_name = {name:?} must be")), "{error}");
    }
}
