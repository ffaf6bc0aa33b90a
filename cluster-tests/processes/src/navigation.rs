//! What a real browser does between pages: Back, forms and links of another site, and parallel
//! requests of a first visit.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::extract::State;
use axum::response::{Html, Redirect};
use axum::routing::{any, get, post};
use replica::{
    Csrf, LoginSession, Register, Replica, SameOriginLayer, Session, SessionLayer, SignIn,
};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::{Barrier, Notify};

use crate::wait::wait_until;
use crate::webdriver::{Browser, BrowserPrograms};

/// For a browser, these are two sites.
const OWN_HOST: &str = "127.0.0.1";
const OTHER_HOST: &str = "localhost";

const CODE: Register<String> = Register::new("code");

/// A page that is the same for all visitors, until its script has fetched the user.
const SHELL: &str = "<h1></h1><form method=post action=/logout><button>Log out</button></form>
    <script>fetch('/user').then((answer) => answer.text())
        .then((user) => document.querySelector('h1').textContent = user)</script>";

/// The status that the form of each tab gets.
const SEND_BOTH_FORMS: &str = "
    const send = (tab) => fetch('/check', {
        method: 'POST', body: new URLSearchParams({ csrf: tab.document.forms[0].csrf.value }),
    }).then(({ status }) => status);
    return Promise.all(window.tabs.map(send)).then(String);";

/// Five writes leave the browser before its login, and are answered after it.
const LOG_IN_AMONG_WRITES: &str = "
    const post = (path) => fetch(path, { method: 'POST' });
    const writes = Array.from({ length: 5 }, () => post('/late-write'));
    return post('/meet').then(() => post('/quick-login')).then(() => post('/meet'))
        .then(() => Promise.all(writes)).then((all) => all.every(({ ok }) => ok));";

/// The browser loads a page ahead of time. Then a script signs out, and stays on the present page.
const PRELOAD_AND_LOG_OUT: &str = "
    const rules = document.createElement('script');
    rules.type = 'speculationrules';
    rules.textContent = JSON.stringify({ ACTION: [{ urls: ['/preloaded'] }] });
    document.body.append(rules);
    return fetch('/after-preload').then(() => fetch('/logout', { method: 'POST' })).then(() => null);";

pub fn test(programs: &BrowserPrograms) -> Result<()> {
    let runtime = Runtime::new()?;
    let visitor = Visitor::start(programs, &runtime, "lax")?;
    visitor.open_two_tabs(OWN_HOST)?;
    visitor.go_back_after_a_logout()?;
    visitor.follow_a_preloaded_link_after_a_logout()?;
    visitor.come_from_another_site()?;
    visitor.log_in_among_writes()?;
    drop(visitor);
    let visitor = Visitor::start(programs, &runtime, "strict")?;
    visitor.open_two_tabs(OTHER_HOST)?;
    visitor.follow_links()
}

struct Visitor {
    browser: Browser,
    port: u16,
}

impl Visitor {
    /// A new browser, and a new site whose cookies have this `SameSite`.
    fn start(programs: &BrowserPrograms, runtime: &Runtime, same_site: &str) -> Result<Self> {
        let settings = format!("session.cookie.same_site = '{same_site}'");
        let replica = runtime.block_on(Replica::local_with(&settings))?;
        let mut sessions = SessionLayer::new(&replica);
        if same_site == "strict" {
            // The link in a mail sets an attribute.
            sessions = sessions.keep_user_across_sites();
        }
        let listener = runtime.block_on(TcpListener::bind((OWN_HOST, 0)))?;
        let port = listener.local_addr()?.port();
        runtime.spawn(axum::serve(listener, app(sessions)).into_future());
        Ok(Self { browser: Browser::start(programs)?, port })
    }

