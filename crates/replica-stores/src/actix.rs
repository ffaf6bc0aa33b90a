//! The trait of actix-session.

pub(crate) mod middleware;

use actix_session::storage::{LoadError, SaveError, SessionKey, SessionStore, UpdateError};
use replica::{IdPrefix, SessionId};
use time::OffsetDateTime;

use crate::ReplicaStore;
use crate::changes::{Data, origin};
use crate::marks::Mark;
use crate::request::has_layer;
use crate::store::is_gone;

fn random_id(prefix: IdPrefix) -> SessionId {
    let mut bytes = [0; SessionId::BYTES];
    getrandom::fill(&mut bytes).expect("session ids need random numbers from the system");
    SessionId::from_random(bytes).with_prefix(prefix)
}

fn parse(key: &str) -> Result<SessionId, anyhow::Error> {
    Ok(key.parse()?)
}

/// Says that `renew` has replaced a session: `delete` is the same call for that and for a logout.
const RENEWED: Mark = Mark(*b" renewed session");

impl ReplicaStore {
    /// Creates the session for a new record, or for one that gets a new id.
    async fn save_new(&self, mut data: Data, expiry: OffsetDateTime) -> replica::Result<SessionId> {
        // The middleware needs no mark: it holds the old cookie back.
        let renewed = origin(&data).filter(|_| !has_layer());
        let id = self.create_session(&mut data, expiry, random_id).await?;
        if let Some(key) = renewed {
            self.set_mark(RENEWED, key).await;
        }
        Ok(id)
    }

    /// Saves a changed record, and returns its id. A login gets a new one, also without `renew`.
    async fn save_changed(
        &self,
        id: SessionId,
        data: Data,
        expiry: OffsetDateTime,
    ) -> replica::Result<SessionId> {
        if self.signs_in(&data) && self.may_sign_in(&id, &data).await {
            self.delete_session(id).await?;
            return self.save_new(data, expiry).await;
        }
        self.save_session(id.clone(), Some(&data), expiry).await?;
        Ok(id)
    }

    /// After `clear`, a record does not show whether its user is new. It must not bring back a user
    /// whose session has ended meanwhile.
    async fn may_sign_in(&self, id: &SessionId, data: &Data) -> bool {
        if origin(data).is_some() {
            return true;
        }
        let session = self.replica.open_for_login(id.clone(), None).await;
        let user = self.user_of(data);
        let is_signed_in = session.user().map(|it| it.as_str().to_owned()) == user
            && self.stored_user(&session).is_ok_and(|stored| stored == user);
        session.exists() && !is_signed_in
    }

    /// Sets the expiry after a request that has only read. If the session has ended meanwhile, the
    /// library sends its cookie again. That is harmless after a logout, but would undo a login.
    async fn update_expiry(&self, id: SessionId, expiry: OffsetDateTime) -> replica::Result<()> {
        let key = id.key().0;
        let saved = self.save_session(id, None, expiry).await;
        if saved.as_ref().is_err_and(is_gone) && !self.has_mark(RENEWED, key).await? {
            return Ok(());
        }
        saved
    }
}

impl SessionStore for ReplicaStore {
    async fn load(&self, key: &SessionKey) -> Result<Option<Data>, LoadError> {
        let Ok(id) = key.as_ref().parse() else { return Ok(None) };
        let loaded = self.load_session(id).await;
        let loaded = loaded.map_err(|error| LoadError::Other(error.into()))?;
        Ok(loaded.map(|(data, _)| data))
    }

    async fn save(&self, data: Data, lifetime: &time::Duration) -> Result<SessionKey, SaveError> {
        let expiry = OffsetDateTime::now_utc() + *lifetime;
        let created = self.save_new(data, expiry).await;
        let id = created.map_err(|error| SaveError::Other(error.into()))?;
        Ok(session_key(&id))
    }

    async fn update(
        &self,
        key: SessionKey,
        data: Data,
        lifetime: &time::Duration,
    ) -> Result<SessionKey, UpdateError> {
        let expiry = OffsetDateTime::now_utc() + *lifetime;
        let id = parse(key.as_ref()).map_err(UpdateError::Other)?;
        let saved = self.save_changed(id, data, expiry).await;
        let id = saved.map_err(|error| UpdateError::Other(error.into()))?;
        Ok(session_key(&id))
    }

    async fn update_ttl(
        &self,
        key: &SessionKey,
        lifetime: &time::Duration,
    ) -> Result<(), anyhow::Error> {
        let expiry = OffsetDateTime::now_utc() + *lifetime;
        Ok(self.update_expiry(parse(key.as_ref())?, expiry).await?)
    }

    async fn delete(&self, key: &SessionKey) -> Result<(), anyhow::Error> {
        Ok(self.delete_session(parse(key.as_ref())?).await?)
    }
}

fn session_key(id: &SessionId) -> SessionKey {
    id.to_cookie().try_into().expect("an id is shorter than 4064 bytes")
}
