//! Limits the number of sessions of one user.

use std::collections::BTreeMap;

use session::reserved::{BROWSER, RENEWED};
use session::{AttributeName, EndReason, Session, SessionHeader, SessionKey, Time, Timestamp};

use super::device::{device_of, members_of};
use super::keys::creates_sole_session;
use super::list::live_sessions_of;
use super::refresh_token::login_of;
use crate::cluster::Cluster;
use crate::event::CommitOutcome;
use crate::limits::{DEVICE_LOGINS_MAX, DOUBLE_CLICK_MS, USER_LIMIT_GRACE_MS};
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

    /// The session that must end so that this new one can begin, and why; an error if it may not. There
    /// may be more surplus for a moment, while other sessions are being replaced. `now` is
    /// cluster time.
    // Rule session-limit (D9).
    pub(crate) fn session_to_displace(
        &self,
        store: &Store,
        commit: &Commit,
        session: &Session,
        now: Time,
    ) -> Result<Option<(SessionKey, EndReason)>, CommitOutcome> {
        // Rule sole-session (D14).
        let has_another = |user| !live_sessions_of(store, user, now).is_empty();
        if creates_sole_session(commit) && session.user_key().is_some_and(has_another) {
            return Err(CommitOutcome::TooManySessions);
        }
        let Some(user) = session.user_key() else { return Ok(None) };
        if let Some(device) = session.attributes.recorded_device(commit.key) {
            let members = members_of(store, device);
            if members.values().any(|it| !it.is_idle(now) && !it.is_past_deadline(now)) {
                let surplus = surplus_login(&members, commit.key, session);
                return Ok(surplus.map(|key| (key, EndReason::Rotated)));
            }
        }
        let Some(limit) = self.limit else { return Ok(None) };
        let mut others = devices_of(store, user, now);
        others.remove(&device_of(store, commit.key, &session.attributes));
        // A refresh token follows the session that names it.
        for (key, started) in store.linked_to(commit.key) {
            others.remove(&started.attributes.device(key));
        }
        if let Lifecycle::Replace(_, replaced) = commit.lifecycle {
            others.remove(&match store.session(replaced) {
                Some(held) => device_of(store, replaced, &held.attributes),
                None => replaced.own_device(),
            });
        }
        let Some((_, oldest)) =
            others.values().min().filter(|_| others.len() >= limit.sessions_max)
        else {
            return Ok(None);
        };
        let displaced = match first_click(store, &others, session, now) {
            Some(key) => key,
            None if limit.refuses => return Err(CommitOutcome::TooManySessions),
            None => *oldest,
        };
        Ok(Some((displaced, EndReason::MaxSessions)))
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
        let mut devices = Vec::from_iter(devices_of(store, user, time).into_values());
        devices.sort_unstable();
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

/// If the new session is one sign-in too many for a device with these `members`, the oldest sign-in:
/// its refresh token, or else its session.
// Rule device-ends (D20).
fn surplus_login(
    members: &BTreeMap<SessionKey, &Session>,
    key: SessionKey,
    new: &Session,
) -> Option<SessionKey> {
    let mut logins = BTreeMap::new();
    for (key, session) in members {
        let login = login_of(*key, &session.attributes);
        if login == *key || !members.contains_key(&login) {
            logins.insert(login, (session.header.created, *key));
        }
    }
    let is_sign_in = new.attributes.register(RENEWED).is_none()
        && !logins.contains_key(&login_of(key, &new.attributes));
    let (_, oldest) = logins.values().min()?;
    (is_sign_in && logins.len() >= DEVICE_LOGINS_MAX).then_some(*oldest)
}

/// The session of a sign-in that `new` may repeat: both come from a browser without a session, and
/// nothing has written to the first. That is only a guess, so it counts only at the limit.
fn first_click(store: &Store, devices: &Devices, new: &Session, now: Time) -> Option<SessionKey> {
    new.attributes.register(BROWSER)?;
    let is_first_click = |session: &Session| {
        let mark = session.attributes.get(&AttributeName::from_static(BROWSER));
        let first_write = mark.and_then(|mark| mark.since);
        first_write.is_some_and(|first| session.version.newest() <= first.hlc)
            && now.since(session.header.created.hlc.time()) < DOUBLE_CLICK_MS
    };
    let members = devices.keys().flat_map(|device| members_of(store, *device));
    let clicks = members.filter(|(_, session)| is_first_click(session));
    clicks.max_by_key(|(_, session)| session.header.created).map(|(key, _)| key)
}

/// The latest session of each device, and when it began.
type Devices = BTreeMap<SessionKey, (Timestamp, SessionKey)>;

fn devices_of(store: &Store, user: SessionKey, now: Time) -> Devices {
    let mut latest = Devices::new();
    for (created, key) in live_sessions_of(store, user, now) {
        if let Some(session) = store.session(key) {
            latest.insert(device_of(store, key, &session.attributes), (created, key));
        }
    }
    latest
}
