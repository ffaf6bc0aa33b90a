//! Listing, limiting and ending the sessions of one user. Their keys share a prefix, so
//! one slot has all of them, and every owner of that slot can answer.

mod keys;
mod refresh_token;

use std::collections::{BTreeMap, BTreeSet};

use session::{
    AttributeMap, Delta, DeltaBody, EncodedValue, EndReason, HybridClock, HybridTime, Session,
    SessionHeader, SessionKey, Time, Timestamp, Tombstone, VersionVector,
};

use crate::commit::{Requester, Target, quorum};
use crate::event::{CommitOutcome, UserSession};
use crate::limits::{LABEL_BYTES_MAX, USER_LIMIT_GRACE_MS, USER_SESSIONS_LISTED_MAX};
use crate::message::{Commit, Lifecycle};
use crate::node::Node;
use crate::read::{PendingRead, Purpose};
use crate::rules::Rule;
use crate::store::{ApplyOutcome, StateRef};

pub use keys::{EXPIRES_AT, SOLE};
pub(crate) use keys::{creates_sole_session, expires_at};
pub use refresh_token::{REFRESH_TOKEN, STARTED_BY};
pub(crate) use refresh_token::{ends_refresh_token, is_refresh_token};
use refresh_token::{latest_token_deadline, started_by};

/// Name of the register whose value a list of sessions shows.
pub const LABEL: &str = "replica.label";

/// Name of the register with the namespace of a session. Only events read it here.
pub const NAMESPACE: &str = "replica.namespace";

/// Name of the register that marks a session which continues another one under a new id. Only
/// events read it.
pub const RENEWED: &str = "replica.renewed";

/// Name of the register with the keys of the session and the refresh token that the client had when
/// this signed-in session was created.
pub const MADE_FROM: &str = "replica.made-from";

/// Limit for the sessions of one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct UserLimit {
    /// Number of sessions, at least 1.
    pub sessions_max: usize,
    /// True if a further session is refused. Otherwise it ends the oldest one.
    pub refuses: bool,
}

impl Node {
    /// Answers with the sessions of the user, as this owner knows them. A refresh token represents
    /// a session that it can start, unless it has started one that is listed.
    // Rule keys-by-user (D3).
    pub(crate) fn list_sessions(&mut self, requester: Requester, user: SessionKey, now: Time) {
        let mut sessions = self.live_sessions_of(user, now);
        let started = sessions
            .iter()
            .filter_map(|(_, key)| started_by(&self.store.session(*key)?.attributes));
        let started: BTreeSet<SessionKey> = started.collect();
        sessions.retain(|(_, key)| !started.contains(key));
        let listed = sessions.into_iter().rev().take(USER_SESSIONS_LISTED_MAX);
        let listed = listed.filter_map(|(created, key)| {
            let session = self.store.session(key)?;
            let label = session.attributes.register(LABEL);
            let label =
                label.filter(|label| label.len() <= LABEL_BYTES_MAX).map(EncodedValue::from);
            Some(UserSession { key, created, last_access: session.last_access, label })
        });
        let listed = listed.collect();
        self.answer(requester, CommitOutcome::Sessions(listed));
    }

    /// Lists the sessions of a user, after asking the next owner if this node may have missed some.
    // Rule confirm-with-next-owner (N4).
    pub(crate) fn start_list(
        &mut self,
        requester: Requester,
        commit: Commit,
        deadline: Time,
        now: Time,
    ) {
        if !self.may_have_lost_ownership(commit.key.slot())
            || self.options.rules.off(Rule::ListConfirmed)
        {
            return self.list_sessions(requester, commit.key, now);
        }
        // Nothing is ever stored under this key: the answer only tells who is synced.
        let (key, deadline) = (commit.key.any_user(), self.read_deadline(requester, deadline, now));
        let purpose = Purpose::Commit(requester, Box::new(commit));
        self.start_read(
            PendingRead::new(key, purpose, VersionVector::new(), None, now, deadline),
            now,
        );
    }

