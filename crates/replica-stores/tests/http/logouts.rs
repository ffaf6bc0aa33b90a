//! In both libraries, a logout holds.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use replica::Replica;
use replica::operate::PortKeys;
use replica::testing::Browser;
use tower_sessions::Session;

use crate::scripted::{Answer, Jar, Setup, Site};
use crate::sites::{
    LOGIN, all_layered_sites, during, layered_sites, page, sites, store, until_signed_out,
};

#[tokio::test]
async fn a_late_response_with_a_new_id_does_not_undo_a_logout() {
    let node = Replica::local().await.unwrap();
    let store = store(&node);
    let [tower, actix] = sites(&store, &Setup::new(Some(&store))).await;
    let is_signed_out = async |mut jar: Jar, site: &Site, late: Answer| {
        jar.receive(late);
        jar.ok(site, "/get:user").await == "-" && node.sessions_of("ada").await.unwrap().is_empty()
    };
    // The logout arrives after the renewal.
    for (site, logout) in [(&tower, "/end"), (&tower, "/clear/fail"), (&actix, "/end/fail")] {
        let mut jar = Jar::after(site, LOGIN).await;
        let late = jar.request(site, "GET", "/renew").await;
        let answer = jar.request(site, "POST", logout).await;
        jar.receive(answer);
        assert!(is_signed_out(jar, site, late).await, "{logout}");
    }
    // The renewal overtakes the logout.
    let logouts = ["end", "clear", "remove:user", "clear/fail", "end/set:flash=bye"];
    let cases = logouts.map(|logout| (&tower, logout)).into_iter();
    for (site, logout) in cases.chain(logouts[..3].iter().map(|logout| (&actix, *logout))) {
        let mut jar = Jar::after(site, LOGIN).await;
        let mut late = Answer::default();
        let renew = async { late = jar.request(site, "GET", "/renew").await };
        let answer =
            during(site, jar.request(site, "GET", &format!("/wait/{logout}")), renew).await;
        jar.receive(answer);
        assert!(is_signed_out(jar, site, late).await, "{logout}");
    }
    // The logout arrives when the old session has ended and the new one does not exist yet.
    let mut jar = Jar::after(&tower, LOGIN).await;
    let slow = jar.request(&tower, "GET", "/renew/wait");
    let logout =
        async { assert_eq!(jar.receive(jar.request(&tower, "POST", "/end").await).0, 200) };
    let late = during(&tower, slow, logout).await;
    assert!(is_signed_out(jar, &tower, late).await);
}

#[tokio::test]
async fn a_page_that_removes_a_message_with_the_cookie_from_before_a_new_id_ends_nothing() {
    let [tower, _] = layered_sites().await;
    for before in [LOGIN, "/set:cart=book"] {
        let mut jar = Jar::after(&tower, before).await;
        let old = jar.clone();
        jar.ok(&tower, LOGIN).await;
        let answer = old.request(&tower, "GET", "/remove:flash").await;
        assert_eq!(jar.receive(answer).0, 200);
        assert_eq!(jar.ok(&tower, "/get:user").await, "ada", "{before}");
    }
}

#[tokio::test]
async fn a_planted_id_does_not_sign_out_after_the_login() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        for planted in ["/set:cart=book", "/set:user=eve/renew"] {
            let mut planted = Jar::after(&site, planted).await;
            let mut victim = planted.clone();
            victim.ok(&site, LOGIN).await;
            planted.ok(&site, "/end").await;
            assert_eq!(victim.ok(&site, "/get:user").await, "ada");
        }
    }
}

/// The store cannot tell a login from another change of id, so the logout wins.
#[tokio::test]
async fn a_logout_with_the_cookie_from_before_a_new_id_signs_the_browser_out() {
    let [tower, _] = layered_sites().await;
    for logout in ["/clear", "/end"] {
        let mut jar = Jar::after(&tower, "/set:cart=book").await;
        let old = jar.clone();
        jar.ok(&tower, LOGIN).await;
        let answer = old.request(&tower, "POST", logout).await;
        assert_eq!(jar.receive(answer).0, 200);
        assert_eq!(jar.ok(&tower, "/get:user").await, "-", "{logout}");
    }
}

#[tokio::test]
async fn a_logout_holds_although_its_request_fails() {
    let sites = all_layered_sites(&Replica::local().await.unwrap()).await;
    let cases =
        sites.iter().map(|site| ["end", "clear", "remove:user"].map(|logout| (site, logout)));
    for (site, logout) in cases.flatten() {
        let jar = Jar::after(site, LOGIN).await;
        assert_eq!(jar.clone().get(site, "/set:theme=dark/fail").await.0, 500);
        assert_eq!(jar.clone().ok(site, "/get:user").await, "ada", "a failure alone ends nothing");
        assert_eq!(jar.clone().get(site, &format!("/{logout}/fail")).await.0, 500);
        assert_eq!(jar.clone().ok(site, "/get:user").await, "-", "{logout}");

        let jar = Jar::after(site, LOGIN).await;
        tokio::select! {
            _ = jar.request(site, "POST", &format!("/{logout}/wait")) => panic!("it waits"),
            () = site.gate.has_arrived.notified() => {}
        }
        until_signed_out(&jar, site).await;

        let jar = Jar::after(site, LOGIN).await;
        let path = format!("/{logout}/panic");
        assert!(AssertUnwindSafe(jar.request(site, "POST", &path)).catch_unwind().await.is_err());
        until_signed_out(&jar, site).await;
    }
}

