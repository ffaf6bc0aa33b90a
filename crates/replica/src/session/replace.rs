//! Creates the new session of a request, and ends the sessions that it replaces.

use protocol::limits::EDITS_MAX;
use protocol::{AckReport, CommitReceipt};
use session::reserved::{MADE_FROM, RENEWED};
use session::{
    AttributeName, Edit, EndReason, SessionHeader, SessionId, SessionKey, Timestamp, VersionVector,
};

use crate::cluster::driver::{Creation, millis};
use crate::error::CommitError;
use crate::session::plan::Step;
use crate::session::refresh_token::start_once;
use crate::session::repository::{FailedCreation, Loaded, worst_report};
use crate::session::successor::Successor;
use crate::session::working_copy::NewSession;
use crate::session::{Session, form_key};

/// Maximum size of the attribute that marks a renewed session.
const RENEWED_BYTES: usize = 64;

/// Maximum size of the attribute that names what a session was made from.
const MADE_FROM_BYTES: usize = 80;

/// The most edits that [`Session::marks`] returns.
const MARKS_MAX: usize = 3;

impl Session {
    /// Creates a session, then ends the session that it replaces, if any, at the level `all`. The
    /// old id does not lead to the new one.
    // Rule login-rotates-id (D2).
    pub(super) async fn replace(&self, new: &mut NewSession) -> Result<AckReport, CommitError> {
        let repository = self.repository();
        // A concurrent sign-in gives the browser another id. An id from this request would
        // overwrite it.
        let rotated = Some(EndReason::Rotated);
        if new.step == Step::Keep && self.ended() == rotated {
            return Err(CommitError::Gone(rotated));
        }
        let mut id =
            new.promised_id.clone().unwrap_or_else(|| repository.generate_id(new.user.as_ref()));
        let mut key = id.key();
        let successor = self.successor_to_replace(new).await;
        if let Some(successor) = &successor
            && let Step::SignIn { starts_empty: false, .. } = new.step
        {
            successor.pass_attributes_to(&mut new.content);
        }
        let same_user = new.old.as_ref().filter(|old| old.has_same_user).map(|old| old.key);
        let replaces = successor.as_ref().map(|successor| successor.key).or(same_user);
        let old = new.old.as_ref().map(|old| (old.key, old.context.clone()));
        let end_old =
            || old.clone().map(|(old, context)| repository.end(old, context, EndReason::Rotated));
        let content = self.may_end_early(new).then(|| new.content.clone());
        let mut ending = None;
        // Behind the new session, the end can share its round trip: no member gets the end alone.
        let end_early = async {
            if content.is_some() && repository.driver.is_on_its_way_to_all(key) {
                ending = end_old();
            }
        };
        let (mut created, ()) = tokio::join!(biased; self.create(key, new, replaces), end_early);
        if let (Err(CommitError::Gone(_)), Some(_), Some(content)) = (&created, &ending, content) {
            // The user was signed out everywhere meanwhile. The visitor cannot go back to the old
            // session, so this login counts as one after that (rule D8).
            id = repository.generate_id(new.user.as_ref());
            key = id.key();
            new.content = content;
            created = self.create(key, new, replaces).await;
        }
        let (header, receipt) = created?;
        if let Some(successor) = successor {
            repository.end_successor(successor).await;
        }
        let mut report = receipt.report;
        let ended = match ending.or_else(end_old) {
            Some(ending) => self.await_end_of_old(ending, new, key, header.created).await,
            None => Ok(None),
        };
        match ended {
            Ok(ended) => report = ended.into_iter().fold(report, worst_report),
            Err(error) => {
                // No client learns the id of the new session, so end it. The client keeps its old
                // session, unless that was ended elsewhere, perhaps by a logout: a copy of it must
                // not outlive the logout.
                let _ = repository.end(key, receipt.version, EndReason::Rotated).await;
                return Err(error);
            }
        }
        if let Some((unknown, seen)) = self.unknown_to_replace(new) {
            let ended = repository.end(unknown, seen, EndReason::Rotated).await;
            let ended = ended.inspect_err(|_| self.abandon(key, receipt.version.clone()))?;
            report = ended.into_iter().fold(report, worst_report);
        }
        self.working().note_creation(&new.step, key, id, header, receipt.version);
        Ok(report)
    }

