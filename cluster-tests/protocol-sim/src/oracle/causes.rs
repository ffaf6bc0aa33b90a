//! Every end of a session needs a cause: a client ended it, it was idle for too long, it reached
//! its hard deadline, it was evicted, or its copies were lost in crashes.

use std::collections::BTreeSet;

use protocol::{Commit, Lifecycle, StateRef};
use session::{EndReason, SKEW_MS_MAX, Session, SessionKey, Time, Tombstone, touch_granularity_ms};

use super::LastObserved;
use crate::Violation;
use crate::client::Request;
use crate::fault::FaultKind;
use crate::host::BEGIN_MS;
use crate::simulation::Simulation;

/// Maximum error of a wrong clock, in milliseconds.
const CLOCK_ERROR_MS: u64 = 2_500;

/// Without faults, every owner has a new session after this time, in milliseconds.
const PROPAGATION_MS: u64 = 3_000;

/// A request that used a session.
#[derive(Clone, Copy)]
struct Use {
    at_us: u64,
    /// Crashes and deleted copies before the request began: the last access may be lost with them.
    crashes: u64,
    given_up: u64,
}

/// Possible causes for the end of one session.
#[derive(Default)]
pub(crate) struct Causes {
    /// Reasons for which requests tried to end it.
    wanted: BTreeSet<EndReason>,
    last_use: Option<Use>,
    /// When it was last used after more than its idle timeout, in microseconds.
    late_use_us: Option<u64>,
    /// When the first process held its tombstone, in microseconds.
    pub(crate) ended_us: Option<u64>,
    /// The same, without a tombstone that was lost in more crashes than it had to survive.
    pub(crate) tombstone_since_us: Option<u64>,
    /// True once it was evicted: it may then disappear without a tombstone, or return.
    pub(crate) was_evicted: bool,
}

impl Causes {
    /// True if a request tried to end it for that reason.
    pub(crate) fn wants(&self, reason: EndReason) -> bool {
        self.wanted.contains(&reason)
    }

    /// A request is about to commit this.
    pub(super) fn attempted(&mut self, commit: &Commit) {
        match commit.lifecycle {
            Lifecycle::End(reason) => self.wanted.insert(reason),
            Lifecycle::EndAll(_) => self.wanted.insert(EndReason::Forced),
            Lifecycle::Keep
            | Lifecycle::Create(_)
            | Lifecycle::Replace(..)
            | Lifecycle::List
            | Lifecycle::Group(_) => false,
        };
    }
}

impl Simulation {
    /// A client was served the session, or its request changed it.
    pub(crate) fn note_use(&mut self, key: SessionKey, request: &Request) {
        // Uses at a process that does not know of its own removal are lost with it.
        let began = Time(BEGIN_MS + request.began_us / 1_000).minus(2 * SKEW_MS_MAX);
        let is_known = |host: usize| {
            let copy = self.held(host, key);
            self.is_member(host)
                && self.is_owner(host, key)
                && matches!(copy, Some(StateRef::Alive(copy)) if !copy.needs_touch(began))
        };
        if !(0..self.hosts.len()).any(is_known) {
            return;
        }
        let last =
            Use { at_us: request.began_us, crashes: request.crashes, given_up: request.given_up };
        let record = self.oracle.records.entry(key).or_default();
        let causes = &mut record.causes;
        if causes.last_use.is_some_and(|held| held.at_us > last.at_us) {
            return;
        }
        if let Some(header) = &record.header {
            let created_us = header.created.hlc.time().since(Time(BEGIN_MS)) * 1_000;
            let before_us = causes.last_use.map_or(created_us, |held| held.at_us);
            if last.at_us > before_us + header.idle_ms * 1_000 {
                causes.late_use_us = Some(last.at_us);
            }
        }
        causes.last_use = Some(last);
    }

    /// True if the idle timeout has passed since the last use, or had passed before it, and another
    /// node may not know of that use yet. Nothing is promised between the idle timeout and the end
    /// of the granularity.
    pub(crate) fn is_used_late(&self, key: SessionKey) -> bool {
        let Some(record) = self.oracle.records.get(&key) else { return false };
        let Some(header) = &record.header else { return false };
        let granularity_us = touch_granularity_ms(header.idle_ms) * 1_000;
        let is_idle = |last: Use| self.now_us > last.at_us + header.idle_ms * 1_000;
        record.causes.last_use.is_some_and(is_idle)
            || record.causes.late_use_us.is_some_and(|at_us| self.now_us < at_us + granularity_us)
    }

    /// E1: a write updates the last access of the copy, within the granularity.
    pub(super) fn check_touched(
        &self,
        host: usize,
        key: SessionKey,
        session: &Session,
        now: Time,
    ) -> Result<(), Violation> {
        if session.last_access < now.minus(touch_granularity_ms(session.header.idle_ms)) {
            let detail = format!(
                "writes to {key:?} at {now:?} and leaves its last access at {:?}",
                session.last_access
            );
            return Err(Violation::by(host, "E1", detail));
        }
        Ok(())
    }

