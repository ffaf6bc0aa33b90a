//! What a real browser does between pages: Back, forms of another site, and two tabs at once.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use axum::extract::State;
use axum::response::{Html, Redirect};
use axum::routing::{any, get, post};
use replica::{Csrf, LoginSession, Replica, SameOriginLayer, Session, SessionLayer, SignIn};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::Barrier;

use crate::wait::wait_until;
use crate::webdriver::{Browser, BrowserPrograms};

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

pub fn test(programs: &BrowserPrograms) -> Result<()> {
    let runtime = Runtime::new()?;
    let replica = runtime.block_on(Replica::local())?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let port = listener.local_addr()?.port();
    runtime.spawn(axum::serve(listener, app(&replica)).into_future());
    let visitor = Visitor { browser: Browser::start(programs)?, port };
    visitor.open_two_tabs()?;
    visitor.go_back_after_a_logout()?;
    visitor.come_from_another_site()
}

struct Visitor {
    browser: Browser,
    port: u16,
}

impl Visitor {
    fn open_two_tabs(&self) -> Result<()> {
        self.open("/blank")?;
        self.browser.run("window.tabs = [open('/tab?1'), open('/tab?2')]")?;
        let send = || self.browser.run(SEND_BOTH_FORMS);
        wait_until("both forms are accepted", || send().is_ok_and(|found| found == "200,200"))
            .with_context(|| format!("the forms get {:?}", send()))?;
        self.browser.run("window.tabs.forEach((tab) => tab.close())")?;
        println!("  the forms of two tabs of a first visit both work");
        Ok(())
    }

    fn go_back_after_a_logout(&self) -> Result<()> {
        // Chromium stores the page with the logout form after it has obeyed `Clear-Site-Data`, so that
        // page must ask for the session. Earlier pages need not.
        for pages in [&["/account"][..], &["/own-shell"], &["/shell", "/account"]] {
            self.log_in()?;
            for path in pages {
                self.open(path)?;
                self.expect(path, "ada")?;
            }
            self.browser.click("button")?;
            self.expect("/", "nobody")?;
            for path in pages.iter().rev() {
                self.browser.run("history.back()")?;
                self.expect(path, "nobody")?;
            }
        }
        println!("  Back after a logout shows no page of the user");
        Ok(())
    }

    fn come_from_another_site(&self) -> Result<()> {
        self.log_in()?;
        self.post_from_another_site("/account")?;
        self.expect("/account", "nobody")?;
        self.post_from_another_site("/logout")?;
        self.expect("/logout", "another web site")?;
        // Without "stay signed in", which would hide the loss of the session.
        self.open("/")?;
        self.expect("/", "ada")?;
        self.open("/remember")?;
        self.post_from_another_site("/single-logout")?;
        self.expect("/", "nobody")?;
        println!("  a form of another site signs nobody out, unless its route is a logout for it");
        Ok(())
    }

    fn log_in(&self) -> Result<()> {
        self.open("/")?;
        self.browser.click("button")?;
        self.expect("/", "ada")
    }

    /// For a browser, `localhost` is another site than `127.0.0.1`.
    fn post_from_another_site(&self, path: &str) -> Result<()> {
        let port = self.port;
        self.browser.open(&format!("http://localhost:{port}/blank"))?;
        let form = format!("<form method=post action=http://127.0.0.1:{port}{path}><button>Go");
        self.browser.run(&format!("document.body.innerHTML = {form:?}"))?;
        self.browser.click("button")
    }

    fn open(&self, path: &str) -> Result<()> {
        self.browser.open(&format!("http://127.0.0.1:{}{path}", self.port))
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

fn app(replica: &Replica) -> Router {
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
    Router::new()
        .route("/logout", post(logout))
        .layer(SameOriginLayer::new())
        .route("/single-logout", post(logout))
        .route("/", get(page))
        .route("/account", any(page))
        .route("/tab", get(tab))
        .route("/check", post(async |_: Csrf| ()))
        .route("/login", post(login))
        .route("/remember", get(remember))
        .route("/user", get(async |session: Session| user(&session)))
        .route("/shell", get(Html(SHELL)))
        .route("/own-shell", get(async |_: Session| Html(SHELL)))
        .route("/blank", get(Html("<body>")))
        .layer(SessionLayer::new(replica))
        .with_state(Arc::new(Barrier::new(2)))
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
