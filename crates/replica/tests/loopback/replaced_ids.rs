//! A change of the id never strands a browser, and a planted id gains nothing (promise P5).

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::header::ACCEPT;
use axum::http::{HeaderName, Response, StatusCode};
use axum::response::Redirect;
use axum::routing::get;
use replica::testing::Browser;
use replica::{Error, Replica, Session, SessionLayer};
use tokio::sync::Barrier;

use crate::cluster::{Cluster, Members};
use crate::support::{
    BrowserExt as _, COUNT, THEME, app, page, set_cookies, until_ready, until_user_has, visited,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_click_on_log_in_shares_the_device_of_the_first() {
    for login in ["/login?user=ada", "/remember"] {
        let cluster = Cluster::start().await;
        let mut other_device = visited(cluster.app(1), login).await;
        let mut browser = visited(cluster.app(1), "/add?k=cart&v=book").await;
        let csrf = browser.ok(cluster.app(1), "/form").await;
        let mut first = browser.clone();
        first.ok(cluster.app(1), login).await;
        cluster.settled().await;
        for app in cluster.apps() {
            let form = browser.expect(app, "/form", StatusCode::OK).await;
            assert_eq!(set_cookies(&form), 0);
            for csrf in [&csrf, form.body()] {
                browser.ok(app, &format!("/submit?csrf={csrf}")).await;
            }
        }
        browser.ok(cluster.app(2), login).await;
        assert_eq!(browser.ok(cluster.app(3), "/whoami").await, "ada");
        assert_eq!(browser.ok(cluster.app(3), "/items?k=cart").await, "book");
        assert_eq!(first.ok(cluster.app(3), "/whoami").await, "ada");
        assert_eq!(other_device.ok(cluster.app(3), "/whoami").await, "ada");
        until_user_has(cluster.node(1), "ada", 2).await;
    }
}

#[tokio::test]
async fn two_sign_ins_that_have_opened_the_same_session_both_succeed() {
    let node = Replica::local().await.unwrap();
    let (app, both_opened) = (app(&node), Arc::new(Barrier::new(2)));
    let login = page(&node, async move |session: Session| {
        both_opened.wait().await;
        session.sign_in("ada")
    });
    let browser = visited(&app, "/incr").await;
    let mut users = Vec::new();
    let (one, two) = tokio::join!(browser.spawn(&login, "/"), browser.spawn(&login, "/"));
    for answer in [one.unwrap(), two.unwrap()] {
        assert_eq!(answer.status(), StatusCode::OK, "{}", answer.body());
        let mut browser = browser.clone();
        browser.store_cookies(&answer);
        users.push(browser.ok(&app, "/whoami").await);
    }
    assert_eq!(users, ["ada", "ada"], "the browser may keep either cookie");
    until_user_has(&node, "ada", 1).await;
}

#[tokio::test]
async fn a_planted_id_neither_reads_nor_ends_nor_forges_after_the_login() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let planted = visited(&app, "/add?k=cart&v=book").await;
    let mut victim = planted.clone();
    victim.ok(&app, "/remember").await;
    let csrf = planted.clone().ok(&app, "/form").await;
    let forged = format!("/submit?csrf={csrf}");
    victim.expect(&app, &forged, StatusCode::FORBIDDEN).await;
    let mut attacker = planted.clone();
    attacker.ok(&app, "/login?user=eve").await;
    assert_eq!(attacker.ok(&app, "/items?k=cart").await, "");
    planted.clone().ok(&app, "/logout").await;
    assert_eq!(victim.ok(&app, "/whoami").await, "ada");
    // Planted again, next to the refresh token.
    node.advance_clock(Duration::from_secs(61));
    victim.cookies.extend(planted.cookies);
    victim.expect(&app, &forged, StatusCode::FORBIDDEN).await;
}

#[tokio::test]
async fn a_form_follows_the_signed_in_device() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    for (start, change, status) in [
        ("/login?user=ada", "/renew", StatusCode::OK),
        ("/remember", "/renew", StatusCode::OK),
        ("/incr", "/renew", StatusCode::FORBIDDEN),
        ("/login?user=ada", "/login?user=ada", StatusCode::FORBIDDEN),
        ("/remember", "/remember", StatusCode::FORBIDDEN),
        ("/login?user=ada", "/logout-others", StatusCode::FORBIDDEN),
        ("/remember", "/logout-others", StatusCode::FORBIDDEN),
    ] {
        let mut browser = visited(&app, start).await;
        let first = browser.ok(&app, "/form").await;
        browser.ok(&app, "/renew").await;
        let second = browser.ok(&app, "/form").await;
        browser.ok(&app, change).await;
        for csrf in [first, second] {
            let answer = browser.get(&app, &format!("/submit?csrf={csrf}")).await;
            assert_eq!(answer.status(), status, "{start} {change}");
        }
    }
}

