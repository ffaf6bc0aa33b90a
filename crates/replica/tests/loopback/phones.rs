//! Apps with their session in a header stay signed in, also beside browsers (promise P12).

use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::routing::any;
use replica::testing::Browser;
use replica::{Error, Replica, Session, SessionLayer, SignIn};

use crate::support::{
    BrowserExt as _, COUNT, CROSS_SITE, HEADER, MONTH, Phone, request, set_cookies, user_of,
    visited,
};

const HOUR: Duration = Duration::from_secs(3_600);

fn api(sessions: SessionLayer) -> Router {
    let handler = async |session: Session, Path(action): Path<String>| {
        match action.as_str() {
            "remember" => session.sign_in_with("ada", SignIn::new().remember(MONTH))?,
            "login" => session.sign_in("ada")?,
            "write" => drop(session.add(COUNT, 1)?),
            "renew" => session.renew(),
            "others" => session.sign_out_others(),
            "logout" => session.sign_out(),
            "since" => return Ok(format!("{:?}", session.signed_in_at())),
            _ => {}
        }
        Ok::<_, Error>(user_of(&session))
    };
    Router::new().route("/{action}", any(handler)).layer(sessions)
}

#[tokio::test]
async fn a_phone_stays_signed_in_as_one_device_until_its_logout() {
    for at_max in ["end-oldest", "refuse"] {
        let limit = format!("session = {{ max_per_user = 1, at_max = '{at_max}' }}");
        let node = Replica::local_with(&limit).await.unwrap();
        let app = api(SessionLayer::new(&node).session_header(HEADER));
        let mut phone = Phone::default();
        phone.get(&app, "/remember").await;
        let since = phone.get(&app, "/since").await.into_body();
        for action in ["/write", "/renew", "/others", "/user"] {
            assert_eq!(phone.get(&app, action).await.body(), "ada", "{action}");
            node.advance_clock(HOUR);
            assert_eq!(phone.get(&app, "/user").await.body(), "ada", "after {action}");
            assert_eq!(*phone.get(&app, "/since").await.body(), since);
            assert_eq!(node.sessions_of("ada").await.unwrap().len(), 1);
        }
        let mut stolen = phone.clone();
        phone.get(&app, "/logout").await;
        assert_eq!(stolen.get(&app, "/user").await.body(), "");
        assert_eq!((phone.0.as_str(), stolen.0.as_str()), ("", ""));
        assert_eq!(node.sessions_of("ada").await.unwrap(), []);
    }
}

#[tokio::test]
async fn a_plain_login_or_a_forged_token_leaves_a_phone_only_its_session() {
    let node = Replica::local().await.unwrap();
    let app = api(SessionLayer::new(&node).session_header(HEADER));
    let mut phone = Phone::default();
    phone.get(&app, "/remember").await;
    phone.get(&app, "/login").await;
    let value = phone.0.clone();
    phone.0 += ";forged";
    assert_eq!(phone.get(&app, "/user").await.body(), "ada");
    assert_eq!(phone.0, value);
    node.advance_clock(HOUR);
    assert_eq!(phone.get(&app, "/user").await.body(), "");
}

#[tokio::test]
async fn one_router_serves_browsers_and_phones() {
    let node = Replica::local().await.unwrap();
    let app = api(SessionLayer::new(&node).session_header_or_cookies(HEADER));
    let mut browser = visited(&app, "/remember").await;
    let mut phone = Phone::default();
    phone.get(&app, "/remember").await;
    assert_eq!(phone.get(&app, "/user").await.body(), "ada");

    let page = browser.get(&app, "/renew").await;
    assert!(set_cookies(&page) > 0 && !page.headers().contains_key(HEADER));
    assert_eq!(Vec::from_iter(page.headers().get_all("vary")), ["Cookie", "x-session"]);
    // A script gets neither the session of its page, nor past the check of the origin with it.
    let script = request("POST", "/renew", &[CROSS_SITE, ("x-session", "")]);
    let answer = browser.send(&app, script).await;
    assert_eq!((answer.body().as_str(), set_cookies(&answer)), ("", 0));
    let form = request("POST", "/renew", &[CROSS_SITE]);
    assert_eq!(browser.send(&app, form).await.status(), 403);
    assert_eq!(browser.ok(&app, "/user").await, "ada");

    let only_header = api(SessionLayer::new(&node).session_header(HEADER));
    assert_eq!(browser.ok(&only_header, "/user").await, "");
    assert!(Browser::default().get(&only_header, "/login").await.headers().contains_key(HEADER));
}
