//! In both libraries: the cookie that tells a load balancer which node has a session.

use replica::Replica;
use replica::testing::Browser;
use tower_sessions::Session;

use crate::scripted::Jar;
use crate::sites::{LOGIN, all_layered_sites, page, store};

async fn node_with_route(name: &str) -> Replica {
    Replica::local_with(&format!("session.cookie.route_name = '{name}'")).await.unwrap()
}

#[tokio::test]
async fn the_route_lasts_as_long_as_the_session_and_is_sent_only_when_wrong() {
    let node = node_with_route("route").await;
    for site in all_layered_sites(&node).await {
        let mut jar = Jar::after(&site, "/get:user").await;
        assert_eq!(jar, Jar::default());
        for path in ["/set:cart=book", LOGIN, "/get:user", "/renew"] {
            jar.0.insert("route".to_owned(), "forged".to_owned());
            jar.ok(&site, path).await;
            assert_eq!(jar.0["route"], node.name(), "{path}");
            assert_eq!(jar.request(&site, "GET", "/get:cart").await.set_cookies, [""; 0]);
        }
        let mut copy = jar.clone();
        jar.ok(&site, "/end").await;
        assert_eq!(jar, Jar::default());
        copy.ok(&site, "/get:user").await;
        assert!(!copy.0.contains_key("route"));
    }
}

#[tokio::test]
async fn a_response_for_shared_caches_has_no_route() {
    let store = store(&node_with_route("route").await);
    let write = page(&store, async |session: Session| session.insert("a", 1).await.unwrap());
    let mut browser = Browser::default();
    browser.get(&write, "/").await;
    browser.cookies.remove("route").unwrap();
    let answer = browser.get(&page(&store, async || [("cache-control", "public")]), "/").await;
    assert_eq!(answer.headers()["cache-control"], "public");
    assert!(!browser.cookies.contains_key("route"));
}

#[tokio::test]
async fn a_route_with_the_name_of_the_session_cookie_signs_nobody_out() {
    for site in all_layered_sites(&node_with_route("id").await).await {
        assert_eq!(Jar::after(&site, LOGIN).await.ok(&site, "/get:user").await, "ada");
    }
}
