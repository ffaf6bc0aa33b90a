//! What tower-sessions expects of a store. The cases come from its own test suite.

use std::sync::Arc;

use axum::http::StatusCode;
use replica::Replica;
use replica::testing::cluster;
use replica_stores::ReplicaStore;
use serde_json::Value;
use tokio::time::{Instant, interval};
use tower_sessions::cookie::time::{Duration, OffsetDateTime};
use tower_sessions::session::{Id, Record};
use tower_sessions::{Session, SessionStore};

use crate::support::{App, Browser};

async fn start() -> (App, Browser) {
    (App::new(&Replica::local().await.unwrap()), Browser::default())
}

#[tokio::test]
async fn a_session_begins_with_its_first_entry() {
    let (app, mut browser) = start().await;
    browser.ok(&app, "/nothing").await;
    assert_eq!(browser.ok(&app, "/get?name=a").await, "");
    assert_eq!(browser.cookie, None);
    browser.ok(&app, "/set?name=a&value=1").await;
    assert!(browser.cookie.is_some());
    assert_eq!(browser.ok(&app, "/get?name=a").await, "1");
}

#[tokio::test]
async fn unknown_and_malformed_ids_are_replaced() {
    for cookie in ["id=AAAAAAAAAAAAAAAAAAAAAA", "id=nonsense"] {
        let (app, _) = start().await;
        let mut browser = Browser { cookie: Some(cookie.to_owned()) };
        browser.ok(&app, "/set?name=a&value=1").await;
        assert_ne!(browser.cookie.as_deref(), Some(cookie));
        assert_eq!(browser.ok(&app, "/get?name=a").await, "1");
    }
}

#[tokio::test]
async fn entries_can_be_removed() {
    let (app, mut browser) = start().await;
    browser.ok(&app, "/set?name=a&value=1").await;
    let before = browser.clone();
    browser.ok(&app, "/remove?name=a").await;
    assert_eq!(browser.ok(&app, "/get?name=a").await, "");
    browser.ok(&app, "/set?name=b&value=2").await;
    browser.ok(&app, "/clear").await;
    assert_eq!(browser.ok(&app, "/get?name=b").await, "");
    assert_eq!(browser, before, "the session stays");
}

#[tokio::test]
async fn a_new_id_keeps_the_entries() {
    let (app, mut browser) = start().await;
    browser.ok(&app, "/set?name=a&value=1").await;
    let mut old = browser.clone();
    browser.ok(&app, "/cycle").await;
    assert_ne!(browser, old);
    assert_eq!(browser.ok(&app, "/get?name=a").await, "1");
    assert_eq!(old.ok(&app, "/get?name=a").await, "");
}

#[tokio::test]
async fn a_deleted_session_is_gone() {
    let (app, mut browser) = start().await;
    browser.ok(&app, "/set?name=a&value=1").await;
    let mut old = browser.clone();
    browser.ok(&app, "/logout").await;
    assert_eq!(browser.cookie, None);
    assert_eq!(old.ok(&app, "/get?name=a").await, "");
    old.ok(&app, "/logout").await;
}

#[tokio::test]
async fn a_session_expires_when_the_application_says() {
    let replica = Replica::local().await.unwrap();
    let app = App::with_expiry(&replica, Duration::hours(1));
    let mut browser = Browser::default();
    browser.ok(&app, "/set?name=a&value=1").await;
    browser.ok(&app, "/expire?seconds=1").await;
    assert_eq!(browser.ok(&app, "/get?name=a").await, "1");
    let deadline = Instant::now() + std::time::Duration::from_secs(20);
    let mut ticks = interval(std::time::Duration::from_millis(10));
    while browser.ok(&app, "/get?name=a").await == "1" {
        assert!(Instant::now() < deadline, "the session did not expire");
        ticks.tick().await;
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
    let expiry_date = OffsetDateTime::now_utc() + Duration::hours(1);
    let mut record = Record { id: Id::default(), data: Default::default(), expiry_date };
    record.data.extend([("a".to_owned(), 1.into()), ("b".to_owned(), 1.into())]);
    store.create(&mut record).await.unwrap();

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
async fn every_node_serves_the_latest_write() {
    let nodes = cluster::<5>().await.unwrap();
    let apps = nodes.each_ref().map(App::new);
    let mut browser = Browser::default();
    for round in 0..200 {
        browser.ok(&apps[round % 5], &format!("/set?name=a&value={round}")).await;
        let next = &apps[(round + 1 + round / 5 % 4) % 5];
        assert_eq!(browser.ok(next, "/get?name=a").await, round.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_a_new_session() {
    let nodes = cluster::<5>().await.unwrap();
    let apps = nodes.each_ref().map(App::new);
    for round in 0..200 {
        let mut browser = Browser::default();
        browser.ok(&apps[round % 5], &format!("/set?name=a&value={round}")).await;
        let next = &apps[(round + 1 + round / 5 % 4) % 5];
        assert_eq!(browser.ok(next, "/get?name=a").await, round.to_string());
    }
}

/// tower-sessions starts a new session if the store knows none, and the visitor would be signed
/// out.
#[tokio::test]
async fn an_unavailable_session_is_an_error() {
    let replica = Replica::local().await.unwrap();
    let (app, mut browser) = (App::new(&replica), Browser::default());
    browser.ok(&app, "/set?name=a&value=1").await;
    let before = browser.clone();
    replica.stop().await.unwrap();
    let (status, body) = browser.get(&app.router, "/get?name=a").await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{body}");
    assert_eq!(browser, before);
}

/// `cycle_id` copies the session as the request has loaded it.
#[tokio::test]
async fn a_login_survives_a_concurrent_logout_but_the_old_data_does_not() {
    let store = ReplicaStore::new(&Replica::local().await.unwrap());
    let expiry_date = OffsetDateTime::now_utc() + Duration::hours(1);
    let mut record = Record { id: Id::default(), data: Default::default(), expiry_date };
    record.data.insert("user".to_owned(), "ada".into());
    store.create(&mut record).await.unwrap();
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
    let expiry_date = OffsetDateTime::now_utc() + Duration::hours(1);
    let mut record = Record { id: Id::default(), data: Default::default(), expiry_date };
    record.data.insert("account".to_owned(), 7.into());
    store.create(&mut record).await.unwrap();
    assert_eq!(replica.end_all("7").await.unwrap().ended, 1);
    assert_eq!(store.load(&record.id).await.unwrap(), None);
}
