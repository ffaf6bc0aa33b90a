//! Runs the code of the guides in a new user's project. `embed.sh` appends each Rust block of
//! `docs/use` as a module, named by its heading and its number there.

// A function of the guide that no test calls is an error.
#![deny(dead_code, unused_imports)]

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::handler::Handler;
use axum::routing::get;
use axum::{Form, Router};
use replica::testing::{Browser, cluster};
use replica::{AuthUser, Replica, SameOriginLayer, Session, SessionLayer, Set};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const MINUTE: Duration = Duration::from_secs(60);

async fn node() -> Replica {
    Replica::local().await.unwrap()
}

/// An application with one handler.
fn page<T: 'static>(node: &Replica, handler: impl Handler<T, ()>) -> Router {
    Router::new().fallback(handler).layer(SessionLayer::new(node))
}

/// An application with the routes of one module of the guide.
fn site(node: &Replica, routes: Router) -> Router {
    routes.layer(SameOriginLayer::new()).layer(SessionLayer::new(node))
}

async fn name(AuthUser(user): AuthUser) -> String {
    user.as_str().to_owned()
}

async fn is_signed_in(browser: &mut Browser, node: &Replica) -> bool {
    browser.get(&page(node, name), "/").await.status() == 200
}

async fn signed_in(node: &Replica) -> Session {
    let session = node.new_session();
    session.sign_in("ada").unwrap();
    session.save().await.unwrap();
    session
}

fn with_header(method: &str, path: &str, name: &str, value: &str) -> Request {
    Request::builder().method(method).uri(path).header(name, value).body(Body::empty()).unwrap()
}

#[tokio::test]
async fn a_cart_fills_and_empties() {
    let node = node().await;
    let mut browser = Browser::default();
    let shop = site(&node, attributes_1::shop::routes());
    assert_eq!(browser.get(&shop, "/shop").await.body(), "1 articles, theme light");
    let count =
        async |session: Session| session.items(Set::<u64>::new("cart")).unwrap().len().to_string();
    assert_eq!(browser.get(&page(&node, count), "/").await.body(), "1");
    browser.post(&shop, "/shop", "").await;
    assert_eq!(browser.get(&page(&node, count), "/").await.body(), "0");
}

#[tokio::test]
async fn parallel_purchases_both_count() {
    let node = node().await;
    let mut first = Browser::signed_in(&node, "ada").await.unwrap();
    let mut second = first.clone();
    let buy = page(&node, update_a_value_1::buy);
    tokio::join!(first.get(&buy, "/"), second.get(&buy, "/"));
    let credit =
        async |session: Session| format!("{:?}", session.get(update_a_value_1::CREDIT).unwrap());
    assert_eq!(first.get(&page(&node, credit), "/").await.body(), "Some(86)");
}

#[tokio::test]
async fn an_order_waits_for_all_nodes() {
    let nodes: [Replica; 3] = cluster().await.unwrap();
    let order = page(&nodes[0], commit_or_discard_edits_yourself_1::order);
    let answer = Browser::default().get(&order, "/").await;
    assert!(answer.body().ends_with(" of 2 other nodes have the order"), "{answer:?}");
}

#[tokio::test]
async fn a_value_of_the_previous_deploy_is_read() {
    let node = node().await;
    let old = async |session: Session| {
        let theme = std::collections::BTreeMap::from([("theme".to_owned(), "dark".to_owned())]);
        let key = replica::Register::<std::collections::BTreeMap<String, String>>::new("settings");
        session.set(key, theme)
    };
    let mut browser = Browser::default();
    browser.get(&page(&node, old), "/").await;
    let new = page(&node, change_a_stored_type_1::appearance);
    assert_eq!(browser.get(&new, "/").await.body(), "dark");
}

