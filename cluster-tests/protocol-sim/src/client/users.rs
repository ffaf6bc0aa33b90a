//! Users with several sessions: clients list them and end them all, and their number is limited.

use std::collections::BTreeMap;

use protocol::{Ack, Commit, CommitOutcome, Lifecycle, StateRef, Store, UserLimit, UserSession};
use session::reserved::STARTED_BY;
use session::{
    Edit, EndReason, SKEW_MS_MAX, Session, SessionHeader, SessionKey, Time, Timestamp, UserName,
    VersionVector,
};

use super::visitors::PROPAGATION_US;
use super::{Purpose, Request, Stage, name};
use crate::Violation;
use crate::fault::FaultKind;
use crate::host::BEGIN_MS;
use crate::simulation::Simulation;

/// Clients that sign in as the same user.
const CLIENTS_PER_USER: usize = 3;

/// Sessions per user, if their number is limited. Some users have more clients than that, because
/// visitors with old cookies sign in too.
const SESSIONS_MAX: usize = 3;

/// The limit in a run: none, or one that ends the oldest session, or one that refuses new ones.
pub(crate) const fn limit(seed: u64) -> Option<UserLimit> {
    match seed % 4 {
        0 => Some(UserLimit { sessions_max: SESSIONS_MAX, refuses: false }),
        1 => Some(UserLimit { sessions_max: SESSIONS_MAX, refuses: true }),
        _ => None,
    }
}

/// Users whose sessions are in the first `slots` slots.
pub(crate) fn names(clients: usize, slots: u16) -> Vec<UserName> {
    let names = (0..u32::MAX).filter_map(|number| UserName::new(format!("u{number}")).ok());
    let names = names.filter(|name| name.key().slot().number() < slots);
    names.take(clients.div_ceil(CLIENTS_PER_USER)).collect()
}

/// A user's devices, which the limit counts. A refresh token and its sessions are one device.
fn devices(store: &Store, user: SessionKey, now: Time) -> BTreeMap<SessionKey, Timestamp> {
    let device = |key: SessionKey, session: &Session| {
        let token = session.attributes.register(STARTED_BY).map(<[u8; 16]>::try_from);
        token.map_or(key, |token| token.map_or(key, SessionKey))
    };
    let live = store.sessions_of(user).filter(|(_, session)| !session.is_idle(now));
    live.map(|(key, session)| (device(key, session), session.header.created)).collect()
}

impl Request {
    /// The key of the user whose sessions this request lists or ends.
    pub(crate) fn target_user(&self) -> Option<SessionKey> {
        let asks = matches!(self.purpose, Purpose::List | Purpose::LogoutAll);
        self.opened.as_ref().filter(|_| asks && self.stage == Stage::Normal)?.user_key()
    }
}

impl Simulation {
    pub(super) fn user_of(&self, browser: usize) -> UserName {
        self.users[browser % self.users.len()].clone()
    }

    /// Whether a login creates a session or replaces one.
    pub(super) fn login_lifecycle(&self, id: u64, header: SessionHeader) -> Lifecycle {
        let same = |old: &Session| header.user.is_some() && old.header.user == header.user;
        let Some(request) = self.requests.get(&id) else { return Lifecycle::Create(header) };
        match (&request.opened, &request.cookie) {
            (Some(old), Some((key, _))) if same(old) => Lifecycle::Replace(header, *key),
            _ => Lifecycle::Create(header),
        }
    }

