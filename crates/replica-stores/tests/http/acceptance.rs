//! What tower-sessions expects of a store. The cases come from its own test suite.

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use replica::Replica;
use replica::testing::{Browser, cluster};
use replica_stores::ReplicaStore;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tower_sessions::cookie::time::{Duration, OffsetDateTime};
use tower_sessions::session::{Id, Record};
use tower_sessions::{Session, SessionStore};

use crate::support::{app, ok};

/// An application, and a browser whose session has the entry a = 1.
async fn start() -> (Router, Browser) {
    let (app, mut browser) = (app(&Replica::local().await.unwrap()), Browser::default());
    ok(&mut browser, &app, "/set?name=a&value=1").await;
    (app, browser)
}

/// A record in the store that expires in an hour.
async fn create(store: &ReplicaStore, entries: &[(&str, Value)]) -> Record {
    let expiry_date = OffsetDateTime::now_utc() + Duration::hours(1);
    let data = entries.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    let mut record = Record { id: Id::default(), data, expiry_date };
    store.create(&mut record).await.unwrap();
    record
}

#[tokio::test]
async fn a_session_begins_with_its_first_entry() {
    let (app, mut browser) = (app(&Replica::local().await.unwrap()), Browser::default());
    ok(&mut browser, &app, "/nothing").await;
    assert_eq!(ok(&mut browser, &app, "/get?name=a").await, "");
    assert!(browser.cookies.is_empty());
    ok(&mut browser, &app, "/set?name=a&value=1").await;
    assert!(browser.cookies.contains_key("id"));
    assert_eq!(ok(&mut browser, &app, "/get?name=a").await, "1");
}

#[tokio::test]
async fn unknown_and_malformed_ids_are_replaced() {
    for cookie in ["AAAAAAAAAAAAAAAAAAAAAA", "nonsense"] {
        let (app, _) = start().await;
        let mut browser = Browser::default();
        browser.cookies.insert("id".to_owned(), cookie.to_owned());
        ok(&mut browser, &app, "/set?name=a&value=1").await;
        assert_ne!(browser.cookies["id"], cookie);
        assert_eq!(ok(&mut browser, &app, "/get?name=a").await, "1");
    }
}

#[tokio::test]
async fn entries_can_be_removed() {
    let (app, mut browser) = start().await;
    let before = browser.clone();
    ok(&mut browser, &app, "/remove?name=a").await;
    assert_eq!(ok(&mut browser, &app, "/get?name=a").await, "");
    ok(&mut browser, &app, "/set?name=b&value=2").await;
    ok(&mut browser, &app, "/clear").await;
    assert_eq!(ok(&mut browser, &app, "/get?name=b").await, "");
    assert_eq!(browser.cookies, before.cookies, "the session stays");
}

#[tokio::test]
async fn a_new_id_keeps_the_entries() {
    let (app, mut browser) = start().await;
    let mut old = browser.clone();
    ok(&mut browser, &app, "/cycle").await;
    assert_ne!(browser.cookies, old.cookies);
    assert_eq!(ok(&mut browser, &app, "/get?name=a").await, "1");
    assert_eq!(ok(&mut old, &app, "/get?name=a").await, "");
}

#[tokio::test]
async fn a_deleted_session_is_gone() {
    let (app, mut browser) = start().await;
    let mut old = browser.clone();
    ok(&mut browser, &app, "/logout").await;
    assert!(browser.cookies.is_empty());
    assert_eq!(ok(&mut old, &app, "/get?name=a").await, "");
    ok(&mut old, &app, "/logout").await;
}

