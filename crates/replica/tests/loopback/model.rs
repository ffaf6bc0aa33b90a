//! A model of what users expect from the web layer. Browsers with several tabs take random steps on
//! three nodes, while responses are lost or late and time passes (promises P3, P5, P12). Other sites
//! post forms and have links, with `SameSite=Lax` or `Strict`. Pages pass a shared cache, and stay in a
//! private one. Each user also has a phone. Half of the runs have the default layer, and half `keep_user_across_sites`.
//!
//! `PROPTEST_RNG_SEED` chooses other runs, and `PROPTEST_CASES` more of them.

use std::cell::RefCell;
use std::rc::Rc;

use axum::Router;
use axum::extract::{Path, Request};
use axum::http::header::{CACHE_CONTROL, SET_COOKIE};
use axum::http::{Response, StatusCode};
use axum::middleware::map_request;
use axum::routing::{any as any_method, get, post};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use replica::testing::Browser;
use replica::{
    AuthUser, Error, LoginSession, Replica, SameOriginLayer, Session, SessionLayer, SignIn,
};

use crate::cluster::{Cluster, Members};
use crate::support::{
    BrowserExt as _, COUNT, CROSS_SITE, HEADER, MONTH, Phone, SAME_ORIGIN, THEME, advance_clocks,
    follow_strict_link, log_out_on_old_node, request, set_cookies, streamed, user_of,
};

const BROWSERS: usize = 12;
const STEPS: usize = 500;
const TABS: usize = 2;

/// The last digits of the users whose "stay signed in" is rolling.
const ROLLING_USERS: [char; 4] = ['2', '4', '6', '8'];

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Seconds: past the grace of a refresh token, past that of a replaced id, within and past the idle
/// timeout, past the absolute timeout, and past the end of a refresh token.
const WAITS: [u64; 7] = [31, 61, 20 * MINUTE, HOUR, HOUR, 25 * HOUR, 31 * DAY];

const SAME_ORIGIN_BY_HOST: [(&str, &str); 2] = [("host", "shop"), ("origin", "https://shop")];

const FAILURES: [u16; 5] = [401, 408, 422, 500, 503];

/// What becomes of a response.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Delivery {
    AtOnce,
    Late,
    Never,
}

#[derive(Clone, Debug)]
enum Step {
    OpenForm {
        tab: usize,
    },
    SendForm {
        tab: usize,
    },
    SendForgedLogout,
    /// Loads a page that shows the user.
    Look(Delivery),
    SignIn {
        tab: usize,
        remember: bool,
        clicks: usize,
        delivery: Delivery,
    },
    /// Two tabs sign in at once, on different nodes. The responses arrive in either order.
    SignInTwice {
        remember: bool,
        is_reversed: bool,
    },
    /// An identity provider posts to a handler that signs in, or that stores its result and renews.
    Callback {
        signs_in: bool,
    },
    /// Another tab renews the session while a logout is on its way. The logout's response is lost.
    SlowLogout {
        renewals: usize,
    },
    Phone(PhoneStep),
    FailToSignIn {
        status: u16,
    },
    Renew(Delivery),
    /// Two tabs renew at once, on different nodes. The responses arrive in either order.
    RenewTwice {
        is_reversed: bool,
    },
    /// A request for a user's page leaves the browser just before a renewal.
    LookDuringRenewal,
    /// Another site posts a login to a route without a `SameOriginLayer`.
    ForgedLogin,
    SignOut {
        tab: usize,
        flash: bool,
        status: u16,
        delivery: Delivery,
    },
    /// Loads a page whose body is the first to ask for the user.
    LookAtStream,
    /// Shows the last page of the user again, from the browser's cache if that has it.
    Back,
    /// A payment page posts back to a page with a form, which the user then sends.
    CrossSitePost,
    CrossSiteLogout,
    /// The same on a node of the last release.
    OldNodeLogout {
        flash: bool,
    },
    /// A link in a mail leads to a page that stores a code, which the next page needs.
    MailLink,
    /// A new browser opens the login page in all tabs at once, and signs in beside writing fetches.
    FirstVisit {
        tab: usize,
        fetches: usize,
    },
    /// A request for a form, which left the browser before its last sign-in.
    SlowRequest,
    /// The late responses arrive, the last one first.
    Deliver,
    CloseBrowser,
    /// For all browsers.
    Wait {
        seconds: u64,
    },
}

