//! Visitors with old cookies: a browser that lost its newer cookie, or an attacker with a copy. An
//! ended session must stay ended for them, and an existing one must be served.

use session::{SessionKey, VersionToken};

use crate::Violation;
use crate::simulation::Simulation;

use super::Request;

/// Maximum number of old cookies kept.
const OLD_MAX: usize = 32;

/// Without faults, every owner has the tombstone after this time, in microseconds.
pub(super) const PROPAGATION_US: u64 = 3_000_000;

impl Simulation {
    /// Number of browsers that use old cookies.
    pub(crate) const fn visitor_count(clients: usize) -> usize {
        clients / 20 + 1
    }

    /// Keeps some of the cookies that were set, for later use.
    pub(super) fn keep_old_cookie(&mut self, key: SessionKey, token: &VersionToken) {
        if self.rng.u8(0..8) > 0 {
            return;
        }
        let position = self.rng.usize(0..OLD_MAX);
        match self.old_cookies.get_mut(position) {
            Some(held) => *held = (key, token.clone()),
            None => self.old_cookies.push((key, token.clone())),
        }
    }

    /// If this browser belongs to such a visitor, gives it an old cookie.
    pub(super) fn use_old_cookie(&mut self, browser: usize) {
        let first = self.browsers.len() - Self::visitor_count(self.clients);
        if browser >= first && !self.old_cookies.is_empty() {
            let position = self.rng.usize(0..self.old_cookies.len());
            self.browsers[browser].cookie = Some(self.old_cookies[position].clone());
        }
    }

    /// P3: in quiescence, no node serves a session whose end was acknowledged, unless too many
    /// holders of the tombstone have crashed.
    pub(crate) fn check_stays_ended(
        &self,
        host: usize,
        key: SessionKey,
        request: &Request,
    ) -> Result<(), Violation> {
        self.check_stays_signed_out(host, key, request)?;
        let Some(record) = self.oracle.records.get(&key) else { return Ok(()) };
        let is_known = record.end_acked.is_some_and(|(got, crashed)| crashed <= got);
        let is_old = |at: u64| at + PROPAGATION_US < request.began_us;
        let ended = is_known && record.causes.tombstone_since_us.is_some_and(is_old);
        if ended && self.must_serve_since(request) {
            let detail = format!("serves {key:?}, whose end was acknowledged");
            return Err(Violation::by(host, "I-NORES served", detail));
        }
        Ok(())
    }
}
