//! Logins on different nodes.

use std::time::{Duration, SystemTime};

use axum::http::StatusCode;
use replica::testing::Browser;
use replica::{Attributes, Error, OpenError, Register, Replica, Session, SignIn};

use crate::cluster::Cluster;
use crate::support::{
    BrowserExt as _, ID, MONTH, THEME, TOKEN, app, page, reopen, set_cookies, signed_in, until,
    visited,
};

/// Promises P1, P5.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_on_one_node_is_read_and_written_on_the_others() {
    let cluster = Cluster::start().await;
    let [a, b, c] = [1, 2, 3].map(|number| cluster.app(number));
    let mut browser = visited(a, "/set?k=theme&v=dark").await;
    let anonymous = browser.cookies[ID].clone();
    let answer = browser.expect(a, "/login?user=ada&lang=en", StatusCode::OK).await;
    assert_eq!(answer.headers()["cache-control"], "no-store");
    assert_eq!(answer.headers()["replica-ack"], "2/2", "the old session ends at the level all");
    assert_ne!(browser.cookies[ID], anonymous);
    assert_eq!(browser.ok(b, "/whoami").await, "ada");
    assert_eq!(browser.ok(b, "/get?k=theme").await, "dark");
    assert_eq!(browser.ok(b, "/get?k=lang").await, "en");
    let answer = browser.expect(c, "/set?k=theme&v=light", StatusCode::OK).await;
    assert_eq!(answer.headers()["replica-ack"], "1/1");
    assert_eq!(browser.ok(a, "/get?k=theme").await, "light");
}

/// Promise P5: session fixation does not work.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_from_before_a_login_is_refused_everywhere() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/incr").await;
    let planted = browser.clone();
    browser.ok(cluster.app(2), "/login?user=ada").await;
    for app in cluster.apps() {
        assert_eq!(planted.clone().ok(app, "/whoami").await, "nobody");
        assert_eq!(set_cookies(&planted.clone().expect(app, "/incr", StatusCode::GONE).await), 0);
        assert_eq!(browser.ok(app, "/whoami").await, "ada");
        assert_eq!(browser.ok(app, "/count").await, "1", "the data is kept");
    }
}

/// Responses to concurrent requests arrive after the response to the login.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_requests_during_a_login_leave_the_browser_signed_in() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/incr").await;
    let request =
        |number: usize| browser.spawn(cluster.app(number % 3 + 1), ["/incr", "/count"][number % 2]);
    let others: Vec<_> = (0..20).map(request).collect();
    browser.ok(cluster.app(1), "/login?user=ada").await;
    let fresh = browser.cookies[ID].clone();
    for other in others {
        let answer = other.await.unwrap();
        let expected = [StatusCode::OK, StatusCode::GONE].contains(&answer.status());
        assert!(expected, "{}: {}", answer.status(), answer.body());
        browser.store_cookies(&answer);
    }
    assert_eq!(browser.cookies[ID], fresh);
    cluster.settled().await;
    for app in cluster.apps() {
        assert_eq!(browser.ok(app, "/whoami").await, "ada");
    }
}

/// After a privilege change: a fresh id with the same data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewing_changes_the_id_and_nothing_else() {
    let cluster = Cluster::start().await;
    let mut browser = visited(cluster.app(1), "/login?user=ada").await;
    browser.ok(cluster.app(1), "/incr").await;
    browser.ok(cluster.app(1), "/add?k=cart&v=book").await;
    let (id, token) = (browser.cookies[ID].clone(), browser.cookies[TOKEN].clone());
    browser.ok(cluster.app(2), "/renew").await;
    assert!(browser.cookies[ID] != id && browser.cookies[TOKEN] != token);
    let app = cluster.app(3);
    assert_eq!(browser.ok(app, "/whoami").await, "ada");
    assert_eq!(browser.ok(app, "/count").await, "1");
    assert_eq!(browser.ok(app, "/items?k=cart").await, "book");
}

/// A user who signs in over another user's session sees none of its data, such as `mfa=passed`. An
/// anonymous visitor keeps the cart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_user_starts_with_an_empty_session() {
    let cluster = Cluster::start().await;
    let [a, b, c] = [1, 2, 3].map(|number| cluster.app(number));
    let mut browser = visited(a, "/add?k=cart&v=book").await;
    browser.ok(a, "/login?user=ada").await;
    assert_eq!(browser.ok(b, "/items?k=cart").await, "book");
    browser.ok(b, "/set?k=mfa&v=passed").await;
    browser.ok(c, "/login?user=ada").await;
    assert_eq!(browser.ok(a, "/get?k=mfa").await, "passed", "the same user keeps everything");
    let ada = browser.clone();
    browser.ok(b, "/login?user=bob").await;
    for app in cluster.apps() {
        assert_eq!(ada.clone().ok(app, "/whoami").await, "nobody");
        assert_eq!(browser.ok(app, "/whoami").await, "bob");
        assert_eq!(browser.ok(app, "/get?k=mfa").await, "");
        assert_eq!(browser.ok(app, "/items?k=cart").await, "");
    }
}

