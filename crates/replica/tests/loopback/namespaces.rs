//! Several applications on the same nodes (promise P12).

use std::collections::BTreeMap;

use replica::testing::Browser;
use replica::{Error, Register, Replica, WriteError};

use crate::support::{BrowserExt as _, app, in_time, until_user_has, visited};

const ADA: &str = "ada";

/// Three nodes, each as the shop and as its administration.
async fn nodes() -> ([Replica; 3], [Replica; 3]) {
    let shop: [Replica; 3] = replica::testing::cluster().await.unwrap();
    let admin = shop.each_ref().map(|node| node.namespace("admin"));
    (shop, admin)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_has_a_session_in_each_application_on_any_node() {
    let (shop, admin) = nodes().await;
    let mut browser = visited(&app(&shop[0]), "/remember").await;
    assert_eq!(browser.ok(&app(&admin[1]), "/whoami").await, "nobody");
    browser.ok(&app(&admin[1]), "/remember").await;
    for node in shop.iter().chain(&admin) {
        assert_eq!(browser.ok(&app(node), "/whoami").await, ADA);
    }
    // Signing out everywhere concerns one application.
    for node in [&shop[2], &admin[2]] {
        until_user_has(node, ADA, 1).await;
    }
    assert_eq!(admin[2].end_all(ADA).await.unwrap().ended, 1);
    assert_eq!(browser.ok(&app(&admin[0]), "/whoami").await, "nobody");
    assert_eq!(browser.ok(&app(&shop[0]), "/whoami").await, ADA);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cookie_of_one_application_gives_no_access_to_another() {
    let (shop, admin) = nodes().await;
    for (earlier, (from, to)) in
        [(&shop[0], &admin[1]), (&admin[0], &shop[1])].into_iter().enumerate()
    {
        let browser = visited(&app(from), "/remember").await;
        let (from, to) = (from.cookie(), to.clone());
        let names = [
            (&from.name, &to.cookie().name),
            (&from.token_name, &to.cookie().token_name),
            (&from.refresh_token_name, &to.cookie().refresh_token_name),
        ];
        let renamed = names.map(|(from, to)| (to.clone(), browser.cookies[from].clone()));
        for some in [&renamed[..], &renamed[..2], &renamed[2..]] {
            let mut thief = Browser::default();
            thief.cookies.extend(some.iter().cloned());
            assert_eq!(thief.ok(&app(&to), "/whoami").await, "nobody");
        }
        assert_eq!(to.sessions_of(ADA).await.unwrap().len(), earlier);
    }
    // Not even to a handler that lets its visitor choose the attribute name.
    let session = shop[0].new_session();
    let name = Register::<String>::named("replica.namespace").unwrap();
    assert!(matches!(session.set(name, "admin"), Err(Error::Write(WriteError::Reserved))));
    assert_eq!(shop[0].derive_key("jwt"), shop[1].derive_key("jwt"));
    assert_eq!(admin[0].derive_key("jwt"), admin[1].derive_key("jwt"));
    assert_ne!(shop[0].derive_key("jwt"), admin[0].derive_key("jwt"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_application_has_its_own_events() {
    let (shop, admin) = nodes().await;
    let (sender, mut events) = tokio::sync::mpsc::unbounded_channel();
    let listeners =
        shop.iter().map(|node| ("shop", node)).chain(admin.iter().map(|node| ("admin", node)));
    for (name, node) in listeners {
        let (mut reported, sender) = (node.events(), sender.clone());
        tokio::spawn(async move {
            while let Some(event) = reported.next().await {
                let _ = sender.send((event.id(), (name, event.user)));
            }
        });
    }
    let mut expected = BTreeMap::new();
    for (name, node) in [("shop", &shop[0]), ("admin", &admin[1]), ("shop", &shop[2])] {
        for user in [Some(ADA), None] {
            let session = node.new_session();
            match user {
                Some(user) => session.sign_in(user).unwrap(),
                None => session.set_label("a visitor").unwrap(),
            }
            session.save().await.unwrap();
            assert!(session.names().is_empty(), "{:?}", session.names());
            let id = format!("{}-created", session.handle().unwrap());
            expected.insert(id, (name, session.user()));
        }
    }
    while !expected.is_empty() {
        let (id, reported) = in_time("a session is reported", events.recv()).await.unwrap();
        assert_eq!(Some(reported), expected.remove(&id));
    }
}

#[tokio::test]
#[should_panic(expected = "\"a b\" is not a valid namespace: use 1 to 32 letters")]
async fn a_wrong_name_is_refused() {
    let _ = Replica::local().await.unwrap().namespace("a b");
}