    /// Continues with a list after the next owner has answered. Unless that owner is synced, the
    /// older layouts are still in force, and this node knows all sessions.
    pub(crate) fn resume_list(
        &mut self,
        requester: Requester,
        commit: Commit,
        read: &PendingRead,
        now: Time,
    ) {
        let is_superseded = self
            .placement
            .newest_owners(commit.key.slot())
            .any(|owner| read.is_confirmed_by(owner));
        match requester {
            _ if !is_superseded && self.is_authoritative_for(commit.key) => {
                self.list_sessions(requester, commit.key, now);
            }
            Requester::Local(ticket) => self.forward(ticket, commit, read.deadline, now),
            Requester::Peer(..) => self.answer(requester, CommitOutcome::Unavailable),
        }
    }

    /// The sessions of a user that are neither idle nor over, the oldest first.
    fn live_sessions_of(&self, user: SessionKey, now: Time) -> Vec<(Timestamp, SessionKey)> {
        let now = self.clock_state.to_cluster(now);
        let sessions = self.store.sessions_of(user);
        let live = sessions.filter(|(_, s)| !s.is_idle(now) && !s.is_past_deadline(now));
        let mut live: Vec<_> = live.map(|(key, session)| (session.header.created, key)).collect();
        live.sort_unstable();
        live
    }

    // --- signing out everywhere ---

    /// Ends all sessions of the user that began before `time`, including those still on
    /// their way to this node.
    // Rule sign-out-everywhere (D8).
    pub(crate) fn end_all_sessions(
        &mut self,
        requester: Requester,
        commit: &Commit,
        time: Time,
        now: Time,
    ) {
        // Sessions that this node knows may come from a clock that is ahead.
        let latest = self.clock.next_timestamp(now).hlc.time();
        let tombstone = Tombstone::of_user(time.min(latest.plus(1)));
        let delta = Delta { key: commit.key, body: DeltaBody::End(tombstone) };
        let target = Target::End(tombstone.reason);
        self.write(requester, commit, delta, &VersionVector::new(), target, now);
    }

    /// Ends the sessions of a user whose tombstone has arrived. Every owner does this locally.
    // Rule sign-out-everywhere (D8).
    pub(crate) fn end_sessions_of(&mut self, user: SessionKey, is_own: bool, now: Time) {
        let Some(StateRef::Ended(all)) = self.store.get(user) else { return };
        let at = Timestamp {
            hlc: HybridTime::at(all.signed_out_at()),
            incarnation: self.options.incarnation,
        };
        // The next session of the user begins later.
        self.clock.observe(&at.into());
        let is_over = |session: &Session| all.ends_session_of(session.header.created);
        // A refresh token may be younger or older than a session that it started. Both end.
        // Rule refresh-token-ends (D10).
        let ended = self.store.sessions_of(user).filter(|(_, session)| is_over(session));
        let devices: BTreeMap<SessionKey, &SessionHeader> =
            ended.map(|(key, session)| (self.device_of(key), &session.header)).collect();
        let sessions = self.store.sessions_of(user);
        let held = sessions.filter(|(key, _)| devices.contains_key(&self.device_of(*key)));
        let held = held
            .map(|(key, it)| (key, it.header.tombstone_deadline(all.signed_out_at()), is_over(it)));
        let missing = devices.iter().filter(|(token, _)| self.store.get(**token).is_none());
        let missing = missing.map(|(token, header)| (*token, latest_token_deadline(header), false));
        for (key, deadline, is_over) in held.chain(missing).collect::<Vec<_>>() {
            let body = DeltaBody::End(Tombstone { deadline, reason: EndReason::Forced });
            // Rule one-owner-reports (D11): each owner ends the session locally.
            self.apply_one(Delta { key, body }, true, now);
            // Other owners may lack the session that makes this one end.
            if (is_own || self.is_handing_over(key)) && !is_over {
                self.mark_owners(key, &VersionVector::new());
            }
        }
    }

    /// True if the tombstone of a user comes from a clock that is too far ahead. It would keep the
    /// user out until then.
    // Rules refuse-future (H4), sign-out-everywhere (D8).
    pub(crate) fn is_from_future(&self, delta: &Delta, now: Time) -> bool {
        let time = match &delta.body {
            DeltaBody::End(tombstone) if delta.key.is_user() => tombstone.signed_out_at(),
            DeltaBody::End(_) | DeltaBody::Fragment(_) => return false,
        };
        HybridClock::is_skewed(time, now)
    }