#[tokio::test]
async fn only_the_right_password_signs_in_and_only_an_own_page_signs_out() {
    let app = site(&node().await, sign_in_and_out_1::accounts::routes());
    let mut browser = Browser::default();
    assert!(browser.get(&app, "/login").await.body().starts_with("<form"));
    let right = std::env::var("DEMO_PASSWORD").unwrap();
    for (password, status) in [("wrong", 401), (right.as_str(), 303)] {
        let form = Form([("user", "ada"), ("password", password)]);
        assert_eq!(browser.post(&app, "/login", form).await.status(), status);
    }
    let forged = with_header("POST", "/logout", "sec-fetch-site", "cross-site");
    assert_eq!(browser.send(&app, forged).await.status(), 403);
    assert_eq!(browser.get(&app, "/account").await.body(), "Hello, ada.");
    browser.post(&app, "/logout", "").await;
    assert_eq!(browser.get(&app, "/account").await.status(), 401);
}

#[tokio::test]
async fn a_protected_router_is_for_users() {
    let node = node().await;
    let app = site(&node, protect_a_router_1::orders::routes());
    let mut ada = Browser::signed_in(&node, "ada").await.unwrap();
    for (path, for_visitor) in [("/orders", 401), ("/invoices", 401), ("/prices", 200)] {
        assert_eq!(Browser::default().get(&app, path).await.status(), for_visitor);
        assert_eq!(ada.get(&app, path).await.status(), 200);
    }
}

#[tokio::test]
async fn only_the_role_admin_sees_all_orders() {
    let node = node().await;
    let app = site(&node, roles_1::admin::routes());
    let mut browser = Browser::default();
    assert_eq!(browser.get(&app, "/admin").await.status(), 401);
    for (role, status) in [("admin", 200), ("customer", 403)] {
        let login = async move |session: Session| roles_1::admin::sign_in_as(&session, "ada", role);
        browser.get(&page(&node, login), "/").await;
        assert_eq!(browser.get(&app, "/admin").await.status(), status);
    }
}

#[tokio::test]
async fn a_message_is_shown_once() {
    let node = node().await;
    let app = site(&node, a_message_after_a_redirect_1::address::routes());
    let mut browser = Browser::default();
    browser.get(&app, "/address").await;
    assert!(browser.cookies.is_empty(), "looking for a message starts no session");
    browser.post(&app, "/address", "").await;
    assert_eq!(browser.get(&app, "/address").await.body(), "Your address is saved.");
    assert_eq!(browser.get(&app, "/address").await.body(), "");
}

#[tokio::test]
async fn a_reader_of_articles_stays_signed_in() {
    let node = node().await;
    let articles = Router::new().fallback("an article").layer(timeouts_1::layer(&node));
    let mut ada = Browser::signed_in(&node, "ada").await.unwrap();
    for _ in 0..3 {
        node.advance_clock(20 * MINUTE);
        ada.get(&articles, "/").await;
    }
    assert!(is_signed_in(&mut ada, &node).await);
}

fn login_and_name() -> Router {
    Router::new().route("/", get(name).post(async |session: Session| session.sign_in("ada")))
}

#[tokio::test]
async fn only_the_front_end_uses_the_api_and_reads_its_errors() {
    let app = single_page_applications_1::app(&node().await, login_and_name());
    let front_end = single_page_applications_1::FRONT_END;
    let mut browser = Browser::default();
    let forged = with_header("POST", "/", "origin", "https://other.example");
    assert_eq!(browser.send(&app, forged).await.status(), 403);
    for (method, status) in [("GET", 401), ("OPTIONS", 200), ("POST", 200), ("GET", 200)] {
        let answer = browser.send(&app, with_header(method, "/", "origin", front_end)).await;
        assert_eq!(answer.status(), status);
        assert_eq!(answer.headers()["access-control-allow-origin"], front_end);
        assert_eq!(answer.headers()["access-control-allow-credentials"], "true");
    }
}