    /// Checks the cause when the first tombstone of a session appears.
    pub(super) fn check_cause(
        &mut self,
        host: usize,
        key: SessionKey,
        tombstone: Tombstone,
        before: Option<&LastObserved>,
    ) -> Result<(), Violation> {
        let now_us = self.now_us;
        let record = self.oracle.records.entry(key).or_default();
        record.causes.was_evicted |= tombstone.reason == EndReason::Evicted;
        record.causes.tombstone_since_us.get_or_insert(now_us);
        if record.causes.ended_us.is_some() {
            return Ok(());
        }
        record.causes.ended_us = Some(now_us);
        let is_wanted = record.causes.wanted.contains(&tombstone.reason)
            || self.has_user_cause(host, key, tombstone.reason)
            || self.follows_linked_end(host, key, tombstone.reason);
        match tombstone.reason {
            EndReason::Evicted => {
                if let Some(seen) = before {
                    self.check_evicted(host, key, &seen.version, seen.last_access)?;
                }
            }
            EndReason::Expired => {
                if let Some(ms) = self.recent_use_ms(key) {
                    let detail = format!("ends {key:?}, used {ms} ms ago");
                    return Err(Violation::by(host, "E1 expired", detail));
                }
            }
            // No process may write to the session any more, which requires an earlier loss (rule
            // V9).
            EndReason::Conflict if self.oracle.crashes + self.oracle.given_up > 0 => return Ok(()),
            EndReason::Logout
            | EndReason::Forced
            | EndReason::Rotated
            | EndReason::MaxSessions
            | EndReason::Conflict => {
                if !is_wanted {
                    let why = tombstone.reason;
                    let detail = format!("ends {key:?} with {why:?}, which no request asked for");
                    return Err(Violation::by(host, "unasked end", detail));
                }
            }
        }
        self.check_end_is_replicated(host, key)
    }

    /// B1: a host that ends a session tells all its other owners.
    fn check_end_is_replicated(&self, host: usize, key: SessionKey) -> Result<(), Violation> {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let header = self.oracle.header(key);
        let knows = |header| (0..self.hosts.len()).any(|host| self.is_signed_out(host, header));
        // A refresh token past its deadline needs no tombstone.
        let now = self.true_time();
        let is_over = |other| {
            let past = |session: &Session| session.is_past_deadline(now);
            matches!(self.held(host, other), Some(StateRef::Alive(session)) if past(session))
        };
        let is_cause = |other| self.has_ended(host, other) || is_over(other);
        if header.is_some_and(knows) || self.linked_sessions(key).any(is_cause) {
            // Every owner ends the sessions of the user locally.
            return Ok(());
        }
        let uninformed = process.others(key).into_iter().find(|o| !process.node.may_lack(*o, key));
        match uninformed {
            Some(owner) if process.node.owns(key) => {
                let detail = format!("ends {key:?} and does not tell {owner:?}");
                Err(Violation::by(host, "B1 end", detail))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// E1, N1: a session that was used within its idle time must be found, unless it has ended or
    /// its copies are lost. A request that has not `seen` the session lately may come before every
    /// owner has it.
    pub(crate) fn check_not_found_after_use(
        &self,
        host: usize,
        key: SessionKey,
        request: &Request,
        seen: bool,
    ) -> Result<(), Violation> {
        let record = self.oracle.records.get(&key);
        let has_ended = record.is_some_and(|record| record.causes.ended_us.is_some());
        let created =
            record.and_then(|record| record.header.as_ref()).map(|header| header.created.hlc);
        let began = Time(BEGIN_MS + request.began_us / 1_000);
        let is_slow = self.has(FaultKind::SmallOutbox);
        let is_new = created.is_none_or(|created| created.time().plus(PROPAGATION_MS) > began);
        if (!seen && (is_slow || is_new)) || self.forgets_before_touches_arrive() {
            return Ok(());
        }
        // A late batch of a crashed host may bring the session back, and another request may use
        // it, while the answers to this request are on their way.
        if request.was_lost {
            return Ok(());
        }
        let moved =
            request.crashes != self.oracle.crashes || request.given_up != self.oracle.given_up;
        let has_short_window = self.has(FaultKind::ShortReturnWindow);
        if has_ended || moved || has_short_window || !self.is_member(host) {
            return Ok(());
        }
        match self.recent_use_ms(key) {
            None => Ok(()),
            Some(ms) => {
                let detail = format!("does not find {key:?}, used {ms} ms ago");
                Err(Violation::by(host, "E1 denied", detail))
            }
        }
    }

    /// True if touches spread too slowly for the idle timeouts of this run: an outbox that holds
    /// slots instead of sessions waits for the next comparison.
    pub(crate) fn forgets_before_touches_arrive(&self) -> bool {
        self.has(FaultKind::SmallOutbox) && self.has(FaultKind::ShortLifetimes)
    }

    /// Milliseconds since the last use, if that is within the idle time by every clock, and nothing
    /// since then can have deleted the copies.
    fn recent_use_ms(&self, key: SessionKey) -> Option<u64> {
        let record = self.oracle.records.get(&key)?;
        let header = record.header.as_ref()?;
        let last = record.causes.last_use?;
        // The new owner of a lost slot starts empty (rule V8).
        let is_intact = last.crashes == self.oracle.crashes
            && last.given_up == self.oracle.given_up
            && !self.log.newest.view.losses.contains_key(&key.slot());
        let error_ms = match self.has(FaultKind::WrongClock) {
            true => 2 * (SKEW_MS_MAX + CLOCK_ERROR_MS),
            false => 2 * SKEW_MS_MAX,
        };
        let ago_ms = (self.now_us - last.at_us) / 1_000;
        let now = self.true_time();
        // Shortly before the idle time is over, one node may serve a session that another has
        // already expired, because it has not heard of the last use.
        let has_propagated = ago_ms >= PROPAGATION_MS;
        let within = has_propagated
            && ago_ms + error_ms < header.idle_ms
            && now.plus(error_ms) < header.hard_deadline;
        (is_intact && within).then_some(ago_ms)
    }
}