/// The caller can override the default for anonymous and signed-in visitors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sign_in_can_keep_or_clear_the_attributes() {
    const MFA: Register<String> = Register::new("mfa");
    let cluster = Cluster::start().await;
    let cases = [
        (None, Attributes::Keep, Some("passed")),
        (None, Attributes::Clear, None),
        (Some("ada"), Attributes::Keep, Some("passed")),
        (Some("ada"), Attributes::Clear, None),
        (Some("bob"), Attributes::Clear, None),
    ];
    for (before, attributes, expected) in cases {
        let session = cluster.node(1).new_session();
        session.set(MFA, "passed").unwrap();
        if let Some(user) = before {
            session.sign_in(user).unwrap();
        }
        session.save().await.unwrap();
        session.sign_in_with("bob", attributes).unwrap();
        assert_eq!(session.get(MFA).unwrap().as_deref(), expected, "{before:?}, {attributes:?}");
        session.set(THEME, "dark").unwrap();
        session.save().await.unwrap();
        let other = reopen(cluster.node(2), &session).await;
        assert_eq!(other.user().unwrap().as_str(), "bob");
        assert_eq!(other.get(MFA).unwrap().as_deref(), expected, "{before:?}, {attributes:?}");
        assert_eq!(other.get(THEME).unwrap().as_deref(), Some("dark"));
    }
}

/// The absolute timeout counts from the login, even if the id changes later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewing_does_not_prolong_a_session() {
    let timeouts = "session = { idle_timeout = \"1h\", absolute_timeout = \"1h\" }";
    let cluster = Cluster::start_with(timeouts).await;
    let session = signed_in(cluster.node(1), "ada").await;
    let (id, begun, expires) = (session.id(), session.created(), session.expires());
    until("time has passed", || SystemTime::now() > begun.unwrap() + Duration::from_millis(5))
        .await;
    session.renew();
    session.save().await.unwrap();
    assert_ne!(session.id(), id);
    assert!(session.created() > begun);
    assert_eq!(session.expires(), expires);
    // A new login starts a new timeout. Renewing keeps that one.
    session.sign_in("ada").unwrap();
    session.renew();
    session.save().await.unwrap();
    assert!(session.expires() > expires);
}

/// Tests rule end-without-copy (D7): both owners of the session may be down for minutes, but its
/// user can go on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_and_a_logout_do_not_wait_for_a_session_that_is_unavailable() {
    let (cluster, ada) = Cluster::with_unavailable_session().await;
    let app = cluster.app(1);
    for path in ["/whoami", "/incr", "/renew"] {
        let answer = ada.clone().expect(app, path, StatusCode::SERVICE_UNAVAILABLE).await;
        assert_eq!(set_cookies(&answer), 0, "{path}: the session may come back");
    }
    let (mut signs_in, mut signs_out) = (ada.clone(), ada.clone());
    signs_in.ok(app, "/login?user=bob").await;
    assert_eq!(signs_in.ok(app, "/whoami").await, "bob");
    assert_eq!(ada.clone().ok(app, "/whoami").await, "nobody", "the old id is refused");
    signs_out.ok(app, "/logout").await;
    assert!(signs_out.cookies.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_that_keeps_attributes_fails_while_they_are_unavailable() {
    let (cluster, ada) = Cluster::with_unavailable_session().await;
    let (id, token) = (ada.cookies[ID].parse().unwrap(), &ada.cookies[TOKEN]);
    let session = cluster.node(1).open_for_login(id, Some(token)).await;
    assert!(!session.is_available());
    let refused = session.sign_in_with("ada", Attributes::Keep);
    assert!(matches!(refused, Err(Error::Open(OpenError::Unavailable))), "{refused:?}");
    session.sign_in_with("ada", Attributes::Clear).unwrap();
    session.save().await.unwrap();
}

#[tokio::test]
async fn the_handle_after_a_sign_in_or_a_renewal_names_the_new_session() {
    let node = Replica::local().await.unwrap();
    let changes: [fn(&Session); 4] = [
        |session| session.sign_in("ada").unwrap(),
        |session| session.sign_in_with("ada", SignIn::new().remember(MONTH)).unwrap(),
        |session| session.renew(),
        |session| session.sign_out_others(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let login = page(&node, async move |session: Session| {
            change(&session);
            session.handle().unwrap().to_string()
        });
        let mut browser = Browser::signed_in(&node, "ada").await.unwrap();
        let handle = browser.ok(&login, "/").await.parse().unwrap();
        assert_eq!(browser.ok(&app(&node), "/whoami").await, "ada", "{number}");
        node.end_one("ada", handle).await.unwrap();
        assert_eq!(browser.ok(&app(&node), "/whoami").await, "nobody", "{number}");
    }

    let first_visit = node.new_session();
    first_visit.sign_in("bob").unwrap();
    let handle = first_visit.handle();
    first_visit.save().await.unwrap();
    assert!(handle.is_some() && handle == first_visit.handle());
}
