//! Browsers: they keep cookies, send requests to any host, and check the answers.

mod draw;
mod login;
mod refresh;
pub(crate) mod users;
mod visitors;

use std::rc::Rc;

use protocol::{Ack, Commit, CommitOutcome, Lifecycle, OpenOutcome, Ticket, TouchedCopy};
use session::{
    Edit, EndReason, RefreshSecret, Session, SessionKey, Time, VersionToken, VersionVector,
};

use crate::Violation;
use crate::coverage::CoveragePoint;
use crate::fault::FaultKind;
use crate::simulation::{Arrival, Phase, SimEvent, Simulation};
pub(crate) use draw::name;
pub(crate) use refresh::{BrowserToken, SecretExchange};

/// Deadline of a request at its host, in milliseconds.
const DEADLINE_MS: u64 = 5_000;

/// A request that runs longer than this counts as a use before it ends, in microseconds.
const SLOW_REQUEST_US: u64 = 1_000_000;

/// How long a browser waits for an answer, in microseconds.
const TIME_LIMIT_US: u64 = 16_000_000;

/// The counter that is never reset, so that every addition must be found in it.
pub(crate) const COUNTER: &str = "n";

/// A browser: its cookie, and the number of answers it waits for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Browser {
    pub(crate) cookie: Option<(SessionKey, VersionToken)>,
    pub(crate) refresh_token: Option<BrowserToken>,
    pub(crate) waiting: u32,
    requests: u64,
}

/// What a request does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Read,
    Edit(Rc<[Edit]>),
    /// Creates a session, or changes the id of the existing one.
    Login,
    Logout,
    /// Ends all sessions of the user.
    LogoutAll,
    /// Lists the sessions of the user.
    List,
    /// Exchanges a refresh token, which is opened instead of the session.
    Refresh,
}

/// The progress of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Opens the session, runs the handler, commits the edits.
    Normal,
    /// A login creates the new session.
    Creating,
    /// A login ends the old session.
    Ending,
    /// A login deletes the new session again, because it could not end the old one.
    Undoing,
}

/// A request in progress.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) browser: usize,
    pub(crate) host: usize,
    pub(crate) purpose: Purpose,
    pub(crate) cookie: Option<(SessionKey, VersionToken)>,
    /// The copy that the handler works on.
    pub(crate) opened: Option<Rc<Session>>,
    /// The new session of a login, until the old one has ended.
    pub(crate) fresh: Option<(SessionKey, VersionToken)>,
    /// The secret of the refresh token that a login creates instead of a session.
    pub(crate) new_secret: Option<RefreshSecret>,
    /// The refresh token that it exchanges, and its new secret.
    pub(crate) exchanges: Option<BrowserToken>,
    pub(crate) successor: Option<RefreshSecret>,
    /// True if the host already knows that the old session has ended.
    pub(crate) is_late: bool,
    pub(crate) stage: Stage,
    pub(crate) level: Ack,
    pub(crate) began_us: u64,
    /// Hosts whose copy covered the token when the request began: host, start number, expiry.
    pub(crate) holders: Rc<[(usize, u64, Time)]>,
    /// True if a crash had taken the last copy of its session when it began, as promise P2 allows.
    pub(crate) was_lost: bool,
    /// Number of crashes before it began.
    pub(crate) crashes: u64,
    /// Number of copies deleted before it began.
    pub(crate) given_up: u64,
    /// Index of the last membership log entry before it began.
    pub(crate) decided: u64,
    /// True if the browser no longer waits.
    pub(crate) abandoned: bool,
}

impl Browser {
    /// Deletes the cookie if it names this session.
    fn forget(&mut self, key: Option<SessionKey>) {
        self.cookie.take_if(|(held, _)| Some(*held) == key);
    }
}

impl Request {
    /// The session that its cookie names.
    fn key(&self) -> Option<SessionKey> {
        self.cookie.as_ref().map(|(key, _)| *key)
    }
}

