//! Tests the site of `docs/use/accounts.md` on three nodes. `embed.sh` puts the files of this folder
//! beside the page's blocks, and merges `handlers` and the guide's `orders` and `admin` into the router.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::sync::Once;
use std::time::Duration;

use argon2::{Argon2, PasswordHasher};
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response};
use axum::{Form, Router};
use futures_util::future::join_all;
use futures_util::stream;
use replica::Replica;
use replica::testing::{Browser, cluster};
use sqlx::SqlitePool;
use tokio::time::timeout;
use tower::ServiceExt as _;

const PASSWORD: &str = "analytical";
const NEW_PASSWORD: &str = "difference";

/// Far longer than a stream needs to close.
const PATIENCE: Duration = Duration::from_secs(60);

/// Pages behind `User`, `AuthUser` and `require_user`, and a fallback.
const PROTECTED: [&str; 4] = ["/account", "/orders", "/form", "/unknown"];

/// The log of all tests.
const LOG: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/site.log");

struct Site {
    nodes: [Replica; 3],
    apps: [Router; 3],
    db: SqlitePool,
}

impl Site {
    /// Ada has the account 1.
    async fn start() -> Self {
        start_log();
        crate::provider::start();
        let db = SqlitePool::connect("sqlite::memory:").await.unwrap();
        let nodes = cluster().await.unwrap();
        let apps = nodes.each_ref().map(|node| crate::app(node, db.clone()).unwrap());
        let site = Self { nodes, apps, db };
        site.execute(crate::user::SCHEMA).await;
        site.sign_in("/register", "ada", PASSWORD).await;
        site
    }

    async fn execute(&self, sql: &'static str) {
        sqlx::query(sql).execute(&self.db).await.unwrap();
    }

    async fn submit(&self, browser: &mut Browser, path: &str, name: &str, password: &str) -> u16 {
        let form = Form([("name", name), ("password", password), ("stay", "true")]);
        browser.post(&self.apps[0], path, form).await.status().as_u16()
    }

    async fn sign_in(&self, path: &str, name: &str, password: &str) -> Browser {
        let mut browser = Browser::default();
        assert_eq!(self.submit(&mut browser, path, name, password).await, 303);
        browser
    }

    async fn ada(&self) -> Browser {
        self.sign_in("/login", "ada", PASSWORD).await
    }

    async fn change_password(
        &self,
        browser: &mut Browser,
        old: &str,
        new: &str,
    ) -> Response<String> {
        browser.post(&self.apps[1], "/password", Form([("old", old), ("new", new)])).await
    }

    /// The number on the page of the account; `None` if the browser is signed out.
    async fn account(&self, browser: &mut Browser) -> Option<u32> {
        let page = browser.get(&self.apps[2], "/account").await;
        if page.status() == 401 {
            return None;
        }
        assert_eq!(page.status(), 200, "{page:?}");
        Some(page.body().split(' ').nth(1).unwrap().parse().unwrap())
    }

    /// Begins a login on the first node, and returns the callback that the provider leads to.
    async fn authorize(&self, browser: &mut Browser, person: &str) -> String {
        let begun = browser.post(&self.apps[0], "/oauth", ()).await;
        let url = format!("{}&person={person}", location(&begun));
        let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
        let answer = client.build().unwrap().get(url).send().await.unwrap();
        answer.headers()["location"].to_str().unwrap().to_owned()
    }

    async fn sign_in_by_oauth(&self, person: &str) -> Browser {
        let mut browser = Browser::default();
        let callback = self.authorize(&mut browser, person).await;
        assert_eq!(location(&browser.get(&self.apps[1], &callback).await), "/account");
        browser
    }

    /// Each request has its own device, so no earlier request has ended its session.
    async fn assert_signs_ada_out(&self, change: impl AsyncFnOnce()) {
        let mut grace = self.sign_in("/register", "grace", PASSWORD).await;
        let mut devices = Vec::new();
        for app in &self.apps {
            for path in PROTECTED {
                let mut open = self.ada().await;
                let mut closed = after_restart(self.ada().await);
                assert_eq!(open.get(app, path).await.status(), 200);
                assert_eq!(closed.get(app, path).await.status(), 200);
                devices.extend([(open, app, path), (after_restart(closed), app, path)]);
            }
        }
        change().await;
        for (mut browser, app, path) in devices {
            assert_eq!(browser.get(app, path).await.status(), 401, "{path}");
            assert!(browser.cookies.is_empty(), "{browser:?}");
        }
        assert_eq!(self.submit(&mut Browser::default(), "/login", "ada", PASSWORD).await, 401);
        assert_eq!(self.account(&mut grace).await, Some(2));
    }
}