#[tokio::test]
async fn a_form_of_the_forum_signs_in_on_all_subdomains() {
    let node = Replica::local_with("session.cookie.domain = 'example.com'").await.unwrap();
    let app = subdomains_1::app(&node, login_and_name());
    let form = with_header("POST", "/", "origin", "https://forum.example.com");
    let answer = Browser::default().send(&app, form).await;
    assert!(answer.headers()["set-cookie"].to_str().unwrap().contains("Domain=example.com"));
    let form = with_header("POST", "/", "origin", "https://blog.example.com");
    assert_eq!(Browser::default().send(&app, form).await.status(), 403);
}

#[tokio::test]
async fn a_failed_mutation_signs_nobody_in_and_undoes_no_logout() {
    let node = node().await;
    let app = page(&node, graphql_1::graphql);
    let mut browser = Browser::default();
    for (query, has_user) in [("logIn fail", false), ("logIn", true), ("logOut fail", false)] {
        assert_eq!(browser.post(&app, "/", query).await.status(), 200);
        assert_eq!(is_signed_in(&mut browser, &node).await, has_user, "{query}");
    }
}

#[tokio::test]
async fn a_form_needs_its_token() {
    let node = node().await;
    let mut browser = Browser::default();
    let app = site(&node, tokens_1::settings::routes());
    let form = browser.get(&app, "/settings").await.into_body();
    let right = form.split('\'').nth(1).unwrap();
    for (token, status) in [("wrong", 403), (right, 200)] {
        let form = Form([("csrf", token), ("theme", "dark")]);
        assert_eq!(browser.post(&app, "/settings", form).await.status(), status);
    }
}

#[tokio::test]
async fn a_sign_in_chooses_how_long_it_lasts() {
    let node = node().await;
    let short = async |session: Session| timeouts_2::sign_in_administrator(&session, "root");
    let long = async |session: Session| stay_signed_in_1::sign_in_and_stay(&session, "ada");
    let mut administrator = Browser::default();
    administrator.get(&page(&node, short), "/").await;
    let mut ada = Browser::default();
    ada.get(&page(&node, long), "/").await;
    assert!(is_signed_in(&mut administrator, &node).await);
    node.advance_clock(10 * MINUTE);
    assert!(!is_signed_in(&mut administrator, &node).await);
    for _ in 0..53 {
        node.advance_clock(7 * 24 * 60 * MINUTE);
        assert!(is_signed_in(&mut ada, &node).await);
    }
}

#[tokio::test]
async fn a_login_from_before_the_stamps_lasts_until_the_hash_changes() {
    use adopt_stamps_on_a_running_site_1::check;

    let node = Replica::local().await.unwrap();
    let [older, newer] = [(); 2].map(|()| node.new_session());
    older.sign_in("ada").unwrap();
    newer.sign_in_with("ada", replica::SignIn::new().stamp("new")).unwrap();
    check(&older, "old", Some("old")).unwrap();
    check(&newer, "new", Some("old")).unwrap();
    assert!(check(&older, "new", Some("old")).is_err() && !older.is_signed_in());
}

#[tokio::test]
async fn devices_are_listed_and_signed_out() {
    let node = node().await;
    let mut ada = Browser::signed_in(&node, "ada").await.unwrap();
    let phone = signed_in(&node).await.handle().unwrap();
    signed_in(&node).await;
    let list = page(&node, manage_devices_1::devices);
    assert_eq!(ada.get(&list, "/").await.body().lines().count(), 3);
    assert!(manage_devices_1::sign_out_device(&node, "ada", phone).await.unwrap());
    assert_eq!(ada.get(&list, "/").await.body().lines().count(), 2);
    ada.get(&page(&node, manage_devices_1::sign_out_other_devices), "/").await;
    assert_eq!(ada.get(&list, "/").await.body().lines().count(), 1);
    manage_devices_1::ban(&node, "ada").await.unwrap();
    assert!(!is_signed_in(&mut ada, &node).await);
}

