//! The example with axum-login, which uses an older version of tower-sessions.

#[expect(dead_code, reason = "the tests do not call `main`")]
#[path = "../../examples/axum_login.rs"]
mod example;

use axum::{Form, Router};
use replica::Replica;
use replica::testing::Browser;

async fn signed_in(app: &Router) -> Browser {
    let mut browser = Browser::default();
    browser.post(app, "/login", Form([("user", "ada"), ("password", "lovelace")])).await;
    assert!(browser.get(app, "/").await.body().contains("Hello, ada."));
    browser
}

async fn must_sign_in(browser: &mut Browser, app: &Router) {
    assert_eq!(browser.get(app, "/").await.headers()["location"], "/login?next=%2F");
}

#[tokio::test]
async fn axum_login_signs_in_and_out() {
    let app = example::app(&Replica::local().await.unwrap());
    must_sign_in(&mut Browser::default(), &app).await;
    let mut browser = signed_in(&app).await;
    browser.clone().post(&app, "/logout", ()).await;
    must_sign_in(&mut browser, &app).await;
}

#[tokio::test]
async fn a_user_is_signed_out_everywhere() {
    let replica = Replica::local().await.unwrap();
    let app = example::app(&replica);
    let (mut phone, mut laptop) = (signed_in(&app).await, signed_in(&app).await);
    assert_eq!(replica.end_all("ada").await.unwrap().ended, 2);
    must_sign_in(&mut phone, &app).await;
    must_sign_in(&mut laptop, &app).await;
}
