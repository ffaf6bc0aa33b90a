//! The stores and sites that the tests of both libraries share.

use axum::Router;
use axum::handler::Handler;
use replica::Replica;
use replica_stores::ReplicaStore;
use tokio::time::{Instant, sleep};
use tower_sessions::SessionManagerLayer;

use crate::scripted::{Answer, Jar, Setup, Site};

pub(crate) const LOGIN: &str = "/set:user=ada/renew";

pub(crate) fn default_store(node: &Replica) -> ReplicaStore {
    ReplicaStore::new(node).with_user_entry("user")
}

/// With the protections that an application must ask for.
pub(crate) fn store(node: &Replica) -> ReplicaStore {
    default_store(node).with_spare_cookies().with_strict_logins()
}

/// A site of each library.
pub(crate) async fn sites(store: &ReplicaStore, setup: &Setup) -> [Site; 2] {
    [Site::tower(store.clone(), setup), Site::actix(store.clone(), store.middleware(), setup).await]
}

pub(crate) async fn layered_sites() -> [Site; 2] {
    let store = store(&Replica::local().await.unwrap());
    sites(&store, &Setup::new(Some(&store))).await
}

/// For what must hold by default too: tower-sessions and actix-session with each kind of store.
pub(crate) async fn all_layered_sites(node: &Replica) -> Vec<Site> {
    let mut all = Vec::new();
    for store in [default_store(node), store(node)] {
        all.extend(sites(&store, &Setup::new(Some(&store))).await);
    }
    all
}

/// An application of tower-sessions with one handler.
pub(crate) fn page<T: 'static>(store: &ReplicaStore, handler: impl Handler<T, ()>) -> Router {
    Router::new().fallback(handler).layer(store.layer(SessionManagerLayer::new(store.clone())))
}

/// Runs `meanwhile` while the request `slow` is at its `wait`.
pub(crate) async fn during(
    site: &Site,
    slow: impl Future<Output = Answer>,
    meanwhile: impl Future,
) -> Answer {
    let meanwhile = async {
        site.gate.has_arrived.notified().await;
        meanwhile.await;
        site.gate.is_open.notify_one();
    };
    tokio::join!(slow, meanwhile).0
}

pub(crate) async fn until_signed_out(jar: &Jar, site: &Site) {
    let deadline = Instant::now() + std::time::Duration::from_secs(30);
    while jar.clone().ok(site, "/get:user").await != "-" {
        assert!(Instant::now() < deadline, "the user is still signed in");
        sleep(std::time::Duration::from_millis(20)).await;
    }
}
