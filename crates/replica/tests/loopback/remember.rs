//! "Stay signed in", refresh tokens and events (promise P12).

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::http::StatusCode;
use replica::testing::Browser;
use replica::{EndReason, Error, RefreshError, Replica, Session, SessionEventKind, SessionId};

use crate::cluster::Cluster;
use crate::support::{
    BrowserExt as _, MONTH, advance_clocks, app, page, signed_in, until, until_user_has, visited,
};

/// The name of the cookie, with the default configuration of tests.
const COOKIE: &str = "session-refresh";

async fn not_found(session: Session) -> StatusCode {
    assert!(session.is_signed_in());
    StatusCode::NOT_FOUND
}

/// Three nodes, and a browser that ada has asked to remember her.
async fn remembered() -> ([Replica; 3], [Router; 3], Browser) {
    let nodes = replica::testing::cluster().await.unwrap();
    let apps = nodes.each_ref().map(app);
    let browser = visited(&apps[0], "/remember").await;
    assert!(browser.cookies.contains_key(COOKIE), "{:?}", browser.cookies.keys());
    (nodes, apps, browser)
}

/// The browser was closed: the cookies of the session are gone.
fn close(browser: &mut Browser) {
    browser.cookies.retain(|name, _| name == COOKIE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remembered_visitor_is_signed_in_again_on_any_node_until_a_sign_out() {
    let (nodes, apps, mut browser) = remembered().await;
    for index in [1, 2, 0] {
        close(&mut browser);
        let before = browser.cookies.clone();
        nodes.iter().for_each(|node| node.advance_clock(Duration::from_secs(31)));
        browser.expect(&page(&nodes[index], not_found), "/", StatusCode::NOT_FOUND).await;
        assert_ne!(browser.cookies.get(COOKIE), before.get(COOKIE), "it has a successor");
        assert_eq!(browser.ok(&apps[index], "/whoami").await, "ada");
    }
    // The browser restores its tabs. They get one session.
    close(&mut browser);
    for tab in apps.each_ref().map(|app| browser.spawn(app, "/whoami")) {
        let answer = tab.await.unwrap();
        assert_eq!(answer.body(), "ada");
        browser.store_cookies(&answer);
    }
    until_user_has(&nodes[1], "ada", 1).await;
    assert_eq!(nodes[1].sessions_of("ada").await.unwrap()[0].label.as_deref(), Some("laptop"));

    let thief = browser.clone();
    browser.ok(&apps[1], "/logout").await;
    assert!(!browser.cookies.contains_key(COOKIE));
    for app in &apps {
        assert_eq!(thief.clone().ok(app, "/whoami").await, "nobody");
    }
}

/// A refused form leaves the refresh token as it was, so the next session has the same id.
// Tests rule creator-sets-header (A5).
#[tokio::test]
async fn a_resumed_session_outlasts_an_expired_copy_with_its_id() {
    let (nodes, apps, mut browser) = remembered().await;
    let has_only_token = |node: &Replica| node.status().sessions == 1;
    close(&mut browser);
    advance_clocks(&nodes, 3_600).await;
    until("the first session expires", || nodes.iter().all(has_only_token)).await;
    browser.expect(&apps[0], "/submit?csrf=x", StatusCode::FORBIDDEN).await;
    until("n3 has the second session", || nodes[2].status().sessions == 2).await;

    // A node whose clock is wrong forgets no session.
    advance_clocks(&nodes[..2], 3_600).await;
    until("the second session expires", || nodes[..2].iter().all(has_only_token)).await;
    until("n3 doubts its clock", || nodes[2].status().clock_fault).await;
    assert_eq!(nodes[2].status().sessions, 2);

    assert_eq!(browser.ok(&apps[0], "/whoami").await, "ada");
    let id = browser.cookies["session"].clone();
    for (count, app) in (1..).zip(apps.iter().rev()) {
        assert_eq!(browser.ok(app, "/incr").await, count.to_string());
    }
    assert_eq!(browser.cookies["session"], id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ending_the_session_elsewhere_forgets_the_device() {
    let (nodes, apps, mut browser) = remembered().await;
    until_user_has(&nodes[1], "ada", 1).await;
    let listed = nodes[1].sessions_of("ada").await.unwrap();
    assert!(nodes[1].end_one("ada", listed[0].handle).await.unwrap());
    for app in &apps {
        let mut browser = browser.clone();
        close(&mut browser);
        assert_eq!(browser.ok(app, "/whoami").await, "nobody");
        assert!(!browser.cookies.contains_key(COOKIE), "the cookie is deleted");
    }
    // After a while without a session, the token itself is in the list.
    browser.ok(&apps[0], "/remember").await;
    close(&mut browser);
    nodes.iter().for_each(|node| node.advance_clock(Duration::from_secs(3_600)));
    until_user_has(&nodes[2], "ada", 1).await;
    let listed = nodes[2].sessions_of("ada").await.unwrap();
    assert_eq!(listed[0].label.as_deref(), Some("laptop"));
    assert!(nodes[2].end_one("ada", listed[0].handle).await.unwrap());
    assert_eq!(browser.ok(&apps[1], "/whoami").await, "nobody");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_sign_in_replaces_what_is_remembered() {
    let (_nodes, apps, mut browser) = remembered().await;
    let mut old = browser.clone();
    // The other devices are forgotten, this one is not.
    browser.ok(&apps[1], "/logout-others").await;
    close(&mut old);
    assert_eq!(old.ok(&apps[2], "/whoami").await, "nobody");
    assert_eq!(browser.ok(&apps[2], "/whoami").await, "ada");
    close(&mut browser);
    assert_eq!(browser.ok(&apps[2], "/whoami").await, "ada");

    browser.ok(&apps[2], "/login?user=bob").await;
    assert_eq!(browser.ok(&apps[0], "/whoami").await, "bob");
    close(&mut browser);
    assert_eq!(browser.ok(&apps[0], "/whoami").await, "nobody", "and not ada");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refresh_token_has_one_successor_on_any_node() {
    let nodes: [Replica; 3] = replica::testing::cluster().await.unwrap();
    let first = nodes[0].create_refresh_token("ada", MONTH, "phone").await.unwrap();
    let first = first.secret();
    // Parallel requests on different nodes.
    let (one, two) = tokio::join!(nodes[1].refresh(&first), nodes[2].refresh(&first));
    let (one, two) = (one.unwrap(), two.unwrap());
    assert_eq!((one.user.as_str(), one.label.as_deref()), ("ada", Some("phone")));
    let secret = |text: &str| text.split('.').nth(1).unwrap().to_owned();
    assert_eq!(secret(&one.token.secret()), secret(&two.token.secret()));
    // Its first part is in pages. It must not be a session id, and knowing it is not enough to end
    // a session.
    let (handle, rest) = first.split_once('.').unwrap();
    assert!(handle.parse::<SessionId>().is_err());
    let (secret, signed) = rest.split_once('.').unwrap();
    for forged in [format!("{handle}.{secret}.x"), format!("{}.{secret}.{signed}", &handle[1..])] {
        nodes[1].end_refresh_token(&forged).await.unwrap();
        let refused = nodes[1].refresh(&forged).await.unwrap_err();
        assert!(matches!(refused, Error::Refresh(RefreshError::Ended)), "{refused}");
    }

    nodes.iter().for_each(|node| node.advance_clock(Duration::from_secs(31)));
    let next = nodes[0].refresh(&one.token.secret()).await.unwrap();
    let refused = nodes[1].refresh(&first).await.unwrap_err();
    assert!(matches!(refused, Error::Refresh(RefreshError::Reused)), "{refused}");
    for node in &nodes {
        let refused = node.refresh(&next.token.secret()).await.unwrap_err();
        assert!(matches!(refused, Error::Refresh(RefreshError::Ended)), "{refused}");
        assert!(node.is_signed_out("ada", next.token.handle(), SystemTime::now()).await.unwrap());
    }
    let other = nodes[1].create_refresh_token("ada", MONTH, "phone").await.unwrap();
    let issued = SystemTime::now();
    assert!(!nodes[2].is_signed_out("ada", other.handle(), issued).await.unwrap());
    nodes[0].end_all("ada").await.unwrap();
    for node in &nodes {
        assert!(node.is_signed_out("ada", other.handle(), issued).await.unwrap());
        assert!(node.refresh(&other.secret()).await.is_err());
    }
}

/// The limit is about devices: neither the token nor the many sessions of one device count.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remembered_device_counts_once() {
    for at_max in ["end-oldest", "refuse"] {
        let limit = format!("session = {{ max_per_user = 2, at_max = \"{at_max}\" }}");
        let cluster = Cluster::agreed(2, &limit).await;
        let apps = [cluster.app(1), cluster.app(2)];
        let mut browsers = [Browser::default(), Browser::default()];
        for _ in 0..3 {
            for (app, browser) in apps.iter().zip(&mut browsers) {
                browser.cookies.retain(|name, _| name.ends_with("-refresh"));
                let path = if browser.cookies.is_empty() { "/remember" } else { "/whoami" };
                browser.ok(app, path).await;
            }
        }
        for browser in &mut browsers {
            assert_eq!(browser.ok(apps[0], "/whoami").await, "ada", "{at_max}");
        }
        let third = Browser::default().get(apps[0], "/remember").await;
        let oldest = browsers[0].ok(apps[0], "/whoami").await;
        let expected = if at_max == "refuse" { (409, "ada") } else { (200, "nobody") };
        assert_eq!((third.status().as_u16(), oldest.as_str()), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_event_is_reported_on_one_node() {
    let nodes: [Replica; 3] = replica::testing::cluster().await.unwrap();
    let (sender, mut events) = tokio::sync::mpsc::unbounded_channel();
    for node in &nodes {
        let (mut reported, sender) = (node.events(), sender.clone());
        tokio::spawn(async move {
            while let Some(event) = reported.next().await {
                let _ = sender.send(event);
            }
        });
    }
    let mut expected = BTreeMap::new();
    for (number, node) in nodes.iter().enumerate() {
        let user = format!("user {number}");
        let session = signed_in(node, &user).await;
        let first = session.handle().unwrap();
        session.renew();
        session.save().await.unwrap();
        let second = session.handle().unwrap();
        session.sign_out();
        session.save().await.unwrap();
        let changes = [
            (first, SessionEventKind::SignedIn, EndReason::Rotated),
            (second, SessionEventKind::Renewed, EndReason::Logout),
        ];
        for (handle, began, ended) in changes {
            expected.insert(format!("{handle}-created"), (user.clone(), began));
            let ended = SessionEventKind::Ended(ended);
            expected.insert(format!("{handle}-ended"), (user.clone(), ended));
        }
    }
    let handle = signed_in(&nodes[0], "ada").await.handle().unwrap();

    let ada = "ada".to_owned();
    expected.insert(format!("{handle}-created"), (ada.clone(), SessionEventKind::SignedIn));
    expected.insert(format!("{handle}-expired"), (ada, SessionEventKind::Expired));
    while !expected.is_empty() {
        if expected.len() == 1 {
            nodes.iter().for_each(|node| node.advance_clock(Duration::from_secs(60)));
        }
        let wait = tokio::time::timeout(Duration::from_millis(100), events.recv());
        let Ok(Some(event)) = wait.await else { continue };
        let (user, kind) = expected.remove(&event.id()).expect("each event is reported once");
        assert_eq!((event.user.unwrap().as_str(), event.kind), (&*user, kind));
    }
}

#[tokio::test]
async fn answers_that_cross_an_exchange_may_be_stored_in_any_order() {
    let node = Replica::local().await.unwrap();
    let refresh_after = async |seconds, token: &str| {
        node.advance_clock(Duration::from_secs(seconds));
        node.refresh(token).await.map(|refreshed| refreshed.token.secret())
    };
    let first = node.create_refresh_token("ada", MONTH, "phone").await.unwrap().secret();
    let second = refresh_after(0, &first).await.unwrap();
    let earlier = refresh_after(25, &second).await.unwrap();
    let later = refresh_after(6, &second).await.unwrap();
    refresh_after(0, &later).await.unwrap();
    let third = refresh_after(3_600, &earlier).await.unwrap();
    // If that was a thief, the next exchange shows it.
    refresh_after(0, &third).await.unwrap();
    let refused = refresh_after(31, &later).await.unwrap_err();
    assert!(matches!(refused, Error::Refresh(RefreshError::Reused)), "{refused}");
}

#[tokio::test]
async fn a_browser_that_stores_the_earlier_of_two_refreshes_last_stays_signed_in() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    for pause in [0, 40, 3_600] {
        let mut browser = visited(&app, "/remember").await;
        close(&mut browser);
        browser.ok(&app, "/whoami").await;
        close(&mut browser);
        node.advance_clock(Duration::from_secs(25));
        let earlier = browser.clone().get(&app, "/whoami").await;
        node.advance_clock(Duration::from_secs(6));
        browser.ok(&app, "/whoami").await;
        browser.store_cookies(&earlier);
        for seconds in [pause, 3_600] {
            node.advance_clock(Duration::from_secs(seconds));
            assert_eq!(browser.ok(&app, "/whoami").await, "ada", "{pause}, {seconds}");
        }
    }
}

#[tokio::test]
async fn a_logout_of_an_access_token_outlives_a_restart_without_a_log() {
    let node = Replica::local().await.unwrap();
    let token = node.create_refresh_token("ada", MONTH, "phone").await.unwrap();
    let issued = SystemTime::now();
    assert!(!node.is_signed_out("ada", token.handle(), issued).await.unwrap());
    node.end_refresh_token(&token.secret()).await.unwrap();
    node.stop().await.unwrap();
    let restarted = Replica::local().await.unwrap();
    assert!(restarted.is_signed_out("ada", token.handle(), issued).await.unwrap());
}
