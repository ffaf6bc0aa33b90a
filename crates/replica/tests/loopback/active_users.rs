//! A user who keeps coming stays signed in, and no time is shortened in silence.

use std::time::Duration;

use axum::Router;
use axum::http::HeaderName;
use axum::routing::get;
use replica::testing::{Browser, cluster};
use replica::{Error, RefreshError, Replica, Session, SessionLayer, SignIn};

use crate::cluster::Cluster;
use crate::log::Log;
use crate::support::{
    BrowserExt as _, MONTH, advance_clocks, app, page, reopen, request, set_cookies, signed_in,
    visited,
};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3_600);
const WEEK: Duration = DAY.saturating_mul(7);
const YEAR: Duration = DAY.saturating_mul(365);

fn login(node: &Replica, options: SignIn) -> Router {
    page(node, async move |session: Session| session.sign_in_with("ada", options))
}

fn rolling() -> SignIn {
    SignIn::new().remember_rolling(2 * WEEK)
}

fn close(browser: &mut Browser) {
    browser.cookies.retain(|name, _| name.ends_with("-refresh"));
}

async fn visit_weekly(browser: &mut Browser, nodes: &[Replica], weeks: usize) {
    let apps = Vec::from_iter(nodes.iter().map(app));
    for week in 0..weeks {
        close(browser);
        advance_clocks(nodes, WEEK.as_secs()).await;
        assert_eq!(browser.ok(&apps[week % apps.len()], "/whoami").await, "ada", "week {week}");
    }
}

#[tokio::test]
async fn a_weekly_visitor_is_signed_in_after_a_year_but_not_after_a_longer_pause() {
    let nodes: [Replica; 3] = cluster().await.unwrap();
    let mut browser = Browser::default();
    let answer = browser.get(&login(&nodes[0], rolling()), "/").await;
    let cookie = answer.headers()["set-cookie"].to_str().unwrap();
    let max_age: u64 = cookie.split_once("Max-Age=").unwrap().1.parse().unwrap();
    assert!(max_age.abs_diff((2 * WEEK + MONTH).as_secs()) < DAY.as_secs(), "{cookie}");
    visit_weekly(&mut browser, &nodes, 53).await;
    // A new password replaces the refresh token.
    browser.ok(&app(&nodes[0]), "/logout-others").await;
    visit_weekly(&mut browser, &nodes, 6).await;
    assert_eq!(nodes[0].sessions_of("ada").await.unwrap().len(), 1);
    advance_clocks(&nodes, (2 * WEEK + DAY).as_secs()).await;
    assert_eq!(browser.ok(&app(&nodes[1]), "/whoami").await, "nobody");
}

#[tokio::test]
async fn every_ending_holds_for_a_rolling_login_that_is_older_than_30_days() {
    let nodes: [Replica; 3] = cluster().await.unwrap();
    let apps = nodes.each_ref().map(app);
    for ending in ["logout", "end_all", "end_one", "theft"] {
        let mut browser = visited(&login(&nodes[0], rolling()), "/").await;
        let mut thief = browser.clone();
        visit_weekly(&mut browser, &nodes, 7).await;
        match ending {
            "logout" => drop(browser.clone().ok(&apps[1], "/logout").await),
            "end_all" => assert_eq!(nodes[0].end_all("ada").await.unwrap().ended, 1),
            "end_one" => {
                let device = nodes[0].sessions_of("ada").await.unwrap()[0].handle;
                assert!(nodes[0].end_one("ada", device).await.unwrap());
            }
            _ => assert_eq!(thief.ok(&apps[1], "/whoami").await, "nobody"),
        }
        for pause in [Duration::ZERO, WEEK] {
            advance_clocks(&nodes, pause.as_secs()).await;
            for app in &apps {
                assert_eq!(browser.clone().ok(app, "/whoami").await, "nobody", "{ending}");
            }
        }
    }
}

#[tokio::test]
async fn reads_and_writes_of_one_long_session_renew_a_rolling_login() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let options = rolling().idle_timeout(MONTH).absolute_timeout(MONTH);
    let mut browser = visited(&login(&node, options), "/").await;
    for path in ["/whoami", "/incr"] {
        for _ in 0..4 {
            node.advance_clock(WEEK);
            browser.ok(&app, path).await;
        }
        close(&mut browser);
        assert_eq!(browser.ok(&app, "/whoami").await, "ada", "{path}");
    }
}

#[tokio::test]
async fn each_exchange_renews_a_rolling_refresh_token_and_no_other() {
    let node = Replica::local().await.unwrap();
    let mut rolling = node.create_rolling_refresh_token("ada", 10 * DAY, "phone").await.unwrap();
    let mut fixed = node.create_refresh_token("ada", 10 * DAY, "tablet").await.unwrap();
    node.advance_clock(WEEK);
    fixed = node.refresh(&fixed.secret()).await.unwrap().token;
    for _ in 0..53 {
        rolling = node.refresh(&rolling.secret()).await.unwrap().token;
        node.advance_clock(WEEK);
        let refused = node.refresh(&fixed.secret()).await.unwrap_err();
        assert!(matches!(refused, Error::Refresh(RefreshError::Ended)), "{refused}");
    }
}

