//! In both libraries: first visits, requests of other sites, and caches.

use axum::Router;
use axum::routing::get;
use replica::Replica;
use replica::testing::Browser;
use replica_stores::ReplicaStore;
use tower_sessions::cookie::time::Duration;
use tower_sessions::{Session, SessionManagerLayer};

use crate::scripted::{Jar, Setup, Site};
use crate::sites::{LOGIN, all_layered_sites, default_store, layered_sites, sites, store};

async fn post(jar: &mut Jar, site: &Site, path: &str) -> String {
    let answer = jar.request_from("same-origin", site, "POST", path).await;
    jar.receive(answer).1
}

#[tokio::test]
async fn writes_beside_the_login_of_a_first_visit_leave_the_user_signed_in() {
    for site in layered_sites().await {
        let mut jar = Jar::default();
        let late = jar.request_from("same-origin", &site, "POST", "/set:seen=1").await;
        post(&mut jar, &site, "/set:cart=book").await;
        post(&mut jar, &site, LOGIN).await;
        jar.receive(late);
        assert_eq!(post(&mut jar, &site, "/get:user/get:cart").await, "adabook");
        post(&mut jar, &site, "/end").await;
        assert_eq!(jar, Jar::default());
    }
}

#[tokio::test]
async fn a_request_of_another_site_signs_nobody_out() {
    for site in layered_sites().await {
        let mut jar = Jar::default();
        post(&mut jar, &site, LOGIN).await;
        for method in ["POST", "GET"] {
            for path in ["/set:paid=1", "/remove:flash", "/"] {
                assert_eq!(jar.come_from_another_site(&site, method, path).await, 200);
                assert_eq!(post(&mut jar, &site, "/get:user/set:seen=1").await, "ada", "{path}");
            }
        }
    }
}

/// Programs may rely on both.
#[tokio::test]
async fn by_default_each_new_session_is_in_the_session_cookie() {
    let store = default_store(&Replica::local().await.unwrap());
    for site in sites(&store, &Setup::new(Some(&store))).await {
        let mut jar = Jar::default();
        for path in ["/set:cart=book", LOGIN] {
            post(&mut jar, &site, path).await;
            assert!(jar.0.keys().eq(["id"]), "{jar:?}");
        }
        jar.come_from_another_site(&site, "POST", "/clear/set:flash=bye").await;
        assert_eq!(post(&mut jar, &site, "/get:user/get:flash").await, "-bye");
    }
}

#[tokio::test]
async fn other_sites_cause_the_browser_to_send_a_cookie_that_gives_no_access() {
    for site in layered_sites().await {
        let login = Jar::default().request_from("same-origin", &site, "POST", LOGIN).await;
        let open: Vec<_> = login.set_cookies.iter().filter(|it| it.contains("=None")).collect();
        assert!(open.len() == 1 && open[0].starts_with("id.user="), "{open:?}");
        assert_eq!(open[0].matches("SameSite").count(), 1);
        let mut jar = Jar::default();
        jar.receive(login);
        let handle = jar.0["id.user"].clone();
        jar.0.insert("id".to_owned(), handle);
        assert_eq!(post(&mut jar, &site, "/get:user").await, "-");
    }
}

/// The cookie of tower-sessions is `SameSite=Strict` by default.
#[tokio::test]
async fn what_a_link_in_a_mail_stores_is_kept_unless_a_user_is_signed_in() {
    let node = Replica::local().await.unwrap();
    let store = store(&node);
    let setup = Setup::new(Some(&store));
    let expiring = sites(&store, &Setup { lifetime: Duration::ZERO, ..setup.clone() }).await;
    for (site, expiring) in sites(&store, &setup).await.iter().zip(&expiring) {
        let mut jars: [Jar; 5] = Default::default();
        let [_new, anonymous, expired, ended, signed_out] = &mut jars;
        post(anonymous, site, "/set:cart=book").await;
        post(expired, expiring, LOGIN).await;
        post(ended, site, LOGIN).await;
        node.end_all("ada").await.unwrap();
        post(signed_out, site, LOGIN).await;
        signed_out.ok(site, "/remove:user").await;
        for (number, mut jar) in jars.into_iter().enumerate() {
            jar.come_from_another_site(site, "GET", "/set:code=7").await;
            assert_eq!(post(&mut jar, site, "/get:code").await, "7", "{number}");
        }
    }
}

