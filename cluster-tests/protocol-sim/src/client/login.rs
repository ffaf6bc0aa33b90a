//! Logins: a new session, and the end of the old one.

use protocol::{Ack, Commit, Lifecycle, StateRef};
use session::{
    EndReason, SKEW_MS_MAX, Session, SessionHeader, VersionToken, VersionVector,
    touch_granularity_ms,
};

use super::{BrowserToken, Request, Stage};
use crate::fault::FaultKind;
use crate::simulation::Simulation;

impl Simulation {
    /// Rule login-rotates-id (D2): a login copies the attributes to a new session, then ends the
    /// old one.
    pub(super) fn login(&mut self, host: usize, id: u64, request: &Request) {
        let now = self.hosts[host].now(self.now_us);
        let (absolute_ms, idle_ms) = self.draw_timeouts();
        let edits = request.opened.as_deref().map(Session::to_edits).unwrap_or_default();
        // If memory is short, most sessions are anonymous, so that there is a choice of what to
        // evict.
        let signed_in_sixths = if self.has(FaultKind::SmallMemory) { 1 } else { 4 };
        let signed_in = self.rng.u8(0..6) < signed_in_sixths;
        let user = signed_in.then(|| self.user_of(request.browser));
        let edits = match user {
            Some(_) => self.use_refresh_token(id, request, edits),
            None => edits,
        };
        let key = self.draw_key(host, user.as_ref());
        let Some(process) = &mut self.hosts[host].process else { return self.done(id) };
        let created = process.node.next_timestamp(now);
        let hard_deadline = created.hlc.time().plus(absolute_ms);
        let header = SessionHeader { created, hard_deadline, idle_ms, user };
        let lifecycle = self.login_lifecycle(id, header);
        let commit =
            Commit { key, lifecycle, context: VersionVector::new(), edits, level: request.level };
        self.trace(|_| format!("request {id} creates {key:?}"));
        let expire =
            created.hlc.time().plus(idle_ms + touch_granularity_ms(idle_ms) + 2 * SKEW_MS_MAX);
        if let Some(request) = self.requests.get_mut(&id) {
            let may_expire = expire.min(hard_deadline);
            request.fresh = Some((key, VersionToken { version: created.into(), may_expire }));
            request.stage = Stage::Creating;
        }
        self.submit(host, id, commit);
    }

    /// The new session exists; ends the old one at level `all` (D2).
    pub(super) fn created(&mut self, host: usize, id: u64, version: VersionVector) {
        let old = self.requests.get(&id).and_then(Request::key);
        let is_late =
            old.is_some_and(|key| matches!(self.held(host, key), Some(StateRef::Ended(_))));
        let Some(request) = self.requests.get_mut(&id) else { return };
        request.is_late = is_late;
        if let Some((_, token)) = &mut request.fresh {
            token.version = version;
        }
        request.stage = Stage::Ending;
        let request = request.clone();
        match &request.opened {
            None => self.logged_in(id, &request),
            Some(session) => {
                let lifecycle = Lifecycle::End(EndReason::Rotated);
                self.commit(host, id, session, lifecycle, Vec::new(), Ack::All);
            }
        }
    }

    /// Rule login-rotates-id (D2): deletes the new session, whose id no client has received.
    pub(super) fn undo(&mut self, host: usize, id: u64) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        request.stage = Stage::Undoing;
        request.cookie = request.fresh.take();
        let Some((key, token)) = request.cookie.clone() else { return self.done(id) };
        let lifecycle = Lifecycle::End(EndReason::Rotated);
        let edits = Vec::new();
        let commit = Commit { key, lifecycle, context: token.version, edits, level: Ack::All };
        self.trace(|_| format!("request {id} rolls back {key:?}"));
        self.submit(host, id, commit);
    }

    pub(super) fn logged_in(&mut self, id: u64, request: &Request) {
        if let (false, Some(secret), Some((key, seen))) =
            (request.abandoned, request.new_secret, &request.fresh)
        {
            let key = *key;
            let seen = seen.clone();
            let since = (self.now_us, self.oracle.crashes);
            let token = BrowserToken { key, secret, seen, since };
            self.browsers[request.browser].refresh_token = Some(token);
            return self.done(id);
        }
        if !request.abandoned {
            self.browsers[request.browser].cookie.clone_from(&request.fresh);
        }
        if let Some((key, token)) = &request.fresh {
            self.keep_old_cookie(*key, token);
        }
        self.done(id);
    }
}