#[tokio::test]
async fn each_shortened_time_is_logged_once_with_its_remedy() {
    let plain = SignIn::new();
    for (options, warning) in [
        (plain.idle_timeout(2 * WEEK), "cut to 1day: the session ends at its absolute timeout"),
        (plain.absolute_timeout(YEAR), "cut to 30days: for longer logins"),
        (plain.remember(YEAR), "cut to 30days: let each use renew it"),
        (plain.remember_rolling(YEAR), "cut to 30days: ask for at most"),
    ] {
        let node = Replica::local().await.unwrap();
        let log = Log::start();
        let longest = plain.idle_timeout(MONTH).absolute_timeout(MONTH).remember(MONTH);
        for granted in [longest, plain.absolute_timeout(MINUTE), rolling()] {
            visited(&login(&node, granted), "/").await.ok(&app(&node), "/logout-others").await;
        }
        assert_eq!(log.count("is cut to"), 0);
        for _ in 0..2 {
            visited(&login(&node, options), "/").await;
            assert_eq!((log.count(warning), log.count("is cut to")), (1, 1), "{warning}");
        }
    }
}

#[tokio::test]
async fn times_that_are_shortened_outside_of_a_login_are_logged_too() {
    let node = Replica::local().await.unwrap();
    let log = Log::start();
    let session = signed_in(&node, "ada").await;
    session.set_idle_timeout(WEEK);
    session.save().await.unwrap();
    assert_eq!(log.count("set_absolute_timeout"), 1);
    node.create_refresh_token("ada", YEAR, "phone").await.unwrap();
    assert_eq!(log.count("create_rolling_refresh_token"), 1);
}

#[tokio::test]
async fn one_line_lets_pages_without_a_session_keep_their_user_signed_in() {
    let node = Replica::local().await.unwrap();
    let routes = Router::new()
        .route("/", get(async || "about us"))
        .route("/poll", get(async |session: Session| session.do_not_prolong()));
    let default = SessionLayer::new(&node);
    let prolonging = default.clone().prolong_on_every_request();
    let for_api = prolonging.clone().session_header(HeaderName::from_static("x-session"));
    for (case, app, path, stays) in [
        ("default", routes.clone().layer(default.clone()), "/", false),
        ("cookies", routes.clone().layer(prolonging.clone()), "/", true),
        ("poll", routes.clone().layer(prolonging.clone()), "/poll", false),
        ("nested", routes.clone().layer(prolonging).layer(default), "/", true),
        ("header", routes.layer(for_api), "/", true),
    ] {
        let session = signed_in(&node, "ada").await;
        let header = [session.id().unwrap().to_cookie(), session.token().unwrap()].join(".");
        let mut browser = Browser::with_session(&session);
        for _ in 0..4 {
            node.advance_clock(20 * MINUTE);
            let answer = browser.send(&app, request("GET", path, &[("x-session", &header)])).await;
            assert_eq!(set_cookies(&answer), 0, "{case}");
        }
        assert_eq!(reopen(&node, &session).await.is_signed_in(), stays, "{case}");
    }
}

#[tokio::test]
async fn a_page_without_a_session_prolongs_it_on_a_node_without_a_copy() {
    // With this timeout, a use is recorded every 5 s.
    let settings = "replication.mode = 'primary-backup'\nsession.idle_timeout = '100s'";
    let cluster = Cluster::agreed(3, settings).await;
    // All sessions of a user have the same two owners.
    let visitors = cluster.nodes().map(async |node| {
        let session = signed_in(node, "ada").await;
        let later = session.expires().unwrap() + Duration::from_secs(5);
        let layer = SessionLayer::new(node).prolong_on_every_request();
        let app = Router::new().fallback(async || ()).layer(layer);
        while reopen(node, &session).await.expires().unwrap() < later {
            Browser::with_session(&session).ok(&app, "/").await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    let all = futures_util::future::join_all(visitors);
    tokio::time::timeout(MINUTE, all).await.expect("each node records a use");
}

#[tokio::test]
async fn pages_without_a_session_can_renew_a_rolling_login() {
    let node = Replica::local().await.unwrap();
    let layer = SessionLayer::new(&node).prolong_on_every_request();
    let articles = Router::new().fallback(async || ()).layer(layer);
    let mut browser = visited(&login(&node, rolling()), "/").await;
    close(&mut browser);
    for _ in 0..4 {
        node.advance_clock(WEEK);
        browser.ok(&articles, "/").await;
    }
    assert_eq!(browser.ok(&app(&node), "/whoami").await, "ada");
}

#[tokio::test]
async fn a_request_sees_the_expiry_that_it_gives_its_session() {
    let prolongs: fn(&Session) = |_| {};
    let polls: fn(&Session) = Session::do_not_prolong;
    let shortens: fn(&Session) = |session| session.set_idle_timeout(5 * MINUTE);
    let limits: fn(&Session) = |session| session.set_absolute_timeout(2 * MINUTE);
    for (handler, minutes) in [(prolongs, 50), (polls, 30), (shortens, 25), (limits, 22)] {
        let node = Replica::local().await.unwrap();
        let countdown = page(&node, async move |session: Session| {
            handler(&session);
            let life = session.expires().unwrap().duration_since(session.created().unwrap());
            (life.unwrap().as_secs() / 60).to_string()
        });
        let session = signed_in(&node, "ada").await;
        node.advance_clock(20 * MINUTE);
        // Outside of a request, opening a session is no use of it.
        assert_eq!(reopen(&node, &session).await.expires(), session.expires());
        assert_eq!(Browser::with_session(&session).ok(&countdown, "/").await, minutes.to_string());
    }
}