#[derive(Clone, Copy, Debug)]
enum PhoneStep {
    SignIn { remember: bool },
    Look,
    Renew,
    SignOut,
}

const PHONE_STEPS: [PhoneStep; 6] = [
    PhoneStep::SignIn { remember: false },
    PhoneStep::SignIn { remember: true },
    PhoneStep::Look,
    PhoneStep::Look,
    PhoneStep::Renew,
    PhoneStep::SignOut,
];

fn step() -> impl Strategy<Value = Step> {
    use Delivery::{AtOnce, Late, Never};
    let delivery = || select(&[AtOnce, AtOnce, AtOnce, Late, Never][..]);
    let status = prop_oneof![Just(200), select(&FAILURES[..])];
    prop_oneof![
        6 => (0..TABS).prop_map(|tab| Step::OpenForm { tab }),
        4 => (0..TABS).prop_map(|tab| Step::SendForm { tab }),
        2 => Just(Step::SendForgedLogout),
        4 => delivery().prop_map(Step::Look),
        5 => (0..TABS, any::<bool>(), 1..3usize, delivery()).prop_map(
            |(tab, remember, clicks, delivery)| Step::SignIn { tab, remember, clicks, delivery }
        ),
        2 => any::<(bool, bool)>()
            .prop_map(|(remember, is_reversed)| Step::SignInTwice { remember, is_reversed }),
        2 => any::<bool>().prop_map(|signs_in| Step::Callback { signs_in }),
        2 => (1..4usize).prop_map(|renewals| Step::SlowLogout { renewals }),
        4 => select(&PHONE_STEPS[..]).prop_map(Step::Phone),
        1 => select(&FAILURES[..]).prop_map(|status| Step::FailToSignIn { status }),
        4 => delivery().prop_map(Step::Renew),
        2 => any::<bool>().prop_map(|is_reversed| Step::RenewTwice { is_reversed }),
        // It takes a second.
        1 => select(&[true, false, false, false][..]).prop_map(|looks| match looks {
            true => Step::LookDuringRenewal,
            false => Step::ForgedLogin,
        }),
        3 => (0..TABS, any::<bool>(), status, delivery()).prop_map(
            |(tab, flash, status, delivery)| Step::SignOut { tab, flash, status, delivery }
        ),
        2 => Just(Step::LookAtStream),
        2 => Just(Step::Back),
        2 => Just(Step::CrossSitePost),
        1 => Just(Step::CrossSiteLogout),
        1 => any::<bool>().prop_map(|flash| Step::OldNodeLogout { flash }),
        2 => Just(Step::MailLink),
        1 => (0..TABS, 0..3usize).prop_map(|(tab, fetches)| Step::FirstVisit { tab, fetches }),
        2 => Just(Step::SlowRequest),
        3 => Just(Step::Deliver),
        1 => Just(Step::CloseBrowser),
        // Sessions get old without expiring.
        1 => Just(Step::Wait { seconds: 61 }),
        1 => select(&WAITS[..]).prop_map(|seconds| Step::Wait { seconds }),
    ]
}

fn layer(node: &Replica, keeps_user: bool) -> SessionLayer {
    let layer = SessionLayer::new(node).session_header_or_cookies(HEADER);
    if keeps_user { layer.keep_user_across_sites() } else { layer }
}