/// The request may have deleted its session already, to continue it under a new id.
#[tokio::test]
async fn no_request_in_flight_outlives_the_end_of_everybody() {
    let node = Replica::local().await.unwrap();
    let store = store(&node);
    for site in sites(&store, &Setup::new(Some(&store))).await {
        for path in ["/wait/set:a=1", "/wait/renew", "/renew/wait"] {
            let mut jar = Jar::after(&site, LOGIN).await;
            let ended = async { node.end_everybody(PortKeys::Keep).await.unwrap() };
            let late = during(&site, jar.request(&site, "POST", path), ended).await;
            jar.receive(late);
            assert_eq!(jar.ok(&site, "/get:user").await, "-", "{path}");
        }
    }
}

#[tokio::test]
async fn a_slow_request_that_keeps_only_the_user_undoes_no_logout() {
    let node = Replica::local().await.unwrap();
    for site in all_layered_sites(&node).await {
        for path in ["/wait/clear/set:user=ada", "/wait/clear/set:user=ada/renew"] {
            for logout in [None, Some("/end"), Some("/clear")] {
                let mut jar = Jar::after(&site, LOGIN).await;
                let slow = jar.request(&site, "POST", path);
                let answer = match logout {
                    Some(logout) => during(&site, slow, jar.ok(&site, logout)).await,
                    None => during(&site, slow, node.end_all("ada")).await,
                };
                jar.receive(answer);
                assert_eq!(jar.ok(&site, "/get:user").await, "-", "{path} {logout:?}");
            }
        }
    }
}

/// As after a change of the password.
#[tokio::test]
async fn a_handler_can_end_all_sessions_and_sign_its_user_in_again() {
    let node = Replica::local().await.unwrap();
    let store = store(&node);
    let replica = node.clone();
    let change = async move |session: Session| {
        replica.end_all("ada").await.unwrap();
        session.flush().await.unwrap();
        session.insert("user", "ada").await.unwrap();
    };
    let app = page(&store, change);
    let mut browser = Browser::default();
    for _ in 0..2 {
        assert_eq!(browser.get(&app, "/").await.status(), 200);
        assert_eq!(node.sessions_of("ada").await.unwrap().len(), 1);
    }
}

#[tokio::test]
async fn clearing_all_but_the_user_is_no_logout() {
    for site in layered_sites().await {
        let mut jar = Jar::default();
        for path in [LOGIN, "/clear/set:user=ada"] {
            let answer = jar.request_from("same-origin", &site, "POST", path).await;
            assert_eq!(answer.caching, ["no-store", "Cookie", ""]);
            jar.receive(answer);
            assert!(jar.0.contains_key("id.user"));
        }
        assert_eq!(jar.ok(&site, "/get:user").await, "ada");
    }
}

#[tokio::test]
async fn a_logout_holds_although_the_store_refuses_its_record() {
    for site in all_layered_sites(&Replica::local().await.unwrap()).await {
        let mut jar = Jar::after(&site, LOGIN).await;
        assert_eq!(jar.get(&site, "/remove:user/set:replica.expiry=x").await.0, 500);
        assert_eq!(jar.ok(&site, "/get:user").await, "-");
    }
}

#[tokio::test]
async fn a_message_after_a_logout_is_in_a_new_session() {
    let [tower, _] = layered_sites().await;
    for logout in ["end", "delete"] {
        let mut jar = Jar::after(&tower, LOGIN).await;
        let mut old = jar.clone();
        jar.ok(&tower, &format!("/get:user/{logout}/set:flash=bye")).await;
        assert_eq!(jar.ok(&tower, "/get:user/get:flash").await, "-bye");
        assert_eq!(old.ok(&tower, "/get:user/get:flash").await, "--");
    }
}

#[tokio::test]
async fn a_slow_change_of_id_does_not_undo_a_logout_that_only_removed_entries() {
    let store = store(&Replica::local().await.unwrap());
    for site in sites(&store, &Setup::new(None)).await {
        let mut jar = Jar::after(&site, LOGIN).await;
        let slow = jar.request(&site, "GET", "/get:user/wait/renew");
        let answer = during(&site, slow, jar.ok(&site, "/clear")).await;
        jar.receive(answer);
        assert_eq!(jar.ok(&site, "/get:user").await, "-");
    }
}