    /// The tombstone for a new session whose user was signed out everywhere after it began, or
    /// whose refresh token has ended.
    // Rules sign-out-everywhere (D8), refresh-token-ends (D10).
    pub(crate) fn sign_out_tombstone(
        &self,
        header: &SessionHeader,
        attributes: &AttributeMap,
    ) -> Option<Tombstone> {
        let user = header.user.as_ref().filter(|_| self.store.tombstones() > 0)?;
        let ended = |key| match self.store.get(key) {
            Some(StateRef::Ended(tombstone)) => Some(tombstone),
            Some(StateRef::Alive(_)) | None => None,
        };
        let all = ended(user.key()).filter(|all| all.ends_session_of(header.created));
        let token = started_by(attributes)
            .filter(|token| token.prefix() == user.key().prefix())
            .filter(|_| !self.options.rules.off(Rule::RefreshTokenEnds));
        let cause = all.or_else(|| token.and_then(ended))?;
        Some(Tombstone { deadline: header.tombstone_deadline(cause.signed_out_at()), ..cause })
    }

    /// Stores the end of an arriving session that its user has already ended.
    // Rule sign-out-everywhere (D8).
    pub(crate) fn end_if_signed_out(&mut self, delta: &Delta, now: Time) -> Option<ApplyOutcome> {
        let DeltaBody::Fragment(change) = &delta.body else { return None };
        let header = change.header.as_ref()?;
        if self.store.get(delta.key).is_some() || self.options.rules.off(Rule::LateArrivalsEnd) {
            return None;
        }
        let tombstone = self.sign_out_tombstone(header, &change.attributes)?;
        let end = Delta { key: delta.key, body: DeltaBody::End(tombstone) };
        let linked_ends =
            self.ends_linked_to(delta.key, tombstone.reason, Some((header, &change.attributes)));
        // No other node may have noticed that it ends, so the event counts as caused by this node.
        self.apply_with_linked_ends(end, &linked_ends, true, now);
        Some(ApplyOutcome::Ended(tombstone))
    }

    // --- the limit ---

    /// True if the first owner executes this commit, because two owners at once could each accept
    /// an edit that depends on the other, or the last session that is allowed.
    // Rules session-limit (D9), sole-session (D14).
    pub(crate) fn is_conditional(&self, commit: &Commit) -> bool {
        commit.edits.iter().any(session::Edit::is_conditional)
            || (creates_sole_session(commit)
                && !self.options.rules.off(Rule::FirstOwnerCreatesSole))
            || (self.options.user_limit.is_some()
                && commit.lifecycle.header().is_some_and(|header| header.user.is_some())
                && !self.options.rules.off(Rule::OneOwnerCounts))
    }

    /// True if a conditional commit waits for the first owner until that is suspected. Surplus
    /// sessions are ended later anyway, so a sign-in that needs no refusal goes to the next owner.
    pub(crate) fn waits_for_first_owner(&self, commit: &Commit) -> bool {
        let refuses = self.options.user_limit.is_some_and(|limit| limit.refuses);
        commit.edits.iter().any(session::Edit::is_conditional)
            || (refuses && self.is_conditional(commit))
    }

    /// The devices of a user: the latest session of each, the oldest first. A refresh token and the
    /// sessions that it started are one device.
    fn devices_of(&self, user: SessionKey, now: Time) -> Vec<(Timestamp, SessionKey)> {
        let mut latest = BTreeMap::new();
        for (created, key) in self.live_sessions_of(user, now) {
            latest.insert(self.device_of(key), (created, key));
        }
        let mut devices: Vec<_> = latest.into_values().collect();
        devices.sort_unstable();
        devices
    }

    /// The key of the refresh token that started the session, or its own.
    fn device_of(&self, key: SessionKey) -> SessionKey {
        let session = self.store.session(key);
        let token = session.and_then(|session| started_by(&session.attributes));
        token.filter(|token| token.prefix() == key.prefix()).unwrap_or(key)
    }

