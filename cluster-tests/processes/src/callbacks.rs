//! Posts from another site, and a request during a renewal, in a real browser.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::middleware::map_response_with_state;
use axum::response::{Html, Redirect, Response};
use axum::routing::{delete, get, post};
use replica::{
    AuthUser, Messages, Register, Replica, SameOriginLayer, Session, SessionLayer, SignIn,
};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::Notify;

use crate::wait::wait_until;
use crate::webdriver::{Browser, BrowserPrograms};

const NOTICES: Messages<String> = Messages::new("notices");
const RESULT: Register<String> = Register::new("result");

/// The second request leaves when the id is replaced, and the browser lacks the new one.
const DELETE_DURING_RENEWAL: &str = "
    fetch('/renew', { method: 'POST' });
    return fetch('/renewed')
        .then(() => fetch('/items/17?signature=a', { method: 'DELETE' }))
        .then(async response => `${response.redirected} ${await response.text()}`);";

/// The same for a form in a frame, which a browser loads like a page.
const FORM_DURING_RENEWAL: &str = "
    fetch('/renew', { method: 'POST' });
    return fetch('/renewed').then(() => new Promise(resolve => {
        document.body.innerHTML =
            '<iframe name=page></iframe><form method=post action=/items/17?a target=page></form>';
        document.querySelector('iframe').onload = () => resolve(frames[0].document.body.innerText);
        document.forms[0].submit();
    }));";

/// Holds the response of a renewal back until another request is told to repeat itself.
#[derive(Default)]
struct Renewal {
    is_saved: Notify,
    is_noticed: Notify,
}

pub fn test(programs: &BrowserPrograms) -> Result<()> {
    let runtime = Runtime::new()?;
    let replica = runtime.block_on(Replica::local_with("session.cookie.secure = true"))?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let port = listener.local_addr()?.port();
    // For a browser, these are two sites.
    let site = format!("http://localhost:{port}");
    let provider = format!("http://127.0.0.1:{port}/provider");
    runtime.spawn(axum::serve(listener, app(&replica, site.clone())).into_future());
    let browser = Browser::start(programs)?;
    let shows = |text: &str| {
        wait_until(text, || browser.text("p").is_ok_and(|found| found == text))
            .with_context(|| format!("the page says {:?}", browser.text("body")))
    };
    let log_in = || browser.open(&format!("{site}/login")).and_then(|()| shows("ada//"));
    let call_back = |action: &str, page: &str| {
        browser.open(&format!("{provider}/{action}"))?;
        browser.click("button")?;
        shows(page)
    };
    let devices = || runtime.block_on(replica.sessions_of("ada")).map(|listed| listed.len());

    log_in()?;
    let answer = browser.run(DELETE_DURING_RENEWAL)?;
    ensure!(answer == "true ada /items/17?signature=a", "the request got {answer}");
    let answer = browser.run(FORM_DURING_RENEWAL)?;
    ensure!(answer == "ada /items/17?a", "the form got {answer}");
    println!("  a request during a renewal is repeated at the same URL");

    call_back("paid", "ada//paid")?;
    browser.open(&site)?;
    shows("ada//")?;
    println!("  the next page shows the message of a payment page");

    browser.open(&format!("{provider}/saml"))?;
    browser.run(
        "return fetch(document.forms[0].action, { method: 'POST', mode: 'no-cors', \
         credentials: 'include', redirect: 'follow' }).then(() => null)",
    )?;
    browser.open(&site)?;
    shows("ada//")?;
    println!("  a script of another site signs nobody out");

    for (action, page) in [("saml", "bob//"), ("result", "/verified/")] {
        log_in()?;
        call_back(action, page)?;
        ensure!(devices()? == 0, "the previous login outlives the callback {action}");
    }
    println!("  a callback ends the login that it replaces");
    Ok(())
}

fn app(replica: &Replica, site: String) -> Router {
    let form = async move |Path(action): Path<String>| {
        Html(format!("<form method=post action={site}/callback/{action}><button>Go</button>"))
    };
    let renewed = async |State(renewal): State<Arc<Renewal>>| renewal.is_saved.notified().await;
    let remove = async |AuthUser(user): AuthUser, uri: Uri| format!("{user} {uri}");
    let renewal = Arc::<Renewal>::default();
    Router::new()
        .route("/", get(page))
        .route("/login", get(login))
        .route("/renew", post(renew))
        .route("/renewed", get(renewed))
        .route("/items/{item}", delete(remove).post(remove))
        .route("/provider/{action}", get(form))
        .layer(SameOriginLayer::new())
        .route(
            "/callback/{action}",
            post(callback).layer(SameOriginLayer::new().trust_if(|_| true)),
        )
        .layer(SessionLayer::new(replica))
        .layer(map_response_with_state(renewal.clone(), notice_redirect))
        .with_state(renewal)
}

async fn page(session: Session) -> replica::Result<Html<String>> {
    let user = session.user().map(|user| user.to_string()).unwrap_or_default();
    let result = session.get(RESULT)?.unwrap_or_default();
    Ok(Html(format!("<p>{user}/{result}/{}", session.take_all(NOTICES)?.join(","))))
}

async fn login(session: Session) -> replica::Result<Redirect> {
    session.sign_in_with("ada", SignIn::new().remember(Duration::from_secs(3_600)))?;
    Ok(Redirect::to("/"))
}

async fn callback(session: Session, Path(action): Path<String>) -> replica::Result<Redirect> {
    match action.as_str() {
        "saml" => session.sign_in("bob")?,
        "result" => {
            session.set(RESULT, "verified")?;
            session.renew();
        }
        _ => session.push(NOTICES, action)?,
    }
    Ok(Redirect::to("/"))
}

async fn renew(State(renewal): State<Arc<Renewal>>, session: Session) -> replica::Result<()> {
    session.renew();
    session.save().await?;
    renewal.is_saved.notify_one();
    renewal.is_noticed.notified().await;
    Ok(())
}

async fn notice_redirect(State(renewal): State<Arc<Renewal>>, response: Response) -> Response {
    if response.status() == StatusCode::TEMPORARY_REDIRECT {
        renewal.is_noticed.notify_one();
    }
    response
}
