//! Limits the number of sessions of one user.

use std::collections::BTreeMap;

use session::reserved::BROWSER;
use session::{Session, SessionHeader, SessionKey, Time, Timestamp};

use super::keys::creates_sole_session;
use super::list::live_sessions_of;
use super::refresh_token::{device_of, started_by};
use crate::cluster::Cluster;
use crate::event::CommitOutcome;
use crate::limits::{DOUBLE_CLICK_MS, USER_LIMIT_GRACE_MS};
use crate::message::{Commit, Lifecycle};
use crate::options::UserLimit;
use crate::profile::AppliedLimit;
use crate::store::Store;

/// The limit, and the users who may exceed it. Every owner comes to the same result.
// Rule session-limit (D9).
#[derive(Clone, Hash)]
pub(crate) struct UserLimits {
    limit: Option<UserLimit>,
    /// False while the limit applies only to sign-ins.
    ends_surplus: bool,
    /// A session that was replaced ends within this time, once the new one is acknowledged.
    wait_ms: u64,
    /// Users who may have too many sessions, and since when.
    over_limit: BTreeMap<SessionKey, Time>,
}

impl UserLimits {
    pub(crate) const fn new(limit: Option<UserLimit>, ack_timeout_ms: u64) -> Self {
        let wait_ms = ack_timeout_ms + USER_LIMIT_GRACE_MS;
        Self { limit, ends_surplus: true, wait_ms, over_limit: BTreeMap::new() }
    }

    /// Replaces the limit, and finds the users who exceed the new one.
    // Rule limit-needs-agreement (D15).
    pub(crate) fn replace(&mut self, applied: AppliedLimit, store: &Store, now: Time) {
        self.limit = applied.limit;
        self.ends_surplus = applied.is_agreed;
        self.over_limit.clear();
        if self.ends_surplus && self.limit.is_some() {
            for (key, _) in store.iter() {
                self.note_created(store, key, now);
            }
        }
    }

    /// The session that must end so that this new one can begin, or an error if it may not. There
    /// may be more surplus for a moment, while other sessions are being replaced. `now` is
    /// cluster time.
    // Rule session-limit (D9).
    pub(crate) fn session_to_displace(
        &self,
        store: &Store,
        commit: &Commit,
        session: &Session,
        now: Time,
    ) -> Result<Option<SessionKey>, CommitOutcome> {
        // Rule sole-session (D14).
        let has_another = |user| !live_sessions_of(store, user, now).is_empty();
        if creates_sole_session(commit) && session.user_key().is_some_and(has_another) {
            return Err(CommitOutcome::TooManySessions);
        }
        let Some(limit) = self.limit else { return Ok(None) };
        let Some(user) = session.user_key() else { return Ok(None) };
        let own = started_by(&session.attributes).unwrap_or(commit.key);
        let replaced = match commit.lifecycle {
            Lifecycle::Replace(_, replaced) => device_of(store, replaced),
            Lifecycle::Keep
            | Lifecycle::Create(_)
            | Lifecycle::End(_)
            | Lifecycle::EndAll(_)
            | Lifecycle::List => own,
        };
        let mut same_browser = vec![own, replaced];
        // The replaced session may have ended already, and no longer names its refresh token.
        same_browser.extend(session.origins());
        for (key, other) in store.sessions_of(user) {
            // Parallel requests have made both from one session. Only one of them will stay.
            if other.origins().any(|origin| session.origins().any(|own| own == origin)) {
                same_browser.push(device_of(store, key));
            }
        }
        let mut others = devices_of(store, user, now);
        others.retain(|(_, key)| !same_browser.contains(&device_of(store, *key)));
        let Some((_, oldest)) = others.first().filter(|_| others.len() >= limit.sessions_max)
        else {
            return Ok(None);
        };
        match first_click(store, user, session, now) {
            Some(key) => Ok(Some(key)),
            None if limit.refuses => Err(CommitOutcome::TooManySessions),
            None => Ok(Some(*oldest)),
        }
    }

    /// True if a session with this header may be refused, or may displace another.
    pub(crate) fn is_reached(&self, store: &Store, header: &SessionHeader) -> bool {
        let (Some(limit), Some(user)) = (self.limit, &header.user) else { return false };
        store.sessions_of(user.key()).count() >= limit.sessions_max
    }

    /// A session has appeared here: its user may have too many now, some of which began beyond a
    /// partition.
    // Rule session-limit (D9).
    pub(crate) fn note_created(&mut self, store: &Store, key: SessionKey, now: Time) {
        let Some(limit) = self.limit else { return };
        let Some(user) = store.session(key).and_then(Session::user_key) else {
            return;
        };
        if self.ends_surplus && store.sessions_of(user).nth(limit.sessions_max).is_some() {
            self.over_limit.entry(user).or_insert(now);
        }
    }

    /// The users whose [`surplus`](Self::surplus) is due.
    pub(crate) fn due(&self, now: Time) -> Vec<SessionKey> {
        let due = self.over_limit.iter().filter(|(_, since)| now.since(**since) >= self.wait_ms);
        due.map(|(user, _)| *user).collect()
    }

    /// The oldest sessions of a user who has too many. This node ends them.
    pub(crate) fn surplus(
        &mut self,
        store: &Store,
        cluster: &Cluster,
        user: SessionKey,
        now: Time,
    ) -> Vec<SessionKey> {
        let Some(limit) = self.limit else { return Vec::new() };
        if !cluster.can_coordinate(user) {
            // It may be an owner again later, with the same sessions.
            if store.sessions_of(user).next().is_none() {
                self.over_limit.remove(&user);
            }
            return Vec::new();
        }
        let time = cluster.clock_state.to_cluster(now);
        let devices = devices_of(store, user, time);
        if devices.len() <= limit.sessions_max {
            self.over_limit.remove(&user);
            return Vec::new();
        }
        // A recent session may be about to replace one of the others: check again later.
        self.over_limit.insert(user, now);
        let recent = time.minus(self.wait_ms);
        let settled = devices.partition_point(|(created, _)| created.hlc.time() < recent);
        let surplus = settled.saturating_sub(limit.sessions_max);
        devices.into_iter().take(surplus).map(|(_, key)| key).collect()
    }
}

/// An unused session whose sign-in the same kind of browser has repeated at once, perhaps with the
/// session `new`. Without a cookie that is only a guess, so it counts only if the limit is reached.
fn first_click(store: &Store, user: SessionKey, new: &Session, now: Time) -> Option<SessionKey> {
    let mut second = new;
    for (created, key) in live_sessions_of(store, user, now).into_iter().rev() {
        let first = store.session(key)?;
        let Some(browser) = first.attributes.register(BROWSER) else { continue };
        let latest = second.header.created.hlc.time().max(first.last_access);
        if second.attributes.register(BROWSER) == Some(browser)
            && latest.since(created.hlc.time()) < DOUBLE_CLICK_MS
        {
            return Some(key);
        }
        second = first;
    }
    None
}

/// The devices of a user: the latest session of each, the oldest first. A refresh token and the
/// sessions that it started are one device.
fn devices_of(store: &Store, user: SessionKey, now: Time) -> Vec<(Timestamp, SessionKey)> {
    let mut latest = BTreeMap::new();
    for (created, key) in live_sessions_of(store, user, now) {
        latest.insert(device_of(store, key), (created, key));
    }
    let mut devices: Vec<_> = latest.into_values().collect();
    devices.sort_unstable();
    devices
}
