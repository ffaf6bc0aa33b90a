//! A node that refuses writes, because it reaches no majority or has no quorum.

use std::path::Path;

use replica::{Config, Replica};
use tokio::time::{sleep, timeout};
use tower_sessions::cookie::time::Duration;

use crate::relay::Relay;
use crate::scripted::{Jar, Setup};
use crate::sites::{LOGIN, sites, store};

/// One of two members. The second one needs the address of the first.
async fn start(name: &str, first: &str, without_majority: &str) -> Replica {
    let secret = "5f1c9e0a7b3d48e2a6c4f09b1d7e3a85c2b6490fe8d1a73c5b9e04f6a2d8c713";
    let toml = format!(
        "node = {{ name = '{name}', listen = '127.0.0.1:0' }}
         [cluster]
         secret = '{secret}'
         members = {{ n1 = '{first}', n2 = '127.0.0.1:2' }}
         without_majority = '{without_majority}'"
    );
    Box::pin(Replica::start(Config::from_toml(&toml, Path::new(".")).unwrap())).await.unwrap()
}

async fn until(node: &Replica, holds: impl Fn(&str) -> bool) {
    let poll = async {
        while !holds(&node.status().health) {
            sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    let is_in_time = timeout(Duration::MINUTE.unsigned_abs(), poll).await.is_ok();
    assert!(is_in_time, "{:?}", node.status());
}

// Tests rule unknown-is-not-absent (V16).
#[tokio::test]
async fn a_session_that_the_majority_may_have_begun_or_changed_is_neither_served_nor_a_guest() {
    let node = start("n1", "127.0.0.1:1", "refuse").await;
    let other = start("n2", &node.local_addr().to_string(), "refuse").await;
    until(&other, |health| health == "ok").await;
    until(&node, |health| health == "ok").await;
    let (here, elsewhere) = (store(&node), store(&Replica::local().await.unwrap()));
    let mut visitors = Vec::new();
    for layer in [None, Some(&here)] {
        let setup = Setup::new(layer);
        let brief = sites(&here, &Setup { lifetime: Duration::SECOND, ..setup.clone() }).await;
        let foreign = sites(&elsewhere, &Setup::new(None)).await;
        for (library, site) in sites(&here, &setup).await.into_iter().enumerate() {
            let held = Jar::after(&site, LOGIN).await;
            let ended = Jar::after(&site, LOGIN).await;
            ended.clone().ok(&site, "/get:user/end").await;
            let expired = Jar::after(&brief[library], LOGIN).await;
            let unknown = Jar::after(&foreign[library], LOGIN).await;
            assert_eq!(unknown.clone().ok(&site, "/get:user").await, "-");
            visitors.push((site, ended, [held, expired, unknown]));
        }
    }
    drop(other);
    // The lifetime of the brief sessions. The refusal may begin sooner.
    sleep(Duration::SECOND.unsigned_abs()).await;
    until(&node, |health| health.contains("reaches 1 of 2 members")).await;

    for (site, mut ended, uncertain) in visitors {
        assert_eq!(ended.ok(&site, "/get:user").await, "-");
        assert_eq!(Jar::default().ok(&site, "/get:user").await, "-");
        for jar in uncertain {
            for path in ["/get:user", "/end"] {
                let answer = jar.request(&site, "POST", path).await;
                assert_eq!((answer.status, answer.set_cookies), (500, Vec::new()), "{path}");
            }
        }
    }
}

// Tests rule serve-with-quorum (G14).
#[tokio::test]
async fn a_withdrawn_node_deletes_no_session_because_a_new_id_may_follow() {
    let deciding = start("n1", "127.0.0.1:1", "serve").await;
    let relay = Relay::to(deciding.local_addr()).await;
    let node = start("n2", &relay.address().to_string(), "serve").await;
    let here = store(&node);
    until(&deciding, |health| health == "ok").await;
    until(&node, |health| health == "ok").await;
    let mut visitors = Vec::new();
    for layer in [None, Some(&here)] {
        for site in sites(&here, &Setup::new(layer)).await {
            visitors.push((Jar::after(&site, LOGIN).await, site));
        }
    }
    relay.cut();
    until(&node, |health| health.contains("has no quorum")).await;
    let tombstones = node.status().tombstones;
    for (jar, site) in visitors {
        for path in ["/get:user/renew", "/end"] {
            let answer = jar.request(&site, "POST", path).await;
            assert_eq!((answer.status, answer.set_cookies), (500, Vec::new()), "{path}");
        }
        assert!(node.status().tombstones == tombstones, "{:?}", node.status());
    }
}
