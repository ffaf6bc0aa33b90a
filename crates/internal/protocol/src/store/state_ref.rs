//! References to the content of a store.

use session::{Session, SessionState, Tombstone};

/// A session, or the tombstone of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateRef<'a> {
    /// The session is alive.
    Alive(&'a Session),
    /// The session has ended.
    Ended(Tombstone),
}

impl StateRef<'_> {
    /// An owned copy.
    #[must_use]
    pub fn to_state(self) -> SessionState {
        match self {
            Self::Alive(session) => SessionState::Alive(Box::new(session.clone())),
            Self::Ended(tombstone) => SessionState::Ended(tombstone),
        }
    }
}

impl<'a> From<&'a SessionState> for StateRef<'a> {
    fn from(state: &'a SessionState) -> Self {
        match state {
            SessionState::Alive(session) => Self::Alive(session),
            SessionState::Ended(tombstone) => Self::Ended(*tombstone),
        }
    }
}
