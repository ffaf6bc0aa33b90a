//! One user, who signs in, clicks, and may sign out. The browser remembers what it was told.
//!
//! It takes every cookie, and half of its pages have a form. So a node that takes the user for a
//! guest signs that user out for good.

use std::time::{Duration, Instant};

use fastrand::Rng;
use test_support::client::{Client, CookieJar};

use super::Traffic;
use super::balancer::{Balancer, Exchange};
use crate::pages::USER;

/// As long as nginx and an ALB wait for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A user takes a longer wait for a fault.
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) enum Stage {
    SigningIn,
    Clicking,
    /// The user repeats the logout for as long as the browser has its cookies.
    SigningOut,
    Left {
        copied_cookies: CookieJar,
        logout: Exchange,
    },
}

pub(super) struct Browser {
    pub(super) user: usize,
    pub(super) client: Client,
    pub(super) stage: Stage,
    pub(super) login: Option<Exchange>,
    /// True once any node has taken the user for a guest. The user then goes on as one.
    pub(super) was_signed_out: bool,
    /// True once a request has failed, or has taken longer than [`PATIENCE`].
    pub(super) was_disrupted: bool,
    pub(super) requests: usize,
    pub(super) failed_requests: usize,
    /// The successful writes. Each adds 1 to the counter of the session.
    pub(super) writes: Vec<Exchange>,
    /// These may have taken effect too.
    pub(super) failed_writes: usize,
    traffic: Traffic,
    last_node: Option<usize>,
    random: Rng,
}

impl Browser {
    pub(super) fn new(user: usize, traffic: Traffic, random: Rng) -> Self {
        Self {
            user,
            client: Client::new().with_timeout(RESPONSE_TIMEOUT),
            stage: Stage::SigningIn,
            login: None,
            was_signed_out: false,
            was_disrupted: false,
            requests: 0,
            failed_requests: 0,
            writes: Vec::new(),
            failed_writes: 0,
            traffic,
            last_node: None,
            random,
        }
    }

    pub(super) const fn has_left(&self) -> bool {
        matches!(self.stage, Stage::Left { .. })
    }

    pub(super) fn click(&mut self, balancer: &Balancer<'_>) {
        let clicked = Instant::now();
        let may_sign_out = !self.was_signed_out;
        let has_succeeded = match self.stage {
            Stage::SigningIn => self.sign_in(balancer),
            Stage::Clicking if may_sign_out && self.random.f64() < self.traffic.logout_chance() => {
                self.sign_out(balancer)
            }
            Stage::Clicking => self.open_page(balancer),
            Stage::SigningOut => self.sign_out(balancer),
            Stage::Left { .. } => return,
        };
        self.requests += 1;
        self.failed_requests += usize::from(!has_succeeded);
        self.was_disrupted |= !has_succeeded || clicked.elapsed() > PATIENCE;
    }

    fn sign_in(&mut self, balancer: &Balancer<'_>) -> bool {
        let login = self.request(balancer, &format!("/login?user=browser{}", self.user));
        self.login = login.filter(|login| login.response.status == 200);
        if self.login.is_some() {
            self.stage = Stage::Clicking;
        }
        self.login.is_some()
    }

    fn open_page(&mut self, balancer: &Balancer<'_>) -> bool {
        let form = if self.random.bool() { "form" } else { "" };
        let writes = self.random.u8(..100) < self.traffic.write_percent;
        let path = format!("/page?{form}&{}", if writes { "write" } else { "" });
        let Some(page) = self.request(balancer, &path).filter(|it| it.response.status == 200)
        else {
            self.failed_writes += usize::from(writes);
            return false;
        };
        if page.response.body != USER {
            self.was_signed_out = true;
        } else if writes {
            self.writes.push(page);
        }
        true
    }

    fn sign_out(&mut self, balancer: &Balancer<'_>) -> bool {
        self.stage = Stage::SigningOut;
        let copied_cookies = self.client.jar.clone();
        let Some(logout) = self.request(balancer, "/logout") else { return false };
        // 401 says that there was no session to end.
        let has_succeeded = matches!(logout.response.status, 200 | 401);
        if has_succeeded || logout.response.deletes_cookies() {
            self.stage = Stage::Left { copied_cookies, logout };
        }
        has_succeeded
    }

    fn request(&mut self, balancer: &Balancer<'_>, path: &str) -> Option<Exchange> {
        let exchange =
            balancer.forward(&mut self.client, path, self.last_node, &mut self.random)?;
        self.last_node = Some(exchange.node);
        Some(exchange)
    }
}
