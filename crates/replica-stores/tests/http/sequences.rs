//! Every sequence of up to three operations, against this store and against the library's own.
//! `STORE_OPERATIONS` sets another length; each further operation takes ten times as long.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use actix_session::storage::MemorySessionStore;
use async_trait::async_trait;
use parking_lot::Mutex;
use replica::Replica;
use replica_stores::ReplicaStore;
use tower_sessions::SessionStore;
use tower_sessions::cookie::time::{Duration, OffsetDateTime};
use tower_sessions::session::{Id, Record};
use tower_sessions::session_store::Result;
use tower_sessions_memory_store::MemoryStore;

use crate::scripted::{Jar, Setup, Site};

const TOWER: [&str; 10] =
    ["get:a", "set:b=2", "remove:a", "clear", "renew", "end", "delete", "save", "load", "expiry"];
const ACTIX: [&str; 8] =
    ["get:a", "set:b=2", "update:a=2", "remove:a", "names", "clear", "renew", "end"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cookie {
    Live,
    Expired,
    None,
}

/// Each path with each cookie.
fn cases(operations: &[&str]) -> Vec<(String, Cookie)> {
    let mut longest = vec![String::new()];
    let mut paths = vec!["/".to_owned()];
    for _ in 0..std::env::var("STORE_OPERATIONS").map_or(3, |text| text.parse().unwrap()) {
        let extend = |path| operations.iter().map(move |operation| format!("{path}/{operation}"));
        longest = longest.into_iter().flat_map(extend).collect();
        paths.extend(longest.clone());
    }
    let cookies = [Cookie::Live, Cookie::Expired, Cookie::None];
    paths.iter().flat_map(|path| cookies.map(|cookie| (path.clone(), cookie))).collect()
}

/// An application, and one with the same store whose sessions expire at once.
struct Sites {
    main: Site,
    expiring: Site,
}

/// What a visitor can see of a request.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    response: (u16, String),
    /// The entries in the next request.
    entries: String,
    /// The entries for somebody with the cookie from before the request.
    old_entries: String,
}

impl Sites {
    async fn run(&self, path: &str, cookie: Cookie) -> Outcome {
        let mut old = match cookie {
            Cookie::Live => Jar::after(&self.main, "/set:a=1").await,
            Cookie::Expired => Jar::after(&self.expiring, "/set:a=1").await,
            Cookie::None => Jar::default(),
        };
        let mut jar = old.clone();
        let response = jar.get(&self.main, path).await;
        let has_same_cookie = jar == old;
        let entries = jar.ok(&self.main, "/get:a/get:b").await;
        let old_entries = match has_same_cookie {
            true => entries.clone(),
            false => old.ok(&self.main, "/get:a/get:b").await,
        };
        Outcome { response, entries, old_entries }
    }
}

fn expiring(setup: &Setup) -> Setup {
    Setup { lifetime: Duration::ZERO, ..setup.clone() }
}

fn tower_sites(store: impl SessionStore + Clone, setup: &Setup) -> Sites {
    Sites {
        main: Site::tower(store.clone(), setup),
        expiring: Site::tower(store, &expiring(setup)),
    }
}

/// The store of tower-sessions. It notes what this store refuses on purpose.
#[derive(Clone, Debug, Default)]
struct Watched(Arc<Watch>);

#[derive(Debug, Default)]
struct Watch {
    store: MemoryStore,
    deleted: Mutex<HashSet<Id>>,
    expired: Mutex<HashSet<Id>>,
    /// It has written to a deleted session, or deleted one again to copy it under a new id.
    used_deleted: AtomicBool,
    /// It has written entries to an expired session.
    used_expired: AtomicBool,
}

#[async_trait]
impl SessionStore for Watched {
    async fn create(&self, record: &mut Record) -> Result<()> {
        let watch = &self.0;
        // After `flush`, the record still has the old id, and `MemoryStore` would use it again.
        record.id = Id::default();
        if record.expiry_date <= OffsetDateTime::now_utc() {
            watch.expired.lock().insert(record.id);
        }
        watch.store.create(record).await
    }

