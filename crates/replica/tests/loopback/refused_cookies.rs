//! A cookie that its client will not keep is reported once, with the remedy.

use axum::Router;
use replica::Replica;
use replica::testing::Browser;

use crate::log::Log;
use crate::support::{CROSS_SITE, SAME_ORIGIN, app, request};

async fn log_in(app: &Router, headers: &[(&str, &str)]) {
    let answer = Browser::default().send(app, request("GET", "/login?user=ada", headers)).await;
    assert_eq!(answer.status(), 200);
}

#[tokio::test]
async fn a_cookie_for_another_domain_is_reported() {
    let node = Replica::local_with("session.cookie.domain = 'shop.example'").await.unwrap();
    let log = Log::start();
    let app = app(&node);
    for host in ["shop.example", "Shop.Example:8443", "www.shop.example", "shop.example."] {
        log_in(&app, &[("host", host), SAME_ORIGIN]).await;
    }
    let forwarded = ("x-forwarded-host", "shop.example, proxy");
    log_in(&app, &[("host", "10.0.0.1:8080"), forwarded, SAME_ORIGIN]).await;
    // A probe is no browser.
    log_in(&app, &[("host", "10.0.0.1:8080")]).await;
    assert_eq!(log.count("WARN"), 0);
    for host in ["workshop.example", "localhost:8080"] {
        log_in(&app, &[("host", host), SAME_ORIGIN]).await;
        assert_eq!(log.count("session.cookie.domain"), 1);
    }
}

#[tokio::test]
async fn a_login_by_a_script_of_another_site_is_reported() {
    let script = [CROSS_SITE, ("sec-fetch-dest", "empty")];
    let node = Replica::local().await.unwrap();
    let open = "session.cookie = { same_site = 'none', secure = true }";
    let open = Replica::local_with(open).await.unwrap();
    let log = Log::start();
    log_in(&app(&open), &script).await;
    log_in(&app(&node), &[CROSS_SITE, ("sec-fetch-dest", "document")]).await;
    log_in(&app(&node), &[SAME_ORIGIN, ("sec-fetch-dest", "empty")]).await;
    // Any site can embed a page.
    Browser::default().send(&app(&node), request("GET", "/incr", &script)).await;
    assert_eq!(log.count("WARN"), 0);
    for _ in 0..2 {
        log_in(&app(&node), &script).await;
        assert_eq!(log.count("session.cookie.same_site"), 1);
    }
}
