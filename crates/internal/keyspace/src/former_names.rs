//! Released methods that the Redis port does not need. Programs reach them through
//! `replica::keyspace`.

use tokio::time::Instant;

use crate::Keyspace;
use crate::Scope;
use crate::atomicity::turns::Turn;
use crate::error::Result;
use crate::host::Host;
use crate::host::sessions::RecordId;
use crate::types::{Expiry, Key};

#[doc(hidden)]
impl<H: Host> Keyspace<H> {
    #[deprecated(note = "use `for_clients` and `add_integer`")]
    pub async fn increment(&self, key: Key<'_>, amount: i64) -> Result<i64> {
        self.for_clients().add_integer(key, None, amount).await
    }

    #[deprecated(note = "use `take_turns`")]
    pub async fn take_turn(&self, key: Key<'_>) -> Result<Turn<H>> {
        self.take_turn_until(key, Instant::now() + self.inner.settings.wait_max).await
    }

    #[deprecated(note = "use `begin_script`")]
    #[must_use]
    pub fn with_stopped_clock(&self) -> Self {
        self.with_scope(Scope { now: Some(self.now()), ..self.scope.clone() })
    }

    #[deprecated(note = "every node that can be a member reads lasting records")]
    #[must_use]
    pub const fn is_upgraded(&self) -> bool {
        true
    }

    #[deprecated(note = "use `get_with_record_id`")]
    pub async fn get_with_life(&self, key: Key<'_>) -> Result<Option<(Vec<u8>, RecordId)>> {
        self.get_with_record_id(key).await
    }

    #[deprecated(note = "use `expire_if_same_record`")]
    pub async fn expire_life(&self, key: Key<'_>, id: RecordId, expiry: Expiry) -> Result<bool> {
        self.expire_if_same_record(key, id, expiry).await
    }

    #[deprecated(note = "use `block_writes_if_final`")]
    pub async fn seal_if_final(&self, key: Key<'_>) -> Result<()> {
        self.block_writes_if_final(key).await
    }

    #[deprecated(note = "use `is_write_blocked`")]
    pub async fn is_sealed(&self, key: Key<'_>) -> Result<bool> {
        self.is_write_blocked(key).await
    }
}
