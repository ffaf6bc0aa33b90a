//! What prolongs a session, and what happens after its expiry.

use replica::Replica;
use replica::testing::cluster;
use replica_stores::ReplicaStore;
use tokio::time::sleep;
use tower_sessions::cookie::time::Duration;

use crate::scripted::{Jar, Setup, Site};
use crate::sites::{LOGIN, default_store, during, sites, store, until_signed_out};

#[tokio::test]
async fn a_weekly_visitor_is_signed_in_after_a_year_unless_a_maximum_age_is_set() {
    for (settings, always_rolls, expected) in [
        ("", false, "ada"),
        ("session.absolute_timeout = '24h'", false, "-"),
        ("session.absolute_timeout = '24h'", true, "ada"),
    ] {
        let node = Replica::local_with(settings).await.unwrap();
        let mut store = default_store(&node);
        if always_rolls {
            store = store.with_rolling_sessions();
        }
        let setup =
            Setup { layer: Some(store.clone()), lifetime: Duration::weeks(2), always_saves: true };
        for site in sites(&store, &setup).await {
            let mut jar = Jar::after(&site, LOGIN).await;
            for week in 0..53 {
                node.advance_clock(Duration::WEEK.unsigned_abs());
                jar.ok(&site, &format!("/set:week={week}")).await;
            }
            assert_eq!(jar.ok(&site, "/get:user").await, expected);
            node.end_all("ada").await.unwrap();
            assert_eq!(jar.ok(&site, "/get:user").await, "-");
        }
    }
}

/// The slow request is on another node than the login or logout.
#[tokio::test]
async fn a_read_that_prolongs_the_session_survives_a_logout_and_keeps_a_login() {
    let stores = cluster::<2>().await.unwrap().each_ref().map(ReplicaStore::new);
    for (library, has_layer) in [(0, true), (1, true), (1, false)] {
        let start = async |store| {
            let layer = has_layer.then_some(store);
            sites(store, &Setup { always_saves: true, ..Setup::new(layer) }).await
        };
        let (here, there) = (start(&stores[0]).await, start(&stores[1]).await);
        let (here, there) = (&here[library], &there[library]);
        let mut jar = Jar::after(here, "/set:cart=book").await;
        let slow = jar.request(here, "GET", "/get:cart/wait");
        let answer = during(here, slow, jar.ok(there, LOGIN)).await;
        assert_eq!(jar.receive(answer).0, if has_layer { 200 } else { 500 });
        assert_eq!(jar.ok(here, "/get:user").await, "ada");

        let slow = jar.request(here, "GET", "/get:cart/wait");
        let answer = during(here, slow, jar.ok(there, "/end")).await;
        assert_eq!(jar.receive(answer).0, 200);
        assert_eq!(jar.ok(here, "/get:user").await, "-");
    }
}

#[tokio::test]
async fn clear_works_with_the_cookie_of_an_expired_session() {
    let store = store(&Replica::local().await.unwrap());
    let expiring =
        Site::tower(store.clone(), &Setup { lifetime: Duration::ZERO, ..Setup::new(None) });
    let expired = Jar::after(&expiring, "/set:cart=book").await;
    let plain = Site::tower(store.clone(), &Setup::new(None));
    expired.clone().ok(&plain, "/clear").await;
    let (status, error) = expired.clone().get(&plain, "/clear/set:user=ada/save").await;
    assert!(status == 500 && error.contains("ReplicaStore::layer"), "{error}");

    let layered = Site::tower(store.clone(), &Setup::new(Some(&store)));
    let mut jar = expired.clone();
    jar.ok(&layered, "/clear/set:user=ada").await;
    assert_ne!(jar.0["id"], expired.0["id"]);
    assert_eq!(jar.ok(&layered, "/get:user/get:cart").await, "ada-");
    assert_eq!(expired.clone().ok(&layered, "/get:user/get:cart").await, "--");
}

/// The libraries read the system clock, so this test needs real time.
#[tokio::test]
async fn an_upload_keeps_its_session_alive_and_a_poll_does_not() {
    let store = store(&Replica::local().await.unwrap());
    let setup = Setup { lifetime: Duration::seconds(4), ..Setup::new(Some(&store)) };
    let check = async |site: &Site| {
        let mut jar = Jar::after(site, LOGIN).await;
        let upload = jar.request(site, "POST", "/wait/set:file=1");
        let answer = during(site, upload, sleep(std::time::Duration::from_secs(5))).await;
        assert_eq!(jar.receive(answer).0, 200);
        assert_eq!(jar.ok(site, "/get:user/get:file").await, "ada1");
        during(site, jar.request(site, "GET", "/wait"), until_signed_out(&jar, site)).await;
    };
    let [tower, actix] = sites(&store, &setup).await;
    tokio::join!(check(&tower), check(&actix));
}
