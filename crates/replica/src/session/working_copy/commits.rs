//! What a commit takes out of the working copy, and what it leaves there.

use super::*;

/// Which uncommitted changes of a request to commit. The others are discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    All,
    /// Only what ends access: a sign-out, and the sign-out of the user's other sessions.
    SignOut,
}

/// The input of one commit. It is moved out of the working copy, which therefore stays unlocked
/// while the commit waits for other nodes.
pub(crate) struct Changes {
    pub(crate) state: State,
    /// The session to write to, replace or end.
    pub(crate) key: Option<SessionKey>,
    pub(crate) context: VersionVector,
    /// The edits to write, or the initial content of a new session.
    pub(crate) edits: Vec<Edit>,
    /// The user of the new session.
    pub(crate) user: Option<UserName>,
    /// True if the new session has the same user as the session that it replaces.
    pub(crate) keeps_user: bool,
    /// The user whose other sessions end too.
    pub(crate) end_others_of: Option<UserName>,
    /// The hard deadline of the new session, if it is inherited.
    pub(crate) deadline: Option<Time>,
    pub(crate) lifetime: Lifetime,
    pub(crate) promised_id: Option<SessionId>,
    /// Edits to restore in the working copy if the commit fails.
    uncommitted: Vec<Edit>,
    before: Option<AttributeMap>,
}

impl WorkingCopy {
    /// Discards the changes that are not to be committed.
    pub(crate) fn keep(&mut self, keep: Keep) {
        if keep != Keep::All {
            let signs_out = self.signs_out();
            // Not for a user whose sign-in is discarded.
            let ends_others =
                self.end_others_of.is_some() && self.end_others_of == self.data.header.user;
            self.discard();
            if ends_others {
                self.sign_out_others();
            }
            if signs_out {
                self.sign_out();
            }
        }
    }

    pub(crate) fn discard(&mut self) {
        self.edits.clear();
        self.restore();
        self.state = State::Open;
        self.promised_id = None;
        self.end_others_of = None;
        self.lifetime = Lifetime::default();
        self.browser_token.planned = None;
        self.has_new_id = false;
    }

    fn restore(&mut self) {
        if let Some(before) = self.before.take() {
            self.data.attributes = before;
        }
    }

    /// Takes out the changes to commit; `None` if there are none.
    pub(crate) fn take_changes(&mut self) -> Result<Option<Changes>, CommitError> {
        if !self.is_dirty() {
            // There is no session to end, but the client still holds an id that no node knows.
            self.is_client_id_stale |= self.state == State::SignedOut;
            return Ok(None);
        }
        // Both need the content of the session.
        if self.is_unavailable && matches!(self.state, State::Open | State::Renewing) {
            return Err(CommitError::Unavailable);
        }
        // After the response, the client could not learn its new id.
        if self.is_answered && (self.key.is_none() || self.creates()) {
            return Err(CommitError::TooLate);
        }
        let (header, mut lifetime) = (&self.data.header, self.lifetime);
        let (user, deadline) = match &self.state {
            State::Open | State::SignedOut => (None, None),
            State::SigningIn { user, .. } => (Some(user.clone()), None),
            // The new session inherits the timeouts that the request has not changed.
            State::Renewing => {
                let deadline = lifetime.absolute_ms.is_none().then_some(header.hard_deadline);
                lifetime.idle_ms.get_or_insert(header.idle_ms);
                lifetime.absolute_ms.get_or_insert(ABSOLUTE_TIMEOUT_MS_MAX);
                (header.user.clone(), deadline)
            }
        };
        let mut changes = Changes {
            keeps_user: user.is_some() && user == self.data.header.user,
            end_others_of: self.end_others_of.clone(),
            state: self.state.clone(),
            key: self.key,
            context: self.context.clone(),
            edits: Vec::new(),
            user,
            deadline,
            lifetime,
            promised_id: None,
            uncommitted: Vec::new(),
            before: None,
        };
        // What follows a sign-out belongs to the next session.
        if self.state != State::SignedOut {
            changes.edits = if self.creates() { self.data.to_edits() } else { self.edits.clone() };
            changes.promised_id = self.promised_id.take();
            changes.uncommitted = std::mem::take(&mut self.edits);
            changes.before = std::mem::take(&mut self.before);
        }
        Ok(Some(changes))
    }

    fn creates(&self) -> bool {
        match self.state {
            State::Open => self.key.is_none(),
            State::SigningIn { .. } | State::Renewing => true,
            State::SignedOut => false,
        }
    }

