//! Login and logout forms in a real browser: a double click, and a page that outlasts its session.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::extract::State;
use axum::response::{Html, Redirect};
use axum::routing::{get, post};
use replica::{Csrf, LoginSession, Replica, Session, SessionLayer, SignIn};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::wait::{TIMEOUT, wait_until};
use crate::webdriver::{Browser, BrowserPrograms};

const USER: &str = "ada";

/// The second click comes when the first has signed the user in, but is not answered yet.
const DOUBLE_CLICK: &str = "
    const button = document.querySelector('button');
    fetch('/first-click').then(() => button.click());
    button.click();";

/// The number of sign-ins that were saved.
type Clicks = Arc<watch::Sender<usize>>;

pub fn test(programs: &BrowserPrograms) -> Result<()> {
    let runtime = Runtime::new()?;
    let replica = runtime.block_on(Replica::local_with("session.idle_timeout = '5s'"))?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let url = format!("http://{}/", listener.local_addr()?);
    let clicks = Clicks::default();
    runtime.spawn(axum::serve(listener, app(&replica, clicks.clone())).into_future());
    let sessions = || runtime.block_on(replica.sessions_of(USER));
    let browser = Browser::start(programs)?;
    let shows = |text: &str| {
        wait_until(text, || browser.text("button").is_ok_and(|found| found == text))
            .with_context(|| format!("the page says {:?}", browser.text("body")))
    };

    browser.open(&url)?;
    browser.leave_with(DOUBLE_CLICK)?;
    shows("Log out")?;
    let listed = sessions()?;
    ensure!(*clicks.borrow() == 2 && listed.len() == 1, "{clicks:?} clicks, sessions {listed:?}");
    println!("  a double click on \"Log in\" signs in, with one session");

    let session = runtime.block_on(replica.open_one(USER, listed[0].handle))?;
    let session = session.context("the session has ended")?;
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, session.until_ended()).await })?;
    browser.click("button")?;
    shows("Log in")?;
    ensure!(sessions()?.is_empty(), "the user is still remembered");
    println!("  \"Log out\" on a page that has outlasted its session signs out");
    Ok(())
}

fn app(replica: &Replica, clicks: Clicks) -> Router {
    let first_click = async |State(clicks): State<Clicks>| wait_for_click(&clicks, 1).await;
    Router::new()
        .route("/", get(page))
        .route("/login", post(login))
        .route("/logout", post(logout))
        .route("/first-click", get(first_click))
        .layer(SessionLayer::new(replica))
        .with_state(clicks)
}

async fn page(session: Session) -> Html<String> {
    let (action, label) =
        if session.is_signed_in() { ("/logout", "Log out") } else { ("/login", "Log in") };
    Html(format!(
        "<form method=post action={action}><input type=hidden name=csrf value={}>\
         <button>{label}</button></form>",
        session.csrf_token()
    ))
}

async fn login(
    State(clicks): State<Clicks>,
    LoginSession(session): LoginSession,
    _: Csrf,
) -> replica::Result<Redirect> {
    session.sign_in_with(USER, SignIn::new().remember(Duration::from_secs(3_600)))?;
    session.save().await?;
    clicks.send_modify(|count| *count += 1);
    wait_for_click(&clicks, 2).await;
    Ok(Redirect::to("/"))
}

async fn logout(LoginSession(session): LoginSession, _: Csrf) -> Redirect {
    session.sign_out();
    Redirect::to("/")
}

async fn wait_for_click(clicks: &Clicks, number: usize) {
    // The sender is alive.
    let _ = clicks.subscribe().wait_for(|count| *count >= number).await;
}