fn app(sessions: SessionLayer) -> Router {
    type Form = Path<(String, String, bool, u16)>;
    let status = |code| Ok::<_, Error>(StatusCode::from_u16(code).unwrap());
    let login = async move |LoginSession(session), Path((csrf, user, remember, code)): Form| {
        session.check_csrf(&csrf)?;
        let options = match remember {
            true if user.ends_with(ROLLING_USERS) => SignIn::new().remember_rolling(MONTH),
            true => SignIn::new().remember(MONTH),
            false => SignIn::new(),
        };
        session.sign_in_with(&user, options)?;
        status(code)
    };
    let logout = async move |LoginSession(session), Path((csrf, _, flash, code)): Form| {
        session.check_csrf(&csrf)?;
        session.sign_out();
        if flash {
            session.set(THEME, "You are signed out")?;
        }
        status(code)
    };
    let form = async |session: Session| session.add(COUNT, 1).map(|_| session.csrf_token());
    let send = async |session: Session, Path(csrf): Path<String>| session.check_csrf(&csrf);
    let link = async |session: Session, Path(code): Path<String>| session.set(THEME, code);
    let code = async |session: Session| session.get(THEME).map(Option::unwrap_or_default);
    let plain_login = async |LoginSession(session),
                             Path((user, remember)): Path<(String, bool)>| {
        let options = if remember { SignIn::new().remember(MONTH) } else { SignIn::new() };
        session.sign_in_with(&user, options)
    };
    let result = async |session: Session, Path(code): Path<String>| {
        session.renew();
        session.set(THEME, code)
    };
    Router::new()
        .route("/plain-login/{user}/{remember}", any_method(plain_login))
        .route("/plain-logout", get(async |LoginSession(session)| session.sign_out()))
        .route("/result/{code}", post(result))
        .route("/link/{code}", get(link))
        .route("/code", get(code))
        .route("/form", get(form).post(form))
        .route("/single-logout", post(async |session: Session| session.sign_out()))
        .route("/stream", get(async |request: Request| streamed(request, user_of)))
        .route("/send/{csrf}", get(send))
        .route("/login/{csrf}/{user}/{remember}/{status}", get(login))
        .route("/logout/{csrf}/{user}/{flash}/{status}", get(logout))
        .route("/renew", get(async |session: Session| session.renew()))
        .route("/user", get(async |session: Session| user_of(&session)))
        .route("/account", get(async |AuthUser(user): AuthUser| user.to_string()))
        .layer(SameOriginLayer::new().trust_if(|_| true))
        .route("/unguarded-login", post(async |session: Session| session.sign_in("eve")))
        .layer(sessions)
}

/// The application inside a second layer, whose middleware asks for the session too.
fn nested_app(sessions: SessionLayer) -> Router {
    let middleware = map_request(async |_: LoginSession, request: Request| request);
    let callbacks = SameOriginLayer::new().trust_if(|origin| origin == "null");
    app(sessions.clone()).layer(middleware).layer(callbacks).layer(sessions)
}

#[derive(Clone, Default)]
struct Tab {
    csrf: Option<String>,
    /// True if the form was opened since the present sign-in.
    is_current: bool,
}

/// A sign-in that the user can rely on, because nothing has given a cause to end it.
struct SignedIn {
    is_remembered: bool,
    age_seconds: u64,
    idle_seconds: u64,
}

impl SignedIn {
    const fn new(is_remembered: bool) -> Self {
        Self { is_remembered, age_seconds: 0, idle_seconds: 0 }
    }

    /// Lets time pass. True if the sign-in may have ended by then.
    const fn may_expire_in(&mut self, seconds: u64) -> bool {
        self.age_seconds += seconds;
        self.idle_seconds += seconds;
        let has_expired = self.idle_seconds > 28 * MINUTE || self.age_seconds > 23 * HOUR;
        self.age_seconds > 29 * DAY || (has_expired && !self.is_remembered)
    }
}

/// A browser, and what its user expects.
#[derive(Default)]
struct Visitor {
    name: String,
    is_strict: bool,
    /// True with `keep_user_across_sites`.
    keeps_user: bool,
    browser: Browser,
    tabs: [Tab; TABS],
    /// Responses on their way, and whether each belongs to a sign-in.
    late: Vec<(Response<String>, bool)>,
    before_sign_in: Option<Browser>,
    signed_in: Option<SignedIn>,
    /// True if there is a cause to be signed in.
    may_be_signed_in: bool,
    may_be_remembered: bool,
    /// True if the browser has missed cookies since its last sign-in.
    has_missed_cookies: bool,
    /// True if the browser has stored a page that shows the user.
    has_private_copy: bool,
    /// The copy of a proxy for all visitors. Like many, it ignores `Vary`.
    shared_copy: Rc<RefCell<Option<Response<String>>>>,
    phone: Phone,
    on_phone: Option<SignedIn>,
    history: Vec<String>,
}

type Checked = Result<(), &'static str>;