/// As a tool that knows nothing about sessions.
async fn reset_in_database(db: &SqlitePool, name: &str) {
    let hash = Argon2::default().hash_password(NEW_PASSWORD.as_bytes()).unwrap().to_string();
    let reset = sqlx::query("UPDATE users SET password_hash = $1 WHERE name = $2");
    reset.bind(hash).bind(name).execute(db).await.unwrap();
}

fn start_log() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| tracing_subscriber::fmt().with_writer(File::create(LOG).unwrap()).init());
}

fn assert_logged(text: &str) {
    let log = std::fs::read_to_string(LOG).unwrap();
    assert!(log.contains(text), "{text} is not in:\n{log}");
}

/// Only the cookie for "stay signed in" outlives the browser.
fn after_restart(mut browser: Browser) -> Browser {
    browser.cookies.retain(|name, _| name.ends_with("-refresh"));
    browser
}

fn location(response: &Response<String>) -> &str {
    assert_eq!(response.status(), 303, "{response:?}");
    response.headers()["location"].to_str().unwrap()
}

#[tokio::test]
async fn a_reset_in_the_database_signs_every_device_out() {
    let site = Site::start().await;
    let mut outdated = after_restart(site.ada().await);
    site.assert_signs_ada_out(async || reset_in_database(&site.db, "ada").await).await;
    assert_eq!(site.submit(&mut outdated, "/login", "ada", "difference").await, 303);
    assert_eq!(site.account(&mut outdated).await, Some(1));
    assert_eq!(site.account(&mut after_restart(outdated)).await, Some(1));
}

#[tokio::test]
async fn a_reset_by_a_link_signs_this_browser_in_and_only_that_users_other_devices_out() {
    for signed_in_as in [None, Some("ada"), Some("grace")] {
        let site = Site::start().await;
        let mut grace = site.sign_in("/register", "grace", PASSWORD).await;
        let mut phone = site.ada().await;
        let mut browser = match signed_in_as {
            Some(name) => site.sign_in("/login", name, PASSWORD).await,
            None => Browser::default(),
        };
        let reset = browser.post(&site.apps[1], "/reset/1", NEW_PASSWORD).await;
        assert_eq!(location(&reset), "/account");
        // The other devices have ended before they send a request.
        assert_eq!(site.nodes[1].sessions_of("1").await.unwrap().len(), 1, "{signed_in_as:?}");
        assert_eq!(site.account(&mut browser).await, Some(1));
        assert_eq!(site.account(&mut after_restart(browser)).await, Some(1));
        assert_eq!(site.account(&mut phone).await, None);
        assert_eq!(site.account(&mut grace).await, Some(2));
    }
}

#[tokio::test]
async fn a_reset_ends_a_login_that_awaits_its_second_factor() {
    let site = Site::start().await;
    let mut quick = Browser::default();
    let mut slow = Browser::default();
    for browser in [&mut quick, &mut slow] {
        assert_eq!(browser.post(&site.apps[0], "/first-step/1", PASSWORD).await.status(), 200);
        assert_eq!(site.account(browser).await, None);
    }
    assert_eq!(location(&quick.post(&site.apps[1], "/second-step", ()).await), "/account");
    assert_eq!(site.account(&mut quick).await, Some(1));

    reset_in_database(&site.db, "ada").await;
    assert_eq!(location(&slow.post(&site.apps[1], "/second-step", ()).await), "/account");
    assert_eq!(site.account(&mut after_restart(slow.clone())).await, None);
    let page = slow.get(&site.apps[2], "/account").await;
    assert_eq!(page.status(), 401, "{page:?}");
}