    async fn save(&self, record: &Record) -> Result<()> {
        let watch = &self.0;
        let is_expired = watch.expired.lock().contains(&record.id);
        if is_expired && !record.data.is_empty() {
            watch.used_expired.store(true, Ordering::Relaxed);
        } else if !is_expired && watch.deleted.lock().contains(&record.id) {
            watch.used_deleted.store(true, Ordering::Relaxed);
        }
        watch.store.save(record).await
    }

    async fn load(&self, id: &Id) -> Result<Option<Record>> {
        self.0.store.load(id).await
    }

    async fn delete(&self, id: &Id) -> Result<()> {
        let watch = &self.0;
        let is_live = watch.store.load(id).await?.is_some();
        if is_live {
            watch.deleted.lock().insert(*id);
        } else if watch.deleted.lock().contains(id) {
            watch.used_deleted.store(true, Ordering::Relaxed);
        }
        watch.store.delete(id).await
    }
}

async fn compare_tower(has_layer: bool) {
    let store = ReplicaStore::new(&Replica::local().await.unwrap());
    let ours = tower_sites(store.clone(), &Setup::new(has_layer.then_some(&store)));
    let watched = Watched::default();
    let theirs = tower_sites(watched.clone(), &Setup::new(None));
    let (mut equal, mut intended) = (0, 0);
    for (path, cookie) in cases(&TOWER) {
        // The layer loads the session first. That shows only in `delete` and `load`, which do
        // not load it themselves.
        let first = if has_layer && (path.contains("delete") || path.contains("load")) {
            "/open"
        } else {
            ""
        };
        let mut expected = theirs.run(&format!("{first}{path}"), cookie).await;
        let found = ours.run(&path, cookie).await;
        let used_deleted = watched.0.used_deleted.swap(false, Ordering::Relaxed);
        let used_expired = watched.0.used_expired.swap(false, Ordering::Relaxed);
        let case = format!("{path} with {cookie:?}: {found:?}");
        // An ended session never comes back.
        if cookie == Cookie::Expired {
            assert_eq!(found.old_entries, "--", "{case}");
            expected.old_entries.clone_from(&found.old_entries);
        }
        if found == expected {
            equal += 1;
            continue;
        }
        intended += 1;
        if used_deleted && path.contains("delete") {
            assert!(!found.old_entries.contains('1') && !found.entries.contains('1'), "{case}");
        } else {
            assert!(used_expired && !has_layer, "{case}, not {expected:?}");
            assert_eq!(found.response.0, 500, "{case}");
        }
    }
    println!("{equal} cases are equal, {intended} differ as intended");
}

#[tokio::test]
#[ignore = "long; `cargo x ci test` runs it"]
async fn tower_sessions_behaves_as_with_its_own_store() {
    compare_tower(false).await;
}

#[tokio::test]
#[ignore = "long; `cargo x ci test` runs it"]
async fn tower_sessions_in_the_layer_behaves_as_with_its_own_store() {
    compare_tower(true).await;
}

#[tokio::test]
#[ignore = "long; `cargo x ci test` runs it"]
async fn actix_session_behaves_as_with_its_own_store() {
    let store = ReplicaStore::new(&Replica::local().await.unwrap());
    let memory = MemorySessionStore::new();
    for layer in [None, Some(&store)] {
        let setup = Setup { always_saves: true, ..Setup::new(layer) };
        let ours = Sites {
            main: Site::actix(store.clone(), store.middleware(), &setup).await,
            expiring: Site::actix(store.clone(), store.middleware(), &expiring(&setup)).await,
        };
        let setup = Setup { layer: None, ..setup };
        let theirs = Sites {
            main: Site::actix(memory.clone(), store.middleware(), &setup).await,
            expiring: Site::actix(memory.clone(), store.middleware(), &expiring(&setup)).await,
        };
        for (path, cookie) in cases(&ACTIX) {
            let expected = theirs.run(&path, cookie).await;
            assert_eq!(ours.run(&path, cookie).await, expected, "{path} with {cookie:?}");
        }
    }
}