#[tokio::test]
async fn a_session_expires_when_the_application_says() {
    let (app, mut browser) = start().await;
    ok(&mut browser, &app, "/expire?seconds=600").await;
    assert_eq!(ok(&mut browser, &app, "/get?name=a").await, "1");
    ok(&mut browser, &app, "/expire?seconds=1").await;
    let deadline = Instant::now() + std::time::Duration::from_secs(20);
    while ok(&mut browser, &app, "/get?name=a").await == "1" {
        assert!(Instant::now() < deadline, "the session did not expire");
        sleep(std::time::Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn records_keep_their_content_and_expiry() {
    let store = ReplicaStore::new(&Replica::local().await.unwrap());
    let expiry_date = OffsetDateTime::now_utc().truncate_to_millisecond() + Duration::weeks(2);
    let given = Id::default();
    let mut record = Record { id: given, data: Default::default(), expiry_date };
    record.data.insert("a".to_owned(), "1".into());
    store.create(&mut record).await.unwrap();
    assert_ne!(record.id, given, "the store generates the ids");
    let content = |record: &Record| (record.id, record.expiry_date, record.data["a"].clone());
    let loaded = store.load(&record.id).await.unwrap().unwrap();
    assert_eq!(content(&loaded), content(&record));
    assert_eq!(store.load(&given).await.unwrap(), None);

    record.expiry_date -= Duration::weeks(1);
    record.data.insert("a".to_owned(), "2".into());
    store.save(&record).await.unwrap();
    let loaded = store.load(&record.id).await.unwrap().unwrap();
    assert_eq!(content(&loaded), content(&record));

    store.delete(&record.id).await.unwrap();
    store.save(&record).await.expect_err("the session has ended");
    assert_eq!(store.load(&record.id).await.unwrap(), None);
}

/// A handler may save its session before the layer does.
#[tokio::test]
async fn each_save_of_a_request_writes_the_changes_since_the_last_one() {
    let store = ReplicaStore::new(&Replica::local().await.unwrap());
    let record = create(&store, &[("a", 1.into()), ("b", 1.into())]).await;

    let open = || Session::new(Some(record.id), Arc::new(store.clone()), None);
    let (request, other) = (open(), open());
    request.insert("a", 2).await.unwrap();
    request.insert("b", 2).await.unwrap();
    request.insert("c", 2).await.unwrap();
    request.save().await.unwrap();
    other.insert("b", 3).await.unwrap();
    other.save().await.unwrap();
    request.insert("a", 1).await.unwrap();
    request.remove::<i32>("c").await.unwrap();
    request.save().await.unwrap();

    let saved = store.load(&record.id).await.unwrap().unwrap().data;
    let values = ["a", "b", "c"].map(|name| saved.get(name).and_then(Value::as_i64));
    assert_eq!(values, [Some(1), Some(3), None]);
}

/// One acknowledgement does not mean that all nodes have a write, and the client has no token with
/// which a node could tell that it is behind.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_a_new_session_and_the_latest_write() {
    let nodes = cluster::<5>().await.unwrap();
    let apps = nodes.each_ref().map(app);
    let mut returning = Browser::default();
    for round in 0..200 {
        for browser in [&mut returning, &mut Browser::default()] {
            ok(browser, &apps[round % 5], &format!("/set?name=a&value={round}")).await;
            let next = &apps[(round + 1 + round / 5 % 4) % 5];
            assert_eq!(ok(browser, next, "/get?name=a").await, round.to_string());
        }
    }
}

/// tower-sessions starts a new session if the store knows none, and the visitor would be signed
/// out.
#[tokio::test]
async fn an_unavailable_session_is_an_error() {
    let replica = Replica::local().await.unwrap();
    let (app, mut browser) = (app(&replica), Browser::default());
    ok(&mut browser, &app, "/set?name=a&value=1").await;
    let before = browser.clone();
    replica.stop().await.unwrap();
    assert_eq!(browser.get(&app, "/get?name=a").await.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(browser.cookies, before.cookies);
}

/// `cycle_id` copies the session as the request has loaded it.
#[tokio::test]
async fn a_login_survives_a_concurrent_logout_but_the_old_data_does_not() {
    let store = ReplicaStore::new(&Replica::local().await.unwrap());
    let record = create(&store, &[("user", "ada".into())]).await;
    let mut loaded = store.load(&record.id).await.unwrap().unwrap();
    store.delete(&record.id).await.unwrap();

    store.delete(&loaded.id).await.unwrap();
    loaded.data.insert("theme".to_owned(), "dark".into());
    store.create(&mut loaded).await.unwrap();
    let created = store.load(&loaded.id).await.unwrap().unwrap();
    assert_eq!((created.data.get("user"), &created.data["theme"]), (None, &"dark".into()));
}

#[tokio::test]
async fn the_user_of_an_application_can_be_signed_out_everywhere() {
    let replica = Replica::local().await.unwrap();
    let store = ReplicaStore::new(&replica).with_user_entry("account");
    let record = create(&store, &[("account", 7.into())]).await;
    assert_eq!(replica.end_all("7").await.unwrap().ended, 1);
    assert_eq!(store.load(&record.id).await.unwrap(), None);
}