/// As with SAML. Old nodes must find the new user too, so it is in the session cookie.
#[tokio::test]
async fn a_login_from_another_site_replaces_the_previous_user() {
    let node = Replica::local().await.unwrap();
    for store in [store(&node), ReplicaStore::new(&node).with_spare_cookies()] {
        for site in sites(&store, &Setup::new(Some(&store))).await {
            for (before, method) in [(LOGIN, "POST"), ("/set:user=ada", "POST"), (LOGIN, "GET")] {
                let mut jar = Jar::default();
                post(&mut jar, &site, before).await;
                jar.come_from_another_site(&site, method, "/set:user=bob").await;
                assert_eq!(post(&mut jar, &site, "/get:user").await, "bob");
                assert!(jar.0.contains_key("id") && !jar.0.contains_key("id.fallback"), "{jar:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_purge_from_another_site_deletes_all_cookies() {
    let node = Replica::local().await.unwrap();
    for store in [default_store(&node), store(&node)] {
        let [_, actix] = sites(&store, &Setup::new(Some(&store))).await;
        let mut jar = Jar::default();
        post(&mut jar, &actix, LOGIN).await;
        jar.come_from_another_site(&actix, "POST", "/set:paid=1").await;
        jar.come_from_another_site(&actix, "POST", "/end").await;
        assert_eq!(jar, Jar::default());
    }
}

#[tokio::test]
async fn a_request_of_another_site_has_an_empty_session() {
    let [tower, _] = layered_sites().await;
    let mut jar = Jar::default();
    post(&mut jar, &tower, LOGIN).await;
    assert_eq!(jar.come_from_another_site(&tower, "POST", "/guard").await, 401);
}

#[tokio::test]
async fn no_shared_cache_stores_a_session_cookie() {
    let store = store(&Replica::local().await.unwrap());
    for (own, with_cookie) in [("public, max-age=60", "no-store"), ("private", "private")] {
        let page = async move |session: Session| {
            session.insert("seen", true).await.unwrap();
            [("cache-control", own)]
        };
        let layer = store.layer(SessionManagerLayer::new(store.clone()));
        let app = Router::new().route("/", get(page)).layer(layer);
        let mut browser = Browser::default();
        // The second response changes nothing, and sets no cookie.
        for expected in [with_cookie, own] {
            let answer = browser.get(&app, "/").await;
            let found: Vec<_> = answer.headers().get_all("cache-control").iter().collect();
            assert_eq!(found, [expected]);
        }
    }
}

#[tokio::test]
async fn no_shared_cache_stores_a_session_cookie_of_actix() {
    let [_, actix] = layered_sites().await;
    let mut jar = Jar::default();
    for (path, expected) in [("/set:seen=1/public", "no-store"), ("/public", "public")] {
        let answer = jar.request(&actix, "GET", path).await;
        assert_eq!(answer.caching[0], expected);
        jar.receive(answer);
    }
}

#[tokio::test]
async fn no_cache_keeps_a_page_of_a_user() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        for logout in ["/end", "/clear", "/remove:user"] {
            let mut jar = Jar::default();
            for (path, expected) in [
                ("/", ["", "Cookie", ""]),
                ("/set:cart=book", ["no-store", "Cookie", ""]),
                (LOGIN, ["no-store", "Cookie", ""]),
                ("/renew", ["no-store", "Cookie", ""]),
                ("/get:user", ["no-store", "Cookie", ""]),
                (logout, ["no-store", "Cookie", r#""prefetchCache", "prerenderCache""#]),
            ] {
                let answer = jar.request(&site, "GET", path).await;
                assert_eq!(answer.caching, expected, "{path}");
                jar.receive(answer);
            }
        }
    }
}