    fn open_two_tabs(&self, from_host: &str) -> Result<()> {
        let port = self.port;
        self.browser.open(&format!("http://{from_host}:{port}/blank"))?;
        for name in ["one", "two"] {
            self.browser.run(&format!("open('http://{OWN_HOST}:{port}/tab?{name}', '{name}')"))?;
        }
        // Unlike `open`, a script keeps the names of the tabs in reach.
        self.browser.leave_with(&format!("location = 'http://{OWN_HOST}:{port}/plain'"))?;
        self.expect("/plain", "plain")?;
        self.browser.run("window.tabs = [open('', 'one'), open('', 'two')]")?;
        let send = || self.browser.run(SEND_BOTH_FORMS);
        wait_until("both forms are accepted", || send().is_ok_and(|found| found == "200,200"))
            .with_context(|| format!("the forms get {:?}", send()))?;
        self.browser.run("window.tabs.forEach((tab) => tab.close())")?;
        println!("  the forms of two tabs that a page on {from_host} has opened both work");
        Ok(())
    }

    fn log_in_among_writes(&self) -> Result<()> {
        self.open("/blank")?;
        self.browser.delete_cookies()?;
        ensure!(self.browser.run(LOG_IN_AMONG_WRITES)? == true, "a write has failed");
        self.open("/")?;
        self.expect("/", "ada")?;
        println!("  five writes beside the login of a first visit sign nobody out");
        Ok(())
    }

    /// The browser has an anonymous session, and `SameSite=Strict` keeps it out of these requests.
    fn follow_links(&self) -> Result<()> {
        self.send_from_another_site("get", "/mail")?;
        self.expect("/mail", "stored")?;
        self.open("/code")?;
        self.expect("/code", "1234")?;
        self.log_in()?;
        self.send_from_another_site("get", "/mail")?;
        self.expect("/mail", "stored")?;
        self.open("/")?;
        self.expect("/", "ada")?;
        println!("  with SameSite=Strict, a link in a mail starts a session, and signs nobody out");
        Ok(())
    }

    fn go_back_after_a_logout(&self) -> Result<()> {
        for pages in [&["/account"][..], &["/own-shell"], &["/shell"], &["/shell", "/account"]] {
            self.log_in()?;
            for path in pages {
                self.open(path)?;
                self.expect(path, "ada")?;
            }
            self.browser.click("button")?;
            self.expect("/", "nobody")?;
            for path in pages.iter().rev() {
                self.browser.leave_with("history.back()")?;
                self.expect(path, "nobody")?;
            }
        }
        println!("  Back after a logout shows no page of the user");
        Ok(())
    }

    fn follow_a_preloaded_link_after_a_logout(&self) -> Result<()> {
        for action in ["prefetch", "prerender"] {
            self.log_in()?;
            self.browser.run(&PRELOAD_AND_LOG_OUT.replace("ACTION", action))?;
            self.browser.leave_with("location = '/preloaded'")?;
            self.expect("/preloaded", "nobody")?;
        }
        println!("  a page that was preloaded before a logout does not show the user");
        Ok(())
    }

    fn come_from_another_site(&self) -> Result<()> {
        self.log_in()?;
        self.send_from_another_site("post", "/account")?;
        self.expect("/account", "nobody")?;
        self.send_from_another_site("post", "/logout")?;
        self.expect("/logout", "another web site")?;
        // Without "stay signed in", which would hide the loss of the session.
        self.open("/")?;
        self.expect("/", "ada")?;
        self.open("/remember")?;
        self.send_from_another_site("post", "/single-logout")?;
        self.expect("/", "nobody")?;
        println!("  a form of another site signs nobody out, unless its route is a logout for it");
        Ok(())
    }

    fn log_in(&self) -> Result<()> {
        self.open("/")?;
        self.browser.click("button")?;
        self.expect("/", "ada")
    }

    fn send_from_another_site(&self, method: &str, path: &str) -> Result<()> {
        let port = self.port;
        self.browser.open(&format!("http://{OTHER_HOST}:{port}/blank"))?;
        let form =
            format!("<form method={method} action=http://{OWN_HOST}:{port}{path}><button>Go");
        self.browser.run(&format!("document.body.innerHTML = {form:?}"))?;
        self.browser.click("button")
    }