#[tokio::test]
async fn a_form_in_the_response_that_changes_the_id_is_valid() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let changes: [fn(&Session); 3] =
        [Session::renew, Session::sign_out_others, |session| session.sign_in("ada").unwrap()];
    for start in ["/incr", "/login?user=ada", "/remember"] {
        for (number, change) in changes.into_iter().enumerate() {
            let form = page(&node, async move |session: Session| {
                change(&session);
                session.csrf_token()
            });
            let mut browser = visited(&app, start).await;
            browser.ok(&app, "/renew").await;
            let csrf = browser.ok(&form, "/").await;
            let answer = browser.get(&app, &format!("/submit?csrf={csrf}")).await;
            assert_eq!(answer.status(), StatusCode::OK, "{start} {number}");
        }
    }
}

#[tokio::test]
async fn a_slow_request_with_a_replaced_refresh_token_leaves_the_new_cookies_alone() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let mut browser = visited(&app, "/remember").await;
    browser.cookies.retain(|name, _| name.ends_with("-refresh"));
    let mut slow = browser.clone();
    browser.ok(&app, "/remember").await;
    for path in ["/whoami", "/form", "/incr"] {
        assert_eq!(set_cookies(&slow.get(&app, path).await), 0, "{path}");
    }
}

#[tokio::test]
async fn login_pages_that_edit_the_session_work_with_a_replaced_id() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    let form = async |session: Session| session.add(COUNT, 1).map(|_| session.csrf_token());
    let mut browser = visited(&app, "/incr").await;
    let mut lost = browser.clone();
    lost.ok(&app, "/login?user=ada").await;
    let cookies = browser.cookies.clone();

    let csrf = browser.ok(&page(&node, form), "/").await;
    let wrong_password = async move |session: Session| {
        session.check_csrf(&csrf)?;
        session.set(THEME, "Wrong password")?;
        Ok::<_, Error>(Redirect::to("/login"))
    };
    let answer = browser.expect(&page(&node, wrong_password), "/", StatusCode::SEE_OTHER).await;
    assert!(!answer.headers().contains_key("replica-ack"), "nothing was stored");
    let counts_attempt =
        async |session: Session| session.add(COUNT, 1).map(|_| StatusCode::UNAUTHORIZED);
    browser.expect(&page(&node, counts_attempt), "/", StatusCode::UNAUTHORIZED).await;
    let any_page = Request::get("/incr").header(ACCEPT, "text/html,*/*;q=0.8");
    assert_eq!(browser.send(&app, any_page.body(Body::empty()).unwrap()).await.status(), 200);
    // A script learns that its edit is lost, and can send it again with the new cookies.
    browser.expect(&app, "/incr", StatusCode::GONE).await;

    assert_eq!(browser.cookies, cookies);
    assert_eq!(lost.ok(&app, "/count").await, "1", "no edit reaches the successor");
    browser.ok(&app, "/login?user=ada").await;
    assert_eq!(browser.ok(&app, "/whoami").await, "ada");
}

#[tokio::test]
async fn a_client_with_a_header_that_lost_its_new_id_signs_in_at_once() {
    const HEADER: HeaderName = HeaderName::from_static("x-session");
    let node = Replica::local().await.unwrap();
    let handler = async |session: Session, Path(action): Path<String>| {
        match action.as_str() {
            "count" => drop(session.add(COUNT, 1)?),
            "login" => session.sign_in("ada")?,
            "renew" => session.renew(),
            _ => {}
        }
        Ok::<_, Error>(format!("{} {}", session.is_signed_in(), session.count(COUNT)?))
    };
    let app = Router::new().route("/{action}", get(handler));
    let app = app.layer(SessionLayer::new(&node).session_header(HEADER));
    let ask = async |path: &str, value: &str| {
        let request = Request::get(path).header(HEADER, value).body(Body::empty()).unwrap();
        Browser::default().send(&app, request).await
    };
    let value_of = |answer: Response<String>| answer.headers()[HEADER].to_str().unwrap().to_owned();
    let mut held = value_of(ask("/count", "").await);
    for change in ["/login", "/renew"] {
        let lost = value_of(ask(change, &held).await);
        for (path, status) in [("/read", StatusCode::OK), ("/count", StatusCode::GONE)] {
            let answer = ask(path, &held).await;
            assert_eq!((answer.status(), answer.headers().get(HEADER)), (status, None), "{change}");
        }
        held = value_of(ask("/login", &held).await);
        assert_eq!(ask("/read", &held).await.body(), "true 1", "{change}");
        // A second login shares the device of the first, and replaces that of a renewal.
        let expected = if change == "/login" { "true 1" } else { "false 0" };
        assert_eq!(ask("/read", &lost).await.body(), expected, "{change}");
    }
}

/// A page that release 0.3.0 has rendered may have such a token.
#[tokio::test]
async fn a_form_with_only_the_first_part_of_its_token_is_valid() {
    let mut cluster = Cluster::new(Members::Fixed, 3, "");
    for number in [1, 2] {
        cluster.start_node(number).await;
    }
    until_ready(cluster.node(1)).await;
    let app = cluster.app(1);
    let mut browser = visited(app, "/remember").await;
    let token = browser.ok(app, "/form").await;
    let (first_part, _) = token.split_once('.').unwrap();
    browser.ok(app, &format!("/submit?csrf={first_part}")).await;
    browser.expect(app, "/submit?csrf=x.x", StatusCode::FORBIDDEN).await;
}