fn ensure(holds: bool, otherwise: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl Visitor {
    async fn take(&mut self, step: &Step, node: &Replica, apps: [&Router; 2]) -> Checked {
        let [app, _] = apps;
        self.history.push(format!("{step:?}"));
        match *step {
            Step::OpenForm { tab } => return self.open_form(app, tab).await,
            Step::SendForm { tab } => {
                let Some(csrf) = self.tabs[tab].csrf.clone() else { return Ok(()) };
                let answer = self.get(app, &format!("/send/{csrf}"), Delivery::AtOnce).await;
                self.check_form(tab, &answer)?;
            }
            Step::SendForgedLogout => {
                let answer = self.get(app, "/logout/x/x/false/200", Delivery::AtOnce).await;
                ensure(answer.status() == 403, "a forged form was accepted")?;
                self.check_form_refusal(&answer)?;
            }
            Step::Look(delivery) => return self.look(app, delivery).await,
            Step::SignIn { tab, remember, clicks, delivery } => {
                if !self.sign_in(app, tab, remember, clicks, delivery).await {
                    self.open_form(app, tab).await?;
                    let is_accepted = self.sign_in(app, tab, remember, clicks, delivery).await;
                    ensure(is_accepted, "a sign-in fails after a reload")?;
                }
            }
            Step::SignInTwice { remember, is_reversed } => {
                return self.sign_in_twice(apps, remember, is_reversed).await;
            }
            Step::Callback { signs_in } => return self.call_back(apps, signs_in).await,
            Step::SlowLogout { renewals } => return self.log_out_slowly(apps, renewals).await,
            Step::Phone(step) => return self.use_phone(apps, step).await,
            Step::FailToSignIn { status } => {
                self.open_form(app, 0).await?;
                let path = self.form_path("login", 0, true, status);
                self.get(app, &path, Delivery::AtOnce).await;
            }
            Step::Renew(delivery) => {
                self.get(app, "/renew", delivery).await;
                // The slow request may name a session that is two changes old.
                self.before_sign_in = None;
            }
            Step::RenewTwice { is_reversed } => return self.renew_twice(apps, is_reversed).await,
            Step::LookDuringRenewal => return self.look_during_renewal(apps).await,
            Step::ForgedLogin => {
                let form = request(
                    "POST",
                    "/unguarded-login",
                    &[CROSS_SITE, ("origin", "https://eve.example")],
                );
                let answer = Browser::default().send(app, form).await;
                self.receive(&answer);
                ensure(answer.status() == 403, "another site has posted a login")?;
            }
            Step::SignOut { tab, flash, status, delivery } => {
                let path = self.form_path("logout", tab, flash, status);
                let expected = self.signed_in.is_some() && self.tabs[tab].is_current;
                let answer = self.get(app, &path, delivery).await;
                if answer.status() == 403 {
                    ensure(!expected, "a valid logout form was refused")?;
                    return self.check_form_refusal(&answer);
                }
                self.note_end();
                self.look(app, Delivery::AtOnce).await?;
                ensure(answer.status() == status, "a logout failed")?;
            }
            Step::LookAtStream => return self.look_at(app, "/stream", Delivery::AtOnce).await,
            Step::Back if self.has_private_copy => {
                ensure(self.may_be_signed_in, "Back shows a page of a user who has left")?;
            }
            Step::Back => return self.look(app, Delivery::AtOnce).await,
            Step::CrossSitePost => {
                let csrf = self.post_from_another_site(app, "/form").await;
                let answer = self.get(app, &format!("/send/{csrf}"), Delivery::AtOnce).await;
                let is_excused = self.signed_in.is_none() && self.has_missed_cookies;
                ensure(answer.status() == 200 || is_excused, "the form after a payment fails")?;
            }
            Step::CrossSiteLogout => {
                // It names no session to end, so a later response could set that cookie again.
                self.deliver();
                self.post_from_another_site(app, "/single-logout").await;
                self.note_end();
            }
            Step::OldNodeLogout { flash } => {
                self.deliver();
                log_out_on_old_node(node, &mut self.browser, flash).await;
                // That release leaves the refresh token and the cache alone.
                self.browser.cookies.remove("session-refresh");
                self.note_end();
            }
            Step::MailLink => return self.follow_mail_link(app).await,
            Step::FirstVisit { tab, fetches } => return self.first_visit(app, tab, fetches).await,
            Step::SlowRequest => {
                if let Some(mut earlier) = self.before_sign_in.take() {
                    self.browser.store_cookies(&earlier.get(app, "/form").await);
                }
            }
            Step::Deliver => self.deliver(),
            Step::CloseBrowser => self.close(),
            Step::Wait { seconds } => self.wait(seconds),
        }
        Ok(())
    }

    async fn sign_in_twice(
        &mut self,
        apps: [&Router; 2],
        remember: bool,
        is_reversed: bool,
    ) -> Checked {
        // Afterwards the browser has a session, unless it has missed cookies.
        self.open_form(apps[0], 0).await?;
        let path = format!("/plain-login/{}/{remember}", self.name);
        let (mut one, mut two) = (self.browser.clone(), self.browser.clone());
        let mut answers =
            <[_; 2]>::from(tokio::join!(one.get(apps[0], &path), two.get(apps[1], &path)));
        if is_reversed {
            answers.reverse();
        }
        answers.iter().for_each(|answer| self.receive(answer));
        ensure(answers.iter().all(|answer| answer.status() == 200), "a parallel sign-in failed")?;
        self.note_sign_in(remember);
        self.look(apps[0], Delivery::AtOnce).await
    }

    async fn call_back(&mut self, apps: [&Router; 2], signs_in: bool) -> Checked {
        self.deliver();
        let mut previous = self.signed_in.is_some().then(|| self.browser.clone());
        let code = self.history.len().to_string();
        let path = if signs_in {
            format!("/plain-login/{}/false", self.name)
        } else {
            format!("/result/{code}")
        };
        let mut sent = self.browser.clone();
        sent.cookies.retain(|name, _| name.ends_with("~device"));
        let post = request("POST", &path, &[CROSS_SITE, ("sec-fetch-dest", "document")]);
        self.receive(&sent.send(apps[0], post).await);
        self.note_end();
        if signs_in {
            self.note_sign_in(false);
        } else {
            let answer = self.get(apps[1], "/code", Delivery::AtOnce).await;
            ensure(*answer.body() == code, "the result of a callback was lost")?;
        }
        if let Some(previous) = &mut previous {
            let user = previous.get(apps[1], "/user").await.into_body();
            ensure(user.is_empty(), "a login outlives the callback that replaces it")?;
        }
        self.look(apps[1], Delivery::AtOnce).await
    }

    async fn log_out_slowly(&mut self, apps: [&Router; 2], renewals: usize) -> Checked {
        self.look(apps[0], Delivery::AtOnce).await?;
        if self.signed_in.is_none() {
            return Ok(());
        }
        let mut slow = self.browser.clone();
        for _ in 0..renewals {
            self.get(apps[0], "/renew", Delivery::AtOnce).await;
        }
        ensure(slow.get(apps[1], "/plain-logout").await.status() == 200, "a slow logout failed")?;
        self.note_end();
        self.look(apps[0], Delivery::AtOnce).await
    }

    async fn use_phone(&mut self, apps: [&Router; 2], step: PhoneStep) -> Checked {
        let path = match step {
            PhoneStep::SignIn { remember } => {
                self.on_phone = Some(SignedIn::new(remember));
                &format!("/plain-login/{}/{remember}", self.name)
            }
            PhoneStep::Look => "/user",
            PhoneStep::Renew => "/renew",
            PhoneStep::SignOut => "/plain-logout",
        };
        let mut before = self.phone.clone();
        ensure(self.phone.get(apps[0], path).await.status() == 200, "a call of the phone failed")?;
        if matches!(step, PhoneStep::SignOut) {
            self.on_phone = None;
            let user = before.get(apps[1], "/user").await.into_body();
            return ensure(
                user.is_empty() && self.phone.0.is_empty(),
                "a phone's logout is undone",
            );
        }
        let Some(signed_in) = &mut self.on_phone else { return Ok(()) };
        signed_in.idle_seconds = 0;
        let user = self.phone.get(apps[1], "/user").await.into_body();
        ensure(user == self.name, "a phone is signed out without a cause")
    }

    async fn renew_twice(&mut self, apps: [&Router; 2], is_reversed: bool) -> Checked {
        // Afterwards the browser has a session, which its refresh token may have started.
        self.look(apps[0], Delivery::AtOnce).await?;
        let (one, two) = tokio::join!(
            self.browser.spawn(apps[0], "/renew"),
            self.browser.spawn(apps[1], "/renew")
        );
        let mut answers = [one.unwrap(), two.unwrap()];
        if is_reversed {
            answers.reverse();
        }
        answers.iter().for_each(|answer| self.receive(answer));
        self.before_sign_in = None;
        let new_ids = answers.iter().filter(|answer| sets_secret(answer)).count();
        ensure(new_ids == 1 || self.signed_in.is_none(), "two renewals gave two ids or none")
    }

    async fn look_during_renewal(&mut self, apps: [&Router; 2]) -> Checked {
        self.look(apps[0], Delivery::AtOnce).await?;
        if self.signed_in.is_none() {
            return Ok(());
        }
        let mut slow = self.browser.clone();
        self.get(apps[0], "/renew", Delivery::AtOnce).await;
        self.before_sign_in = None;
        let answer = slow.send(apps[1], request("GET", "/account", &[SAME_ORIGIN])).await;
        self.receive(&answer);
        ensure(answer.status() == 307, "a request during a renewal is not repeated")?;
        self.look_at(apps[1], "/account", Delivery::AtOnce).await
    }

    async fn post_from_another_site(&mut self, app: &Router, path: &str) -> String {
        let answer = Browser::default().send(app, request("POST", path, &[CROSS_SITE])).await;
        self.receive(&answer);
        answer.into_body()
    }

    async fn follow_mail_link(&mut self, app: &Router) -> Checked {
        let code = self.history.len().to_string();
        let path = format!("/link/{code}");
        if self.is_strict {
            follow_strict_link(&mut self.browser, app, &path).await;
        } else {
            self.browser.send(app, request("GET", &path, &[CROSS_SITE])).await;
        }
        if self.is_strict && !self.keeps_user {
            self.signed_in = None;
            self.before_sign_in = None;
        }
        let answer = self.get(app, "/code", Delivery::AtOnce).await;
        let user_wins = self.may_be_signed_in && (self.keeps_user || self.may_be_remembered);
        let is_excused = self.has_missed_cookies || (self.is_strict && user_wins);
        ensure(*answer.body() == code || is_excused, "the session of a link was lost")
    }

    async fn first_visit(&mut self, app: &Router, tab: usize, fetches: usize) -> Checked {
        let Self { name, is_strict, keeps_user, shared_copy, history, .. } = std::mem::take(self);
        *self = Self { name, is_strict, keeps_user, shared_copy, history, ..Self::default() };
        for tab in 0..TABS {
            let answer = Browser::default().get(app, "/form").await;
            self.receive(&answer);
            self.tabs[tab].csrf = Some(answer.into_body());
        }
        let is_accepted = self.sign_in(app, tab, false, 1, Delivery::AtOnce).await;
        for _ in 0..fetches {
            let fetch = request("POST", "/form", &[SAME_ORIGIN]);
            self.receive(&Browser::default().send(app, fetch).await);
        }
        ensure(is_accepted, "the form of a parallel tab was refused")
    }

    fn receive(&mut self, answer: &Response<String>) {
        self.browser.store_cookies(answer);
        let cleared = answer.headers().get("clear-site-data");
        self.has_private_copy &= cleared.is_none_or(|cleared| cleared != "\"cache\"");
        self.has_private_copy |= *answer.body() == self.name && !forbids(answer, "no-store");
    }

    async fn get(&mut self, app: &Router, path: &str, delivery: Delivery) -> Response<String> {
        // A browser that lacks its new id would only wait for three redirects, and then go on as one
        // that sends no `Sec-Fetch-Site`.
        let headers: &[_] =
            if self.has_missed_cookies { &SAME_ORIGIN_BY_HOST } else { &[SAME_ORIGIN] };
        let answer = self.browser.clone().send(app, request("GET", path, headers)).await;
        let route = path.split('/').nth(1).unwrap();
        let (status, cookies) = (answer.status(), set_cookies(&answer));
        self.history.push(format!("    {route}: {status}, {cookies} cookies, {delivery:?}"));
        if let Some(signed_in) = self.signed_in.as_mut().filter(|_| status.is_success()) {
            signed_in.idle_seconds = 0;
        }
        if delivery == Delivery::AtOnce {
            self.receive(&answer);
        } else if sets_secret(&answer) {
            self.signed_in = None;
            self.has_missed_cookies = true;
        }
        if delivery == Delivery::Late {
            self.late.push((answer.clone(), route == "login" && status == 200));
        }
        answer
    }

    fn form_path(&self, route: &str, tab: usize, option: bool, status: u16) -> String {
        let csrf = self.tabs[tab].csrf.as_deref().unwrap_or("none");
        format!("/{route}/{csrf}/{}/{option}/{status}", self.name)
    }

    async fn open_form(&mut self, app: &Router, tab: usize) -> Checked {
        let answer = self.get(app, "/form", Delivery::AtOnce).await;
        ensure(answer.status() == 200, "a form cannot be loaded")?;
        let is_current = self.signed_in.is_some();
        self.tabs[tab] = Tab { csrf: Some(answer.into_body()), is_current };
        Ok(())
    }

    fn check_form(&self, tab: usize, answer: &Response<String>) -> Checked {
        if answer.status() == 200 {
            return Ok(());
        }
        let is_valid = self.signed_in.is_some() && self.tabs[tab].is_current;
        ensure(!is_valid, "a valid form was refused")?;
        self.check_form_refusal(answer)
    }

    fn check_form_refusal(&self, answer: &Response<String>) -> Checked {
        let cookies = answer.headers().get_all(SET_COOKIE).iter();
        let mut values = cookies.map(|cookie| cookie.to_str().unwrap());
        let grants = sets_secret(answer) && values.any(|cookie| !cookie.contains("=;"));
        ensure(!grants, "a refused form signed the visitor in")
    }

    async fn look(&mut self, app: &Router, delivery: Delivery) -> Checked {
        self.look_at(app, "/user", delivery).await
    }

    async fn look_at(&mut self, app: &Router, path: &str, delivery: Delivery) -> Checked {
        let is_expected = self.signed_in.is_some();
        let answer = match self.shared_copy.take() {
            Some(copy) => copy,
            None => self.get(app, path, delivery).await,
        };
        if !forbids(&answer, "private") && !forbids(&answer, "no-store") {
            self.shared_copy.replace(Some(answer.clone()));
        }
        ensure(answer.status() == 200, "a page cannot be loaded")?;
        if answer.body().is_empty() {
            return ensure(!is_expected, "signed out without a cause");
        }
        ensure(*answer.body() == self.name, "signed in as another user")?;
        ensure(self.may_be_signed_in, "signed in without a cause")
    }

    /// False if the form was refused. Only the response to the last click can arrive.
    async fn sign_in(
        &mut self,
        app: &Router,
        tab: usize,
        is_remembered: bool,
        clicks: usize,
        delivery: Delivery,
    ) -> bool {
        let path = self.form_path("login", tab, is_remembered, 200);
        let before = (!self.has_missed_cookies).then(|| self.browser.clone());
        for click in 1..=clicks {
            let delivery = if click == clicks { delivery } else { Delivery::Never };
            if self.get(app, &path, delivery).await.status() != 200 {
                return false;
            }
            self.may_be_signed_in = true;
            self.may_be_remembered |= is_remembered;
        }
        self.tabs.iter_mut().for_each(|tab| tab.is_current = false);
        if delivery == Delivery::AtOnce {
            self.signed_in = Some(SignedIn::new(is_remembered));
            self.before_sign_in = before;
            self.has_missed_cookies = false;
        }
        true
    }

    /// The browser has the cookies of a sign-in that no slow request has crossed.
    fn note_sign_in(&mut self, is_remembered: bool) {
        self.signed_in = Some(SignedIn::new(is_remembered));
        self.may_be_signed_in = true;
        self.may_be_remembered |= is_remembered;
        self.before_sign_in = None;
        self.has_missed_cookies = false;
        self.tabs.iter_mut().for_each(|tab| tab.is_current = false);
    }

    fn note_end(&mut self) {
        self.signed_in = None;
        self.before_sign_in = None;
        self.may_be_signed_in = false;
    }

    fn deliver(&mut self) {
        while let Some((answer, is_sign_in)) = self.late.pop() {
            self.receive(&answer);
            self.may_be_signed_in |= is_sign_in;
            if sets_secret(&answer) {
                // No server can keep a browser from storing what was sent before.
                self.signed_in = None;
                self.has_missed_cookies = true;
            }
        }
    }

    fn close(&mut self) {
        self.late.clear();
        self.before_sign_in = None;
        self.tabs = Default::default();
        self.browser
            .cookies
            .retain(|name, _| name.ends_with("-refresh") || name.ends_with("~device"));
        self.signed_in.take_if(|signed_in| !signed_in.is_remembered);
        self.may_be_signed_in &= self.may_be_remembered;
    }

    fn wait(&mut self, seconds: u64) {
        self.deliver();
        self.before_sign_in = None;
        self.signed_in.take_if(|it| it.may_expire_in(seconds));
        self.on_phone.take_if(|it| it.may_expire_in(seconds));
        if seconds > 30 * DAY || (seconds >= HOUR && !self.may_be_remembered) {
            self.note_end();
        }
    }
}

/// True if the response sets or deletes the session id or the refresh token.
fn sets_secret(answer: &Response<String>) -> bool {
    let mut cookies = answer.headers().get_all(SET_COOKIE).iter();
    cookies.any(|cookie| !cookie.as_bytes().starts_with(b"session-token="))
}

fn forbids(answer: &Response<String>, directive: &str) -> bool {
    answer.headers().get(CACHE_CONTROL).is_some_and(|it| it.to_str().unwrap().contains(directive))
}

/// Returns the history of each visitor who was let down.
async fn run(same_site: &str, keeps_user: bool, steps: Vec<(usize, usize, Step)>) -> Vec<String> {
    let settings = format!("session.cookie = {{ host_prefix = false, same_site = '{same_site}' }}");
    let cluster = Cluster::in_step(Members::Fixed, 3, &settings).await;
    let nodes = [1, 2, 3].map(|number| cluster.node(number).clone());
    let [first, second, third] = nodes.each_ref().map(|node| layer(node, keeps_user));
    let apps = [app(first), app(second), nested_app(third)];
    let proxy = Rc::default();
    let visitor = |number| {
        Some(Visitor {
            name: format!("user{number}"),
            is_strict: same_site == "strict",
            keeps_user,
            shared_copy: Rc::clone(&proxy),
            ..Visitor::default()
        })
    };
    let mut visitors: Vec<Option<Visitor>> = (0..BROWSERS).map(visitor).collect();
    let last = [Step::Deliver, Step::Look(Delivery::AtOnce)];
    let last = (0..BROWSERS).flat_map(|number| last.clone().map(|step| (number, 0, step)));
    let mut failures = Vec::new();
    for (number, node, step) in steps.into_iter().chain(last) {
        let mut concerned = number..number + 1;
        if let Step::Wait { seconds } = step {
            advance_clocks(&nodes, seconds).await;
            concerned = 0..BROWSERS;
        }
        for place in &mut visitors[concerned] {
            let Some(visitor) = place else { continue };
            let two_apps = [&apps[node], &apps[(node + 1) % apps.len()]];
            if let Err(fault) = visitor.take(&step, &nodes[node], two_apps).await {
                failures.push(format!("FAULT: {fault}\n{}", visitor.history.join("\n")));
                *place = None;
            }
        }
    }
    failures
}

#[test]
fn a_logout_holds_and_a_login_works_whatever_browsers_do() {
    let mut config = Config { max_shrink_iters: 0, failure_persistence: None, ..Config::default() };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = 12;
    }
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    println!("seed: {:?}", config.rng_seed);
    let steps = prop::collection::vec((0..BROWSERS, 0..3usize, step()), STEPS);
    let runs = (select(&["lax", "strict"][..]), any::<bool>(), steps);
    let outcome = TestRunner::new(config).run(&runs, |(same_site, keeps_user, steps)| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let failures = runtime.block_on(run(same_site, keeps_user, steps));
        let setup = format!("SameSite={same_site}, keeps the user: {keeps_user}");
        prop_assert!(failures.is_empty(), "{}\n{}", setup, failures.join("\n\n"));
        Ok(())
    });
    // The histories say more than the steps of all browsers.
    if let Err(proptest::test_runner::TestError::Fail(histories, _)) = &outcome {
        panic!("{histories}");
    }
    outcome.unwrap();
}
