//! At the limit of devices, a double click without a session displaces nobody (promise P12).

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use futures_util::future::join_all;
use replica::Replica;
use replica::testing::Browser;

use crate::cluster::Cluster;
use crate::support::{BrowserExt as _, SAME_ORIGIN, app, request, until_user_has, visited};

/// Sends a login of ada from a real browser.
async fn click(browser: &Browser, app: &Router, path: &str) -> Browser {
    let mut browser = browser.clone();
    browser.send(app, request("GET", path, &[SAME_ORIGIN])).await;
    browser
}

async fn are_signed_in<const N: usize>(app: &Router, browsers: [&Browser; N]) -> [bool; N] {
    let ask = async |browser: &Browser| browser.clone().ok(app, "/whoami").await == "ada";
    join_all(browsers.map(ask)).await.try_into().unwrap()
}

// Tests rule session-limit (D9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_double_click_without_a_live_session_displaces_no_other_device() {
    for at_max in ["end-oldest", "refuse"] {
        let settings = format!("session = {{ max_per_user = 2, at_max = '{at_max}' }}");
        let cluster = Cluster::start_with(&settings).await;
        let [one, two, three] = [1, 2, 3].map(|number| cluster.app(number));
        let signed_out = visited(one, "/login?user=ada").await;
        signed_out.clone().ok(one, "/logout").await;
        for browser in [Browser::default(), signed_out] {
            for (path, is_parallel) in
                [("/login?user=ada", false), ("/login?user=ada", true), ("/remember", false)]
            {
                let mut phone = click(&Browser::default(), one, path).await;
                phone.ok(one, "/incr").await;
                cluster.settled().await;
                let first = click(&browser, two, path);
                let second = click(&browser, three, path);
                let (first, second) = if is_parallel {
                    tokio::join!(first, second)
                } else {
                    (first.await, second.await)
                };
                let found = are_signed_in(one, [&phone, &first, &second]).await;
                let is_reversed = is_parallel && found == [true, true, false];
                assert!(found == [true, false, true] || is_reversed, "{at_max} {path}: {found:?}");
                until_user_has(cluster.node(1), "ada", 2).await;
                cluster.node(1).end_all("ada").await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_session_with_a_write_or_from_a_program_is_no_first_click() {
    let limit = "session = { max_per_user = 1, at_max = 'refuse' }";
    for (first_is_program, writes, second_is_program) in
        [(false, true, false), (true, false, false), (false, false, true)]
    {
        let node = Replica::local_with(limit).await.unwrap();
        let app = app(&node);
        let log_in = async |is_program: bool| {
            let mut browser = Browser::default();
            let headers: &[_] = if is_program { &[] } else { &[SAME_ORIGIN, FIREFOX] };
            let answer = browser.send(&app, request("GET", "/login?user=ada", headers)).await;
            (browser, answer.status())
        };
        let (mut first, _) = log_in(first_is_program).await;
        if writes {
            first.ok(&app, "/incr").await;
        }
        node.advance_clock(Duration::from_secs(1));
        assert_eq!(log_in(second_is_program).await.1, StatusCode::CONFLICT);
        assert_eq!(first.ok(&app, "/whoami").await, "ada");
    }
}

const FIREFOX: (&str, &str) = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0");

/// Logins that are further apart are devices of their own.
#[tokio::test]
async fn bound_double_click_ms() {
    let node = Replica::local_with("session.max_per_user = 2").await.unwrap();
    let (app, new) = (app(&node), Browser::default());
    let oldest = visited(&app, "/login?user=ada").await;
    let first = click(&new, &app, "/login?user=ada").await;
    node.advance_clock(Duration::from_secs(3));
    let second = click(&new, &app, "/login?user=ada").await;
    assert_eq!(are_signed_in(&app, [&oldest, &first, &second]).await, [false, true, true]);
}
