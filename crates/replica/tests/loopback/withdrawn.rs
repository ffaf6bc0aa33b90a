//! What a node that has withdrawn carries out, and what it refuses (rule G13).

use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use axum::Router;
use replica::keyspace::{Condition, Expiry, Key, Keyspace};
use replica::testing::Browser;
use replica::{AuthUser, CommitError, Config, Error, LoginSession, Replica, Session, SignIn};

use crate::relay::Relay;
use crate::support::{
    ID, MONTH, THEME, app, page, set_cookies, signed_in, until, until_ready, visited,
};

const SECRET: &str = "5f1c9e0a7b3d48e2a6c4f09b1d7e3a85c2b6490fe8d1a73c5b9e04f6a2d8c713";
const REFRESH: &str = "__Host-session-refresh";

/// Two members that never reach each other. The older one is the higher side.
struct Split {
    higher: Replica,
    lower: Replica,
}

impl Split {
    /// With fixed members, each node keeps the other in its view.
    async fn start() -> Self {
        let members = "cluster.members = { n1 = '127.0.0.1:1', n2 = '127.0.0.1:2' }";
        let mut nodes = [start_node("n1", members).await, start_node("n2", members).await];
        nodes.sort_by_key(|node| node.status().incarnation);
        let [higher, lower] = nodes;
        Self { higher, lower }
    }

    /// The lower node misses its seeds, and is the only member of its view.
    async fn without_common_view() -> Self {
        let silent = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let seeds = silent.each_ref().map(|seed| seed.local_addr().unwrap().to_string());
        let seeds =
            format!("cluster.seeds = {seeds:?}\ncluster.expect = 1\ncluster.return_within = '10s'");
        let (higher, lower) =
            tokio::join!(start_node("n1", "cluster.seeds = []"), start_node("n2", &seeds));
        Self { higher, lower }
    }

