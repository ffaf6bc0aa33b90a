//! The traits of tower-sessions.

use async_trait::async_trait;
use replica::{Error, IdPrefix, SessionId};

use crate::ReplicaStore;

/// The id under which `replica` knows a session. It needs twice as many bytes, so the rest is
/// fixed.
fn session_id(id: i128) -> SessionId {
    let mut bytes = *b"................ tower-sessions ";
    bytes[..16].copy_from_slice(&id.to_le_bytes());
    SessionId::from_random(bytes)
}

/// Implements the traits of one version of `tower-sessions-core`.
macro_rules! implement_store {
    ($core:ident) => {
        const _: () = {
            use $core::session::{Id, Record};
            use $core::session_store::{Error as StoreError, ExpiredDeletion, Result};

            #[async_trait]
            impl $core::SessionStore for ReplicaStore {
                async fn create(&self, record: &mut Record) -> Result<()> {
                    let mut id = record.id;
                    let generate_id = |prefix: IdPrefix| {
                        let mut bytes = Id::default().0.to_le_bytes();
                        bytes[..prefix.len()].copy_from_slice(&prefix);
                        id = Id(i128::from_le_bytes(bytes));
                        session_id(id.0)
                    };
                    let mut data = record.data.clone().into_iter().collect();
                    let created =
                        self.create_session(&mut data, record.expiry_date, generate_id).await;
                    created.map_err(store_error)?;
                    record.data = data.into_iter().collect();
                    record.id = id;
                    Ok(())
                }

                async fn save(&self, record: &Record) -> Result<()> {
                    let id = session_id(record.id.0);
                    let data = record.data.clone().into_iter().collect();
                    let saved = self.save_session(id, Some(&data), record.expiry_date).await;
                    saved.map_err(store_error)
                }

                async fn load(&self, id: &Id) -> Result<Option<Record>> {
                    let loaded = self.load_session(session_id(id.0)).await.map_err(store_error)?;
                    Ok(loaded.map(|(data, expiry_date)| Record {
                        id: *id,
                        data: data.into_iter().collect(),
                        expiry_date,
                    }))
                }

                async fn delete(&self, id: &Id) -> Result<()> {
                    self.delete_session(session_id(id.0)).await.map_err(store_error)
                }
            }

            #[async_trait]
            impl ExpiredDeletion for ReplicaStore {
                /// Does nothing: each node deletes expired sessions locally.
                async fn delete_expired(&self) -> Result<()> {
                    Ok(())
                }
            }

            fn store_error(error: Error) -> StoreError {
                let kind = if matches!(error, Error::Write(_)) {
                    StoreError::Encode
                } else if matches!(error, Error::Read(_)) {
                    StoreError::Decode
                } else {
                    StoreError::Backend
                };
                kind(error.to_string())
            }
        };
    };
}

#[cfg(feature = "tower-sessions")]
implement_store!(tower_sessions_core);
#[cfg(feature = "tower-sessions-0-14")]
implement_store!(tower_sessions_core_0_14);