    /// Records that a commit has written to the session.
    pub(crate) fn note_write(&mut self, acked: &CommitReceipt, now: Time) {
        self.seen.join(&acked.version);
        if self.data.needs_touch(now) {
            self.data.last_access = now;
        }
    }

    /// Records that a commit has created the session `id`, replacing the previous one.
    pub(crate) fn note_creation(
        &mut self,
        by: &State,
        id: SessionId,
        header: SessionHeader,
        acked: CommitReceipt,
    ) {
        (self.key, self.id) = (Some(id.key()), Some(id));
        self.is_unavailable = false;
        self.ended = None;
        self.replaced_id = None;
        // Leave changes that the handler requested meanwhile to the next commit.
        if self.state == *by {
            self.state = State::Open;
        }
        self.data.last_access = header.created.hlc.time();
        self.data.header = header;
        self.context = acked.version.clone();
        self.seen = acked.version;
        self.client_token = None;
        self.is_client_id_stale = true;
    }

    /// Records that a commit has ended the session.
    pub(crate) fn note_end(&mut self) {
        (self.key, self.id) = (None, None);
        self.is_unavailable = false;
        self.data.header.user = None;
        self.ended = Some(EndReason::Logout);
        self.is_client_id_stale = true;
    }

    /// Records that a sign-out is complete. The edits after it are left for a new session.
    pub(crate) fn note_sign_out(&mut self) {
        self.before = Some(AttributeMap::default());
        if self.replaced_id.take().is_some() || self.ended == Some(EndReason::Rotated) {
            self.ended = Some(EndReason::Logout);
        }
        if self.state == State::SignedOut {
            self.state = State::Open;
        }
    }

    /// Records that a commit has failed. The next commit retries edits that certainly did not take
    /// effect, and always retries a sign-out; the other changes are discarded. `fresh_id` replaces
    /// a promised id: under the old id, the next commit could find remains of the failed one.
    pub(crate) fn note_failure(
        &mut self,
        changes: Changes,
        error: &CommitError,
        fresh_id: Option<SessionId>,
    ) {
        let later = std::mem::take(&mut self.edits);
        self.before = changes.before.or_else(|| self.before.take());
        if changes.state == State::SignedOut {
            self.edits = later;
        } else if matches!(error, CommitError::Unavailable | CommitError::Full) {
            self.edits = changes.uncommitted;
            self.edits.extend(later);
            self.promised_id = self.promised_id.take().or(fresh_id);
        } else {
            let is_unchanged = self.state == changes.state;
            let signs_out = is_unchanged && self.signs_out();
            if is_unchanged {
                self.state = State::Open;
            }
            self.browser_token.planned = None;
            self.restore();
            if signs_out {
                self.sign_out();
            }
            self.replay(later);
        }
    }

    /// Replaces the data by a fresh copy and applies the uncommitted edits to it.
    pub(crate) fn rebase(&mut self, data: Data) {
        self.is_unavailable = false;
        self.seen.join(&data.version);
        self.context = data.version.clone();
        self.data = data;
        self.before = None;
        let edits = std::mem::take(&mut self.edits);
        self.replay(edits);
    }

    /// Like `rebase`, unless an edit of this request no longer fits, for example because another
    /// request has changed the kind of the attribute. Then all changes of this request are
    /// discarded.
    pub(crate) fn try_rebase(&mut self, data: Data) -> Result<(), CommitError> {
        let own = std::mem::replace(&mut self.data, data.clone());
        let edits = std::mem::take(&mut self.edits);
        let applied = edits.iter().try_for_each(|edit| self.apply(edit).map(drop));
        (self.data, self.edits) = (own, edits);
        if applied.is_err() {
            self.discard();
        }
        self.rebase(data);
        applied.map_err(CommitError::Refused)
    }

    /// Applies edits again. The committing node refuses an edit that no longer fits.
    fn replay(&mut self, edits: Vec<Edit>) {
        for edit in edits {
            let _ = self.apply(&edit);
            self.edits.push(edit);
        }
    }

    /// Records that the session has ended elsewhere: reads no longer see its content or its user.
    /// Uncommitted edits go to a new session.
    pub(crate) fn note_ended_elsewhere(&mut self, reason: EndReason, now: Time) {
        self.key = None;
        self.replaced_id = self.id.take().filter(|_| reason == EndReason::Rotated);
        self.ended = Some(reason);
        self.seen = VersionVector::new();
        self.rebase(empty_data(self.data.header.idle_ms, now));
    }
}
