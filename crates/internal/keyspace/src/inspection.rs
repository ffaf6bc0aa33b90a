//! What operators may learn about keys: never a name or a value.

use session::{Session, SessionKey, Time};

use crate::record::{self, Record, Role};
use crate::{Host, Key, Keyspace, Kind, Result};

/// A record without its name and its content.
pub struct RecordSummary {
    /// The key of its session.
    pub key: SessionKey,
    /// The database of its key.
    pub database: u8,
    /// `None` if the record only shows that its key was deleted.
    pub kind: Option<Kind>,
    /// Its memory.
    pub bytes: usize,
    /// When it was last written.
    pub last_write: Time,
    /// When it expires, or its life is over.
    pub end: Time,
}

impl RecordSummary {
    /// `None` if the session is no record.
    #[must_use]
    pub fn of(key: SessionKey, session: &Session) -> Option<Self> {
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

impl<H: Host> Keyspace<H> {
    /// The record that stands for a key, with the memory of all its records; `None` if the key does
    /// not exist.
    pub async fn summary(&self, key: Key<'_>) -> Result<Option<RecordSummary>> {
        let entry = self.entry(key).await?;
        let bytes = entry.live.iter().map(|it| it.session.size_bytes()).sum();
        let leading = entry.leading().and_then(|it| RecordSummary::of(it.key, &it.session));
        Ok(leading.map(|summary| RecordSummary { bytes, ..summary }))
    }
}
