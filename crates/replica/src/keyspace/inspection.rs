//! What operators may learn about keys: never a name or a value.

use std::sync::{Arc, OnceLock, Weak};

use session::{Session, SessionKey, Time};

use super::record::{self, Record, Role};
use super::{Inner, Key, Keyspace, Kind, Result};

/// The keyspace of a node, once it has started. It does not keep the keyspace alive.
#[derive(Default)]
pub(crate) struct KeyspaceLink {
    inner: OnceLock<Weak<Inner>>,
    has_keys: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl KeyspaceLink {
    pub(super) fn connect(&self, inner: &Arc<Inner>) {
        self.inner.get_or_init(|| Arc::downgrade(inner));
    }

    pub(crate) fn keyspace(&self) -> Option<Keyspace> {
        self.inner.get()?.upgrade().map(Keyspace)
    }

    /// True while a Redis may have the keys.
    pub(crate) fn is_moving(&self) -> bool {
        self.has_keys.get().is_some_and(|has_keys| !has_keys())
    }
}

/// A record without its name and its content.
pub(crate) struct RecordSummary {
    pub(crate) key: SessionKey,
    pub(crate) database: u8,
    /// `None` if the record only shows that its key was deleted.
    pub(crate) kind: Option<Kind>,
    /// Its memory.
    pub(crate) bytes: usize,
    pub(crate) last_write: Time,
    /// When it expires, or its life is over.
    pub(crate) end: Time,
}

impl RecordSummary {
    /// `None` if the session is no record.
    pub(crate) fn of(key: SessionKey, session: &Session) -> Option<Self> {
        let record = Record::new(key, session.clone())?;
        let kind = match record.role {
            Role::Data(kind) if !record::is_empty(session, record.role) => Some(kind),
            Role::Data(_) | Role::Marker => None,
        };
        Some(Self {
            key,
            database: Key::of(session)?.database,
            kind,
            bytes: session.size_bytes(),
            last_write: record.last_write(),
            end: record.end(),
        })
    }
}

/// The key that a record belongs to.
pub(crate) fn key_of(session: &Session) -> Option<Key<'_>> {
    Key::of(session)
}

impl Keyspace {
    /// Tells when the cluster has the keys, and not a Redis. Call it at most once.
    pub fn refuse_operators_unless(&self, has_keys: impl Fn() -> bool + Send + Sync + 'static) {
        self.0.replica.shared.keyspace.has_keys.get_or_init(|| Box::new(has_keys));
    }

    /// The record that stands for a key, with the memory of all its records; `None` if the key does
    /// not exist.
    pub(crate) async fn summary(&self, key: Key<'_>) -> Result<Option<RecordSummary>> {
        let entry = self.entry(key).await?;
        let bytes = entry.live.iter().map(|it| it.session.size_bytes()).sum();
        let leading = entry.leading().and_then(|it| RecordSummary::of(it.key, &it.session));
        Ok(leading.map(|summary| RecordSummary { bytes, ..summary }))
    }
}