#[tokio::test]
async fn a_provider_ends_one_login_of_a_user_who_stays_signed_in() {
    let node = node().await;
    let sids = ["1", "12", "13", "14"];
    let mut browsers = sids.map(|_| Browser::default());
    for (browser, sid) in browsers.iter_mut().zip(sids) {
        let login = async move |session: Session| {
            stay_signed_in_1::sign_in_and_stay(&session, "ada")?;
            session.set_label(&format!("{sid} Firefox"))
        };
        browser.get(&page(&node, login), "/").await;
    }
    node.advance_clock(60 * MINUTE);
    // The first device has only its refresh token, and the second a new session.
    assert!(is_signed_in(&mut browsers[1], &node).await);
    assert!(is_signed_in(&mut browsers[2], &node).await);
    for sid in ["1", "12", "unknown"] {
        end_one_oidc_login_1::end_login(&node, "ada", sid).await.unwrap();
    }
    for (browser, stays) in browsers.iter_mut().zip([false, false, true, true]) {
        assert_eq!(is_signed_in(browser, &node).await, stays);
    }
}

/// `embed.sh` looks for the line that this prints.
#[tokio::test]
async fn a_sign_in_is_printed() {
    let _log = tracing::subscriber::set_default(tracing_subscriber::fmt().with_ansi(false).finish());
    let node = node().await;
    listen_to_events_1::audit(&node);
    let mut events = node.events();
    signed_in(&node).await;
    assert_eq!(events.next().await.unwrap().user.unwrap().as_str(), "ada");
    node.stop().await.unwrap();
}

#[tokio::test]
async fn connections_end_with_their_session() {
    let node = node().await;
    let session = signed_in(&node).await;
    let mut browser = Browser::with_session(&session);
    let app = websockets_and_event_streams_1::app(&node);
    let socket = websockets_and_event_streams_1::until_logout(session, std::future::pending());
    let (poll, (), _) =
        tokio::join!(biased; browser.get(&app, "/news"), socket, node.end_all("ada"));
    assert_eq!(poll.status(), 410);
}

#[tokio::test]
async fn a_header_carries_the_session() {
    let app = Router::new()
        .route("/login", get(async |session: Session| session.sign_in("ada")))
        .route("/", get(name))
        .layer(a_session_in_a_header_1::api_layer(&node().await));
    let login = Browser::default().get(&app, "/login").await;
    let request =
        with_header("GET", "/", "x-session", login.headers()["x-session"].to_str().unwrap());
    assert_eq!(Browser::default().send(&app, request).await.body(), "ada");
}

#[tokio::test]
async fn a_browser_is_led_to_the_login_page_and_a_script_is_not() {
    let app = Router::new().fallback(name).layer(show_error_pages_1::layer(&node().await));
    for (method, login) in [("GET", "/login?next=/account"), ("POST", "/login?next=/cart")] {
        let mut request = with_header(method, "/account", "accept", "text/html");
        request.headers_mut().insert("referer", "https://example.com/cart".parse().unwrap());
        let answer = Browser::default().send(&app, request).await;
        assert_eq!(answer.status(), 303);
        assert_eq!(answer.headers()["location"], login);
    }
    assert_eq!(Browser::default().get(&app, "/account").await.status(), 401);
}

#[tokio::test]
async fn a_user_of_the_shop_is_no_administrator() {
    let node = node().await;
    let routes = Router::new().route("/name", get(name));
    let app = namespaces_1::app(&node, routes.clone(), routes);
    let mut ada = Browser::signed_in(&node, "ada").await.unwrap();
    assert_eq!(ada.get(&app, "/name").await.body(), "ada");
    assert_eq!(ada.get(&app, "/admin/name").await.status(), 401);
}