    /// Some logins create a refresh token. Later ones use it: they write its key into the session.
    pub(super) fn use_refresh_token(
        &mut self,
        id: u64,
        request: &Request,
        mut edits: Vec<Edit>,
    ) -> Vec<Edit> {
        let token = self.browsers[request.browser].refresh_token.as_ref().map(|token| token.key);
        match (self.rng.u8(0..3), token) {
            (0, None) => {
                let (secret, edit) = self.new_secret();
                if let Some(request) = self.requests.get_mut(&id) {
                    (request.new_secret, request.opened, request.cookie) =
                        (Some(secret), None, None);
                }
                vec![edit]
            }
            (_, Some(token)) if !self.may_be_valid(token) => {
                self.browsers[request.browser].refresh_token = None;
                edits
            }
            (_, Some(token)) => {
                edits.retain(|edit| *edit.name() != name(STARTED_BY));
                edits.push(Edit::SetRegister(name(STARTED_BY), token.0.as_slice().into()));
                edits
            }
            (_, None) => edits,
        }
    }

    /// True if a refresh token is neither ended nor expired. Nothing uses it but this client.
    fn may_be_valid(&self, key: SessionKey) -> bool {
        let Some(record) = self.oracle.records.get(&key) else { return false };
        let now = self.true_time().plus(2 * SKEW_MS_MAX);
        let is_valid = |header: &SessionHeader| {
            now < header.hard_deadline.min(header.created.hlc.time().plus(header.idle_ms))
        };
        record.causes.ended_us.is_none() && record.header.as_ref().is_some_and(is_valid)
    }

    /// Lists or ends all sessions of the user of this session.
    pub(super) fn commit_for_user(
        &mut self,
        host: usize,
        id: u64,
        session: &Session,
        purpose: &Purpose,
    ) {
        let Some(key) = session.user_key() else { return self.done(id) };
        let ends_all = *purpose == Purpose::LogoutAll;
        let lifecycle = if ends_all { Lifecycle::EndAll(Time(u64::MAX)) } else { Lifecycle::List };
        let context = VersionVector::new();
        let edits = Vec::new();
        let level = Ack::All;
        let commit = Commit { key, lifecycle, context, edits, level };
        self.trace(|_| format!("request {id} lists or ends sessions: {commit:?}"));
        self.submit(host, id, commit);
    }

    // --- checks ---

    /// D8: true if this host knows that the user was signed out everywhere after that session
    /// began.
    pub(crate) fn is_signed_out(&self, host: usize, header: &SessionHeader) -> bool {
        let Some(user) = header.user.as_ref().map(UserName::key) else { return false };
        matches!(self.held(host, user), Some(StateRef::Ended(all)) if all.ends_session_of(header.created))
    }

    /// True if the end of a session follows from requests for its user: a sign-out everywhere, or
    /// logins beyond the session limit.
    pub(crate) fn has_user_cause(&self, host: usize, key: SessionKey, reason: EndReason) -> bool {
        let records = &self.oracle.records;
        let header = self.oracle.header(key);
        let Some(user) = header.and_then(|header| header.user.as_ref()) else { return false };
        match (reason, self.settings.options.user_limit) {
            (EndReason::Forced, _) => {
                records.get(&user.key()).is_some_and(|record| record.causes.wants(reason))
            }
            (EndReason::MaxSessions, Some(limit)) => {
                let store = self.hosts[host].store();
                let left =
                    store.map(|store| devices(store, user.key(), Time(0))).unwrap_or_default();
                // If the limit refuses logins, a session created in quiescence never exceeds it. But
                // another session may have counted as idle for a moment, and a slow owner may be
                // suspected.
                let excused = [FaultKind::ShortLifetimes, FaultKind::Slow];
                let quiescence =
                    Time(BEGIN_MS + (self.quiescent_since_us + self.settle_us()) / 1_000);
                let began_in_quiescence = |created: &Timestamp| created.hlc.time() > quiescence;
                let is_accepted = limit.refuses
                    && !self.has_any(&excused)
                    && self.must_serve()
                    && left.values().any(began_in_quiescence);
                // Sessions of one refresh token end together, and more than one token may end at
                // once.
                let has_tokens =
                    self.oracle.tokens.keys().any(|session| session.prefix() == key.prefix());
                // The new session may have ended in the same moment, because its login failed.
                // A host that was paused may end all others in that moment too.
                let all_ended = matches!(self.held(host, user.key()), Some(StateRef::Ended(_)));
                let was_full = has_tokens || all_ended || left.len() + 1 >= limit.sessions_max;
                was_full && !is_accepted
            }
            _ => false,
        }
    }

