//! The store itself, independent of any session library.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use replica::{Ack, CommitError, IdPrefix, Register, Replica, Result, Session, SessionId};
use serde_json::Value;
use time::OffsetDateTime;

use crate::changes::{Data, EXPIRY, Key, SaveHistory, apply, entries, mark_as_loaded, take_origin};

/// Deleted sessions that may get a new id in the same request; 16 bytes each. To change an id, both
/// libraries delete the old session first, and create the new one at the end of the request.
const DELETED_MAX: usize = 4_096;

/// The next request may reach any node, without a token that says what it must have.
const ACK_LEVEL: Ack = Ack::All;

/// Entries in which axum-login and actix-identity keep the user by default. They write the entry at
/// login, and the session then gets a new id.
const AXUM_LOGIN: &str = "axum-login.data";
const ACTIX_IDENTITY: &str = "actix_identity.user_id";

/// Stores the sessions of tower-sessions and actix-session in a [`Replica`]. Each entry is an
/// attribute, as JSON. Do not use names that start with `replica.` in your application.
///
/// A user of axum-login or actix-identity is also the user of the session here: when memory is
/// short, the session is not among the first to end, and [`Replica::end_all`] signs the user out
/// everywhere. If you keep the user yourself, name the entry with
/// [`with_user_entry`](Self::with_user_entry).
#[derive(Clone)]
pub struct ReplicaStore {
    replica: Replica,
    user_entry: Option<&'static str>,
    /// The latest sessions that this store has deleted and that had not ended before.
    deleted: Arc<Mutex<VecDeque<Key>>>,
    history: Arc<Mutex<SaveHistory>>,
}

impl ReplicaStore {
    /// A store on this node. Clones share it.
    #[must_use]
    pub fn new(replica: &Replica) -> Self {
        Self {
            replica: replica.clone(),
            user_entry: None,
            deleted: Arc::default(),
            history: Arc::default(),
        }
    }

    /// Names the entry in which your application keeps the id of the signed-in user, as a string or
    /// a number. It takes effect when the session gets its next id, so change the id at every
    /// login, after you have written the entry (`cycle_id` of tower-sessions, `renew` of
    /// actix-session).
    #[must_use]
    pub fn with_user_entry(mut self, name: &'static str) -> Self {
        self.user_entry = Some(name);
        self
    }

    /// Creates a session and returns its id. `generate_id` returns a random id that begins with the
    /// given bytes.
    pub(crate) async fn create_session(
        &self,
        data: &mut Data,
        expiry: OffsetDateTime,
        generate_id: impl FnOnce(IdPrefix) -> SessionId,
    ) -> Result<SessionId> {
        // The data comes from a session that the request has replaced. If that session had ended
        // before, perhaps by a logout, only the changes of this request outlive it.
        if let Some((key, loaded)) = take_origin(data)
            && !self.forget_deleted(key)
        {
            data.retain(|name, value| loaded.get(name) != Some(value));
        }
        let lifetime = (expiry - OffsetDateTime::now_utc()).try_into().unwrap_or_default();
        let user = self.user_of(data);
        let session = self.replica.new_session_with(user.as_deref(), lifetime, generate_id)?;
        session.set(EXPIRY, milliseconds(expiry))?;
        for (name, value) in data.iter() {
            session.set(Register::<Value>::named(name)?, value)?;
        }
        session.set_ack_level(ACK_LEVEL);
        session.save().await?;
        let id = session.id().ok_or(CommitError::Gone(None))?;
        mark_as_loaded(data, &id, &mut self.history.lock());
        Ok(id)
    }

    /// Writes what the request has changed; without data, only the expiry. Fails if the session has
    /// ended. Both libraries then send no cookie, which could replace the cookie of a new login.
    pub(crate) async fn save_session(
        &self,
        id: SessionId,
        data: Option<&Data>,
        expiry: OffsetDateTime,
    ) -> Result<()> {
        let session = self.replica.open(id, None).await?;
        if expiry_of(&session)?.is_none() {
            return Err(CommitError::Gone(None).into());
        }
        let saved = data.map(|data| apply(&session, data, &self.history)).transpose()?;
        if session.get(EXPIRY)? != Some(milliseconds(expiry)) {
            session.set(EXPIRY, milliseconds(expiry))?;
        }
        session.set_ack_level(ACK_LEVEL);
        session.save().await?;
        self.history.lock().extend(saved.unwrap_or_default());
        Ok(())
    }

    /// Returns a session that exists and has not expired.
    pub(crate) async fn load_session(
        &self,
        id: SessionId,
    ) -> Result<Option<(Data, OffsetDateTime)>> {
        let session = self.replica.open(id.clone(), None).await?;
        let Some(expiry) = expiry_of(&session)? else { return Ok(None) };
        let mut data = entries(&session)?;
        mark_as_loaded(&mut data, &id, &mut self.history.lock());
        Ok(Some((data, expiry)))
    }

    /// Ends a session on all nodes.
    pub(crate) async fn delete_session(&self, id: SessionId) -> Result<()> {
        let key = id.key().0;
        let session = self.replica.open_for_login(id, None).await;
        let existed = session.exists();
        session.sign_out();
        session.save().await?;
        self.forget_deleted(key);
        if existed {
            let mut deleted = self.deleted.lock();
            if deleted.len() >= DELETED_MAX {
                deleted.pop_front();
            }
            deleted.push_back(key);
        }
        Ok(())
    }

    /// True if the session was among the deleted ones.
    fn forget_deleted(&self, key: Key) -> bool {
        let mut deleted = self.deleted.lock();
        let index = deleted.iter().rposition(|known| *known == key);
        index.and_then(|index| deleted.remove(index)).is_some()
    }

    /// The user who is signed in.
    fn user_of(&self, data: &Data) -> Option<String> {
        let own = self.user_entry.and_then(|name| data.get(name));
        let user = own
            .or_else(|| data.get(AXUM_LOGIN)?.get("user_id"))
            .or_else(|| data.get(ACTIX_IDENTITY))
            .filter(|user| !user.is_null())?;
        Some(user.as_str().map_or_else(|| user.to_string(), str::to_owned))
    }
}

impl fmt::Debug for ReplicaStore {
    // Session keys must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaStore").field("replica", &self.replica).finish_non_exhaustive()
    }
}

/// `None` if the session has ended or expired.
fn expiry_of(session: &Session) -> Result<Option<OffsetDateTime>> {
    let expiry = session.get(EXPIRY)?.and_then(date);
    Ok(expiry.filter(|date| *date > OffsetDateTime::now_utc()))
}

fn milliseconds(date: OffsetDateTime) -> i64 {
    i64::try_from(date.unix_timestamp_nanos() / 1_000_000).unwrap_or(i64::MAX)
}

fn date(milliseconds: i64) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(milliseconds) * 1_000_000).ok()
}
