//! The settings of the cookies change on a running site.

use axum::Router;
use replica::testing::Browser;
use replica::{Replica, SessionLayer};

use crate::cluster::{Cluster, Members};
use crate::support::{
    BrowserExt as _, CROSS_SITE, ID, advance_clocks, app, open, request, set_cookies, visited,
};

const DOMAIN: &str = "domain = 'shop.example'";

/// A cluster in the middle of a deploy.
struct Deploy {
    cluster: Cluster,
    /// A node with the default settings.
    old: Router,
    new: Router,
}

impl Deploy {
    async fn of(setting: &str) -> Self {
        let mut cluster = Cluster::in_step(Members::Fixed, 3, "").await;
        cluster.stop(2).await;
        cluster.extra = format!("session.cookie = {{ {setting} }}");
        cluster.start_node(2).await;
        cluster.settled().await;
        Self { old: cluster.app(1).clone(), new: cluster.app(2).clone(), cluster }
    }

    async fn let_sessions_expire(&self) {
        advance_clocks(&Vec::from_iter(self.cluster.nodes().cloned()), 3_600).await;
    }

    /// A request to another subdomain, which gets no `__Host-` cookies.
    async fn on_subdomain(&self, browser: &mut Browser, path: &str) -> String {
        let mut sent = browser.clone();
        sent.cookies.retain(|name, _| !name.starts_with("__Host-"));
        let answer = sent.get(&self.new, path).await;
        browser.store_cookies(&answer);
        answer.into_body()
    }
}

#[tokio::test]
async fn users_stay_signed_in_and_their_logout_outlasts_a_rollback() {
    for setting in [
        DOMAIN,
        "path = '/shop', former_name = 'session'",
        "domain = 'shop.example', name = '__Secure-session'",
        "secure = false",
        "host_prefix = false",
        "same_site = 'strict'",
        "partitioned = true",
        "name = 'sid', former_name = 'session'",
    ] {
        let deploy = Deploy::of(setting).await;
        let Deploy { old, new, .. } = &deploy;
        let mut browser = visited(old, "/remember").await;
        for (one, other) in [(new, old), (old, new), (new, old)] {
            assert_eq!(browser.ok(one, "/incr").await, "1", "{setting}");
            browser.ok(one, "/renew").await;
            assert_eq!(browser.ok(other, "/incr").await, "2", "{setting}");
            assert_eq!(browser.ok(other, "/whoami").await, "ada", "{setting}");
            deploy.let_sessions_expire().await;
        }
        let unmoved = visited(old, "/remember").await;
        for mut browser in [browser, unmoved] {
            let mut copy = browser.clone();
            browser.ok(new, "/logout").await;
            assert!(browser.cookies.is_empty(), "{setting}: {browser:?}");
            assert_eq!(copy.ok(old, "/whoami").await, "nobody", "{setting}");
        }
    }
}

#[tokio::test]
async fn other_subdomains_share_a_login_from_before_the_domain() {
    let deploy = Deploy::of(DOMAIN).await;
    let mut browser = visited(&deploy.old, "/remember").await;
    deploy.on_subdomain(&mut browser, "/incr").await;
    assert_eq!(browser.ok(&deploy.new, "/whoami").await, "ada");
    assert_eq!(set_cookies(&browser.get(&deploy.new, "/whoami").await), 0, "it is copied once");
    deploy.on_subdomain(&mut browser, "/renew").await;
    for _ in 0..3 {
        assert_eq!(deploy.on_subdomain(&mut browser, "/whoami").await, "ada");
        deploy.let_sessions_expire().await;
    }
    assert_eq!(browser.ok(&deploy.new, "/whoami").await, "ada", "the old secret is no theft");
    deploy.let_sessions_expire().await;
    deploy.on_subdomain(&mut browser, "/whoami").await;
    browser.ok(&deploy.new, "/whoami").await;
    assert_eq!(browser.cookies["__Host-session-refresh"], browser.cookies["session-refresh"]);
    deploy.on_subdomain(&mut browser, "/logout").await;
    assert_eq!(browser.ok(&deploy.old, "/whoami").await, "nobody");
}

