//! Session handles, with and without HTTP.

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use replica::testing::Browser;
use replica::{
    Ack, AckReport, AttributeName, CommitError, EditError, Error, Register, Replica, Session,
    SessionId, Set,
};
use tokio::sync::mpsc;

use crate::cluster::Cluster;
use crate::support::{BrowserExt as _, COUNT, THEME, page, reopen, until, visited};

const CART: Set<u32> = Set::new("cart");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_without_http_opens_edits_and_saves() {
    let cluster = Cluster::start().await;
    let session = cluster.node(1).new_session();
    assert!(!session.exists() && session.id().is_none() && session.created().is_none());
    session.set(THEME, "dark").unwrap();
    session.insert(CART, 7).unwrap();
    assert_eq!(session.save().await.unwrap(), AckReport { asked: 1, got: 1 });
    assert!(session.created().unwrap() < session.expires().unwrap());

    let other = reopen(cluster.node(2), &session).await;
    assert!(other.exists() && other.contains(CART, 7).unwrap());
    assert_eq!(other.get(THEME).unwrap().as_deref(), Some("dark"));
    assert_eq!(other.add(COUNT, 2).unwrap(), 2);
    other.withdraw(CART, 7).unwrap();
    other.remove(THEME).unwrap();
    other.save().await.unwrap();

    session.add(COUNT, 1).unwrap();
    session.save().await.unwrap();
    let third = reopen(cluster.node(3), &session).await;
    assert_eq!((third.get(THEME).unwrap(), third.items(CART).unwrap()), (None, vec![]));
    assert_eq!(third.count(COUNT).unwrap(), 3);
    third.reset(COUNT).unwrap();
    assert_eq!(third.count(COUNT).unwrap(), 0);
    third.save().await.unwrap();
    assert_eq!(third.count(COUNT).unwrap(), 0);
    assert_eq!(cluster.node(1).config().replication().ack, Ack::One);
}

/// Adapters to other session libraries need this.
#[tokio::test]
async fn a_program_can_choose_the_id_and_the_lifetime() {
    let replica = Replica::local().await.unwrap();
    let mut id = SessionId::from_random([7; SessionId::BYTES]);
    let week = Duration::from_secs(7 * 24 * 3_600);
    assert!(!replica.holds(&id));
    let session = replica.new_session_with(None, week, |prefix| {
        id = id.clone().with_prefix(prefix);
        id.clone()
    });
    session.unwrap().save().await.unwrap();
    assert!(replica.holds(&id));
    let session = replica.open(id.clone(), None).await.unwrap();
    assert_eq!(session.id(), Some(id.clone()));
    assert!(session.expires().unwrap() >= session.created().unwrap() + week);

    session.set(THEME, "dark").unwrap();
    session.insert(CART, 7).unwrap();
    session.add(COUNT, 1).unwrap();
    session.remove(COUNT).unwrap();
    let names = session.names();
    assert_eq!(names.iter().map(AttributeName::as_str).collect::<Vec<_>>(), ["cart", "theme"]);
}

/// A release changes the type of a key, and the errors are logged.
#[tokio::test]
async fn an_error_does_not_contain_the_value() {
    let session = Replica::local().await.unwrap().new_session();
    session.set(Register::<String>::new("phone"), "+49 170").unwrap();
    let error = session.get(Register::<u64>::new("phone")).unwrap_err();
    let chain = std::iter::successors(Some(&error as &dyn std::error::Error), |e| e.source());
    let texts: String = chain.map(|error| format!("{error} {error:?}\n")).collect();
    assert!(texts.contains("phone") && !texts.contains("170"), "{texts}");
}

/// A cluster with one session, whose theme is "a".
async fn with_theme() -> (Cluster, Session) {
    let cluster = Cluster::start().await;
    let session = cluster.node(1).new_session();
    session.set(THEME, "a").unwrap();
    session.save().await.unwrap();
    (cluster, session)
}

/// Promise P4: of two concurrent updates of one register, one is refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_that_was_overtaken_is_refused() {
    let (cluster, session) = with_theme().await;

    let next = |old: Option<String>| old.unwrap_or_default() + "b";
    let one = reopen(cluster.node(2), &session).await;
    let other = reopen(cluster.node(3), &session).await;
    one.update_if(THEME, next).unwrap();
    other.update_if(THEME, next).unwrap();
    other.add(COUNT, 1).unwrap();
    one.save().await.unwrap();
    let refused = other.save().await.unwrap_err();
    let is_changed = matches!(&refused, Error::Commit(CommitError::Refused(EditError::Changed(_))));
    assert!(is_changed, "{refused}");
    let again = reopen(cluster.node(3), &one).await;
    assert_eq!(again.count(COUNT).unwrap(), 0, "nothing of the request took effect");
    again.update_if(THEME, next).unwrap();
    again.update_if(THEME, next).unwrap();
    again.save().await.unwrap();
    assert_eq!(again.get(THEME).unwrap().as_deref(), Some("abbb"));
}