#[tokio::test]
async fn two_tenants_on_three_nodes_each_have_their_own_user() {
    let nodes: [Replica; 3] = cluster().await.unwrap();
    let apps = nodes.each_ref().map(|node| tenants_1::app(node, login_and_name()));
    let [mut laptop, mut phone] = [Browser::default(), Browser::default()];
    laptop.post(&apps[0], "http://acme.example/", "").await;
    assert_eq!(laptop.get(&apps[1], "http://other.example/").await.status(), 401);
    laptop.post(&apps[1], "http://other.example/", "").await;
    phone.post(&apps[2], "http://ACME.example:8080/", "").await;
    assert_eq!(phone.post(&apps[2], "/logout-everywhere", "").await.status(), 200);
    for app in &apps {
        assert_eq!(laptop.get(app, "http://acme.example/").await.status(), 401);
        assert_eq!(laptop.get(app, "http://other.example/").await.body(), "ada");
    }
    assert_eq!(Browser::default().get(&apps[0], "/").await.status(), 400);
}

#[tokio::test]
async fn a_password_is_asked_for_again_after_five_minutes() {
    use ask_for_the_password_again_1::{confirm, needs_password};

    let node = node().await;
    let session = signed_in(&node).await;
    for _ in 0..2 {
        assert!(!needs_password(&node, &session).unwrap());
        node.advance_clock(6 * MINUTE);
        assert!(needs_password(&node, &session).unwrap());
        confirm(&node, &session).unwrap();
        session.save().await.unwrap();
    }
}

#[tokio::test]
async fn a_form_for_another_user_does_not_run_as_the_admin_after_a_timeout() {
    use act_as_another_user_1::{ACTS_AS, acting_user};

    let node = node().await;
    let begin = async |session: Session| {
        stay_signed_in_1::sign_in_and_stay(&session, "root")?;
        session.set(ACTS_AS, "ada")
    };
    let form = page(&node, async |session: Session, user: String| acting_user(&session, &user));
    let mut admin = Browser::default();
    admin.get(&page(&node, begin), "/").await;
    assert_eq!(admin.post(&form, "/", "ada").await.body(), "ada");
    node.advance_clock(60 * MINUTE);
    assert_eq!(admin.post(&form, "/", "ada").await.status(), 403);
    assert_eq!(admin.post(&form, "/", "root").await.body(), "root");
}

#[tokio::test]
async fn a_job_writes_to_its_session() {
    let node = node().await;
    let session = signed_in(&node).await;
    background_jobs_1::finish(node.clone(), session.id().unwrap(), session.token()).await.unwrap();
    let session = node.open(session.id().unwrap(), None).await.unwrap();
    assert_eq!(session.get(background_jobs_1::REPORT).unwrap().unwrap(), "done");
}

#[tokio::test]
async fn an_own_server_is_healthy_and_stops_at_sigterm() {
    let node = Replica::local_with("node.drain_grace = '0s'").await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let visit = async {
        client.write_all(b"GET /health HTTP/1.0\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains(" 200 OK"), "{answer}");
        let kill = format!("kill -TERM {}", std::process::id());
        assert!(std::process::Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    };
    let (served, ()) = tokio::join!(use_your_own_server_1::run(node, listener, Router::new()), visit);
    served.unwrap();
}

/// A paused clock jumps to the next timeout whenever the test waits for another thread.
#[tokio::test(start_paused = true)]
async fn a_node_follows_the_paused_clock_of_a_test() {
    let settings = format!(
        "node = {{ name = 'n1', listen = '127.0.0.1:0' }}
         cluster = {{ secret = '{}', seeds = [] }}",
        replica::config::generate_secret()
    );
    let node = Replica::start(replica::Config::from_toml(&settings, ".").unwrap()).await.unwrap();
    let life = async {
        node.ready().await;
        Browser::signed_in(&node, "ada").await.unwrap();
        node.stop().await.unwrap();
    };
    tokio::time::timeout(10 * MINUTE, life).await.unwrap();
}
