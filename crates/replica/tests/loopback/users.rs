//! All sessions of one user: listed, edited, ended and limited, on any node (promise P12).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{Request, StatusCode};
use axum::response::sse::{Event, Sse};
use axum::routing::get;
use futures_util::FutureExt as _;
use futures_util::stream::{self, StreamExt as _};
use replica::testing::Browser;
use replica::{
    CommitError, EndReason, Error, Register, Replica, Session, SessionEventKind, SessionLayer,
    SignIn,
};
use tower::ServiceExt as _;

use crate::cluster::{Cluster, Members};
use crate::support::{
    BrowserExt as _, ID, TOKEN, page, reopen, signed_in, until, until_user_has, visited, why_ended,
};

const ROLE: Register<String> = Register::new("role");

const MODES: [&str; 2] =
    ["", "replication = { mode = \"primary-backup\", backups = 1, ack = \"all\" }"];

/// A session of this user that is labelled with the number of its node.
async fn device(cluster: &Cluster, number: usize, user: &str) -> Session {
    let session = cluster.node(number).new_session();
    session.sign_in(user).unwrap();
    session.set_label(&format!("device {number}")).unwrap();
    session.save().await.unwrap();
    session
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_lists_edits_and_ends_the_sessions_of_a_user() {
    for mode in MODES {
        let cluster = Cluster::agreed(4, mode).await;
        let mut devices = Vec::new();
        for number in 1..=4 {
            devices.push(device(&cluster, number, "ada").await);
        }
        let bob = device(&cluster, 1, "bob").await;
        for number in 1..=4 {
            let node = cluster.node(number);
            until_user_has(node, "ada", 4).await;
            let listed = node.sessions_of("ada").await.unwrap();
            // Each node has its own clock, so the order may differ by milliseconds.
            let listed = listed.iter().map(|s| (Some(s.handle), s.label.clone()));
            let listed: BTreeMap<_, _> = listed.collect();
            let label = |number| Some(format!("device {number}"));
            let expected = (1..=4).zip(&devices).map(|(n, session)| (session.handle(), label(n)));
            assert_eq!(listed, expected.collect());
        }
        let (first, bobs) = (devices[0].handle().unwrap(), bob.handle().unwrap());

        // A privilege change takes effect at once.
        let other = cluster.node(3).open_one("ada", first).await.unwrap().unwrap();
        other.set(ROLE, "admin").unwrap();
        other.save().await.unwrap();
        assert_eq!(other.id(), None, "it gives no access");
        let session = reopen(cluster.node(2), &devices[0]).await;
        assert_eq!(session.get(ROLE).unwrap().as_deref(), Some("admin"));
        other.renew();
        let refused = other.save().await.unwrap_err();
        assert!(matches!(refused, Error::Commit(CommitError::TooLate)), "{refused}");

        // A handle is valid only together with its user.
        let node = cluster.node(4);
        assert!(node.open_one("ada", bobs).await.unwrap().is_none());
        assert!(!node.end_one("ada", bobs).await.unwrap());
        assert!(node.end_one("ada", first).await.unwrap());
        assert!(!node.end_one("ada", first).await.unwrap(), "it has ended");
        assert_eq!(reopen(cluster.node(1), &devices[0]).await.ended(), Some(EndReason::Forced));

        node.end_all("ada").await.unwrap();
        for (number, session) in (1..=4).zip(&devices) {
            assert!(!reopen(cluster.node(number), session).await.is_signed_in());
        }
        assert!(reopen(cluster.node(2), &bob).await.is_signed_in());
        let again = device(&cluster, 2, "ada").await;
        assert!(reopen(cluster.node(3), &again).await.is_signed_in(), "she can sign in at once");
    }
}

/// The node that ends the sessions does not know all of them yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn end_all_includes_sessions_that_the_node_does_not_know_yet() {
    let mut cluster = Cluster::start().await;
    for _ in 0..20 {
        let mut browsers = Vec::new();
        for app in cluster.apps() {
            browsers.push(visited(app, "/login?user=ada").await);
        }
        cluster.node(3).end_all("ada").await.unwrap();
        for browser in &mut browsers {
            assert_eq!(browser.ok(cluster.app(3), "/whoami").await, "nobody");
        }
    }
    let mut browser = visited(cluster.app(1), "/login?user=ada").await;
    cluster.restart(3).await;
    cluster.node(3).end_all("ada").await.unwrap();
    assert_eq!(browser.ok(cluster.app(1), "/whoami").await, "nobody", "it has not caught up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_password_signs_the_other_devices_out() {
    let cluster = Cluster::agreed(3, "").await;
    let mut devices = Vec::new();
    for number in 1..=3 {
        devices.push(device(&cluster, number, "ada").await);
    }
    let own = devices[1].clone();
    let old = own.handle();
    own.set(ROLE, "admin").unwrap();
    own.sign_out_others();
    own.save().await.unwrap();
    assert!(own.handle() != old && own.is_signed_in());
    for number in 1..=3 {
        let listed = cluster.node(number).sessions_of("ada").await.unwrap();
        assert_eq!(listed.iter().map(|s| Some(s.handle)).collect::<Vec<_>>(), [own.handle()]);
        assert_eq!(listed[0].label.as_deref(), Some("device 2"));
        assert!(!reopen(cluster.node(number), &devices[0]).await.is_signed_in());
        assert_eq!(
            reopen(cluster.node(number), &own).await.get(ROLE).unwrap().as_deref(),
            Some("admin")
        );
    }
    // Here too, in the same request.
    devices[0] = device(&cluster, 3, "ada").await;
    devices[1].sign_out_others();
    devices[1].sign_out();
    devices[1].save().await.unwrap();
    assert_eq!(cluster.node(2).sessions_of("ada").await.unwrap(), []);
    let anonymous = cluster.node(1).new_session();
    anonymous.sign_out_others();
    assert_eq!(anonymous.save().await.unwrap().asked, 0, "nobody is signed in");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_further_sign_in_ends_the_oldest_session_or_is_refused() {
    for (refuses, ack) in [(false, "one"), (true, "one"), (false, "all")] {
        let at_max = if refuses { "refuse" } else { "end-oldest" };
        let limit = format!("session = {{ max_per_user = 2, at_max = \"{at_max}\" }}");
        let settings = format!("{limit}\nreplication = {{ ack = \"{ack}\" }}");
        let cluster = Cluster::start_with(&settings).await;
        let mut browsers = vec![Browser::default(); 3];
        for (number, browser) in browsers.iter_mut().take(2).enumerate() {
            browser.ok(cluster.app(number + 1), "/login?user=ada").await;
        }
        until_user_has(cluster.node(3), "ada", 2).await;
        browsers[1].ok(cluster.app(3), "/renew").await;
        browsers[1].ok(cluster.app(2), "/login?user=ada").await;

        let expected = if refuses { StatusCode::CONFLICT } else { StatusCode::OK };
        browsers[2].expect(cluster.app(3), "/login?user=ada", expected).await;
        let mut users = Vec::new();
        for browser in &mut browsers {
            users.push(browser.ok(cluster.app(1), "/whoami").await);
        }
        let expected = if refuses { ["ada", "ada", "nobody"] } else { ["nobody", "ada", "ada"] };
        assert_eq!(users, expected);
        browsers[0].ok(cluster.app(2), "/login?user=bob").await;
    }
}

/// A stream of the session ends after a logout on another node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_logout_ends_open_streams_everywhere() {
    let cluster = Cluster::start().await;
    let events = async |session: Session| {
        let user = session.user().map(|user| user.as_str().to_owned()).unwrap_or_default();
        let first = async move { Ok::<_, Infallible>(Event::default().data(user)) };
        Sse::new(stream::once(first).chain(stream::pending()))
    };
    let mut browser = visited(cluster.app(1), "/login?user=ada").await;
    let cookies = format!("{ID}={}; {TOKEN}={}", browser.cookies[ID], browser.cookies[TOKEN]);
    let request = Request::get("/").header(COOKIE, cookies).body(Body::empty()).unwrap();
    let response = page(cluster.node(2), events).oneshot(request).await.unwrap();
    let session = cluster.node(2).sessions_of("ada").await.unwrap()[0].handle;
    let session = cluster.node(2).open_one("ada", session).await.unwrap().unwrap();
    let read = tokio::spawn(to_bytes(response.into_body(), usize::MAX));
    assert_eq!(session.while_alive(async { 7 }).await.unwrap(), 7);
    let long_poll = session.while_alive(std::future::pending::<()>());
    let (answer, _) = tokio::join!(long_poll, browser.ok(cluster.app(3), "/logout"));
    assert_eq!(answer.unwrap_err().to_string(), "the session has ended: it was signed out");
    assert_eq!(read.await.unwrap().unwrap(), "data: ada\n\n");
    assert_eq!(session.until_ended().await, Some(EndReason::Logout));
}

/// A request that renews its session opened it before the role changed.
#[tokio::test]
async fn a_renewal_does_not_bring_an_old_role_back() {
    let cluster = Cluster::agreed(4, MODES[1]).await;
    // Two of the nodes have no copy.
    for number in 1..=4 {
        let session = device(&cluster, number, "ada").await;
        session.set(ROLE, "admin").unwrap();
        session.save().await.unwrap();
        let other = cluster.node(1).open_one("ada", session.handle().unwrap()).await;
        let other = other.unwrap().unwrap();
        other.set(ROLE, "guest").unwrap();
        other.save().await.unwrap();
        session.set_label("renewed").unwrap();
        session.renew();
        session.save().await.unwrap();
        assert_eq!(session.get(ROLE).unwrap().as_deref(), Some("guest"), "node {number}");
        let listed = cluster.node(number).sessions_of("ada").await.unwrap();
        assert!(listed.iter().all(|listed| listed.label.as_deref() == Some("renewed")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_a_copy_refuse_access_tokens_after_a_logout() {
    let cluster = Cluster::agreed(4, MODES[1]).await;
    let (first, hour) = (cluster.node(1), Duration::from_secs(3_600));
    let expect = async |handle, issued, expected| {
        for number in 1..=4 {
            let answer = cluster.node(number).is_signed_out("ada", handle, issued).await;
            assert_eq!(answer.unwrap(), expected, "node {number}");
        }
    };
    let token = first.create_refresh_token("ada", hour, "phone").await.unwrap();
    let now = SystemTime::now();
    expect(token.handle(), now, false).await;
    first.end_refresh_token(&token.secret()).await.unwrap();
    expect(token.handle(), now, true).await;

    // As after a restart of all nodes, which have forgotten the token and its logout.
    let unknown = "A".repeat(22).parse().unwrap();
    for issued in [now - hour, now, now + hour] {
        expect(unknown, issued, true).await;
    }
}

/// With two copies on four nodes, two nodes have to ask others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_copy_notices_the_end_of_a_session() {
    let cluster = Cluster::agreed(4, MODES[1]).await;
    let session = device(&cluster, 1, "ada").await;
    let (id, handle) = (session.id().unwrap(), session.handle().unwrap());
    let node = cluster.nodes().find(|node| !node.holds(&id)).unwrap();
    let opened = node.open_one("ada", handle).await.unwrap().unwrap();
    session.sign_out();
    let long_poll = opened.while_alive(std::future::pending::<()>());
    let (answer, saved) = tokio::join!(long_poll, session.save());
    saved.unwrap();
    assert!(answer.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn visitors_who_are_not_signed_in_have_a_shorter_idle_timeout() {
    let cluster =
        Cluster::in_step(Members::Fixed, 3, "session.anonymous_idle_timeout = \"10m\"").await;
    let mut guest = visited(cluster.app(1), "/incr").await;
    let mut ada = visited(cluster.app(1), "/login?user=ada").await;
    ada.ok(cluster.app(1), "/incr").await;
    cluster.nodes().for_each(|node| node.advance_clock(Duration::from_secs(15 * 60)));
    assert_eq!(guest.ok(cluster.app(2), "/incr").await, "1");
    assert_eq!(ada.ok(cluster.app(2), "/incr").await, "2");
}

/// The client still has a session, and its nodes do not come back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_session_is_reported_once() {
    let (cluster, mut ada) = Cluster::with_unavailable_session().await;
    let mut events = cluster.node(1).events();
    assert_eq!(ada.get(cluster.app(1), "/whoami").await.status(), StatusCode::SERVICE_UNAVAILABLE);
    cluster.node(1).advance_clock(Duration::from_secs(5 * 60));
    for _ in 0..2 {
        assert_eq!(ada.clone().ok(cluster.app(1), "/whoami").await, "nobody");
    }
    assert_eq!(ada.ok(&page(cluster.node(1), why_ended), "/").await, "None", "it has not expired");
    assert_eq!(events.next().await.unwrap().kind, SessionEventKind::Lost);
    let further = tokio::time::timeout(Duration::from_millis(10), events.next());
    assert!(further.await.is_err(), "once");
}

#[tokio::test]
async fn a_sign_in_chooses_the_lifetime_of_session_and_cookies() {
    let replica = Replica::local().await.unwrap();
    let day = Duration::from_secs(24 * 3_600);
    let login = async move |session: Session| {
        let long = SignIn::new().idle_timeout(7 * day).absolute_timeout(14 * day).persistent();
        session.sign_in_with("ada", long)
    };
    let app = Router::new()
        .route("/long", get(login))
        .route("/short", get(async |session: Session| session.sign_in("ada")))
        .route("/renew", get(async |session: Session| session.renew()))
        .layer(SessionLayer::new(&replica));
    let mut browser = Browser::default();
    for (path, days) in [("/long", Some(14)), ("/renew", Some(14)), ("/short", None)] {
        let answer = browser.get(&app, path).await;
        let ages = answer.headers().get_all(SET_COOKIE).iter().map(|cookie| {
            let age = cookie.to_str().unwrap().split("Max-Age=").nth(1)?;
            Some(age.split(';').next()?.parse::<u64>().unwrap().div_ceil(day.as_secs()))
        });
        assert_eq!(ages.collect::<Vec<_>>(), [days; 3], "{path}");
        let listed = &replica.sessions_of("ada").await.unwrap()[0];
        let session = replica.open_one("ada", listed.handle).await.unwrap().unwrap();
        let idle = session.expires().unwrap().duration_since(listed.last_access).unwrap();
        let expected =
            if days.is_some() { 7 * day } else { replica.config().session().idle_timeout };
        assert_eq!(idle.as_secs(), expected.as_secs(), "{path}");
    }
}

#[tokio::test]
async fn a_renewal_that_conflicts_with_a_newer_write_is_refused() {
    let replica = Replica::local().await.unwrap();
    let session = signed_in(&replica, "ada").await;
    let other = replica.open_one("ada", session.handle().unwrap()).await.unwrap().unwrap();
    other.set(ROLE, "guest").unwrap();
    other.save().await.unwrap();
    session.add(replica::Counter::new("role"), 1).unwrap();
    session.renew();
    assert!(matches!(session.save().await, Err(Error::Commit(CommitError::Refused(_)))));
    assert_eq!(session.get(ROLE).unwrap().as_deref(), Some("guest"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_logout_ends_a_long_poll_on_another_node() {
    let cluster = Cluster::start().await;
    let (waits, mut is_waiting) = tokio::sync::mpsc::channel(1);
    let news = move || async move {
        waits.send(()).await.unwrap();
        std::future::pending::<()>().await;
    };
    let app = Router::new()
        .route("/news", get(news).layer(axum::middleware::from_fn(replica::long_poll)))
        .layer(SessionLayer::new(cluster.node(2)));
    let mut browser = visited(cluster.app(1), "/login?user=ada").await;
    let poll = browser.spawn(&app, "/news");
    is_waiting.recv().await.unwrap();
    browser.ok(cluster.app(3), "/logout").await;
    until("the poll has ended", || poll.is_finished()).await;
    assert_eq!(poll.await.unwrap().status(), StatusCode::GONE);
}

#[tokio::test]
async fn a_new_timeout_replaces_the_session() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let replica = Replica::local().await.unwrap();
    let open = async |id| replica.open(id, None).await.unwrap();
    let session = replica.new_session();
    session.sign_in_with("ada", SignIn::new().absolute_timeout(HOUR)).unwrap();
    session.set(ROLE, "admin").unwrap();
    session.save().await.unwrap();
    let first = session.id().unwrap();
    session.set_idle_timeout(10 * HOUR);
    session.set_absolute_timeout(3 * HOUR);
    session.save().await.unwrap();
    assert!(!open(first).await.exists());

    replica.advance_clock(2 * HOUR);
    assert_eq!(open(session.id().unwrap()).await.get(ROLE).unwrap().as_deref(), Some("admin"));
    session.renew();
    session.save().await.unwrap();
    replica.advance_clock(2 * HOUR);
    assert!(!open(session.id().unwrap()).await.exists(), "a plain renewal keeps the deadline");
}

/// On the two nodes without a copy, the save is dropped while it fetches the latest one.
#[tokio::test]
async fn a_cancelled_renewal_leaves_one_session() {
    let cluster = Cluster::in_step(Members::Agreed, 4, MODES[1]).await;
    for number in 1..=4 {
        let session = device(&cluster, number, "ada").await;
        let old = session.handle();
        session.renew();
        assert!(session.save().now_or_never().is_none());
        until("the renewal completes", || session.handle().is_some_and(|new| Some(new) != old))
            .await;
        until_user_has(cluster.node(number), "ada", number).await;
    }
}

/// On one thread, the other nodes have not heard of the refresh token when they are asked.
#[tokio::test]
async fn a_new_access_token_is_valid_on_every_node_at_once() {
    let cluster = Cluster::in_step(Members::Fixed, 3, "replication.ack = 'local'").await;
    for number in [2, 3] {
        let token = cluster.node(1).create_refresh_token("ada", Duration::from_secs(3_600), "");
        let handle = token.await.unwrap().handle();
        assert!(
            !cluster.node(number).is_signed_out("ada", handle, SystemTime::now()).await.unwrap()
        );
    }
}