/// Promise P4: nine requests on three nodes append to one register.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_is_retried_until_it_succeeds() {
    let (cluster, session) = with_theme().await;

    let update = |number: usize| {
        let (node, session) = (cluster.node(number % 3 + 1).clone(), session.clone());
        tokio::spawn(async move {
            let append = |old: Option<String>| old.unwrap_or_default() + "b";
            reopen(&node, &session).await.update(THEME, append).await.unwrap();
        })
    };
    for update in (0..9).map(update).collect::<Vec<_>>() {
        update.await.unwrap();
    }
    cluster.settled().await;
    let session = cluster.node(1).open(session.id().unwrap(), None).await.unwrap();
    assert_eq!(session.get(THEME).unwrap().as_deref(), Some("abbbbbbbbb"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_after_a_logout_begins_no_session() {
    let (cluster, session) = with_theme().await;
    let other = cluster.node(1).open(session.id().unwrap(), None).await.unwrap();
    other.sign_out();
    other.save().await.unwrap();
    let refused = session.update(THEME, |_| "b".to_owned()).await.unwrap_err();
    assert!(matches!(refused, Error::Commit(CommitError::Gone(_))), "{refused}");
    assert!(!session.exists());
}

/// Signing out and in again in one request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signing_out_leaves_nothing_behind() {
    let cluster = Cluster::start().await;
    let session = cluster.node(1).new_session();
    session.set(THEME, "dark").unwrap();
    session.sign_in("ada").unwrap();
    session.save().await.unwrap();
    assert_eq!(session.require_user().unwrap().as_str(), "ada");
    session.sign_out();
    assert!(!session.is_signed_in());
    assert_eq!(session.get(THEME).unwrap(), None);
    let refused = session.require_user().unwrap_err();
    assert_eq!(format!("{refused:?}"), refused.to_string(), "debug prints the message");
    session.sign_in("bob").unwrap();
    session.add(COUNT, 1).unwrap();
    session.save().await.unwrap();
    assert_eq!((session.get(THEME).unwrap(), session.count(COUNT).unwrap()), (None, 1));
    assert!(matches!(session.require_user(), Ok(user) if user.as_str() == "bob"));
}

/// Edits of a task that outlives the response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edits_after_the_response_are_lost_unless_saved() {
    let cluster = Cluster::start().await;
    let (keep, mut kept) = mpsc::unbounded_channel();
    let handler = async move |session: Session| {
        session.add(COUNT, 1).unwrap();
        keep.send(session).unwrap();
    };
    let app = page(cluster.node(1), handler);
    let mut browser = visited(&app, "/").await;
    let session = kept.recv().await.unwrap();
    session.add(COUNT, 10).unwrap();
    session.save().await.unwrap();
    session.add(COUNT, 100).unwrap();
    drop(session);
    let meters = || cluster.node(1).status().meters;
    until("the loss is counted", || meters().edits_unsaved == 1).await;
    assert_eq!(browser.ok(cluster.app(1), "/count").await, "11");
    let late = cluster.node(1).new_session();
    drop(late);
    assert_eq!(meters().edits_unsaved, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_belongs_to_one_session() {
    let cluster = Cluster::start().await;
    let mut browsers = [Browser::default(), Browser::default()];
    let forms = [
        browsers[0].ok(cluster.app(1), "/form").await,
        browsers[1].ok(cluster.app(1), "/form").await,
    ];
    for (number, browser) in browsers.iter_mut().enumerate() {
        let app = cluster.app(2);
        browser.ok(app, &format!("/submit?csrf={}", forms[number])).await;
        for wrong in [&forms[1 - number], "", "x"] {
            browser.expect(app, &format!("/submit?csrf={wrong}"), StatusCode::FORBIDDEN).await;
        }
    }
    let path = format!("/submit?csrf={}", forms[0]);
    Browser::default().expect(cluster.app(1), &path, StatusCode::FORBIDDEN).await;
    browsers[0].ok(cluster.app(1), "/login?user=ada").await;
    let old = browsers[0].get(cluster.app(1), &path).await;
    assert_eq!(old.status(), StatusCode::FORBIDDEN, "a login changes the CSRF token");
}

/// A handler without the layer gets an error, not a session that is never committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_layer_there_is_no_session() {
    let app = Router::new().route("/", get(async |_: Session| ()));
    let answer = Browser::default().expect(&app, "/", StatusCode::INTERNAL_SERVER_ERROR).await;
    assert!(answer.body().contains("SessionLayer"), "{}", answer.body());
}
