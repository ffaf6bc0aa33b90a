//! What a node that has withdrawn carries out, and what it refuses (rule G13).

use std::path::Path;
use std::time::Duration;

use axum::Router;
use replica::keyspace::{Condition, Expiry, Key, Keyspace};
use replica::testing::Browser;
use replica::{CommitError, Config, Error, LoginSession, Replica, Session, SignIn};

use crate::support::{ID, MONTH, THEME, app, page, reopen, set_cookies, signed_in, until, visited};

const SECRET: &str = "5f1c9e0a7b3d48e2a6c4f09b1d7e3a85c2b6490fe8d1a73c5b9e04f6a2d8c713";
const REFRESH: &str = "__Host-session-refresh";

/// Two members that never reach each other. The older one is the higher side.
struct Split {
    higher: Replica,
    lower: Replica,
}

impl Split {
    async fn start() -> Self {
        let start = async |name| {
            let toml = format!(
                "node = {{ name = '{name}', listen = '127.0.0.1:0' }}
                 cluster.secret = '{SECRET}'
                 cluster.members = {{ n1 = '127.0.0.1:1', n2 = '127.0.0.1:2' }}"
            );
            let config = Config::from_toml(&toml, Path::new(".")).unwrap();
            Box::pin(Replica::start(config)).await.unwrap()
        };
        let mut nodes = [start("n1").await, start("n2").await];
        until("both serve", || nodes.iter().all(|node| node.health().is_ready())).await;
        nodes.sort_by_key(|node| node.status().incarnation);
        let [higher, lower] = nodes;
        Self { higher, lower }
    }

    /// Visitors of the higher side come to the lower one, which is then withdrawn for 15 s at least.
    async fn withdraw(&self) {
        let visit = async {
            loop {
                let session = signed_in(&self.higher, "visitor").await;
                self.lower.open_for_login(session.id().unwrap(), session.token().as_deref()).await;
                if self.lower.status().health.contains("withdrawn") {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let is_in_time = tokio::time::timeout(Duration::from_secs(60), visit).await.is_ok();
        assert!(is_in_time, "{:?}", self.lower.status());
    }
}

/// Signs in with a stamp and "stay signed in".
async fn remembered(node: &Replica, user: &'static str) -> Browser {
    let options = SignIn::new().stamp("old").remember(MONTH);
    visited(&page(node, async move |session: Session| session.sign_in_with(user, options)), "/")
        .await
}

fn without_session(browser: &Browser) -> Browser {
    let mut reopened = browser.clone();
    reopened.cookies.retain(|name, _| name == REFRESH);
    reopened
}

async fn assert_has_ended(app: &Router, browser: &Browser) {
    for mut copy in [browser.clone(), without_session(browser)] {
        assert_eq!(copy.get(app, "/whoami").await.body(), "nobody");
    }
}

/// Tests rule withdraw-on-proof (G13).
#[tokio::test]
async fn a_logout_and_a_failed_stamp_end_the_session_and_its_refresh_token() {
    let split = Split::start().await;
    let node = &split.lower;
    let with_message = async |LoginSession(session): LoginSession| {
        session.sign_out();
        session.set(THEME, "You are signed out")
    };
    let everywhere = async |session: Session| {
        session.sign_out_others();
        session.sign_out();
    };
    let cases = [
        (page(node, async |LoginSession(session): LoginSession| session.sign_out()), 200),
        (page(node, with_message), 503),
        (page(node, everywhere), 200),
        (page(node, async |session: Session| session.check_stamp("new")), 401),
    ];
    let mut browsers = Vec::new();
    for user in ["ada", "bob", "cy", "dan"] {
        browsers.push(remembered(node, user).await);
    }
    let other_device = remembered(node, "cy").await;
    for ((logout, status), copy) in cases.into_iter().zip(browsers) {
        split.withdraw().await;
        let mut browser = copy.clone();
        let answer = browser.get(&logout, "/").await;
        assert_eq!(answer.status(), status, "{answer:?}");
        if status == 200 {
            assert_eq!(answer.headers()["replica-ack"], "0/1");
        }
        assert!(!browser.cookies.contains_key(ID) && !browser.cookies.contains_key(REFRESH));
        assert_has_ended(&app(node), &copy).await;
    }
    assert_has_ended(&app(node), &other_device).await;
}

#[tokio::test]
async fn the_application_ends_one_or_all_sessions_of_a_user() {
    let split = Split::start().await;
    let node = &split.lower;
    let (phone, laptop) = (signed_in(node, "ada").await, signed_in(node, "ada").await);
    let token = node.create_refresh_token("bob", MONTH, "app").await.unwrap().secret();
    split.withdraw().await;
    assert!(node.end_one("ada", phone.handle().unwrap()).await.unwrap());
    assert!(!reopen(node, &phone).await.exists() && reopen(node, &laptop).await.exists());

    split.withdraw().await;
    let all = node.end_all("ada").await.unwrap();
    assert_eq!((all.ended, all.report.got, all.report.asked), (1, 0, 1));
    assert!(!reopen(node, &laptop).await.exists());

    split.withdraw().await;
    node.end_refresh_token(&token).await.unwrap();
    assert!(matches!(node.refresh(&token).await, Err(Error::Refresh(_))));
}

/// Tests rule withdraw-on-proof (G13).
#[tokio::test]
async fn whatever_needs_a_new_id_is_refused_ends_nothing_and_leaves_the_cookies() {
    let split = Split::start().await;
    let node = &split.lower;
    let (ada, other_device) = (remembered(node, "ada").await, remembered(node, "ada").await);
    let cases = [
        (page(node, async |LoginSession(session): LoginSession| session.sign_in("bob")), &ada),
        (page(node, async |session: Session| session.renew()), &ada),
        (page(node, async |session: Session| session.sign_out_others()), &ada),
        (page(node, async |session: Session| session.change_stamp("new")), &ada),
        (page(node, async |_: Session| ()), &without_session(&ada)),
    ];
    for (number, (refused, browser)) in cases.into_iter().enumerate() {
        split.withdraw().await;
        let answer = browser.clone().get(&refused, "/").await;
        assert_eq!((answer.status().as_u16(), set_cookies(&answer)), (503, 0), "case {number}");
        let check = page(node, async |session: Session| session.check_stamp("old"));
        for device in [&ada, &other_device] {
            assert_eq!(device.clone().get(&check, "/").await.status(), 200, "case {number}");
        }
    }
}

#[tokio::test]
async fn the_exchange_of_a_used_refresh_token_ends_nothing_either() {
    let split = Split::start().await;
    let node = &split.lower;
    let used = node.create_refresh_token("ada", MONTH, "app").await.unwrap();
    node.refresh(&used.secret()).await.unwrap();
    for node in [&split.higher, node] {
        node.advance_clock(Duration::from_secs(600));
    }
    split.withdraw().await;
    let exchanged = node.refresh(&used.secret()).await;
    assert!(matches!(exchanged, Err(Error::Commit(CommitError::Unavailable))), "{exchanged:?}");
    assert_eq!(node.sessions_of("ada").await.unwrap()[0].handle, used.handle());
}

#[tokio::test]
async fn the_port_deletes_no_key() {
    let split = Split::start().await;
    let keys = Keyspace::start(&split.lower, |_| false).unwrap();
    let key = Key { database: 0, name: b"session" };
    keys.set(key, b"ada", Expiry::Never, Condition::Always).await.unwrap();
    split.withdraw().await;
    assert!(keys.delete(key).await.is_err());
    assert!(keys.get(key).await.unwrap().is_some());
}