#[tokio::test]
async fn an_admin_who_acts_as_a_user_ends_with_the_reset_of_the_admin() {
    let site = Site::start().await;
    let mut grace = site.sign_in("/register", "grace", PASSWORD).await;
    let mut returns_early = site.ada().await;
    let mut returns_late = site.ada().await;
    for admin in [&mut returns_early, &mut returns_late] {
        admin.post(&site.apps[0], "/act-as/2", ()).await;
    }
    reset_in_database(&site.db, "grace").await;
    assert_eq!(site.account(&mut grace).await, None);
    assert_eq!(returns_late.get(&site.apps[1], "/acting").await.body(), "2");
    returns_early.post(&site.apps[1], "/acting", ()).await;
    assert_eq!(returns_early.get(&site.apps[2], "/acting").await.body(), "1");

    reset_in_database(&site.db, "ada").await;
    assert_eq!(returns_late.post(&site.apps[1], "/acting", ()).await.status(), 401);
    assert_eq!(site.account(&mut returns_late).await, None);
}

#[tokio::test]
async fn a_login_without_a_stamp_is_signed_out_with_a_warning() {
    let site = Site::start().await;
    let mut ada = Browser::default();
    assert_eq!(ada.post(&site.apps[0], "/login-without-stamp", ()).await.status(), 200);
    assert_eq!(site.account(&mut ada).await, None);
    assert_logged("a login that had no stamp: sign in with");
}

#[tokio::test]
async fn a_new_column_signs_nobody_out_and_fails_no_login() {
    let site = Site::start().await;
    let mut users = Vec::new();
    for has_column in [false, true] {
        if has_column {
            site.execute("ALTER TABLE users ADD COLUMN role TEXT").await;
        }
        // Each connection of the pool keeps the statements that it has run.
        let visits = join_all(users.iter_mut().map(|user| site.account(user))).await;
        assert_eq!(visits.iter().flatten().count(), users.len(), "users who are signed in");
        for _ in 0..10 {
            let name = format!("user{}", users.len());
            users.push(site.sign_in("/register", &name, PASSWORD).await);
            users.push(site.sign_in("/login", &name, PASSWORD).await);
            users.push(site.sign_in_by_oauth(&name).await);
        }
        let visits = join_all(users.iter_mut().map(|user| site.account(user))).await;
        assert!(visits.iter().all(Option::is_some), "{visits:?}");
    }
}

#[tokio::test]
async fn a_deletion_in_the_database_signs_every_device_out() {
    let site = Site::start().await;
    site.assert_signs_ada_out(async || site.execute("DELETE FROM users WHERE id = 1").await).await;
}

#[tokio::test]
async fn a_deleted_user_does_not_get_the_next_account() {
    let site = Site::start().await;
    let mut eve = site.sign_in_by_oauth("eve").await;
    site.execute("DELETE FROM users WHERE oauth_subject = 'eve'").await;
    site.sign_in_by_oauth("grace").await;
    assert_eq!(site.account(&mut eve).await, None);
}

#[tokio::test]
async fn a_deleted_administrator_who_registers_anew_has_no_role() {
    let site = Site::start().await;
    let mut ada = site.ada().await;
    ada.post(&site.apps[0], "/promote", ()).await;
    assert_eq!(ada.get(&site.apps[1], "/admin").await.status(), 200);
    site.execute("DELETE FROM users WHERE id = 1").await;
    assert_eq!(site.submit(&mut ada, "/register", "ada", PASSWORD).await, 303);
    assert_eq!(site.account(&mut ada).await, Some(2));
    assert_eq!(ada.get(&site.apps[1], "/admin").await.status(), 403);
}

#[tokio::test]
async fn a_change_of_password_signs_only_the_other_devices_out_and_closes_their_streams() {
    let site = Site::start().await;
    let mut laptop = site.ada().await;
    laptop.post(&site.apps[0], "/promote", ()).await;
    let mut phone = site.ada().await;
    let cookies =
        Vec::from_iter(phone.cookies.iter().map(|(name, value)| format!("{name}={value}")));
    let request = Request::get("/events").header("cookie", cookies.join("; ")).body(Body::empty());
    let stream = site.apps[2].clone().oneshot(request.unwrap()).await.unwrap();
    assert_eq!(stream.status(), 200);

    for (old, new) in [("wrong", NEW_PASSWORD), (PASSWORD, "1234567")] {
        assert_eq!(site.change_password(&mut laptop, old, new).await.status(), 400);
        assert_eq!(site.account(&mut phone).await, Some(1));
    }
    let changed = site.change_password(&mut laptop, PASSWORD, NEW_PASSWORD).await;
    assert_eq!(location(&changed), "/account");
    timeout(PATIENCE, to_bytes(stream.into_body(), 0)).await.expect("the stream closes").unwrap();
    assert_eq!(site.account(&mut after_restart(phone.clone())).await, None);
    assert_eq!(site.account(&mut phone).await, None);
    assert_eq!(laptop.get(&site.apps[2], "/admin").await.status(), 200);
    assert_eq!(site.account(&mut after_restart(laptop)).await, Some(1));
    assert_eq!(site.submit(&mut phone, "/login", "ada", PASSWORD).await, 401);
    assert_eq!(site.submit(&mut phone, "/login", "ada", NEW_PASSWORD).await, 303);
}

