//! Ids of new sessions.

use session::{IdPrefix, SessionId, UserName};

use crate::limits::PREFIX_TRIES_MAX;
use crate::replica::Shared;

impl Shared {
    /// Generates the id of a new session.
    pub(crate) fn generate_id(&self, user: Option<&UserName>) -> SessionId {
        random_id().with_prefix(self.choose_prefix(user))
    }

    /// The prefix of a new id: the prefix of the user's other sessions; or, without a user, one in
    /// a slot that this node owns, so that it can serve the visitor without asking other nodes.
    // Rule keys-by-user (D3).
    pub(crate) fn choose_prefix(&self, user: Option<&UserName>) -> IdPrefix {
        if let Some(user) = user {
            return user.key().prefix();
        }
        let mut key = random_id().key();
        for _ in 0..PREFIX_TRIES_MAX {
            if self.driver.owns(key) {
                break;
            }
            key = random_id().key();
        }
        key.prefix()
    }
}

fn random_id() -> SessionId {
    let mut bytes = [0; SessionId::BYTES];
    getrandom::fill(&mut bytes).expect("the system provides random bytes");
    SessionId::from_random(bytes)
}
