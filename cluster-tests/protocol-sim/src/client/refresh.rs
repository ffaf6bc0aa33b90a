//! Refresh tokens: exchanges, lost responses, and replays of stolen tokens.

use protocol::{Ack, Lifecycle};
use session::reserved::REFRESH_TOKEN;
use session::{
    Edit, EndReason, RefreshSecret, RefreshVerdict, Session, SessionKey, StoredRefreshToken,
    VersionToken, VersionVector,
};

use super::{Purpose, Request, name};
use crate::Violation;
use crate::fault::FaultKind;
use crate::simulation::Simulation;

/// Grace period in which an exchanged secret yields the same successor, in milliseconds. The
/// library uses 30 s, which is longer than quiescence.
const GRACE_MS: u64 = 4_000;

/// Clock skew and message delays may shift the end of the grace period by this much.
const TOLERANCE_MS: u64 = 1_500;

/// Maximum number of stolen tokens kept.
const STOLEN_MAX: usize = 16;

/// The refresh token of a browser.
#[derive(Clone, Debug)]
pub(crate) struct BrowserToken {
    pub(crate) key: SessionKey,
    pub(crate) secret: RefreshSecret,
    pub(crate) seen: VersionToken,
    /// When the browser got this secret, and the number of crashes before that.
    pub(crate) since: (u64, u64),
}

/// When a secret was exchanged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SecretExchange {
    attempted_us: u64,
    /// When the successor was stored, and the number of crashes before that.
    done: Option<(u64, u64)>,
}

impl Simulation {
    /// A secret for a new refresh token, and what nodes store of it.
    pub(super) fn new_secret(&mut self) -> (RefreshSecret, Edit) {
        let [secret, salt] = [(); 2].map(|()| std::array::from_fn(|_| self.rng.u8(..)));
        let stored = StoredRefreshToken::new(&secret, salt, [None; 2]);
        (secret, Edit::SetRegister(name(REFRESH_TOKEN), stored.encode().into()))
    }

    /// The token that this browser exchanges now, if any: its own, or a stolen one.
    pub(super) fn draw_token(&mut self, browser: usize) -> Option<BrowserToken> {
        if self.rng.u8(0..10) > 0 {
            return None;
        }
        let is_attacker = browser >= self.browsers.len() - Self::visitor_count(self.clients);
        if is_attacker && !self.stolen_tokens.is_empty() {
            let stolen = self.rng.usize(0..self.stolen_tokens.len());
            return Some(self.stolen_tokens[stolen].clone());
        }
        self.browsers[browser].refresh_token.clone()
    }

    /// Exchanges the secret of a request, or ends a token that was used twice.
    pub(super) fn exchange(
        &mut self,
        host: usize,
        id: u64,
        session: &Session,
        request: &Request,
    ) -> Result<(), Violation> {
        let now = self.hosts[host].now(self.now_us);
        let stored =
            session.attributes.register(REFRESH_TOKEN).and_then(StoredRefreshToken::decode);
        let clock = self.hosts[host].process.as_ref().map(|process| process.node.clock());
        let (Some(stored), Some(token), Some(clock)) = (stored, &request.exchanges, clock) else {
            self.done(id);
            return Ok(());
        };
        let verdict = stored.verify(&token.secret, clock.to_cluster(now), GRACE_MS);
        self.check_verdict(host, request, token, &verdict)?;
        match verdict {
            RefreshVerdict::Again(next) => {
                self.deliver_secret(request, next, &session.version);
                self.done(id);
            }
            RefreshVerdict::Exchange(stored, next) => {
                let name = name(REFRESH_TOKEN);
                let expected = session.attributes.get(&name).and_then(|held| held.since);
                let edit = Edit::CompareAndSet { name, value: stored.encode().into(), expected };
                let exchanged = SecretExchange { attempted_us: self.now_us, done: None };
                self.oracle.exchanged.entry(token.secret).or_insert(exchanged);
                if let Some(request) = self.requests.get_mut(&id) {
                    request.successor = Some(next);
                }
                self.commit(host, id, session, Lifecycle::Keep, vec![edit], request.level);
            }
            RefreshVerdict::Reused => {
                if let Some(request) = self.requests.get_mut(&id) {
                    request.purpose = Purpose::Logout;
                }
                self.commit(
                    host,
                    id,
                    session,
                    Lifecycle::End(EndReason::Forced),
                    Vec::new(),
                    Ack::All,
                );
            }
        }
        Ok(())
    }

    /// The successor is stored: the browser gets it.
    pub(super) fn exchanged(&mut self, request: &Request, version: &VersionVector) {
        let (Some(token), Some(next)) = (&request.exchanges, request.successor) else { return };
        if let Some(exchanged) = self.oracle.exchanged.get_mut(&token.secret) {
            exchanged.done.get_or_insert((self.now_us, self.oracle.crashes));
        }
        if self.rng.u8(0..4) == 0 && self.stolen_tokens.len() < STOLEN_MAX {
            self.stolen_tokens.push(token.clone());
        }
        self.deliver_secret(request, next, version);
    }

    /// Some responses are lost on their way to the browser.
    fn deliver_secret(&mut self, request: &Request, next: RefreshSecret, version: &VersionVector) {
        let since = (self.now_us, self.oracle.crashes);
        let is_lost = request.abandoned || self.rng.u8(0..8) == 0;
        let (Some(presented), false) = (&request.exchanges, is_lost) else { return };
        if let Some(held) = &mut self.browsers[request.browser].refresh_token
            && held.key == presented.key
            && held.secret == presented.secret
        {
            held.seen.version.join(version);
            if held.secret != next {
                (held.secret, held.since) = (next, since);
            }
        }
    }

    /// D12: in quiescence, a secret is valid until the grace period after its exchange ends, and
    /// never again. A crash may undo an exchange, and so may an attacker on the other side of a
    /// partition.
    fn check_verdict(
        &self,
        host: usize,
        request: &Request,
        token: &BrowserToken,
        verdict: &RefreshVerdict,
    ) -> Result<(), Violation> {
        if !self.must_serve_since(request) || self.has(FaultKind::ShortLifetimes) {
            return Ok(());
        }
        let exchanged = self.oracle.exchanged.get(&token.secret);
        let ms_since = |us: u64| (self.now_us - us) / 1_000;
        let lasts = |(at_us, crashes): (u64, u64)| {
            at_us > self.quiescent_since_us && crashes == self.oracle.crashes
        };
        let what = match verdict {
            RefreshVerdict::Reused => {
                let is_valid = exchanged.is_none_or(|exchanged| {
                    ms_since(exchanged.attempted_us) + TOLERANCE_MS < GRACE_MS
                });
                (is_valid && lasts(token.since)).then_some("refuses a valid")
            }
            RefreshVerdict::Exchange(..) | RefreshVerdict::Again(_) => exchanged
                .and_then(|exchanged| exchanged.done)
                .filter(|done| lasts(*done))
                .filter(|(at_us, _)| ms_since(*at_us) > GRACE_MS + TOLERANCE_MS)
                .map(|_| "accepts an old"),
        };
        what.map_or(Ok(()), |what| {
            Err(Violation::by(host, "D12", format!("{what} secret of {:?}", token.key)))
        })
    }
}