#[tokio::test]
async fn a_weaker_cookie_gives_no_access_and_a_logout_ends_its_session() {
    let Deploy { old, new, cluster: _running } = &Deploy::of(DOMAIN).await;
    let mut browser = visited(new, "/remember").await;
    assert_eq!(browser.ok(old, "/whoami").await, "nobody");
    browser.ok(old, "/login?user=ada").await;
    browser.ok(old, "/logout").await;
    assert_eq!(browser.ok(new, "/whoami").await, "nobody");
}

#[tokio::test]
async fn a_logout_from_another_site_deletes_the_former_cookies_too() {
    let deploy = Deploy::of(DOMAIN).await;
    let mut browser = visited(&deploy.old, "/remember").await;
    let answer = Browser::default()
        .send(&open(deploy.new.clone()), request("POST", "/logout", &[CROSS_SITE]))
        .await;
    browser.store_cookies(&answer);
    assert!(browser.cookies.is_empty(), "{browser:?}");
    // Browsers ignore a `__Host-` cookie with any other scope.
    let deletion = format!("{ID}=; HttpOnly; SameSite=Lax; Secure; Path=/; Max-Age=0");
    assert!(answer.headers().get_all("set-cookie").iter().any(|cookie| *cookie == deletion));
}

#[tokio::test]
async fn another_program_on_the_host_keeps_its_cookies() {
    let Deploy { old: shop, new: forum, cluster: _running } = Deploy::of("path = '/forum'").await;
    let other_cluster = app(&Replica::local().await.unwrap());
    let mut browser = visited(&shop, "/remember").await;
    let before = browser.cookies.clone();
    for path in ["/logout", "/incr", "/remember", "/logout"] {
        browser.ok(&forum, path).await;
        browser.ok(&other_cluster, path).await;
    }
    assert_eq!(browser.cookies, before);
    assert_eq!(browser.ok(&forum, "/whoami").await, "nobody");
    assert_eq!(browser.ok(&shop, "/whoami").await, "ada");
}

#[tokio::test]
async fn a_name_in_use_is_no_former_name() {
    let settings = "session.cookie = { former_name = 'session', secure = true }";
    let error = Replica::local_with(settings).await.unwrap_err();
    assert!(error.to_string().contains("give former_name a different name"), "{error}");
}

#[tokio::test]
async fn a_name_may_have_the_prefix_secure() {
    let start = async |settings| {
        let settings = format!("session.cookie = {{ name = '__Secure-sid', {settings} }}");
        Replica::local_with(&settings).await
    };
    for (settings, name) in [
        ("secure = true, path = '/shop'", "__Secure-sid"),
        ("secure = true, domain = 'shop.example'", "__Secure-sid"),
        ("secure = true", "__Host-sid"),
    ] {
        let app = app(&start(settings).await.unwrap());
        let mut browser = visited(&app, "/remember").await;
        assert!(browser.cookies.keys().all(|it| it.starts_with(name)), "{browser:?}");
        assert_eq!(browser.ok(&app, "/whoami").await, "ada");
    }
    let error = start("secure = false").await.unwrap_err();
    assert!(error.to_string().contains("only with secure = true"), "{error}");
}

#[tokio::test]
async fn without_spare_cookies_a_login_sets_two() {
    let node = Replica::local().await.unwrap();
    let default = app(&node);
    let lean = app(&node).layer(SessionLayer::new(&node).without_spare_cookies());
    for path in ["/login?user=ada", "/form"] {
        assert_eq!(set_cookies(&Browser::default().get(&lean, path).await), 2, "{path}");
        let mut browser = visited(&default, path).await;
        browser.ok(&lean, "/login?user=bob").await;
        assert_eq!(Vec::from_iter(browser.cookies.keys()), ["session", "session-token"]);
        assert_eq!(browser.ok(&default, "/whoami").await, "bob");
    }
}