    /// The session that must end so that this new one can begin, or an error if it may not. There
    /// may be more surplus for a moment, while other sessions are being replaced.
    // Rule session-limit (D9).
    pub(crate) fn session_to_displace(
        &self,
        commit: &Commit,
        session: &Session,
        now: Time,
    ) -> Result<Option<SessionKey>, CommitOutcome> {
        // Rule sole-session (D14).
        let has_another = |user| !self.live_sessions_of(user, now).is_empty();
        if creates_sole_session(commit) && session.user_key().is_some_and(has_another) {
            return Err(CommitOutcome::TooManySessions);
        }
        let Some(limit) = self.options.user_limit else { return Ok(None) };
        let Some(user) = session.user_key() else { return Ok(None) };
        let own = started_by(&session.attributes).unwrap_or(commit.key);
        let replaced = match commit.lifecycle {
            Lifecycle::Replace(_, replaced) => self.device_of(replaced),
            Lifecycle::Keep
            | Lifecycle::Create(_)
            | Lifecycle::End(_)
            | Lifecycle::EndAll(_)
            | Lifecycle::List => own,
        };
        let mut others = self.devices_of(user, now);
        others.retain(|(_, key)| {
            let device = self.device_of(*key);
            device != own && device != replaced
        });
        match others.first() {
            Some((_, oldest)) if others.len() >= limit.sessions_max => {
                if limit.refuses {
                    Err(CommitOutcome::TooManySessions)
                } else {
                    Ok(Some(*oldest))
                }
            }
            Some(_) | None => Ok(None),
        }
    }

    /// Lets sign-ins proceed once every owner that answers knows of the end of the session that
    /// they have displaced. Until then, such an owner would serve one device too many.
    // Rule session-limit (D9).
    pub(crate) fn release_sign_ins(&mut self, now: Time) {
        if !self.pending_commits.holds_any() {
            return;
        }
        let may_acknowledge = |owner, displaced| {
            let last_received = self.last_received.get(&owner).copied().unwrap_or_default();
            let peer = self.outbox.peer(owner).filter(|peer| peer.can_acknowledge(displaced));
            peer.is_some_and(|peer| !peer.is_stalled(last_received, now))
        };
        let is_awaited = |displaced: SessionKey| {
            let mut owners = self.placement.owners(displaced.slot());
            !self.removed && owners.any(|owner| may_acknowledge(owner, displaced))
        };
        let quorum = quorum(&self.placement, &self.view, &self.options);
        let done = self.pending_commits.release(quorum, is_awaited);
        self.answer_all(done);
    }

    /// A session has appeared here: its user may have too many now, some of which began beyond a
    /// partition.
    // Rule session-limit (D9).
    pub(crate) fn check_user_limit(&mut self, key: SessionKey, now: Time) {
        let Some(limit) = self.options.user_limit else { return };
        let Some(user) = self.store.session(key).and_then(session::Session::user_key) else {
            return;
        };
        if self.store.sessions_of(user).count() > limit.sessions_max {
            self.users_over_limit.entry(user).or_insert(now);
        }
    }

    /// Ends the oldest sessions of users who have too many. Every owner comes to the same result.
    // Rule session-limit (D9).
    pub(crate) fn tick_user_limits(&mut self, now: Time) {
        let Some(limit) = self.options.user_limit.filter(|_| !self.users_over_limit.is_empty())
        else {
            return;
        };
        // A session that was replaced ends once the new one is acknowledged.
        let wait_ms = self.options.ack_timeout_ms + USER_LIMIT_GRACE_MS;
        let is_due = |since: &Time| now.since(*since) >= wait_ms;
        let due: Vec<SessionKey> = self
            .users_over_limit
            .iter()
            .filter(|(_, since)| is_due(since))
            .map(|(key, _)| *key)
            .collect();
        for user in due {
            if !self.can_coordinate(user) {
                // It may be an owner again later, with the same sessions.
                if self.store.sessions_of(user).next().is_none() {
                    self.users_over_limit.remove(&user);
                }
                continue;
            }
            self.users_over_limit.remove(&user);
            let devices = self.devices_of(user, now);
            if devices.len() <= limit.sessions_max || self.options.rules.off(Rule::SurplusEnds) {
                continue;
            }
            // A recent session may be about to replace one of the others: check again later.
            self.users_over_limit.insert(user, now);
            let recent = self.clock_state.to_cluster(now).minus(wait_ms);
            let settled = devices.partition_point(|(created, _)| created.hlc.time() < recent);
            for (_, key) in devices.into_iter().take(settled.saturating_sub(limit.sessions_max)) {
                self.end_session(key, EndReason::MaxSessions, now);
            }
        }
    }
}