    // --- the new session ---

    /// Creates a session. Edits beyond the limit of one commit follow in further commits.
    async fn create(
        &self,
        key: SessionKey,
        new: &mut NewSession,
        replaces: Option<SessionKey>,
    ) -> Result<(SessionHeader, CommitReceipt), CommitError> {
        let repository = self.repository();
        let level = self.ack_level();
        let creation = self.creation(new, replaces);
        // The attributes of the previous session may include its marks.
        new.content.retain(|edit| ![RENEWED, MADE_FROM].contains(&edit.name().as_str()));
        // First, because further edits may follow in another commit.
        let mut edits = self.marks(new);
        edits.append(&mut new.content);
        let resumes = matches!(new.step, Step::Resume(_));
        if resumes {
            edits.iter_mut().for_each(start_once);
        }
        let rest = edits.split_off(edits.len().min(EDITS_MAX));
        let created = repository.create(key, &creation, edits, level).await;
        let (header, mut receipt) = created.map_err(|FailedCreation { error, remains }| {
            // A parallel request may use a session that the refresh token has started.
            if let Some(version) = remains.filter(|_| !resumes) {
                self.abandon(key, version);
            }
            error
        })?;
        for edits in rest.chunks(EDITS_MAX) {
            let next = repository.write(key, receipt.version.clone(), edits.to_vec(), level).await;
            let next = next.inspect_err(|_| self.abandon(key, receipt.version.clone()))?;
            let report = worst_report(receipt.report, next.report);
            receipt = CommitReceipt { version: next.version, report };
        }
        Ok((header, receipt))
    }

    /// True for a login that may end its old session once the new one is sent. That is one commit,
    /// which needs no acknowledgement and which no other login displaces. A log could save the end
    /// without it.
    fn may_end_early(&self, new: &NewSession) -> bool {
        let repository = self.repository();
        new.old.is_some()
            && matches!(new.step, Step::SignIn { .. })
            && new.promised_id.is_none()
            && new.content.len() + MARKS_MAX <= EDITS_MAX
            && !repository.config.replication().ack_required
            && repository.config.session().max_per_user.is_none()
            && repository.driver.log.is_none()
    }

    /// The user and the timeouts of a new session.
    fn creation(&self, new: &NewSession, replaces: Option<SessionKey>) -> Creation {
        let section = self.repository().config.session();
        let idle = match &new.user {
            Some(_) => section.idle_timeout,
            None => section.anonymous_idle_timeout,
        };
        let absolute_ms =
            new.lifetime.absolute_ms.unwrap_or_else(|| millis(section.absolute_timeout));
        let idle_ms = new.lifetime.idle_ms.unwrap_or_else(|| millis(idle)).min(absolute_ms);
        let lifetime_ms_min = self.working().options.lifetime_ms_min;
        Creation {
            user: new.user.clone(),
            absolute_ms: absolute_ms.max(lifetime_ms_min),
            deadline: new.deadline,
            idle_ms: idle_ms.max(lifetime_ms_min),
            replaces,
        }
    }

    /// The registers that say where a new session belongs, and what it continues. A full session
    /// gets a new id too, without the latter; its event then counts as a sign-in.
    fn marks(&self, new: &NewSession) -> Vec<Edit> {
        let repository = self.repository();
        let limits = &repository.config.session().limits;
        let origin = self.origin_mark(new);
        let working = self.working();
        let has_room = |attributes: usize, bytes: usize| {
            working.data.present().count() + attributes <= limits.attributes_max
                && working.data.size_bytes() + bytes <= limits.session_bytes_max
        };
        let mut marks = Vec::from_iter(repository.application.namespace.mark());
        if new.step == Step::Renew && has_room(1, RENEWED_BYTES) {
            let key = form_key::to_pass_on(&working).map(|key| key.0.to_vec());
            let name = AttributeName::from_static(RENEWED);
            marks.push(Edit::SetRegister(name, key.unwrap_or_default().into()));
        }
        marks.extend(origin.filter(|_| has_room(2, RENEWED_BYTES + MADE_FROM_BYTES)));
        marks
    }

