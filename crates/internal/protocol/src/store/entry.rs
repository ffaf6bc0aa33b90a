//! A stored session, and what it costs.

use session::{Session, SessionKey, Time};

use super::sorted_list::Keyed;

/// Memory that a session takes beyond [`Session::memory_bytes`], in bytes: its entries in two
/// lists, their spare room, and what the allocator rounds up.
const SESSION_EXTRA_BYTES: usize = size_of::<Entry>() + size_of::<Due>() + 64;

/// Memory of a stored session, in bytes.
pub(super) fn memory_of(session: &Session) -> usize {
    session.memory_bytes() + SESSION_EXTRA_BYTES
}

/// A live session.
#[derive(Clone, Hash)]
pub(super) struct Entry {
    pub(super) key: SessionKey,
    pub(super) session: Box<Session>,
    /// Its time in the list of all sessions by time.
    pub(super) due: Time,
}

impl Keyed for Entry {
    type Key = SessionKey;

    fn key(&self) -> SessionKey {
        self.key
    }
}

/// A live session, by the time at which it is due.
pub(super) type Due = (Time, SessionKey);

impl Keyed for Due {
    type Key = Self;

    fn key(&self) -> Self {
        *self
    }
}