    /// Visitors of the higher side come to the lower one, which is then withdrawn for 15 s at least.
    async fn withdraw(&self) {
        let visit = async {
            loop {
                let session = signed_in(&self.higher, "visitor").await;
                self.lower.open_for_login(session.id().unwrap(), session.token().as_deref()).await;
                if self.lower.status().health.contains("stopped serving") {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let is_in_time = tokio::time::timeout(Duration::from_secs(60), visit).await.is_ok();
        assert!(is_in_time, "{:?}", self.lower.status());
    }
}

async fn start_node(name: &str, others: &str) -> Replica {
    let toml = format!(
        "node = {{ name = '{name}', listen = '127.0.0.1:0' }}
         cluster.secret = '{SECRET}'
         persistence.enabled = false
         {others}"
    );
    let config = Config::from_toml(&toml, Path::new(".")).unwrap();
    let node = Box::pin(Replica::start(config)).await.unwrap();
    until_ready(&node).await;
    until("it serves", || node.health().is_ready()).await;
    node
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

/// Tests rule withdraw-on-proof (G13).
#[tokio::test]
async fn a_logout_misses_a_node_even_if_the_view_has_no_other() {
    let split = Split::without_common_view().await;
    let node = &split.lower;
    let mut browser = remembered(node, "ada").await;
    let (own, foreign) = (signed_in(node, "bob").await, signed_in(&split.higher, "cy").await);
    split.withdraw().await;
    assert_eq!(node.status().members.len(), 1);
    let logout = page(node, async |LoginSession(session): LoginSession| session.sign_out());
    assert_eq!(browser.get(&logout, "/").await.headers()["replica-ack"], "0/1");
    for session in [own, foreign] {
        split.withdraw().await;
        let session = node.open_for_login(session.id().unwrap(), session.token().as_deref()).await;
        session.sign_out();
        assert!(!session.save().await.unwrap().is_reached());
    }
    let health = node.status().health;
    assert!(health.contains("members recover") && health.contains("cluster.seeds"), "{health}");
}

#[tokio::test]
async fn fixed_members_get_no_advice_about_seeds() {
    let split = Split::start().await;
    split.withdraw().await;
    let health = split.lower.status().health;
    assert!(health.contains("cluster.members") && health.contains("members recover"), "{health}");
    assert!(!health.contains("seeds"), "{health}");
}

/// Tests rule withdraw-on-proof (G13).
#[tokio::test]
async fn end_all_and_end_one_are_refused_end_nothing_and_leave_the_cookies() {
    let split = Split::start().await;
    let node = &split.lower;
    let (ada, other_device) = (remembered(node, "ada").await, remembered(node, "ada").await);
    let replica = node.clone();
    let end_all =
        async move |AuthUser(user): AuthUser| replica.end_all(user.as_str()).await.map(drop);
    let replica = node.clone();
    let end_one = async move |AuthUser(user): AuthUser| {
        let device = replica.sessions_of(user.as_str()).await?[0].handle;
        replica.end_one(user.as_str(), device).await.map(drop)
    };
    for refused in [page(node, end_all), page(node, end_one)] {
        split.withdraw().await;
        let answer = ada.clone().get(&refused, "/").await;
        assert_eq!((answer.status().as_u16(), set_cookies(&answer)), (503, 0), "{answer:?}");
        assert!(answer.body().contains("stopped serving"), "{answer:?}");
        for device in [&ada, &other_device] {
            assert_eq!(device.clone().get(&app(node), "/whoami").await.body(), "ada");
        }
    }
}

/// Tests rule withdraw-on-proof (G13).
#[tokio::test]
async fn a_logout_and_a_failed_stamp_hold_if_their_handler_then_fails_in_end_all() {
    let split = Split::start().await;
    let node = &split.lower;
    let other_device = remembered(node, "ada").await;
    let copies = [remembered(node, "ada").await, remembered(node, "ada").await];
    for (is_logout, copy) in [true, false].into_iter().zip(copies) {
        let replica = node.clone();
        let handler = async move |AuthUser(user): AuthUser, session: Session| {
            if is_logout {
                session.sign_out();
            } else {
                session.check_stamp("new").unwrap_err();
            }
            replica.end_all(user.as_str()).await.map(drop)
        };
        split.withdraw().await;
        let mut browser = copy.clone();
        let answer = browser.get(&page(node, handler), "/").await;
        assert_eq!((answer.status().as_u16(), answer.headers().get("replica-ack")), (503, None));
        assert!(!browser.cookies.contains_key(ID) && !browser.cookies.contains_key(REFRESH));
        assert_has_ended(&app(node), &copy).await;
    }
    assert_eq!(other_device.clone().get(&app(node), "/whoami").await.body(), "ada");
}

#[tokio::test]
async fn the_application_ends_a_refresh_token() {
    let split = Split::start().await;
    let node = &split.lower;
    let token = node.create_refresh_token("bob", MONTH, "app").await.unwrap().secret();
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

/// Tests rule serve-with-quorum (G14): the member that decides between two is silent.
#[tokio::test]
async fn the_port_deletes_no_key() {
    let members =
        |first: &str| format!("cluster.members = {{ n1 = '{first}', n2 = '127.0.0.1:2' }}");
    let deciding = start_node("n1", &members("127.0.0.1:1")).await;
    let relay = Relay::to(deciding.local_addr()).await;
    let node = start_node("n2", &members(&relay.address().to_string())).await;
    let keys = Keyspace::start(&node, |_| false).unwrap();
    until("it has a quorum", || node.status().health == "ok").await;
    let key = Key { database: 0, name: b"session" };
    keys.set(key, b"ada", Expiry::Never, Condition::Always).await.unwrap();
    relay.cut();
    until("it withdraws", || node.status().health.contains("has no quorum")).await;
    assert!(keys.delete(key).await.is_err());
    assert!(keys.get(key).await.is_err(), "the other side may have changed it");
    assert_eq!((node.status().sessions, node.status().tombstones), (1, 0));
}