#[tokio::test]
async fn a_change_of_password_beside_tabs_that_poll_keeps_the_user_signed_in() {
    let site = Site::start().await;
    for id in 2..12 {
        let browser = RefCell::new(site.sign_in("/register", &format!("user{id}"), PASSWORD).await);
        let is_changed = Cell::new(false);
        let change = async {
            let mut tab = browser.borrow().clone();
            let answer = site.change_password(&mut tab, PASSWORD, NEW_PASSWORD).await;
            assert_eq!(location(&answer), "/account");
            browser.borrow_mut().store_cookies(&answer);
            is_changed.set(true);
        };
        let polls = site.apps.iter().map(async |app| {
            while !is_changed.get() {
                let mut tab = browser.borrow().clone();
                let answer = tab.get(app, "/account").await;
                browser.borrow_mut().store_cookies(&answer);
                tokio::task::yield_now().await;
            }
        });
        tokio::join!(change, join_all(polls));
        let mut browser = browser.into_inner();
        assert_eq!(site.account(&mut browser).await, Some(id));
        assert_eq!(site.account(&mut after_restart(browser)).await, Some(id));
    }
}

#[tokio::test]
async fn a_change_of_password_that_another_overtakes_is_refused() {
    let site = Site::start().await;
    let mut laptop = site.ada().await;
    let db = site.db.clone();
    // The site reads the form after the user's row. In between, the other change stores its hash.
    let form = stream::once(async move {
        reset_in_database(&db, "ada").await;
        std::io::Result::Ok(format!("old={PASSWORD}&new=overtaken"))
    });
    let request = Request::post("/password")
        .header("content-type", "application/x-www-form-urlencoded")
        .body(Body::from_stream(form));
    let answer = laptop.send(&site.apps[1], request.unwrap()).await;
    assert_eq!(answer.status(), 409, "{answer:?}");
    assert_eq!(site.submit(&mut laptop, "/login", "ada", "overtaken").await, 401);
    assert_eq!(site.submit(&mut laptop, "/login", "ada", NEW_PASSWORD).await, 303);
    assert_eq!(site.account(&mut laptop).await, Some(1));
}

#[tokio::test]
async fn session_errors_pass_through_the_error_type() {
    let site = Site::start().await;
    let app = &site.apps[1];
    for path in PROTECTED {
        let request = Request::get(path).header("accept", "text/html").body(Body::empty());
        assert_eq!(location(&Browser::default().send(app, request.unwrap()).await), "/login");
    }
    let mut ada = site.ada().await;
    let token = ada.get(app, "/form").await.into_body();
    assert_eq!(ada.post(app, "/form", "wrong").await.status(), 403);
    assert_eq!(ada.post(app, "/form", token).await.status(), 200);
}

#[tokio::test]
async fn an_optional_user_follows_the_login_and_the_logout() {
    let site = Site::start().await;
    let mut ada = site.ada().await;
    assert_eq!(ada.get(&site.apps[1], "/greeting").await.body(), "user");
    ada.post(&site.apps[1], "/logout", ()).await;
    assert_eq!(ada.get(&site.apps[2], "/greeting").await.body(), "guest");
}

#[tokio::test]
async fn a_failure_of_the_database_or_a_node_signs_nobody_out() {
    let site = Site::start().await;
    let mut ada = site.ada().await;
    let mut leaving = site.ada().await;
    site.execute("ALTER TABLE users RENAME TO away").await;
    assert_eq!(location(&leaving.post(&site.apps[1], "/logout", ()).await), "/");
    assert!(leaving.cookies.is_empty());
    let failed = ada.get(&site.apps[1], "/greeting").await;
    assert_eq!((failed.status().as_u16(), &**failed.body()), (500, "Something went wrong."));
    site.execute("ALTER TABLE away RENAME TO users").await;
    site.nodes[0].stop().await.unwrap();
    assert_eq!(ada.get(&site.apps[0], "/greeting").await.status(), 503);
    assert_eq!(site.account(&mut ada).await, Some(1));
}

