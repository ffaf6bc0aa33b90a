//! Session handles, with and without HTTP.

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use replica::{
    Ack, AckReport, AttributeName, CommitError, Counter, EditError, Error, Register, Replica,
    Session, SessionId, SessionLayer, Set,
};
use tokio::sync::mpsc;

use crate::support::{Browser, Cluster, until};

const COUNT: Counter = Counter::new("count");
const THEME: Register<String> = Register::new("theme");
const CART: Set<u32> = Set::new("cart");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_without_http_opens_edits_and_saves() {
    let cluster = Cluster::start().await;
    let session = cluster.nodes[0].new_session();
    assert!(!session.exists() && session.id().is_none() && session.created().is_none());
    session.set(THEME, "dark").unwrap();
    session.insert(CART, 7).unwrap();
    assert_eq!(session.save().await.unwrap(), AckReport { asked: 1, got: 1 });
    let (id, token) = (session.id().unwrap(), session.token());
    assert!(session.created().unwrap() < session.expires().unwrap());

    let other = cluster.nodes[1].open(id.clone(), token.as_deref()).await.unwrap();
    assert!(other.exists() && other.contains(CART, 7).unwrap());
    assert_eq!(other.get(THEME).unwrap().as_deref(), Some("dark"));
    assert_eq!(other.add(COUNT, 2).unwrap(), 2);
    other.withdraw(CART, 7).unwrap();
    other.remove(THEME).unwrap();
    other.save().await.unwrap();

    session.add(COUNT, 1).unwrap();
    session.save().await.unwrap();
    let token = session.token();
    let third = cluster.nodes[2].open(id, token.as_deref()).await.unwrap();
    assert_eq!((third.get(THEME).unwrap(), third.items(CART).unwrap()), (None, vec![]));
    assert_eq!(third.count(COUNT).unwrap(), 3);
    third.reset(COUNT).unwrap();
    assert_eq!(third.count(COUNT).unwrap(), 0);
    third.save().await.unwrap();
    assert_eq!(third.count(COUNT).unwrap(), 0);
    assert_eq!(cluster.nodes[0].config().replication().ack, Ack::One);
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

/// Promise P4: of two concurrent updates of one register, one is refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_that_was_overtaken_is_refused() {
    let cluster = Cluster::start().await;
    let session = cluster.nodes[0].new_session();
    session.set(THEME, "a").unwrap();
    session.save().await.unwrap();
    let (id, token) = (session.id().unwrap(), session.token());
    let next = |old: Option<String>| old.unwrap_or_default() + "b";
    let one = cluster.nodes[1].open(id.clone(), token.as_deref()).await.unwrap();
    let other = cluster.nodes[2].open(id, token.as_deref()).await.unwrap();
    one.update_if(THEME, next).unwrap();
    other.update_if(THEME, next).unwrap();
    other.add(COUNT, 1).unwrap();
    one.save().await.unwrap();
    let refused = other.save().await.unwrap_err();
    let is_changed = matches!(&refused, Error::Commit(CommitError::Refused(EditError::Changed(_))));
    assert!(is_changed, "{refused}");
    let again = cluster.nodes[2].open(one.id().unwrap(), one.token().as_deref()).await.unwrap();
    assert_eq!(again.count(COUNT).unwrap(), 0, "nothing of the request took effect");
    again.update_if(THEME, next).unwrap();
    again.update_if(THEME, next).unwrap();
    again.save().await.unwrap();
    assert_eq!(again.get(THEME).unwrap().as_deref(), Some("abbb"));
}

/// Promise P4: nine requests on three nodes append to one register.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_is_retried_until_it_succeeds() {
    let cluster = Cluster::start().await;
    let session = cluster.nodes[0].new_session();
    session.set(THEME, "a").unwrap();
    session.save().await.unwrap();
    let (id, token) = (session.id().unwrap(), session.token());
    let updates: Vec<_> = (0..9)
        .map(|number: usize| {
            let (node, id, token) = (cluster.nodes[number % 3].clone(), id.clone(), token.clone());
            tokio::spawn(async move {
                let session = node.open(id, token.as_deref()).await.unwrap();
                session.update(THEME, |old| old.unwrap_or_default() + "b").await.unwrap();
            })
        })
        .collect();
    for update in updates {
        update.await.unwrap();
    }
    cluster.settled().await;
    let session = cluster.nodes[0].open(id, None).await.unwrap();
    assert_eq!(session.get(THEME).unwrap().as_deref(), Some("abbbbbbbbb"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_after_a_logout_begins_no_session() {
    let cluster = Cluster::start().await;
    let session = cluster.nodes[0].new_session();
    session.set(THEME, "a").unwrap();
    session.save().await.unwrap();
    let other = cluster.nodes[0].open(session.id().unwrap(), None).await.unwrap();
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
    let session = cluster.nodes[0].new_session();
    session.set(THEME, "dark").unwrap();
    session.sign_in("ada").unwrap();
    session.save().await.unwrap();
    assert_eq!(session.require_user().unwrap().as_str(), "ada");
    session.sign_out();
    assert!(!session.is_signed_in());
    assert_eq!(session.get(THEME).unwrap(), None);
    let refused = session.set(THEME, "light").unwrap_err();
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
    let app = Router::new().route("/", get(handler)).layer(SessionLayer::new(&cluster.nodes[0]));
    let mut browser = Browser::default();
    browser.ok(&app, "/").await;
    let session = kept.recv().await.unwrap();
    session.add(COUNT, 10).unwrap();
    session.save().await.unwrap();
    session.add(COUNT, 100).unwrap();
    drop(session);
    let meters = || cluster.nodes[0].status().meters;
    until("the loss is counted", || meters().edits_unsaved == 1).await;
    assert_eq!(browser.ok(&cluster.apps[0], "/count").await, "11");
    let late = cluster.nodes[0].new_session();
    drop(late);
    assert_eq!(meters().edits_unsaved, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_belongs_to_one_session() {
    let cluster = Cluster::start().await;
    let mut forms = Vec::new();
    let mut browsers = Vec::new();
    for _ in 0..2 {
        let mut browser = Browser::default();
        forms.push(browser.ok(&cluster.apps[0], "/form").await);
        browsers.push(browser);
    }
    for (number, browser) in browsers.iter_mut().enumerate() {
        let app = &cluster.apps[1];
        browser.ok(app, &format!("/submit?csrf={}", forms[number])).await;
        for wrong in [&forms[1 - number], "", "x"] {
            let answer = browser.get(app, &format!("/submit?csrf={wrong}")).await;
            assert_eq!(answer.status, StatusCode::FORBIDDEN, "{}", answer.body);
        }
    }
    let path = format!("/submit?csrf={}", forms[0]);
    let anonymous = Browser::default().get(&cluster.apps[0], &path).await;
    assert_eq!(anonymous.status, StatusCode::FORBIDDEN);
    browsers[0].ok(&cluster.apps[0], "/login?user=ada").await;
    let old = browsers[0].get(&cluster.apps[0], &path).await;
    assert_eq!(old.status, StatusCode::FORBIDDEN, "a login changes the CSRF token");
}

/// A handler without the layer gets an error, not a session that is never committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_layer_there_is_no_session() {
    let app = Router::new().route("/", get(async |_: Session| ()));
    let answer = Browser::default().get(&app, "/").await;
    assert_eq!(answer.status, StatusCode::INTERNAL_SERVER_ERROR);
    assert!(answer.body.contains("SessionLayer"), "{}", answer.body);
}