impl Simulation {
    /// An idle client sends one request, or several at once.
    pub(crate) fn make_request(&mut self) {
        let browser = self.rng.usize(0..self.browsers.len());
        if self.browsers[browser].waiting > 0 {
            return;
        }
        self.use_old_cookie(browser);
        let burst = if self.rng.u8(0..10) == 0 { self.rng.usize(2..5) } else { 1 };
        for _ in 0..burst {
            let Some(host) = self.draw_host() else { continue };
            let exchanges = self.draw_token(browser);
            let (purpose, cookie) = match &exchanges {
                Some(token) => (Purpose::Refresh, Some((token.key, token.seen.clone()))),
                None => (self.draw_purpose(browser), self.browsers[browser].cookie.clone()),
            };
            // With few clients, only commits that do not wait create a high load.
            let local = if self.has(FaultKind::Hot) { 7 } else { 1 };
            let level = match self.rng.u8(0..10) {
                n if n < local => Ack::Local,
                7 => Ack::All,
                8 => Ack::Quorum,
                _ => Ack::One,
            };
            let request = Request {
                browser,
                host,
                purpose,
                cookie,
                opened: None,
                fresh: None,
                new_secret: None,
                exchanges,
                successor: None,
                is_late: false,
                stage: Stage::Normal,
                level,
                began_us: self.now_us,
                holders: Rc::default(),
                was_lost: false,
                crashes: self.oracle.crashes,
                given_up: self.oracle.given_up,
                decided: self.log.index,
                abandoned: false,
            };
            self.begun_after += u64::from(self.is_after_faults(&request));
            let id = self.next_request;
            self.next_request += 1;
            self.requests.insert(id, request);
            self.browsers[browser].waiting += 1;
            self.browsers[browser].requests += 1;
            let is_hot = id > 200 && self.browsers[browser].requests > id / 10;
            self.coverage.hit_if(is_hot, CoveragePoint::HotBrowser);
            let in_us = self.rng.u64(10..2_000);
            self.schedule_arrival(in_us, host, Arrival::Begin(id));
            self.schedule(TIME_LIMIT_US, SimEvent::GiveUp(id));
        }
    }

    // --- at the host ---

    pub(crate) fn begin_request(&mut self, host: usize, id: u64) {
        let now = self.hosts[host].now(self.now_us);
        let Some(request) = self.requests.get(&id) else { return };
        let cookie = request.cookie.clone();
        let is_refresh = request.purpose == Purpose::Refresh;
        let Some((key, token)) = cookie else {
            self.schedule_arrival(0, host, Arrival::Finish(id));
            return;
        };
        let holders = self.holders_of(key, &token.version);
        let was_lost = self.is_lost_in_crash(key);
        let token = (is_refresh || self.rng.u8(0..50) > 0).then_some(token);
        if let Some(request) = self.requests.get_mut(&id) {
            request.holders = holders.into();
            request.was_lost = was_lost;
            request.crashes = self.oracle.crashes;
            request.given_up = self.oracle.given_up;
            request.decided = self.log.index;
            // A browser without its token has seen nothing.
            request.cookie = Some((key, token.clone().unwrap_or_default()));
        }
        let Some(process) = &mut self.hosts[host].process else { return self.done(id) };
        process.node.open(Ticket(id), key, token, now.plus(DEADLINE_MS), now);
    }

    pub(crate) fn opened(
        &mut self,
        host: usize,
        id: u64,
        opened: OpenOutcome,
    ) -> Result<(), Violation> {
        self.check_opened(host, id, &opened)?;
        self.trace(|_| format!("request {id} at n{}: {}", host + 1, describe(&opened)));
        let Some(request) = self.requests.get_mut(&id) else { return Ok(()) };
        let is_refresh = request.purpose == Purpose::Refresh;
        match opened {
            // The exchange of its secret is lost too.
            OpenOutcome::Session { lost, .. } if is_refresh && !lost.is_empty() => {
                let browser = request.browser;
                self.browsers[browser].refresh_token = None;
                self.done(id);
            }
            OpenOutcome::Session { session, .. } => {
                let needs_touch = session.needs_touch(self.hosts[host].now(self.now_us));
                request.opened = Some(Rc::from(session));
                let in_us = match self.rng.u8(0..20) {
                    0 if !is_refresh => self.rng.u64(100_000..4_000_000),
                    _ => self.rng.u64(10..20_000),
                };
                if needs_touch && in_us > SLOW_REQUEST_US {
                    self.schedule_arrival(SLOW_REQUEST_US, host, Arrival::Touch(id));
                }
                self.schedule_arrival(in_us, host, Arrival::Finish(id));
            }
            OpenOutcome::Ended(_) | OpenOutcome::NotFound => {
                let browser = &mut self.browsers[request.browser];
                browser.refresh_token.take_if(|token| Some(token.key) == request.key());
                browser.forget(request.key());
                self.done(id);
            }
            OpenOutcome::Unavailable(_) => {
                self.note_refused(id);
                self.done(id);
            }
        }
        Ok(())
    }

