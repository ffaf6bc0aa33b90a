//! Messages for the next page (promise P4).

use axum::http::StatusCode;
use futures_util::future::join_all;
use replica::limits::MESSAGES_MAX;
use replica::{Messages, Replica, Session};

use crate::cluster::Cluster;
use crate::log::Log;
use crate::support::{BrowserExt as _, app, page, reopen, signed_in, visited};

const NOTICES: Messages<String> = Messages::new("notices");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parallel_requests_all_add_theirs_and_take_only_what_they_have_seen() {
    let cluster = Cluster::start().await;
    let first = signed_in(cluster.node(1), "ada").await;
    for message in ["z", "a", "z"] {
        first.push(NOTICES, message).unwrap();
    }
    first.save().await.unwrap();
    let reader = reopen(cluster.node(2), &first).await;
    let writers = join_all(cluster.nodes().map(|node| reopen(node, &first))).await;
    for writer in &writers {
        writer.push(NOTICES, "same").unwrap();
    }
    for saved in join_all(writers.iter().map(Session::save)).await {
        saved.unwrap();
    }
    cluster.settled().await;
    assert_eq!(reader.take_all(NOTICES).unwrap(), ["z", "a", "z"]);
    reader.save().await.unwrap();
    reader.push(NOTICES, "last").unwrap();
    reader.renew();
    reader.save().await.unwrap();
    let next = reopen(cluster.node(3), &reader).await;
    assert_eq!(next.take_all(NOTICES).unwrap(), ["same", "same", "same", "last"]);
}

#[tokio::test]
async fn a_failed_request_adds_and_takes_none_and_a_logout_leaves_its_own() {
    let node = Replica::local().await.unwrap();
    let show =
        page(&node, async |session: Session| session.take_all(NOTICES).map(|all| all.join(",")));
    assert!(visited(&show, "/").await.cookies.is_empty(), "looking starts no session");
    let logout = page(&node, async |session: Session| {
        session.push(NOTICES, "private")?;
        session.sign_out();
        session.push(NOTICES, "bye")
    });
    let fails = page(&node, async |session: Session| {
        session.take_all(NOTICES)?;
        session.push(NOTICES, "done").map(|()| StatusCode::BAD_GATEWAY)
    });
    let mut browser = visited(&app(&node), "/login?user=ada").await;
    browser.ok(&logout, "/").await;
    browser.expect(&fails, "/", StatusCode::BAD_GATEWAY).await;
    assert_eq!(browser.ok(&show, "/").await, "bye");
    assert_eq!(browser.ok(&show, "/").await, "");
}

#[tokio::test]
async fn a_message_that_no_longer_decodes_is_dropped_and_logged() {
    let session = signed_in(&Replica::local().await.unwrap(), "ada").await;
    let log = Log::start();
    session.push(NOTICES, "before").unwrap();
    session.push(Messages::<u32>::new("notices"), 471_147_u32).unwrap();
    session.push(NOTICES, "after").unwrap();
    session.save().await.unwrap();
    assert_eq!(session.take_all(NOTICES).unwrap(), ["before", "after"]);
    session.save().await.unwrap();
    assert!(session.take_all(NOTICES).unwrap().is_empty());
    assert_eq!((log.count("\"notices\" does not decode"), log.count("471147")), (1, 0));
}

#[tokio::test]
async fn bound_messages_max() {
    const NUMBERS: Messages<usize> = Messages::new("numbers");
    let session = signed_in(&Replica::local().await.unwrap(), "ada").await;
    for count in [MESSAGES_MAX, MESSAGES_MAX + 1, 3 * MESSAGES_MAX] {
        for number in 0..count {
            session.push(NUMBERS, number).unwrap();
        }
        session.save().await.unwrap();
        assert_eq!(session.take_all(NUMBERS).unwrap(), Vec::from_iter(count - MESSAGES_MAX..count));
    }
}
