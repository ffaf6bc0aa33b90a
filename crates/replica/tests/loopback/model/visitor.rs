//! A browser and a phone take steps, and check what their user expects.

use std::cell::RefCell;
use std::rc::Rc;

use axum::Router;
use axum::http::Response;
use axum::http::header::{CACHE_CONTROL, SET_COOKIE};
use replica::Replica;
use replica::testing::Browser;

use super::step::{DAY, Delivery, HOUR, MINUTE, PhoneStep, Step, TABS};
use crate::support::{
    BrowserExt as _, CROSS_SITE, Phone, SAME_ORIGIN, follow_strict_link, log_out_on_old_node,
    request, set_cookies,
};

const SAME_ORIGIN_BY_HOST: [(&str, &str); 2] = [("host", "shop"), ("origin", "https://shop")];

/// The copy of a proxy for all visitors. Like many, it ignores `Vary`.
type SharedCopy = Rc<RefCell<Option<Response<String>>>>;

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
pub(super) struct Visitor {
    name: String,
    is_strict: bool,
    /// True with `keep_user_across_sites`.
    keeps_user: bool,
    browser: Browser,
    tabs: [Tab; TABS],
    /// Responses on their way, and whether each belongs to a sign-in.
    late: Vec<(Response<String>, bool)>,
    /// The sign-in whose present cookies are in the last of them.
    awaited: Option<SignedIn>,
    before_sign_in: Option<Browser>,
    signed_in: Option<SignedIn>,
    /// True if there is a cause to be signed in.
    may_be_signed_in: bool,
    may_be_remembered: bool,
    /// True if the browser has missed cookies since its last sign-in.
    has_missed_cookies: bool,
    /// True if the browser has stored a page that shows the user.
    has_private_copy: bool,
    shared_copy: SharedCopy,
    phone: Phone,
    on_phone: Option<SignedIn>,
    pub(super) history: Vec<String>,
}

type Checked = Result<(), &'static str>;

fn ensure(holds: bool, otherwise: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl Visitor {
    pub(super) fn new(name: String, is_strict: bool, keeps_user: bool, proxy: &SharedCopy) -> Self {
        Self { name, is_strict, keeps_user, shared_copy: Rc::clone(proxy), ..Self::default() }
    }

    pub(super) async fn take(
        &mut self,
        step: &Step,
        node: &Replica,
        apps: [&Router; 2],
    ) -> Checked {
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
            Step::SignInBesideRenewal { is_reversed } => {
                return self.sign_in_beside_renewal(apps, is_reversed).await;
            }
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

    async fn sign_in_beside_renewal(&mut self, apps: [&Router; 2], is_reversed: bool) -> Checked {
        self.look(apps[0], Delivery::AtOnce).await?;
        if self.signed_in.is_none() {
            return Ok(());
        }
        let path = format!("/plain-login/{}/false", self.name);
        let (mut one, mut two) = (self.browser.clone(), self.browser.clone());
        let (renewal, login) = tokio::join!(one.get(apps[0], "/renew"), two.get(apps[1], &path));
        if login.status() == 200 {
            self.note_sign_in(false);
        }
        let answers = if is_reversed { [login, renewal] } else { [renewal, login] };
        answers.iter().for_each(|answer| self.receive(answer));
        self.before_sign_in = None;
        self.look(apps[0], Delivery::AtOnce).await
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
        self.awaited.take_if(|_| changes_login(answer));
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
        } else if changes_login(&answer) {
            self.awaited = self.signed_in.take().filter(|_| delivery == Delivery::Late);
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
        self.awaited = (delivery == Delivery::Late).then(|| SignedIn::new(is_remembered));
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
        self.awaited = None;
        self.signed_in = None;
        self.before_sign_in = None;
        self.may_be_signed_in = false;
    }

    fn deliver(&mut self) {
        while let Some((answer, is_sign_in)) = self.late.pop() {
            let awaited = self.awaited.take_if(|_| changes_login(&answer));
            self.receive(&answer);
            self.may_be_signed_in |= is_sign_in;
            if changes_login(&answer) {
                self.has_missed_cookies = awaited.is_none();
            }
            // Unless it was awaited, it overwrites all cookies of a newer login, which no server can
            // prevent. The id of a guest must do no harm.
            if awaited.is_some() || sets_any(&answer, &["session~login=", "session-refresh="]) {
                self.signed_in = awaited;
            }
        }
    }

    fn close(&mut self) {
        self.late.clear();
        self.awaited = None;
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

/// True if the response sets or deletes any cookie but the version token.
fn sets_secret(answer: &Response<String>) -> bool {
    let mut cookies = answer.headers().get_all(SET_COOKIE).iter();
    cookies.any(|cookie| !cookie.as_bytes().starts_with(b"session-token="))
}

/// True if the response sets or deletes the session id or the refresh token.
fn changes_login(answer: &Response<String>) -> bool {
    sets_any(answer, &["session=", "session-refresh="])
}

fn sets_any(answer: &Response<String>, prefixes: &[&str]) -> bool {
    let mut cookies = answer.headers().get_all(SET_COOKIE).iter().map(|it| it.to_str().unwrap());
    cookies.any(|cookie| prefixes.iter().any(|prefix| cookie.starts_with(prefix)))
}

fn forbids(answer: &Response<String>, directive: &str) -> bool {
    answer.headers().get(CACHE_CONTROL).is_some_and(|it| it.to_str().unwrap().contains(directive))
}
