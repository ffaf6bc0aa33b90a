//! The ways to get a session: by its id, by its handle, or a new one.

use std::sync::Arc;
use std::time::Duration;

use protocol::Ack;
use session::{EndReason, IdPrefix, SKEW_MS_MAX, SessionId, SessionKey, Tombstone, UserName};

use crate::cluster::driver::millis;
use crate::error::Result;
use crate::session::Session;
use crate::session::repository::time::{Lifetime, TimeLimit};
use crate::session::repository::{Loaded, Repository};
use crate::session::working_copy::WorkingCopy;
use crate::session::working_copy::found::Presence;

impl Session {
    /// A session that its first commit creates.
    pub(crate) fn empty(repository: &Arc<Repository>) -> Self {
        Self::new(repository, empty_copy(repository))
    }

    /// A new session whose id and shortest lifetime an adapter chooses.
    pub(crate) fn for_adapter(
        repository: &Arc<Repository>,
        user: Option<UserName>,
        lifetime: Duration,
        generate: impl FnOnce(IdPrefix) -> SessionId,
    ) -> Self {
        let mut working = empty_copy(repository);
        if let Some(user) = user {
            working.sign_in(user, None, Lifetime::default());
        }
        working.next_id(|user| generate(repository.choose_prefix(user)));
        working.options.lifetime_ms_min = repository.clamp_ms(lifetime, TimeLimit::StoreExpiry);
        Self::new(repository, working)
    }

    /// Opens the session that a client names. It may be unavailable.
    pub(crate) async fn open(
        repository: &Arc<Repository>,
        id: SessionId,
        version_token: Option<&str>,
    ) -> Self {
        let key = id.key();
        // Rule ignore-bad-tokens (K4).
        let version_token = version_token.and_then(|text| repository.verify_visitor(key, text));
        let mut seen = version_token.as_ref().map(|it| it.version.clone()).unwrap_or_default();
        let mut working = match repository.load_any(key, version_token.clone()).await {
            Ok(Loaded::Session { data, lost }) => {
                if !repository.may_open(&data.attributes) {
                    // The session belongs to another application. Do not report it as lost.
                    return Self::empty(repository);
                }
                if !lost.is_empty() {
                    seen.retain(|incarnation| lost.get(incarnation).is_none());
                }
                WorkingCopy::of_session(key, *data, repository.config.session().limits)
            }
            Ok(Loaded::Ended(tombstone)) => return Self::after_end(repository, id, tombstone),
            Ok(Loaded::NotFound) => {
                let latest = repository.now().plus(2 * SKEW_MS_MAX);
                let mut working = empty_copy(repository);
                match &version_token {
                    Some(token) if token.may_expire > latest => repository.report_lost(key),
                    // A timeout leaves no tombstone.
                    Some(_) => {
                        let ended = Some(EndReason::Expired);
                        working.found.presence = Presence::Absent { ended, replaced_id: None };
                    }
                    None => {}
                }
                working.found.unknown = Some(Box::new((key, version_token)));
                return Self::new(repository, working);
            }
            Err(reason) => {
                let mut working = empty_copy(repository);
                working.found.unavailable = Some(reason);
                working.found.context = seen.clone();
                working
            }
        };
        working.found.seen.join(&seen);
        working.found.presence = Presence::Exists { key, id: Some(id) };
        working.found.version_token = version_token;
        Self::new(repository, working)
    }

    /// The empty session of a client whose session `id` has ended.
    fn after_end(repository: &Arc<Repository>, id: SessionId, tombstone: Tombstone) -> Self {
        let mut working = empty_copy(repository);
        let ended = Some(tombstone.reason);
        working.found.presence = if tombstone.reason != EndReason::Rotated {
            Presence::Absent { ended, replaced_id: None }
        } else if tombstone.deadline < repository.now() {
            // This tombstone is about to go. A form for its id would soon be refused.
            Presence::default()
        } else {
            let is_recent = repository.is_recently_replaced(id.key());
            Presence::Absent { ended: ended.filter(|_| is_recent), replaced_id: Some(id) }
        };
        Self::new(repository, working)
    }

    /// Opens a session without its id; `None` if it does not exist.
    pub(crate) async fn open_by_key(
        repository: &Arc<Repository>,
        key: SessionKey,
    ) -> Result<Option<Self>> {
        let Loaded::Session { data, .. } = repository.load(key, None).await? else {
            return Ok(None);
        };
        let mut working = WorkingCopy::of_session(key, *data, repository.config.session().limits);
        working.found.presence = Presence::Exists { key, id: None };
        // No response can give its browser another id. Its next request may reach any node, and
        // must find the edits there.
        working.done.is_answered = true;
        working.options.ack_level = Some(Ack::All);
        Ok(Some(Self::new(repository, working)))
    }

    /// This [new session](crate::Replica::new_session_with) gets no absolute timeout.
    #[doc(hidden)]
    pub fn make_rolling(&self) {
        // Rule hard-deadline (T1).
        self.working().plan.lifetime.absolute_ms = Some(session::ROLLING_LIFE_MS);
    }

    /// Notes that this [new session](crate::Replica::new_session_with) continues an ended session
    /// of the same user. Never pass the id from before a login: it may be planted.
    #[doc(hidden)]
    pub fn continue_from(&self, id: SessionId) {
        if let Presence::Absent { replaced_id, .. } = &mut self.working().found.presence {
            *replaced_id = Some(id);
        }
    }
}

fn empty_copy(repository: &Repository) -> WorkingCopy {
    let section = repository.config.session();
    WorkingCopy::empty(millis(section.idle_timeout), repository.now(), section.limits)
}
