//! One layer for many tenants (promise P12).

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Router;
use axum::http::header::HOST;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use axum::routing::get;
use replica::testing::{Browser, cluster_with};
use replica::{AuthUser, LoginSession, Replica, Session, SessionLayer, SignIn};

use crate::support::{BrowserExt as _, COUNT, MONTH, in_time, request, signed_in};

fn host(request: &Parts) -> Option<String> {
    Some(request.headers.get(HOST)?.to_str().ok()?.to_owned())
}

fn routes() -> Router {
    let ban = async |replica: Replica, AuthUser(user): AuthUser| {
        replica.end_all(&user).await.map(|all| all.ended.to_string())
    };
    Router::new()
        .route("/login", get(async |LoginSession(session): LoginSession| session.sign_in("7")))
        .route("/user", get(async |AuthUser(user): AuthUser| user.to_string()))
        .route("/ban", get(ban))
}

fn site(node: &Replica) -> Router {
    routes().layer(SessionLayer::new(node).per_tenant(host))
}

#[tokio::test]
async fn a_user_of_one_tenant_is_nobody_in_any_other_namespace() {
    let nodes: [Replica; 3] = cluster_with("session.cookie.route_name = 'route'").await.unwrap();
    let long = format!("{}.example:8080", "x".repeat(240));
    let tenants = ["admin", "acme.example", &long];
    let mut browser = Browser::default();
    for tenant in tenants {
        browser.ok(&site(&nodes[0]), &format!("http://{tenant}/login")).await;
        assert!(browser.cookies.contains_key("route"), "{browser:?}");
    }
    let node = &nodes[1];
    let mut handles = Vec::from(tenants.map(|tenant| node.tenant(tenant).unwrap()));
    handles.extend([
        node.clone(),
        node.namespace("admin"),
        node.namespace("admin").tenant("admin").unwrap(),
    ]);
    for (tenant, own) in tenants.iter().zip(&handles) {
        assert_eq!(browser.ok(&site(node), &format!("http://{tenant}/user")).await, "7");
        for other in &handles {
            let mut thief = Browser::default();
            let (from, to) = (own.cookie(), other.cookie());
            for (from, to) in [(&from.name, &to.name), (&from.token_name, &to.token_name)] {
                thief.cookies.insert(to.clone(), browser.cookies[from].clone());
            }
            let answer = thief.get(&routes().layer(SessionLayer::new(other)), "/user").await;
            assert_eq!(answer.status() == 200, own.namespace_name() == other.namespace_name());
        }
    }
    assert_eq!(browser.ok(&site(node), "http://acme.example/ban").await, "1");
    for (tenant, status) in tenants.into_iter().zip([200, 401, 200]) {
        let answer = browser.get(&site(&nodes[2]), &format!("http://{tenant}/user")).await;
        assert_eq!(answer.status(), status, "{tenant}");
    }
}

#[tokio::test]
async fn a_handler_gets_the_replica_of_its_innermost_layer() {
    let node = Replica::local().await.unwrap();
    let admin = node.namespace("admin");
    for (inner, own) in [
        (routes().layer(SessionLayer::new(&admin)), admin.clone()),
        (site(&node), node.tenant("acme").unwrap()),
        (
            site(&node).layer(SessionLayer::new(&node).per_tenant(host)),
            node.tenant("acme").unwrap(),
        ),
    ] {
        let app = inner.layer(SessionLayer::new(&node));
        let other = signed_in(&node, "7").await;
        let mut browser = Browser::signed_in(&own, "7").await.unwrap();
        assert_eq!(browser.ok(&app, "http://acme/ban").await, "1");
        assert_eq!(own.sessions_of("7").await.unwrap(), []);
        assert!(node.end_one("7", other.handle().unwrap()).await.unwrap());
    }
}

#[tokio::test]
async fn a_layer_inside_stays_in_the_tenant_unless_it_names_its_own() {
    let node = Replica::local().await.unwrap();
    let (admin, fixed) = (node.namespace("admin"), node.tenant("fixed").unwrap());
    for (inner, own) in [
        (&node, node.tenant("acme").unwrap()),
        (&admin, admin.tenant("acme").unwrap()),
        (&fixed, fixed.clone()),
    ] {
        let app = routes().layer(SessionLayer::new(inner));
        let app = app.layer(SessionLayer::new(&node).per_tenant(host));
        let mut browser = Browser::default();
        browser.ok(&app, "http://acme/login").await;
        assert_eq!(own.sessions_of("7").await.unwrap().len(), 1, "{}", own.namespace_name());
        let mut thief = Browser::default();
        thief.cookies = browser.cookies.clone();
        let answer = thief.get(&app, "http://other/user").await;
        assert_eq!(answer.status() == 200, own.namespace_name() == fixed.namespace_name());
        assert_eq!(browser.ok(&app, "/ban").await, "1");
    }
}

