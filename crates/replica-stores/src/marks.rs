//! Marks: what all nodes must know about a session that has ended, and so cannot hold it. A mark is
//! the tombstone of an empty session whose id follows from the key of that session.

use std::time::Duration;

use replica::{Result, SessionId};

use crate::ReplicaStore;
use crate::changes::Key;

/// What a mark says: the second half of its id.
#[derive(Clone, Copy)]
pub(crate) struct Mark(pub(crate) [u8; 16]);

impl Mark {
    fn id(self, key: Key) -> SessionId {
        let mut bytes = [0; SessionId::BYTES];
        bytes[..key.len()].copy_from_slice(&key);
        bytes[key.len()..].copy_from_slice(&self.0);
        SessionId::from_random(bytes)
    }
}

impl ReplicaStore {
    /// Best effort: logins and logouts must work even if there is no memory for anonymous sessions.
    pub(crate) async fn set_mark(&self, mark: Mark, key: Key) {
        if let Ok(session) = self.replica.new_session_with(None, Duration::ZERO, |_| mark.id(key))
            && session.save().await.is_ok()
        {
            session.sign_out();
            let _ = session.save().await;
        }
    }

    pub(crate) async fn has_mark(&self, mark: Mark, key: Key) -> Result<bool> {
        Ok(self.replica.open(mark.id(key), None).await?.ended().is_some())
    }
}