    /// Records the time of use while a request still runs, as the library does. The outcome is
    /// ignored.
    pub(crate) fn touch(&mut self, host: usize, id: u64) {
        let now = self.hosts[host].now(self.now_us);
        let Some(request) = self.requests.get(&id) else { return };
        let (Some(session), Some((key, _))) = (&request.opened, &request.cookie) else { return };
        let (context, copy) = (session.version.clone(), TouchedCopy::of(session));
        let Some(process) = &mut self.hosts[host].process else { return };
        process.node.touch(Ticket(u64::MAX), *key, context, copy, now.plus(DEADLINE_MS), now);
    }

    /// The handler has finished: commits its edits.
    pub(crate) fn finish_request(&mut self, host: usize, id: u64) -> Result<(), Violation> {
        let Some(request) = self.requests.get(&id).cloned() else { return Ok(()) };
        match (&request.purpose, &request.opened) {
            (Purpose::Refresh, Some(session)) => {
                return self.exchange(host, id, session, &request);
            }
            (Purpose::Login, _) => self.login(host, id, &request),
            (_, None) => self.done(id),
            (Purpose::Read, Some(session)) => self.read(host, id, session, &request),
            (Purpose::Edit(edits), Some(session)) => {
                self.commit(host, id, session, Lifecycle::Keep, edits.to_vec(), request.level);
            }
            (Purpose::LogoutAll | Purpose::List, Some(session)) if session.user_key().is_some() => {
                self.commit_for_user(host, id, session, &request.purpose);
            }
            (Purpose::List, Some(session)) => self.read(host, id, session, &request),
            (Purpose::Logout | Purpose::LogoutAll, Some(session)) => {
                let lifecycle = Lifecycle::End(EndReason::Logout);
                self.commit(host, id, session, lifecycle, Vec::new(), request.level.max(Ack::One));
            }
        }
        Ok(())
    }

    fn read(&mut self, host: usize, id: u64, session: &Session, request: &Request) {
        let is_large = session.size_bytes() >= session::SESSION_BYTES_MAX / 4;
        self.coverage.hit_if(is_large, CoveragePoint::LargeSession);
        let now = self.hosts[host].now(self.now_us);
        if session.needs_touch(now) {
            return self.commit(host, id, session, Lifecycle::Keep, Vec::new(), Ack::Local);
        }
        if let Some((key, _)) = request.cookie {
            self.update_cookie(
                request.browser,
                key,
                session.version.clone(),
                session.purge_after(),
            );
        }
        self.done(id);
    }

    fn commit(
        &mut self,
        host: usize,
        id: u64,
        session: &Session,
        lifecycle: Lifecycle,
        edits: Vec<Edit>,
        level: Ack,
    ) {
        let Some(key) = self.requests.get(&id).and_then(Request::key) else { return self.done(id) };
        let commit = Commit { key, lifecycle, context: session.version.clone(), edits, level };
        self.trace(|_| format!("request {id} commits {commit:?}"));
        self.submit(host, id, commit);
    }

    /// Tells the oracle about the commit of a request, and passes it to the host.
    fn submit(&mut self, host: usize, id: u64, commit: Commit) {
        let now = self.hosts[host].now(self.now_us);
        self.oracle.attempted(&commit);
        let Some(process) = &mut self.hosts[host].process else { return self.done(id) };
        process.node.commit(Ticket(id), commit, now.plus(DEADLINE_MS), now);
    }

