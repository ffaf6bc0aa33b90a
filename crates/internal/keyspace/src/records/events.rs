//! Messages to the subscribers on all members: published ones, and events of keys.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::broadcast::Receiver;

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::{Host, Message};
use crate::limits::{EDIT_BYTES_MAX, MESSAGE_EXTRA_BYTES};
use crate::scope::command::TurnPolicy;
use crate::types::Key;

impl<H: Host> Keyspace<H> {
    /// Sends a message to every member, including this one, at most once. A message that is too
    /// large counts as dropped. That of a script or transaction waits until its writes are confirmed.
    pub async fn publish(&self, channel: &[u8], payload: &[u8]) -> Result<()> {
        let bytes = channel.len() + payload.len();
        if self.check_bytes(bytes.saturating_sub(MESSAGE_EXTRA_BYTES)).is_err() {
            self.inner.messages_dropped.fetch_add(1, Ordering::Relaxed);
            return Err(KeyspaceError::TooLarge(format!(
                "a message and its channel may have {MESSAGE_EXTRA_BYTES} bytes more than a key; \
                 publish less, or raise resp.key_bytes_max"
            )));
        }
        if self.send_after_writes(channel, payload) > EDIT_BYTES_MAX {
            self.settle().await?;
        }
        Ok(())
    }

    /// The messages of all members from now on. Deletions and expiries come on the channels
    /// `__keyevent@N__:del` and `__keyevent@N__:expired`, with the name as payload.
    #[must_use]
    pub fn messages(&self) -> Receiver<Message> {
        self.host().subscribe()
    }

    /// Publishes an event of a key.
    pub(crate) fn announce(&self, event: &str, key: Key<'_>) {
        self.send_after_writes(
            format!("__keyevent@{}__:{event}", key.database).as_bytes(),
            key.name,
        );
    }

    /// Returns the bytes of the messages that wait.
    fn send_after_writes(&self, channel: &[u8], payload: &[u8]) -> usize {
        let is_batch = self.scope.turns == TurnPolicy::Held;
        let Some(mut command) = self.command().filter(|it| is_batch || !it.drafts.is_empty())
        else {
            self.send(channel, payload);
            return 0;
        };
        let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
        command.messages.push(Message { channel, payload });
        command.messages.iter().map(|it| it.channel.len() + it.payload.len()).sum()
    }

    pub(crate) fn send(&self, channel: &[u8], payload: &[u8]) {
        let dropped = self.host().publish(channel, payload);
        self.inner.messages_dropped.fetch_add(dropped, Ordering::Relaxed);
    }
}