    fn open(&self, path: &str) -> Result<()> {
        self.browser.open(&format!("http://{OWN_HOST}:{}{path}", self.port))
    }

    fn expect(&self, path: &str, text: &str) -> Result<()> {
        let is_shown = format!(
            "return location.pathname == {path:?} && document.body.innerText.includes({text:?})"
        );
        let what = format!("{path} says {text:?}");
        wait_until(&what, || self.browser.run(&is_shown).is_ok_and(|found| found == true))
            .with_context(|| format!("the page says {:?}", self.browser.text("body")))
    }
}

fn app(sessions: SessionLayer) -> Router {
    let tab = async |State(both): State<Arc<Barrier>>, session: Session| {
        both.wait().await;
        page(session).await
    };
    let login = async |LoginSession(session): LoginSession, _: Csrf| {
        session.sign_in("ada").map(|()| Redirect::to("/"))
    };
    let remember = async |session: Session| {
        let options = SignIn::new().remember(Duration::from_secs(3_600));
        session.sign_in_with("ada", options).map(|()| Redirect::to("/"))
    };
    let logout = async |LoginSession(session): LoginSession| {
        session.sign_out();
        Redirect::to("/")
    };
    let mail = async |session: Session| session.set(CODE, "1234").map(|()| "stored");
    let code = async |session: Session| session.get(CODE).map(Option::unwrap_or_default);
    let callback = || SameOriginLayer::new().trust_if(|_| true);
    Router::new()
        .route("/logout", post(logout))
        .layer(SameOriginLayer::new())
        .route("/single-logout", post(logout).layer(callback()))
        .route("/", get(page))
        .route("/account", any(page).layer(callback()))
        .route("/tab", get(tab))
        .route("/check", post(async |_: Csrf| ()))
        .route("/login", post(login))
        .route("/remember", get(remember))
        .route("/user", get(async |session: Session| user(&session)))
        .route("/shell", get(Html(SHELL)))
        .route("/own-shell", get(async |_: Session| Html(SHELL)))
        .route("/blank", get(Html("<body>")))
        .route("/plain", get(Html("plain")))
        .route("/mail", get(mail))
        .route("/code", get(code))
        .route("/quick-login", post(async |session: Session| session.sign_in("ada")))
        .merge(late_writes())
        .merge(preloaded())
        .layer(sessions)
        .with_state(Arc::new(Barrier::new(2)))
}

/// The first `/meet` returns when five writes have arrived, and the second lets them continue.
fn late_writes<S>() -> Router<S> {
    let write = async |State(all): State<Arc<Barrier>>, session: Session| {
        all.wait().await;
        all.wait().await;
        session.set(CODE, "late")
    };
    let meet = async |State(all): State<Arc<Barrier>>| {
        all.wait().await;
    };
    Router::new()
        .route("/late-write", post(write))
        .route("/meet", post(meet))
        .with_state(Arc::new(Barrier::new(5 + 1)))
}

/// `/after-preload` returns when `/preloaded` has shown a user.
fn preloaded<S>() -> Router<S> {
    let preloaded = async |State(shown): State<Arc<Notify>>, session: Session| {
        if session.is_signed_in() {
            shown.notify_one();
        }
        page(session).await
    };
    Router::new()
        .route("/preloaded", get(preloaded))
        .route(
            "/after-preload",
            get(async |State(shown): State<Arc<Notify>>| shown.notified().await),
        )
        .with_state(Arc::new(Notify::new()))
}

async fn page(session: Session) -> Html<String> {
    let action = if session.is_signed_in() { "/logout" } else { "/login" };
    Html(format!(
        "<h1>{}</h1><form method=post action={action}><input type=hidden name=csrf value={}>\
         <button>Go</button></form>",
        user(&session),
        session.csrf_token()
    ))
}

fn user(session: &Session) -> String {
    session.user().map_or_else(|| "nobody".to_owned(), |user| user.as_str().to_owned())
}
