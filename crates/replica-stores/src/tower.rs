//! The traits of tower-sessions.

pub(crate) mod layer;

use std::cell::Cell;

use async_trait::async_trait;
use replica::{Error, IdPrefix, SessionId};
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::session_store::{Error as StoreError, ExpiredDeletion, Result};
use tower_sessions_core::{Session, SessionStore};

use crate::ReplicaStore;
use crate::changes::{Data, loaded_data};
use crate::request::has_layer;
use crate::store::is_gone;

/// A new record and a cleared one look alike. `clear` keeps the id of the cookie without asking the
/// store, and `save` cannot change an id.
const UNKNOWN_ID: &str = "no session has the id of this record: store a new record with `create`, \
                          not `save`; if `clear` has kept the id of an ended session, wrap the \
                          session layer in ReplicaStore::layer, which gives it a fresh id";

tokio::task_local! {
    /// While this is set, `save` puts the record here instead of writing it. The library has no
    /// other way to show a whole record.
    static INSPECTED: Cell<Option<(SessionId, Data)>>;
}

/// The id under which `replica` knows a session. It needs twice as many bytes, so the rest is
/// fixed.
fn session_id(id: i128) -> SessionId {
    let mut bytes = *b"................ tower-sessions ";
    bytes[..16].copy_from_slice(&id.to_le_bytes());
    SessionId::from_random(bytes)
}

#[async_trait]
impl SessionStore for ReplicaStore {
    async fn create(&self, record: &mut Record) -> Result<()> {
        let mut id = record.id;
        let generate_id = |prefix: IdPrefix| {
            let mut bytes = Id::default().0.to_le_bytes();
            bytes[..prefix.len()].copy_from_slice(&prefix);
            id = Id(i128::from_le_bytes(bytes));
            session_id(id.0)
        };
        let mut data = record.data.clone().into_iter().collect();
        let created = self.create_session(&mut data, record.expiry_date, generate_id).await;
        created.map_err(|error| store_error(&error))?;
        record.data = data.into_iter().collect();
        record.id = id;
        Ok(())
    }

    async fn save(&self, record: &Record) -> Result<()> {
        let id = session_id(record.id.0);
        let data: Data = record.data.clone().into_iter().collect();
        if INSPECTED.try_with(|it| it.set(Some((id.clone(), data.clone())))).is_ok() {
            return Ok(());
        }
        let saved = self.save_session(id, Some(&data), record.expiry_date).await;
        saved.map_err(|error| {
            if is_gone(&error) && loaded_data(&data).is_none() && !has_layer() {
                return StoreError::Backend(UNKNOWN_ID.to_owned());
            }
            store_error(&error)
        })
    }

    async fn load(&self, id: &Id) -> Result<Option<Record>> {
        let loaded =
            self.load_session(session_id(id.0)).await.map_err(|error| store_error(&error))?;
        Ok(loaded.map(|(data, expiry_date)| Record {
            id: *id,
            data: data.into_iter().collect(),
            expiry_date,
        }))
    }

    async fn delete(&self, id: &Id) -> Result<()> {
        self.delete_session(session_id(id.0)).await.map_err(|error| store_error(&error))
    }
}

#[async_trait]
impl ExpiredDeletion for ReplicaStore {
    /// Does nothing: each node deletes expired sessions locally.
    async fn delete_expired(&self) -> Result<()> {
        Ok(())
    }
}

/// The record that the library would save under its present id. Errors are left out: the library
/// logs them, and meets them again when it saves.
async fn unsaved_record(session: &Session) -> Option<(SessionId, Data)> {
    if !session.is_modified() {
        return None;
    }
    // Loading drops an unknown id, and without an id `save` would create a session.
    session.get_value("").await.ok()?;
    session.id()?;
    let inspect = async {
        session.save().await.ok()?;
        INSPECTED.with(Cell::take)
    };
    INSPECTED.scope(Cell::new(None), inspect).await
}

fn store_error(error: &Error) -> StoreError {
    let kind = if matches!(error, Error::Write(_)) {
        StoreError::Encode
    } else if matches!(error, Error::Read(_)) {
        StoreError::Decode
    } else {
        StoreError::Backend
    };
    kind(error.to_string())
}