    /// Checks the answer to a request that lists or ends all sessions of a user.
    pub(crate) fn check_user(
        &mut self,
        request: &Request,
        user: SessionKey,
        outcome: &CommitOutcome,
    ) -> Result<(), Violation> {
        if let CommitOutcome::Sessions(listed) = outcome {
            return self.check_list(request, user, listed);
        }
        if let CommitOutcome::Done(acked) = outcome {
            if let Some(StateRef::Ended(all)) = self.held(request.host, user) {
                self.oracle.signed_out.insert(user, (all.signed_out_at(), self.now_us));
            }
            self.note_acked(user, &VersionVector::new(), usize::from(acked.report.got));
        }
        Ok(())
    }

    /// D3: in quiescence, a list has every session that the user can use.
    fn check_list(
        &self,
        request: &Request,
        user: SessionKey,
        listed: &[UserSession],
    ) -> Result<(), Violation> {
        let excused = [FaultKind::ShortLifetimes, FaultKind::SmallMemory, FaultKind::SmallOutbox];
        if !self.must_serve_since(request) || self.has_any(&excused) {
            return Ok(());
        }
        let known = Time(BEGIN_MS + request.began_us / 1_000).minus(PROPAGATION_US / 1_000);
        for (key, record) in &self.oracle.records {
            let Some(header) = &record.header else { continue };
            let is_alive = header.user.as_ref().map(UserName::key) == Some(user)
                && header.created.hlc.time() < known
                && record.causes.ended_us.is_none()
                && !record.lost
                && record.acked.iter().any(|write| write.crashed <= write.got);
            // A list has one entry for each device.
            let device = |key: &SessionKey| *self.oracle.tokens.get(key).unwrap_or(key);
            if is_alive && !listed.iter().any(|session| device(&session.key) == device(key)) {
                return Err(Violation::by(request.host, "D3", format!("does not list {key:?}")));
            }
        }
        Ok(())
    }

    /// D8: in quiescence, no node serves a session that began before its user was signed out
    /// everywhere, unless too many holders of that tombstone have crashed.
    pub(super) fn check_stays_signed_out(
        &self,
        host: usize,
        key: SessionKey,
        request: &Request,
    ) -> Result<(), Violation> {
        let records = &self.oracle.records;
        let header = self.oracle.header(key);
        let Some((header, user)) = header.and_then(|h| Some((h, h.user.as_ref()?.key()))) else {
            return Ok(());
        };
        let Some((time, at_us)) = self.oracle.signed_out.get(&user) else { return Ok(()) };
        let acked = records.get(&user).and_then(|record| record.end_acked);
        let is_known = acked.is_some_and(|(got, crashed)| crashed <= got);
        let is_over =
            header.created.hlc.time() < *time && at_us + PROPAGATION_US < request.began_us;
        if is_known && is_over && self.must_serve_since(request) {
            let detail = format!("serves {key:?}, whose user was signed out");
            return Err(Violation::by(host, "D8 served", detail));
        }
        Ok(())
    }

    /// D9: at the end, no user has more sessions than allowed.
    pub(crate) fn check_user_limit(&mut self) -> Result<(), Violation> {
        let Some(limit) = self.settings.options.user_limit else { return Ok(()) };
        for user in self.users.iter().map(UserName::key) {
            for host in 0..self.hosts.len() {
                if !self.is_owner(host, user) {
                    continue;
                }
                let now = self.hosts[host].now(self.now_us);
                let Some(store) = self.hosts[host].store() else { continue };
                let live = devices(store, user, now);
                if live.len() > limit.sessions_max {
                    return Err(Violation::by(host, "D9", format!("has {live:?} of {user:?}")));
                }
            }
        }
        Ok(())
    }
}