    pub(crate) fn committed(
        &mut self,
        host: usize,
        id: u64,
        outcome: CommitOutcome,
    ) -> Result<(), Violation> {
        self.trace(|_| format!("request {id} at n{}: {outcome:?}", host + 1));
        let Some(request) = self.requests.get(&id).cloned() else { return Ok(()) };
        self.check_committed(id, &request, &outcome)?;
        self.report.commits += u64::from(matches!(outcome, CommitOutcome::Done(_)));
        match (request.stage, outcome) {
            (Stage::Normal, CommitOutcome::Done(acked)) if request.purpose == Purpose::Refresh => {
                self.exchanged(&request, &acked.version);
                self.done(id);
            }
            (Stage::Normal, CommitOutcome::Done(_))
                if matches!(request.purpose, Purpose::Logout | Purpose::LogoutAll) =>
            {
                self.browsers[request.browser].cookie = None;
                self.done(id);
            }
            (Stage::Normal, CommitOutcome::Done(acked)) => {
                if let (Some((key, _)), Some(session)) = (&request.cookie, &request.opened) {
                    let expire = session.purge_after();
                    self.update_cookie(request.browser, *key, acked.version, expire);
                }
                self.done(id);
            }
            (Stage::Normal, CommitOutcome::Gone) => {
                if !request.abandoned {
                    self.browsers[request.browser].cookie = None;
                }
                self.done(id);
            }
            (Stage::Creating, CommitOutcome::Done(acked)) => self.created(host, id, acked.version),
            (Stage::Ending, CommitOutcome::Done(_)) => self.logged_in(id, &request),
            (Stage::Ending, CommitOutcome::Gone) => {
                // Another login of the same browser may have been faster.
                self.browsers[request.browser].forget(request.key());
                self.undo(host, id);
            }
            (
                Stage::Ending,
                CommitOutcome::Refused(_)
                | CommitOutcome::Full
                | CommitOutcome::TooManySessions
                | CommitOutcome::Sessions(_)
                | CommitOutcome::Count(_)
                | CommitOutcome::Unavailable(_)
                | CommitOutcome::Unknown,
            ) => {
                self.note_refused(id);
                self.undo(host, id);
            }
            (
                Stage::Normal | Stage::Creating,
                CommitOutcome::Unavailable(_) | CommitOutcome::Unknown,
            ) => {
                self.note_refused(id);
                self.done(id);
            }
            (Stage::Undoing, _)
            | (Stage::Creating, CommitOutcome::Gone)
            | (
                Stage::Normal | Stage::Creating,
                CommitOutcome::Refused(_)
                | CommitOutcome::Full
                | CommitOutcome::TooManySessions
                | CommitOutcome::Sessions(_)
                | CommitOutcome::Count(_),
            ) => self.done(id),
        }
        Ok(())
    }

    fn update_cookie(
        &mut self,
        browser: usize,
        key: SessionKey,
        version: VersionVector,
        expire: Time,
    ) {
        let token = VersionToken { version, may_expire: expire };
        self.keep_old_cookie(key, &token);
        let held = &mut self.browsers[browser].cookie;
        if held.as_ref().is_some_and(|(held, _)| *held == key) {
            *held = Some((key, token));
        }
    }

    // --- completing requests ---

    fn done(&mut self, id: u64) {
        if let Some(request) = self.requests.remove(&id)
            && !request.abandoned
        {
            self.browsers[request.browser].waiting -= 1;
        }
    }

    pub(crate) fn give_up(&mut self, id: u64) {
        if let Some(request) = self.requests.get_mut(&id)
            && !std::mem::replace(&mut request.abandoned, true)
        {
            self.browsers[request.browser].waiting -= 1;
        }
    }

    pub(crate) fn fail_requests_of(&mut self, host: usize) {
        let of_host = |(id, request): (&u64, &Request)| (request.host == host).then_some(*id);
        let ids: Vec<u64> = self.requests.iter().filter_map(of_host).collect();
        for id in ids {
            self.done(id);
        }
    }

    /// Time after the last fault until every request must be served, in microseconds. With agreed
    /// views, hosts must first become members again.
    pub(crate) fn settle_us(&self) -> u64 {
        if self.scenario.is_agreed() { 14_000_000 } else { 8_000_000 }
    }

    /// True while every request must be served.
    pub(crate) fn must_serve(&self) -> bool {
        self.phase == Phase::Quiescence && self.now_us > self.quiescent_since_us + self.settle_us()
    }
}

fn describe(opened: &OpenOutcome) -> String {
    match opened {
        OpenOutcome::Session { session, lost } if lost.is_empty() => {
            format!("at {:?}", session.version)
        }
        OpenOutcome::Session { session, lost } => format!("at {:?} lost {lost:?}", session.version),
        OpenOutcome::Ended(tombstone) => format!("{tombstone:?}"),
        OpenOutcome::NotFound => "not found".to_owned(),
        OpenOutcome::Unavailable(_) => "unavailable".to_owned(),
    }
}