#[tokio::test]
async fn wrong_credentials_sign_nobody_in() {
    let site = Site::start().await;
    site.execute("INSERT INTO users (name) VALUES ('without a password')").await;
    for (path, name, password, status) in [
        ("/login", "ada", "wrong", 401),
        ("/login", "eve", PASSWORD, 401),
        ("/login", "without a password", "", 401),
        ("/register", "ada", "another password", 409),
        ("/register", "eve", "1234567", 400),
        ("/register", "", PASSWORD, 400),
    ] {
        let mut browser = Browser::default();
        assert_eq!(site.submit(&mut browser, path, name, password).await, status, "{path} {name}");
        assert_eq!(site.account(&mut browser).await, None);
    }
}

#[tokio::test]
async fn the_callback_works_on_another_node_and_finds_the_same_account_again() {
    let site = Site::start().await;
    for person in ["ada", "583231"] {
        let first = site.account(&mut site.sign_in_by_oauth(person).await).await;
        assert!(first > Some(1));
        assert_eq!(site.account(&mut site.sign_in_by_oauth(person).await).await, first);
    }
}

#[tokio::test]
async fn a_wrong_repeated_or_late_state_leads_to_the_login_page() {
    let site = Site::start().await;
    let mut grace = Browser::default();
    let callback = site.authorize(&mut grace, "grace").await;
    let _second_tab = site.authorize(&mut grace, "grace").await;
    let mut slow = Browser::default();
    let foreign = site.authorize(&mut slow, "eve").await;
    for wrong in [&foreign, &format!("{callback}x"), &callback.replace("state=", "_=")] {
        assert_eq!(location(&grace.get(&site.apps[1], wrong).await), "/login", "{wrong}");
        assert_eq!(site.account(&mut grace).await, None);
    }
    let before_login = grace.clone();
    assert_eq!(location(&grace.get(&site.apps[1], &callback).await), "/account");
    for app in &site.apps {
        assert_eq!(location(&grace.get(app, &callback).await), "/login");
        assert_eq!(location(&before_login.clone().get(app, &callback).await), "/login");
    }
    assert_eq!(site.account(&mut grace).await, Some(2));

    site.nodes.iter().for_each(|node| node.advance_clock(Duration::from_secs(3600)));
    assert_eq!(location(&slow.get(&site.apps[1], &foreign).await), "/login");
    assert_eq!(site.account(&mut slow).await, None);
}

#[tokio::test]
async fn an_error_of_the_provider_is_logged_and_uses_the_state_up() {
    let site = Site::start().await;
    for (instead_of_code, logged) in [
        ("error=invalid_scope%0Aforged&_=", r"invalid_scope\\nforged"),
        ("code=expired&_=", "invalid_grant"),
        ("code=wrong-secret&_=", "incorrect_client_credentials"),
    ] {
        let mut grace = Browser::default();
        let callback = site.authorize(&mut grace, "grace").await;
        let failing = callback.replace("code=", instead_of_code);
        assert_eq!(location(&grace.get(&site.apps[1], &failing).await), "/login");
        assert_logged(logged);
        assert_eq!(location(&grace.get(&site.apps[2], &callback).await), "/login");
        assert_eq!(site.account(&mut grace).await, None);
    }
}

#[tokio::test]
async fn only_the_last_five_attempts_are_kept() {
    let site = Site::start().await;
    let mut grace = Browser::default();
    for _ in 0..320 {
        location(&grace.post(&site.apps[0], "/oauth", ()).await);
    }
    let mut callbacks = Vec::new();
    for _ in 0..6 {
        callbacks.push(site.authorize(&mut grace, "grace").await);
    }
    assert_eq!(grace.post(&site.apps[2], "/promote", ()).await.status(), 200);
    assert_eq!(location(&grace.get(&site.apps[1], &callbacks[0]).await), "/login");
    assert_eq!(location(&grace.get(&site.apps[1], &callbacks[1]).await), "/account");
}