#[tokio::test]
async fn a_request_without_a_valid_tenant_reaches_no_handler() {
    let node = Replica::local().await.unwrap();
    let sessions = SessionLayer::new(&node).per_tenant(host);
    let sessions =
        sessions.on_error(|_, _, response| (response.status(), "own page").into_response());
    let app = routes().layer(sessions);
    for headers in [&[][..], &[("host", "")], &[("host", "a; Domain=example")]] {
        let answer = Browser::default().send(&app, request("GET", "/login", headers)).await;
        assert_eq!((answer.status().as_u16(), answer.body().as_str()), (400, "own page"));
    }
    assert_eq!(node.status().sessions, 0);
}

#[tokio::test]
async fn one_listener_gets_the_events_of_all_namespaces() {
    let node = Replica::local().await.unwrap();
    let (mut all, mut own) = (node.all_events(), node.events());
    for handle in [node.tenant("acme").unwrap(), node.namespace("admin"), node.clone()] {
        signed_in(&handle, "7").await;
    }
    let mut namespaces = BTreeSet::new();
    for _ in 0..3 {
        let event = in_time("a login is reported", all.next()).await.unwrap();
        assert_eq!(event.user.as_deref(), Some("7"));
        namespaces.insert(event.namespace.unwrap());
    }
    assert_eq!(Vec::from_iter(namespaces), ["", "+acme", "admin"]);
    let event = in_time("the own login is reported", own.next()).await.unwrap();
    assert_eq!(event.namespace.as_deref(), Some(""));
}

/// Tenants by path, with the cookies of a production site.
async fn companies() -> (Replica, Router) {
    let node = Replica::local_with("session.cookie.secure = true").await.unwrap();
    let login = async |session: Session| session.sign_in_with("7", SignIn::new().remember(MONTH));
    let sessions = SessionLayer::new(&node)
        .per_tenant(|request| Some(request.uri.path().split('/').nth(1)?.to_owned()));
    let app = Router::new()
        .route("/{company}/login", get(login))
        .route("/{company}/user", get(async |AuthUser(user): AuthUser| user.to_string()))
        .route("/{company}/visit", get(async |session: Session| session.add(COUNT, 1).map(drop)))
        .route("/{company}/logout", get(async |session: Session| session.sign_out()))
        .layer(sessions);
    (node, app)
}

/// A request behind nginx with its default buffers.
async fn through_proxy(browser: &mut Browser, app: &Router, path: &str) {
    let sent: usize =
        browser.cookies.iter().map(|(name, value)| name.len() + value.len() + 3).sum();
    assert!(sent < 8_000, "{path}: {sent} bytes of cookies");
    let answer = browser.get(app, path).await;
    assert_eq!(answer.status(), 200, "{path}");
    let set: usize = answer.headers().iter().map(|(_, value)| value.len() + 20).sum();
    assert!(set < 4_000, "{path}: {set} bytes of headers");
}

#[tokio::test]
async fn a_user_of_200_tenants_on_one_host_can_use_each_and_keeps_the_last_used() {
    let (node, app) = companies().await;
    let mut browser = Browser::default();
    for number in 0..200 {
        for action in ["login", "user"] {
            through_proxy(&mut browser, &app, &format!("/company-{number}/{action}")).await;
        }
        node.advance_clock(Duration::from_secs(120));
        through_proxy(&mut browser, &app, "/company-0/user").await;
    }
    for number in 193..200 {
        through_proxy(&mut browser, &app, &format!("/company-{number}/user")).await;
        through_proxy(&mut browser, &app, &format!("/company-{number}/logout")).await;
    }
    assert_eq!(browser.get(&app, "/company-1/user").await.status(), 401);
    assert_eq!(node.tenant("company-1").unwrap().sessions_of("7").await.unwrap(), []);
}

#[tokio::test]
async fn visits_as_a_guest_of_many_tenants_sign_nobody_out() {
    let (_node, app) = companies().await;
    let mut browser = Browser::default();
    through_proxy(&mut browser, &app, "/own/login").await;
    for number in 0..200 {
        through_proxy(&mut browser, &app, &format!("/{number}/visit")).await;
    }
    through_proxy(&mut browser, &app, "/own/user").await;
}

#[tokio::test]
async fn bound_other_tenants_min() {
    let (_node, app) = companies().await;
    let mut browser = Browser::default();
    browser.cookies.insert("another-program".to_owned(), "x".repeat(10_000));
    for number in 0..6 {
        browser.ok(&app, &format!("/{number}/login")).await;
    }
    let mut signed_in = 0;
    for number in 0..6 {
        signed_in +=
            usize::from(browser.get(&app, &format!("/{number}/user")).await.status() == 200);
    }
    assert_eq!(signed_in, 4);
}