    /// The register that lets a later request of the same client find the new session.
    fn origin_mark(&self, new: &NewSession) -> Option<Edit> {
        if new.user.is_none() || matches!(new.step, Step::Resume(_)) {
            return None;
        }
        let working = self.working();
        let replaced = || working.found.replaced_id().map(SessionId::key);
        let session = new.old.as_ref().map(|old| old.key).or_else(replaced);
        let keys = session.into_iter().chain(working.refresh_cookie.key());
        let keys: Vec<u8> = keys.flat_map(|key| key.0).collect();
        let name = AttributeName::from_static(MADE_FROM);
        (!keys.is_empty()).then(|| Edit::SetRegister(name, keys.into()))
    }

    /// Ends the remains of a failed creation, whose id no client learns. Best effort: if a session
    /// stays, it is never used and expires.
    fn abandon(&self, key: SessionKey, context: VersionVector) {
        drop(self.repository().end(key, context, EndReason::Rotated));
    }

    // --- the sessions that it replaces ---

    /// Waits until the session of this request has ended; `own` was `created` in its place. If it
    /// has ended elsewhere, that is an error, unless `own` may outlive it.
    async fn await_end_of_old(
        &self,
        ending: impl Future<Output = Result<Option<AckReport>, CommitError>>,
        new: &NewSession,
        own: SessionKey,
        created: Timestamp,
    ) -> Result<Option<AckReport>, CommitError> {
        let Some(old) = &new.old else { return Ok(None) };
        let ended = ending.await?;
        let may_live = ended.is_some()
            // The new session is not a copy of the old one.
            || !self.is_available()
            || self.joins_parallel_sign_in(&new.step, old.key, own, created).await;
        if may_live { Ok(ended) } else { Err(CommitError::Gone(None)) }
    }

    /// The session `old` has ended during the step that created `own`. True if this is a sign-in
    /// and a parallel one has replaced it, as at a double click. The earlier of the two then ends.
    async fn joins_parallel_sign_in(
        &self,
        step: &Step,
        old: SessionKey,
        own: SessionKey,
        created: Timestamp,
    ) -> bool {
        let repository = self.repository();
        let Step::SignIn { user, .. } = step else { return false };
        let is_replaced = matches!(repository.load(old, None).await,
            Ok(Loaded::Ended(tombstone)) if tombstone.reason == EndReason::Rotated);
        if !is_replaced {
            return false;
        }
        match repository.find_successor(user.key(), &[old], Some(own)).await {
            Ok(Some(other)) if !other.is_renewal() => {
                if other.created() < created {
                    repository.end_successor(other).await;
                }
                true
            }
            // The successor of a signed-in session may have been signed out. A copy of the old one
            // must not outlive that.
            Ok(_) | Err(_) => self.working().stored_user().is_none(),
        }
    }

    /// For a sign-in with a replaced id: the session of the same user that was made from that id.
    async fn successor_to_replace(&self, new: &NewSession) -> Option<Successor> {
        let Step::SignIn { user, .. } = &new.step else { return None };
        if new.old.is_some() {
            return None;
        }
        // Without the list, the user has one session more until it expires.
        self.repository().find_successor(user.key(), &self.replaced_keys(), None).await.ok()?
    }

    /// The keys of what the client has named and another request has replaced.
    pub(super) fn replaced_keys(&self) -> Vec<SessionKey> {
        let working = self.working();
        let session = working.found.replaced_id().map(SessionId::key);
        session.into_iter().chain(working.refresh_cookie.replaced()).collect()
    }

    /// The session that a login replaces, if no node knows it although it may live. One that a
    /// refresh token has started ends with that token, and may have the id of the new session.
    // Rule logout-outlasts-merge (D13).
    fn unknown_to_replace(&self, new: &NewSession) -> Option<(SessionKey, VersionVector)> {
        let (key, Some(version_token)) = self.working().found.unknown.clone()? else { return None };
        let is_login = new.user.is_some() && !matches!(new.step, Step::Resume(_));
        let may_live = version_token.may_expire > self.repository().now();
        (is_login && may_live).then_some((key, version_token.version))
    }
}
