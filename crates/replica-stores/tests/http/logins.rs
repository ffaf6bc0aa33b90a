//! In both libraries, a login is not lost, and a failed login signs nobody in.

use replica::Replica;
use replica::testing::Browser;
use tower_sessions::Session;
use tower_sessions::cookie::time::Duration;

use crate::scripted::{Jar, Setup};
use crate::sites::{LOGIN, all_layered_sites, default_store, layered_sites, page, sites, store};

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
async fn the_fallback_works_beside_a_cookie_that_is_not_ascii() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        let mut jar = Jar([("id".into(), "invalid".into()), ("city".into(), "Köln".into())].into());
        jar.ok(&site, "/set:theme=dark").await;
        assert!(jar.0.contains_key("id.fallback"), "{jar:?}");
        assert_eq!(jar.ok(&site, "/get:theme").await, "dark");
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
async fn long_profiles_that_begin_alike_are_different_users() {
    let login = format!("/object:user=bio={},name=", "a".repeat(255));
    for site in layered_sites().await {
        let mut ada = Jar::after(&site, &format!("{login}ada/set:cart=book")).await;
        ada.clone().ok(&site, &format!("{login}bob")).await;
        assert_eq!(ada.ok(&site, "/get:cart").await, "-", "the second login has kept the id");
    }
}
